package kvnode

// The messages of a stream of calls. With generated code, each call and each result would be allocated and copied once more.
// Source: proto/kvnode/v1/calls.proto.

import (
	"errors"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// encodedCodec sends a []byte, and receives into a *[]byte.
type encodedCodec struct{}

func (encodedCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (encodedCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = data
	return nil
}

// Name is empty, so that the content type stays the usual one.
func (encodedCodec) Name() string { return "" }

// appendCall appends a call to a CallsRequest.
func appendCall(out []byte, call *streamedCall, timeoutMilliseconds uint32) []byte {
	const tags = 4
	size := tags + protowire.SizeBytes(len(call.method)) + protowire.SizeVarint(uint64(timeoutMilliseconds)) +
		protowire.SizeBytes(len(call.traceparent)) + protowire.SizeBytes(len(call.request))
	out = protowire.AppendVarint(protowire.AppendTag(out, 1, protowire.BytesType), uint64(size))
	out = protowire.AppendString(protowire.AppendTag(out, 1, protowire.BytesType), call.method)
	out = protowire.AppendVarint(protowire.AppendTag(out, 2, protowire.VarintType), uint64(timeoutMilliseconds))
	out = protowire.AppendString(protowire.AppendTag(out, 3, protowire.BytesType), call.traceparent)
	return protowire.AppendBytes(protowire.AppendTag(out, 4, protowire.BytesType), call.request)
}

// callResult is a CallResult whose response is a part of its message.
type callResult struct {
	call     uint64
	response []byte
	hasMore  bool
	err      *pb.CallError
}

// parseResults appends the results of a CallsResponse, and returns its count of taken calls if it has one.
func parseResults(results []callResult, message []byte) (_ []callResult, taken *uint64, err error) {
	err = visitFields(message, func(field protowire.Number, number uint64, content []byte) error {
		switch field {
		case 1:
			results = append(results, callResult{})
			return visitFields(content, results[len(results)-1].set)
		case 2:
			count := number
			taken = &count
		}
		return nil
	})
	return results, taken, err
}

func (r *callResult) set(field protowire.Number, number uint64, content []byte) error {
	switch field {
	case 1:
		r.call = number
	case 2:
		// A later part must not be appended within the message.
		r.response = content[:len(content):len(content)]
	case 3:
		r.hasMore = number != 0
	case 4:
		r.err = &pb.CallError{}
		return proto.Unmarshal(content, r.err)
	}
	return nil
}

// visitFields passes each field with its integer or its content.
func visitFields(message []byte, visit func(field protowire.Number, number uint64, content []byte) error) error {
	for len(message) > 0 {
		var number uint64
		var content []byte
		field, kind, size := protowire.ConsumeTag(message)
		if size > 0 {
			switch message = message[size:]; kind {
			case protowire.VarintType:
				number, size = protowire.ConsumeVarint(message)
			case protowire.BytesType:
				content, size = protowire.ConsumeBytes(message)
			default:
				size = protowire.ConsumeFieldValue(field, kind, message)
			}
		}
		if size < 0 {
			return errors.New("a response is malformed")
		}
		if err := visit(field, number, content); err != nil {
			return err
		}
		message = message[size:]
	}
	return nil
}
