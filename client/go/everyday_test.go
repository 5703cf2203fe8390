package kvnode

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	pb "kvnode/v1"
)

func TestATTLIsReadChangedAndKept(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		expiresIn := func(key string, want time.Duration) {
			t.Helper()
			if ttl := must(keys.TTL(ctx, key)); ttl > want || want > 0 && ttl < want-10*time.Minute {
				t.Fatalf("%s expires in %v, want %v", key, ttl, want)
			}
		}
		fails(t, errorOf(keys.TTL(ctx, p)), codeKeyNotFound, ErrNotFound)
		fails(t, errorOf(keys.SetTTL(ctx, p, time.Hour)), codeKeyNotFound, ErrNotFound)
		fails(t, errorOf(keys.SetTTL(ctx, p, 0)), codeRequestMalformed)
		fails(t, errorOf(keys.Put(ctx, p, 1, KeepTTL(), WithTTL(time.Hour))), codeRequestMalformed)
		fails(t, errorOf(keys.Put(ctx, p, 1, WithTTL(time.Hour), KeepTTL())), codeRequestMalformed)
		fails(t, errorOf(keys.Commit(ctx, OpAdd(p, 1, WithTTL(time.Hour)))), codeRequestMalformed)

		first := must(keys.Put(ctx, p, 1, KeepTTL()))
		expiresIn(p, 0)
		must(keys.SetTTL(ctx, p, time.Hour, IfVersion(first)))
		fails(t, errorOf(keys.RemoveTTL(ctx, p, IfVersion(first))), codeVersionDiffers, ErrConflict)
		equal(t, must(keys.Add(ctx, p, 1, KeepTTL())).Value, int64(2))
		equal(t, must(keys.Commit(ctx, OpAdd(p, 1, KeepTTL())))[0].Value, int64(3))
		must(keys.CompareAndSwap(ctx, p, 3, 0, KeepTTL()))
		must(keys.CompareAndSwap(ctx, p, 0, 3))
		must(keys.Add(ctx, p, 1))
		equal(t, must(keys.Put(ctx, p, 5, KeepTTL())), must(keys.Entry(ctx, p)).Version)
		must(keys.Patch(ctx, p, map[string]any{"a": 1}, KeepTTL()))
		ok(keys.Transact(ctx, func(tx *Tx) error {
			if err := tx.Get(p, new(any)); err != nil {
				return err
			}
			tx.Put(p, 6, KeepTTL())
			tx.Put(p+"new", 1, WithTTL(2*time.Hour))
			tx.Put(p+"new", 2, KeepTTL())
			return nil
		}))
		expiresIn(p, time.Hour)
		expiresIn(p+"new", 2*time.Hour)
		must(keys.RemoveTTL(ctx, p))
		expiresIn(p, 0)
		equal(t, []any{valueOf(keys, p), valueOf(keys, p+"new")}, []any{int64(6), int64(2)})
	})
}

func TestAPrefixIsListedInReverseAndDeletedAcrossPages(t *testing.T) {
	inBothKeySpaces(t, func(t *testing.T, keys KeySpace, p string) {
		var ops []Op
		var want []string
		for i := pageKeys + 2; i > 0; i-- {
			ops, want = append(ops, OpPut(fmt.Sprintf("%sa%03d", p, i), i)), append(want, fmt.Sprintf("%03d=<nil>", i))
		}
		must(keys.Commit(ctx, append(ops, OpPut(p+"b", 0))...))
		equal(t, listed(keys, Query{Prefix: p + "a", Reverse: true, KeysOnly: true}), want)
		equal(t, listed(keys, Query{Prefix: p + "a50", Reverse: true}), []string{"2=502", "1=501", "0=500"})
		fails(t, errorOf(keys.Watch(ctx, Query{Reverse: true})), codeRequestMalformed)
		equal(t, must(keys.DeletePrefix(ctx, p+"a")), uint64(len(ops)))
		equal(t, listed(keys, Query{Prefix: p}), []string{"b=0"})
	})
}

func TestABatchOfDeletesFromAFullPageHasFewPartitions(t *testing.T) {
	routes := newRoutes(&pb.LeadersResponse{ReplicationFactor: 3, Leaders: make([]uint32, 1024)}, nil)
	keys := make([]string, deletePageKeys)
	for i := range keys {
		keys[i] = fmt.Sprint("k/", i)
	}
	sortByPartition(keys)
	for ; len(keys) > 0; keys = keys[pageKeys:] {
		partitions := map[int]bool{}
		for _, key := range keys[:pageKeys] {
			partitions[routes.partitionOf(key)] = true
		}
		// In the order of the keys, it would have about 400.
		equal(t, len(partitions) < 80, true)
	}
}

func TestAPrefixThatWasDeletedInPartIsNotReportedAsUntouched(t *testing.T) {
	p := newProxy(t, sharedRing(t))
	kv := p.client(t)
	for _, first := range "abc" {
		must(kv.Put(ctx, t.Name()+string(first)+strings.Repeat("k", 40_000), 1))
	}
	p.inject("Kv/Batch", nil, loseRequest)
	deleted, err := kv.DeletePrefix(ctx, t.Name())
	fails(t, err, "", ErrOutcomeUnknown)
	equal(t, []uint64{deleted, must(kv.DeletePrefix(ctx, t.Name()))}, []uint64{2, 1})
}

func TestAPrefixIsDeletedInPartsIfTheNodeRefusesItWhole(t *testing.T) {
	p := newProxy(t, sharedRing(t))
	kv, prefix := p.client(t), t.Name()
	for _, refused := range []struct {
		keys         KeySpace
		method, code string
	}{{kv.KeySpace, "Kv/Batch", codeRequestsFull}, {kv.Collection(prefix).KeySpace, "Collections/Edit", codeChangeTooLarge}} {
		for _, key := range []string{"a1", "a2", "a3", "a4", "b"} {
			must(refused.keys.Put(ctx, prefix+key, 1))
		}
		p.inject(refused.method)
		p.answer(refused.method, nodeError(codes.ResourceExhausted, refused.code, "not_done"))
		equal(t, must(refused.keys.DeletePrefix(ctx, prefix+"a")), uint64(4))
		equal(t, p.count(refused.method), 3)
		equal(t, listed(refused.keys, Query{Prefix: prefix}), []string{"b=1"})
	}
}

func TestStaleReadsWorkWithoutAQuorumAndSayTheirAge(t *testing.T) {
	t.Parallel()
	r := ownRing(t, 3)
	kv := connect(t, Config{Endpoints: r.addresses[2]})
	spaces := []KeySpace{kv.KeySpace, kv.Collection("c").KeySpace}
	isKnown := func(age time.Duration) bool { return age != AnyAge }
	for _, keys := range spaces {
		must(keys.Put(ctx, "key", 1))
		// A replica learns its age from a quorum, so an age that is unknown now would stay unknown.
		until(t, "the replicas have the key and know their ages", func() bool {
			found, missing := must(keys.GetStale(ctx, "key", AnyAge)), must(keys.GetStale(ctx, "missing", AnyAge))
			return found.Exists && isKnown(found.Age) && isKnown(missing.Age)
		})
	}
	r.kill(0)
	r.kill(1)
	for _, keys := range spaces {
		until(t, "the answer is old", func() bool { return must(keys.GetStale(ctx, "key", AnyAge)).Age > time.Second })
		found, missing := must(keys.GetStale(ctx, "key", time.Hour)), must(keys.GetStale(ctx, "missing", time.Hour))
		equal(t, []any{found.Value, missing.Exists, missing.Age > 0 && missing.Age < time.Hour}, []any{int64(1), false, true})
		equal(t, errors.Is(errorOf(keys.GetStale(within(t, time.Second), "key", time.Millisecond)), ErrUnavailable), true)
	}
}
