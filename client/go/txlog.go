package kvnode

import (
	"context"
	"time"

	pb "kvnode/v1"
)

const operationsPerCallMax = 1000

// txLog is what the ring has read and prepared for one attempt of a transaction on plain keys.
type txLog struct {
	transport *transport
	conflicts uint32
	encoded   []byte
	// The key of its first write, or else of its first read.
	firstKey  string
	hasWrites bool
	// When its first call was sent, and the shortest time after that for which a response lets it stand for a point.
	startedAt     time.Time
	pointLifetime time.Duration
}

// point returns the point that the log stands for. That of an empty log is never fresh.
func (l *txLog) point() point { return point{freshUntil: l.startedAt.Add(l.pointLifetime)} }

// keyFor returns the key whose leader should get a request with these operations, of which a commit may have none.
func (l *txLog) keyFor(operations []*pb.Operation) string {
	if len(operations) == 0 {
		return l.firstKey
	}
	return firstWrittenKey(operations)
}

func (l *txLog) execute(ctx context.Context, request *pb.ExecuteRequest, effect effect) (*pb.ExecuteResponse, error) {
	request.Log, request.Conflicts = l.encoded, l.conflicts
	response := &pb.ExecuteResponse{}
	return response, l.transport.complete(ctx, call{
		method: "/kvnode.v1.Transactions/Execute", request: request, response: response, effect: effect, key: l.keyFor(request.Operations),
	})
}

// prepare runs operations without committing them. With together, the first call of a log reads one state.
func (l *txLog) prepare(ctx context.Context, ops []Op, together bool) (results []*pb.OperationResult, err error) {
	wire, err := plainOps(ops)
	if err != nil {
		return nil, err
	}
	if !l.hasWrites && (l.firstKey == "" || !onlyReads(ops)) {
		l.firstKey, l.hasWrites = firstWrittenKey(wire), !onlyReads(ops)
	}
	for len(wire) > 0 {
		part := wire
		if len(part) > operationsPerCallMax {
			part = part[:operationsPerCallMax]
		}
		sentAt := time.Now()
		response, err := l.execute(ctx, &pb.ExecuteRequest{Operations: part, OnlyReads: together}, read)
		if err != nil {
			return nil, err
		}
		if len(response.Results) != len(part) {
			return nil, resultsMissing().ofRead()
		}
		lifetime := time.Duration(response.PointLifetimeMilliseconds) * time.Millisecond
		if l.startedAt.IsZero() {
			l.startedAt, l.pointLifetime = sentAt, lifetime
		}
		l.pointLifetime = shorter(l.pointLifetime, lifetime)
		l.encoded, results, wire = response.Log, append(results, response.Results...), wire[len(part):]
	}
	return results, nil
}

// prepareAll is like prepare, but fails if an operation prevents the commit.
func (l *txLog) prepareAll(ctx context.Context, ops []Op, together bool) ([]Result, error) {
	wire, err := l.prepare(ctx, ops, together)
	if err != nil {
		return nil, err
	}
	results := plainResults(ops, wire)
	if err := firstFailure(ops, results); err != nil {
		return nil, err
	}
	return results, nil
}

// validate reports a conflict unless all reads have held at one instant. The log must have no writes.
func (l *txLog) validate(ctx context.Context) error {
	_, err := l.execute(ctx, &pb.ExecuteRequest{Commit: true}, read)
	return err
}

// firstFailure returns the first error that prevents a commit.
func firstFailure(ops []Op, results []Result) error {
	for i, result := range results {
		isMissing := hasCode(result.Err, codeKeyNotFound) && (ops[i].kind == opGet || ops[i].kind == opDelete)
		if result.Err != nil && !isMissing && !(ops[i].kind == opGet && hasCode(result.Err, codeValueOmitted)) {
			return result.Err
		}
	}
	return nil
}
