package kvnode

// Transactions in a collection, and those that cover plain keys too.

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// move takes 1 from a plain key, and adds it to the key of that name in the collection of that name.
func move(name string) func(*Tx) error {
	return func(tx *Tx) error {
		var n int
		if err := tx.GetMany(map[string]any{name: &n}); err != nil {
			return err
		}
		tx.Put(name, n-1)
		return increment(tx.Collection(name), name)
	}
}

func sumOfBoth(tx *Tx, name string) (int, error) {
	var plain, item int
	if err := tx.GetMany(map[string]any{name: &plain}); err != nil {
		return 0, err
	}
	err := tx.Collection(name).GetMany(map[string]any{name: &item})
	return plain + item, err
}

func TestReadersNeverSeeHalfOfAMixedTransaction(t *testing.T) {
	kv, name := sharedClient(t), t.Name()
	var wrongSums atomic.Int32
	concurrently(6, func(worker int) {
		for i := 0; i < 10; i++ {
			var sum int
			body := move(name)
			if worker < 2 {
				body = func(tx *Tx) (err error) {
					sum, err = sumOfBoth(tx, name)
					return err
				}
			}
			if ok(kv.Transact(within(t, patience), body)); sum != 0 {
				wrongSums.Add(1)
			}
		}
	})
	equal(t, []any{wrongSums.Load(), valueOf(kv.KeySpace, name), valueOf(kv.Collection(name).KeySpace, name)},
		[]any{int32(0), int64(-40), int64(40)})
}

func TestAMixedTransactionThatFailsInOneHalfChangesNeither(t *testing.T) {
	kv, name := sharedClient(t), t.Name()
	refusal := errors.New("refused")
	equal(t, kv.Transact(ctx, func(tx *Tx) error {
		ok(move(name)(tx))
		return refusal
	}), refusal)
	fails(t, kv.Transact(ctx, func(tx *Tx) error {
		tx.Collection(name).Put("claim", 1, WithLeaseID(12345))
		return move(name)(tx)
	}), codeLeaseNotFound, ErrNotApplied)
	equal(t, len(listed(kv, Query{Prefix: name}))+len(listed(kv.Collection(name), Query{})), 0)
}

func TestAResultOrAnErrorFromHalvesThatDoNotMatchIsDropped(t *testing.T) {
	kv, name := sharedClient(t), t.Name()
	for _, reportsError := range []bool{false, true} {
		var sums []int
		ok(kv.Transact(ctx, func(tx *Tx) error {
			ok(tx.GetMany(map[string]any{name: new(int)}))
			if len(sums) == 0 {
				ok(kv.Transact(ctx, move(name)))
			}
			sum := must(sumOfBoth(tx, name))
			if sums = append(sums, sum); sum != 0 && reportsError {
				return errors.New("the sum has changed")
			}
			return nil
		}))
		equal(t, sums, []int{1, 0})
	}
}

func TestALostLockOrLeaseFencesPlainKeysWithoutARetry(t *testing.T) {
	kv, name := sharedClient(t), t.Name()
	control := kv.Collection(name)
	lock, lease := must(control.Lock(ctx, "leader", time.Hour)), must(control.Lease(ctx, time.Hour))
	guards := []struct {
		hold func(*Tx)
		code string
		kind error
	}{
		{func(tx *Tx) { tx.Holding(lock) }, codeVersionDiffers, ErrConflict},
		{func(tx *Tx) { tx.HoldingLease(lease) }, codeLeaseNotFound, ErrNotFound},
		{func(tx *Tx) { tx.Collection(name).HoldingLeaseID(lease.ID) }, codeLeaseNotFound, ErrNotFound},
	}
	bodies := []func(*Tx) error{
		func(tx *Tx) error { return increment(tx, name) },
		func(tx *Tx) error { return tx.GetMany(map[string]any{name: new(int)}) },
		func(*Tx) error { return nil },
	}
	for _, isHeld := range []bool{true, false} {
		for _, keys := range []KeySpace{kv.KeySpace, control.KeySpace} {
			for _, guard := range guards {
				for _, body := range bodies {
					runs := 0
					err := keys.Transact(ctx, func(tx *Tx) error {
						runs++
						guard.hold(tx)
						return body(tx)
					})
					if equal(t, runs, 1); isHeld {
						ok(err)
					} else {
						fails(t, err, guard.code, guard.kind, ErrNotApplied)
					}
				}
			}
			equal(t, valueOf(keys, name), int64(len(guards)))
		}
		ok(lock.Unlock(ctx))
		ok(lease.Revoke(ctx))
	}
}

func TestASecondCollectionIsRefusedBeforeAnythingIsSent(t *testing.T) {
	p, name := newProxy(t, sharedRing(t)), t.Name()
	kv, lock := p.client(t), must(sharedClient(t).Lock(ctx, name, time.Hour))
	for fix, misuse := range map[string]func(*Tx){
		"keep these keys in Collection(%q)":       func(tx *Tx) { tx.Collection("other").Put("k", 1) },
		"take the lock with Collection(%q).Lock":  func(tx *Tx) { tx.Holding(lock) },
		"grant the lease with Collection(%q).Lea": func(tx *Tx) { tx.HoldingLease(lock.Lease()) },
	} {
		for _, keys := range []KeySpace{kv.KeySpace, kv.Collection(name).KeySpace} {
			err := keys.Transact(ctx, func(tx *Tx) error {
				tx.Collection(name).Put("k", 1)
				misuse(tx)
				return nil
			})
			fails(t, err, codeRequestMalformed, ErrNotApplied)
			equal(t, strings.Contains(err.(*Error).Fix, fmt.Sprintf(fix, name)), true)
		}
	}
	for _, misuse := range []func(*Tx){
		func(tx *Tx) { tx.Collection("").Put("k", 1) },
		func(tx *Tx) { tx.HoldingLeaseID(1) },
		func(tx *Tx) { tx.Collection(name).HoldingLeaseID(0) },
		func(tx *Tx) { tx.Holding(nil) },
		func(tx *Tx) { tx.HoldingLease(nil) },
		func(tx *Tx) { tx.Put(name, 1, WithLeaseID(1)) },
	} {
		fails(t, kv.Transact(ctx, func(tx *Tx) error {
			misuse(tx)
			return nil
		}), codeRequestMalformed)
	}
	equal(t, p.count(pointCall)+p.count(commitCall)+p.count(executeCall), 0)
}

func TestAKeyIsAttachedToALeaseByItsID(t *testing.T) {
	kv, name := sharedClient(t), t.Name()
	items := kv.Collection(name)
	lease := must(sharedClient(t).Collection(name).Lease(ctx, time.Hour))
	must(items.Put(ctx, "put", 1, WithLeaseID(lease.ID)))
	ok(kv.Transact(ctx, func(tx *Tx) error {
		tx.Put(name, 1)
		tx.Collection(name).Put("claim", map[string]any{}, WithLeaseID(lease.ID))
		return tx.Collection(name).Patch("claim", map[string]any{"a": 1})
	}))
	equal(t, listed(items, Query{}), []string{"claim=map[a:1]", "put=1"})
	ok(lease.Revoke(ctx))
	equal(t, []any{len(listed(items, Query{})), valueOf(kv.KeySpace, name)}, []any{0, int64(1)})
}

func TestACompactionBetweenTwoReadsRunsTheFunctionAgain(t *testing.T) {
	kv := sharedClient(t)
	items := kv.Collection(t.Name())
	for _, later := range []map[string]any{{"b": new(int)}, {"b": new(int), "c": new(int)}} {
		must(items.Put(ctx, "a", 1))
		runs := 0
		ok(items.Transact(ctx, func(tx *Tx) error {
			ok(tx.Get("a", new(int)))
			if runs++; runs == 1 {
				must(items.Put(ctx, "other", 1))
				compact := &pb.CompactRequest{Collection: t.Name(), Revision: must(items.Put(ctx, "other", 2))}
				must(pb.NewCollectionsClient(kv.Conn()).Compact(ctx, compact))
			}
			if err := tx.GetMany(later); err != nil {
				return fmt.Errorf("cannot read: %w", err)
			}
			return nil
		}))
		equal(t, runs, 2)
	}
}

func TestTheFirstReadOfAMissingCollectionFixesTheRevision(t *testing.T) {
	items := sharedClient(t).Collection(t.Name())
	var a, c int
	ok(items.Transact(ctx, func(tx *Tx) error {
		ok(tx.GetMany(map[string]any{"a": &a, "b": new(int)}))
		must(items.Commit(ctx, OpPut("a", 1), OpPut("c", 1)))
		return tx.GetMany(map[string]any{"c": &c, "d": new(int)})
	}))
	equal(t, a, c)
}

// numbered writes keys with their numbers, and returns targets for them.
func numbered(keys KeySpace, prefix string, count int) map[string]any {
	var ops []Op
	targets := map[string]any{}
	for i := 0; i < count; i++ {
		key := fmt.Sprint(prefix, i)
		if ops, targets[key] = append(ops, OpPut(key, i)), new(int); len(ops) == operationsPerCallMax || i == count-1 {
			must(keys.Commit(ctx, ops...))
			ops = nil
		}
	}
	return targets
}

func TestManyKeysAreReadInFewCallsAndWithoutACommit(t *testing.T) {
	p, name := newProxy(t, sharedRing(t)), t.Name()
	kv := p.client(t)
	for _, c := range []struct {
		keys         KeySpace
		method       string
		count, calls int
	}{{kv.KeySpace, executeCall, 20, 1}, {kv.Collection(name).KeySpace, executeCall, 1002, 2}} {
		targets, untouched := numbered(c.keys, name, c.count), 7
		targets[name+"missing"] = &untouched
		p.inject(c.method)
		p.inject(commitCall)
		ok(c.keys.GetMany(ctx, targets))
		equal(t, []int{*targets[fmt.Sprint(name, c.count-1)].(*int), untouched, p.count(c.method), p.count(commitCall)},
			[]int{c.count - 1, 7, c.calls, 0})
	}
}

func TestAReadDoesNotCarryAllEarlierOnesAndIsStillChecked(t *testing.T) {
	p, name := newProxy(t, sharedRing(t)), t.Name()
	kv := p.client(t)
	for _, keys := range []KeySpace{kv.KeySpace, kv.Collection(name).KeySpace} {
		targets, runs := numbered(keys, name, 500), 0
		ok(keys.Transact(ctx, func(tx *Tx) error {
			ok(tx.GetMany(targets))
			p.inject(executeCall)
			err := increment(tx, name+"late")
			if runs++; runs == 1 {
				equal(t, proto.Size(request(p, executeCall, 0, &pb.ExecuteRequest{})) < 500, true)
				must(keys.Put(ctx, name+"late", 5))
			}
			return err
		}))
		equal(t, []any{runs, valueOf(keys, name+"late")}, []any{2, int64(6)})
	}
}

func TestARetryKeepsItsPlaceInAQueue(t *testing.T) {
	p, name := newProxy(t, sharedRing(t)), t.Name()
	waited := nodeError(codes.Aborted, codeTransactionConflict, "not_done", "place", "7")
	p.answer(executeCall, waited)
	ok(p.client(t).Transact(ctx, func(tx *Tx) error { return increment(tx, name) }))
	equal(t, request(p, executeCall, 1, &pb.ExecuteRequest{}).Place, uint64(7))

	p.inject(pointCall)
	p.answer(pointCall, nil, waited)
	runs := 0
	ok(p.client(t).Collection(name).Transact(ctx, func(tx *Tx) error {
		err := increment(tx, name)
		if runs++; runs == 1 {
			must(sharedClient(t).Collection(name).Put(ctx, name, 5))
		}
		return err
	}))
	again := request(p, pointCall, 2, &pb.PointRequest{})
	equal(t, []any{runs, again.GetPlace(), again.ReservedKeys}, []any{3, uint64(7), []string{name}})
}

func TestACollectionChecksTenThousandReads(t *testing.T) {
	items, targets := sharedClient(t).Collection(t.Name()), map[string]any{}
	for i := 0; i < 10_000; i++ {
		targets[fmt.Sprintf("%05d", i)] = new(int)
	}
	last, runs := "09999", 0
	ok(items.Transact(within(t, patience), func(tx *Tx) error {
		ok(tx.GetMany(targets))
		if runs++; runs == 1 {
			must(items.Put(ctx, last, 7))
		}
		tx.Put("copy", *targets[last].(*int))
		return nil
	}))
	equal(t, valueOf(items.KeySpace, "copy"), int64(7))
}

func TestATransactionOf500ReadsIsNotStarvedByWriters(t *testing.T) {
	items := sharedClient(t).Collection(t.Name())
	targets := numbered(items.KeySpace, "worker/", 500)
	var writes atomic.Int64
	var isDone atomic.Bool
	var runs int
	var err error
	concurrently(3, func(worker int) {
		for i := 0; worker > 0 && !isDone.Load(); i++ {
			must(items.Put(ctx, fmt.Sprint("worker/", i%500), i))
			writes.Add(1)
		}
		for i := 0; worker == 0 && i < 3 && err == nil; i++ {
			err = items.Transact(within(t, patience), func(tx *Tx) error {
				runs++
				err := tx.GetMany(targets)
				// Unless they are held back, the writers change a key during every attempt.
				before, deadline := writes.Load(), time.Now().Add(50*time.Millisecond)
				for writes.Load() < before+3 && time.Now().Before(deadline) {
					time.Sleep(time.Millisecond)
				}
				tx.Put("plan", i)
				return err
			})
		}
		isDone.Store(true)
	})
	ok(err)
	t.Log(runs, "runs for 3 commits")
	equal(t, []any{runs > 3, valueOf(items.KeySpace, "plan")}, []any{true, int64(2)})
}

func TestARetryReservesItsKeysUntilItCommitsOrGivesUp(t *testing.T) {
	refusal := errors.New("refused")
	for _, ending := range []string{"commit", "no write", "error"} {
		p, name := newProxy(t, sharedRing(t)), t.Name()+ending
		runs := 0
		err := p.client(t).Collection(name).Transact(ctx, func(tx *Tx) error {
			ok(tx.GetMany(map[string]any{"a": new(int)}))
			ok(tx.GetMany(map[string]any{"b": new(int)}))
			switch runs++; {
			case runs == 1:
				must(sharedClient(t).Collection(name).Put(ctx, "a", 1))
			case ending == "no write":
				return nil
			case ending == "error":
				return refusal
			}
			tx.Put("c", 1)
			return nil
		})
		equal(t, []bool{err == nil, err == refusal}, []bool{ending != "error", ending == "error"})
		reserve := request(p, pointCall, 1, &pb.PointRequest{})
		equal(t, []any{reserve.ReservedKeys, reserve.Conflicts}, []any{[]string{"a", "b"}, uint32(1)})
		// The retry reads both keys in one call.
		equal(t, []int{p.count(executeCall), p.count(commitCall)}, []int{3, 2})
		last := request(p, commitCall, 1, &pb.CommitRequest{})
		equal(t, []bool{len(last.Point) > 0, len(last.Operations) > 0}, []bool{true, ending == "commit"})
	}
}

func TestExtendingATTLLeavesNoLeaseBehind(t *testing.T) {
	kv, name := sharedClient(t), t.Name()
	items := kv.Collection(name)
	leases := func() int {
		return len(must(pb.NewCollectionsClient(kv.Conn()).Leases(ctx, &pb.LeasesRequest{Collection: name})).Leases)
	}
	hour, runs := WithTTL(time.Hour), 0
	for i := 0; i < 3; i++ {
		must(items.Put(ctx, "session", i, hour))
		must(items.SetTTL(ctx, "session", time.Hour))
		must(items.Commit(ctx, OpPut("session", i, hour)))
		fails(t, errorOf(items.Commit(ctx, OpPut("session", i, hour, IfAbsent()))), codeKeyExists)
		ok(kv.Transact(ctx, func(tx *Tx) error {
			ok(increment(tx, name))
			if runs++; runs == 1 {
				must(kv.Put(ctx, name, 5))
			}
			tx.Collection(name).Put("session", i, hour)
			return nil
		}))
	}
	equal(t, []int{runs, leases()}, []int{4, 1})
	must(items.Delete(ctx, "session"))
	equal(t, leases(), 0)

	// An application's own lease outlives its keys.
	must(items.Put(ctx, "member", 1, WithLease(must(items.Lease(ctx, time.Hour)))))
	must(items.Delete(ctx, "member"))
	equal(t, leases(), 1)
}
