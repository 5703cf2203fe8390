package kvnode

// The commit of plain keys by Execute, for transactions that only read, and for rings below feature level 6.
//
// Invariant: after a lost response, a commit is reported as not applied only while the ring must still remember its ID.

import (
	"context"
	"errors"
	"fmt"
	"time"

	pb "kvnode/v1"
)

// The ring remembers the ID of a commit for a minute.
const commitRemembered = 50 * time.Second

// commitByExecute takes one call if it can, which lets the node retry a whole transaction after a conflict.
func (l *txLog) commitByExecute(ctx context.Context, ops []Op, preparesFirst bool) ([]Result, error) {
	fitsOneCall := len(ops) <= operationsPerCallMax
	if fitsOneCall && !preparesFirst && !onlyReads(ops) {
		// Below feature level 4, a node may refuse a commit ID for keys that are not in the log.
		if results, err := l.commit(ctx, ops); !hasCode(err, codeKeyNotInLog) {
			return results, err
		}
	}
	isOneState := fitsOneCall && onlyReads(ops)
	results, err := l.prepareAll(ctx, ops, isOneState)
	switch {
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
	request := &pb.ExecuteRequest{Operations: wire, Commit: true}
	if request.CommitId, err = newCommitID(); err != nil {
		return nil, err
	}
	forgottenAt := time.Now().Add(commitRemembered)
	response, err := l.execute(ctx, request, queryable)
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
	isRemembered := isAhead(forgottenAt)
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
