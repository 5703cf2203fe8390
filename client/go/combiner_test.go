package kvnode

// Combined calls against a mock, which answers what and when the test says.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// gatherer is a client of one node, whose test decides which calls are combined.
type gatherer struct {
	*Client
	t        *testing.T
	combiner *combiner
	// No group starts while it is locked.
	gate sync.RWMutex
}

func newGatherer(t *testing.T, config Config) *gatherer {
	config.DisableRouting = true
	g := &gatherer{Client: connect(t, config), t: t}
	g.combiner = g.transport.pool.nodes[0].combiner
	g.combiner.yield = func() {
		g.gate.RLock()
		defer g.gate.RUnlock()
	}
	return g
}

// outcome delivers the error of a call.
type outcome chan error

func inBackground(call func() error) outcome {
	o := make(outcome, 1)
	go func() { o <- call() }()
	return o
}

// gather starts each call when the one before it has joined a group or has ended. The caller must unlock the gate.
func (g *gatherer) gather(calls ...func() error) (outcomes []outcome) {
	g.gate.Lock()
	// The first call must not be alone.
	g.combiner.inProgress.Add(1)
	defer g.combiner.inProgress.Add(-1)
	known := map[*combinedCall]bool{}
	hasNewCall := func() (isNew bool) {
		g.combiner.mutex.Lock()
		defer g.combiner.mutex.Unlock()
		for _, group := range g.combiner.gathering {
			last := group.calls[len(group.calls)-1]
			isNew, known[last] = isNew || !known[last], true
		}
		return isNew
	}
	hasNewCall()
	for _, call := range calls {
		o := inBackground(call)
		for !hasNewCall() && len(o) == 0 {
			time.Sleep(100 * time.Microsecond)
		}
		outcomes = append(outcomes, o)
	}
	return outcomes
}

// together makes the calls wait for the node at the same time, in this order.
func (g *gatherer) together(calls ...func() error) []outcome {
	defer g.gate.Unlock()
	return g.gather(calls...)
}

func (g *gatherer) put(ctx context.Context, key string, value any) func() error {
	return func() error { return errorOf(g.Put(ctx, key, value)) }
}

func (g *gatherer) puts(count int, value any) (calls []func() error) {
	for i := 0; i < count; i++ {
		calls = append(calls, g.put(ctx, fmt.Sprint(g.t.Name(), i), value))
	}
	return calls
}

func (g *gatherer) get(key string) func() error {
	return func() error { return g.Get(ctx, key, new(any)) }
}

func (g *gatherer) pausedFor() time.Duration {
	g.combiner.mutex.Lock()
	defer g.combiner.mutex.Unlock()
	return time.Until(g.combiner.singlyUntil)
}

func allSucceed(outcomes []outcome) {
	for _, o := range outcomes {
		ok(<-o)
	}
}

// mock answers single calls at once, and hands each combined request to the test.
type mock struct {
	pb.UnimplementedKvServer
	healthpb.UnimplementedHealthServer
	server   *grpc.Server
	requests chan *mockRequest
	singles  atomic.Int64
	// A health check waits while it is locked.
	health sync.RWMutex
}

type mockRequest struct {
	*pb.CombineRequest
	stream pb.Kv_CombineServer
	// It takes the status of the stream.
	end chan error
}

func newMock(t *testing.T, config Config) (*mock, *gatherer) {
	m := &mock{server: grpc.NewServer(), requests: make(chan *mockRequest, 16)}
	pb.RegisterKvServer(m.server, m)
	healthpb.RegisterHealthServer(m.server, m)
	listener := must(net.Listen("tcp", subnet+".254:0"))
	go m.server.Serve(listener)
	t.Cleanup(m.server.Stop)
	config.Endpoints = listener.Addr().String()
	return m, newGatherer(t, config)
}

func (m *mock) Check(context.Context, *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	m.health.RLock()
	defer m.health.RUnlock()
	return &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_SERVING}, nil
}

func (m *mock) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	m.singles.Add(1)
	return &pb.PutResponse{}, nil
}

func (m *mock) Get(context.Context, *pb.GetRequest) (*pb.GetResponse, error) {
	m.singles.Add(1)
	return &pb.GetResponse{}, nil
}

func (m *mock) Combine(request *pb.CombineRequest, stream pb.Kv_CombineServer) error {
	r := &mockRequest{request, stream, make(chan error, 1)}
	m.requests <- r
	select {
	case err := <-r.end:
		return err
	case <-stream.Context().Done():
		return nil
	}
}

// hasGot checks the number of single calls, and that no request has come beyond those that the test has taken.
func (m *mock) hasGot(t *testing.T, singles int) {
	t.Helper()
	equal(t, []int{int(m.singles.Load()), len(m.requests)}, []int{singles, 0})
}

func written(indexes ...uint32) *pb.CombineResponse {
	response := &pb.CombineResponse{}
	for _, index := range indexes {
		result := &pb.OperationResult{Kind: &pb.OperationResult_Put{Put: &pb.PutResponse{Version: uint64(index)}}}
		response.Results = append(response.Results, &pb.CombinedResult{Index: index, Result: result})
	}
	return response
}

func (r *mockRequest) send(response *pb.CombineResponse) { ok(r.stream.Send(response)) }

// writeAll answers each call as a put, and returns the keys.
func (r *mockRequest) writeAll() (keys []string) {
	var indexes []uint32
	for i, call := range r.Calls {
		indexes, keys = append(indexes, uint32(i)), append(keys, call.Operation.GetPut().GetKey())
	}
	r.send(written(indexes...))
	r.end <- nil
	return keys
}

func TestNoCombinedCallWaitsForAnotherCallOrRequest(t *testing.T) {
	m, kv := newMock(t, Config{})
	var version uint64
	first := kv.together(kv.put(ctx, "slow", 1), func() (err error) {
		version, err = kv.Put(ctx, "fast", 1)
		return err
	})
	r := <-m.requests
	r.send(written(1))
	ok(<-first[1])
	equal(t, version, uint64(1))

	second := kv.together(kv.put(ctx, "a", 1), kv.put(ctx, "b", 1))
	equal(t, (<-m.requests).writeAll(), []string{"a", "b"})
	allSucceed(second)
	equal(t, len(first[0]), 0)
	r.send(written(0))
	ok(<-first[0])
	m.hasGot(t, 0)
	// The client closes a stream that the node leaves open.
	<-r.stream.Context().Done()
}

func nestedValue(levels int) *pb.Value {
	value := must(encode(1))
	for ; levels > 0; levels-- {
		value = &pb.Value{Kind: &pb.Value_ObjectValue{ObjectValue: &pb.ObjectValue{Fields: map[string]*pb.Value{"": value}}}}
	}
	return value
}

func TestLoneLargeTracedAndInvalidCallsAreSentSingly(t *testing.T) {
	m, kv := newMock(t, Config{})
	// A lone call does not even yield.
	kv.gate.Lock()
	must(kv.Put(ctx, "lone", 1))
	kv.gate.Unlock()
	allSucceed(kv.together(kv.put(ctx, "the only write", 1), kv.get("the only read")))
	m.hasGot(t, 3)

	outcomes := kv.together(
		kv.put(ctx, "\xff", 1),
		kv.put(ctx, "a", 1),
		kv.put(ctx, "large", make([]byte, combinedCallBytesMax)),
		kv.put(metadata.AppendToOutgoingContext(ctx, "traceparent", "any"), "traced", 1),
		func() error {
			return errorOf(pb.NewKvClient(kv.Conn()).Put(ctx, &pb.PutRequest{Value: nestedValue(depthMax + 1)}))
		},
		kv.put(ctx, "b", 1),
	)
	equal(t, (<-m.requests).writeAll(), []string{"a", "b"})
	fails(t, <-outcomes[0], codeRequestMalformed, ErrNotApplied)
	allSucceed(outcomes[1:])
	m.hasGot(t, 6)

	m, kv = newMock(t, Config{DisableCombining: true})
	allSucceed(kv.together(kv.puts(3, 1)...))
	m.hasGot(t, 3)
}

func TestCallsWithDifferentTokensShareNoRequest(t *testing.T) {
	m, kv := newMock(t, Config{Token: "old"})
	renewed := func() error {
		id := kv.transport.pool.identity
		id.mutex.Lock()
		id.login.token = "new"
		id.mutex.Unlock()
		return kv.put(ctx, "new", 1)()
	}
	outcomes := kv.together(kv.put(ctx, "old", 1), kv.put(ctx, "old", 1), renewed, renewed)
	for i := 0; i < 2; i++ {
		r := <-m.requests
		headers, _ := metadata.FromIncomingContext(r.stream.Context())
		token := strings.TrimPrefix(headers.Get("authorization")[0], "Bearer ")
		equal(t, r.writeAll(), []string{token, token})
	}
	allSucceed(outcomes)
}

func TestACombinedRequestKeepsTheNodesLimits(t *testing.T) {
	m, kv := newMock(t, Config{})
	for count, valueBytes := range map[int]int{combinedCallsMax + 2: 1, 20: 4000} {
		outcomes := kv.together(kv.puts(count, make([]byte, valueBytes))...)
		for _, r := range []*mockRequest{<-m.requests, <-m.requests} {
			equal(t, len(r.Calls) <= 256 && proto.Size(r.CombineRequest) <= 64<<10, true)
			count -= len(r.writeAll())
		}
		equal(t, count, 0)
		allSucceed(outcomes)
	}
	m.hasGot(t, 0)
}

func TestEachCombinedCallKeepsItsDeadlineAndItsCancellation(t *testing.T) {
	m, kv := newMock(t, Config{})
	must(kv.Put(ctx, "connected", 1))
	unsent, cancelUnsent := context.WithCancel(ctx)
	sent, cancelSent := context.WithCancel(within(t, time.Hour))
	outcomes := kv.gather(kv.put(within(t, 3*time.Second), "short", 1), kv.put(unsent, "unsent", 1), kv.put(sent, "sent", 1))
	cancelUnsent()
	kv.gate.Unlock()
	fails(t, <-outcomes[1], "", ErrNotApplied, context.Canceled)

	r := <-m.requests
	short, long := r.Calls[0].TimeoutMilliseconds, r.Calls[1].TimeoutMilliseconds
	equal(t, []any{len(r.Calls), short > 0 && short <= 3000, long > 3_000_000 && long <= 3_600_000}, []any{2, true, true})
	fails(t, <-outcomes[0], codeTimedOut, ErrOutcomeUnknown, context.DeadlineExceeded)
	ok(r.stream.Context().Err())
	cancelSent()
	fails(t, <-outcomes[2], codeTimedOut, ErrOutcomeUnknown, context.Canceled)
	<-r.stream.Context().Done()
	m.hasGot(t, 1)
}

func TestCallsThatEndBeforeTheirRequestIsSentAreNotApplied(t *testing.T) {
	m, kv := newMock(t, Config{})
	// The first writes wait for a health check.
	m.health.Lock()
	early, cancel := context.WithCancel(ctx)
	outcomes := kv.together(kv.put(early, "a", 1), kv.put(early, "b", 1))
	until(t, "the request has started", func() bool {
		kv.combiner.mutex.Lock()
		defer kv.combiner.mutex.Unlock()
		for _, g := range kv.combiner.gathering {
			return g.cancel != nil
		}
		return false
	})
	cancel()
	for _, o := range outcomes {
		fails(t, <-o, codeCannotConnect, ErrNotApplied, context.Canceled)
	}
	m.health.Unlock()
	// The abandoned group takes no later call along.
	outcomes = kv.together(kv.put(ctx, "c", 1), kv.put(ctx, "d", 1))
	equal(t, (<-m.requests).writeAll(), []string{"c", "d"})
	allSucceed(outcomes)
	m.hasGot(t, 0)

	// A group of one is sent singly, unless its call has ended meanwhile.
	early, cancel = context.WithCancel(ctx)
	outcomes = kv.gather(kv.put(early, "e", 1))
	cancel()
	kv.gate.Unlock()
	fails(t, <-outcomes[0], codeCannotConnect, ErrNotApplied, context.Canceled)
	m.hasGot(t, 0)

	m, kv = newMock(t, Config{Timeout: time.Second})
	m.server.Stop()
	for _, o := range kv.together(kv.puts(2, 1)...) {
		fails(t, <-o, codeCannotConnect, ErrNotApplied, ErrUnavailable)
	}
}

func TestAnErrorBeforeTheFirstResponseIsThatOfEachCall(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.puts(2, 1)...)
	(<-m.requests).end <- nodeError(codes.InvalidArgument, "KV-REQ-001", "not_done")
	first, second := <-outcomes[0], <-outcomes[1]
	fails(t, first, "KV-REQ-001", ErrNotApplied)
	equal(t, first, second)
	first.(*Error).Facts["changed"] = "by its caller"
	equal(t, len(second.(*Error).Facts), 0)

	outcomes = kv.together(kv.puts(2, 1)...)
	(<-m.requests).end <- status.Error(codes.Unavailable, "a proxy has lost the node")
	for _, o := range outcomes {
		fails(t, <-o, codeConnectionLost, ErrOutcomeUnknown)
	}

	outcomes = kv.together(kv.puts(2, 1)...)
	(<-m.requests).end <- status.Error(codes.ResourceExhausted, "a proxy has dropped the response")
	for _, o := range outcomes {
		fails(t, <-o, codeConnectionLost, ErrOutcomeUnknown)
	}
	m.hasGot(t, 0)
}

func TestCallsAreSentSinglyAfterARefusalThatTheyWouldNotMeet(t *testing.T) {
	for _, refusal := range []error{
		status.Error(codes.Unimplemented, "an older node"),
		status.Error(codes.PermissionDenied, "a proxy"),
		nodeError(codes.ResourceExhausted, codeRequestsFull, "not_done"),
	} {
		m, kv := newMock(t, Config{})
		outcomes := kv.together(kv.puts(2, 1)...)
		(<-m.requests).end <- refusal
		allSucceed(outcomes)
		m.hasGot(t, 2)
	}
}

func TestARefusedCallIsRetriedAlone(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.puts(2, 1)...)
	response := written(0, 1)
	response.Results[1].Result.Kind = &pb.OperationResult_Error{Error: &pb.OperationError{
		Code: int32(codes.Unavailable), Metadata: map[string]string{"code": codeNoQuorum, "outcome": "not_done"},
	}}
	(<-m.requests).send(response)
	allSucceed(outcomes)
	m.hasGot(t, 1)
}

func TestAnUnansweredWriteIsUnknownHoweverItsStreamEnds(t *testing.T) {
	for name, end := range map[string]func(*mock, *mockRequest){
		"refusal":       func(_ *mock, r *mockRequest) { r.end <- nodeError(codes.Unavailable, codeNoQuorum, "not_done") },
		"login":         func(_ *mock, r *mockRequest) { r.end <- status.Error(codes.Unauthenticated, "late") },
		"unimplemented": func(_ *mock, r *mockRequest) { r.end <- status.Error(codes.Unimplemented, "late") },
		"other ring": func(_ *mock, r *mockRequest) {
			r.stream.SetTrailer(metadata.Pairs(ringHeader, "other"))
			r.end <- status.Error(codes.Unavailable, "late")
		},
		"success":           func(_ *mock, r *mockRequest) { r.end <- nil },
		"lost connection":   func(m *mock, _ *mockRequest) { m.server.Stop() },
		"index too large":   func(_ *mock, r *mockRequest) { r.send(written(1, 2)) },
		"index repeated":    func(_ *mock, r *mockRequest) { r.send(written(0)) },
		"declined too late": func(_ *mock, r *mockRequest) { r.send(&pb.CombineResponse{Declined: []uint32{1, 0}}) },
		"done and declined": func(_ *mock, r *mockRequest) {
			r.send(&pb.CombineResponse{Results: written(1).Results, Declined: []uint32{1}})
		},
		"no result": func(_ *mock, r *mockRequest) { r.send(&pb.CombineResponse{Results: []*pb.CombinedResult{{Index: 1}}}) },
		"wrong kind": func(_ *mock, r *mockRequest) {
			response := written(1)
			response.Results[0].Result.Kind = &pb.OperationResult_Get{Get: &pb.GetResponse{}}
			r.send(response)
		},
		"empty error": func(_ *mock, r *mockRequest) {
			response := written(1)
			response.Results[0].Result.Kind = &pb.OperationResult_Error{Error: &pb.OperationError{}}
			r.send(response)
		},
	} {
		t.Run(name, func(t *testing.T) {
			m, kv := newMock(t, Config{})
			outcomes := kv.together(kv.puts(2, 1)...)
			r := <-m.requests
			r.send(written(0))
			ok(<-outcomes[0])
			end(m, r)
			err := <-outcomes[1]
			fails(t, err, "", ErrOutcomeUnknown)
			equal(t, errors.Is(err, context.DeadlineExceeded), false)
			<-r.stream.Context().Done()
			m.hasGot(t, 0)
		})
	}
}

func TestAnUnansweredReadIsRepeated(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.get("a"), kv.get("b"))
	r := <-m.requests
	r.send(written(0))
	ok(<-outcomes[0])
	r.end <- status.Error(codes.Internal, "broken")
	ok(<-outcomes[1])
	m.hasGot(t, 2)
}

func TestDeclinedCallsAreSentSinglyAndManyOfThemPauseCombining(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.puts(4, 1)...)
	r := <-m.requests
	r.send(&pb.CombineResponse{Declined: []uint32{0}})
	ok(<-outcomes[0])
	equal(t, kv.combiner.singlyUntil.IsZero(), true)
	r.send(&pb.CombineResponse{Results: written(2, 3).Results, Declined: []uint32{1}})
	allSucceed(outcomes[1:])
	equal(t, kv.pausedFor() > -patience && kv.pausedFor() <= time.Second, true)
	m.hasGot(t, 2)

	until(t, "the pause has ended", func() bool { return !kv.combiner.isPaused() })
	outcomes = kv.together(kv.puts(2, 1)...)
	(<-m.requests).writeAll()
	allSucceed(outcomes)
}

func TestCloseEndsCombinedCallsAndTheirGoroutines(t *testing.T) {
	m, kv := newMock(t, Config{})
	sent := kv.together(kv.puts(2, 1)...)
	r := <-m.requests
	unsent := kv.gather(kv.puts(2, 1)...)
	kv.Close()
	kv.gate.Unlock()
	for i := range sent {
		fails(t, <-sent[i], "", ErrOutcomeUnknown)
		fails(t, <-unsent[i], codeCannotConnect, ErrNotApplied)
	}
	<-r.stream.Context().Done()
	stacks := make([]byte, 4<<20)
	until(t, "no goroutine is left", func() bool {
		return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), "(*combiner)")
	})
	m.hasGot(t, 0)
}
