package kvnode

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strings"
	"testing"
	"time"

	pb "kvnode/v1"
)

// inBothKeySpaces runs a test with a prefix that no other test uses.
func inBothKeySpaces(t *testing.T, test func(t *testing.T, keys KeySpace, p string)) {
	kv := sharedClient(t)
	t.Run("plain", func(t *testing.T) { test(t, kv.KeySpace, t.Name()+"/") })
	t.Run("collection", func(t *testing.T) { test(t, kv.Collection(t.Name()).KeySpace, "p/") })
}

func valueOf(keys KeySpace, key string) any { return must(keys.Entry(ctx, key)).Value }

type lister interface {
	List(context.Context, Query, func(Entry) error) error
}

func listed(keys lister, q Query) (found []string) {
	ok(keys.List(ctx, q, func(e Entry) error {
		found = append(found, fmt.Sprint(strings.TrimPrefix(e.Key, q.Prefix), "=", e.Value))
		return nil
	}))
	return found
}

// awaitEvent returns the events up to one that starts with the given text.
func awaitEvent(w *Watch, last string) (seen []string) {
	for {
		for _, event := range must(w.Next()) {
			text := fmt.Sprint(event.Key, "=", event.Value)
			if event.Deleted {
				text = event.Key + " deleted"
			}
			if seen = append(seen, text); strings.HasPrefix(text, last) {
				return seen
			}
		}
	}
}

func nested(depth int) (value any) {
	for value = int64(1); depth > 0; depth-- {
		value = []any{value}
	}
	return value
}

func TestValuesReadBackWithTheirTypes(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		for _, value := range []any{
			nil, true, int64(math.MinInt64), 1.0, math.Inf(-1), "", "ø\x00😀", []byte{}, []byte{0, 255},
			powerOfTwo(63), powerOfTwo(200), new(big.Int).Neg(powerOfTwo(71)), new(big.Int).Not(powerOfTwo(63)),
			[]any{}, map[string]any{"": []any{nil, []byte{1}, 0.5}}, nested(depthMax), strings.Repeat("x", 5<<20),
		} {
			must(keys.Put(ctx, p, value))
			equal(t, valueOf(keys, p), value)
		}
	})
}

func TestValuesAreDecodedIntoTheProgramsTypes(t *testing.T) {
	kv, key := sharedClient(t), t.Name()
	type user struct {
		Name  string `json:"name"`
		ID    uint64
		Photo []byte
		Tags  map[string]int
	}
	written, read := user{"Ann", math.MaxUint64, []byte{255}, map[string]int{"a": 1}}, user{Tags: map[string]int{"old": 1}}
	must(kv.Put(ctx, key, written))
	ok(kv.Get(ctx, key, &read))
	equal(t, read, written)
	equal(t, listed(kv, Query{Prefix: key, Where: "name == $n", Params: map[string]any{"n": "Ann"}, KeysOnly: true}),
		[]string{"=<nil>"})
	fails(t, kv.Get(ctx, key, new(int)), codeWrongType, ErrNotApplied)
	fails(t, kv.Get(ctx, key, read), codeRequestMalformed)

	var text string
	must(kv.Put(ctx, key, []byte("raw")))
	ok(kv.Get(ctx, key, &text))
	equal(t, text, "raw")

	deep := must(encode(nested(depthMax)))
	deep = &pb.Value{Kind: &pb.Value_ListValue{ListValue: &pb.ListValue{Values: []*pb.Value{deep}}}}
	must(pb.NewKvClient(kv.Conn()).Put(ctx, &pb.PutRequest{Key: key, Value: deep}))
	must(kv.CompareAndSwap(ctx, key, valueOf(kv.KeySpace, key).(Encoded), 1))
}

func TestInvalidRequestsAreNotApplied(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		cycle := []any{nil}
		cycle[0] = cycle
		for _, op := range []Op{
			{}, OpPut(p, cycle), OpPut(p, nested(depthMax+1)), OpPut(p, func() {}), OpPut(p, "\xff"), OpPut(p+"\xff", 1),
			OpPut(p, 1, WithTTL(0)), OpPut(p, 1, IfVersion(0)), OpPut(p, 1, IfAbsent(), IfVersion(1)),
			OpPut(p, 1, WithLease(nil)), OpDelete(p, WithTTL(time.Hour)), OpPut(p+strings.Repeat("k", 70_000), 1),
		} {
			fails(t, errorOf(keys.do(ctx, op)), "", ErrNotApplied)
			fails(t, errorOf(keys.Commit(ctx, OpPut(p+"other", 1), op)), "", ErrNotApplied)
		}
		equal(t, len(listed(keys, Query{Prefix: p})), 0)
		fails(t, keys.List(ctx, Query{Where: "a =="}, nil), "KV-FIND-001", ErrNotApplied)
	})
	fails(t, sharedClient(t).Collection("").List(ctx, Query{}, nil), codeRequestMalformed)
	for _, endpoints := range []string{"", "a,,b", "ftp://a", "a:port", "user:hunter2@a", "a/path"} {
		err := errorOf(New(Config{Endpoints: endpoints}))
		fails(t, err, codeSettingInvalid)
		equal(t, strings.Contains(err.Error(), "hunter2"), false)
	}
}

func TestConditionsGuardWrites(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		fails(t, keys.Get(ctx, p, new(any)), codeKeyNotFound, ErrNotFound, ErrNotApplied)
		fails(t, errorOf(keys.CompareAndSwap(ctx, p, 1, 2)), codeKeyNotFound, ErrNotFound)
		first := must(keys.Put(ctx, p, 1, IfAbsent()))
		equal(t, must(keys.Entry(ctx, p)), Entry{Key: p, Value: int64(1), Version: first})
		fails(t, errorOf(keys.Put(ctx, p, 2, IfAbsent())), codeKeyExists, ErrConflict)
		second := must(keys.Put(ctx, p, 2, IfVersion(first)))
		err := errorOf(keys.Delete(ctx, p, IfVersion(first)))
		fails(t, err, codeVersionDiffers, ErrConflict)
		equal(t, err.(*Error).Facts["version"], fmt.Sprint(second))
		fails(t, errorOf(keys.CompareAndSwap(ctx, p, 1, 3)), codeValueDiffers, ErrConflict)
		third := must(keys.CompareAndSwap(ctx, p, 2, 3))
		equal(t, []bool{must(keys.Delete(ctx, p, IfVersion(third))), must(keys.Delete(ctx, p))}, []bool{true, false})
	})
}

func TestCountersAndPatchesChangeValuesInPlace(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		equal(t, []any{must(keys.Add(ctx, p+"n", 2)).Value, must(keys.Add(ctx, p+"n", 0.5)).Value}, []any{int64(2), 2.5})
		must(keys.Patch(ctx, p, map[string]any{"a": 1, "b": 2}))
		version := must(keys.Patch(ctx, p, []map[string]string{{"op": "remove", "path": "/a"}}))
		equal(t, must(keys.Entry(ctx, p)), Entry{Key: p, Value: map[string]any{"b": int64(2)}, Version: version})
		fails(t, errorOf(keys.Add(ctx, p, 1)), codeWrongType, ErrNotApplied)
	})
}

func TestKeysExpire(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		must(keys.Put(ctx, p+"long", 1, WithTTL(time.Hour)))
		long := must(keys.Entry(ctx, p+"long"))
		equal(t, long.TTL > 50*time.Minute || long.Lease != 0, true)
		must(keys.Put(ctx, p+"put", 1, WithTTL(time.Second)))
		ok(keys.Transact(ctx, func(tx *Tx) error {
			tx.Put(p+"tx", 1, WithTTL(time.Second))
			return nil
		}))
		must(keys.Add(ctx, p+"sum", 1, WithTTL(time.Second)))
		fails(t, errorOf(keys.Put(ctx, p+"long", 2, IfAbsent(), WithTTL(time.Hour))), codeKeyExists)
		until(t, "only one key and its lease are left", func() bool {
			leases := &pb.LeasesRequest{Collection: t.Name()}
			return len(listed(keys, Query{Prefix: p})) == 1 &&
				len(must(pb.NewCollectionsClient(keys.transport).Leases(ctx, leases)).Leases) <= 1
		})
	})
}

func TestABatchHasAResultForEachOperation(t *testing.T) {
	kv, p := sharedClient(t), t.Name()
	must(kv.Commit(ctx, OpPut(p+"a", "text"), OpPut(p+"b", 1), OpPut(p+"c", 1)))
	results := must(kv.Batch(ctx, OpGet(p+"a"), OpGet(p+"none"), OpAdd(p+"a", 1), OpAdd(p+"b", 1), OpDelete(p+"c"),
		OpPut(p+"d", 1, WithTTL(time.Hour)), OpPatch(p+"e", map[string]any{})))
	fails(t, results[1].Err, codeKeyNotFound, ErrNotFound)
	fails(t, results[2].Err, codeWrongType, ErrNotApplied)
	equal(t, []any{results[0].Value, results[3].Value, results[4].Existed, results[5].Version, results[6].Err},
		[]any{"text", int64(2), true, must(kv.Entry(ctx, p+"d")).Version, nil})
}

func TestACommitAppliesAllOperationsOrNone(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		results := must(keys.Commit(ctx, OpGet(p+"a"), OpAdd(p+"a", 2), OpPut(p+"b", "x"), OpDelete(p+"c"), OpGet(p+"b")))
		fails(t, results[0].Err, codeKeyNotFound, ErrNotFound)
		equal(t, []any{results[1].Value, results[3].Existed, results[4].Value}, []any{int64(2), false, "x"})
		err := errorOf(keys.Commit(ctx, OpCompareAndSwap(p+"a", 2, 3), OpPut(p+"b", "y", IfAbsent())))
		fails(t, err, codeKeyExists, ErrConflict, ErrNotApplied)
		results = must(keys.Commit(ctx, OpGet(p+"a"), OpGet(p+"b")))
		equal(t, []any{results[0].Value, results[1].Value}, []any{int64(2), "x"})
	})
}

func TestListingsPageAndASnapshotDoesNotChange(t *testing.T) {
	kv, p := sharedClient(t), t.Name()+"/"
	var ops []Op
	var want []string
	for i := 1000; i < 2100; i++ {
		ops, want = append(ops, OpPut(fmt.Sprint(p, i), i)), append(want, fmt.Sprint(i, "=", i))
	}
	must(kv.Commit(ctx, ops...))
	equal(t, listed(kv, Query{Prefix: p}), want)
	stop := errors.New("stop")
	equal(t, kv.List(ctx, Query{Prefix: p}, func(Entry) error { return stop }), stop)

	snapshot := must(kv.Snapshot(ctx, 5*time.Minute))
	must(kv.Commit(ctx, OpDelete(p+"1000"), OpPut(p+"new", 1)))
	equal(t, listed(snapshot, Query{Prefix: p}), want)
	var n int
	ok(snapshot.Get(ctx, p+"1000", &n))
	equal(t, n, 1000)
	fails(t, snapshot.Get(ctx, p+"new", &n), codeKeyNotFound, ErrNotFound)
	ok(snapshot.Release(ctx))
	until(t, "the snapshot is gone", func() bool { return errors.Is(snapshot.Get(ctx, p+"1000", &n), ErrHistoryGone) })
}

func transfer(ctx context.Context, keys KeySpace, from, to string) error {
	return keys.Transact(ctx, func(tx *Tx) error {
		var a, b int
		if err := tx.GetMany(map[string]any{from: &a, to: &b}); err != nil {
			return err
		}
		tx.Put(from, a-1)
		tx.Put(to, b+1)
		return nil
	})
}

func TestConcurrentTransactionsLoseNoUpdate(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		concurrently(4, func(int) {
			for i := 0; i < 10; i++ {
				ok(transfer(ctx, keys, p+"a", p+"b"))
			}
		})
		equal(t, listed(keys, Query{Prefix: p}), []string{"a=-40", "b=40"})
	})
}

func TestATransactionSeesItsWritesAndAnErrorDiscardsThem(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		must(keys.Put(ctx, p+"old", 1))
		var escaped *Tx
		body := func(result error) func(*Tx) error {
			return func(tx *Tx) error {
				var n int
				tx.Put(p+"new", 1)
				tx.Put(p+"new", 2)
				ok(tx.Get(p+"new", &n))
				equal(t, n, 2)
				ok(tx.Get(p+"old", &n))
				tx.Delete(p + "old")
				fails(t, tx.Get(p+"old", &n), codeKeyNotFound, ErrNotFound)
				escaped = tx
				return result
			}
		}
		refusal := errors.New("refused")
		equal(t, keys.Transact(ctx, body(refusal)), refusal)
		fails(t, keys.Transact(ctx, func(tx *Tx) error {
			tx.Put(p+"invalid", func() {})
			tx.Delete(p + "old")
			return nil
		}), codeValueMalformed)
		equal(t, listed(keys, Query{Prefix: p}), []string{"old=1"})
		ok(keys.Transact(ctx, body(nil)))
		equal(t, listed(keys, Query{Prefix: p}), []string{"new=2"})
		fails(t, escaped.Get(p+"new", new(int)), codeRequestMalformed)
	})
}

func TestAnErrorFromInconsistentReadsIsDropped(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		ok(transfer(ctx, keys, p+"a", p+"b"))
		// The keys change during every attempt.
		ok(keys.Transact(ctx, func(tx *Tx) error {
			var a, b int
			ok(tx.Get(p+"a", &a))
			ok(transfer(ctx, keys, p+"a", p+"b"))
			ok(tx.Get(p+"b", &b))
			if a+b != 0 {
				return errors.New("the sum has changed")
			}
			return nil
		}))
	})
}

func TestAWatchFollowsItsQueryUntilItIsClosed(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		w := must(keys.Watch(within(t, patience), Query{Prefix: p, Where: "n > 1"}))
		must(keys.Put(ctx, p+"a", map[string]any{"n": 2}))
		awaitEvent(w, p+"a=map[n:2]")
		must(keys.Put(ctx, p+"a", map[string]any{"n": 1}))
		awaitEvent(w, p+"a deleted")
		go w.Close()
		var err error
		for err == nil {
			_, err = w.Next()
		}
		fails(t, err, "", context.Canceled, ErrNotApplied)
	})
}

func TestACollectionIsListedAndWatchedFromARevision(t *testing.T) {
	kv := sharedClient(t)
	keys := kv.Collection(t.Name())
	empty := must(keys.Watch(within(t, patience), Query{}))
	first := must(keys.Put(ctx, "a", 1))
	equal(t, len(listed(keys, Query{Revision: empty.Revision()})), 0)
	must(keys.Commit(ctx, OpPut("a", 2), OpPut("b", 3)))
	equal(t, must(keys.DeletePrefix(ctx, "a")), uint64(1))
	last := must(keys.Put(ctx, "c", 4))

	equal(t, listed(keys, Query{Revision: first}), []string{"a=1"})
	w := must(keys.Watch(within(t, patience), Query{Revision: first}))
	equal(t, len(must(w.Next())), 2)
	equal(t, awaitEvent(w, "c="), []string{"a deleted", "c=4"})
	equal(t, w.Revision(), last)

	must(pb.NewCollectionsClient(kv.Conn()).Compact(ctx, &pb.CompactRequest{Collection: t.Name(), Revision: last}))
	w, err := keys.Watch(within(t, patience), Query{Revision: first})
	if err == nil {
		_, err = w.Next()
	}
	fails(t, err, codeCompacted, ErrHistoryGone)
}
