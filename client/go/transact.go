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
	"strconv"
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
	// A longer log is not sent with further reads, because their traffic would grow quadratically.
	carriedLogBytesMax = 2048
)

// Transact calls body, and commits its reads and writes atomically and at most once.
// With [Tx.Collection], one transaction covers any plain keys and one collection.
//
// After a conflict it calls body again, so that should have no other side effects. It gives up with [ErrConflict] when
// ctx ends, or after 30 seconds if that has no deadline. If body returns an error, nothing is written.
// The reads of a collection show one revision. Those of plain keys may be inconsistent with that, and with each other.
// Whatever body returns is then dropped, and it runs again.
//
// If the response to a commit is lost, the client asks any node for the outcome.
func (k KeySpace) Transact(ctx context.Context, body func(*Tx) error) error {
	return k.transact(ctx, lastAttempt{}, body)
}

func (k KeySpace) transact(ctx context.Context, last lastAttempt, body func(*Tx) error) error {
	return retryConflicts(ctx, func(turn turn) (bool, error) {
		began := time.Now()
		turn.lastRunMs = turnMilliseconds(last.took)
		run := &txRun{ctx: ctx, transport: k.transport, last: last, isConsistent: true, log: txLog{transport: k.transport, turn: turn}}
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
		// An attempt that has failed in a read has not shown which keys the next one needs.
		if err != nil && (run.err == nil || turn.conflicts == 0) {
			last = run.summary(c)
			// A mixed run without writes may have waited behind the writes that its own turn delays. A longer turn prolongs that.
			if c.writes() || !c.usesCollection() || !c.usesPlainKeys() {
				last.took = time.Since(began)
			}
		}
		run.err = malformed("the transaction has ended", "use it only inside its function")
		if err == nil {
			return false, bodyErr
		}
		return allowsRerun(err), err
	})
}

// turn is an attempt's claim in the queues of contended keys.
type turn struct {
	conflicts uint32
	// The place that the previous attempt has had in a queue, or 0.
	place uint64
	// How long the last attempt took that was not cut short in a queue, and how long a call may wait for its turn.
	lastRunMs, waitMs uint32
}

func turnMilliseconds(d time.Duration) uint32 {
	if d < 0 {
		return 0
	}
	return uint32(shorter(d, time.Hour).Milliseconds())
}

// retryConflicts repeats an attempt for as long as it reports a conflict, and time is left.
func retryConflicts(ctx context.Context, attempt func(turn) (isConflict bool, err error)) error {
	// Without a deadline, a call has too little time for a long wait.
	deadline, _ := ctx.Deadline()
	ctx, limit := withDefaultTimeout(ctx, conflictsTimeout)
	defer limit.release()
	for next := (turn{}); ; {
		isConflict, err := attempt(next)
		if !isConflict {
			return err
		}
		conflict := *err.(*Error)
		next.conflicts++
		next.waitMs = turnMilliseconds(time.Until(deadline) / 2)
		pause := jittered(shorter(conflictPause*time.Duration(next.conflicts), conflictPauseMax))
		// Without the fact, the place is 0. With it, the attempt has already waited, and may have its turn at any moment.
		if next.place, _ = strconv.ParseUint(conflict.Facts["place"], 10, 64); next.place != 0 {
			pause = 0
		}
		if !sleep(ctx, pause) {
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
	took      time.Duration
	plainKeys []string
	// Whether to read the plain keys as one state. An attempt that does nothing else then cannot conflict.
	readsTogether bool

	collection string
	itemKeys   []string
	prefixes   []string
	// Whether to reserve those keys and prefixes, so that smaller transactions cannot starve this one.
	reserves    bool
	commitBytes int
}

// txRun is one run of a transaction's function.
type txRun struct {
	ctx       context.Context
	transport *transport
	last      lastAttempt
	// The first failure of a read, or the first invalid call. It prevents the commit, even if the function ignores it.
	err error
	// The first patch or addition that did not fit its value. It counts as the function's error, since the reads may have caused it.
	patchErr error

	plain *Tx
	log   txLog
	// The keys that were read without the log. It gets them before the commit.
	unlogged []string
	// Whether all plain keys that were read so far are known to have held at one instant.
	isConsistent bool

	// The collection's part; nil until it is used.
	items       *Tx
	itemLog     *itemLog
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
	case r.items == nil:
		r.items, r.itemLog = newTx(r, keys, nil), newItemLog(keys)
		if name == r.last.collection {
			r.items.expected = r.last.itemKeys
		}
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

func (r *txRun) readPlain(gets []Op) ([]*pb.OperationResult, error) {
	isFirst := len(r.log.encoded) == 0
	together := isFirst && r.last.readsTogether && len(gets) <= operationsPerCallMax
	r.isConsistent = together || isFirst && len(gets) == 1
	if len(r.log.encoded) <= carriedLogBytesMax {
		return r.log.prepare(r.ctx, gets, together)
	}
	for _, get := range gets {
		r.unlogged = append(r.unlogged, get.key)
	}
	return (&txLog{transport: r.transport}).prepare(r.ctx, gets, false)
}

// completeLog reads the unlogged keys again, and reports a conflict if the function has seen other values.
func (r *txRun) completeLog() error {
	now := map[string]*pb.Value{}
	err := readAll(r.unlogged, now, func(gets []Op) ([]*pb.OperationResult, error) { return r.log.prepare(r.ctx, gets, false) })
	for key, value := range now {
		if err == nil && !proto.Equal(value, r.plain.fetched[key]) {
			err = transactionConflict(fmt.Sprintf("another client changed the key %q", key))
		}
	}
	return err
}

func (r *txRun) readItems(gets []Op) ([]*pb.OperationResult, error) {
	if err := r.reserve(); err != nil {
		return nil, err
	}
	return r.itemLog.run(r.ctx, gets)
}

// reserve precedes the first read of a retry, so that no later write separates its revision from the commit.
func (r *txRun) reserve() (err error) {
	if r.reservation == nil && r.last.reserves && r.items.keys.collection == r.last.collection {
		r.reservation, err = r.transport.reserve(r.ctx, r.last, r.log.turn)
	}
	return err
}

// commit returns what the attempt asks of the ring. After a failure of the function, that is only a check of its reads.
func (r *txRun) commit(hasFailed bool) *commit {
	c := &commit{log: &r.log, reservation: r.reservation, dropsResults: true}
	if !hasFailed {
		additions := r.plain.additions()
		c.plainOps, c.additions, c.holding = append(r.plain.writes(), additions...), len(additions), r.holding
	}
	if r.items == nil {
		return c
	}
	c.collection = r.items.keys.collection
	if !hasFailed {
		c.itemOps = append(r.items.writes(), r.items.additions()...)
	}
	// By themselves, the reads of a collection need no check, since they are of one revision.
	if c.writes() || c.usesPlainKeys() {
		c.itemReads = r.itemLog.ranges
		for _, key := range sortedKeys(r.items.used) {
			c.itemReads = append(c.itemReads, r.itemLog.entries[key])
		}
	}
	return c
}

// finish commits, or checks the reads of a function that has failed. Without an error, the function's result counts.
func (r *txRun) finish(c *commit, bodyErr error) error {
	// A conflict must not hide the outcome of a write that the function has made by itself.
	if errors.Is(bodyErr, ErrOutcomeUnknown) {
		return nil
	}
	if r.err != nil {
		// The function may have added its own words to this error.
		if errors.Is(bodyErr, r.err) && !hasCode(r.err, codeTransactionConflict) {
			return nil
		}
		return r.err
	}
	err := r.completeLog()
	switch {
	case err != nil:
	case c.writes() || c.usesCollection():
		_, err = c.send(r.ctx)
		// The function may have made an addition that fails only because its reads were inconsistent.
		if (hasCode(err, codeWrongType) || hasCode(err, codeSumNotFinite)) && bodyErr == nil && !r.log.hasWrites {
			if checkErr := r.finish(r.commit(true), err); checkErr != nil {
				return checkErr
			}
		}
	case !r.isConsistent:
		err = r.log.validate(r.ctx)
	case r.log.turn.conflicts > 0 && !r.last.readsTogether && len(r.log.encoded) > 0:
		// This only releases the key that the retry has reserved. Otherwise the reservation expires.
		_ = r.log.validate(r.ctx)
	}
	return err
}

func (r *txRun) summary(c *commit) lastAttempt {
	last := lastAttempt{plainKeys: sortedKeys(r.plain.used), readsTogether: !c.writes() && !c.usesCollection() && !r.log.hasRanges}
	if r.items != nil {
		last.collection, last.itemKeys, last.prefixes = c.collection, sortedKeys(r.items.used), sortedKeys(r.items.prefixes)
		last.reserves, last.commitBytes = c.writes() && len(last.itemKeys)+len(last.prefixes) > 0, c.sizeBytes
	}
	return last
}
