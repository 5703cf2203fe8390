package kvnode

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// The pause between the health checks of a node for which a call is waiting.
	checkInterval = time.Second
	// For how long other nodes are tried first after a failure.
	avoidFor = 5 * time.Second
	// A node refuses a call in which this header names another ring, and answers with its own.
	ringHeader = "x-kvnode-ring"
)

// node sends single attempts of calls to one address.
//
// Invariant: a failure has an unknown outcome if the node may have the request, and has not refused it.
type node struct {
	target
	identity *identity
	combiner *combiner
	// Ends all calls.
	closed <-chan struct{}
	// The ring that its calls name, if the address was discovered. An endpoint may lead to any ring.
	ring string
	// Whether a node of another ring has answered at the address.
	hasOtherRing atomic.Bool

	mutex     sync.Mutex
	link      *link
	isRemoved bool
	failedAt  time.Time
}

// attempt says how a call is sent to one node.
type attempt struct {
	method   string
	request  proto.Message
	isStream bool
	isWrite  bool
	token    string
	ticket   string
	// How long the connection may take.
	connectTimeout time.Duration
	// A write cannot move to another node once it is sent, so these check the node before that.
	needsConfirmation, needsNewCheck bool
	// Whether the call is abandoned if the node falls silent or stops being ready.
	mayLeave bool
}

// exchange is an attempt that has a stream. It must be closed.
type exchange struct {
	node   *node
	stream grpc.ClientStream
	close  context.CancelFunc
	// Why the client has abandoned it.
	leftBecause atomic.Pointer[string]
	// The ring of a node that has refused it for naming another one.
	otherRing string
	// Whether the node has marked its error as that of the sending which has used the ticket.
	hasUsedTicket bool
}

func (n *node) avoid() {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.failedAt = time.Now()
}

func (n *node) isAvoided() bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	return !n.failedAt.IsZero() && time.Since(n.failedAt) < avoidFor
}

// acquire returns the current link, and counts the caller as one of its users.
func (n *node) acquire() (*link, error) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.isRemoved {
		return nil, errors.New("it is no longer in use")
	}
	if n.link == nil {
		l, err := dial(n.target, n.identity)
		if err != nil {
			return nil, err
		}
		n.link = l
	}
	n.link.users.Add(1)
	return n.link, nil
}

// replace makes later calls open a new connection. The calls in progress keep theirs.
func (n *node) replace(l *link) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if l != nil && n.link == l {
		n.link = nil
		go func() {
			n.combiner.close(l)
			l.users.Wait()
			l.conn.Close()
		}()
	}
}

func (n *node) remove() {
	n.mutex.Lock()
	n.isRemoved = true
	l := n.link
	n.mutex.Unlock()
	n.replace(l)
}

// call makes an attempt, and waits for its first response. Only the exchange of a stream stays open.
func (n *node) call(ctx context.Context, a attempt, response proto.Message) (*exchange, *Error) {
	e, failure := n.send(ctx, a)
	if failure == nil {
		failure = e.receive(response)
	}
	if failure == nil && !a.isStream {
		e.close()
	}
	return e, failure
}

func (n *node) send(ctx context.Context, a attempt) (*exchange, *Error) {
	e, failure := n.begin(ctx, a)
	if failure == nil {
		failure = e.send(a.request)
	}
	if failure != nil {
		return nil, failure
	}
	return e, nil
}

// begin starts an attempt without sending its request.
func (n *node) begin(ctx context.Context, a attempt) (*exchange, *Error) {
	l, err := n.acquire()
	if err != nil {
		return nil, n.cannotConnect(err)
	}
	ctx, cancel := context.WithCancel(n.withHeaders(ctx, a))
	e := &exchange{node: n, close: cancel}
	go func() {
		defer l.users.Done()
		if reason := n.monitor(ctx, nil, l, a.mayLeave, l.wasUnready.Load(), checkInterval); reason != "" {
			e.leftBecause.Store(&reason)
			cancel()
		}
	}()

	if err = n.confirm(ctx, l, a); err == nil {
		e.stream, err = n.newStream(ctx, cancel, l, &grpc.StreamDesc{ServerStreams: a.isStream}, a.method, a.connectTimeout)
	}
	if err != nil {
		cancel()
		return nil, n.cannotOpen(l, err)
	}
	return e, nil
}

func (n *node) withHeaders(ctx context.Context, a attempt) context.Context {
	ctx = metadata.AppendToOutgoingContext(ctx, valuesHeader, "encoded")
	if a.token != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+a.token)
	}
	if a.ticket != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, ticketHeader, a.ticket)
	}
	if n.ring != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, ringHeader, n.ring)
	}
	return ctx
}

// confirm checks the node's health, if the attempt needs that.
func (n *node) confirm(ctx context.Context, l *link, a attempt) error {
	if !a.needsNewCheck && (!a.needsConfirmation || l.isConfirmed()) {
		return nil
	}
	c := l.check(0)
	err := n.await(ctx, nil, l, c)
	if err == nil && c.health == unready {
		return errors.New("it is not ready")
	}
	return err
}

// newStream starts a call without sending its request. Unlike with Invoke, a failure then proves that nothing was applied.
func (n *node) newStream(
	ctx context.Context, cancel context.CancelFunc, l *link, kind *grpc.StreamDesc, method string, timeout time.Duration,
	options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	connecting := time.AfterFunc(timeout, cancel)
	stream, err := l.conn.NewStream(ctx, kind, method, options...)
	if !connecting.Stop() {
		return nil, errors.New("no connection within " + timeout.String())
	}
	if err != nil && ctx.Err() == nil {
		// gRPC would repeat this error until its own backoff has passed.
		n.replace(l)
	}
	return stream, err
}

// await waits for a health check, unless done is closed first. It returns an error if the node did not answer.
func (n *node) await(ctx context.Context, done <-chan struct{}, l *link, c *check) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-done:
		return nil
	case <-c.done:
	}
	if c.health != ready {
		n.avoid()
	}
	// A NAT may have forgotten a silent connection. One that is still being opened gets more time.
	if c.health == broken || c.health == silent && !l.lastActive().IsZero() {
		n.replace(l)
	}
	return c.err
}

// monitor checks the node's health until ctx ends or done is closed. It returns earlier with a reason to abandon the call.
//
// wasUnready is the node's state when the call began. Only a change counts, because a node that is not ready may still serve some keys.
func (n *node) monitor(
	ctx context.Context, done <-chan struct{}, l *link, mayLeave, wasUnready bool, firstPause time.Duration,
) (reason string) {
	pause := time.NewTimer(firstPause)
	defer pause.Stop()
	for {
		select {
		case <-ctx.Done():
			return ""
		case <-done:
			return ""
		case <-n.closed:
			return "the client was closed"
		case <-pause.C:
			pause.Reset(checkInterval)
		}
		c := l.check(checkInterval)
		switch err := n.await(ctx, done, l, c); {
		case ctx.Err() != nil || isClosed(done) || !mayLeave:
		case c.health == silent:
			return "it does not answer its health check"
		case c.health == unready && !wasUnready:
			return "it is no longer ready"
		case err == nil:
			wasUnready = c.health == unready
		}
	}
}

// cannotOpen returns the failure of an attempt that has got no stream.
func (n *node) cannotOpen(l *link, err error) *Error {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if refusal := tlsRefusal(n.address, l.handshakeErr); refusal != nil {
		return refusal
	}
	return n.cannotConnect(err)
}

func (n *node) cannotConnect(err error) *Error {
	return notApplied(ErrUnavailable, codeCannotConnect, "cannot connect to any node",
		n.address+": "+status.Convert(err).Message(), "check the endpoints, and that the nodes run")
}

// send sends the request. The exchange is closed if that fails.
func (e *exchange) send(request proto.Message) *Error {
	err := e.stream.SendMsg(request)
	// With io.EOF, the node has answered early, and the response has its reason.
	if err == nil || err == io.EOF {
		return nil
	}
	e.close()
	if _, invalid := proto.Marshal(request); invalid != nil {
		return unencodable(invalid)
	}
	return afterSending(e.node.address, err)
}

// receive waits for the next response. The exchange is closed if that fails.
func (e *exchange) receive(response proto.Message) *Error {
	if err := e.stream.RecvMsg(response); err != nil {
		return e.failed(err)
	}
	return nil
}

// failed closes an exchange whose stream has ended with an error, and classifies that.
func (e *exchange) failed(err error) *Error {
	e.close()
	if rings := e.stream.Trailer().Get(ringHeader); len(rings) > 0 {
		e.otherRing = rings[0]
		e.node.hasOtherRing.Store(true)
		return e.node.cannotConnect(errors.New("its address has passed to another ring"))
	}
	// A proxy may send the node's headers apart from the status.
	headers, _ := e.stream.Header()
	e.hasUsedTicket = len(headers.Get(ticketUsedHeader))+len(e.stream.Trailer().Get(ticketUsedHeader)) > 0
	failure := afterSending(e.node.address, err)
	if reason := e.leftBecause.Load(); reason != nil && failure.isUnknown {
		failure.Cause = e.node.address + ": " + *reason
	}
	return failure
}
