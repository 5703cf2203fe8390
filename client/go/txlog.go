package kvnode

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	pb "kvnode/v1"
)

const (
	operationsPerCallMax = 1000
	// The ring remembers the ID of a commit for a minute.
	commitRemembered = 50 * time.Second
)

// txLog is what the ring has read and prepared for one attempt of a transaction on plain keys.
//
// Invariant: after a lost response, a commit is reported as not applied only while the ring must still remember its ID.
type txLog struct {
	transport *transport
	conflicts uint32
	encoded   []byte
	// The key of its first write, or else of its first read.
	firstKey  string
	hasWrites bool
}

// keyFor returns the key whose leader should get a request. A commit may have no operations of its own.
func (l *txLog) keyFor(request *pb.ExecuteRequest) string {
	if len(request.Operations) == 0 {
		return l.firstKey
	}
	return routingKey(request)
}

func (l *txLog) execute(ctx context.Context, request *pb.ExecuteRequest, effect effect) (*pb.ExecuteResponse, error) {
	request.Log, request.Conflicts = l.encoded, l.conflicts
	response := &pb.ExecuteResponse{}
	return response, l.transport.complete(ctx, call{
		method: "/kvnode.v1.Transactions/Execute", request: request, response: response, effect: effect, key: l.keyFor(request),
	})
}

// prepare runs operations without committing them. With together, the first call of a log reads one state.
func (l *txLog) prepare(ctx context.Context, ops []Op, together bool) (results []*pb.OperationResult, err error) {
	wire, err := plainOps(ops)
	if err != nil {
		return nil, err
	}
	if !l.hasWrites && (l.firstKey == "" || !onlyReads(ops)) {
		l.firstKey, l.hasWrites = routingKey(&pb.ExecuteRequest{Operations: wire}), !onlyReads(ops)
	}
	for len(wire) > 0 {
		part := wire
		if len(part) > operationsPerCallMax {
			part = part[:operationsPerCallMax]
		}
		response, err := l.execute(ctx, &pb.ExecuteRequest{Operations: part, OnlyReads: together}, read)
		if err != nil {
			return nil, err
		}
		if len(response.Results) != len(part) {
			return nil, resultsMissing().ofRead()
		}
		l.encoded, results, wire = response.Log, append(results, response.Results...), wire[len(part):]
	}
	return results, nil
}

// validate reports a conflict unless all reads have held at one instant. The log must have no writes.
func (l *txLog) validate(ctx context.Context) error {
	_, err := l.execute(ctx, &pb.ExecuteRequest{Commit: true}, read)
	return err
}

// commitInOneCall lets the node retry after a conflict. It takes more calls only if it must.
func (l *txLog) commitInOneCall(ctx context.Context, ops []Op) ([]Result, error) {
	if len(ops) <= operationsPerCallMax && !onlyReads(ops) {
		// Below feature level 4, a node may refuse a commit ID for keys that are not in the log.
		if results, err := l.commit(ctx, ops); !hasCode(err, codeKeyNotInLog) {
			return results, err
		}
	}
	return l.prepareAndCommit(ctx, ops)
}

func (l *txLog) prepareAndCommit(ctx context.Context, ops []Op) ([]Result, error) {
	isOneState := onlyReads(ops) && len(ops) <= operationsPerCallMax
	wire, err := l.prepare(ctx, ops, isOneState)
	if err != nil {
		return nil, err
	}
	results := plainResults(ops, wire)
	switch err = firstFailure(ops, results); {
	case err != nil || isOneState:
	case onlyReads(ops):
		err = l.validate(ctx)
	default:
		_, err = l.commit(ctx, nil)
	}
	if err != nil {
		return nil, err
	}
	return results, nil
}

// commit runs operations and commits, at most once. After a lost response, their results may be missing.
func (l *txLog) commit(ctx context.Context, ops []Op) ([]Result, error) {
	wire, err := plainOps(ops)
	if err != nil {
		return nil, err
	}
	request := &pb.ExecuteRequest{Operations: wire, Commit: true, CommitId: make([]byte, 16)}
	if _, err := rand.Read(request.CommitId); err != nil {
		return nil, malformed("there is no random commit ID: "+err.Error(), "check the system's source of randomness")
	}
	forgottenAt := time.Now().Add(commitRemembered)
	response, err := l.execute(ctx, request, commit)
	if errors.Is(err, ErrOutcomeUnknown) {
		response, err = l.repeat(ctx, request, forgottenAt, err.(*Error))
	}
	if err != nil {
		return nil, err
	}
	results := plainResults(ops, response.Results)
	if response.Committed {
		return results, nil
	}
	if err := firstFailure(ops, results); err != nil {
		return nil, err
	}
	return nil, notApplied(nil, codeOperationFailed, "the transaction was not committed",
		fmt.Sprintf("its operation on key %q failed", response.GetFailedKey()), "check that key's value")
}

// repeat asks any node for the outcome of a commit. Most answers say nothing about the first sending.
func (l *txLog) repeat(ctx context.Context, request *pb.ExecuteRequest, forgottenAt time.Time, lost *Error) (
	*pb.ExecuteResponse, error,
) {
	asking, cancel := withDefaultTimeout(ctx, 2*l.transport.timeout)
	defer cancel()
	asking, cancel = context.WithDeadline(asking, forgottenAt)
	defer cancel()
	request.RepeatedCommit = true
	response, err := l.execute(asking, request, idempotent)
	// Round drops the monotonic clock, which stops while the machine is suspended.
	isRemembered := time.Now().Before(forgottenAt) && time.Now().Before(forgottenAt.Round(0))
	switch {
	case err == nil && response.Committed:
		return response, nil
	case hasCode(err, codeTransactionConflict) && isRemembered:
		return nil, err
	case hasCode(err, codeCommitUnknown) && isRemembered && err.(*Error).Facts["fenced"] != "":
		// The ring had no record of the ID, and now keeps the first sending from committing.
		return nil, transactionConflict("its request was lost: " + lost.Cause)
	case hasCode(err, codeCommitUnknown):
		return nil, err
	}
	lost.wrapped = ended(asking)
	return nil, lost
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
