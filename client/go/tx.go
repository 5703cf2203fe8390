package kvnode

// What a transaction's function sees: reads, and writes that wait for the commit.

import (
	"errors"
	"fmt"
	"sort"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// Tx is one attempt of a transaction, with the methods for the plain keys or for the keys of a collection.
// Its reads see its own writes, which wait in the client until the commit.
// It is valid only inside the transaction's function, and for one goroutine at a time.
type Tx struct {
	run  *txRun
	keys KeySpace
	// What the ring has answered. A key that does not exist is nil, and a plain key has only its value.
	fetched map[string]*pb.Item
	// The keys that the function has asked the ring for.
	used map[string]bool
	// The keys that the previous attempt has used. The first read fetches them too.
	expected []string
	writes   []Op
	// The index of each key's last write.
	written map[string]int
}

func newTx(run *txRun, keys KeySpace, expected []string) *Tx {
	return &Tx{
		run: run, keys: keys, expected: expected,
		fetched: map[string]*pb.Item{}, used: map[string]bool{}, written: map[string]int{},
	}
}

// Collection returns a collection's part of the same transaction, so that both commit together or not at all.
// A transaction can use only one collection, which must also have the locks and leases that it holds.
// Using plain keys as well needs feature level 6.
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
func (tx *Tx) Put(key string, value any, options ...Option) { tx.write(OpPut(key, value, options...)) }

// Delete deletes a key at the commit.
func (tx *Tx) Delete(key string) { tx.write(OpDelete(key)) }

// Patch reads a key, changes it as [KeySpace.Patch] does, and writes it at the commit. It accepts [KeepTTL].
// An error prevents the commit, even if the function ignores it. Neither the document nor the result may be an [Encoded].
func (tx *Tx) Patch(key string, patch any, options ...Option) error {
	op := OpPatch(key, patch, options...)
	tx.check(op)
	before, err := tx.value(key)
	if err != nil {
		return err
	}
	after, err := patched(key, before, op.value)
	if err != nil {
		if tx.run.patchErr == nil {
			tx.run.patchErr = err
		}
		return err
	}
	switch {
	case before != nil && proto.Equal(before, after):
	case tx.keys.isCollection:
		// An edit may write a key only once.
		tx.write(Op{kind: opPut, key: key, value: after, keepsTTL: true})
	default:
		// The node decides what a patch does to the key's TTL.
		op.patched = after
		tx.write(op)
	}
	return nil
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
// The lease's collection counts as used, as with [Tx.Collection]. It needs feature level 6.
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

func (tx *Tx) write(op Op) {
	tx.check(op)
	if i, ok := tx.written[op.key]; ok && op.kind != opPatch && tx.writes[i].kind != opPatch {
		if earlier := tx.writes[i]; op.keepsTTL {
			op.ttl, op.lease, op.keepsTTL = earlier.ttl, earlier.lease, earlier.keepsTTL
		}
		tx.writes[i] = op
	} else {
		tx.written[op.key], tx.writes = len(tx.writes), append(tx.writes, op)
	}
}

// value returns what the transaction sees of a key, or nil if it does not exist.
func (tx *Tx) value(key string) (*pb.Value, error) {
	if err := tx.fetch([]string{key}); err != nil {
		return nil, err
	}
	i, isWritten := tx.written[key]
	switch {
	case !isWritten:
		return tx.fetched[key].GetValue(), nil
	case tx.writes[i].kind == opPut:
		return tx.writes[i].value, nil
	case tx.writes[i].kind == opPatch:
		return tx.writes[i].patched, nil
	}
	return nil, nil
}

// fetch reads those of the keys that the transaction does not know yet.
func (tx *Tx) fetch(keys []string) error {
	for _, key := range keys {
		if _, isWritten := tx.written[key]; !isWritten {
			tx.used[key] = true
		}
	}
	for keys = tx.unknown(keys); len(keys) > 0 && tx.run.err == nil; keys = tx.unknown(keys) {
		if tx.keys.isCollection {
			tx.run.fail(tx.run.fetchItems(tx.withExpected(keys)))
		} else {
			tx.run.fail(tx.run.fetchPlain(tx.withExpected(keys)))
		}
	}
	return tx.run.err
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
