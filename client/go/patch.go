package kvnode

// Patches inside a transaction. The client evaluates them, because later reads and writes of the key need their result.
//
// Invariant: a result or an error's code is the one that a node's Patch has, apart from the node's limit on its own work.
//
// Source: RFC 7396, RFC 6902 and RFC 6901.

import (
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	patchOperationsMax = 1000
	// Without a limit, each copy could double the document.
	patchCopiedBytesMax = 256 << 10
)

var (
	validPointer   = regexp.MustCompile(`^(/([^~/]|~[01])*)*$`)
	canonicalIndex = regexp.MustCompile(`^(0|[1-9][0-9]*)$`)
	pointerEscapes = strings.NewReplacer("~1", "/", "~0", "~")
)

// patched returns the document after a patch. A missing document is nil. Neither argument changes.
func patched(key string, document, patch *pb.Value) (*pb.Value, error) {
	message := fmt.Sprintf("key %q cannot be patched", key)
	operations, err := parsePatch(message, patch.GetListValue())
	if err != nil {
		return nil, err
	}
	switch document.GetKind().(type) {
	case *pb.Value_StringValue, *pb.Value_BytesValue:
		return nil, notApplied(nil, codeWrongType, message, "its value is a string or bytes", "store it as a document")
	}
	if isEncoded(document) || isEncoded(patch) {
		return nil, tooDeepToPatch(message)
	}
	if document != nil {
		document = cloneValue(document)
	}
	if patch.GetListValue() == nil {
		return merged(document, patch), nil
	}
	if document == nil {
		return nil, keyNotFound(key)
	}
	copiedBytes := 0
	for i, op := range operations {
		if op.name == "copy" {
			if copiedBytes += proto.Size(valueAt(document, op.from)); copiedBytes > patchCopiedBytesMax {
				return nil, notApplied(nil, codePatchTooLarge, message, "the patch copies more than 256 KiB", "write the value with Put")
			}
		}
		var code, problem string
		if document, code, problem = op.apply(document); code != "" {
			err := notApplied(ErrConflict, code, message, fmt.Sprintf("operation %d at %q %s", i, op.pathText, problem),
				"read the key, and check the patch")
			err.Facts = map[string]string{"key": key, "operation": strconv.Itoa(i), "path": op.pathText}
			return nil, err
		}
	}
	if isDeeperThan(document, depthMax) {
		return nil, tooDeepToPatch(message)
	}
	return document, nil
}

func tooDeepToPatch(message string) error {
	return notApplied(nil, codePatchTooLarge, message, fmt.Sprintf("it is nested more than %d levels deep", depthMax),
		"patch it outside the function, with Patch or Commit")
}

func cloneValue(v *pb.Value) *pb.Value { return proto.Clone(v).(*pb.Value) }

func isEncoded(v *pb.Value) bool {
	_, is := v.GetKind().(*pb.Value_EncodedValue)
	return is
}

func isDeeperThan(v *pb.Value, levels int) bool {
	if levels == 0 {
		return v.GetListValue() != nil || v.GetObjectValue() != nil
	}
	for _, element := range v.GetListValue().GetValues() {
		if isDeeperThan(element, levels-1) {
			return true
		}
	}
	for _, member := range v.GetObjectValue().GetFields() {
		if isDeeperThan(member, levels-1) {
			return true
		}
	}
	return false
}

// merged applies a JSON Merge Patch. It may change the target.
func merged(target, patch *pb.Value) *pb.Value {
	if patch.GetObjectValue() == nil {
		return patch
	}
	members := target.GetObjectValue().GetFields()
	if members == nil {
		members = map[string]*pb.Value{}
	}
	for name, change := range patch.GetObjectValue().Fields {
		if _, isNull := change.Kind.(*pb.Value_NullValue); isNull {
			delete(members, name)
		} else {
			members[name] = merged(members[name], change)
		}
	}
	return &pb.Value{Kind: &pb.Value_ObjectValue{ObjectValue: &pb.ObjectValue{Fields: members}}}
}

// patchOperation is an operation of a JSON Patch. The pointer to the whole document has no tokens.
type patchOperation struct {
	name, pathText string
	path, from     []string
	value          *pb.Value
}

func parsePatch(message string, list *pb.ListValue) (operations []patchOperation, err error) {
	if len(list.GetValues()) > patchOperationsMax {
		return nil, notApplied(nil, codePatchTooLarge, message, "the patch has more than 1000 operations", "split the patch")
	}
	for i, wire := range list.GetValues() {
		members := wire.GetObjectValue().GetFields()
		op := patchOperation{name: members["op"].GetStringValue(), pathText: members["path"].GetStringValue(), value: members["value"]}
		var isValid, hasFrom bool
		op.path, isValid = parsePointer(members["path"])
		op.from, hasFrom = parsePointer(members["from"])
		switch op.name {
		case "add", "replace", "test":
			isValid = isValid && op.value != nil
		case "remove":
			isValid = isValid && len(op.path) > 0
		case "copy":
			isValid = isValid && hasFrom
		case "move":
			isValid = isValid && hasFrom && !strings.HasPrefix(op.pathText, members["from"].GetStringValue()+"/")
		default:
			isValid = false
		}
		if !isValid {
			return nil, notApplied(nil, codeValueMalformed, message, fmt.Sprintf("operation %d of the JSON Patch is invalid", i),
				`write each as in RFC 6902, such as {"op": "replace", "path": "/name", "value": 1}`)
		}
		operations = append(operations, op)
	}
	return operations, nil
}

func parsePointer(v *pb.Value) (tokens []string, isValid bool) {
	text, isString := v.GetKind().(*pb.Value_StringValue)
	if !isString || !validPointer.MatchString(text.StringValue) {
		return nil, false
	}
	for _, token := range strings.Split(text.StringValue, "/")[1:] {
		tokens = append(tokens, pointerEscapes.Replace(token))
	}
	return tokens, true
}

// apply changes the document in place. It returns the new root, or the code and the description of a failure.
func (op patchOperation) apply(document *pb.Value) (root *pb.Value, code, problem string) {
	const missing = "names a path that the document does not have"
	value := op.value
	switch op.name {
	case "move", "copy":
		if value = valueAt(document, op.from); value == nil {
			return nil, codePatchPathNotFound, missing
		}
		if op.name == "move" {
			removeAt(document, op.from)
		}
	case "remove", "replace", "test":
		found := valueAt(document, op.path)
		switch {
		case found == nil:
			return nil, codePatchPathNotFound, missing
		case op.name == "test" && !isEqualJSON(found, value):
			return nil, codePatchTestFailed, "tests for another value"
		case op.name == "test":
			return document, "", ""
		}
		if removeAt(document, op.path); op.name == "remove" {
			return document, "", ""
		}
	}
	if len(op.path) == 0 {
		return cloneValue(value), "", ""
	}
	if !addAt(document, op.path, cloneValue(value)) {
		return nil, codePatchPathNotFound, missing
	}
	return document, "", ""
}

// listIndex returns the position that a token names, which may be the end of the list, or else -1.
func listIndex(list *pb.ListValue, token string) int {
	if token == "-" {
		return len(list.Values)
	}
	if i, err := strconv.Atoi(token); err == nil && canonicalIndex.MatchString(token) && i <= len(list.Values) {
		return i
	}
	return -1
}

func valueAt(v *pb.Value, path []string) *pb.Value {
	for _, token := range path {
		if list := v.GetListValue(); list == nil {
			v = v.GetObjectValue().GetFields()[token]
		} else if i := listIndex(list, token); i >= 0 && i < len(list.Values) {
			v = list.Values[i]
		} else {
			return nil
		}
	}
	return v
}

// removeAt removes a value that exists. It leaves the root.
func removeAt(document *pb.Value, path []string) {
	if len(path) == 0 {
		return
	}
	parent, token := valueAt(document, path[:len(path)-1]), path[len(path)-1]
	if list := parent.GetListValue(); list != nil {
		i := listIndex(list, token)
		list.Values = append(list.Values[:i], list.Values[i+1:]...)
	} else {
		delete(parent.GetObjectValue().Fields, token)
	}
}

// addAt inserts an element or sets a member, and returns false if there is no such place.
func addAt(document *pb.Value, path []string, value *pb.Value) bool {
	parent, token := valueAt(document, path[:len(path)-1]), path[len(path)-1]
	if object := parent.GetObjectValue(); object != nil {
		if object.Fields == nil {
			object.Fields = map[string]*pb.Value{}
		}
		object.Fields[token] = value
		return true
	}
	list := parent.GetListValue()
	if list == nil || listIndex(list, token) < 0 {
		return false
	}
	i := listIndex(list, token)
	list.Values = append(list.Values[:i:i], append([]*pb.Value{value}, list.Values[i:]...)...)
	return true
}

// isEqualJSON compares numbers by value, so that 1 equals 1.0.
func isEqualJSON(a, b *pb.Value) bool {
	if x, y := exactNumber(a), exactNumber(b); x != nil && y != nil {
		return x.Cmp(y) == 0
	}
	if x, y := a.GetListValue(), b.GetListValue(); x != nil && y != nil {
		isEqual := len(x.Values) == len(y.Values)
		for i := 0; isEqual && i < len(x.Values); i++ {
			isEqual = isEqualJSON(x.Values[i], y.Values[i])
		}
		return isEqual
	}
	if x, y := a.GetObjectValue(), b.GetObjectValue(); x != nil && y != nil {
		isEqual := len(x.Fields) == len(y.Fields)
		for name, member := range x.Fields {
			isEqual = isEqual && y.Fields[name] != nil && isEqualJSON(member, y.Fields[name])
		}
		return isEqual
	}
	return proto.Equal(a, b)
}

// exactNumber returns nil for NaN, and for anything but a number.
func exactNumber(v *pb.Value) *big.Float {
	switch number := v.GetKind().(type) {
	case *pb.Value_IntegerValue:
		return new(big.Float).SetInt64(number.IntegerValue)
	case *pb.Value_BigIntegerValue:
		return new(big.Float).SetInt(decode(v).(*big.Int))
	case *pb.Value_DoubleValue:
		if !math.IsNaN(number.DoubleValue) {
			return big.NewFloat(number.DoubleValue)
		}
	}
	return nil
}
