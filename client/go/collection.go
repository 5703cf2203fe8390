package kvnode

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	pb "kvnode/v1"
)

// Collection is a set of keys with one order of changes, a history, leases and locks.
type Collection struct {
	KeySpace
	client *Client
}

func (k KeySpace) deleteItemsWithPrefix(ctx context.Context, prefix string) (uint64, error) {
	request := &pb.EditRequest{Collection: k.collection, Then: []*pb.EditOperation{deleteItems(prefixSpan(prefix))}}
	response, err := pb.NewCollectionsClient(k.transport).Edit(ctx, request)
	if err != nil {
		return 0, err
	}
	if len(response.Results) != 1 {
		return 0, resultsMissing()
	}
	return response.Results[0].GetDelete().GetCount(), nil
}

func keySpan(key string) *pb.Span { return &pb.Span{Kind: &pb.Span_Key{Key: key}} }

func prefixSpan(prefix string) *pb.Span { return &pb.Span{Kind: &pb.Span_Prefix{Prefix: prefix}} }

func deleteItems(span *pb.Span) *pb.EditOperation {
	return &pb.EditOperation{Kind: &pb.EditOperation_Delete{Delete: &pb.DeleteItems{Span: span}}}
}

func readItems(span *pb.Span, shows pb.Shows) *pb.EditOperation {
	return &pb.EditOperation{Kind: &pb.EditOperation_Range{Range: &pb.RangeRequest{Span: span, Shows: shows}}}
}

func firstItem(page *pb.RangeResponse) *pb.Item {
	if len(page.GetItems()) == 0 {
		return nil
	}
	return page.Items[0]
}

// readItem returns a key, or nil, and the revision that was read.
func (k KeySpace) readItem(ctx context.Context, key string, revision uint64) (*pb.Item, uint64, error) {
	request := &pb.RangeRequest{Collection: k.collection, Span: keySpan(key), Revision: revision}
	page, err := pb.NewCollectionsClient(k.transport).Range(ctx, request)
	return firstItem(page), page.GetRevision(), err
}

// guard is a condition of an edit, with the error for the key's state if the condition fails.
type guard struct {
	compare *pb.Compare
	failure func(found *pb.Item) error
}

// hasChangedAt holds if the key was last written at this revision, or for 0 if it does not exist.
func hasChangedAt(key string, revision uint64) *pb.Compare {
	return &pb.Compare{Span: keySpan(key), Target: &pb.Compare_Changed{Changed: revision}}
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
	case op.lease != nil && op.lease.keys.collection != name:
		return nil, op.refuse("WithLease")
	case op.kind == opGet:
		return readItems(keySpan(op.key), pb.Shows_SHOWS_ALL), nil
	case op.kind == opDelete:
		return deleteItems(keySpan(op.key)), nil
	case op.kind == opPut && op.keepsTTL:
		return keepingLease(op.key, op.value), nil
	case op.kind == opPut || op.kind == opSwap:
		put := &pb.PutItem{Key: op.key, Value: op.value, KeepsLease: op.keepsTTL}
		if op.lease != nil {
			put.Lease = op.lease.ID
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

// edit applies all operations in one revision if all guards hold. Otherwise it returns the error of the first that fails.
func (k KeySpace) edit(ctx context.Context, ops []Op, guards []guard) (results []Result, err error) {
	request := &pb.EditRequest{Collection: k.collection, Then: make([]*pb.EditOperation, len(ops))}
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

	// Each key with a TTL gets a lease of its own. If the edit may have been applied, revoking one could delete the key.
	var granted []int64
	defer func() {
		if errors.Is(err, ErrNotApplied) {
			for _, lease := range granted {
				// A failure is harmless, because the lease expires.
				_ = k.revoke(ctx, lease, time.Second)
			}
		}
	}()
	for i, op := range ops {
		if op.ttl > 0 {
			put := request.Then[i].GetPut()
			if put.Lease, err = k.grant(ctx, op.ttl); err != nil {
				return nil, err
			}
			granted = append(granted, put.Lease)
		}
	}

	effect, response := write, &pb.EditResponse{}
	if onlyReads(ops) {
		effect = read
	}
	if err := k.transport.unary(ctx, "/kvnode.v1.Collections/Edit", request, response, effect); err != nil {
		return nil, err
	}
	if !response.Succeeded {
		return nil, failedGuard(guards, response.Results)
	}
	return editResults(ops, response)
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

func editResults(ops []Op, response *pb.EditResponse) ([]Result, error) {
	if len(response.Results) != len(ops) {
		return nil, resultsMissing()
	}
	results := make([]Result, len(ops))
	for i, wire := range response.Results {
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
	return results, nil
}
