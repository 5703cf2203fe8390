package kvnode

import (
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/runtime/protoimpl"

	pb "kvnode/v1"
)

const (
	exchangeMethod = "/kvnode.v1.Calls/Exchange"
	// A node's limit on a request with several calls, and what a call's tags, lengths and timeout add to it at most.
	requestBytesMax   = 64 << 10
	callOverheadBytes = 24
	// By default, nginx resets a request whose body exceeds 1 MiB, even if that is a stream.
	proxiedBytesMax = 1_000_000
	// In a request, it has the client's own address. A node that sees the same address repeats the header.
	directHeader = "x-kvnode-direct"
	// An opening that gets no answer in this time is given up.
	openingTimeout = 5 * time.Second
	// A stream takes no more calls if it has owed a response for this long. A load balancer leaves it at a
	// silent node, and passes the health checks to the other nodes.
	unansweredMax = 2 * time.Second
	// A node ends a stream after ten seconds, unless it is silent.
	streamLifetimeMax = 12 * time.Second
	// One timer serves all calls of a stream. A caller begins its own health checks after so many of its periods.
	patrolInterval     = checkInterval / patrolsBeforeCheck
	patrolsBeforeCheck = 4
)

// streamedCall is one attempt of a call on one stream.
type streamedCall struct {
	ctx                 context.Context
	method, traceparent string
	request             []byte

	// It gets one signal: when the call has ended, or when its caller should begin to check the node.
	signal chan struct{}

	// The stream's mutex guards the rest, until the call has ended.
	// How many patrols have met it.
	patrols          int
	isSent, hasEnded bool
	response         []byte
	failure          *Error
	// The node has not taken it, and never will.
	isReturned bool
	// It is made together with the signal for a call that has not ended, and closed at its end.
	done chan struct{}
}

var signals = sync.Pool{New: func() any { return make(chan struct{}, 1) }}

// alert makes its caller wait for done from now on. The stream's mutex must be held.
func (call *streamedCall) alert() {
	if call.done == nil && !call.hasEnded {
		call.done = make(chan struct{})
		call.signal <- struct{}{}
	}
}

func (call *streamedCall) sizeBytes() int {
	return len(call.method) + len(call.request) + len(call.traceparent) + callOverheadBytes
}

func (call *streamedCall) decode(response proto.Message) *Error {
	if proto.Unmarshal(call.response, response) != nil {
		return resultsMissing()
	}
	return nil
}

// callStream is one stream of Calls/Exchange.
//
// Invariants:
//  1. No call is sent before the response has begun, so no proxy can repeat it.
//  2. No call waits for a timer, or for the result of another call.
//  3. Only its own result, or the node's count of taken calls, can say that a sent call was not applied.
//  4. A stream that takes no more calls ends soon after the last of its callers.
type callStream struct {
	combiner *combiner
	link     *link
	// It has the token of all calls.
	attempt attempt
	began   time.Time
	cancel  context.CancelFunc
	// It is closed when the opening has ended in any way. refusal may then be read.
	opened chan struct{}
	// Why it did not open, if a single call would meet the same.
	refusal *Error
	// It wakes the sender.
	hasWork chan struct{}
	// Whether it takes no more calls.
	isEnding atomic.Bool
	// Held from numbering the calls of a request until gRPC has it.
	sending sync.Mutex

	mutex sync.Mutex
	// It is nil unless it has opened.
	wire grpc.ClientStream
	// Whether the last request had several calls.
	wasBusy bool
	// Whether a patrol is scheduled.
	isPatrolled bool
	// How much more it may send.
	bytesLeft int64
	queue     []*streamedCall
	// The calls without a result by their numbers, and the next number.
	sent map[uint64]*streamedCall
	next uint64
	// Its age when the first call after the last response was sent, or 0.
	askedAt time.Duration
	// The callers that have neither got a result nor left.
	waiting int
	// It cancels an ending stream that the node leaves open.
	reaper *time.Timer
}

// openCallStream opens a stream in the background. Its caller must be one of the link's users.
func openCallStream(c *combiner, l *link, a attempt, headers metadata.MD) *callStream {
	ctx := metadata.NewOutgoingContext(context.Background(), headers)
	ctx, cancel := context.WithCancel(c.node.withHeaders(ctx, attempt{token: a.token}))
	s := &callStream{
		combiner: c, link: l, attempt: attempt{token: a.token, connectTimeout: a.connectTimeout}, began: time.Now(), cancel: cancel,
		opened: make(chan struct{}), hasWork: make(chan struct{}, 1), sent: map[uint64]*streamedCall{},
	}
	l.users.Add(1)
	go func() {
		defer l.users.Done()
		defer cancel()
		stream := s.open(ctx)
		s.mutex.Lock()
		if s.wire = stream; stream == nil {
			s.isEnding.Store(true)
		}
		s.mutex.Unlock()
		close(s.opened)
		if stream != nil {
			go s.send(ctx)
			go s.endWithClient(ctx)
			s.fail(s.receive(stream))
		}
	}()
	return s
}

// open returns the stream once its response has begun, or else nil.
func (s *callStream) open(ctx context.Context) grpc.ClientStream {
	n := s.combiner.node
	streams := &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}
	if address := s.link.localAddress.Load(); address != nil {
		ctx = metadata.AppendToOutgoingContext(ctx, directHeader, *address)
	}
	stream, err := n.newStream(ctx, s.cancel, s.link, streams, exchangeMethod, s.attempt.connectTimeout, grpc.ForceCodec(encodedCodec{}))
	if err != nil {
		s.refusal = n.cannotOpen(s.link, err)
		return nil
	}
	go func() {
		// This is how gRPC reports a GOAWAY, after which a proxy waits only for its grace period.
		if s.link.conn.WaitForStateChange(ctx, connectivity.Ready) {
			s.retire()
		}
	}()
	unanswered := time.AfterFunc(openingTimeout, s.cancel)
	// If this fails, the response has the reason.
	_ = stream.SendMsg([]byte{})
	results, taken, err := receiveResults(stream, nil)
	if err == nil && (taken != nil || len(results) > 0) {
		err = errors.New("the stream has ended at once")
	}
	isUnanswered := !unanswered.Stop()
	if s.refusal = refusalOfEveryCall(n.address, err); s.refusal != nil {
		return nil
	}
	// The client may have cancelled it for a reason of its own, which says nothing about the node.
	if isUnanswered || ctx.Err() == nil {
		// A node that has sent nothing at all is silent, and not behind a proxy that buffers.
		s.combiner.noteOpening(err, isUnanswered && s.link.lastActive().After(s.began))
	}
	if err != nil || isUnanswered {
		return nil
	}
	s.bytesLeft = proxiedBytesMax
	if headers, _ := stream.Header(); len(headers.Get(directHeader)) > 0 {
		s.bytesLeft = math.MaxInt64
	}
	return stream
}

// refusalOfEveryCall returns a node's refusal of a stream, such as for a wrong token, unless it concerns only streams.
func refusalOfEveryCall(address string, err error) *Error {
	if code := status.Code(err); code == codes.OK || code == codes.Unimplemented || code == codes.ResourceExhausted {
		return nil
	}
	if failure := afterSending(address, err); !failure.isUnknown && failure.Code != codeAccessRefused {
		return failure
	}
	return nil
}

// awaitOpening leaves a call at least half of its time.
func (s *callStream) awaitOpening(ctx context.Context) {
	if isClosed(s.opened) {
		return
	}
	limit := openingWaitMax - time.Since(s.began)
	if deadline, ok := ctx.Deadline(); ok {
		limit = shorter(limit, time.Until(deadline)/2)
	}
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-s.opened:
	case <-timer.C:
	case <-ctx.Done():
	}
}

// isUsable returns whether it takes calls, and its node is not overdue.
func (s *callStream) isUsable() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	age := time.Since(s.began)
	isOverdue := s.askedAt != 0 && age-s.askedAt > unansweredMax
	return !s.isEnding.Load() && !isOverdue && !(s.wire != nil && age > streamLifetimeMax)
}

// add queues or sends a call, unless the stream takes none.
func (s *callStream) add(call *streamedCall) bool {
	s.mutex.Lock()
	if s.wire == nil || s.isEnding.Load() {
		call.isReturned = s.wire != nil
		s.mutex.Unlock()
		return false
	}
	call.signal = signals.Get().(chan struct{})
	s.waiting++
	s.queue = append(s.queue, call)
	if !s.isPatrolled {
		s.isPatrolled = true
		time.AfterFunc(patrolInterval, s.patrol)
	}
	// A lone call saves the switch to the sender. gRPC has written all earlier ones, so it takes this one without blocking.
	if len(s.queue) == 1 && len(s.sent) == 0 && !s.wasBusy && s.sending.TryLock() {
		s.flush()
		return true
	}
	if len(s.queue) == 1 {
		s.wake()
	}
	s.mutex.Unlock()
	return true
}

// await waits for a call that was added. If that takes long, or its context ends, it returns the channel of the call's end.
func (s *callStream) await(call *streamedCall) (done <-chan struct{}) {
	if ends := doneWithin(call.ctx, 2*checkInterval); ends == nil {
		<-call.signal
	} else {
		select {
		case <-call.signal:
		case <-ends:
			s.mutex.Lock()
			call.alert()
			s.mutex.Unlock()
			<-call.signal
		}
	}
	signals.Put(call.signal)
	return call.done
}

// patrol alerts the calls that have waited for about one checkInterval.
func (s *callStream) patrol() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	visit := func(call *streamedCall) {
		if call.patrols++; call.patrols > patrolsBeforeCheck {
			call.alert()
		}
	}
	for _, call := range s.queue {
		visit(call)
	}
	for _, call := range s.sent {
		visit(call)
	}
	if s.isPatrolled = s.waiting > 0; s.isPatrolled {
		time.AfterFunc(patrolInterval, s.patrol)
	}
}

func (s *callStream) wake() {
	select {
	case s.hasWork <- struct{}{}:
	default:
	}
}

// retire makes it take no more calls. Those that it has get their results.
func (s *callStream) retire() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isEnding.Store(true)
	s.wake()
	s.reapIfUnused()
}

// reapIfUnused gives the node time to end the stream, because cancelling it sends a reset. The mutex must be held.
func (s *callStream) reapIfUnused() {
	if s.waiting == 0 && s.isEnding.Load() && s.reaper == nil {
		s.reaper = time.AfterFunc(checkTimeout, s.cancel)
	}
}

// end releases a call's caller, unless that has happened. The mutex must be held.
func (s *callStream) end(call *streamedCall, failure *Error, isReturned bool) {
	if !call.hasEnded {
		call.hasEnded, call.failure, call.isReturned = true, failure, isReturned
		if call.done != nil {
			close(call.done)
		} else {
			call.signal <- struct{}{}
		}
		s.waiting--
		s.reapIfUnused()
	}
}

// leave gives a call the failure of a single call that its caller has abandoned, for a reason or because its context has ended.
func (s *callStream) leave(call *streamedCall, reason string) {
	n, err := s.combiner.node, status.FromContextError(context.Canceled).Err()
	if reason == "" {
		err = status.FromContextError(ended(call.ctx)).Err()
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	failure := n.cannotConnect(err)
	if call.isSent {
		failure = afterSending(n.address, err)
	}
	if reason != "" {
		failure.Cause = n.address + ": " + reason
	}
	s.end(call, failure, false)
}

// endWithClient ends the calls when their client is closed.
func (s *callStream) endWithClient(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-s.combiner.node.closed:
		s.cancel()
	}
}

// send sends the queued calls until the stream ends.
func (s *callStream) send(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.hasWork:
		}
		(*s.combiner.yield.Load())()
		s.sending.Lock()
		s.mutex.Lock()
		if !s.flush() {
			return
		}
	}
}

// flush sends one request, and returns whether others may follow. It releases sending and the mutex, which must be held.
func (s *callStream) flush() (mayContinue bool) {
	defer s.sending.Unlock()
	first := s.next
	request, isLast := s.take()
	s.wasBusy = s.next-first > 1
	s.mutex.Unlock()
	// After an error, the receiver learns the reason.
	if len(request) > 0 && s.wire.SendMsg(request) != nil {
		return false
	}
	if isLast {
		_ = s.wire.CloseSend()
	}
	return !isLast
}

// take numbers the calls that fit into one request. The mutex must be held.
func (s *callStream) take() (request []byte, isLast bool) {
	capacity := 0
	for i := 0; i < len(s.queue) && capacity < requestBytesMax; i++ {
		capacity += s.queue[i].sizeBytes()
	}
	request = make([]byte, 0, capacity)
	for bytes, now := 0, time.Now(); len(s.queue) > 0; s.queue = s.queue[1:] {
		call := s.queue[0]
		// Its caller may not have noticed yet.
		if err := ended(call.ctx); err != nil {
			s.end(call, s.combiner.node.cannotConnect(err), false)
		}
		if call.hasEnded {
			continue
		}
		callBytes := call.sizeBytes()
		if bytes += callBytes; bytes > requestBytesMax && len(request) > 0 {
			s.wake()
			return request, false
		}
		if s.bytesLeft -= int64(callBytes); s.bytesLeft < 0 && s.next > 0 {
			s.stopSending()
			break
		}
		deadline, hasDeadline := call.ctx.Deadline()
		timeout := roundUp(deadline.Sub(now), time.Millisecond)
		if !hasDeadline || timeout > math.MaxUint32 {
			timeout = 0
		}
		request = appendCall(request, call, uint32(timeout))
		call.isSent, s.sent[s.next] = true, call
		s.next++
		if s.askedAt == 0 {
			s.askedAt = now.Sub(s.began) + 1
		}
	}
	s.queue = nil
	return request, s.isEnding.Load()
}

// receive delivers results until the stream ends, and returns why it has.
func (s *callStream) receive(stream grpc.ClientStream) error {
	var buffer []callResult
	for {
		results, taken, err := receiveResults(stream, buffer[:0])
		if buffer = results; err == io.EOF {
			return errors.New("the stream has ended")
		} else if err != nil {
			return err
		}
		if !s.deliver(results) {
			return errors.New("a response names a call that was not sent, or already has its result")
		}
		if taken != nil && s.giveBack(*taken) {
			s.combiner.renew(s)
		}
	}
}

func receiveResults(stream grpc.ClientStream, buffer []callResult) (results []callResult, taken *uint64, err error) {
	var message []byte
	if err := stream.RecvMsg(&message); err != nil {
		return nil, nil, err
	}
	return parseResults(buffer, message)
}

func (s *callStream) deliver(results []callResult) (isValid bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.askedAt = 0
	for _, result := range results {
		call := s.sent[result.call]
		if call == nil {
			return false
		}
		switch {
		case call.hasEnded:
		case call.response == nil:
			call.response = result.response
		default:
			call.response = append(call.response, result.response...)
		}
		if result.err != nil || !result.hasMore {
			delete(s.sent, result.call)
			s.end(call, s.failureOf(result.err), false)
		}
	}
	return true
}

func (s *callStream) failureOf(wire *pb.CallError) *Error {
	if wire == nil {
		return nil
	}
	details := &statuspb.Status{}
	// Without valid details, the error proves nothing. The adapter is for a genproto with the older form of messages.
	_ = proto.Unmarshal(wire.Details, protoimpl.X.ProtoMessageV2Of(details))
	details.Code, details.Message = wire.Code, wire.Message
	return afterSending(s.combiner.node.address, status.ErrorProto(details))
}

// giveBack returns the calls that the node has not taken to their callers.
func (s *callStream) giveBack(taken uint64) (wasUsed bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for number, call := range s.sent {
		if number >= taken {
			delete(s.sent, number)
			s.end(call, nil, true)
		}
	}
	s.stopSending()
	return s.next > 0
}

// stopSending returns the queued calls to their callers. The mutex must be held.
func (s *callStream) stopSending() {
	s.isEnding.Store(true)
	for _, call := range s.queue {
		s.end(call, nil, true)
	}
	s.queue = nil
	s.wake()
	s.reapIfUnused()
}

// fail ends the remaining calls of a stream that has ended. Its status says nothing about them.
func (s *callStream) fail(err error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, call := range s.sent {
		s.end(call, connectionLost(s.combiner.node.address+": "+status.Convert(err).Message()), false)
	}
	s.stopSending()
	s.reaper.Stop()
}
