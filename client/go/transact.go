package kvnode

// The attempts of a transaction: their reads, their end, and the loop that repeats them.
//
// Invariants:
//  1. A transaction runs again only after a conflict that holds for all sendings of its commit.
//  2. What the function returns reaches the caller only if all that it has read held at one instant.

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	// For how long conflicts are retried if the context has no deadline.
	conflictsTimeout = 30 * time.Second
	// The pause after the first conflict. It grows linearly up to conflictPauseMax.
	conflictPause    = 3 * time.Millisecond
	conflictPauseMax = 16 * conflictPause
)

// Transact calls body, and commits its reads and writes atomically and at most once.
// With [Tx.Collection], one transaction covers any plain keys and one collection.
//
// After a conflict it calls body again, so that should have no other side effects. It gives up with [ErrConflict] when
// ctx ends, or after 30 seconds if that has no deadline. If body returns an error, nothing is written.
// The reads of a collection show one revision. Those of plain keys may be inconsistent with that, and with each other.
// Whatever body returns is then dropped, and it runs again.
//
// If the response to a commit is lost, the client asks any node for the outcome. In a collection, that needs feature level 6.
func (k KeySpace) Transact(ctx context.Context, body func(*Tx) error) error {
	return k.transact(ctx, lastAttempt{}, body)
}

func (k KeySpace) transact(ctx context.Context, last lastAttempt, body func(*Tx) error) error {
	return retryConflicts(ctx, func(conflicts uint32) (bool, error) {
		run := &txRun{
			ctx: ctx, transport: k.transport, conflicts: conflicts, last: last, isConsistent: true,
			log: txLog{transport: k.transport, conflicts: conflicts},
		}
		run.plain = newTx(run, KeySpace{transport: k.transport}, last.plainKeys)
		tx := run.plain
		if k.isCollection {
			tx = tx.Collection(k.collection)
		}
		bodyErr := body(tx)
		if bodyErr == nil {
			bodyErr = run.patchErr
		}
		c := run.commit(bodyErr != nil)
		err := run.finish(c, bodyErr)
		c.reservation.release(ctx, k.transport)
		run.err = malformed("the transaction has ended", "use it only inside its function")
		if err == nil {
			return false, bodyErr
		}
		last = run.summary(c)
		return allowsRerun(err), err
	})
}

// retryConflicts repeats an attempt for as long as it reports a conflict, and time is left.
func retryConflicts(ctx context.Context, attempt func(conflicts uint32) (isConflict bool, err error)) error {
	ctx, cancel := withDefaultTimeout(ctx, conflictsTimeout)
	defer cancel()
	for conflicts := uint32(0); ; conflicts++ {
		isConflict, err := attempt(conflicts)
		if !isConflict {
			return err
		}
		if !sleep(ctx, jittered(shorter(conflictPause*time.Duration(conflicts+1), conflictPauseMax))) {
			conflict := *err.(*Error)
			conflict.wrapped = ended(ctx)
			return &conflict
		}
	}
}

func allowsRerun(err error) bool {
	return hasCode(err, codeTransactionConflict) && !err.(*Error).isOfOneSending
}

// lastAttempt is what a retry knows of the attempt that has had a conflict.
type lastAttempt struct {
	plainKeys []string
	// Whether to read the plain keys as one state. An attempt that does nothing else then cannot conflict.
	readsTogether bool

	collection string
	itemKeys   []string
	// Whether to reserve those keys, so that smaller transactions cannot starve this one.
	reserves    bool
	commitBytes int
}

// txRun is one run of a transaction's function.
type txRun struct {
	ctx       context.Context
	transport *transport
	conflicts uint32
	last      lastAttempt
	// The first failure of a read, or the first invalid call. It prevents the commit, even if the function ignores it.
	err error
	// The first patch that did not fit its document. It counts as the function's error, since the reads may have caused it.
	patchErr error

	plain *Tx
	log   txLog
	// Whether all plain keys that were read so far are known to have held at one instant.
	isConsistent bool

	// The collection's part; nil until it is used.
	items *Tx
	// The revision of all its reads; 0 before the first.
	revision    uint64
	holding     []*pb.Guard
	reservation *reservation
}

func (r *txRun) fail(err error) {
	if r.err == nil {
		r.err = err
	}
}

// collection returns the collection's part. For a second collection, the transaction fails with the problem and the fix.
func (r *txRun) collection(name, problem, fixFormat string) *Tx {
	keys := KeySpace{transport: r.transport, collection: name, isCollection: true}
	switch {
	case name == "":
		r.fail(unnamedCollection())
		return newTx(r, keys, nil)
	case r.items == nil && name == r.last.collection:
		r.items = newTx(r, keys, r.last.itemKeys)
	case r.items == nil:
		r.items = newTx(r, keys, nil)
	case r.items.keys.collection != name:
		first := r.items.keys.collection
		r.fail(malformed(fmt.Sprintf("the transaction uses the collection %q, and %s", first, problem), fmt.Sprintf(fixFormat, first)))
		return newTx(r, keys, nil)
	}
	return r.items
}

func (r *txRun) hold(guard *pb.Guard) {
	for _, held := range r.holding {
		if proto.Equal(held, guard) {
			return
		}
	}
	r.holding = append(r.holding, guard)
}

// fetchPlain reads at least the first key. It leaves out those whose values do not fit into the response.
func (r *txRun) fetchPlain(keys []string) error {
	ops := make([]Op, len(keys))
	for i, key := range keys {
		ops[i] = OpGet(key)
	}
	isFirst := len(r.log.encoded) == 0
	together := isFirst && r.last.readsTogether && len(ops) <= operationsPerCallMax
	results, err := r.log.prepare(r.ctx, ops, together)
	if err != nil {
		return err
	}
	r.isConsistent = together || isFirst && len(ops) == 1
	for i, result := range results {
		switch failure := result.GetError(); {
		case failure == nil:
			r.plain.fetched[keys[i]] = &pb.Item{Value: result.GetGet().GetValue()}
		case failure.Metadata["code"] == codeKeyNotFound:
			r.plain.fetched[keys[i]] = nil
		case failure.Metadata["code"] != codeValueOmitted || i == 0:
			return operationError(failure).ofRead()
		}
	}
	return nil
}

// fetchItems reads keys of the collection at the attempt's revision.
func (r *txRun) fetchItems(keys []string) (err error) {
	name := r.items.keys.collection
	// The reservation comes first, so that no later write separates the revision from the commit.
	if len(r.items.fetched) == 0 && r.last.reserves && name == r.last.collection {
		if r.reservation, err = r.transport.reserve(r.ctx, name, r.last.itemKeys, r.conflicts, r.last.commitBytes); err != nil {
			return err
		}
	}
	r.revision, err = r.items.keys.readMany(r.ctx, keys, r.revision, r.items.fetched)
	if hasCode(err, codeCompacted) {
		return transactionConflict("the revision that it was reading has been compacted")
	}
	return err
}

// commit returns what the attempt asks of the ring. After a failure of the function, that is only a check of its reads.
func (r *txRun) commit(hasFailed bool) *commit {
	c := &commit{transport: r.transport, conflicts: r.conflicts, log: &r.log, reservation: r.reservation}
	if !hasFailed {
		c.plainOps, c.holding = r.plain.writes, r.holding
		c.preparesFirst = !r.onlyPutsKeysOfLog()
	}
	if r.items == nil {
		return c
	}
	c.collection = r.items.keys.collection
	if !hasFailed {
		c.itemOps = r.items.writes
	}
	for _, key := range sortedKeys(r.items.used) {
		c.reads = append(c.reads, &pb.ItemRead{Key: key, Changed: r.items.fetched[key].GetChanged()})
	}
	return c
}

// onlyPutsKeysOfLog reports whether nodes of every release can repeat the plain writes in a commit by Execute.
func (r *txRun) onlyPutsKeysOfLog() bool {
	for _, op := range r.plain.writes {
		if _, isRead := r.plain.fetched[op.key]; !isRead || op.kind != opPut || op.keepsTTL {
			return false
		}
	}
	return true
}

// finish commits, or checks the reads of a function that has failed. Without an error, the function's result counts.
func (r *txRun) finish(c *commit, bodyErr error) (err error) {
	switch {
	case errors.Is(bodyErr, ErrOutcomeUnknown):
		// A conflict must not hide the outcome of a write that the function has made by itself.
	case r.err != nil:
		// The function may have added its own words to this error.
		if hasCode(r.err, codeTransactionConflict) || !errors.Is(bodyErr, r.err) {
			err = r.err
		}
	case c.writes() || len(c.holding) > 0 || c.isMixed():
		_, err = c.send(r.ctx)
	case !r.isConsistent:
		err = r.log.validate(r.ctx)
	case r.conflicts > 0 && !r.last.readsTogether && len(r.log.encoded) > 0:
		// This only releases the key that the retry has reserved. Otherwise the reservation expires.
		_ = r.log.validate(r.ctx)
	}
	return err
}

func (r *txRun) summary(c *commit) lastAttempt {
	last := lastAttempt{plainKeys: sortedKeys(r.plain.used), readsTogether: !c.writes() && !c.usesCollection()}
	if r.items != nil {
		last.collection, last.itemKeys = c.collection, sortedKeys(r.items.used)
		last.reserves, last.commitBytes = c.writes() && len(last.itemKeys) > 0, c.sizeBytes
	}
	return last
}
