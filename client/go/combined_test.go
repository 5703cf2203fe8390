package kvnode

// The stream of calls against real nodes.

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// everyCall has the calls on single plain keys. Each gets a key of its own, and returns what it has learnt.
func everyCall(kv *Client) []func(key string) (any, error) {
	stub := pb.NewKvClient(kv.Conn())
	// Versions differ between keys.
	versioned := func(version uint64, err error) (any, error) { return version > 0, err }
	sum := func(e Entry, err error) (any, error) { return []any{e.Value, e.Version > 0}, err }
	patch := func(path string) []any { return []any{map[string]any{"op": "remove", "path": path}} }
	return []func(string) (any, error){
		func(key string) (value any, err error) {
			err = kv.Get(ctx, key, &value)
			return value, err
		},
		func(key string) (any, error) {
			stale, err := kv.GetStale(ctx, key, AnyAge)
			return stale.Key == key, err
		},
		func(key string) (any, error) { return versioned(kv.Put(ctx, key, "new")) },
		func(key string) (any, error) { return versioned(kv.Put(ctx, key, "new", IfAbsent())) },
		func(key string) (any, error) { return versioned(kv.Put(ctx, key, "new", IfVersion(1<<40))) },
		func(key string) (any, error) { return versioned(kv.Put(ctx, key, "new", WithTTL(time.Hour))) },
		func(key string) (any, error) { return versioned(kv.Put(ctx, key, "new", KeepTTL())) },
		func(key string) (any, error) { return versioned(kv.Put(ctx, key, Encoded("\xff"))) },
		func(key string) (any, error) { return kv.Delete(ctx, key) },
		func(key string) (any, error) { return kv.Delete(ctx, key, IfVersion(1<<40)) },
		func(key string) (any, error) { return versioned(kv.CompareAndSwap(ctx, key, 5, 6)) },
		func(key string) (any, error) { return versioned(kv.CompareAndSwap(ctx, key, 5, 6, KeepTTL())) },
		func(key string) (any, error) { return sum(kv.Add(ctx, key, 2)) },
		func(key string) (any, error) { return sum(kv.Add(ctx, key, 2, KeepTTL())) },
		func(key string) (any, error) { return versioned(kv.Patch(ctx, key, map[string]any{"b": 2})) },
		func(key string) (any, error) { return versioned(kv.Patch(ctx, key, patch("/a"), KeepTTL())) },
		func(key string) (any, error) { return versioned(kv.Patch(ctx, key, patch("/missing"))) },
		func(key string) (any, error) { return versioned(kv.SetTTL(ctx, key, time.Hour)) },
		func(key string) (any, error) { return versioned(kv.RemoveTTL(ctx, key)) },
		func(key string) (any, error) {
			response, err := stub.AddDelOnList(ctx, &pb.AddDelOnListRequest{Key: key, Add: []*pb.Value{nestedValue(1)}})
			return versioned(response.GetVersion(), err)
		},
		func(key string) (any, error) {
			write := &pb.KeepTtlRequest_Put{Put: &pb.PutRequest{Key: key, Value: nestedValue(depthMax)}}
			response, err := stub.KeepTtl(ctx, &pb.KeepTtlRequest{Write: write})
			return versioned(response.GetVersion(), err)
		},
		func(string) (any, error) { return stub.KeepTtl(ctx, &pb.KeepTtlRequest{}) },
	}
}

func TestCombinedCallsHaveTheResultsAndErrorsOfSingleCalls(t *testing.T) {
	endpoint, direct := sharedRing(t).addresses[0], sharedClient(t)
	kv := newGatherer(t, Config{Endpoints: endpoint})
	versions := regexp.MustCompile(`(version[ :]*)\d+`)
	observe := func(kv *Client, prefix string, run func(calls []func() error)) (seen []string) {
		var calls []func() error
		for _, initial := range []any{nil, 5, "text", map[string]any{"a": 1}} {
			for _, call := range everyCall(kv) {
				call, i, key := call, len(seen), fmt.Sprint(prefix, len(seen))
				if seen = append(seen, ""); initial != nil {
					must(direct.Put(ctx, key, initial, WithTTL(time.Hour)))
				}
				calls = append(calls, func() error {
					result, err := call(key)
					if e := (*Error)(nil); errors.As(err, &e) {
						result = []any{e, e.Facts, e.kind, e.isUnknown, e.isTransient}
					}
					after, _ := direct.Entry(ctx, key)
					text := strings.ReplaceAll(fmt.Sprint(result, after.Value, after.TTL > 0), prefix, "")
					seen[i] = versions.ReplaceAllString(text, "$1")
					return nil
				})
			}
		}
		run(calls)
		return seen
	}
	combined := observe(kv.Client, t.Name()+"/combined/", func(calls []func() error) { allSucceed(kv.together(calls...)) })
	singly := connect(t, Config{Endpoints: endpoint, DisableCombining: true})
	single := observe(singly, t.Name()+"/one by one/", func(calls []func() error) {
		for _, call := range calls {
			ok(call())
		}
	})
	for i := range single {
		equal(t, combined[i], single[i])
	}
}

func TestConcurrentCallsAreCombinedUnlessAProxyRefusesThat(t *testing.T) {
	const goroutines, additions = 64, 10
	for _, isRefused := range []bool{false, true} {
		p, key := newProxy(t, sharedRing(t)), fmt.Sprint(t.Name(), isRefused)
		p.refusesStreams.Store(isRefused)
		kv := p.client(t)
		concurrently(goroutines, func(int) {
			for i := 0; i < additions; i++ {
				must(kv.Add(ctx, key, 1))
			}
		})
		equal(t, valueOf(kv.KeySpace, key), int64(goroutines*additions))
		equal(t, []any{p.count("Kv/AddOnNumber"), p.singles.Load() >= goroutines*additions}, []any{goroutines * additions, isRefused})
		equal(t, p.streams.Load(), int64(1))
	}
}

func TestLargeValuesAreReadAmidSmallOnes(t *testing.T) {
	kv := newGatherer(t, Config{Endpoints: sharedRing(t).addresses[0]})
	var writes, reads []func() error
	for _, size := range []int{1, 1 << 20, 4000, 4000, 5000, 100_000, 0} {
		key, value := fmt.Sprint(t.Name(), size), strings.Repeat("v", size)
		writes = append(writes, kv.put(ctx, key, value))
		reads = append(reads, func() error {
			var read string
			if err := kv.Get(ctx, key, &read); err != nil || read != value {
				return fmt.Errorf("%s has %d bytes: %v", key, len(read), err)
			}
			return nil
		})
	}
	concurrently(len(writes), func(i int) { ok(writes[i]()) })
	equal(t, len(kv.transport.points.entries), 0)
	allSucceed(kv.together(reads...))
}

func TestAFullRequestIsAcceptedByANodeWithASmallLimitOnValues(t *testing.T) {
	t.Parallel()
	kv := newGatherer(t, Config{Endpoints: ownRing(t, 1, "KVNODE_VALUE_BYTES_MAX=1KiB").endpoints()})
	outcomes := kv.together(append(kv.puts(1, make([]byte, 2000)), kv.puts(70, make([]byte, 1000))...)...)
	err := <-outcomes[0]
	fails(t, err, "", ErrNotApplied)
	equal(t, err, kv.puts(1, make([]byte, 2000))[0]())
	allSucceed(outcomes[1:])
	fails(t, kv.puts(1, make([]byte, 1<<20))[0](), err.(*Error).Code, ErrNotApplied)
}

func TestABadOrForbiddenCallFailsNoOther(t *testing.T) {
	t.Parallel()
	r := securedRing(t, 1)
	kv := newGatherer(t, Config{Endpoints: r.endpoints(), TokenFile: r.path("app.credential")})
	tooDeep := func(method string, request proto.Message) func() error {
		return func() error { return kv.Conn().Invoke(ctx, "/kvnode.v1."+method, request, &pb.PutResponse{}) }
	}
	value := nestedValue(40)
	put, patch := &pb.PutRequest{Value: value}, &pb.PatchRequest{Format: &pb.PatchRequest_MergePatch{MergePatch: value}}
	bad := []func() error{
		kv.put(ctx, "other/key", 1),
		kv.put(ctx, "bank/\xff", 1),
		kv.put(ctx, "bank/text", "\xff"),
		tooDeep("Kv/Put", put),
		tooDeep("Collections/PutFor", &pb.PutForRequest{Put: put}),
		tooDeep("Kv/TestAndSet", &pb.TestAndSetRequest{Old: value}),
		tooDeep("Kv/AddOnNumber", &pb.AddOnNumberRequest{By: value}),
		tooDeep("Kv/AddDelOnList", &pb.AddDelOnListRequest{Remove: []*pb.Value{value}}),
		tooDeep("Kv/KeepTtl", &pb.KeepTtlRequest{Write: &pb.KeepTtlRequest_Patch{Patch: patch}}),
	}
	outcomes := kv.together(append(bad, kv.put(ctx, "bank/a", 1), kv.put(ctx, "bank/b", 1))...)
	for i, call := range bad {
		err := <-outcomes[i]
		fails(t, err, "", ErrNotApplied)
		equal(t, err, call())
	}
	allSucceed(outcomes[len(bad):])
	fails(t, bad[0](), "", ErrAccessDenied)
	singly := connect(t, Config{Endpoints: r.endpoints(), TokenFile: r.path("app.credential"), DisableCombining: true})
	equal(t, errorOf(singly.Put(ctx, "other/key", 1)), bad[0]())
	must(singly.Put(ctx, "bank/c", 1))
	equal(t, kv.pausedFor() > 0, false)
}

func TestALockedKeyOrAPartitionWithoutAQuorumDelaysNoOtherCall(t *testing.T) {
	t.Parallel()
	// Each partition is on one node, and the first node keeps waiting for the second.
	r := newRing(2)
	r.env = []string{"KVNODE_REPLICATION_FACTOR=1", "KVNODE_SUSPECT_AFTER=3s", "KVNODE_DEAD_AFTER=60s"}
	t.Cleanup(r.close)
	r.start(0)
	r.start(1)
	router, kv := connect(t, Config{Endpoints: r.addresses[0]}), newGatherer(t, Config{Endpoints: r.addresses[0]})
	// A lock lasts only until its commit gives up, which a slow test may miss.
	until(t, "a call overtakes both", func() bool {
		routes, keys, partitions := awaitRoutes(t, router, 2), map[string][]string{}, map[int]bool{}
		for i := 0; i < 100; i++ {
			if key := fmt.Sprint("key", i); !partitions[routes.partitionOf(key)] {
				partitions[routes.partitionOf(key)] = true
				keys[routes.leaderOf(key).host] = append(keys[routes.leaderOf(key).host], key)
			}
		}
		near, far := keys[r.addresses[0]], keys[r.addresses[1]]
		if len(near) < 3 || len(far) < 2 {
			return false
		}
		deciding, locked, free := near[0], near[1], near[2]
		commit := func() error { return errorOf(kv.Commit(ctx, OpPut(deciding, 1), OpPut(locked, 1), OpPut(far[0], 1))) }
		// This opens the sessions, without which a commit takes no lock.
		ok(commit())

		ok(r.nodes[1].Process.Signal(syscall.SIGSTOP))
		must(syscall.Wait4(r.nodes[1].Process.Pid, new(syscall.WaitStatus), syscall.WUNTRACED, nil))
		committed := inBackground(commit)
		time.Sleep(200 * time.Millisecond)
		outcomes := kv.together(kv.put(ctx, locked, 2), kv.put(ctx, far[1], 2), kv.put(ctx, free, 2))
		hasOvertaken := false
		select {
		case err := <-outcomes[2]:
			time.Sleep(200 * time.Millisecond)
			hasOvertaken = err == nil && len(outcomes[0])+len(outcomes[1]) == 0
		case <-time.After(2 * time.Second):
		}
		ok(r.nodes[1].Process.Signal(syscall.SIGCONT))
		for _, o := range []outcome{committed, outcomes[0], outcomes[1]} {
			hasOvertaken = <-o == nil && hasOvertaken
		}
		return hasOvertaken
	})
}

func TestWritesAreAppliedOnceWhileTheNodeEndsTheirStreams(t *testing.T) {
	t.Parallel()
	kv, key := newGatherer(t, Config{Endpoints: sharedRing(t).addresses[0]}), t.Name()
	first := kv.stream()
	var added, afterwards atomic.Int64
	concurrently(4, func(int) {
		for ; afterwards.Load() < 20; time.Sleep(20 * time.Millisecond) {
			must(kv.Add(ctx, key, 1))
			if added.Add(1); first.isEnding.Load() {
				afterwards.Add(1)
			}
		}
	})
	// Only a ticket needs a point.
	equal(t, []any{valueOf(kv.KeySpace, key), len(kv.transport.points.entries)}, []any{added.Load(), 0})
}

func TestConcurrentAdditionsHaveTrueOutcomesThroughCancellationsAndAKill(t *testing.T) {
	t.Parallel()
	const goroutines, additions = 48, 40
	r := ownRing(t, 3)
	kv := connect(t, Config{Endpoints: r.endpoints()})
	// All additions go to the leader of the shared log, so only its end interrupts any.
	victim := 0
	until(t, "one node leads all partitions", func() bool {
		leaders := awaitRoutes(t, kv, 3).leaders
		for _, leader := range leaders {
			if leader != leaders[0] {
				return false
			}
		}
		for i, address := range r.addresses {
			if address == leaders[0].host {
				victim = i
			}
		}
		return true
	})
	var outcomes [goroutines * additions]error
	var ended atomic.Int64
	concurrently(goroutines, func(g int) {
		for i := g * additions; i < (g+1)*additions; i++ {
			limited, cancel := context.WithCancel(ctx)
			if i%4 == 0 {
				time.AfterFunc(time.Microsecond<<(i/4%16), cancel)
			}
			outcomes[i] = errorOf(kv.Add(limited, fmt.Sprint(i), 1))
			if cancel(); ended.Add(1) == goroutines*additions/2 {
				r.kill(victim)
			}
		}
	})
	counts := map[string]int{}
	values := map[string]any{}
	ok(kv.List(ctx, Query{}, func(e Entry) error {
		values[e.Key] = e.Value
		return nil
	}))
	for i, err := range outcomes {
		switch value := values[fmt.Sprint(i)]; {
		case err == nil && value == int64(1):
			counts["applied"]++
		case errors.Is(err, ErrNotApplied) && value == nil:
			counts["not applied"]++
		case errors.Is(err, ErrOutcomeUnknown) && (value == nil || value == int64(1)):
			counts["unknown"]++
		default:
			t.Fatalf("%d is %v after %v", i, value, err)
		}
	}
	t.Log(counts)
	equal(t, counts["applied"] > 0 && counts["unknown"] > 0, true)
}
