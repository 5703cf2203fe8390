package kvnode

// Commits under faults, and the choice of their points.

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	commitCall  = "Transactions/Commit"
	pointCall   = "Transactions/Point"
	executeCall = "Transactions/Execute"
)

// increment adds 1 to a key that may be missing.
func increment(tx *Tx, key string) error {
	var n int
	err := tx.GetMany(map[string]any{key: &n})
	tx.Put(key, n+1)
	return err
}

// counter is one way to commit. Each call of add must add 1 to the key in all of its key spaces.
type counter struct {
	key    string
	spaces []KeySpace
	add    func() error
}

func (c counter) is(t *testing.T, want int) {
	t.Helper()
	for _, keys := range c.spaces {
		var n int
		ok(keys.GetMany(ctx, map[string]any{c.key: &n}))
		equal(t, n, want)
	}
}

// forEachKindOfCommit runs a test with a proxy of its own.
func forEachKindOfCommit(t *testing.T, r *ring, test func(t *testing.T, p *proxy, c counter)) {
	for _, kind := range []string{"plain function", "plain operations", "collection function", "collection operations", "mixed"} {
		t.Run(kind, func(t *testing.T) {
			p, key := newProxy(t, r), t.Name()
			kv := p.client(t)
			keys, items := kv.KeySpace, kv.Collection(key).KeySpace
			if strings.HasPrefix(kind, "collection") {
				keys = items
			}
			c := counter{key, []KeySpace{keys}, func() error {
				return keys.Transact(ctx, func(tx *Tx) error {
					if kind == "mixed" {
						ok(increment(tx.Collection(key), key))
					}
					return increment(tx, key)
				})
			}}
			if strings.HasSuffix(kind, "operations") {
				c.add = func() error { return errorOf(keys.Commit(ctx, OpAdd(key, 1))) }
			} else if kind == "mixed" {
				c.spaces = append(c.spaces, items)
			}
			test(t, p, c)
		})
	}
}

func TestALostOrRepeatedCommitIsAppliedExactlyOnce(t *testing.T) {
	forEachKindOfCommit(t, sharedRing(t), func(t *testing.T, p *proxy, c counter) {
		late := make(chan func(), 1)
		delay := func(forward func()) bool {
			late <- forward
			return false
		}
		double := func(forward func()) bool {
			forward()
			forward()
			return true
		}
		for i, faults := range [][]fault{
			{loseResponse, nil}, {loseRequest, nil}, {loseResponse, loseResponse, nil}, {loseRequest, loseResponse, nil},
			{delay, nil}, {double},
		} {
			p.inject(commitCall, faults...)
			ok(c.add())
			equal(t, p.count(commitCall), len(faults))
			first, last := request(p, commitCall, 0, &pb.CommitRequest{}), request(p, commitCall, len(faults)-1, &pb.CommitRequest{})
			equal(t, proto.Equal(first, last), true)
			if len(late) > 0 {
				(<-late)()
			}
			c.is(t, i+1)
		}
	})
}

func TestAnErrorStatusIsNoVerdictOnACommit(t *testing.T) {
	conflict := nodeError(codes.Aborted, codeTransactionConflict, "not_done")
	forEachKindOfCommit(t, sharedRing(t), func(t *testing.T, p *proxy, c counter) {
		p.inject(commitCall)
		p.answer(commitCall, conflict)
		fails(t, c.add(), codeTransactionConflict, ErrNotApplied)
		equal(t, p.count(commitCall), 1)

		p.inject(commitCall, loseResponse)
		p.answer(commitCall, nil, conflict, nodeError(codes.PermissionDenied, "KV-ACC-001", "not_done"),
			nodeError(codes.FailedPrecondition, codeUpgradeUnfinished, "not_done"))
		ok(c.add())
		equal(t, p.count(commitCall), 5)
		c.is(t, 1)

		p.inject(commitCall, loseResponse)
		p.answer(commitCall, nil, conflict, nodeError(codes.Unknown, codeCommitUnknown, "unknown"))
		fails(t, c.add(), codeCommitUnknown, ErrOutcomeUnknown)
		equal(t, []int{p.count(commitCall), len(c.spaces[0].transport.points.entries)}, []int{3, 0})
		c.is(t, 2)
	})
}

func TestTheGeneratedClientRepeatsALostPointAndALostCommit(t *testing.T) {
	p := newProxy(t, sharedRing(t))
	kv, key := p.client(t), t.Name()
	transactions := pb.NewTransactionsClient(kv.Conn())
	p.inject(pointCall, loseResponse)
	p.inject(commitCall, loseResponse)
	point := must(transactions.Point(ctx, &pb.PointRequest{Decider: &pb.PointRequest_Key{Key: key}}))
	commit := &pb.CommitRequest{CommitId: must(newCommitID()), Point: point.Point, Operations: must(plainOps([]Op{OpAdd(key, 1)}))}
	equal(t, must(transactions.Commit(ctx, commit)).Committed, true)
	equal(t, []any{p.count(pointCall), p.count(commitCall), valueOf(kv.KeySpace, key)}, []any{2, 2, int64(1)})
}

func TestOnlyTheFirstCommitAndLargeOnesAskForAPoint(t *testing.T) {
	p := newProxy(t, sharedRing(t))
	kv, key := p.client(t), t.Name()
	ok(transfer(ctx, kv.KeySpace, key+"a", key+"b"))
	equal(t, []int{p.count(pointCall), len(request(p, commitCall, 0, &pb.CommitRequest{}).Point)}, []int{0, 0})
	for _, keys := range []KeySpace{kv.KeySpace, kv.Collection(key).KeySpace} {
		p.inject(pointCall)
		must(keys.Commit(ctx, OpAdd(key, 1)))
		must(keys.Commit(ctx, OpAdd(key, 1)))
		equal(t, p.count(pointCall), 1)
		must(keys.Commit(ctx, OpPut(key, make([]byte, largeCommitBytes))))
		equal(t, request(p, pointCall, 1, &pb.PointRequest{}).CommitBytes > largeCommitBytes, true)
	}
}

func TestTheCacheOfPointsIsBoundedAndForgetsOldOnes(t *testing.T) {
	var cache pointCache
	for i := 1; i <= 2*cachedPointsMax; i++ {
		cache.put(pointKey{partition: i}, point{freshUntil: time.Now().Add(time.Hour)})
	}
	_, hasLast := cache.get(pointKey{partition: 2 * cachedPointsMax})
	cache.put(pointKey{}, point{freshUntil: time.Now()})
	_, hasOld := cache.get(pointKey{})
	equal(t, []any{len(cache.entries), hasLast, hasOld}, []any{cachedPointsMax, true, false})
}

// keepBusy commits in a collection until the test ends. A plain key with its name is in the same partition.
func keepBusy(t *testing.T, kv *Client, name string) *atomic.Int64 {
	commits, stop, stopped := &atomic.Int64{}, make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for ; !isClosed(stop); time.Sleep(20 * time.Millisecond) {
			// The short retention may leave an outcome unknown on a busy machine.
			if errorOf(kv.Collection(name).Commit(ctx, OpAdd("busy", 1))) == nil {
				commits.Add(1)
			}
		}
	}()
	t.Cleanup(func() {
		close(stop)
		<-stopped
	})
	return commits
}

func TestTheRetentionOfCommitIDsLimitsNeitherAFunctionNorADelay(t *testing.T) {
	t.Parallel()
	const retention = 1500 * time.Millisecond
	r := ownRing(t, 1, fmt.Sprint("WIRE_TEST_COMMIT_RETENTION_MS=", retention.Milliseconds()))
	direct := connect(t, Config{Endpoints: r.endpoints()})

	t.Run("a slow function commits", func(t *testing.T) {
		commits := keepBusy(t, direct, "slow")
		bodies := []func(*Tx) error{
			func(tx *Tx) error { return increment(tx, "slow") },
			func(tx *Tx) error { return increment(tx.Collection("slow"), "alone") },
			func(tx *Tx) error {
				ok(increment(tx, "mixed"))
				return increment(tx.Collection("slow"), "mixed")
			},
		}
		runs, errs := make([]int, len(bodies)), make([]error, len(bodies))
		concurrently(len(bodies), func(i int) {
			errs[i] = direct.Transact(ctx, func(tx *Tx) error {
				runs[i]++
				defer time.Sleep(3 * retention)
				return bodies[i](tx)
			})
		})
		equal(t, []any{errs, runs, commits.Load() > 3}, []any{make([]error, 3), []int{1, 1, 1}, true})
		equal(t, []any{valueOf(direct.KeySpace, "slow"), valueOf(direct.KeySpace, "mixed")}, []any{int64(1), int64(1)})
	})

	forgotten := 0
	forEachKindOfCommit(t, r, func(t *testing.T, p *proxy, c counter) {
		keepBusy(t, direct, c.key)
		p.inject(commitCall, func(forward func()) bool {
			forward()
			time.Sleep(3 * retention)
			forward()
			return true
		})
		// The ring has forgotten the ID, and must not take the repetition for a new commit or for a conflict.
		if err := c.add(); err != nil {
			fails(t, err, codeCommitUnknown, ErrOutcomeUnknown)
			forgotten++
		}
		c.is(t, 1)
	})
	equal(t, forgotten > 0, true)
}
