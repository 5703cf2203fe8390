package kvnode

import (
	"context"

	pb "kvnode/v1"
)

// KeySpace has the operations on the plain keys of a [Client], or on the keys of a [Collection].
type KeySpace struct {
	transport    *transport
	collection   string
	isCollection bool
	// The ID of the snapshot that its listings read, if any.
	snapshot string
}

func (k KeySpace) do(ctx context.Context, op Op) (Result, error) {
	if k.isCollection {
		return k.doItem(ctx, op)
	}
	return k.doPlain(ctx, op)
}

// Get reads a key's value into target, as [Entry.Decode] does. A missing key is [ErrNotFound].
func (k KeySpace) Get(ctx context.Context, key string, target any) error {
	read := k.Entry
	if !k.isCollection {
		read = k.entryWithoutTTL
	}
	entry, err := read(ctx, key)
	if err != nil {
		return err
	}
	return entry.Decode(target)
}

// GetMany reads each key into its target, as they all were at one instant.
// A key that does not exist leaves its target as it is. Up to 1000 keys take one call.
func (k KeySpace) GetMany(ctx context.Context, targets map[string]any) error {
	keys, values := sortedKeys(targets), make([]*pb.Value, len(targets))
	// Only the last attempt may change the targets.
	err := k.transact(ctx, lastAttempt{readsTogether: true}, func(tx *Tx) error {
		err := tx.fetch(keys)
		for i, key := range keys {
			values[i] = tx.fetched[key]
		}
		return err
	})
	for i := 0; i < len(keys) && err == nil; i++ {
		if values[i] != nil {
			err = Entry{Key: keys[i], Value: decode(values[i])}.Decode(targets[keys[i]])
		}
	}
	return err
}

// Entry returns a key's value with its version. A missing key is [ErrNotFound].
func (k KeySpace) Entry(ctx context.Context, key string) (Entry, error) {
	if !k.isCollection {
		result, err := k.doPlain(ctx, OpGet(key))
		return result.Entry, err
	}
	item, err := k.readItem(ctx, key)
	if err == nil && item == nil {
		err = keyNotFound(key)
	}
	return itemEntry(item), err
}

// Put writes a key, and returns its version. Without [WithTTL], [WithLease] or [KeepTTL], the key becomes permanent.
func (k KeySpace) Put(ctx context.Context, key string, value any, options ...Option) (version uint64, err error) {
	result, err := k.do(ctx, OpPut(key, value, options...))
	return result.Version, err
}

// Delete deletes a key, and returns whether it existed.
func (k KeySpace) Delete(ctx context.Context, key string, options ...Option) (existed bool, err error) {
	result, err := k.do(ctx, OpDelete(key, options...))
	return result.Existed, err
}

// CompareAndSwap writes a key if it has the old value. Otherwise it fails with [ErrConflict] or [ErrNotFound].
func (k KeySpace) CompareAndSwap(ctx context.Context, key string, old, value any, options ...Option) (version uint64, err error) {
	result, err := k.do(ctx, OpCompareAndSwap(key, old, value, options...))
	return result.Version, err
}

// Add adds to a number, and returns the sum. A missing key counts as zero.
// The key keeps its time of expiry.
// For a plain key, the value is nil in the rare case that the ring has applied the addition, but lost the sum.
func (k KeySpace) Add(ctx context.Context, key string, by any, options ...Option) (sum Entry, err error) {
	result, err := k.do(ctx, OpAdd(key, by, options...))
	return result.Entry, err
}

// Patch changes a part of a document. A list is a JSON Patch, and anything else is a JSON Merge Patch.
func (k KeySpace) Patch(ctx context.Context, key string, patch any, options ...Option) (version uint64, err error) {
	result, err := k.do(ctx, OpPatch(key, patch, options...))
	return result.Version, err
}

// Commit runs operations in order as one transaction, at most once. If one fails, nothing is written, and it returns
// that error. Only a get may find no key. It needs no reads by the client, and therefore suits contended keys.
//
// Without an error, the transaction has committed. The results are nil if their response was lost.
func (k KeySpace) Commit(ctx context.Context, ops ...Op) (results []Result, err error) {
	if k.isCollection && k.collection == "" {
		return nil, unnamedCollection()
	}
	err = retryConflicts(ctx, func(turn turn) (bool, error) {
		c := &commit{log: &txLog{transport: k.transport, turn: turn}, collection: k.collection}
		switch {
		case onlyReads(ops):
			results, err = k.readTogether(ctx, c.log, ops)
			return allowsRerun(err), err
		case k.isCollection:
			c.itemOps = ops
		default:
			c.plainOps = ops
		}
		results, err = c.send(ctx)
		return allowsRerun(err), err
	})
	return results, err
}

// readTogether runs gets at one instant. That needs no commit ID, since they can be repeated.
func (k KeySpace) readTogether(ctx context.Context, log *txLog, gets []Op) (_ []Result, err error) {
	var results []*pb.OperationResult
	isOneCall := len(gets) <= operationsPerCallMax
	if k.isCollection {
		results, err = newItemLog(k).run(ctx, gets)
	} else if results, err = log.prepare(ctx, gets, isOneCall); err == nil && !isOneCall {
		err = log.validate(ctx)
	}
	if err != nil {
		return nil, err
	}
	return checked(gets, results)
}
