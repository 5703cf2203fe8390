package kvnode

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "kvnode/v1"
)

const (
	backoffMin = 10 * time.Millisecond
	backoffMax = 500 * time.Millisecond
)

// effect is what a call changes, which decides whether it may be repeated.
type effect int

const (
	// It must not be applied twice.
	write effect = iota
	// A write that the ring applies at most once. The transport asks any node for its outcome by repeating it.
	deduplicated
	// Such a repetition. No error but KV-TX-005 ends it, since an error says nothing about the earlier sendings.
	repetition
	// It changes something, and is safe to repeat.
	idempotent
	// It changes no data.
	read
)

// A surplus call of such a method does no harm, so it is repeated and reported like a read.
const expiring = read

// method has the options of a method in the .proto files.
type method struct {
	path   string
	effect effect
	// Whether a stream of calls can carry it.
	sharesStream bool
}

// tableOf indexes methods by their paths. One that is missing is a write that needs a request of its own.
func tableOf(list []method) map[string]method {
	table := make(map[string]method, len(list))
	for _, m := range list {
		table[m.path] = m
	}
	return table
}

// transport sends a call to one node after another, for as long as that is safe.
//
// Invariants:
//  1. A write is sent again only if every earlier attempt was refused or was not sent, or if the ring deduplicates it.
//  2. A write is reported as not applied only if every attempt was, and every repetition that a proxy may have made.
//  3. A read is never reported as possibly applied.
type transport struct {
	pool        *pool
	timeout     time.Duration
	isRouting   bool
	isCombining bool
	points      pointCache

	createdAt    time.Time
	refreshDue   atomic.Int64
	isRefreshing atomic.Bool
}

// call is a request, with the message that takes its first response.
type call struct {
	method            string
	request, response proto.Message
	effect            effect
	isStream          bool
	// The key whose leader gets the call. By default, the request decides.
	key string
	// If set, the exchange lasts until this ends, and the call's own context only limits the retries.
	lifetime context.Context
	// Whether its caller can do without it, so that it ends as soon as a proxy does not know it.
	isOptional bool
	// For a repetition: the failure that has left the outcome unknown.
	lost *Error
}

// Invoke implements [grpc.ClientConnInterface].
func (t *transport) Invoke(ctx context.Context, method string, request, response any, _ ...grpc.CallOption) error {
	effect := methods[method].effect
	// A repetition would find the lease of the first attempt, and report that nothing was applied.
	if grant, isGrant := request.(*pb.GrantRequest); isGrant && grant.Lease != 0 {
		effect = write
	}
	return t.unary(ctx, method, request.(proto.Message), response.(proto.Message), effect)
}

// NewStream implements [grpc.ClientConnInterface].
func (t *transport) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, malformed("this connection has no streams", "use Watch")
}

func (t *transport) unary(ctx context.Context, method string, request, response proto.Message, effect effect) error {
	return t.complete(ctx, call{method: method, request: request, response: response, effect: effect})
}

// complete makes a call that has one response.
func (t *transport) complete(ctx context.Context, c call) error {
	err := t.runWithin(ctx, t.timeout, c)
	if c.effect == deduplicated && errors.Is(err, ErrOutcomeUnknown) && !hasCode(err, codeCommitUnknown) {
		c.effect, c.lost = repetition, err.(*Error)
		return t.runWithin(ctx, 2*t.timeout, c)
	}
	return err
}

func (t *transport) runWithin(ctx context.Context, defaultTimeout time.Duration, c call) error {
	ctx, deadline := withDefaultTimeout(ctx, defaultTimeout)
	defer deadline.release()
	_, err := t.run(ctx, c)
	return err
}

// open makes a call that may wait for as long as ctx lasts. It gives up if no node has accepted it within the timeout.
func (t *transport) open(ctx context.Context, c call) (*exchange, error) {
	c.effect, c.lifetime = read, ctx
	ctx, cancel := context.WithTimeout(ctx, t.timeout)
	defer cancel()
	return t.run(ctx, c)
}

func (t *transport) run(ctx context.Context, c call) (*exchange, error) {
	t.refreshIfDue()
	if c.key == "" {
		c.key = routingKey(c.request)
	}
	r := retries{call: c, reported: c.lost}
	for ; ; r.round++ {
		nodes, mayPass := []*node{t.firstFor(&c)}, false
		for i := 0; i < len(nodes); i++ {
			if isClosed(t.pool.closed) {
				r.record(clientClosed())
			}
			if isClosed(t.pool.closed) || ended(ctx) != nil {
				return nil, r.failure(ctx)
			}
			e, failure := t.try(ctx, nodes[i], &r)
			if failure == nil {
				return e, nil
			}
			r.record(failure)
			mayPass = mayPass || failure.kind != ErrAccessDenied || r.effect == repetition
			if failure.isTransient && ctx.Err() != context.Canceled {
				nodes[i].avoid()
			}
			if r.endsWith(failure) {
				return nil, r.failure(ctx)
			}
			if i == 0 {
				nodes = append(nodes, t.pool.others(nodes[0])...)
			}
		}
		// Waiting cannot fix a wrong certificate.
		if !mayPass {
			return nil, r.failure(ctx)
		}
		sleep(ctx, jittered(shorter(r.grown(backoffMin), backoffMax)))
	}
}

// try makes one attempt, and another one if the token was refused and its file has a new one.
func (t *transport) try(ctx context.Context, n *node, r *retries) (e *exchange, failure *Error) {
	began := time.Since(t.createdAt)
	deadline, _ := ctx.Deadline()
	a := attempt{
		method:         r.method,
		request:        r.request,
		isStream:       r.isStream,
		isWrite:        r.isWrite(),
		token:          t.pool.identity.current(tokenFileAgeMax).token,
		connectTimeout: r.grown(checkTimeout),
		// After all nodes have failed, they may only be slow, or unready but with a quorum for this key.
		needsConfirmation: r.isWrite() && r.round == 0,
		mayLeave:          r.effect != write && r.round == 0 || r.lifetime != nil,
		// Another refusal would come too late, and "not applied" would become "outcome unknown".
		needsNewCheck: r.isWrite() && r.refusalTook > 0 && time.Until(deadline) < 2*r.refusalTook+checkTimeout,
	}
	if r.lifetime != nil {
		ctx = r.lifetime
	}
	isDone := false
	// A write that a proxy may have repeated must keep its ticket, and a stream carries none.
	if t.isCombining && r.lifetime == nil && r.sendings == (sendings{}) && methods[r.method].sharesStream {
		failure, isDone = n.combiner.call(ctx, a, r.response)
	}
	if !isDone {
		e, failure = t.callSingly(ctx, n, a, r)
	}
	switch {
	case failure == nil:
	case failure.Code == codeNoQuorum:
		r.refusalTook = time.Since(t.createdAt) - began
	case failure.Code == codeUnauthenticated && t.pool.identity.current(0).token != a.token:
		return t.try(ctx, n, r)
	}
	return e, failure
}

// routingKey returns the key or the collection that decides a request's partition, or "" if any node does as well.
func routingKey(request proto.Message) string {
	// For a stale read, a near replica is better than a far leader.
	if r, ok := request.(interface{ GetStale() *pb.StaleRead }); ok && r.GetStale() != nil {
		return ""
	}
	switch r := request.(type) {
	case *pb.PointRequest:
		return r.GetCollection() + r.GetKey()
	case interface{ GetOperations() []*pb.Operation }:
		if in, ok := request.(interface{ GetCollection() string }); ok && in.GetCollection() != "" {
			return in.GetCollection()
		}
		return leastWrittenKey(r.GetOperations())
	case *pb.PutForRequest, *pb.PutForOperation, *pb.KeepTtlRequest:
		return keyInside(request)
	case interface{ GetCollection() string }:
		return r.GetCollection()
	case interface{ GetKey() string }:
		return r.GetKey()
	}
	return ""
}

// leastWrittenKey returns the key whose partition decides a transaction. Without a write, it is the first key.
// That key is checked last, so opposite transfers would deadlock if the order of the operations chose it.
func leastWrittenKey(operations []*pb.Operation) (least string) {
	for _, op := range operations {
		if op.GetGet() != nil {
			continue
		}
		if key := keyInside(op); least == "" || key < least {
			least = key
		}
	}
	if least == "" && len(operations) > 0 {
		return keyInside(operations[0])
	}
	return least
}

// keyInside returns the key of the request that a message wraps.
func keyInside(wrapper proto.Message) string {
	// Reflection would be a large part of a transaction's cost.
	if op, isOperation := wrapper.(*pb.Operation); isOperation {
		if key := op.GetGet().GetKey() + op.GetPut().GetKey() + op.GetAddOnNumber().GetKey(); key != "" {
			return key
		}
	}
	var key string
	wrapper.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if field.Message() != nil {
			key = routingKey(value.Message().Interface())
		}
		return key == ""
	})
	return key
}

// retries is the state of one call.
type retries struct {
	call
	sendings
	// How often every node has failed.
	round int
	// The most telling failure so far.
	reported *Error
	// How long a node took to answer that there is no quorum.
	refusalTook time.Duration
}

func (r *retries) isWrite() bool {
	return r.effect == write || r.effect == deduplicated
}

func (r *retries) endsWith(failure *Error) bool {
	if r.effect == repetition {
		return failure.Code == codeCommitUnknown
	}
	return !failure.isTransient || failure.isUnknown && r.isWrite() || r.isOptional && failure.Code == codeNotKvnode
}

func (r *retries) grown(d time.Duration) time.Duration {
	if r.round > 8 {
		return d << 8
	}
	return d << r.round
}

func (r *retries) rank(e *Error) int {
	switch {
	case e.isUnknown && r.effect == repetition:
		return 6
	case !e.isTransient && e.Code != codeCannotConnect:
		// This is the ring's answer to the call.
		return 5
	case e.isUnknown && r.effect != read:
		return 4
	case !e.isTransient:
		return 3
	case e.isUnknown:
		return 1
	case e.Code == codeCannotConnect:
		return 0
	}
	return 2
}

func (r *retries) record(e *Error) {
	// A later attempt to connect may only have been cut short by the deadline.
	if r.reported == nil || r.rank(e) > r.rank(r.reported) || r.rank(e) == r.rank(r.reported) && r.rank(e) > 0 {
		r.reported = e
	}
}

func (r *retries) failure(ctx context.Context) error {
	if r.reported == nil {
		r.reported = notApplied(ErrUnavailable, codeNoResponse, "the call was not sent", "its context has ended",
			"retry with another context")
	}
	if r.effect == read {
		r.reported = r.reported.ofRead()
	}
	r.reported = r.outcome(r.reported)
	r.reported.wrapped = ended(ctx)
	return r.reported
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
	return ended(ctx) == nil
}

// jittered lengthens a pause by up to half, so that clients do not retry in lockstep.
func jittered(pause time.Duration) time.Duration {
	return pause + time.Duration(randomBelow(int64(pause/2)+1))
}

func shorter(a, b time.Duration) time.Duration {
	if a < b {
		return a
	}
	return b
}
