package kvnode

import (
	"context"
	"time"

	pb "kvnode/v1"
)

// plain returns the operation for a plain key.
func (op Op) plain() (*pb.Operation, error) {
	if op.err != nil {
		return nil, op.err
	}
	if op.lease != nil {
		return nil, op.refuse("WithLease")
	}
	wire := &pb.Operation{}
	switch op.kind {
	case opGet:
		wire.Kind = &pb.Operation_Get{Get: &pb.GetRequest{Key: op.key}}
	case opPut:
		put := &pb.PutRequest{Key: op.key, Value: op.value, Condition: op.condition}
		if op.ttl > 0 {
			wire.PutFor = &pb.PutForOperation{Put: put, TtlMilliseconds: roundUp(op.ttl, time.Millisecond)}
		} else {
			wire.Kind = &pb.Operation_Put{Put: put}
		}
	case opDelete:
		wire.Kind = &pb.Operation_Delete{Delete: &pb.DeleteRequest{Key: op.key, Condition: op.condition}}
	case opSwap:
		wire.Kind = &pb.Operation_TestAndSet{TestAndSet: &pb.TestAndSetRequest{Key: op.key, Old: op.old, New: op.value}}
	case opAdd:
		wire.Kind = &pb.Operation_AddOnNumber{AddOnNumber: &pb.AddOnNumberRequest{Key: op.key, By: op.value}}
	case opPatch:
		wire.Patch = &pb.PatchRequest{Key: op.key, Condition: op.condition}
		if isList(op.value) {
			wire.Patch.Format = &pb.PatchRequest_JsonPatch{JsonPatch: op.value}
		} else {
			wire.Patch.Format = &pb.PatchRequest_MergePatch{MergePatch: op.value}
		}
	default:
		return nil, emptyOp()
	}
	if op.keepsTTL {
		return keepingTTL(wire), nil
	}
	return wire, nil
}

func emptyOp() error {
	return malformed("an operation is empty", "create it with a function such as OpPut")
}

func plainOps(ops []Op) (wire []*pb.Operation, err error) {
	wire = make([]*pb.Operation, len(ops))
	for i, op := range ops {
		if op.kind == opAdd && op.ttl > 0 {
			return nil, op.refuse("WithTTL")
		}
		if wire[i], err = op.plain(); err != nil {
			return nil, err
		}
	}
	return wire, nil
}

// versioned is the response to any operation on a plain key.
type versioned interface{ GetVersion() uint64 }

func plainResult(key string, response versioned) Result {
	result := Result{Entry: Entry{Key: key, Version: response.GetVersion()}}
	if r, ok := response.(interface{ GetValue() *pb.Value }); ok {
		// Nothing else uses the response, so its bytes need no copy.
		if bytes := r.GetValue().GetBytesValue(); len(bytes) > 0 {
			result.Value = bytes
		} else {
			result.Value = decode(r.GetValue())
		}
	}
	switch r := response.(type) {
	case *pb.DescribeResponse:
		result.TTL = remaining(r.TtlMilliseconds)
	case *pb.DeleteResponse:
		result.Existed = r.GetExisted()
	}
	return result
}

// plainResults returns nil unless every operation has a result.
func plainResults(ops []Op, wire []*pb.OperationResult) []Result {
	if len(wire) != len(ops) {
		return nil
	}
	results := make([]Result, len(ops))
	for i, op := range ops {
		var response versioned = wire[i].GetPut()
		switch op.kind {
		case opGet:
			response = wire[i].GetGet()
		case opDelete:
			response = wire[i].GetDelete()
		case opSwap:
			response = wire[i].GetTestAndSet()
		case opAdd:
			response = wire[i].GetAddOnNumber()
		}
		results[i] = plainResult(op.key, response)
		if failure := wire[i].GetError(); failure != nil && op.kind == opGet {
			results[i].Err = operationError(failure).ofRead()
		} else if failure != nil {
			results[i].Err = operationError(failure)
		}
	}
	return results
}

// doPlain runs an operation as a call of its own, which can be routed.
func (k KeySpace) doPlain(ctx context.Context, op Op) (Result, error) {
	wire, err := op.plain()
	if err != nil {
		return Result{}, err
	}
	kv := pb.NewKvClient(k.transport)
	var response versioned
	switch {
	case op.kind == opGet:
		response, err = kv.Describe(ctx, wire.GetGet())
	case op.keepsTTL:
		response, err = kv.KeepTtl(ctx, wire.KeepTtl)
	case op.kind == opPut && op.ttl > 0:
		request := &pb.PutForRequest{Put: wire.PutFor.Put, TtlMilliseconds: wire.PutFor.TtlMilliseconds}
		response, err = pb.NewCollectionsClient(k.transport).PutFor(ctx, request)
	case op.kind == opPut:
		response, err = kv.Put(ctx, wire.GetPut())
	case op.kind == opDelete:
		response, err = kv.Delete(ctx, wire.GetDelete())
	case op.kind == opSwap:
		response, err = kv.TestAndSet(ctx, wire.GetTestAndSet())
	case op.kind == opAdd && op.ttl > 0:
		request := &pb.AddOnNumberForRequest{Key: op.key, By: op.value, TtlMilliseconds: roundUp(op.ttl, time.Millisecond)}
		response, err = kv.AddOnNumberFor(ctx, request)
	case op.kind == opAdd:
		response, err = kv.AddOnNumber(ctx, wire.GetAddOnNumber())
	default:
		response, err = kv.Patch(ctx, wire.Patch)
	}
	if err != nil {
		return Result{}, err
	}
	return plainResult(op.key, response), nil
}

// entryWithoutTTL reads a plain key with the call that costs the node least.
func (k KeySpace) entryWithoutTTL(ctx context.Context, key string) (Entry, error) {
	response, err := pb.NewKvClient(k.transport).Get(ctx, &pb.GetRequest{Key: key})
	return plainResult(key, response).Entry, err
}

// Batch runs up to 1000 independent operations in one call. It is not atomic, and they may run in any order.
// Each has its own error in [Result.Err].
func (c *Client) Batch(ctx context.Context, ops ...Op) ([]Result, error) { return c.batch(ctx, ops) }

func (k KeySpace) batch(ctx context.Context, ops []Op) ([]Result, error) {
	wire, err := plainOps(ops)
	if err != nil {
		return nil, err
	}
	effect := write
	if onlyReads(ops) {
		effect = read
	}
	response := &pb.BatchResponse{}
	if err := k.transport.unary(ctx, "/kvnode.v1.Kv/Batch", &pb.BatchRequest{Operations: wire}, response, effect); err != nil {
		return nil, err
	}
	if len(response.Results) != len(ops) {
		return nil, resultsMissing()
	}
	return plainResults(ops, response.Results), nil
}

func onlyReads(ops []Op) bool {
	for _, op := range ops {
		if op.kind != opGet {
			return false
		}
	}
	return true
}

func resultsMissing() *Error {
	return notKvnode("the response is malformed", "it does not have one result for each operation")
}
