package kvnode

import (
	"context"
	"errors"
	"fmt"

	pb "kvnode/v1"
)

const (
	pageKeys = 500
	// So many plain keys are listed and sorted before they are divided into batches of deletes.
	deletePageKeys = 10_000
	// The last key of a batch of deletes may exceed this.
	deleteBatchBytesMax = 64 << 10
	// The same for each revision of a collection's deletion that needs several.
	deletePartKeysMax  = 50_000
	deletePartBytesMax = 4 << 20
)

// errPartFull ends a listing early.
var errPartFull = errors.New("the part is full")

// DeletePrefix deletes all keys with a prefix, and returns their number.
//
// A collection deletes fewer than 200,000 in one revision. More, and plain keys, are deleted in batches, so a key that
// is written meanwhile may stay. If that stops halfway, the error matches [ErrOutcomeUnknown], and you can call it again.
func (k KeySpace) DeletePrefix(ctx context.Context, prefix string) (deleted uint64, err error) {
	if k.isCollection {
		deleted, err = k.deleteItemsWithPrefix(ctx, prefix)
	} else {
		deleted, err = k.deletePlainKeysWithPrefix(ctx, prefix)
	}
	var e *Error
	if deleted > 0 && errors.As(err, &e) {
		err = &Error{
			Code: e.Code, Message: fmt.Sprintf("%d keys were deleted before this error: %s", deleted, e.Message),
			Cause: e.Cause, Fix: "call DeletePrefix again; " + e.Fix, Facts: e.Facts, isUnknown: true, wrapped: e.wrapped,
		}
	}
	return deleted, err
}

func isRefusal(err error, code string) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == code && !e.isUnknown
}

func (k KeySpace) deletePlainKeysWithPrefix(ctx context.Context, prefix string) (deleted uint64, err error) {
	request, opsMax := &pb.ListKeysRequest{Prefix: prefix, Limit: deletePageKeys}, pageKeys
	for {
		page, err := pb.NewKvClient(k.transport).ListKeys(ctx, request)
		if err != nil {
			return deleted, err
		}
		keys := make([]string, len(page.Keys))
		for i, listed := range page.Keys {
			keys[i], request.After = listed.Key, &listed.Key
		}
		// Each partition of a batch needs its own messages and votes, so a batch should have few of them.
		sortByPartition(keys)
		for len(keys) > 0 {
			batch := firstDeletes(keys, opsMax)
			results, failure := k.batch(ctx, batch)
			if isRefusal(failure, codeRequestsFull) && len(batch) > 1 {
				// A node that is short of memory still takes small requests.
				opsMax = len(batch) / 2
				continue
			}
			for _, result := range results {
				if result.Existed {
					deleted++
				}
				if result.Err != nil && !errors.Is(failure, ErrOutcomeUnknown) {
					failure = result.Err
				}
			}
			if failure != nil {
				return deleted, failure
			}
			keys = keys[len(batch):]
		}
		if !page.IsMore {
			return deleted, nil
		}
	}
}

// firstDeletes returns the deletes of as many keys as fit into a batch.
func firstDeletes(keys []string, opsMax int) (ops []Op) {
	for bytes := 0; len(ops) < len(keys) && len(ops) < opsMax && bytes < deleteBatchBytesMax; {
		key := keys[len(ops)]
		ops, bytes = append(ops, OpDelete(key)), bytes+len(key)
	}
	return ops
}

func (k KeySpace) deleteItemsWithPrefix(ctx context.Context, prefix string) (deleted uint64, err error) {
	for {
		count, refusal := k.deleteSpan(ctx, prefixSpan(prefix))
		if !isRefusal(refusal, codeChangeTooLarge) {
			return deleted + count, refusal
		}
		end, keys, bytes := prefix+"\x00", 0, 0
		err = k.List(ctx, Query{Prefix: prefix, KeysOnly: true}, func(entry Entry) error {
			end, keys, bytes = entry.Key+"\x00", keys+1, bytes+len(entry.Key)
			if keys == deletePartKeysMax || bytes >= deletePartBytesMax {
				return errPartFull
			}
			return nil
		})
		if err != nil && !errors.Is(err, errPartFull) {
			return deleted, err
		}
		count, err = k.deleteSpan(ctx, &pb.Span{Kind: &pb.Span_FromTo{FromTo: &pb.FromTo{From: prefix, To: end}}})
		if err != nil {
			return deleted, err
		} else if count == 0 {
			return deleted, refusal
		}
		deleted += count
	}
}
