package kvnode

// Lists and objects travel in the encoding in which nodes store them, so that neither side builds a tree of messages.
// Source: encoded_value in proto/kvnode/v1/value.proto.

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/big"
	"sort"
	"unicode/utf8"
)

// The first byte of an encoding.
const (
	storedNull byte = iota
	storedFalse
	storedTrue
	storedInteger
	storedDouble
	storedString
	storedBytes
	storedList
	storedObject
)

// Nodes accept only this NaN.
const canonicalNaN = 0x7ff8 << 48

var errNotUTF8 = errors.New("it has a string that is not UTF-8")

// appendStored appends the encoding of a value that is nested in so many lists and objects.
func appendStored(out []byte, value any, depth int) ([]byte, error) {
	value, err := generic(value)
	if err != nil {
		return nil, err
	}
	switch v := value.(type) {
	case nil:
		return append(out, storedNull), nil
	case bool:
		if v {
			return append(out, storedTrue), nil
		}
		return append(out, storedFalse), nil
	case int64:
		var complement [8]byte
		binary.BigEndian.PutUint64(complement[:], uint64(v))
		return appendInteger(out, complement[:]), nil
	case *big.Int:
		return appendInteger(out, complementOf(v)), nil
	case float64:
		bits := math.Float64bits(v)
		if math.IsNaN(v) {
			bits = canonicalNaN
		}
		return binary.BigEndian.AppendUint64(append(out, storedDouble), bits), nil
	case string:
		if !utf8.ValidString(v) {
			return nil, errNotUTF8
		}
		return append(append(out, storedString), v...), nil
	case []byte:
		return append(append(out, storedBytes), v...), nil
	case Encoded:
		return append(out, v...), nil
	}
	if depth == depthMax {
		return nil, fmt.Errorf("it contains itself, or is nested more than %d levels deep", depthMax)
	}
	if members, isObject := value.(map[string]any); isObject {
		return appendObject(out, members, depth)
	}
	out = append(out, storedList)
	for _, element := range value.([]any) {
		if out, err = appendChild(out, element, depth); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// appendInteger leaves out the leading bytes that only repeat the sign.
func appendInteger(out, complement []byte) []byte {
	for len(complement) > 1 && int8(complement[0]) == int8(complement[1])>>7 {
		complement = complement[1:]
	}
	return append(append(out, storedInteger), complement...)
}

func appendObject(out []byte, members map[string]any, depth int) (_ []byte, err error) {
	names := make([]string, 0, len(members))
	for name := range members {
		if !utf8.ValidString(name) {
			return nil, errNotUTF8
		}
		names = append(names, name)
	}
	sort.Strings(names)
	out = append(out, storedObject)
	for _, name := range names {
		out = append(binary.AppendUvarint(out, uint64(len(name))), name...)
		if out, err = appendChild(out, members[name], depth); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// appendChild appends an element or a member's value, after its length.
func appendChild(out []byte, child any, depth int) ([]byte, error) {
	start := len(out)
	out, err := appendStored(append(out, 0), child, depth+1)
	if err != nil {
		return nil, err
	}
	var prefix [binary.MaxVarintLen64]byte
	length := len(out) - start - 1
	size := binary.PutUvarint(prefix[:], uint64(length))
	if size > 1 {
		out = append(out, prefix[1:size]...)
		copy(out[start+size:], out[start+1:start+1+length])
	}
	copy(out[start:], prefix[:size])
	return out, nil
}

// readStored decodes a value that is nested in so many lists and objects. It fails for one that is too deep or malformed.
func readStored(encoding []byte, depth int) (value any, ok bool) {
	if len(encoding) == 0 {
		return nil, false
	}
	kind, rest := encoding[0], encoding[1:]
	switch {
	case kind == storedNull:
		return nil, true
	case kind == storedFalse || kind == storedTrue:
		return kind == storedTrue, true
	case kind == storedInteger && len(rest) > 8:
		return integerOf(rest), true
	case kind == storedInteger && len(rest) > 0:
		n := int64(int8(rest[0]))
		for _, b := range rest[1:] {
			n = n<<8 | int64(b)
		}
		return n, true
	case kind == storedDouble && len(rest) == 8:
		return math.Float64frombits(binary.BigEndian.Uint64(rest)), true
	case kind == storedString:
		return string(rest), true
	case kind == storedBytes:
		return append([]byte{}, rest...), true
	case kind == storedList && depth < depthMax:
		list := []any{}
		for ok = true; ok && len(rest) > 0; list = append(list, value) {
			value, ok = readStored(takePart(&rest), depth+1)
		}
		return list, ok
	case kind == storedObject && depth < depthMax:
		object := map[string]any{}
		for ok = true; ok && len(rest) > 0; {
			name := string(takePart(&rest))
			object[name], ok = readStored(takePart(&rest), depth+1)
		}
		return object, ok
	}
	return nil, false
}

// takePart removes a length and so many bytes from rest. If they are cut off, it removes everything and returns nothing.
func takePart(rest *[]byte) (part []byte) {
	length, size := binary.Uvarint(*rest)
	if size <= 0 || length > uint64(len(*rest)-size) {
		*rest = nil
		return nil
	}
	part, *rest = (*rest)[size:size+int(length)], (*rest)[size+int(length):]
	return part
}

// complementOf returns an integer in two's complement, with its most significant byte first.
func complementOf(n *big.Int) []byte {
	complement := make([]byte, n.BitLen()/8+1)
	return new(big.Int).Mod(n, powerOfTwo(8*len(complement))).FillBytes(complement)
}

func integerOf(complement []byte) *big.Int {
	n := new(big.Int).SetBytes(complement)
	if bits := 8 * len(complement); bits > 0 && n.BitLen() == bits {
		n.Sub(n, powerOfTwo(bits))
	}
	return n
}

func powerOfTwo(exponent int) *big.Int {
	return new(big.Int).Lsh(big.NewInt(1), uint(exponent))
}
