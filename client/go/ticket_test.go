package kvnode

// Writes and commits behind a proxy that passes no stream, and repeats requests.

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func repeat(forward func()) bool {
	forward()
	forward()
	return true
}

func forwardOnce(forward func()) bool {
	forward()
	return true
}

func withoutStreams(t *testing.T) *proxy {
	p := newProxy(t, sharedRing(t))
	p.refusesStreams.Store(true)
	return p
}

func TestNoSingleWriteIsAppliedTwiceOrDeniedByItsOwnRepetition(t *testing.T) {
	p, key := withoutStreams(t), t.Name()
	kv := p.client(t)
	keys := kv.Collection(key)
	for _, c := range []struct {
		method string
		write  func() error
		in     KeySpace
		want   int64
	}{
		{"Kv/Put", func() error { return errorOf(kv.Put(ctx, key, 1, IfAbsent())) }, kv.KeySpace, 1},
		{"Kv/AddOnNumber", func() error { return errorOf(kv.Add(ctx, key, 1)) }, kv.KeySpace, 2},
		{"Kv/AddOnNumberFor", func() error { return errorOf(kv.Add(ctx, key, 1, WithTTL(time.Hour))) }, kv.KeySpace, 3},
		{"Kv/TestAndSet", func() error { return errorOf(kv.CompareAndSwap(ctx, key, 3, 4)) }, kv.KeySpace, 4},
		{"Kv/Batch", func() error { return errorOf(kv.Batch(ctx, OpAdd(key, 1))) }, kv.KeySpace, 5},
		{executeCall, func() error { return errorOf(keys.Add(ctx, key, 1, WithTTL(time.Hour))) }, keys.KeySpace, 1},
	} {
		p.inject(c.method, repeat)
		fails(t, c.write(), codeCommitUnknown, ErrOutcomeUnknown)
		equal(t, valueOf(c.in, key), c.want)
	}
}

func TestARefusedSingleWriteKeepsItsTicketUntilANodeHasUsedIt(t *testing.T) {
	p, key := withoutStreams(t), t.Name()
	kv, noQuorum := p.client(t), nodeError(codes.Unavailable, codeNoQuorum, "not_done")
	p.inject("Kv/AddOnNumber")
	p.answer("Kv/AddOnNumber", noQuorum, noQuorum)
	equal(t, must(kv.Add(ctx, key, 1)).Value, int64(1))

	p.inject("Kv/AddOnNumber", forwardOnce)
	p.answer("Kv/AddOnNumber", noQuorum)
	fails(t, errorOf(kv.Add(ctx, key, 1)), codeCommitUnknown, ErrOutcomeUnknown)
	equal(t, valueOf(kv.KeySpace, key), int64(2))

	// The response that has used the ticket holds for the earlier sendings too.
	p.inject("Kv/Put")
	p.answer("Kv/Put", noQuorum)
	fails(t, errorOf(kv.Put(ctx, key, 1, IfAbsent())), codeKeyExists, ErrNotApplied)
}

func TestAWriteWithATicketDoesNotMoveToAStream(t *testing.T) {
	p, key, path := withoutStreams(t), t.Name(), filepath.Join(t.TempDir(), "token")
	ok(os.WriteFile(path, []byte("the-old-token"), 0o600))
	kv := connect(t, Config{Endpoints: p.Addr().String(), DisableRouting: true, TokenFile: path})
	// The proxy's repetition is refused, because the token has just been replaced.
	p.inject("Kv/AddOnNumber", func(forward func()) bool {
		forward()
		ok(os.WriteFile(path, []byte("the-new-token"), 0o600))
		p.refusesStreams.Store(false)
		c := kv.transport.pool.nodes[0].combiner
		c.mutex.Lock()
		defer c.mutex.Unlock()
		c.singlyUntil = time.Time{}
		return true
	})
	p.answer("Kv/AddOnNumber", nodeError(codes.Unauthenticated, codeUnauthenticated, "not_done"))
	fails(t, errorOf(kv.Add(ctx, key, 1)), codeCommitUnknown, ErrOutcomeUnknown)
	equal(t, valueOf(kv.KeySpace, key), int64(1))
}

func TestALoginThatEndsBeforeARepetitionLeavesTheOutcomeUnknown(t *testing.T) {
	p, refusal := withoutStreams(t), nodeError(codes.Unauthenticated, codeUnauthenticated, "not_done")
	kv := p.client(t)
	p.inject("Kv/AddOnNumber", forwardOnce)
	p.answer("Kv/AddOnNumber", refusal)
	fails(t, errorOf(kv.Add(ctx, t.Name(), 1)), codeTimedOut, ErrOutcomeUnknown)
	p.inject("Transactions/Point")
	p.answer("Transactions/Point", refusal)
	fails(t, errorOf(kv.Add(ctx, t.Name(), 1)), codeUnauthenticated, ErrAccessDenied)
}

func TestAProxyThatRefusesPointsPassesWrites(t *testing.T) {
	p := withoutStreams(t)
	kv := p.client(t)
	for i, code := range []codes.Code{codes.PermissionDenied, codes.Unimplemented} {
		p.inject(pointCall)
		p.answer(pointCall, status.Error(code, "not listed"))
		equal(t, []any{must(kv.Add(ctx, t.Name(), 1)).Value, p.count(pointCall)}, []any{int64(i + 1), 1})
	}
}

func TestAnOutageAfterARepetitionIsNeverReportedAsNotApplied(t *testing.T) {
	t.Parallel()
	p, key, outage := withoutStreams(t), t.Name(), make([]error, 1000)
	kv := p.client(t)
	for i := range outage {
		outage[i] = nodeError(codes.Unavailable, codeNoQuorum, "not_done")
	}
	must(kv.Commit(ctx, OpPut(key, 0)))
	p.inject("Kv/AddOnNumber", forwardOnce)
	p.answer("Kv/AddOnNumber", outage...)
	fails(t, errorOf(kv.Add(within(t, 3*time.Second), key, 1)), codeTimedOut, ErrOutcomeUnknown)
	p.inject(commitCall, forwardOnce)
	p.answer(commitCall, outage...)
	fails(t, errorOf(kv.Commit(within(t, 3*time.Second), OpAdd(key, 1))), codeTimedOut, ErrOutcomeUnknown)
	equal(t, valueOf(kv.KeySpace, key), int64(2))
}
