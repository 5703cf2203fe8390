package kvnode

import (
	"context"
	"io"
	"math"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	combineMethod = "/kvnode.v1.Kv/Combine"
	// A node's limits on one request.
	combinedCallsMax = 256
	combinedBytesMax = 64 << 10
	// What a call's tag, length and timeout add to a request, at most.
	callOverheadBytes = 9
	// For how long calls are sent singly after a node did not know the method, or declined half of a request.
	singlyAfterUnimplemented = time.Minute
	singlyAfterDeclined      = time.Second
)

// combiner sends concurrent attempts at one node in one request. The transport cannot tell them from single attempts.
//
// Invariants:
//  1. No call waits for a timer, or for the answer to another call.
//  2. A call that was sent is sent again only if the node has declined it, or has refused its whole request.
//  3. After the first response, only a call's own result can say that it was not applied.
//  4. A request lasts only while a caller waits for it, apart from a bounded wait for the end of its stream.
type combiner struct {
	node *node
	// It lets other goroutines add their calls. Tests replace it.
	yield func()
	// The calls of combinable methods, including those that are sent singly.
	inProgress atomic.Int64

	// It also guards the groups and their calls.
	mutex sync.Mutex
	// The groups that still take calls.
	gathering   map[attempt]*group
	singlyUntil time.Time
}

// group has the calls of one request. Their attempts agree in all but the method and the request. Reads and writes are
// therefore apart, since only a write waits for a health check, and only a read leaves a silent node.
type group struct {
	attempt attempt
	calls   []*combinedCall
	bytes   int
	// The number of callers that have neither got an answer nor left.
	waiting int
	// It is set when the request starts.
	cancel context.CancelFunc
}

type combinedCall struct {
	ctx     context.Context
	encoded []byte
	// Whether the node may have it.
	isSent bool
	// Whether it has got its answer, or its caller has left.
	hasEnded bool
	// The answer may be read once done is closed.
	answer answer
	done   chan struct{}
}

// answer has one of its fields set.
type answer struct {
	result  *pb.OperationResult
	failure *Error
	// The call has had no effect, and its caller must send it singly.
	isReturned bool
}

func newCombiner(n *node) *combiner {
	return &combiner{node: n, yield: runtime.Gosched, gathering: map[attempt]*group{}}
}

// call makes one attempt of a combinable method.
func (c *combiner) call(ctx context.Context, a attempt, response proto.Message) *Error {
	isAlone := c.inProgress.Add(1) == 1
	defer c.inProgress.Add(-1)
	if !isAlone {
		switch answer := c.combine(ctx, a); {
		case answer.failure != nil:
			return answer.failure.clone()
		case !answer.isReturned:
			return decodeCombined(a.request, answer.result, response)
		case ended(ctx) != nil:
			return c.node.cannotConnect(ended(ctx))
		}
	}
	_, failure := c.node.call(ctx, a, response)
	return failure
}

func (c *combiner) combine(ctx context.Context, a attempt) answer {
	// Metadata, such as the parent of a trace, would apply to the whole request.
	if _, hasMetadata := metadata.FromOutgoingContext(ctx); hasMetadata || c.isPaused() {
		return answer{isReturned: true}
	}
	encoded := encodeCombined(a.method, a.request)
	if encoded == nil {
		return answer{isReturned: true}
	}
	call := &combinedCall{ctx: ctx, encoded: encoded, done: make(chan struct{})}
	a.method, a.request, a.isStream = combineMethod, nil, true
	g, isFirst := c.join(a, call)
	if isFirst {
		c.yield()
		c.start(g)
	}
	select {
	case <-call.done:
	case <-ctx.Done():
		c.leave(g, call)
	}
	return call.answer
}

func (c *combiner) isPaused() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return !c.singlyUntil.IsZero() && time.Until(c.singlyUntil) > 0
}

func (c *combiner) pause(d time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if until := time.Now().Add(d); until.After(c.singlyUntil) {
		c.singlyUntil = until
	}
}

// join adds a call to a group that has room. The first caller of a group must start it.
func (c *combiner) join(a attempt, call *combinedCall) (g *group, isFirst bool) {
	bytes := len(call.encoded) + callOverheadBytes
	c.mutex.Lock()
	defer c.mutex.Unlock()
	g = c.gathering[a]
	if isFirst = g == nil || len(g.calls) == combinedCallsMax || g.bytes+bytes > combinedBytesMax; isFirst {
		g = &group{attempt: a}
		c.gathering[a] = g
	}
	g.calls, g.bytes, g.waiting = append(g.calls, call), g.bytes+bytes, g.waiting+1
	return g, isFirst
}

// start sends a group in the background, unless its first call is still the only one.
func (c *combiner) start(g *group) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if g.waiting == 1 {
		c.seal(g)
		g.end(g.calls[0], answer{isReturned: true})
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.cancel = cancel
	go func() {
		defer cancel()
		c.send(ctx, g)
	}()
}

// seal makes later calls start another group. The mutex must be held.
func (c *combiner) seal(g *group) {
	if c.gathering[g.attempt] == g {
		delete(c.gathering, g.attempt)
	}
}

// end answers a call, unless it has ended. The mutex must be held.
func (g *group) end(call *combinedCall, a answer) {
	if !call.hasEnded {
		call.hasEnded, call.answer = true, a
		g.waiting--
		close(call.done)
	}
}

// leave gives a call whose context has ended the failure of a single call, unless it already has an answer.
func (c *combiner) leave(g *group, call *combinedCall) {
	err := status.FromContextError(call.ctx.Err()).Err()
	c.mutex.Lock()
	defer c.mutex.Unlock()
	switch {
	case call.hasEnded:
		return
	case call.isSent:
		g.end(call, answer{failure: afterSending(c.node.address, err)})
	default:
		g.end(call, answer{failure: c.node.cannotConnect(err)})
	}
	// The first caller leaves only after it has started the group, so cancel is set.
	if g.waiting == 0 {
		c.seal(g)
		g.cancel()
	}
}

// endAll gives the same answer to all calls of a group that still wait.
func (c *combiner) endAll(g *group, a answer) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.seal(g)
	for _, call := range g.calls {
		g.end(call, a)
	}
}

func (c *combiner) send(ctx context.Context, g *group) {
	// Calls can join while the stream is being opened, and can still leave without having been sent.
	e, failure := c.node.begin(ctx, g.attempt)
	if failure != nil {
		c.endAll(g, answer{failure: failure})
		return
	}
	request, sent := c.take(g)
	if len(sent) == 0 {
		return
	}
	if failure := e.send(request); failure != nil {
		c.endAll(g, answer{failure: failure})
		return
	}
	c.receive(e, g, sent)
}

// take seals a group, and returns its request with the calls that are in it.
func (c *combiner) take(g *group) (request *pb.CombineRequest, sent []*combinedCall) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.seal(g)
	request, sent = &pb.CombineRequest{Calls: make([]*pb.CombinedCall, 0, len(g.calls))}, make([]*combinedCall, 0, len(g.calls))
	now := time.Now()
	for _, call := range g.calls {
		// Its caller may not have noticed yet.
		if err := ended(call.ctx); err != nil {
			g.end(call, answer{failure: c.node.cannotConnect(err)})
			continue
		}
		wire := &pb.CombinedCall{}
		deadline, hasDeadline := call.ctx.Deadline()
		if timeout := roundUp(deadline.Sub(now), time.Millisecond); hasDeadline && timeout <= math.MaxUint32 {
			wire.TimeoutMilliseconds = uint32(timeout)
		}
		// A message writes its unknown fields as they are, so the operation is not encoded again.
		wire.ProtoReflect().SetUnknown(call.encoded)
		call.isSent = true
		request.Calls, sent = append(request.Calls, wire), append(sent, call)
	}
	return request, sent
}

// receive reads responses until no caller waits.
func (c *combiner) receive(e *exchange, g *group, sent []*combinedCall) {
	isAnswered, unanswered, declined := make([]bool, len(sent)), len(sent), 0
	for isFirst := true; ; isFirst = false {
		response := &pb.CombineResponse{}
		if err := e.stream.RecvMsg(response); err != nil {
			c.endAll(g, c.answerAfter(e, err, isFirst))
			return
		}
		if !markAnswered(isAnswered, response) {
			c.endAll(g, answer{failure: resultsMissing()})
			return
		}
		if declined += len(response.Declined); 2*declined >= len(sent) && len(response.Declined) > 0 {
			c.pause(singlyAfterDeclined)
		}
		isAwaited := c.deliver(g, sent, response)
		if unanswered -= len(response.Results) + len(response.Declined); unanswered == 0 {
			e.awaitEnd()
		}
		if !isAwaited {
			return
		}
	}
}

// answerAfter returns what the end of a stream means for its unanswered calls.
func (c *combiner) answerAfter(e *exchange, err error, isFirst bool) answer {
	if err == io.EOF {
		return answer{failure: resultsMissing()}
	}
	failure := e.failed(err)
	switch code := status.Code(err); {
	case !isFirst:
	// A proxy may allow only the methods that it knows.
	case code == codes.Unimplemented, code == codes.PermissionDenied && !failure.isUnknown:
		c.pause(singlyAfterUnimplemented)
		return answer{isReturned: true}
	// A node that is short of memory still takes small requests.
	case code == codes.ResourceExhausted && !failure.isUnknown:
		c.pause(singlyAfterDeclined)
		return answer{isReturned: true}
	}
	if !isFirst && !failure.isUnknown {
		failure = connectionLost(c.node.address + ": " + status.Convert(err).Message())
	}
	return answer{failure: failure}
}

// markAnswered returns false if a response names a call that does not exist, or that has been answered.
func markAnswered(isAnswered []bool, response *pb.CombineResponse) bool {
	mark := func(index uint32) bool {
		if uint(index) >= uint(len(isAnswered)) || isAnswered[index] {
			return false
		}
		isAnswered[index] = true
		return true
	}
	for _, result := range response.Results {
		if !mark(result.Index) {
			return false
		}
	}
	for _, index := range response.Declined {
		if !mark(index) {
			return false
		}
	}
	return true
}

// deliver passes on the answers of a valid response, and returns whether any caller still waits.
func (c *combiner) deliver(g *group, sent []*combinedCall, response *pb.CombineResponse) bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	for _, result := range response.Results {
		g.end(sent[result.Index], answer{result: result.Result})
	}
	for _, index := range response.Declined {
		g.end(sent[index], answer{isReturned: true})
	}
	return g.waiting > 0
}

// awaitEnd lets the node end a stream that has nothing more to say. Closing it earlier would send a reset.
func (e *exchange) awaitEnd() {
	defer time.AfterFunc(checkTimeout, e.close).Stop()
	// Whatever arrives, every call has its answer.
	_ = e.stream.RecvMsg(&pb.CombineResponse{})
}
