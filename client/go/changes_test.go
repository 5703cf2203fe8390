package kvnode

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"
)

// awaitChanges returns at least so many changes, and the position after them.
func awaitChanges(w *ChangeWatch, count int) (changes []Change, position []byte) {
	for len(changes) < count || position == nil {
		batch := must(w.Next())
		changes, position = append(changes, batch.Events...), batch.Position
	}
	return changes, position
}

// nodeWithWatch waits until only one node serves a watch, and returns its index.
func nodeWithWatch(t *testing.T, r *ring) int {
	var serving []int
	until(t, "one node serves a watch", func() bool {
		serving = nil
		for i, address := range r.addresses {
			response := must(http.Get("http://" + address + ":8000/metrics"))
			page := string(must(io.ReadAll(response.Body)))
			ok(response.Body.Close())
			if !strings.Contains(page, `kvnode_watchers{kind="plain"} 0`) {
				serving = append(serving, i)
			}
		}
		return len(serving) == 1
	})
	return serving[0]
}

func TestEveryChangeArrivesOnceThroughAKillAndANewNumberOfConsumers(t *testing.T) {
	t.Parallel()
	r := ownRing(t, 3)
	kv, limited := connect(t, Config{Endpoints: r.endpoints()}), within(t, 2*patience)
	fails(t, errorOf(kv.WatchChanges(limited, ChangeQuery{Prefix: "k/"})), "", ErrNotApplied)
	ok(kv.KeepHistory(ctx, HistoryRule{Prefix: "k/", Retention: time.Hour}))
	const keys = 10
	round, seen := 0, map[string]int64{}
	write := func() {
		round++
		for i := 0; i < keys; i++ {
			must(kv.Commit(ctx, OpPut(fmt.Sprint("k/", i), round)))
		}
	}
	consume := func(w *ChangeWatch, count int) []byte {
		changes, position := awaitChanges(w, count)
		for _, change := range changes {
			seen[change.Key]++
			equal(t, []any{change.Key, change.Value}, []any{change.Key, seen[change.Key]})
		}
		return position
	}

	// Each share lists its keys, however many those are.
	write()
	var positions [][]byte
	for share := uint32(1); share <= 2; share++ {
		w := must(kv.WatchChanges(limited, ChangeQuery{Prefix: "k/", Initial: true, Share: share, Shares: 2}))
		batch := Changes{IsListing: true}
		for batch.IsListing {
			batch = must(w.Next())
			for _, change := range batch.Events {
				equal(t, change.Cause, "listing")
				seen[change.Key]++
			}
		}
		positions = append(positions, batch.Position)
		w.Close()
	}
	equal(t, len(seen), keys)

	write()
	w := must(kv.WatchChanges(limited, ChangeQuery{Prefix: "k/", Initial: true, Positions: positions}))
	defer w.Close()
	consume(w, keys)
	r.kill(nodeWithWatch(t, r))
	write()
	write()
	consume(w, 2*keys)

	var values []any
	ok(kv.History(ctx, "k/0", func(change Change) error {
		values = append(values, change.Value)
		return nil
	}))
	equal(t, values, []any{int64(4), int64(3), int64(2), int64(1)})
	ok(kv.ForgetHistory(ctx, HistoryRule{Prefix: "k/"}))
	var err error
	for err == nil {
		_, err = w.Next()
	}
	fails(t, err, "", ErrNotApplied)
	equal(t, limited.Err(), nil)
}

func TestCollectionsThatAreCreatedLaterAreFollowed(t *testing.T) {
	kv, prefix := sharedClient(t), t.Name()+"/"
	ok(kv.KeepHistory(ctx, HistoryRule{Prefix: prefix, Collections: true}))
	w := must(kv.WatchChanges(within(t, patience), ChangeQuery{Prefix: prefix, Collections: true}))
	defer w.Close()
	tenant := kv.Collection(prefix + "a")
	must(tenant.Put(ctx, "key", 1))
	must(tenant.Delete(ctx, "key"))
	changes, _ := awaitChanges(w, 2)
	equal(t, []any{changes[0].Collection, changes[0].Value, changes[1].Key, changes[1].Deleted}, []any{prefix + "a", int64(1), "key", true})
}

func TestASlowConsumerGetsFullBatchesAndItsLag(t *testing.T) {
	t.Parallel()
	kv, key := sharedClient(t), t.Name()
	ok(kv.KeepHistory(ctx, HistoryRule{Prefix: key}))
	const limit, writes = 10, 60
	w := must(kv.WatchChanges(within(t, patience), ChangeQuery{Prefix: key, Limit: limit}))
	defer w.Close()
	for i := 0; i < writes; i++ {
		must(kv.Put(ctx, key, i))
		time.Sleep(10 * time.Millisecond)
	}
	time.Sleep(2 * countedWaitMin)
	equal(t, len(must(w.Next()).Events), 0)
	var position []byte
	batches := 0
	for next := int64(0); next < writes; batches++ {
		time.Sleep(100 * time.Millisecond)
		batch := must(w.Next())
		equal(t, len(batch.Events) <= limit, true)
		// Most of these have waited in the connection. The last one may end with a later, empty response.
		equal(t, batch.Lag >= countedWaitMin || next+int64(len(batch.Events)) == writes, true)
		for _, change := range batch.Events {
			equal(t, change.Value, next)
			next++
		}
		position = batch.Position
	}
	equal(t, batches < writes/3, true)
	until(t, "it has caught up", func() bool { return must(w.Next()).Lag == 0 })

	must(kv.Put(ctx, key, writes))
	resumed := must(kv.WatchChanges(within(t, patience), ChangeQuery{Prefix: key, Positions: [][]byte{position}}))
	changes, _ := awaitChanges(resumed, 1)
	equal(t, changes[0].Value, int64(writes))
	resumed.Close()
	fails(t, errorOf(resumed.Next()), "", context.Canceled)
}

func TestABatchTakesNoMoreAfterAPartialRevisionOrBeyondItsBytes(t *testing.T) {
	one := changeBatch{Changes: Changes{Events: []Change{{}}}, bytes: mergedBytesMax / 2}
	merged, partial := one, one
	equal(t, []bool{merged.merge(one, 9), merged.merge(one, 9), merged.merge(changeBatch{}, 1)}, []bool{true, false, true})
	partial.isSealed, merged = true, one
	equal(t, []bool{merged.merge(partial, 9), merged.merge(changeBatch{}, 9)}, []bool{true, false})
}

func TestWholeTransactionsComeTogetherAndNoMergeHidesTheMark(t *testing.T) {
	t.Parallel()
	kv := connect(t, Config{Endpoints: ownRing(t, 1).endpoints()})
	ok(kv.KeepHistory(ctx, HistoryRule{Prefix: "k/", Retention: time.Hour}))
	w := must(kv.WatchChanges(within(t, patience), ChangeQuery{Prefix: "k/", WholeTransactions: true, Limit: 1}))
	defer w.Close()
	for !must(w.Next()).IsConsistent {
	}
	for round := 0; round < 5; round++ {
		must(kv.Commit(ctx, OpAdd("k/a", -1), OpAdd("k/b", 2), OpAdd("k/c", -1), OpAdd("other", 1)))
	}
	for transactions := 0; transactions < 5; {
		if batch := must(w.Next()); len(batch.Events) > 0 {
			equal(t, []any{len(batch.Events), batch.IsConsistent}, []any{3, true})
			transactions++
		}
	}
	marked := changeBatch{Changes: Changes{IsConsistent: true}}
	equal(t, []bool{marked.merge(changeBatch{}, 9), marked.merge(marked, 9)}, []bool{false, true})
}
