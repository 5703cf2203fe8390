package kvnode

// What reflection tells about the values of a program's own types.

import (
	"encoding"
	"encoding/json"
	"reflect"
	"unicode/utf8"
)

var (
	encodedType = reflect.TypeOf(Encoded{})
	// Through JSON, their bytes would come back as base64, and their whole doubles as integers.
	nativeTypes = []reflect.Type{reflect.TypeOf([]byte{}), reflect.TypeOf([]any{}), reflect.TypeOf(map[string]any{})}

	jsonMarshaler = reflect.TypeOf((*json.Marshaler)(nil)).Elem()
	textMarshaler = reflect.TypeOf((*encoding.TextMarshaler)(nil)).Elem()
)

// marshalsItself reports whether encoding/json leaves a value's form to its own method.
func marshalsItself(v reflect.Value) bool {
	t := v.Type()
	if v.CanAddr() {
		t = reflect.PointerTo(t)
	}
	return t.Implements(jsonMarshaler) || t.Implements(textMarshaler)
}

// underlying returns the []byte, []any or map[string]any behind pointers and type names, or else the value itself.
func underlying(value any) any {
	v := reflect.ValueOf(value)
	// The limit ends a cycle of pointers.
	for i := 0; i < depthMax && v.IsValid() && !marshalsItself(v); i++ {
		if v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
			v = v.Elem()
			continue
		}
		if v.Type() == encodedType {
			return v.Interface()
		}
		for _, native := range nativeTypes {
			if v.Kind() == native.Kind() && v.CanConvert(native) && !v.IsNil() {
				return v.Convert(native).Interface()
			}
		}
		break
	}
	return value
}

// hasInvalidText reports whether encoding/json would replace bytes in one of a value's strings.
func hasInvalidText(v reflect.Value, depth int) bool {
	// Each level that can be stored may add a pointer and an interface.
	if !v.IsValid() || depth > 3*depthMax || marshalsItself(v) {
		return false
	}
	var parts []reflect.Value
	switch v.Kind() {
	case reflect.String:
		return !utf8.ValidString(v.String())
	case reflect.Pointer, reflect.Interface:
		parts = append(parts, v.Elem())
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len(); i++ {
			parts = append(parts, v.Index(i))
		}
	case reflect.Map:
		for members := v.MapRange(); members.Next(); {
			parts = append(parts, members.Key(), members.Value())
		}
	case reflect.Struct:
		for i := 0; i < v.NumField(); i++ {
			if field := v.Type().Field(i); (field.IsExported() || field.Anonymous) && field.Tag.Get("json") != "-" {
				parts = append(parts, v.Field(i))
			}
		}
	}
	for _, part := range parts {
		if hasInvalidText(part, depth+1) {
			return true
		}
	}
	return false
}
