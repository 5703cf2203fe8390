package kvnode

import (
	"context"
	"errors"
	"strings"
	"time"

	pb "kvnode/v1"
)

const operationsPerCallMax = 1000

// execute calls Execute, and checks that each operation has a result.
func (t *transport) execute(ctx context.Context, request *pb.ExecuteRequest, effect effect) (*pb.ExecuteResponse, error) {
	response := &pb.ExecuteResponse{}
	if err := t.unary(ctx, "/kvnode.v1.Transactions/Execute", request, response, effect); err != nil {
		return nil, err
	}
	switch {
	case len(response.Results)+len(response.Ranges) == len(request.Operations):
		return response, nil
	case effect == read:
		return nil, resultsMissing().ofRead()
	}
	return nil, resultsMissing()
}

// chunks divides operations among calls.
func chunks(operations []*pb.Operation) (parts [][]*pb.Operation) {
	for len(operations) > operationsPerCallMax {
		parts, operations = append(parts, operations[:operationsPerCallMax]), operations[operationsPerCallMax:]
	}
	return append(parts, operations)
}

// txLog is what the ring has read and prepared for one attempt of a transaction on plain keys.
type txLog struct {
	transport *transport
	turn      turn
	encoded   []byte
	// Its least written key, or else that of its first read.
	key       string
	hasWrites bool
	hasRanges bool
	// When its first call was sent, and the shortest time after that for which a response lets it stand for a point.
	startedAt     time.Time
	pointLifetime time.Duration
}

// point returns the point that the log stands for. That of a log without keys is never fresh.
func (l *txLog) point() point {
	if l.key == "" {
		return point{}
	}
	return point{freshUntil: l.startedAt.Add(l.pointLifetime)}
}

// keyFor returns the key whose leader should get a request with these operations, of which a commit may have none.
func (l *txLog) keyFor(operations []*pb.Operation) string {
	if len(operations) == 0 {
		return l.key
	}
	return leastWrittenKey(operations)
}

// prepare runs operations without committing them. With together, the first call of a log reads one state.
func (l *txLog) prepare(ctx context.Context, ops []Op, together bool) (results []*pb.OperationResult, err error) {
	wire, err := plainOps(ops)
	if err != nil {
		return nil, err
	}
	if key, writes := leastWrittenKey(wire), !onlyReads(ops); l.key == "" || (writes && (!l.hasWrites || key < l.key)) {
		l.key, l.hasWrites = key, writes
	}
	for _, part := range chunks(wire) {
		response, err := l.advance(ctx, &pb.ExecuteRequest{Operations: part, OnlyReads: together})
		if err != nil {
			return nil, err
		}
		results = append(results, response.Results...)
	}
	return results, nil
}

// advance completes a request, sends it, and keeps the log of its response.
func (l *txLog) advance(ctx context.Context, request *pb.ExecuteRequest) (*pb.ExecuteResponse, error) {
	sentAt := time.Now()
	request.Log, request.Conflicts, request.Place = l.encoded, l.turn.conflicts, l.turn.place
	request.LastRunMilliseconds, request.WaitMilliseconds = l.turn.lastRunMs, l.turn.waitMs
	response, err := l.transport.execute(ctx, request, read)
	if err != nil {
		return nil, err
	}
	lifetime := time.Duration(response.PointLifetimeMilliseconds) * time.Millisecond
	if l.startedAt.IsZero() {
		l.startedAt, l.pointLifetime = sentAt, lifetime
	}
	l.encoded, l.pointLifetime = response.Log, shorter(l.pointLifetime, lifetime)
	return response, nil
}

// readRange reads a range as it is after some writes, which it leaves out of the log.
func (l *txLog) readRange(ctx context.Context, writes []Op, wanted *pb.ItemRange) (*pb.ItemRangeResult, error) {
	wire, err := plainOps(writes)
	if err != nil {
		return nil, err
	}
	// After a failure, the log must not keep some of the writes.
	next, parts := *l, chunks(append(wire, &pb.Operation{Item: &pb.ItemOperation{Range: wanted}}))
	var response *pb.ExecuteResponse
	for i, part := range parts {
		if response, err = next.advance(ctx, &pb.ExecuteRequest{Operations: part, ForgetsWrites: i == len(parts)-1}); err != nil {
			return nil, ofPlainRange(err)
		}
	}
	if len(response.Ranges) != 1 {
		return nil, resultsMissing().ofRead()
	}
	next.hasRanges = true
	*l = next
	return response.Ranges[0], nil
}

// ofPlainRange explains the refusal of a node of 0.9, which takes the range for a misplaced operation of a collection.
// Only the cause tells that from other malformed values.
func ofPlainRange(err error) error {
	var e *Error
	if errors.As(err, &e) && e.Code == codeValueMalformed && strings.HasPrefix(e.Cause, "an Operation of the kind 'item' outside") {
		return notApplied(nil, codeUpgradeUnfinished, "the node cannot list plain keys in a transaction",
			"it is older than this client", "upgrade all nodes before their clients")
	}
	return err
}

// validate reports a conflict unless all reads have held at one instant. The log must have no writes.
func (l *txLog) validate(ctx context.Context) error {
	request := &pb.ExecuteRequest{Log: l.encoded, Commit: true, Conflicts: l.turn.conflicts}
	return l.transport.complete(ctx, call{
		method: "/kvnode.v1.Transactions/Execute", request: request, response: &pb.ExecuteResponse{}, effect: read, key: l.key,
	})
}

// checked returns the results of operations, or the first error that prevents a commit.
func checked(ops []Op, wire []*pb.OperationResult) ([]Result, error) {
	results := plainResults(ops, wire)
	for i, result := range results {
		isMissing := hasCode(result.Err, codeKeyNotFound) && (ops[i].kind == opGet || ops[i].kind == opDelete)
		if result.Err != nil && !isMissing && !(ops[i].kind == opGet && hasCode(result.Err, codeValueOmitted)) {
			return nil, result.Err
		}
	}
	return results, nil
}
