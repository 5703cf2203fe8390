package kvnode

import (
	"errors"
	"fmt"
	"math/rand"
	"reflect"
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

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.Intn(len(choices))] }

func randomDocument(random *rand.Rand, depth int) any {
	switch kind := random.Intn(4); {
	case depth == 0 || kind == 0:
		return pick[any](random, nil, true, 1, 1.0, 2, "a", []byte("a"), powerOfTwo(70), float64(1<<70))
	case kind == 1:
		return []any{randomDocument(random, depth-1), randomDocument(random, depth-1)}[:random.Intn(3)]
	}
	object := map[string]any{}
	for i := random.Intn(5); i > 0; i-- {
		object[pick(random, "a", "a", "0", "", "/~")] = randomDocument(random, depth-1)
	}
	return object
}

func randomPatch(random *rand.Rand) any {
	if random.Intn(4) == 0 {
		return randomDocument(random, 3)
	}
	pointer := func() (text string) {
		for i := pick(random, 0, 1, 1, 1, 2); i > 0; i-- {
			text += pick(random, "/a", "/a", "/a", "/0", "/0", "/0", "/1", "/2", "/-", "/", "/~1~0", "/00", "/~")
		}
		return text
	}
	var operations []any
	for i := pick(random, 1, 1, 2); i > 0; i-- {
		operations = append(operations, map[string]any{
			"op": pick(random, "add", "remove", "replace", "move", "copy", "test"), "path": pointer(), "from": pointer(),
			"value": randomDocument(random, 1),
		})
	}
	return operations
}

func TestTheClientEvaluatesAPatchAsANodeDoes(t *testing.T) {
	kv, random, outcomes := sharedClient(t), rand.New(rand.NewSource(1)), map[string]int{}
	const cases = 1000
	var puts, patches, gets []Op
	for i := 0; i < cases; i++ {
		key := fmt.Sprint(t.Name(), i)
		put := OpPut(key, randomDocument(random, 3))
		if i%20 == 0 {
			put = Op{kind: opDelete, key: key}
		}
		puts, patches, gets = append(puts, put), append(patches, OpPatch(key, randomPatch(random))), append(gets, OpGet(key))
	}
	codeOf := func(err error) string {
		var e *Error
		if errors.As(err, &e) {
			return e.Code
		}
		return ""
	}
	for _, result := range must(kv.Batch(ctx, puts...)) {
		ok(result.Err)
	}
	results, documents := must(kv.Batch(ctx, patches...)), must(kv.Batch(ctx, gets...))
	for i, put := range puts {
		got, err := patched(put.key, put.value, patches[i].value)
		outcomes[codeOf(err)]++
		if codeOf(err) != codeOf(results[i].Err) || err == nil && !reflect.DeepEqual(decode(got), documents[i].Value) {
			t.Errorf("%#v with %#v: got %#v, %v; want %#v, %v",
				decode(put.value), decode(patches[i].value), decode(got), err, documents[i].Value, results[i].Err)
		}
	}
	equal(t, sortedKeys(outcomes),
		[]string{"", codePatchTestFailed, codePatchPathNotFound, codeKeyNotFound, codeValueMalformed, codeWrongType})
	equal(t, outcomes[""] > cases/5, true)
}

func TestAPatchInATransactionIsBounded(t *testing.T) {
	var doublings []any
	for i := 0; i < 25; i++ {
		doublings = append(doublings, map[string]any{"op": "copy", "from": "", "path": fmt.Sprint("/", i)})
	}
	deepening := []any{map[string]any{"op": "add", "path": "/0/0/0", "value": nested(depthMax - 2)}}
	for _, c := range [][2]any{
		{map[string]any{}, doublings}, {nested(3), deepening}, {Encoded{1}, map[string]any{}}, {1, make([]any, patchOperationsMax+1)},
	} {
		fails(t, errorOf(patched("k", must(encode(c[0])), must(encode(c[1])))), codePatchTooLarge)
	}
}
