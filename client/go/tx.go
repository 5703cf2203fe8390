package kvnode

import (
	"context"
	"errors"
	"fmt"
	"sort"
	"time"

	pb "kvnode/v1"
)

const (
	// For how long conflicts are retried if the context has no deadline.
	conflictsTimeout = 30 * time.Second
	// The pause after the first conflict. It grows linearly up to conflictPauseMax.
	conflictPause    = 3 * time.Millisecond
	conflictPauseMax = 16 * conflictPause
)

// Tx is one attempt of a transaction. Its reads see its own writes, which wait in the client until the commit.
// It is valid only inside the transaction's function, and for one goroutine at a time.
type Tx struct {
	ctx  context.Context
	keys KeySpace
	// A key that does not exist is nil.
	reads  map[string]*pb.Value
	writes []Op
	// The index of each key in writes.
	written map[string]int
	// The first failure of a read or an operation. It prevents the commit, even if the function ignores it.
	err error
	// Whether all that was read so far is known to have held at one instant.
	isConsistent bool

	// For plain keys: the log, the keys that the previous attempt has read, and whether to read them as one state.
	log           txLog
	expected      []string
	readsTogether bool

	// For a collection: the revision of all reads, and the locks that must be held.
	revision uint64
	guards   []guard
}

// Transact calls body, and commits its reads and writes atomically and at most once.
//
// After a conflict it calls body again, so that should have no other side effects. It gives up with [ErrConflict] when
// ctx ends, or after 30 seconds if that has no deadline. If body returns an error, nothing is written.
// The reads of plain keys may be inconsistent with each other. Whatever body returns is then dropped, and it runs again.
//
// If the response to a commit of plain keys is lost, the client asks any node for the outcome.
func (k KeySpace) Transact(ctx context.Context, body func(*Tx) error) error {
	var expected []string
	var readsTogether bool
	return retryConflicts(ctx, func(conflicts uint32) (bool, error) {
		tx := &Tx{
			ctx: ctx, keys: k, reads: map[string]*pb.Value{}, written: map[string]int{}, isConsistent: true,
			log: txLog{transport: k.transport, conflicts: conflicts}, expected: expected, readsTogether: readsTogether,
		}
		bodyErr := body(tx)
		err := tx.finish(bodyErr)
		tx.err = malformed("the transaction has ended", "use it only inside its function")
		if !hasCode(err, codeTransactionConflict) {
			if err == nil {
				err = bodyErr
			}
			return false, err
		}
		// An attempt that writes nothing cannot conflict if it reads one state.
		expected, readsTogether = sortedKeys(tx.reads), bodyErr != nil || len(tx.writes) == 0
		return true, err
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

// Get reads a key's value into target, as [Entry.Decode] does. A missing key is [ErrNotFound].
func (tx *Tx) Get(key string, target any) error {
	if err := tx.fetch([]string{key}); err != nil {
		return err
	}
	value := tx.reads[key]
	if i, ok := tx.written[key]; ok && tx.writes[i].kind == opPut {
		value = tx.writes[i].value
	} else if ok || value == nil {
		return keyNotFound(key)
	}
	return Entry{Key: key, Value: decode(value)}.Decode(target)
}

// GetMany reads each key into its target. A key that does not exist leaves its target as it is.
// Up to 1000 plain keys take one call.
func (tx *Tx) GetMany(targets map[string]any) error {
	keys := sortedKeys(targets)
	if err := tx.fetch(keys); err != nil {
		return err
	}
	for _, key := range keys {
		if err := tx.Get(key, targets[key]); err != nil && !errors.Is(err, ErrNotFound) {
			return err
		}
	}
	return nil
}

// Put writes a key at the commit. It accepts [WithTTL], [WithLease] and [KeepTTL]. The transaction returns any error.
func (tx *Tx) Put(key string, value any, options ...Option) { tx.write(OpPut(key, value, options...)) }

// Delete deletes a key at the commit.
func (tx *Tx) Delete(key string) { tx.write(OpDelete(key)) }

// Holding makes the transaction fail with [ErrConflict] unless a lock of its collection is held at the commit.
func (tx *Tx) Holding(lock *Lock) {
	if name := lock.lease.keys.collection; name != tx.keys.collection {
		tx.fail(malformed(fmt.Sprintf("the lock is in the collection %q", name), "use a lock of the transaction's collection"))
	}
	isHeld := &pb.Compare{Span: keySpan(lock.Key), Target: &pb.Compare_Created{Created: lock.Token}}
	tx.guards = append(tx.guards, guard{isHeld, func(*pb.Item) error {
		return notApplied(ErrConflict, codeVersionDiffers, "the transaction was not committed",
			fmt.Sprintf("the lock with the key %q is no longer held", lock.Key), "acquire the lock again")
	}})
}

func (tx *Tx) fail(err error) {
	if tx.err == nil {
		tx.err = err
	}
}

func (tx *Tx) write(op Op) {
	tx.fail(op.err)
	if op.condition != nil {
		tx.fail(malformed("a write in a transaction has a condition", "read the key in the transaction instead"))
	}
	if i, ok := tx.written[op.key]; ok {
		if earlier := tx.writes[i]; op.keepsTTL {
			op.ttl, op.lease, op.keepsTTL = earlier.ttl, earlier.lease, earlier.keepsTTL
		}
		tx.writes[i] = op
	} else {
		tx.written[op.key], tx.writes = len(tx.writes), append(tx.writes, op)
	}
}

func (tx *Tx) unread(keys []string) (unread []string) {
	for _, key := range keys {
		_, isRead := tx.reads[key]
		if _, isWritten := tx.written[key]; !isRead && !isWritten {
			unread = append(unread, key)
		}
	}
	return unread
}

// fetch reads those of the keys that the transaction does not know yet.
func (tx *Tx) fetch(keys []string) error {
	for keys = tx.unread(keys); len(keys) > 0 && tx.err == nil; keys = tx.unread(keys) {
		if tx.keys.isCollection {
			tx.fail(tx.fetchItem(keys[0]))
		} else {
			tx.fail(tx.fetchPlain(keys))
		}
	}
	return tx.err
}

func (tx *Tx) fetchItem(key string) error {
	item, revision, err := tx.keys.readItem(tx.ctx, key, tx.revision)
	if err != nil {
		return err
	}
	if tx.revision == 0 {
		tx.revision = revision
	}
	tx.reads[key] = item.GetValue()
	tx.guards = append(tx.guards, guard{compare: hasChangedAt(key, item.GetChanged())})
	return nil
}

// fetchPlain reads at least the first key. It leaves out those whose values do not fit into the response.
func (tx *Tx) fetchPlain(keys []string) error {
	var ops []Op
	isListed := map[string]bool{}
	for _, key := range append(keys[:len(keys):len(keys)], tx.expected...) {
		if !isListed[key] {
			isListed[key], ops = true, append(ops, OpGet(key))
		}
	}
	tx.expected = nil
	isFirst := len(tx.log.encoded) == 0
	together := isFirst && tx.readsTogether && len(ops) <= operationsPerCallMax
	results, err := tx.log.prepare(tx.ctx, ops, together)
	if err != nil {
		return err
	}
	tx.isConsistent = together || isFirst && len(ops) == 1
	for i, result := range results {
		switch failure := result.GetError(); {
		case failure == nil || failure.Metadata["code"] == codeKeyNotFound:
			tx.reads[ops[i].key] = result.GetGet().GetValue()
		case failure.Metadata["code"] != codeValueOmitted || i == 0:
			return operationError(failure).ofRead()
		}
	}
	return nil
}

// finish commits unless the function has failed. Without an error, the function's result counts.
func (tx *Tx) finish(bodyErr error) (err error) {
	isReadOnly := len(tx.writes) == 0
	switch {
	case errors.Is(bodyErr, ErrOutcomeUnknown):
		// A conflict must not hide the outcome of a write that the function has made by itself.
	case tx.err != nil:
		// The function may have added its own words to this error.
		if hasCode(tx.err, codeTransactionConflict) || !errors.Is(bodyErr, tx.err) {
			err = tx.err
		}
	case tx.keys.isCollection:
		// All reads have one revision, so only writes and locks need an edit.
		if bodyErr == nil && (!isReadOnly || len(tx.guards) > len(tx.reads)) {
			_, err = tx.keys.edit(tx.ctx, tx.writes, tx.guards)
		}
	case bodyErr != nil || isReadOnly:
		if !tx.isConsistent {
			err = tx.log.validate(tx.ctx)
		} else if tx.log.conflicts > 0 && !tx.readsTogether && len(tx.log.encoded) > 0 {
			// This only releases the key that the retry has reserved. Otherwise the reservation expires.
			_ = tx.log.validate(tx.ctx)
		}
	case tx.mayWriteWithCommit():
		_, err = tx.log.commit(tx.ctx, tx.writes)
	default:
		_, err = tx.log.prepareAndCommit(tx.ctx, tx.writes)
	}
	return err
}

// mayWriteWithCommit is true for puts of keys in the log, because nodes of every release can repeat exactly those.
func (tx *Tx) mayWriteWithCommit() bool {
	for _, op := range tx.writes {
		if _, isRead := tx.reads[op.key]; !isRead || op.kind != opPut || op.keepsTTL {
			return false
		}
	}
	return len(tx.writes) <= operationsPerCallMax
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for key := range m {
		keys = append(keys, key)
	}
	sort.Strings(keys)
	return keys
}
