package kvnode

// Faults beyond those that the system tests client_faults check for all clients.

import (
	"context"
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	pb "kvnode/v1"
)

func TestALostWriteIsUnknownAndALostReadIsRepeated(t *testing.T) {
	p := newProxy(t, sharedRing(t))
	kv, key := p.client(t), t.Name()
	p.inject("Kv/AddOnNumber", loseResponse)
	fails(t, errorOf(kv.Add(ctx, key, 1)), codeConnectionLost, ErrOutcomeUnknown)
	p.inject("Kv/Describe", loseResponse, loseRequest)
	equal(t, valueOf(kv.KeySpace, key), int64(1))
	equal(t, []int{p.count("Kv/AddOnNumber"), p.count("Kv/Describe")}, []int{1, 3})

	keys := kv.Collection(t.Name())
	p.inject(executeCall, loseResponse)
	fails(t, errorOf(keys.Put(ctx, key, 1, WithTTL(time.Hour))), codeConnectionLost, ErrOutcomeUnknown)
	equal(t, valueOf(keys.KeySpace, key), int64(1))
}

func TestALostGrantIsRepeatedOnlyIfTheNodeChoosesItsID(t *testing.T) {
	p := newProxy(t, sharedRing(t))
	collections := pb.NewCollectionsClient(p.client(t).Conn())
	p.inject("Collections/Grant", loseResponse, nil, loseResponse)
	must(collections.Grant(ctx, &pb.GrantRequest{Collection: t.Name(), TtlSeconds: 60}))
	_, err := collections.Grant(ctx, &pb.GrantRequest{Collection: t.Name(), TtlSeconds: 60, Lease: 7})
	fails(t, err, codeConnectionLost, ErrOutcomeUnknown)
}

func TestACommitThatNoNodeConfirmsStaysUnknown(t *testing.T) {
	p, prefix := newProxy(t, sharedRing(t)), t.Name()
	asking, cancel := context.WithCancel(ctx)
	p.inject(commitCall, loseResponse, loseRequest, func(func()) bool {
		cancel()
		return false
	})
	fails(t, transfer(asking, p.client(t).KeySpace, prefix+"a", prefix+"b"), "", ErrOutcomeUnknown, context.Canceled)
	equal(t, valueOf(sharedClient(t).KeySpace, prefix+"b"), int64(1))
}

func TestCancellationAtAnyPointReportsATrueOutcomeAndLeavesNoLock(t *testing.T) {
	kv, p := sharedClient(t), t.Name()
	keys := kv.Collection(p)
	for name, call := range map[string]func(context.Context, string) error{
		"add":      func(c context.Context, key string) error { return errorOf(kv.Add(c, key, 1)) },
		"commit":   func(c context.Context, key string) error { return errorOf(kv.Commit(c, OpAdd(key, 1), OpAdd(p, 1))) },
		"transfer": func(c context.Context, key string) error { return transfer(c, kv.KeySpace, key+"source", key) },
		"lock": func(c context.Context, key string) error {
			lock, err := keys.Lock(c, key, time.Hour)
			if err == nil {
				must(kv.Add(ctx, key, 1))
				ok(lock.Unlock(ctx))
			}
			return err
		},
	} {
		// The delay grows until the call succeeds a few times, so that it is cut at every stage on any machine.
		outcomes := map[string]error{}
		for delay, successes := time.Duration(0), 0; successes < 5; delay += delay/10 + 20*time.Microsecond {
			key := fmt.Sprint(p, name, delay)
			cancelled, cancel := context.WithCancel(ctx)
			if time.AfterFunc(delay, cancel); delay == 0 {
				cancel()
			}
			if outcomes[key] = call(cancelled, key); outcomes[key] == nil {
				successes++
			} else {
				fails(t, outcomes[key], "", context.Canceled)
			}
		}
		fails(t, outcomes[p+name+"0s"], "", ErrNotApplied)
		for key, outcome := range outcomes {
			entry, _ := kv.Entry(ctx, key)
			if !errors.Is(outcome, ErrOutcomeUnknown) && (entry.Value == int64(1)) != (outcome == nil) {
				t.Fatalf("%s is %v after %v", key, entry.Value, outcome)
			}
		}
	}
	until(t, "no lock is left", func() bool { return len(listed(keys, Query{})) == 0 })
}

func TestCallsGoToTheLeaderOfTheirKey(t *testing.T) {
	r := ownRing(t, 3, eachNodeLeads)
	kv := connect(t, Config{Endpoints: r.addresses[0]})
	routes := awaitRoutes(t, kv, 3)
	for i := 0; i < 100; i++ {
		key := fmt.Sprint("key", i)
		located := must(pb.NewClusterClient(kv.Conn()).Locate(ctx, &pb.LocateRequest{Key: key}))
		equal(t, routes.partitionOf(key), int(located.GetPartition()))
	}
	for _, op := range []Op{OpPut("k", 1), OpPut("k", 1, WithTTL(time.Hour)), OpAdd("k", 1, KeepTTL()), OpDelete("k")} {
		equal(t, routingKey(&pb.ExecuteRequest{Operations: must(plainOps([]Op{OpGet("other"), op}))}), "k")
		commit := &pb.CommitRequest{Operations: must(plainOps([]Op{OpGet("other"), op}))}
		equal(t, routingKey(commit), "k")
		commit.Collection = "c"
		equal(t, routingKey(commit), "c")
	}
	equal(t, routingKey(&pb.PointRequest{Decider: &pb.PointRequest_Key{Key: "k"}}), "k")
	equal(t, routingKey(&pb.PointRequest{Decider: &pb.PointRequest_Collection{Collection: "c"}}), "c")
	until(t, "calls go to several nodes", func() bool {
		kv.transport.refreshIfDue()
		called := map[*node]bool{}
		for i := 0; i < 100; i++ {
			called[kv.transport.pool.first(routingKey(&pb.PutRequest{Key: fmt.Sprint("key", i)}))] = true
		}
		return len(called) > 1
	})
}

func TestReadersTakeTurnsAtReadsOnly(t *testing.T) {
	a, b, leader := &node{}, &node{}, &node{}
	view := &pb.LeadersResponse{ReplicationFactor: 3, Nodes: []string{"l"}, Leaders: []uint32{0}, Readers: []string{"a", "b"}}
	via := &transport{pool: &pool{routes: newRoutes(view, map[string]*node{"a": a, "b": b, "l": leader})}}
	calls := map[*node]int{}
	for i := 0; i < 2*readsPerTurn; i++ {
		calls[via.firstFor(&call{request: &pb.GetRequest{}, key: "k", effect: read})]++
		calls[via.firstFor(&call{request: &pb.PutRequest{}, key: "k"})]++
	}
	equal(t, []int{calls[a], calls[b], calls[leader]}, []int{readsPerTurn, readsPerTurn, 2 * readsPerTurn})
}

func TestACommitGoesToTheLeaderOfItsLeastWrittenKey(t *testing.T) {
	log, p := &txLog{transport: sharedClient(t).transport}, t.Name()
	must(log.prepare(ctx, []Op{OpGet(p + "read")}, false))
	equal(t, log.keyFor(nil), p+"read")
	must(log.prepare(ctx, []Op{OpGet(p + "other"), OpPut(p+"first", 1)}, false))
	must(log.prepare(ctx, []Op{OpPut(p+"second", 1)}, false))
	equal(t, log.keyFor(nil), p+"first")
	must(log.prepare(ctx, []Op{OpPut(p+"early", 1)}, false))
	equal(t, log.keyFor(nil), p+"early")
	equal(t, log.keyFor(must(plainOps([]Op{OpGet("next")}))), "next")
	equal(t, log.keyFor(must(plainOps([]Op{OpGet("a"), OpPut("c", 1), OpPut("b", 1)}))), "b")
}

func awaitRoutes(t testing.TB, kv *Client, members int) (r *routes) {
	until(t, "the client knows all members and leaders", func() bool {
		kv.transport.refreshIfDue()
		_, _, r = kv.transport.pool.state()
		return r != nil && len(r.members) == members && r.leaders != nil && !contains(r.leaders, nil)
	})
	return r
}

func TestAWatchOfPlainKeysOutlivesItsNodeAndALostQuorumIsReported(t *testing.T) {
	t.Parallel()
	r := ownRing(t, 3)
	// Its only endpoint dies, so it must use the members that it has discovered.
	kv := connect(t, Config{Endpoints: r.addresses[0]})
	awaitRoutes(t, kv, 3)
	plain := must(kv.Watch(within(t, 2*patience), Query{Prefix: "end"}))
	r.kill(0)
	ok(transfer(within(t, patience), kv.KeySpace, "a", "b"))
	must(kv.Put(ctx, "end", 1))
	awaitEvent(plain, "end=1")

	// Without a quorum, a write is refused in time to say so.
	r.kill(1)
	until(t, "the last node is not ready", func() bool { return errorOf(r.run("healthcheck", "--endpoint", r.addresses[2])) != nil })
	fails(t, errorOf(kv.Put(within(t, 6*time.Second), "late", 1)), "", ErrNotApplied, ErrUnavailable)
	fails(t, kv.Get(within(t, time.Second), "a", new(int)), "", ErrNotApplied, ErrUnavailable, context.DeadlineExceeded)
}

func TestASilentNodeIsLeftByEverythingButASentWrite(t *testing.T) {
	t.Parallel()
	r := ownRing(t, 3)
	// Each client is to notice the silence by itself. The lock's holder has a node that stays.
	atFirstNode := func() *Client {
		kv := connect(t, Config{Endpoints: r.endpoints(), DisableRouting: true})
		kv.transport.pool.preferred = kv.transport.pool.nodes[0]
		must(kv.Put(ctx, "connected", 1))
		return kv
	}
	other := connect(t, Config{Endpoints: r.addresses[1], DisableRouting: true}).Collection("c")
	held := must(other.Lock(ctx, "job", time.Hour))
	w := must(atFirstNode().Collection("c").Watch(within(t, 2*patience), Query{Prefix: "k"}))
	must(other.Put(ctx, "k1", 1))
	waiter, acquired := atFirstNode().Collection("c"), make(chan error, 1)
	go func() { acquired <- errorOf(waiter.Lock(ctx, "job", time.Hour)) }()
	until(t, "the waiter is queued", func() bool { return len(listed(other, Query{Prefix: "job/"})) == 2 })
	lease := must(atFirstNode().Collection("c").Lease(ctx, 15*time.Second))
	reader, committer, writer := atFirstNode(), atFirstNode(), atFirstNode()

	ok(r.nodes[0].Process.Signal(syscall.SIGSTOP))
	var status syscall.WaitStatus
	must(syscall.Wait4(r.nodes[0].Process.Pid, &status, syscall.WUNTRACED, nil))
	written := make(chan error, 1)
	go func() { written <- errorOf(writer.Add(ctx, "written", 1)) }()
	concurrently(2, func(i int) {
		if i == 0 {
			must(reader.Entry(ctx, "connected"))
		} else {
			must(committer.Commit(ctx, OpAdd("committed", 1), OpAdd("too", 1)))
		}
	})
	must(atFirstNode().Collection("c").Put(ctx, "k2", 2))
	equal(t, awaitEvent(w, "k2"), []string{"k1=1", "k2=2"})
	ok(held.Unlock(ctx))
	ok(<-acquired)
	awaitRenewal(t, lease)

	// The node now gets the abandoned commit, and the write whose client has waited.
	ok(r.nodes[0].Process.Signal(syscall.SIGCONT))
	if err := <-written; !errors.Is(err, ErrOutcomeUnknown) {
		ok(err)
		equal(t, valueOf(reader.KeySpace, "written"), int64(1))
	}
	r.awaitComplete(t)
	equal(t, valueOf(reader.KeySpace, "committed"), int64(1))
}

func TestEverythingWorksAtARoundTripOf600Milliseconds(t *testing.T) {
	t.Parallel()
	r := securedRing(t, 1)
	must(r.run("user", "grant", "app", "--collection", "bank/c", "--write", ""))
	endpoint := newSlowLink(t, r, 300*time.Millisecond)
	kv := connect(t, Config{Endpoints: endpoint, TokenFile: r.path("app.credential"), DisableRouting: true})
	must(kv.Put(ctx, "bank/a", 1))
	keys := kv.Collection("bank/c")
	lock := must(keys.Lock(ctx, "job", 15*time.Second))
	w := must(keys.Watch(within(t, patience), Query{Prefix: "k"}))
	ok(transfer(ctx, kv.KeySpace, "bank/a", "bank/b"))
	must(keys.Put(ctx, "k", 1))
	awaitEvent(w, "k=1")
	awaitRenewal(t, lock.Lease())
	ok(lock.Unlock(ctx))
}

func awaitRenewal(t *testing.T, lease *Lease) {
	remaining := lease.Remaining()
	until(t, "the lease is renewed", func() bool {
		before := remaining
		remaining = lease.Remaining()
		return remaining > before
	})
}

func TestARecreatedRingEndsWatchesAndLocks(t *testing.T) {
	t.Parallel()
	r := ownRing(t, 1)
	kv := connect(t, Config{Endpoints: r.endpoints()})
	watches := []*Watch{
		must(kv.Watch(within(t, patience), Query{})),
		must(kv.Collection("c").Watch(within(t, patience), Query{})),
	}
	lock := must(kv.Lock(ctx, "job", time.Hour))
	lease := must(kv.Collection("c").Lease(ctx, 2*time.Second))
	r.kill(0)
	fails(t, errorOf(kv.Put(within(t, 100*time.Millisecond), "k", 1)), "", context.DeadlineExceeded)
	fails(t, errorOf(kv.Put(within(t, 100*time.Millisecond), "k", 1)), "", ErrNotApplied, ErrUnavailable)
	until(t, "the lease counts as lost", func() bool { return lease.Context().Err() != nil })
	r.startAll(t)
	for _, w := range watches {
		fails(t, errorOf(w.Next()), codeCompacted, ErrHistoryGone)
	}
	until(t, "the lock counts as lost", func() bool { return lock.Context().Err() != nil })
}
