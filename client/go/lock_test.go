package kvnode

import (
	"context"
	"fmt"
	"sort"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestALeaseOutlivesItsTTLAndTakesItsKeysAlong(t *testing.T) {
	t.Parallel()
	kv := sharedClient(t)
	keys := kv.Collection(t.Name())
	lease := must(keys.Lease(ctx, 6*time.Second))
	must(keys.Put(ctx, "member", 1, WithLease(lease)))
	fails(t, errorOf(kv.Put(ctx, t.Name(), 1, WithLease(lease))), codeRequestMalformed)
	fails(t, errorOf(kv.Collection("other").Put(ctx, "member", 1, WithLease(lease))), codeRequestMalformed)
	equal(t, sleep(lease.Context(), 8*time.Second), true)
	equal(t, must(keys.Entry(ctx, "member")).Lease, lease.ID)
	ok(lease.Revoke(ctx))
	equal(t, lease.Remaining(), time.Duration(0))
	equal(t, len(listed(keys, Query{})), 0)
	fails(t, errorOf(keys.Put(ctx, "member", 1, WithLease(lease))), codeLeaseNotFound, ErrNotFound)
}

func TestHoldersExcludeEachOtherAndTheirTokensRise(t *testing.T) {
	keys := sharedClient(t).Collection(t.Name())
	var mutex sync.Mutex
	var steps []int
	concurrently(8, func(int) {
		lock := must(keys.Lock(within(t, patience), "job", patience))
		for i := 0; i < 2; i++ {
			mutex.Lock()
			steps = append(steps, 2*int(lock.Token)+i)
			mutex.Unlock()
			time.Sleep(5 * time.Millisecond)
		}
		ok(lock.Unlock(ctx))
		ok(lock.Unlock(ctx))
	})
	equal(t, sort.IntsAreSorted(steps), true)
	equal(t, len(listed(keys, Query{})), 0)
}

func TestAWaiterThatIsCancelledLeavesTheQueue(t *testing.T) {
	keys := sharedClient(t).Collection(t.Name())
	must(keys.Lock(ctx, "job", time.Hour))
	waiting, cancel := context.WithCancel(ctx)
	result := make(chan error)
	go func() { result <- errorOf(keys.Lock(waiting, "job", time.Hour)) }()
	until(t, "the waiter is queued", func() bool { return len(listed(keys, Query{})) == 2 })
	cancel()
	fails(t, <-result, codeKeyLocked, ErrNotApplied, context.Canceled)
	until(t, "the waiter is gone", func() bool { return len(listed(keys, Query{})) == 1 })
}

func TestALostLockIsNoticedAndFencesTransactions(t *testing.T) {
	kv := sharedClient(t)
	keys := kv.Collection(t.Name())
	lock := must(keys.Lock(ctx, "job", time.Hour))
	write := func(value int) func(*Tx) error {
		return func(tx *Tx) error {
			tx.Holding(lock)
			tx.Put("result", value)
			return nil
		}
	}
	ok(keys.Transact(ctx, write(1)))
	fails(t, kv.Collection("other").Transact(ctx, write(1)), codeRequestMalformed)
	must(keys.Delete(ctx, lock.Key))
	fails(t, keys.Transact(ctx, write(2)), codeVersionDiffers, ErrConflict)
	until(t, "the loss is noticed", func() bool { return lock.Context().Err() != nil })
	fails(t, lock.Unlock(ctx), codeLockLost, ErrLockLost, ErrOutcomeUnknown)
	equal(t, valueOf(keys.KeySpace, "result"), int64(1))
}

func TestALockExcludesTheCommandLineUntilItsClientIsClosed(t *testing.T) {
	kv, r := sharedClient(t), sharedRing(t)
	lock := must(kv.Lock(ctx, t.Name(), time.Hour))
	w := must(kv.Watch(ctx, Query{Prefix: t.Name()}))
	output := make(chan string)
	go func() { output <- must(r.run("lock", t.Name(), "--", "/bin/sh", "-c", "echo $LOCK_TOKEN")) }()
	until(t, "the command is queued", func() bool { return len(listed(kv.Collection("locks"), Query{Prefix: t.Name()})) == 2 })
	kv.Close()
	var token uint64
	must(fmt.Sscan(<-output, &token))
	equal(t, token > lock.Token, true)
	for _, err := range []error{errorOf(w.Next()), errorOf(kv.Put(ctx, t.Name(), 1)), errorOf(kv.Lock(ctx, "late", time.Hour))} {
		fails(t, err, codeCannotConnect, ErrNotApplied)
		equal(t, strings.Contains(err.Error(), "closed"), true)
	}
}
