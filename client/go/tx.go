package kvnode

// What a transaction's function sees: reads, and writes that wait for the commit.

import (
	"errors"
	"fmt"
	"math/big"
	"sort"

	pb "kvnode/v1"
)

// Tx is one attempt of a transaction, with the methods for the plain keys or for the keys of a collection.
// Its reads see its own writes, which wait in the client until the commit.
// It is valid only inside the transaction's function, and for one goroutine at a time.
type Tx struct {
	run  *txRun
	keys KeySpace
	// What the ring has answered. A key that does not exist is nil.
	fetched map[string]*pb.Value
	// The keys that the function has asked the ring for.
	used map[string]bool
	// The prefixes that it has listed or counted.
	prefixes map[string]bool
	// The keys that the previous attempt has used. The first read fetches them too.
	expected []string
	written  map[string]keyWrites
	// The written keys, in the order of their first writes.
	order []string
	// The additions that follow those writes, and whose sums the function has not needed.
	added map[string][]Op
}

// keyWrites has the writes of one key, and the value that they leave. That is nil after a delete.
type keyWrites struct {
	ops   []Op
	value *pb.Value
}

func newTx(run *txRun, keys KeySpace, expected []string) *Tx {
	tx := &Tx{run: run, keys: keys, expected: expected}
	tx.fetched, tx.used, tx.written = map[string]*pb.Value{}, map[string]bool{}, map[string]keyWrites{}
	if keys.isCollection {
		tx.prefixes = map[string]bool{}
	}
	return tx
}

// Collection returns a collection's part of the same transaction, so that both commit together or not at all.
// A transaction can use only one collection, which must also have the locks and leases that it holds.
func (tx *Tx) Collection(name string) *Tx {
	return tx.run.collection(name, fmt.Sprintf("cannot use the collection %q as well", name),
		"keep these keys in Collection(%q) or in plain keys, or use a second transaction")
}

// Get reads a key's value into target, as [Entry.Decode] does. A missing key is [ErrNotFound].
func (tx *Tx) Get(key string, target any) error {
	value, err := tx.value(key)
	if err != nil {
		return err
	}
	if value == nil {
		return keyNotFound(key)
	}
	return Entry{Key: key, Value: decode(value)}.Decode(target)
}

// GetMany reads each key into its target. A key that does not exist leaves its target as it is.
// Up to 1000 keys take one call.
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

// Put writes a key at the commit. It accepts [WithTTL], [WithLease], [WithLeaseID] and [KeepTTL].
// The transaction returns any error.
func (tx *Tx) Put(key string, value any, options ...Option) {
	op := OpPut(key, value, options...)
	tx.write(op, op.value)
}

// Delete deletes a key at the commit.
func (tx *Tx) Delete(key string) { tx.write(OpDelete(key), nil) }

// Add adds to a number at the commit. A missing key counts as zero, and a TTL keeps running.
// It reads nothing, so other writes of the key cause no conflict unless the transaction also reads or lists it.
// The transaction returns any error.
func (tx *Tx) Add(key string, by any) {
	op, earlier := OpAdd(key, by), tx.added[key]
	tx.check(op)
	if tx.added == nil {
		tx.added = map[string][]Op{}
	}
	// A partition computes only one change of a key, so two additions of integers become one.
	if last := len(earlier) - 1; last >= 0 {
		a, isAInteger := earlier[last].value.GetKind().(*pb.Value_IntegerValue)
		b, isBInteger := op.value.GetKind().(*pb.Value_IntegerValue)
		if isAInteger && isBInteger {
			earlier, op = earlier[:last], OpAdd(key, new(big.Int).Add(big.NewInt(a.IntegerValue), big.NewInt(b.IntegerValue)))
		}
	}
	tx.added[key] = append(earlier, op)
}

// settle makes ordinary writes of a key's additions, which reads the key.
func (tx *Tx) settle(key string) error {
	additions := tx.added[key]
	delete(tx.added, key)
	for _, op := range additions {
		if err := tx.update(op); err != nil {
			return err
		}
	}
	return nil
}

// Patch reads a key, changes it as [KeySpace.Patch] does, and writes it at the commit. It accepts [KeepTTL].
// It asks a node for the result. An error prevents the commit, even if the function ignores it.
func (tx *Tx) Patch(key string, patch any, options ...Option) error {
	return tx.update(OpPatch(key, patch, options...))
}

// update is for a write that depends on the key's value.
func (tx *Tx) update(op Op) error {
	key := op.key
	tx.check(op)
	before, err := tx.value(key)
	if err != nil {
		return err
	}
	// The trial starts from the value that the transaction sees, and is never committed.
	trial := []Op{{kind: opPut, key: key, value: before}, op, OpGet(key)}
	if before == nil {
		trial[0] = OpDelete(key)
	}
	results, err := tx.try(trial)
	if err != nil {
		tx.run.fail(err)
		return err
	}
	if _, err := checked(trial, results); err != nil {
		if tx.run.patchErr == nil {
			tx.run.patchErr = err
		}
		return err
	}
	tx.write(op, results[2].GetGet().GetValue())
	return nil
}

// try evaluates operations outside the transaction's log.
func (tx *Tx) try(ops []Op) ([]*pb.OperationResult, error) {
	if tx.keys.isCollection {
		return newItemLog(tx.keys).run(tx.run.ctx, ops)
	}
	return (&txLog{transport: tx.keys.transport}).prepare(tx.run.ctx, ops, false)
}

// Holding makes the transaction fail with [ErrConflict] unless a lock is held at the commit. That is not retried.
// The lock's collection counts as used, as with [Tx.Collection].
func (tx *Tx) Holding(lock *Lock) {
	if lock == nil || lock.lease == nil {
		tx.run.fail(malformed("the transaction is to hold a lock that was not acquired", "check the error of Lock"))
		return
	}
	name := lock.lease.keys.collection
	tx.run.collection(name, fmt.Sprintf("the lock is in the collection %q", name),
		`take the lock with Collection(%q).Lock; Client.Lock uses the collection "locks"`)
	tx.run.hold(&pb.Guard{Kind: &pb.Guard_Lock{Lock: &pb.HeldLock{Key: lock.Key, Token: lock.Token}}})
}

// HoldingLease makes the transaction fail with [ErrNotFound] if a lease has ended before the commit.
// The lease's collection counts as used, as with [Tx.Collection].
func (tx *Tx) HoldingLease(lease *Lease) {
	if lease == nil {
		tx.run.fail(malformed("the transaction is to hold a lease that was not granted", "check the error of Lease"))
		return
	}
	name := lease.keys.collection
	tx.run.collection(name, fmt.Sprintf("the lease is in the collection %q", name), "grant the lease with Collection(%q).Lease").
		HoldingLeaseID(lease.ID)
}

// HoldingLeaseID is [Tx.HoldingLease] for a lease of this collection that another process may have granted.
// In a transaction of plain keys, write tx.Collection(name).HoldingLeaseID(id).
func (tx *Tx) HoldingLeaseID(id int64) {
	switch {
	case !tx.keys.isCollection:
		tx.run.fail(malformed("a lease's ID does not name its collection", "write tx.Collection(name).HoldingLeaseID(id)"))
	case id == 0:
		tx.run.fail(malformed("the lease's ID is 0", "pass the ID of a lease that was granted"))
	default:
		tx.run.hold(&pb.Guard{Kind: &pb.Guard_Lease{Lease: id}})
	}
}

func (tx *Tx) check(op Op) {
	tx.run.fail(op.err)
	if op.condition != nil {
		tx.run.fail(malformed("a write in a transaction has a condition", "read the key in the transaction instead"))
	}
}

func (tx *Tx) write(op Op, value *pb.Value) {
	tx.check(op)
	delete(tx.added, op.key)
	earlier, isWritten := tx.written[op.key]
	if !isWritten {
		tx.order = append(tx.order, op.key)
	}
	// These leave nothing of the earlier writes.
	if op.kind == opDelete || op.kind == opPut && !op.keepsTTL {
		earlier.ops = nil
	}
	tx.written[op.key] = keyWrites{append(earlier.ops, op), value}
}

func (tx *Tx) writes() []Op {
	ops := make([]Op, 0, len(tx.order))
	for _, key := range tx.order {
		ops = append(ops, tx.written[key].ops...)
	}
	return ops
}

func (tx *Tx) additions() (ops []Op) {
	if len(tx.added) == 0 {
		return nil
	}
	for _, key := range sortedKeys(tx.added) {
		ops = append(ops, tx.added[key]...)
	}
	return ops
}

// value returns what the transaction sees of a key, or nil if it does not exist.
func (tx *Tx) value(key string) (*pb.Value, error) {
	if err := tx.fetch([]string{key}); err != nil {
		return nil, err
	}
	if err := tx.settle(key); err != nil {
		return nil, err
	}
	if writes, isWritten := tx.written[key]; isWritten {
		return writes.value, nil
	}
	return tx.fetched[key], nil
}

// fetch reads those of the keys that the transaction does not know yet.
func (tx *Tx) fetch(keys []string) error {
	for _, key := range keys {
		if _, isWritten := tx.written[key]; !isWritten {
			tx.used[key] = true
		}
	}
	read := tx.run.readPlain
	if tx.keys.isCollection {
		read = tx.run.readItems
	}
	if keys = tx.unknown(keys); len(keys) > 0 && tx.run.err == nil {
		tx.run.fail(readAll(tx.withExpected(keys), tx.fetched, read))
	}
	return tx.run.err
}

// readAll adds keys to values, with nil for a missing one. It asks again for those that did not fit into a response.
func readAll(keys []string, values map[string]*pb.Value, read func(gets []Op) ([]*pb.OperationResult, error)) error {
	for len(keys) > 0 {
		gets := make([]Op, len(keys))
		for i, key := range keys {
			gets[i] = OpGet(key)
		}
		results, err := read(gets)
		if err != nil {
			return err
		}
		keys = nil
		for i, result := range results {
			switch failure := result.GetError(); {
			case failure == nil || failure.Metadata["code"] == codeKeyNotFound:
				values[gets[i].key] = result.GetGet().GetValue()
			case failure.Metadata["code"] == codeValueOmitted && i > 0:
				keys = append(keys, gets[i].key)
			default:
				return operationError(failure).ofRead()
			}
		}
	}
	return nil
}

func (tx *Tx) unknown(keys []string) (unknown []string) {
	for _, key := range keys {
		_, isFetched := tx.fetched[key]
		if _, isWritten := tx.written[key]; !isFetched && !isWritten {
			unknown = append(unknown, key)
		}
	}
	return unknown
}

// withExpected adds the expected keys to the attempt's first read.
func (tx *Tx) withExpected(keys []string) (all []string) {
	if len(tx.expected) == 0 {
		return keys
	}
	isListed := map[string]bool{}
	for _, key := range append(keys[:len(keys):len(keys)], tx.expected...) {
		if !isListed[key] {
			isListed[key], all = true, append(all, key)
		}
	}
	tx.expected = nil
	return all
}

func sortedKeys[V any](m map[string]V) []string {
	keys := make([]string, 0, len(m))
	for key := range m {
		keys = append(keys, key)
	}
	sort.Strings(keys)
	return keys
}
