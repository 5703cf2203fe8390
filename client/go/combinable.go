package kvnode

import (
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// A larger call gains little from being combined, and would delay the others.
const combinedCallBytesMax = 4 << 10

// combinable has the methods that Kv/Combine can replace, and makes an operation of their requests.
var combinable = map[string]func(proto.Message) *pb.Operation{
	"/kvnode.v1.Kv/Get": wrapping(func(r *pb.GetRequest) *pb.Operation {
		return &pb.Operation{Kind: &pb.Operation_Get{Get: r}}
	}),
	"/kvnode.v1.Kv/Put": wrapping(func(r *pb.PutRequest) *pb.Operation {
		return &pb.Operation{Kind: &pb.Operation_Put{Put: r}}
	}),
	"/kvnode.v1.Kv/Delete": wrapping(func(r *pb.DeleteRequest) *pb.Operation {
		return &pb.Operation{Kind: &pb.Operation_Delete{Delete: r}}
	}),
	"/kvnode.v1.Kv/TestAndSet": wrapping(func(r *pb.TestAndSetRequest) *pb.Operation {
		return &pb.Operation{Kind: &pb.Operation_TestAndSet{TestAndSet: r}}
	}),
	"/kvnode.v1.Kv/AddOnNumber": wrapping(func(r *pb.AddOnNumberRequest) *pb.Operation {
		return &pb.Operation{Kind: &pb.Operation_AddOnNumber{AddOnNumber: r}}
	}),
	"/kvnode.v1.Kv/AddDelOnList": wrapping(func(r *pb.AddDelOnListRequest) *pb.Operation {
		return &pb.Operation{Kind: &pb.Operation_AddDelOnList{AddDelOnList: r}}
	}),
	"/kvnode.v1.Kv/Patch":   wrapping(func(r *pb.PatchRequest) *pb.Operation { return &pb.Operation{Patch: r} }),
	"/kvnode.v1.Kv/SetTtl":  wrapping(func(r *pb.SetTtlRequest) *pb.Operation { return &pb.Operation{SetTtl: r} }),
	"/kvnode.v1.Kv/KeepTtl": wrapping(func(r *pb.KeepTtlRequest) *pb.Operation { return &pb.Operation{KeepTtl: r} }),
	"/kvnode.v1.Collections/PutFor": wrapping(func(r *pb.PutForRequest) *pb.Operation {
		return &pb.Operation{PutFor: &pb.PutForOperation{Put: r.Put, TtlMilliseconds: r.TtlMilliseconds}}
	}),
}

// wrapping returns no operation for a request that is nil or has another type, which [Client.Conn] lets through.
func wrapping[R proto.Message](wrap func(R) *pb.Operation) func(proto.Message) *pb.Operation {
	return func(request proto.Message) *pb.Operation {
		if r, ok := request.(R); ok && r.ProtoReflect().IsValid() {
			return wrap(r)
		}
		return nil
	}
}

// encodeCombined returns a [pb.CombinedCall] without its timeout, or nil if the call must be sent singly.
// A node that cannot decode one call refuses the whole request, so each call is checked and encoded by itself.
func encodeCombined(method string, request proto.Message) []byte {
	call := &pb.CombinedCall{Operation: combinable[method](request)}
	if call.Operation == nil || proto.Size(call) > combinedCallBytesMax || hasDeepValue(request) {
		return nil
	}
	encoded, err := proto.Marshal(call)
	if err != nil {
		return nil
	}
	return encoded
}

// unwrapped returns the write inside a request that only says what happens to its TTL. It returns other requests as they are.
func unwrapped(request proto.Message) proto.Message {
	switch r := request.(type) {
	case *pb.PutForRequest:
		return r.GetPut()
	case *pb.KeepTtlRequest:
		message := r.ProtoReflect()
		if field := message.WhichOneof(message.Descriptor().Oneofs().ByName("write")); field != nil {
			return message.Get(field).Message().Interface()
		}
	}
	return request
}

func hasDeepValue(request proto.Message) bool {
	switch r := unwrapped(request).(type) {
	case *pb.PutRequest:
		return isDeeper(depthMax, r.GetValue())
	case *pb.TestAndSetRequest:
		return isDeeper(depthMax, r.GetOld(), r.GetNew())
	case *pb.AddOnNumberRequest:
		return isDeeper(depthMax, r.GetBy())
	case *pb.AddDelOnListRequest:
		return isDeeper(depthMax, r.GetAdd()...) || isDeeper(depthMax, r.GetRemove()...)
	case *pb.PatchRequest:
		return isDeeper(depthMax, r.GetMergePatch(), r.GetJsonPatch())
	}
	return false
}

// isDeeper returns whether one of the values has more than so many levels of lists and objects.
func isDeeper(levels int, values ...*pb.Value) bool {
	for _, value := range values {
		list, object := value.GetListValue(), value.GetObjectValue()
		if list == nil && object == nil {
			continue
		}
		if levels == 0 || isDeeper(levels-1, list.GetValues()...) {
			return true
		}
		for _, member := range object.GetFields() {
			if isDeeper(levels-1, member) {
				return true
			}
		}
	}
	return false
}

// decodeCombined gives a combined call the response or the error that it would have got as a single call.
func decodeCombined(request proto.Message, result *pb.OperationResult, response proto.Message) *Error {
	if failure := result.GetError(); failure.GetMetadata()["code"] != "" {
		return operationError(failure)
	}
	var expected proto.Message
	switch unwrapped(request).(type) {
	case *pb.GetRequest:
		expected = result.GetGet()
	case *pb.DeleteRequest:
		expected = result.GetDelete()
	case *pb.TestAndSetRequest:
		expected = result.GetTestAndSet()
	case *pb.AddOnNumberRequest:
		expected = result.GetAddOnNumber()
	case *pb.AddDelOnListRequest:
		expected = result.GetAddDelOnList()
	default:
		expected = result.GetPut()
	}
	// The responses of Patch and KeepTtl have types of their own, with the same encoding as these results.
	encoded, err := proto.Marshal(expected)
	if err != nil || !expected.ProtoReflect().IsValid() || proto.Unmarshal(encoded, response) != nil {
		return resultsMissing()
	}
	return nil
}
