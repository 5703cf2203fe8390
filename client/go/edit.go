package kvnode

// Operations and conditions as an edit of a collection, and its response as their results.

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	pb "kvnode/v1"
)

const editMethod = "/kvnode.v1.Collections/Edit"

// guard is a condition of an edit, with the error for the key's state if the condition fails.
type guard struct {
	compare *pb.Compare
	failure func(found *pb.Item) error
}

// hasChangedAt holds if the key was last written at this revision, or for 0 if it does not exist.
func hasChangedAt(key string, revision uint64) *pb.Compare {
	return &pb.Compare{Span: keySpan(key), Target: &pb.Compare_Changed{Changed: revision}}
}

func lockGuard(lock *pb.HeldLock) guard {
	isHeld := &pb.Compare{Span: keySpan(lock.Key), Target: &pb.Compare_Created{Created: lock.Token}}
	return guard{isHeld, func(*pb.Item) error {
		return notApplied(ErrConflict, codeVersionDiffers, "the transaction was not committed",
			fmt.Sprintf("the lock with the key %q is no longer held", lock.Key), "acquire the lock again")
	}}
}

// guard returns the operation's condition. It fails with the error that a plain key would have.
func (op Op) guard() guard {
	compare := hasChangedAt(op.key, op.condition.GetVersion())
	code, problem := codeVersionDiffers, "has a different version"
	if op.kind == opSwap {
		compare.Target, code, problem = &pb.Compare_Value{Value: op.old}, codeValueDiffers, "has a different value"
	} else if op.condition.GetAbsent() {
		code, problem = codeKeyExists, "already exists"
	}
	return guard{compare, func(found *pb.Item) error {
		version := strconv.FormatUint(found.GetChanged(), 10)
		cause := "it has version " + version
		if found == nil && op.kind == opSwap {
			return keyNotFound(op.key)
		} else if found == nil {
			cause = "it does not exist"
		}
		err := notApplied(ErrConflict, code, fmt.Sprintf("key %q %s", op.key, problem), cause, "read the key again")
		err.Facts = map[string]string{"key": op.key, "version": version}
		return err
	}}
}

// inCollection returns the operation without its condition and its TTL.
func (op Op) inCollection(name string) (*pb.EditOperation, error) {
	update := &pb.UpdateItem{Key: op.key}
	switch {
	case op.err != nil:
		return nil, op.err
	case op.lease != nil && op.lease.collection != "" && op.lease.collection != name:
		return nil, op.refuse("WithLease")
	case op.kind == opGet:
		return readItems(keySpan(op.key), pb.Shows_SHOWS_ALL), nil
	case op.kind == opDelete:
		return deleteItems(keySpan(op.key)), nil
	case op.kind == opPut && op.keepsTTL:
		return keepingLease(op.key, op.value), nil
	case op.kind == opPut || op.kind == opSwap:
		put := &pb.PutItem{Key: op.key, Value: op.value, KeepsLease: op.kind == opSwap}
		if op.lease != nil {
			put.Lease = op.lease.id
		}
		return &pb.EditOperation{Kind: &pb.EditOperation_Put{Put: put}}, nil
	case op.ttl > 0:
		return nil, op.refuse("WithTTL")
	case op.kind == opAdd:
		update.Kind = &pb.UpdateItem_Add{Add: op.value}
	case op.kind != opPatch:
		return nil, emptyOp()
	case op.value.GetListValue() != nil:
		update.Kind = &pb.UpdateItem_JsonPatch{JsonPatch: op.value}
	default:
		update.Kind = &pb.UpdateItem_MergePatch{MergePatch: op.value}
	}
	return &pb.EditOperation{Kind: &pb.EditOperation_Update{Update: update}}, nil
}

// itemEdit is an edit that is ready to be sent, once its leases are granted.
type itemEdit struct {
	keys    KeySpace
	ops     []Op
	guards  []guard
	request *pb.EditRequest
	// The leases of the keys with a TTL.
	granted []int64
}

// newEdit adds the operations' own conditions to the guards. Its request does not name the collection.
func (k KeySpace) newEdit(ops []Op, guards []guard) (_ *itemEdit, err error) {
	request := &pb.EditRequest{Then: make([]*pb.EditOperation, len(ops))}
	for i, op := range ops {
		if request.Then[i], err = op.inCollection(k.collection); err != nil {
			return nil, err
		}
		if op.condition != nil || op.kind == opSwap {
			guards = append(guards, op.guard())
		}
	}
	for _, g := range guards {
		request.Conditions = append(request.Conditions, g.compare)
		if g.failure != nil {
			explain := &pb.EditRequest{
				Conditions: []*pb.Compare{g.compare},
				Otherwise:  []*pb.EditOperation{readItems(g.compare.Span, pb.Shows_SHOWS_KEYS)},
			}
			request.Otherwise = append(request.Otherwise, &pb.EditOperation{Kind: &pb.EditOperation_Edit{Edit: explain}})
		}
	}
	return &itemEdit{keys: k, ops: ops, guards: guards, request: request}, nil
}

// grantLeases gives each key with a TTL a lease of its own, which ends when the key leaves it.
func (e *itemEdit) grantLeases(ctx context.Context) (err error) {
	for i, op := range e.ops {
		if op.ttl > 0 {
			put := e.request.Then[i].GetPut()
			if put.Lease, err = e.keys.grant(ctx, op.ttl, true); err != nil {
				return err
			}
			e.granted = append(e.granted, put.Lease)
		}
	}
	return nil
}

// revokeIfUnused leaves the leases of an edit that may have been applied, since revoking them could delete its keys.
func (e *itemEdit) revokeIfUnused(ctx context.Context, outcome error) {
	if errors.Is(outcome, ErrNotApplied) {
		for _, lease := range e.granted {
			// A failure is harmless, because the lease expires.
			_ = e.keys.revoke(ctx, lease, time.Second)
		}
	}
}

// edit applies all operations in one revision if all guards hold. Otherwise it returns the error of the first that fails.
func (k KeySpace) edit(ctx context.Context, ops []Op, guards []guard) (results []Result, err error) {
	e, err := k.newEdit(ops, guards)
	if err != nil {
		return nil, err
	}
	defer func() { e.revokeIfUnused(ctx, err) }()
	if err := e.grantLeases(ctx); err != nil {
		return nil, err
	}
	effect, response := write, &pb.EditResponse{}
	if onlyReads(ops) {
		effect = read
	}
	e.request.Collection = k.collection
	if err := k.transport.unary(ctx, editMethod, e.request, response, effect); err != nil {
		return nil, err
	}
	if !response.Succeeded {
		return nil, failedGuard(e.guards, response.Results)
	}
	if results = e.results(response); results == nil {
		return nil, resultsMissing()
	}
	return results, nil
}

// explainsFailure reports whether the response to a commit shows that a guard has failed, and which one.
func (e *itemEdit) explainsFailure(response *pb.EditResponse) bool {
	return len(e.guards) > 0 && response != nil && !response.Succeeded && len(response.Results) == len(e.request.Otherwise)
}

// failedGuard explains a refused edit. The guards without an error of their own are the reads of a transaction.
func failedGuard(guards []guard, results []*pb.EditResult) error {
	for _, g := range guards {
		if g.failure == nil || len(results) == 0 {
			continue
		}
		if explained := results[0].GetEdit().GetResults(); len(explained) > 0 {
			return g.failure(firstItem(explained[0].GetRange()))
		}
		results = results[1:]
	}
	return transactionConflict("other clients changed the keys that it read")
}

// results returns nil unless every operation has a result.
func (e *itemEdit) results(response *pb.EditResponse) []Result {
	ops := e.ops
	if len(response.GetResults()) != len(ops) {
		return nil
	}
	results := make([]Result, len(ops))
	for i, wire := range response.GetResults() {
		result := &results[i]
		result.Entry = Entry{Key: ops[i].key, Version: response.Revision, Value: decode(wire.GetPut().GetSum())}
		result.Existed = wire.GetDelete().GetCount() > 0
		// An update may leave the key as it is.
		if changed := wire.GetPut().GetChanged(); changed != 0 {
			result.Version = changed
		}
		if item := firstItem(wire.GetRange()); item != nil {
			result.Entry = itemEntry(item)
		} else if ops[i].kind == opGet {
			result.Version, result.Err = 0, keyNotFound(ops[i].key)
		}
	}
	return results
}
