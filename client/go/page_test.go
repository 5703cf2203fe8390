package kvnode

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	pb "kvnode/v1"
)

func TestKeysArePagedGroupedAndCounted(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		for i, key := range []string{"a", "b/1", "b/2", "c", "d/1"} {
			must(keys.Put(ctx, p+key, map[string]int{"n": i}))
		}
		all := Query{Prefix: p}
		names := func(q Query, paging Paging) string {
			page := must(keys.Page(ctx, q, paging))
			var found []string
			for _, entry := range page.Entries {
				found = append(found, entry.Key)
			}
			return strings.ReplaceAll(fmt.Sprint(found, page.Folders, len(page.Next) > 0), p, "")
		}
		equal(t, names(all, Paging{Limit: 2}), "[a b/1] [] true")
		equal(t, names(all, Paging{Token: must(keys.Page(ctx, all, Paging{Limit: 2})).Next}), "[b/2 c d/1] [] false")
		equal(t, names(all, Paging{After: p + "b/2"}), "[c d/1] [] false")
		equal(t, names(all, Paging{Delimiter: "/"}), "[a c] [b/ d/] false")
		equal(t, names(Query{Prefix: p, Reverse: true}, Paging{Limit: 2}), "[d/1 c] [] true")
		equal(t, []uint64{must(keys.Count(ctx, all)), must(keys.Count(ctx, Query{Prefix: p, Where: "n >= 3"}))}, []uint64{5, 2})
	})
}

func TestAQuotaLimitsKeysAndAMoveKeepsTTLs(t *testing.T) {
	tenant := sharedClient(t).Collection(t.Name())
	ok(tenant.SetKeyQuota(ctx, 2))
	must(tenant.Commit(ctx, OpPut("old/a", 1, WithTTL(time.Hour)), OpPut("old/b", 2)))
	fails(t, errorOf(tenant.Put(ctx, "c", 3)), codeQuotaExceeded, ErrNotApplied)
	equal(t, must(tenant.MovePrefix(ctx, "old/", "new/")), uint64(2))
	equal(t, []any{listed(tenant, Query{}), must(tenant.TTL(ctx, "new/a")) > 0}, []any{[]string{"new/a=1", "new/b=2"}, true})
	ok(tenant.SetKeyQuota(ctx, 0))
	must(tenant.Put(ctx, "old/c", 3))
	fails(t, errorOf(tenant.MovePrefix(ctx, "old/", "new/")), codeKeyExists, ErrConflict)
	equal(t, must(tenant.MovePrefixPart(ctx, "old/", "new/")), uint64(1))
	equal(t, must(tenant.MovePrefixPart(ctx, "old/", "new/")), uint64(0))
}

func TestTransactionsThatCountAPrefixKeepTheirLimit(t *testing.T) {
	tenant := sharedClient(t).Collection(t.Name())
	concurrently(12, func(i int) {
		ok(tenant.Transact(within(t, patience), func(tx *Tx) error {
			count, err := tx.Count("seats/")
			if count < 5 {
				tx.Put(fmt.Sprint("seats/", i), i)
			}
			return err
		}))
	})
	equal(t, must(tenant.Count(ctx, Query{})), uint64(5))

	ok(tenant.Transact(ctx, func(tx *Tx) error {
		for _, seat := range must(tx.List("seats/", 4)) {
			tx.Delete(seat.Key)
		}
		tx.Put("seats/z", "own")
		seats := must(tx.List("seats/", 0))
		equal(t, []any{len(seats), seats[1].Value, must(tx.Count(""))}, []any{2, "own", uint64(2)})
		return nil
	}))
}

// The other client leaves the number of stored keys as it is, but not what the transaction's put adds to it.
func TestACountDependsOnWhetherTheWrittenKeysExist(t *testing.T) {
	tenant := sharedClient(t).Collection(t.Name())
	must(tenant.Put(ctx, "seats/a", 1))
	var counts []uint64
	ok(tenant.Transact(ctx, func(tx *Tx) error {
		tx.Put("seats/a", 2)
		if counts = append(counts, must(tx.Count("seats/"))); len(counts) == 1 {
			must(tenant.Commit(ctx, OpDelete("seats/a"), OpPut("seats/b", 1)))
		}
		return nil
	}))
	equal(t, counts, []uint64{1, 2})
}

func TestAllOptionsOfAListingCombine(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		var ops []Op
		for i, name := range []string{"a", "b/1", "b/2", "c", "d/1", "e", "f"} {
			ops = append(ops, OpPut(p+name, map[string]any{"n": i}))
		}
		must(keys.Commit(ctx, ops...))
		snapshot := must((&Client{KeySpace: KeySpace{transport: keys.transport}}).Snapshot(ctx, time.Minute))
		defer snapshot.Release(ctx)
		if keys.isCollection {
			snapshot = snapshot.Collection(keys.collection)
		}
		must(keys.Delete(ctx, p+"c"))
		names := func(list func(context.Context, Query, func(Entry) error) error, q Query) (all []string) {
			equal(t, list(ctx, q, func(entry Entry) error {
				all = append(all, strings.TrimPrefix(entry.Key, p))
				return nil
			}), error(nil))
			return all
		}
		q := Query{Prefix: p, Where: "n != 4", Reverse: true, After: p + "f", Before: p + "a", Delimiter: "/"}
		equal(t, names(snapshot.List, q), []string{"e", "c", "b/"})
		equal(t, must(snapshot.Count(ctx, q)), uint64(3))
		equal(t, must(snapshot.Entry(ctx, p+"c")).Value, any(map[string]any{"n": int64(3)}))
		fails(t, errorOf(snapshot.Entry(ctx, p+"b")), codeKeyNotFound)
		q.Partial = !keys.isCollection
		equal(t, names(keys.List, q), []string{"e", "b/"})
		q.MaxAge = AnyAge
		fails(t, errorOf(snapshot.Count(ctx, q)), codeRequestMalformed)
		q.Where, q.Before = "", p+"d/"
		equal(t, names(keys.List, q), []string{"e"})
	})
}

func TestDocumentsAreOrderedByAFieldAndMeasured(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		for name, at := range map[string]int{"a/1": 30, "a/2": 4, "b": 10} {
			must(keys.Put(ctx, p+name, map[string]any{"who": "ann", "at": at}))
		}
		q := Query{Prefix: p, Where: `who == "ann"`, OrderBy: "at", Reverse: true}
		fails(t, errorOf(keys.Page(ctx, q, Paging{})), "KV-FIND-004")
		documents := pb.NewDocumentsClient(keys.transport)
		index := &pb.Index{Collection: keys.collection, Prefix: p, Field: "who, at"}
		must(documents.AddIndex(ctx, &pb.AddIndexRequest{Index: index}))
		defer documents.RemoveIndex(ctx, &pb.RemoveIndexRequest{Index: index})
		first := must(keys.Page(ctx, q, Paging{Limit: 2}))
		var names []string
		for _, entry := range append(first.Entries, must(keys.Page(ctx, q, Paging{Token: first.Next})).Entries...) {
			names = append(names, strings.TrimPrefix(entry.Key, p))
		}
		equal(t, names, []string{"a/1", "b", "a/2"})

		usage := must(keys.Usage(ctx, Query{Prefix: p, Delimiter: "/"}))
		equal(t, usage.Folders, map[string]Size{p + "a/": must(keys.Usage(ctx, Query{Prefix: p + "a/"})).Total})
		equal(t, []uint64{usage.Total.Keys, usage.Folders[p+"a/"].Keys}, []uint64{3, 2})
	})
}
