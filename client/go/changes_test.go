package kvnode

import (
	"fmt"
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
	for i, address := range r.addresses {
		if w.exchange.node.address == address+":8000" {
			r.kill(i)
		}
	}
	equal(t, r.nodes[0] == nil || r.nodes[1] == nil || r.nodes[2] == nil, true)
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
