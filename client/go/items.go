package kvnode

// Operations on the keys of a collection, which the node evaluates like those on plain keys.

import (
	"context"
	"time"

	pb "kvnode/v1"
)

func itemOps(collection string, ops []Op) ([]*pb.Operation, error) {
	plain, leases := make([]Op, len(ops)), make([]int64, len(ops))
	for i, op := range ops {
		if op.lease != nil && (op.lease.collection == "" || op.lease.collection == collection) {
			leases[i], op.lease = op.lease.id, nil
		}
		plain[i] = op
	}
	wire, err := plainOps(plain)
	for i, operation := range wire {
		wire[i] = &pb.Operation{Item: &pb.ItemOperation{Operation: operation, Lease: leases[i]}}
	}
	return wire, err
}

// doItem applies one write.
func (k KeySpace) doItem(ctx context.Context, op Op) (Result, error) {
	if k.collection == "" {
		return Result{}, unnamedCollection()
	}
	// Only a single addition can have a TTL.
	var ttlIfNone uint64
	if op.kind == opAdd && op.ttl > 0 {
		ttlIfNone, op.ttl = roundUp(op.ttl, time.Millisecond), 0
	}
	wire, err := itemOps(k.collection, []Op{op})
	if err != nil {
		return Result{}, err
	}
	wire[0].Item.TtlIfNoneMilliseconds = ttlIfNone
	response, err := k.transport.execute(ctx, &pb.ExecuteRequest{Collection: k.collection, Operations: wire, Commit: true}, write)
	if err != nil {
		return Result{}, err
	}
	result := plainResults([]Op{op}, response.Results)[0]
	return result, result.Err
}

// itemLog is what one attempt of a transaction has read in its collection. All of that is of one revision.
type itemLog struct {
	keys KeySpace
	// 0 before the first read.
	revision uint64
	entries  map[string][]byte
	// The entries of listings and counts.
	ranges [][]byte
}

func newItemLog(keys KeySpace) *itemLog { return &itemLog{keys: keys, entries: map[string][]byte{}} }

// run adds operations to the log. No call carries its entries, so an operation sees no write of an earlier call.
func (l *itemLog) run(ctx context.Context, ops []Op) (results []*pb.OperationResult, err error) {
	wire, err := itemOps(l.keys.collection, ops)
	if err != nil {
		return nil, err
	}
	for _, part := range chunks(wire) {
		response, err := l.evaluate(ctx, part)
		if err != nil {
			return nil, err
		}
		for _, entry := range response.ItemLog {
			l.entries[entry.GetKey()] = entry.Entry
		}
		results = append(results, response.Results...)
	}
	return results, nil
}

// readRange reads a range as it is after some writes, which it leaves out of the log.
func (l *itemLog) readRange(ctx context.Context, writes []Op, wanted *pb.ItemRange) (*pb.ItemRangeResult, error) {
	wire, err := itemOps(l.keys.collection, writes)
	if err != nil {
		return nil, err
	}
	response, err := l.evaluate(ctx, append(wire, &pb.Operation{Item: &pb.ItemOperation{Range: wanted}}))
	if err != nil {
		return nil, err
	}
	if len(response.Ranges) != 1 {
		return nil, resultsMissing().ofRead()
	}
	for _, entry := range response.ItemLog {
		if entry.Key == nil {
			l.ranges = append(l.ranges, entry.Entry)
		}
	}
	return response.Ranges[0], nil
}

// evaluate runs operations at the log's revision, and leaves its entries as they are.
func (l *itemLog) evaluate(ctx context.Context, operations []*pb.Operation) (*pb.ExecuteResponse, error) {
	request := &pb.ExecuteRequest{Collection: l.keys.collection, Revision: l.revision, Operations: operations}
	response, err := l.keys.transport.execute(ctx, request, read)
	if err == nil && l.revision == 0 {
		l.revision = response.Revision
	}
	return response, err
}
