package kvnode

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"strings"
	"time"

	pb "kvnode/v1"
)

// Nodes return a value that is nested more deeply as an [Encoded].
const depthMax = 30

// Entry is a key with its value.
type Entry struct {
	Key string
	// Value is nil, or a bool, int64, *big.Int, float64, string, []byte, []any, map[string]any or [Encoded].
	Value any
	// Version rises with each write. In a collection, it is the revision of the key's last write.
	Version uint64
	// TTL is the time until a plain key expires, or 0.
	TTL time.Duration
	// Lease is the ID of the lease that a collection's key is attached to, or 0.
	Lease int64
}

// Encoded is a value that another client has nested more than 30 levels deep. It can be written back.
type Encoded []byte

// Decode replaces what target points to with the value. It converts types as [json.Unmarshal] does,
// except that a string and a []byte take each other's content as it is.
func (e Entry) Decode(target any) error {
	pointer := reflect.ValueOf(target)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return malformed(fmt.Sprintf("the target has the type %T", target), "pass a pointer to a variable")
	}
	to, from := pointer.Elem(), reflect.ValueOf(e.Value)
	to.Set(reflect.Zero(to.Type()))
	switch {
	case e.Value == nil:
	case from.Type().AssignableTo(to.Type()):
		to.Set(from)
	case isText(from.Type()) && isText(to.Type()) && to.Addr().NumMethod() == 0:
		to.Set(from.Convert(to.Type()))
	default:
		text, err := json.Marshal(e.Value)
		if err == nil {
			err = json.Unmarshal(text, target)
		}
		if err != nil {
			message := fmt.Sprintf("the value of key %q does not fit into a %s", e.Key, to.Type())
			return notApplied(nil, codeWrongType, message, err.Error(), "read it into a variable of its type")
		}
	}
	return nil
}

func isText(t reflect.Type) bool {
	return t.Kind() == reflect.String || t.Kind() == reflect.Slice && t.Elem() == reflect.TypeOf(byte(0))
}

func encode(value any) (*pb.Value, error) {
	return explained(encodeAt(value, 0))
}

// encodeParameter keeps a program's own type of bytes in base64, so that it equals a struct's field of that type.
func encodeParameter(value any) (*pb.Value, error) {
	_, isPlain := value.([]byte)
	if _, isBytes := underlying(value).([]byte); isBytes && !isPlain {
		return explained(encodeAsJSON(value, 0))
	}
	return encode(value)
}

func explained(encoded *pb.Value, err error) (*pb.Value, error) {
	if err != nil {
		return nil, notApplied(nil, codeValueMalformed, "the value cannot be stored", err.Error(),
			"pass a value that encoding/json can marshal, with UTF-8 in its strings")
	}
	return encoded, nil
}

func encodeAt(value any, depth int) (*pb.Value, error) {
	switch v := underlying(value).(type) {
	case nil:
		return &pb.Value{Kind: &pb.Value_NullValue{}}, nil
	case bool:
		return &pb.Value{Kind: &pb.Value_BoolValue{BoolValue: v}}, nil
	case int:
		return encodeAt(int64(v), depth)
	case int64:
		return &pb.Value{Kind: &pb.Value_IntegerValue{IntegerValue: v}}, nil
	case float64:
		return &pb.Value{Kind: &pb.Value_DoubleValue{DoubleValue: v}}, nil
	case string:
		return &pb.Value{Kind: &pb.Value_StringValue{StringValue: v}}, nil
	case []byte:
		return &pb.Value{Kind: &pb.Value_BytesValue{BytesValue: append([]byte{}, v...)}}, nil
	case Encoded:
		return &pb.Value{Kind: &pb.Value_EncodedValue{EncodedValue: append([]byte{}, v...)}}, nil
	case json.Number:
		return encodeNumber(v)
	case []any, map[string]any:
		return encodeContainer(v, depth)
	case big.Int:
		// Only the pointer has MarshalJSON.
		return encodeAsJSON(&v, depth)
	}
	return encodeAsJSON(value, depth)
}

func encodeAsJSON(value any, depth int) (*pb.Value, error) {
	text, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	if bytes.Contains(text, []byte(`\ufffd`)) && hasInvalidText(reflect.ValueOf(value), 0) {
		return nil, errors.New("it has a string that is not UTF-8")
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var generic any
	if err := decoder.Decode(&generic); err != nil {
		return nil, err
	}
	return encodeAt(generic, depth)
}

func encodeContainer(container any, depth int) (encoded *pb.Value, err error) {
	if depth == depthMax {
		return nil, fmt.Errorf("it contains itself, or is nested more than %d levels deep", depthMax)
	}
	if elements, isList := container.([]any); isList {
		list := &pb.ListValue{Values: make([]*pb.Value, len(elements))}
		for i, element := range elements {
			if list.Values[i], err = encodeAt(element, depth+1); err != nil {
				return nil, err
			}
		}
		return &pb.Value{Kind: &pb.Value_ListValue{ListValue: list}}, nil
	}
	object := &pb.ObjectValue{Fields: map[string]*pb.Value{}}
	for name, member := range container.(map[string]any) {
		if object.Fields[name], err = encodeAt(member, depth+1); err != nil {
			return nil, err
		}
	}
	return &pb.Value{Kind: &pb.Value_ObjectValue{ObjectValue: object}}, nil
}

func encodeNumber(number json.Number) (*pb.Value, error) {
	if strings.ContainsAny(string(number), ".eE") || number == "-0" {
		float, err := number.Float64()
		return &pb.Value{Kind: &pb.Value_DoubleValue{DoubleValue: float}}, err
	}
	n, ok := new(big.Int).SetString(string(number), 10)
	if !ok {
		return nil, fmt.Errorf("%q is not a number", number)
	}
	if n.IsInt64() {
		return encodeAt(n.Int64(), 0)
	}
	complement := make([]byte, n.BitLen()/8+1)
	n.Mod(n, powerOfTwo(8*len(complement))).FillBytes(complement)
	return &pb.Value{Kind: &pb.Value_BigIntegerValue{BigIntegerValue: complement}}, nil
}

func powerOfTwo(exponent int) *big.Int {
	return new(big.Int).Lsh(big.NewInt(1), uint(exponent))
}

// decode returns a value that shares no memory with the message.
func decode(value *pb.Value) any {
	switch v := value.GetKind().(type) {
	case *pb.Value_BoolValue:
		return v.BoolValue
	case *pb.Value_IntegerValue:
		return v.IntegerValue
	case *pb.Value_BigIntegerValue:
		n := new(big.Int).SetBytes(v.BigIntegerValue)
		if bits := 8 * len(v.BigIntegerValue); bits > 0 && n.BitLen() == bits {
			n.Sub(n, powerOfTwo(bits))
		}
		return n
	case *pb.Value_DoubleValue:
		return v.DoubleValue
	case *pb.Value_StringValue:
		return v.StringValue
	case *pb.Value_BytesValue:
		return append([]byte{}, v.BytesValue...)
	case *pb.Value_EncodedValue:
		return append(Encoded{}, v.EncodedValue...)
	case *pb.Value_ListValue:
		list := make([]any, len(v.ListValue.Values))
		for i, element := range v.ListValue.Values {
			list[i] = decode(element)
		}
		return list
	case *pb.Value_ObjectValue:
		object := make(map[string]any, len(v.ObjectValue.Fields))
		for name, member := range v.ObjectValue.Fields {
			object[name] = decode(member)
		}
		return object
	}
	return nil
}

func itemEntry(item *pb.Item) Entry {
	return Entry{Key: item.GetKey(), Value: decode(item.GetValue()), Version: item.GetChanged(), Lease: item.GetLease()}
}

func documentEntry(d *pb.Document) Entry {
	return Entry{Key: d.Key, Value: decode(d.Value), Version: d.Version, TTL: remaining(d.TtlMilliseconds), Lease: d.Lease}
}
