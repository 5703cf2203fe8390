package kvnode

// The stream of calls against a mock, which answers what and when the test says.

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
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

// gatherer is a client of one node, whose test decides which calls share a request.
type gatherer struct {
	*Client
	t        *testing.T
	combiner *combiner
	// No request is sent while it is locked.
	gate sync.RWMutex
}

func newGatherer(t *testing.T, config Config) *gatherer {
	config.DisableRouting = true
	g := &gatherer{Client: connect(t, config), t: t}
	g.combiner = g.transport.pool.nodes[0].combiner
	yield := func() {
		g.gate.RLock()
		defer g.gate.RUnlock()
	}
	g.combiner.yield.Store(&yield)
	return g
}

// stream returns the shared stream, once it is open.
func (g *gatherer) stream() (s *callStream) {
	until(g.t, "a stream is open", func() bool {
		l := must(g.combiner.node.acquire())
		defer l.users.Done()
		a := attempt{token: g.transport.pool.identity.current(tokenFileAgeMax).token, connectTimeout: patience}
		if s, _ = g.combiner.stream(ctx, l, a, true); s != nil {
			<-s.opened
		}
		return s != nil && !s.isEnding.Load()
	})
	return s
}

// outcome delivers the error of a call.
type outcome chan error

func inBackground(call func() error) outcome {
	o := make(outcome, 1)
	go func() { o <- call() }()
	return o
}

// gather starts each call when the one before it is queued or has ended. The caller must unlock the gate.
func (g *gatherer) gather(calls ...func() error) (outcomes []outcome) {
	s := g.stream()
	g.gate.Lock()
	// The first call must not pass the gate as a lone one.
	s.mutex.Lock()
	s.wasBusy = true
	s.mutex.Unlock()
	queued := func() int {
		s.mutex.Lock()
		defer s.mutex.Unlock()
		return len(s.queue)
	}
	for _, call := range calls {
		before := queued()
		o := inBackground(call)
		for queued() == before && len(o) == 0 && !s.isEnding.Load() {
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

// mock answers single calls at once, and hands the requests of its streams to the test.
type mock struct {
	pb.UnimplementedKvServer
	pb.UnimplementedCallsServer
	pb.UnimplementedTransactionsServer
	healthpb.UnimplementedHealthServer
	server           *grpc.Server
	requests         chan *mockRequest
	singles, tickets atomic.Int64
	// If set, it replaces the opening of a stream.
	refusal atomic.Pointer[func(context.Context) error]
	// Whether the client's address is hidden from it, as a proxy does. No other header reveals that.
	isProxy atomic.Bool
	// A health check waits while it is locked.
	health sync.RWMutex
}

type mockRequest struct {
	*pb.CallsRequest
	// The number of its first call.
	first  uint64
	stream pb.Calls_ExchangeServer
	// It takes the status of the stream.
	end chan error
}

func newMock(t *testing.T, config Config) (*mock, *gatherer) {
	m := &mock{server: grpc.NewServer(), requests: make(chan *mockRequest, 16)}
	pb.RegisterKvServer(m.server, m)
	pb.RegisterCallsServer(m.server, m)
	pb.RegisterTransactionsServer(m.server, m)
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

func (m *mock) Put(ctx context.Context, _ *pb.PutRequest) (*pb.PutResponse, error) {
	headers, _ := metadata.FromIncomingContext(ctx)
	m.singles.Add(1)
	m.tickets.Add(int64(len(headers.Get(ticketHeader))))
	return &pb.PutResponse{}, nil
}

func (m *mock) Get(context.Context, *pb.GetRequest) (*pb.GetResponse, error) {
	m.singles.Add(1)
	return &pb.GetResponse{}, nil
}

func (m *mock) Point(context.Context, *pb.PointRequest) (*pb.CommitPoint, error) {
	return &pb.CommitPoint{Point: []byte("point"), LifetimeMilliseconds: 60_000}, nil
}

func (m *mock) Exchange(stream pb.Calls_ExchangeServer) error {
	if opening, err := stream.Recv(); err != nil || len(opening.Calls) > 0 {
		return status.Error(codes.Internal, "the stream does not begin with an empty request")
	}
	if refusal := m.refusal.Load(); refusal != nil {
		return (*refusal)(stream.Context())
	}
	headers, _ := metadata.FromIncomingContext(stream.Context())
	client, _ := peer.FromContext(stream.Context())
	if !m.isProxy.Load() && strings.Join(headers.Get(directHeader), "") == client.Addr.String() {
		ok(stream.SetHeader(metadata.Pairs(directHeader, "true")))
	}
	end := make(chan error, 1)
	_ = stream.Send(&pb.CallsResponse{})
	go func() {
		for number := uint64(0); ; {
			request, err := stream.Recv()
			if err != nil {
				return
			}
			m.requests <- &mockRequest{request, number, stream, end}
			number += uint64(len(request.Calls))
		}
	}()
	select {
	case err := <-end:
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

func (r *mockRequest) send(results ...*pb.CallResult) {
	ok(r.stream.Send(&pb.CallsResponse{Results: results}))
}

// write answers calls as puts. A call's version is its position in the request.
func (r *mockRequest) write(positions ...uint64) {
	for _, position := range positions {
		r.send(resultOf(r.first+position, &pb.PutResponse{Version: position}, nil))
	}
}

// writeAll answers each call as a put, and returns the keys.
func (r *mockRequest) writeAll() (keys []string) {
	for i, call := range r.Calls {
		put := &pb.PutRequest{}
		ok(proto.Unmarshal(call.Request, put))
		r.write(uint64(i))
		keys = append(keys, put.Key)
	}
	return keys
}

func (r *mockRequest) header(name string) []string {
	headers, _ := metadata.FromIncomingContext(r.stream.Context())
	return headers.Get(name)
}

func TestNoCallWaitsForAnotherCallOrRequest(t *testing.T) {
	m, kv := newMock(t, Config{})
	var version uint64
	first := kv.together(kv.put(ctx, "slow", 1), func() (err error) {
		version, err = kv.Put(ctx, "fast", 1)
		return err
	})
	r := <-m.requests
	r.write(1)
	ok(<-first[1])
	equal(t, version, uint64(1))

	second := kv.together(kv.put(ctx, "a", 1), kv.put(ctx, "b", 1))
	next := <-m.requests
	equal(t, []any{next.writeAll(), next.first}, []any{[]string{"a", "b"}, uint64(2)})
	allSucceed(second)
	equal(t, len(first[0]), 0)
	r.write(0)
	ok(<-first[0])
	m.hasGot(t, 0)
}

func TestAResponseInPartsLetsOthersPass(t *testing.T) {
	m, kv := newMock(t, Config{})
	var value string
	outcomes := kv.together(func() error { return kv.Get(ctx, "large", &value) }, kv.put(ctx, "small", 1))
	r, whole := <-m.requests, must(proto.Marshal(&pb.GetResponse{Value: must(encode("in three parts"))}))
	r.send(&pb.CallResult{Response: whole[:3], HasMore: true}, &pb.CallResult{Response: whole[3:5], HasMore: true})
	r.write(1)
	ok(<-outcomes[1])
	r.send(&pb.CallResult{Response: whole[5:]})
	ok(<-outcomes[0])
	equal(t, value, "in three parts")
}

func nestedValue(levels int) *pb.Value {
	value := must(encode(1))
	for ; levels > 0; levels-- {
		value = &pb.Value{Kind: &pb.Value_ObjectValue{ObjectValue: &pb.ObjectValue{Fields: map[string]*pb.Value{"": value}}}}
	}
	return value
}

func TestAWriteThatIsLargeOrHasMetadataGetsAStreamOfItsOwn(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.put(ctx, "\xff", 1), kv.put(metadata.AppendToOutgoingContext(ctx, "traceparent", "any"), "traced", 1))
	shared := <-m.requests
	equal(t, []any{shared.writeAll(), shared.Calls[0].Traceparent}, []any{[]string{"traced"}, "any"})
	fails(t, <-outcomes[0], codeRequestMalformed, ErrNotApplied)
	ok(<-outcomes[1])

	tagged := metadata.AppendToOutgoingContext(ctx, "tenant", "a")
	for tags, put := range []func() error{kv.put(ctx, "own", make([]byte, sharedCallBytesMax)), kv.put(tagged, "own", 1)} {
		o := inBackground(put)
		r := <-m.requests
		equal(t, []any{r.writeAll(), r.first, len(r.header("tenant"))}, []any{[]string{"own"}, uint64(0), tags})
		ok(<-o)
		// The client ends a stream that the node leaves open.
		<-r.stream.Context().Done()
	}
	ok(kv.Get(tagged, "read singly", new(any)))
	m.hasGot(t, 1)
}

func TestAnotherTokenGetsAnotherStream(t *testing.T) {
	m, kv := newMock(t, Config{Token: "old"})
	old := kv.together(kv.put(ctx, "a", 1))
	first, id := <-m.requests, kv.transport.pool.identity
	id.mutex.Lock()
	id.login.token = "new"
	id.mutex.Unlock()
	renewed := inBackground(kv.put(ctx, "b", 1))
	second := <-m.requests
	equal(t, [][]string{first.header("authorization"), second.header("authorization")}, [][]string{{"Bearer old"}, {"Bearer new"}})
	first.writeAll()
	second.writeAll()
	allSucceed(append(old, renewed))
}

func TestARequestKeepsTheNodesLimit(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.puts(20, make([]byte, 4000))...)
	first, second := <-m.requests, <-m.requests
	equal(t, []any{proto.Size(first.CallsRequest) <= 64<<10, len(first.writeAll()) + len(second.writeAll())}, []any{true, 20})
	allSucceed(outcomes)
	m.hasGot(t, 0)
}

func TestAStreamStaysBelowOneMebibyteUnlessTheNodeSaysThatItIsDirect(t *testing.T) {
	for isProxy, streams := range map[bool]int{true: 2, false: 1} {
		m, kv := newMock(t, Config{})
		m.isProxy.Store(isProxy)
		// The first stream may begin before the client has an address.
		kv.stream().retire()
		const calls = 100
		outcomes, bytes := kv.together(kv.puts(calls, make([]byte, 15_000))...), map[pb.Calls_ExchangeServer]int{}
		for written := 0; written < calls; {
			r := <-m.requests
			bytes[r.stream] += proto.Size(r.CallsRequest)
			equal(t, !isProxy || bytes[r.stream] < 1<<20, true)
			written += len(r.writeAll())
		}
		allSucceed(outcomes)
		equal(t, len(bytes), streams)
		m.hasGot(t, 0)
	}
}

// The mock passes its health checks, as a load balancer with other nodes does.
func TestLaterCallsLeaveAStreamThatOwesAResponseOrHasOutlivedItsTime(t *testing.T) {
	t.Parallel()
	m, kv := newMock(t, Config{})
	put := func() *mockRequest {
		o := inBackground(kv.put(ctx, "later", 1))
		r := <-m.requests
		r.writeAll()
		ok(<-o)
		return r
	}
	held := kv.together(kv.put(ctx, "held", 1))
	silent := <-m.requests
	time.Sleep(unansweredMax + time.Millisecond)
	second := put()
	equal(t, second.stream != silent.stream, true)
	// The node may only have been slow.
	silent.writeAll()
	allSucceed(held)

	time.Sleep(unansweredMax + time.Millisecond)
	equal(t, put().stream == second.stream, true)
	s := kv.stream()
	s.mutex.Lock()
	s.began = s.began.Add(-streamLifetimeMax)
	s.mutex.Unlock()
	equal(t, put().stream != second.stream, true)
	m.hasGot(t, 0)
}

func TestAGoAwayEndsAStreamAfterItsCalls(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.put(ctx, "sent", 1))
	r, s := <-m.requests, kv.stream()
	stopped := inBackground(func() error {
		m.server.GracefulStop()
		return nil
	})
	until(t, "the stream takes no more calls", s.isEnding.Load)
	r.writeAll()
	allSucceed(outcomes)
	// The server waits for the end of the stream.
	ok(<-stopped)
}

func TestEachCallKeepsItsDeadlineAndItsCancellation(t *testing.T) {
	m, kv := newMock(t, Config{})
	unsent, cancelUnsent := context.WithCancel(ctx)
	sent, cancelSent := context.WithCancel(within(t, time.Hour))
	s := kv.stream()
	outcomes := kv.gather(kv.put(within(t, 3*time.Second), "short", 1), kv.put(unsent, "unsent", 1), kv.put(sent, "sent", 1))
	cancelUnsent()
	kv.gate.Unlock()
	fails(t, <-outcomes[1], codeCannotConnect, ErrNotApplied, context.Canceled)

	r := <-m.requests
	short, long := r.Calls[0].TimeoutMilliseconds, r.Calls[1].TimeoutMilliseconds
	equal(t, []any{len(r.Calls), short > 0 && short <= 3000, long > 3_000_000 && long <= 3_600_000}, []any{2, true, true})
	fails(t, <-outcomes[0], codeTimedOut, ErrOutcomeUnknown, context.DeadlineExceeded)
	cancelSent()
	fails(t, <-outcomes[2], codeTimedOut, ErrOutcomeUnknown, context.Canceled)

	// The results of abandoned calls do not harm the stream.
	r.writeAll()
	until(t, "the overdue results have arrived", s.isUsable)
	later := inBackground(kv.put(ctx, "later", 1))
	r = <-m.requests
	equal(t, []any{r.writeAll(), r.first}, []any{[]string{"later"}, uint64(2)})
	ok(<-later)
	m.hasGot(t, 0)
}

func TestWritesThatEndBeforeTheyAreSentAreNotApplied(t *testing.T) {
	m, kv := newMock(t, Config{})
	// The first write waits for a health check.
	m.health.Lock()
	fails(t, kv.put(within(t, 100*time.Millisecond), "a", 1)(), codeCannotConnect, ErrNotApplied, context.DeadlineExceeded)
	m.health.Unlock()
	m.hasGot(t, 0)

	m, kv = newMock(t, Config{Timeout: time.Second})
	m.server.Stop()
	fails(t, kv.put(ctx, "b", 1)(), codeCannotConnect, ErrNotApplied, ErrUnavailable)
}

func TestWithoutAStreamCallsAreSentSinglyAndWritesHaveTickets(t *testing.T) {
	refuse := func(err error) func(context.Context) error { return func(context.Context) error { return err } }
	for name, refusal := range map[string]func(context.Context) error{
		"no such method":  refuse(status.Error(codes.Unimplemented, "")),
		"strict proxy":    refuse(status.Error(codes.PermissionDenied, "")),
		"short of memory": refuse(nodeError(codes.ResourceExhausted, codeRequestsFull, "not_done")),
		"buffering proxy": func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		},
	} {
		refusal, isLasting := refusal, name != "short of memory"
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m, kv := newMock(t, Config{})
			m.refusal.Store(&refusal)
			ok(kv.put(ctx, "a", 1)())
			ok(kv.get("a")())
			m.hasGot(t, 2)
			equal(t, m.tickets.Load(), int64(1))
			until(t, "the client has given up", func() bool { return kv.pausedFor() > -patience })
			equal(t, kv.pausedFor() > singlyAfterRefusal, isLasting)
		})
	}
	m, kv := newMock(t, Config{DisableCombining: true})
	ok(kv.put(ctx, "a", 1)())
	equal(t, []any{m.tickets.Load(), kv.combiner.shared}, []any{int64(1), (*callStream)(nil)})
}

func TestARefusedLoginIsTheErrorOfTheWriteThatWaitedForTheStream(t *testing.T) {
	m, kv := newMock(t, Config{})
	refusal := func(context.Context) error { return nodeError(codes.Unauthenticated, codeUnauthenticated, "not_done") }
	m.refusal.Store(&refusal)
	for i := 0; i < 2; i++ {
		fails(t, kv.put(ctx, "a", 1)(), codeUnauthenticated, ErrAccessDenied)
	}
	m.hasGot(t, 0)
}

func TestABrokenOpeningDoesNotPauseStreams(t *testing.T) {
	m, kv := newMock(t, Config{})
	broken := func(context.Context) error { return status.Error(codes.Unavailable, "the connection broke") }
	m.refusal.Store(&broken)
	ok(kv.put(ctx, "singly", 1)())
	equal(t, kv.pausedFor() < -patience, true)
	m.hasGot(t, 1)
}

func TestARefusedCallIsRetriedAlone(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.put(ctx, "a", 1), kv.put(ctx, "b", 1))
	r := <-m.requests
	r.write(0)
	r.send(resultOf(1, nil, nodeError(codes.Unavailable, codeNoQuorum, "not_done")))
	equal(t, (<-m.requests).writeAll(), []string{"b"})
	allSucceed(outcomes)
	m.hasGot(t, 0)
}

func TestCallsThatTheNodeHasNotTakenMoveToTheNextStream(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.put(ctx, "taken", 1), kv.put(ctx, "late", 1))
	old := <-m.requests
	ok(old.stream.Send(&pb.CallsResponse{Taken: proto.Uint64(1)}))
	next := <-m.requests
	equal(t, []any{next.writeAll(), next.first}, []any{[]string{"late"}, uint64(0)})
	ok(<-outcomes[1])
	old.write(0)
	ok(<-outcomes[0])
	m.hasGot(t, 0)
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
		"success":          func(_ *mock, r *mockRequest) { r.end <- nil },
		"lost connection":  func(m *mock, _ *mockRequest) { m.server.Stop() },
		"number too large": func(_ *mock, r *mockRequest) { r.write(2) },
		"number repeated":  func(_ *mock, r *mockRequest) { r.write(0) },
		"taken": func(_ *mock, r *mockRequest) {
			ok(r.stream.Send(&pb.CallsResponse{Taken: proto.Uint64(2)}))
			r.end <- nil
		},
		"cut short": func(_ *mock, r *mockRequest) {
			r.send(&pb.CallResult{Call: 1, HasMore: true})
			r.end <- nil
		},
		"malformed":   func(_ *mock, r *mockRequest) { r.send(&pb.CallResult{Call: 1, Response: []byte{0xff}}) },
		"empty error": func(_ *mock, r *mockRequest) { r.send(&pb.CallResult{Call: 1, Error: &pb.CallError{}}) },
	} {
		t.Run(name, func(t *testing.T) {
			m, kv := newMock(t, Config{})
			outcomes := kv.together(kv.puts(2, 1)...)
			r := <-m.requests
			r.write(0)
			ok(<-outcomes[0])
			end(m, r)
			err := <-outcomes[1]
			fails(t, err, "", ErrOutcomeUnknown)
			equal(t, errors.Is(err, context.DeadlineExceeded), false)
			m.hasGot(t, 0)
		})
	}
}

func TestAnUnansweredReadIsRepeated(t *testing.T) {
	m, kv := newMock(t, Config{})
	outcomes := kv.together(kv.get("a"))
	(<-m.requests).end <- status.Error(codes.Internal, "broken")
	// It does not wait for the next stream, but may find it open.
	select {
	case r := <-m.requests:
		r.send(resultOf(0, &pb.GetResponse{}, nil))
		ok(<-outcomes[0])
	case err := <-outcomes[0]:
		ok(err)
		m.hasGot(t, 1)
	}
}

func TestCloseEndsTheCallsOfAStreamAndItsGoroutines(t *testing.T) {
	m, kv := newMock(t, Config{})
	sent := kv.together(kv.puts(2, 1)...)
	r := <-m.requests
	unsent, stream := kv.gather(kv.puts(2, 1)...), fmt.Sprintf("%p", kv.combiner.shared)
	kv.Close()
	for i := range sent {
		fails(t, <-sent[i], "", ErrOutcomeUnknown)
		fails(t, <-unsent[i], codeCannotConnect, ErrNotApplied)
	}
	kv.gate.Unlock()
	<-r.stream.Context().Done()
	stacks := make([]byte, 4<<20)
	until(t, "no goroutine is left", func() bool { return !strings.Contains(string(stacks[:runtime.Stack(stacks, true)]), stream) })
	m.hasGot(t, 0)
}
