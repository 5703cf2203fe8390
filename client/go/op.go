package kvnode

import (
	"fmt"
	"time"

	pb "kvnode/v1"
)

type opKind string

const (
	opGet    opKind = "Get"
	opPut    opKind = "Put"
	opDelete opKind = "Delete"
	opSwap   opKind = "CompareAndSwap"
	opAdd    opKind = "Add"
	opPatch  opKind = "Patch"
	opSetTTL opKind = "SetTTL"
)

// Op is an operation for [KeySpace.Commit] or [Client.Batch]. Each works like the method of the same name.
type Op struct {
	kind       opKind
	key        string
	value, old *pb.Value
	condition  *pb.Condition
	ttl        time.Duration
	lease      *leaseName
	keepsTTL   bool
	// Why the operation is invalid. The call that gets it reports this.
	err error
}

// leaseName identifies a lease. Without a collection, it is in that of the operation.
type leaseName struct {
	collection string
	id         int64
}

// Result is the result of an [Op].
type Result struct {
	// Entry has the key's version. Its value is that of a get, or the sum of an addition.
	Entry
	// Existed says whether a delete has found its key.
	Existed bool
	// Err is the error of this operation alone, such as [ErrNotFound] for a get.
	Err error
}

// Option modifies a write.
type Option func(*Op)

// IfVersion makes a put, a delete, a patch or a change of the TTL fail with [ErrConflict] unless the key has this version.
func IfVersion(version uint64) Option {
	return func(op *Op) {
		op.allow("IfVersion", version > 0 && op.condition == nil, opPut, opDelete, opPatch, opSetTTL)
		op.condition = &pb.Condition{Kind: &pb.Condition_Version{Version: version}}
	}
}

// IfAbsent makes a put fail with [ErrConflict] if the key exists.
func IfAbsent() Option {
	return func(op *Op) {
		op.allow("IfAbsent", op.condition == nil, opPut)
		op.condition = &pb.Condition{Kind: &pb.Condition_Absent{Absent: true}}
	}
}

// WithTTL makes the key of a put expire. In a collection, the time is rounded up to whole seconds.
// [KeySpace.Add] accepts it too, and then keeps a TTL that is already running.
func WithTTL(ttl time.Duration) Option {
	return func(op *Op) {
		op.allow("WithTTL", ttl > 0 && op.lease == nil && !op.keepsTTL, opPut, opAdd)
		op.ttl = ttl
	}
}

// WithLease attaches the key of a put to a lease of the same collection. The key is deleted when the lease ends.
func WithLease(lease *Lease) Option {
	return func(op *Op) {
		op.allow("WithLease", lease != nil && op.ttl == 0 && !op.keepsTTL, opPut)
		if lease != nil {
			op.lease = &leaseName{lease.keys.collection, lease.ID}
		}
	}
}

// WithLeaseID is [WithLease] for a lease that another process may have granted. [Lease.ID] and [Entry.Lease] are such IDs.
func WithLeaseID(id int64) Option {
	return func(op *Op) {
		op.allow("WithLeaseID", id != 0 && op.ttl == 0 && !op.keepsTTL, opPut)
		op.lease = &leaseName{id: id}
	}
}

// KeepTTL makes a put leave the key's time of expiry, or its lease, as it is.
// A swap, addition or patch does that by itself.
func KeepTTL() Option {
	return func(op *Op) {
		op.allow("KeepTTL", op.ttl == 0 && op.lease == nil, opPut, opSwap, opAdd, opPatch)
		op.keepsTTL = true
	}
}

func (op *Op) allow(option string, isValid bool, kinds ...opKind) {
	for _, kind := range kinds {
		if isValid && kind == op.kind {
			return
		}
	}
	op.err = op.refuse(option)
}

func (op Op) refuse(option string) error {
	return malformed(fmt.Sprintf("%s of key %q cannot take this %s", op.kind, op.key, option),
		"check the option's argument, and where its documentation allows it")
}

func newOp(kind opKind, key string, value any, options []Option) Op {
	op := Op{kind: kind, key: key}
	op.value, op.err = encode(value)
	if len(options) > 0 {
		return op.with(options)
	}
	return op
}

// with is apart from newOp, because passing an operation to an option moves it to the heap.
//
//go:noinline
func (op Op) with(options []Option) Op {
	for _, option := range options {
		option(&op)
	}
	return op
}

// OpGet reads a key.
func OpGet(key string) Op { return Op{kind: opGet, key: key} }

// OpPut writes a key.
func OpPut(key string, value any, options ...Option) Op { return newOp(opPut, key, value, options) }

// OpDelete deletes a key.
func OpDelete(key string, options ...Option) Op { return newOp(opDelete, key, nil, options) }

// OpAdd adds to a number.
func OpAdd(key string, by any, options ...Option) Op { return newOp(opAdd, key, by, options) }

// OpPatch changes a part of a document.
func OpPatch(key string, patch any, options ...Option) Op { return newOp(opPatch, key, patch, options) }

// OpCompareAndSwap writes a key if it has the old value.
func OpCompareAndSwap(key string, old, value any, options ...Option) Op {
	op := newOp(opSwap, key, value, options)
	if op.err == nil {
		op.old, op.err = encode(old)
	}
	return op
}

// roundUp returns a positive time in whole units.
func roundUp(d, unit time.Duration) uint64 { return uint64((d-1)/unit + 1) }
