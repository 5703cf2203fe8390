package kvnode

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// A larger call would delay those behind it.
	sharedCallBytesMax = 16 << 10
	// For how long after its start a write waits for an opening. A proxy that buffers requests never answers one.
	openingWaitMax = 2 * time.Second
	// For how long calls are sent singly after a node or a proxy did not know the stream, and after another refusal.
	singlyAfterUnsupported = time.Minute
	singlyAfterRefusal     = time.Second
	// A call is sent singly after so many streams have not taken it.
	streamsPerCallMax = 2
)

// combiner sends the attempts at one node on a stream of calls, and replaces that stream when it ends.
//
// Invariants:
//  1. A call is sent again, on a stream or singly, only if no stream has taken it.
//  2. Only a write waits for a stream to open, because it would need a ticket on its own.
type combiner struct {
	node *node
	// It lets other goroutines add their calls to a request. Tests replace it.
	yield atomic.Pointer[func()]

	mutex       sync.Mutex
	shared      *callStream
	singlyUntil time.Time
	// Whether the last opening got no answer. No write then waits for the next one.
	wasUnanswered bool
}

func newCombiner(n *node) *combiner {
	c, yield := &combiner{node: n}, runtime.Gosched
	c.yield.Store(&yield)
	return c
}

// call makes one attempt. Without isDone, the call has had no effect, and its caller must send it singly.
func (c *combiner) call(ctx context.Context, a attempt, response proto.Message) (failure *Error, isDone bool) {
	request, err := proto.Marshal(a.request)
	if err != nil {
		return unencodable(err), true
	}
	headers, _ := metadata.FromOutgoingContext(ctx)
	traceparent := ""
	if parents := headers.Get("traceparent"); len(parents) == 1 && utf8.ValidString(parents[0]) {
		traceparent = parents[0]
	}
	// Other metadata would apply to all calls of a stream.
	isShared := len(request) <= sharedCallBytesMax && (len(headers) == 0 || len(headers) == 1 && traceparent != "")
	if !isShared && !a.isWrite {
		return nil, false
	}
	for i := 0; i < streamsPerCallMax; i++ {
		call := &streamedCall{ctx: ctx, method: a.method, request: request, traceparent: traceparent}
		if failure, isDone = c.try(ctx, a, call, isShared); isDone && failure == nil {
			failure = call.decode(response)
		}
		if !call.isReturned {
			break
		}
	}
	return failure, isDone
}

// try offers a call to one stream.
func (c *combiner) try(ctx context.Context, a attempt, call *streamedCall, isShared bool) (failure *Error, isDone bool) {
	l, err := c.node.acquire()
	if err != nil {
		return c.node.cannotConnect(err), true
	}
	defer l.users.Done()
	s, mayWait := c.stream(ctx, l, a, isShared)
	if s == nil {
		return nil, false
	}
	if !isShared {
		defer s.retire()
	}
	if err := c.node.confirm(ctx, l, a); err != nil {
		return c.node.cannotOpen(l, err), true
	}
	if a.isWrite && mayWait {
		s.awaitOpening(ctx)
	}
	if isClosed(s.opened) && s.refusal != nil && a.isWrite {
		return s.refusal.clone(), true
	}
	wasUnready := l.wasUnready.Load()
	if !s.add(call) {
		return nil, false
	}
	if !isShared {
		// A node takes a large call only as the last of its stream.
		s.retire()
	}
	if done := s.await(call); done != nil {
		if reason := c.node.monitor(ctx, done, l, a.mayLeave, wasUnready, 0); !isClosed(done) {
			s.leave(call, reason)
		}
	}
	return call.failure, !call.isReturned
}

// stream returns a stream that is open or opening, unless calls are sent singly for now.
func (c *combiner) stream(ctx context.Context, l *link, a attempt, isShared bool) (s *callStream, mayWait bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	switch {
	case !c.singlyUntil.IsZero() && time.Until(c.singlyUntil) > 0:
		return nil, false
	case !isShared && c.wasUnanswered:
		return nil, false
	case !isShared:
		headers, _ := metadata.FromOutgoingContext(ctx)
		return openCallStream(c, l, a, headers), true
	case c.shared == nil || c.shared.link != l || c.shared.attempt.token != a.token || !c.shared.isUsable():
		if c.shared != nil {
			c.shared.retire()
		}
		c.shared = openCallStream(c, l, a, nil)
	}
	return c.shared, !c.wasUnanswered
}

// renew opens the successor of a stream that the node is ending, so that the next write need not wait for one.
func (c *combiner) renew(old *callStream) {
	c.mutex.Lock()
	isCurrent := c.shared == old
	c.mutex.Unlock()
	if !isCurrent {
		return
	}
	if l, err := c.node.acquire(); err == nil {
		defer l.users.Done()
		c.stream(context.Background(), l, old.attempt, true)
	}
}

// noteOpening takes the result of an opening that has reached the node or a proxy.
func (c *combiner) noteOpening(err error, isUnanswered bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.wasUnanswered = isUnanswered
	switch code := status.Code(err); {
	// A broken connection says nothing about streams, so the next call opens another.
	case err == nil, code == codes.Unavailable && !isUnanswered:
	// A proxy may allow only the methods that it knows.
	case isUnanswered, code == codes.Unimplemented, code == codes.PermissionDenied:
		c.singlyUntil = time.Now().Add(singlyAfterUnsupported)
	default:
		c.singlyUntil = time.Now().Add(singlyAfterRefusal)
	}
}

// close ends the shared stream after its last call.
func (c *combiner) close(l *link) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.shared != nil && c.shared.link == l {
		c.shared.retire()
		c.shared = nil
	}
}
