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
)

// streamedCall is one attempt of a call on one stream.
type streamedCall struct {
	ctx                 context.Context
	method, traceparent string
	request             []byte

	// The stream's mutex guards the rest, until done is closed.
	isSent, hasEnded bool
	response         []byte
	failure          *Error
	// The node has not taken it, and never will.
	isReturned bool
	done       chan struct{}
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

	mutex  sync.Mutex
	isOpen bool
	// How much more it may send.
	bytesLeft int64
	queue     []*streamedCall
	// The calls without a result by their numbers, and the next number.
	sent map[uint64]*streamedCall
	next uint64
	// When the first call after the last response was sent, if one was.
	askedAt time.Time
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
		if s.isOpen = stream != nil; !s.isOpen {
			s.isEnding.Store(true)
		}
		s.mutex.Unlock()
		close(s.opened)
		if stream != nil {
			go s.send(ctx, stream)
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
	stream, err := n.newStream(ctx, s.cancel, s.link, streams, exchangeMethod, s.attempt.connectTimeout)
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
	_ = stream.SendMsg(&pb.CallsRequest{})
	first := &pb.CallsResponse{}
	if err = stream.RecvMsg(first); err == nil && (first.Taken != nil || len(first.Results) > 0) {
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
	now := time.Now()
	isOverdue := !s.askedAt.IsZero() && now.Sub(s.askedAt) > unansweredMax
	return !s.isEnding.Load() && !isOverdue && !(s.isOpen && now.Sub(s.began) > streamLifetimeMax)
}

// add queues a call, unless the stream takes none.
func (s *callStream) add(call *streamedCall) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if !s.isOpen || s.isEnding.Load() {
		call.isReturned = s.isOpen
		return false
	}
	s.waiting++
	if s.queue = append(s.queue, call); len(s.queue) == 1 {
		s.wake()
	}
	return true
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
		close(call.done)
		s.waiting--
		s.reapIfUnused()
	}
}

// leave gives a call the failure of a single call that its caller has abandoned, for a reason or because its context has ended.
func (s *callStream) leave(call *streamedCall, reason string) {
	n, err := s.combiner.node, status.FromContextError(context.Canceled).Err()
	if reason == "" {
		err = status.FromContextError(call.ctx.Err()).Err()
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

// send sends the queued calls until the stream ends.
func (s *callStream) send(ctx context.Context, stream grpc.ClientStream) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.combiner.node.closed:
			s.cancel()
			return
		case <-s.hasWork:
		}
		(*s.combiner.yield.Load())()
		request, isLast := s.take()
		// After an error, the receiver learns the reason.
		if len(request.Calls) > 0 && stream.SendMsg(request) != nil {
			return
		}
		if isLast {
			_ = stream.CloseSend()
			return
		}
	}
}

// take numbers the calls that fit into one request.
func (s *callStream) take() (request *pb.CallsRequest, isLast bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	request = &pb.CallsRequest{Calls: make([]*pb.Call, 0, len(s.queue))}
	for bytes, now := 0, time.Now(); len(s.queue) > 0; s.queue = s.queue[1:] {
		call := s.queue[0]
		// Its caller may not have noticed yet.
		if err := ended(call.ctx); err != nil {
			s.end(call, s.combiner.node.cannotConnect(err), false)
		}
		if call.hasEnded {
			continue
		}
		callBytes := len(call.method) + len(call.request) + len(call.traceparent) + callOverheadBytes
		if bytes += callBytes; bytes > requestBytesMax && len(request.Calls) > 0 {
			s.wake()
			return request, false
		}
		if s.bytesLeft -= int64(callBytes); s.bytesLeft < 0 && s.next > 0 {
			s.stopSending()
			break
		}
		wire := &pb.Call{Method: call.method, Request: call.request, Traceparent: call.traceparent}
		deadline, hasDeadline := call.ctx.Deadline()
		if timeout := roundUp(deadline.Sub(now), time.Millisecond); hasDeadline && timeout <= math.MaxUint32 {
			wire.TimeoutMilliseconds = uint32(timeout)
		}
		request.Calls = append(request.Calls, wire)
		call.isSent, s.sent[s.next] = true, call
		s.next++
		if s.askedAt.IsZero() {
			s.askedAt = now
		}
	}
	s.queue = nil
	return request, s.isEnding.Load()
}

// receive delivers results until the stream ends, and returns why it has.
func (s *callStream) receive(stream grpc.ClientStream) error {
	for {
		response := &pb.CallsResponse{}
		if err := stream.RecvMsg(response); err == io.EOF {
			return errors.New("the stream has ended")
		} else if err != nil {
			return err
		}
		if !s.deliver(response.Results) {
			return errors.New("a response names a call that was not sent, or already has its result")
		}
		if response.Taken != nil && s.giveBack(*response.Taken) {
			s.combiner.renew(s)
		}
	}
}

func (s *callStream) deliver(results []*pb.CallResult) (isValid bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.askedAt = time.Time{}
	for _, result := range results {
		call := s.sent[result.Call]
		if call == nil {
			return false
		}
		switch {
		case call.hasEnded:
		case call.response == nil:
			call.response = result.Response
		default:
			call.response = append(call.response, result.Response...)
		}
		if result.Error != nil || !result.HasMore {
			delete(s.sent, result.Call)
			s.end(call, s.failureOf(result.Error), false)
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
