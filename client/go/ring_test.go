package kvnode

// Rings of real nodes on Linux's loopback addresses, and a proxy that injects faults.
// WIRE_TEST_BINARY names the kvnode program.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/runtime/protoimpl"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "kvnode/v1"
)

// The limit on anything that should happen soon. No test measures how long it takes.
const patience = time.Minute

// The codes that only nodes report.
const (
	codeKeyExists       = "KV-CON-001"
	codePatchTestFailed = "KV-CON-005"
	codePatchTooLarge   = "KV-VAL-004"
	codeValueDiffers    = "KV-CON-003"
	codeVersionDiffers  = "KV-CON-002"
)

var (
	ctx     = context.Background()
	subnet  string
	octets  atomic.Int32
	scratch string

	shared     *ring
	sharedOnce sync.Once
)

func TestMain(m *testing.M) {
	if os.Getenv("WIRE_TEST_BINARY") == "" {
		fmt.Println("set WIRE_TEST_BINARY to the absolute path of the kvnode program, or run .ci/go")
		os.Exit(2)
	}
	// It reserves a subnet in the same way as tests/e2e/src/address.rs.
	var reservation net.PacketConn
	for i := os.Getpid() * 8; reservation == nil; i++ {
		subnet = fmt.Sprintf("127.%d.%d", i%0xff00/256+1, i%256)
		reservation, _ = net.ListenPacket("unixgram", "@kvnode-tests-"+subnet)
	}
	// Go reads these only once. No proxy listens there, so a connection that obeys them fails.
	ok(os.Setenv("HTTPS_PROXY", "http://"+subnet+".253:3128"))
	ok(os.Setenv("NO_PROXY", "localhost"))
	scratch = must(os.MkdirTemp("", "kvnode-go-"))
	status := m.Run()
	if shared != nil {
		shared.close()
	}
	reservation.Close()
	if status == 0 {
		os.RemoveAll(scratch)
	} else {
		fmt.Println("the logs of the nodes are in", scratch)
	}
	os.Exit(status)
}

// must is for the steps that a test only prepares or observes with.
func must[T any](value T, err error) T {
	ok(err)
	return value
}

func ok(err error) {
	if err != nil {
		panic(err)
	}
}

func equal(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %#v, want %#v", got, want)
	}
}

// fails checks that an error matches the targets, has one outcome, and is complete. An empty code stands for any.
func fails(t *testing.T, err error, code string, targets ...error) {
	t.Helper()
	var e *Error
	if !errors.As(err, &e) || code != "" && e.Code != code || e.Message == "" || e.Cause == "" || e.Fix == "" {
		t.Fatalf("got %v, want a complete error %s", err, code)
	}
	if errors.Is(err, ErrNotApplied) == errors.Is(err, ErrOutcomeUnknown) {
		t.Fatalf("%v does not have one outcome", err)
	}
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("%v does not match %q", err, target)
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

func until(t testing.TB, what string, holds func() bool) {
	t.Helper()
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting until", what)
		}
	}
}

func within(t *testing.T, limit time.Duration) context.Context {
	limited, cancel := context.WithTimeout(ctx, limit)
	t.Cleanup(cancel)
	return limited
}

// concurrently runs work in several goroutines, and waits for them.
func concurrently(count int, work func(i int)) {
	var running sync.WaitGroup
	for i := 0; i < count; i++ {
		running.Add(1)
		go func(i int) {
			defer running.Done()
			work(i)
		}(i)
	}
	running.Wait()
}

type ring struct {
	folder    string
	addresses []string
	nodes     []*exec.Cmd
	// Both the nodes and the command line get these.
	secret []string
	// Whether the nodes have data directories.
	isDurable bool
	// Further variables for the nodes.
	env []string
}

func newRing(size int) *ring {
	r := &ring{folder: must(os.MkdirTemp(scratch, "ring-")), nodes: make([]*exec.Cmd, size)}
	for range r.nodes {
		r.addresses = append(r.addresses, fmt.Sprintf("%s.%d", subnet, octets.Add(1)))
	}
	return r
}

// sharedRing is for the tests that harm no node.
func sharedRing(t *testing.T) *ring {
	sharedOnce.Do(func() {
		shared = newRing(3)
		shared.startAll(t)
	})
	return shared
}

// eachNodeLeads keeps the partitions in their own logs, whose leaders are spread over the nodes.
const eachNodeLeads = "KVNODE_SHARED_LOGS=false"

func ownRing(t *testing.T, size int, env ...string) *ring {
	r := newRing(size)
	r.env = env
	t.Cleanup(r.close)
	r.startAll(t)
	return r
}

// securedRing is durable. The file app.credential in its folder may write the keys under "bank/".
func securedRing(t *testing.T, size int) *ring {
	r := newRing(size)
	t.Cleanup(r.close)
	must(r.run("secret", "new", "ring.secret"))
	r.secret, r.isDurable = []string{"--secret-file", "ring.secret"}, true
	r.startAll(t)
	r.addUser("app", r.path("app.credential"))
	return r
}

func (r *ring) addUser(name, path string) {
	ok(os.WriteFile(path, []byte(must(r.run("user", "add", name, "--write", "bank/", "--credential"))), 0o600))
}

func (r *ring) path(name string) string { return filepath.Join(r.folder, name) }

func (r *ring) endpoints() string { return strings.Join(r.addresses, ",") }

func (r *ring) command(args ...string) *exec.Cmd {
	command := exec.Command(os.Getenv("WIRE_TEST_BINARY"), append(args, r.secret...)...)
	command.Dir, command.Env = r.folder, append([]string{"WIRE_TEST_PARTITIONS=16", "WIRE_TEST_SKIP_PROBATION=1"}, r.env...)
	// No node outlives a test that panics.
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return command
}

// run returns the output of the command line.
func (r *ring) run(args ...string) (string, error) {
	command, problems := r.command(args...), &strings.Builder{}
	command.Env, command.Stderr = append(command.Env, "KVNODE_ENDPOINT="+r.endpoints()), problems
	output, err := command.Output()
	if err != nil {
		err = fmt.Errorf("kvnode %v: %w: %s", args, err, problems)
	}
	return string(output), err
}

func (r *ring) start(i int) {
	args := []string{"--listen", r.addresses[i], "--join", r.endpoints()}
	if r.isDurable {
		args = append(args, "--data-dir", "data-"+r.addresses[i])
	}
	if len(r.nodes) == 1 {
		args = append(args, "--replication-factor", "1")
	}
	log := must(os.OpenFile(r.path(r.addresses[i]+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600))
	defer log.Close()
	r.nodes[i] = r.command(args...)
	r.nodes[i].Stdout, r.nodes[i].Stderr = log, log
	ok(r.nodes[i].Start())
}

func (r *ring) startAll(t testing.TB) {
	for i := range r.nodes {
		r.start(i)
	}
	r.awaitComplete(t)
}

func (r *ring) awaitComplete(t testing.TB) {
	for _, address := range r.addresses {
		until(t, "the ring is complete", func() bool {
			if _, err := r.run("healthcheck", "--endpoint", address); err != nil || len(r.nodes) == 1 {
				return err == nil
			}
			// On a busy machine, the command fails with findings about slow nodes.
			status, _ := r.run("status", "--endpoint", address, "--timeout", "2s")
			return strings.Contains(status, "can lose 1 node")
		})
	}
}

func (r *ring) kill(i int) {
	if node := r.nodes[i]; node != nil {
		r.nodes[i] = nil
		ok(node.Process.Kill())
		_ = node.Wait()
	}
}

func (r *ring) close() {
	for i := range r.nodes {
		r.kill(i)
	}
}

func connect(t testing.TB, config Config) *Client {
	if config.Timeout == 0 {
		config.Timeout = patience
	}
	kv := must(New(config))
	t.Cleanup(kv.Close)
	return kv
}

func sharedClient(t *testing.T) *Client {
	return connect(t, Config{Endpoints: sharedRing(t).endpoints()})
}

// fault replaces the handling of a call. It may forward it any number of times, and returns whether to send the response.
type fault func(forward func()) (responds bool)

func loseRequest(func()) bool { return false }

func loseResponse(forward func()) bool {
	forward()
	return false
}

// proxy forwards unary calls to a node, including those of a stream. It loses a call by closing its connections.
type proxy struct {
	net.Listener
	upstream       *grpc.ClientConn
	refusesStreams atomic.Bool
	// The streams of calls that clients have asked for, and their other requests.
	streams, singles atomic.Int64

	mutex       sync.Mutex
	connections []net.Conn
	faults      map[string][]fault
	calls       map[string]int
	// The error statuses that replace some calls, and the requests since inject.
	statuses map[string][]error
	requests map[string][][]byte
}

func newProxy(t *testing.T, r *ring) *proxy {
	p := &proxy{
		Listener: must(net.Listen("tcp", subnet+".254:0")),
		upstream: must(grpc.Dial(r.addresses[0]+":8000", grpc.WithInsecure())),
		faults:   map[string][]fault{},
		calls:    map[string]int{},
		statuses: map[string][]error{},
		requests: map[string][][]byte{},
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(p.handle))
	go server.Serve(p)
	t.Cleanup(func() {
		server.Stop()
		p.upstream.Close()
	})
	return p
}

func (p *proxy) client(t *testing.T) *Client {
	return connect(t, Config{Endpoints: p.Addr().String(), DisableRouting: true})
}

// inject applies faults to the next calls of a method, such as "Kv/Put". A nil fault lets a call pass.
func (p *proxy) inject(method string, faults ...fault) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.faults[method], p.calls[method], p.statuses[method], p.requests[method] = faults, 0, nil, nil
}

// answer replaces the responses since inject with error statuses, except for nil. Only a fault forwards such a call.
func (p *proxy) answer(method string, statuses ...error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.statuses[method] = statuses
}

// request decodes one of the requests since inject.
func request[M proto.Message](p *proxy, method string, i int, message M) M {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	ok(proto.Unmarshal(p.requests[method][i], message))
	return message
}

// nodeError returns an error status in the form of a node's.
func nodeError(grpcCode codes.Code, code, outcome string, pairs ...string) error {
	facts := map[string]string{"code": code, "outcome": outcome, "cause": "the test says so", "fix": "none"}
	for i := 0; i < len(pairs); i += 2 {
		facts[pairs[i]] = pairs[i+1]
	}
	return must(status.New(grpcCode, "the call failed").WithDetails(&errdetails.ErrorInfo{Domain: "kvnode", Metadata: facts})).Err()
}

// count returns the number of calls since inject.
func (p *proxy) count(method string) int {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.calls[method]
}

func (p *proxy) Accept() (net.Conn, error) {
	connection, err := p.Listener.Accept()
	if err == nil {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		p.connections = append(p.connections, connection)
	}
	return connection, err
}

func (p *proxy) nextFault(method string, request proto.Message) (next fault, answer error) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	method = strings.TrimPrefix(method, "/kvnode.v1.")
	if faults := p.faults[method]; p.calls[method] < len(faults) {
		next = faults[p.calls[method]]
	}
	if statuses := p.statuses[method]; p.calls[method] < len(statuses) {
		answer = statuses[p.calls[method]]
	}
	p.calls[method]++
	p.requests[method] = append(p.requests[method], must(proto.Marshal(request)))
	return next, answer
}

func (p *proxy) handle(_ any, stream grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(stream)
	// An empty message keeps all fields as unknown ones.
	request := &emptypb.Empty{}
	if err := stream.RecvMsg(request); err != nil {
		return err
	}
	if method == exchangeMethod {
		return p.exchange(stream)
	}
	p.singles.Add(1)
	received, _ := metadata.FromIncomingContext(stream.Context())
	response, trailer, err := p.pass(method, request, metadata.MD{ticketHeader: received.Get(ticketHeader)})
	if stream.SetTrailer(metadata.MD{ticketUsedHeader: trailer.Get(ticketUsedHeader)}); err != nil {
		return err
	}
	return stream.SendMsg(response)
}

// exchange passes each call of a stream on its own, so that it can meet a fault.
func (p *proxy) exchange(stream grpc.ServerStream) error {
	if p.streams.Add(1); p.refusesStreams.Load() {
		return status.Error(codes.Unimplemented, exchangeMethod)
	}
	var sending sync.Mutex
	var running sync.WaitGroup
	defer running.Wait()
	_ = stream.SendMsg(&pb.CallsResponse{})
	for number := uint64(0); ; {
		packed := &pb.CallsRequest{}
		if stream.RecvMsg(packed) != nil {
			return nil
		}
		for _, call := range packed.Calls {
			running.Add(1)
			go func(number uint64, call *pb.Call) {
				defer running.Done()
				request := &emptypb.Empty{}
				ok(proto.Unmarshal(call.Request, request))
				response, _, err := p.pass(call.Method, request, nil)
				sending.Lock()
				defer sending.Unlock()
				_ = stream.SendMsg(&pb.CallsResponse{Results: []*pb.CallResult{resultOf(number, response, err)}})
			}(number, call)
			number++
		}
	}
}

func resultOf(number uint64, response proto.Message, err error) *pb.CallResult {
	if err == nil {
		return &pb.CallResult{Call: number, Response: must(proto.Marshal(response))}
	}
	s := status.Convert(err)
	details := must(proto.Marshal(protoimpl.X.ProtoMessageV2Of(s.Proto())))
	return &pb.CallResult{Call: number, Error: &pb.CallError{Code: int32(s.Code()), Message: s.Message(), Details: details}}
}

// pass forwards a call as its fault says.
func (p *proxy) pass(method string, request proto.Message, headers metadata.MD) (proto.Message, metadata.MD, error) {
	// A fault may forward the call after this function has returned.
	var err error
	response, trailer := &emptypb.Empty{}, metadata.MD{}
	forward := func() {
		err = p.upstream.Invoke(metadata.NewOutgoingContext(ctx, headers), method, proto.Clone(request), response, grpc.Trailer(&trailer))
	}
	fault, answer := p.nextFault(method, request)
	if fault == nil && answer == nil {
		forward()
	} else if fault != nil && !fault(forward) {
		p.mutex.Lock()
		defer p.mutex.Unlock()
		for _, connection := range p.connections {
			connection.Close()
		}
		return nil, nil, errors.New("lost")
	}
	if answer != nil {
		return nil, nil, answer
	}
	return response, trailer, err
}

// newSlowLink forwards connections to a node with a delay in each direction, and returns its endpoint.
func newSlowLink(t *testing.T, r *ring, delay time.Duration) string {
	return fmt.Sprint("localhost:", newTunnel(t, r, "127.0.0.1:0", delay).Port)
}

// newTunnel forwards the connections to an address to the ring's first node.
func newTunnel(t *testing.T, r *ring, address string, delay time.Duration) *net.TCPAddr {
	listener := must(net.Listen("tcp", address))
	t.Cleanup(func() { listener.Close() })
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			if node, err := net.Dial("tcp", r.addresses[0]+":8000"); err == nil {
				go copyLate(node, client, delay)
				go copyLate(client, node, delay)
			}
		}
	}()
	return listener.Addr().(*net.TCPAddr)
}

func copyLate(to, from net.Conn, delay time.Duration) {
	steps := make(chan func(), 1024)
	defer close(steps)
	go func() {
		defer to.Close()
		for step := range steps {
			step()
		}
	}()
	for {
		buffer := make([]byte, 32<<10)
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		due := time.Now().Add(delay)
		steps <- func() {
			time.Sleep(time.Until(due))
			_, _ = to.Write(buffer[:n])
		}
	}
}
