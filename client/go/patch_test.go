package kvnode

import (
	"fmt"
	"testing"
	"time"
)

func TestATransactionSeesItsPatches(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		for _, key := range []string{"a", "kept", "same"} {
			must(keys.Put(ctx, p+key, map[string]any{"n": 1}, WithTTL(time.Hour)))
			must(keys.Put(ctx, p+key+"alone", map[string]any{"n": 1}, WithTTL(time.Hour)))
		}
		ok(keys.Transact(ctx, func(tx *Tx) error {
			var read map[string]any
			ok(tx.Patch(p+"a", map[string]any{"m": 2}))
			ok(tx.Patch(p+"a", []map[string]string{{"op": "move", "from": "/n", "path": "/o"}}))
			ok(tx.Get(p+"a", &read))
			equal(t, read, map[string]any{"m": int64(2), "o": int64(1)})
			ok(tx.Patch(p+"same", map[string]any{"n": 1}))
			tx.Put(p+"new", map[string]any{"n": 1})
			ok(tx.Patch(p+"new", map[string]any{"m": 2}))
			tx.Delete(p + "new")
			ok(tx.Patch(p+"new", map[string]any{"o": 3}))
			return tx.Patch(p+"kept", map[string]any{"m": 2}, KeepTTL())
		}))
		equal(t, valueOf(keys, p+"a"), map[string]any{"m": int64(2), "o": int64(1)})
		equal(t, valueOf(keys, p+"new"), map[string]any{"o": int64(3)})
		must(keys.Patch(ctx, p+"aalone", map[string]any{"m": 2}))
		must(keys.Patch(ctx, p+"samealone", map[string]any{"n": 1}))
		must(keys.Patch(ctx, p+"keptalone", map[string]any{"m": 2}, KeepTTL()))
		for _, key := range []string{"a", "kept", "same"} {
			equal(t, []any{key, must(keys.TTL(ctx, p+key)) > 0}, []any{key, must(keys.TTL(ctx, p+key+"alone")) > 0})
		}

		fails(t, keys.Transact(ctx, func(tx *Tx) error {
			tx.Delete(p + "kept")
			_ = tx.Patch(p+"a", []map[string]any{{"op": "test", "path": "/m", "value": 3}})
			return nil
		}), codePatchTestFailed, ErrConflict)
		must(keys.Entry(ctx, p+"kept"))
	})
}

func TestAPatchInATransactionIsBounded(t *testing.T) {
	var doublings []any
	for i := 0; i < 25; i++ {
		doublings = append(doublings, map[string]any{"op": "copy", "from": "", "path": fmt.Sprint("/", i)})
	}
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		fails(t, keys.Transact(ctx, func(tx *Tx) error {
			tx.Put(p, map[string]any{})
			return tx.Patch(p, doublings)
		}), codePatchTooLarge, ErrNotApplied)
	})
}
