package kvnode

// When additions, listings and counts make a transaction run again. ../cases.json has their results.

import (
	"errors"
	"fmt"
	"testing"
)

// runsBesideAWriter adds to a key before and after rest. During the first run, another client adds to it too.
func runsBesideAWriter(t *testing.T, keys KeySpace, key string, rest func(*Tx) error) (runs int) {
	must(keys.Put(ctx, key, 0))
	ok(keys.Transact(ctx, func(tx *Tx) error {
		tx.Add(key, 1)
		err := rest(tx)
		tx.Add(key, 2)
		if runs++; runs == 1 {
			must(keys.do(ctx, OpAdd(key, 10)))
		}
		return err
	}))
	equal(t, valueOf(keys, key), int64(13))
	return runs
}

func TestAnAdditionConflictsOnlyIfItsKeyIsReadOrListed(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		key := p + "sum/n"
		runs := func(rest func(*Tx) error) int { return runsBesideAWriter(t, keys, key, rest) }
		equal(t, runs(func(tx *Tx) error { return tx.Patch(p+"order", map[string]any{"paid": true}) }), 1)
		equal(t, runs(func(tx *Tx) error { return errorOf(tx.CountRange(Query{Prefix: p + "sum/", After: key})) }), 1)
		equal(t, runs(func(tx *Tx) error { return tx.Get(key, new(int)) }), 2)
		equal(t, runs(func(tx *Tx) error { return errorOf(tx.List(p+"sum/", 0)) }), 2)
	})
}

func TestAnAdditionReadsNothingBesideMorePutsThanFitIntoACommit(t *testing.T) {
	keys, p := sharedClient(t).KeySpace, t.Name()+"/"
	equal(t, runsBesideAWriter(t, keys, t.Name(), func(tx *Tx) error {
		for n := 0; n <= operationsPerCallMax; n++ {
			tx.Put(fmt.Sprint(p, n), n)
		}
		equal(t, must(tx.Count(p)), uint64(operationsPerCallMax+1))
		return nil
	}), 1)
	equal(t, valueOf(keys, p+"1000"), int64(1000))
}

func TestAnAdditionThatFailsAfterOutdatedReadsRunsAgain(t *testing.T) {
	kv, p := sharedClient(t), t.Name()+"/"
	must(kv.Put(ctx, p+"text", "no number"))
	ok(kv.Transact(ctx, func(tx *Tx) error {
		if tx.Get(p+"a", new(int)) == nil {
			tx.Add(p+"n", 1)
			return nil
		}
		must(kv.Put(ctx, p+"a", 1))
		must(kv.Put(ctx, p+"b", 1))
		tx.Add(p+"text", 1)
		// This reads the key for the log, and leaves the addition to the commit.
		return tx.fetch([]string{p + "b", p + "text"})
	}))
	equal(t, valueOf(kv.KeySpace, p+"n"), int64(1))
}

func TestACountOfPlainKeysIsCheckedHoweverTheFunctionEnds(t *testing.T) {
	kv := sharedClient(t)
	for _, own := range []uint64{0, 1} {
		for _, ending := range []error{nil, errors.New("full")} {
			p := fmt.Sprint(t.Name(), "/", own, "/", ending, "/")
			var counts []uint64
			err := kv.Transact(ctx, func(tx *Tx) error {
				if own > 0 {
					tx.Add(p+"own", 1)
				}
				if counts = append(counts, must(tx.Count(p))); len(counts) == 1 {
					must(kv.Put(ctx, p+"other", 1))
				}
				return ending
			})
			equal(t, []any{p, err == ending, counts}, []any{p, true, []uint64{own, own + 1}})
			equal(t, errorOf(kv.Entry(ctx, p+"own")) == nil, own > 0 && ending == nil)
		}
	}
}

func TestAListingInATransactionTakesAFilterAndRefusesOtherFields(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		for n := 1; n <= 2; n++ {
			must(keys.Put(ctx, fmt.Sprint(p, n), map[string]any{"n": n}))
		}
		err := keys.Transact(ctx, func(tx *Tx) error {
			tx.Put(p+"3", map[string]any{"n": 3})
			q := Query{Prefix: p, Where: "n >= $n", Params: map[string]any{"n": 2}, Reverse: true}
			found := must(tx.ListRange(q, 0))
			equal(t, []any{len(found), found[0].Key, found[1].Value}, []any{2, p + "3", map[string]any{"n": int64(2)}})
			equal(t, must(tx.CountRange(q)), uint64(2))
			return errorOf(tx.ListRange(Query{Delimiter: "/"}, 0))
		})
		fails(t, err, codeRequestMalformed)
	})
}

func TestAnOldNodesRefusalOfAListingAsksForAnUpgrade(t *testing.T) {
	refusal := func(cause string) error {
		return ofPlainRange(notApplied(nil, codeValueMalformed, "the request has no valid value", cause, ""))
	}
	misplaced := "an Operation of the kind 'item' outside the operations of Execute or Commit with a 'collection'"
	equal(t, hasCode(refusal(misplaced), codeUpgradeUnfinished), true)
	equal(t, hasCode(refusal("a value has no kind"), codeValueMalformed), true)
}
