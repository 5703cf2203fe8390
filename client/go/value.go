package kvnode

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/big"
	"reflect"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "kvnode/v1"
)

// Nodes return a value that is nested more deeply as an [Encoded].
const depthMax = 30

// With this header, nodes return values as they store them.
const valuesHeader = "x-kvnode-values"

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
	case to.Addr().NumMethod() == 0 && setInteger(to, e.Value):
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

// setInteger stores an integer in a variable of an integer type, if it fits.
func setInteger(to reflect.Value, value any) bool {
	switch n, isInteger := value.(int64); {
	case isInteger && to.CanInt() && !to.OverflowInt(n):
		to.SetInt(n)
	case isInteger && to.CanUint() && n >= 0 && !to.OverflowUint(uint64(n)):
		to.SetUint(uint64(n))
	default:
		return false
	}
	return true
}

func isText(t reflect.Type) bool {
	return t.Kind() == reflect.String || t.Kind() == reflect.Slice && t.Elem() == reflect.TypeOf(byte(0))
}

func encode(value any) (*pb.Value, error) {
	return explained(generic(value))
}

// encodeParameter keeps a program's own type of bytes in base64, so that it equals a struct's field of that type.
func encodeParameter(value any) (*pb.Value, error) {
	_, isPlain := value.([]byte)
	if _, isBytes := underlying(value).([]byte); isBytes && !isPlain {
		return explained(throughJSON(value))
	}
	return encode(value)
}

// explained encodes a result of [generic], and gives any error its code.
func explained(value any, err error) (*pb.Value, error) {
	switch value.(type) {
	case []any, map[string]any:
		var encoding []byte
		encoding, err = appendStored(nil, value, 0)
		value = Encoded(encoding)
	}
	if err != nil {
		return nil, notApplied(nil, codeValueMalformed, "the value cannot be stored", err.Error(),
			"pass a value that encoding/json can marshal, with UTF-8 in its strings")
	}
	return treeOf(value), nil
}

// generic converts the top level of a value to one of the types of [Entry.Value].
func generic(value any) (any, error) {
	switch v := value.(type) {
	case nil, bool, int64, float64, string, []any, map[string]any:
		return value, nil
	case int, int8, int16, int32:
		return reflect.ValueOf(v).Int(), nil
	case uint8, uint16, uint32:
		return int64(reflect.ValueOf(v).Uint()), nil
	}
	switch v := underlying(value).(type) {
	case int:
		return int64(v), nil
	case []byte, Encoded, []any, map[string]any:
		return v, nil
	case json.Number:
		return parseNumber(v)
	case big.Int:
		// Only the pointer has MarshalJSON.
		return throughJSON(&v)
	}
	return throughJSON(value)
}

func throughJSON(value any) (any, error) {
	text, err := json.Marshal(value)
	if err != nil {
		return nil, err
	}
	if bytes.Contains(text, []byte(`\ufffd`)) && hasInvalidText(reflect.ValueOf(value), 0) {
		return nil, errNotUTF8
	}
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	var decoded any
	if err := decoder.Decode(&decoded); err != nil {
		return nil, err
	}
	return generic(decoded)
}

func parseNumber(number json.Number) (any, error) {
	if strings.ContainsAny(string(number), ".eE") || number == "-0" {
		return number.Float64()
	}
	if n, err := number.Int64(); err == nil {
		return n, nil
	}
	n, ok := new(big.Int).SetString(string(number), 10)
	if !ok {
		return nil, fmt.Errorf("%q is not a number", number)
	}
	return n, nil
}

// treeOf returns the message for a value that has only the types of [Entry.Value]. They share no memory.
func treeOf(value any) *pb.Value {
	switch v := value.(type) {
	case bool:
		return &pb.Value{Kind: &pb.Value_BoolValue{BoolValue: v}}
	case int64:
		return &pb.Value{Kind: &pb.Value_IntegerValue{IntegerValue: v}}
	case *big.Int:
		return &pb.Value{Kind: &pb.Value_BigIntegerValue{BigIntegerValue: complementOf(v)}}
	case float64:
		return &pb.Value{Kind: &pb.Value_DoubleValue{DoubleValue: v}}
	case string:
		return &pb.Value{Kind: &pb.Value_StringValue{StringValue: v}}
	case []byte:
		return &pb.Value{Kind: &pb.Value_BytesValue{BytesValue: append([]byte{}, v...)}}
	case Encoded:
		return &pb.Value{Kind: &pb.Value_EncodedValue{EncodedValue: append([]byte{}, v...)}}
	case []any:
		list := &pb.ListValue{Values: make([]*pb.Value, len(v))}
		for i, element := range v {
			list.Values[i] = treeOf(element)
		}
		return &pb.Value{Kind: &pb.Value_ListValue{ListValue: list}}
	case map[string]any:
		object := &pb.ObjectValue{Fields: make(map[string]*pb.Value, len(v))}
		for name, member := range v {
			object.Fields[name] = treeOf(member)
		}
		return &pb.Value{Kind: &pb.Value_ObjectValue{ObjectValue: object}}
	}
	return &pb.Value{Kind: &pb.Value_NullValue{}}
}

// isList reports whether a result of [encode] is a list.
func isList(value *pb.Value) bool {
	return bytes.HasPrefix(value.GetEncodedValue(), []byte{storedList})
}

// treeConn gives a program's own calls the values that nodes would send without [valuesHeader].
type treeConn struct{ grpc.ClientConnInterface }

func (c treeConn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	err := c.ClientConnInterface.Invoke(ctx, method, request, response, options...)
	if message, isMessage := response.(proto.Message); isMessage && err == nil {
		err = protorange.Range(message.ProtoReflect(), func(path protopath.Values) error {
			part, isMessage := path.Index(-1).Value.Interface().(protoreflect.Message)
			if !isMessage {
				return nil
			}
			if value, isValue := part.Interface().(*pb.Value); isValue && value.GetEncodedValue() != nil {
				value.Kind = treeOf(decode(value)).Kind
			}
			return nil
		})
	}
	return err
}

// decode returns a value that shares no memory with the message.
func decode(value *pb.Value) any {
	switch v := value.GetKind().(type) {
	case *pb.Value_BoolValue:
		return v.BoolValue
	case *pb.Value_IntegerValue:
		return v.IntegerValue
	case *pb.Value_BigIntegerValue:
		return integerOf(v.BigIntegerValue)
	case *pb.Value_DoubleValue:
		return v.DoubleValue
	case *pb.Value_StringValue:
		return v.StringValue
	case *pb.Value_BytesValue:
		return append([]byte{}, v.BytesValue...)
	case *pb.Value_EncodedValue:
		if decoded, ok := readStored(v.EncodedValue, 0); ok {
			return decoded
		}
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
