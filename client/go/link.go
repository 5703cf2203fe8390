package kvnode

import (
	"context"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
)

const (
	// A node that sends nothing for this long during a health check is silent.
	checkTimeout = 2 * time.Second
	// A write is sent without a health check only if the node has sent something within this time.
	confirmedFor = 5 * time.Second
	// The slowest supported link has 2 Mbit/s, and the buffer of its socket drains within drainMax.
	bytesPerSecondMin = 250_000
	drainMax          = 5 * time.Second
	uploadBytesMin    = 16 << 10
	// The windows of HTTP/2's flow control. gRPC widens that of a stream for a larger message.
	streamWindowBytes     = 2 << 20
	connectionWindowBytes = 16 << 20
)

// gRPC also uses this timeout as TCP_USER_TIMEOUT. The kernel then cannot deliver an abandoned commit
// after the ring has forgotten its ID.
var pings = keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 20 * time.Second}

// Tests replace it, to get the behaviour of a current gRPC from an old one.
var newTLS = credentials.NewTLS

type health int

const (
	ready health = iota
	unready
	// The node is paused or cut off.
	silent
	// There is no connection.
	broken
)

// check is one health check. Its results may be read once done is closed.
type check struct {
	began  time.Time
	done   chan struct{}
	health health
	err    error
}

// link is a connection to a node. It tells a node that is silent from one that only takes long to answer.
type link struct {
	conn *grpc.ClientConn
	// The calls in progress. A link that was replaced is closed after the last of them.
	users sync.WaitGroup
	// The client's own end of the latest socket.
	localAddress atomic.Pointer[string]
	// Whether the last health check has found the node unready.
	wasUnready atomic.Bool

	mutex sync.Mutex
	// When bytes last arrived, or until when an upload may delay them.
	activeUntil  time.Time
	handshakeErr error
	latest       *check
	wasChecked   bool
}

func dial(to target, id *identity) (*link, error) {
	l := &link{}
	var err error
	l.conn, err = grpc.Dial("passthrough:///"+to.address,
		grpc.WithAuthority(to.authority()),
		// A dialer also turns off HTTPS_PROXY. NO_PROXY lists names, and so would not exempt the addresses of the nodes.
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", to.currentAddress(ctx))
		}),
		grpc.WithTransportCredentials(handshaker{credentials.NewTLS(nil), l, to, id}),
		grpc.WithKeepaliveParams(pings),
		// To size its windows by itself, gRPC would answer each lone response with a ping.
		grpc.WithInitialWindowSize(streamWindowBytes), grpc.WithInitialConnWindowSize(connectionWindowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)))
	return l, err
}

// isConfirmed returns whether a write may skip the health check.
func (l *link) isConfirmed() bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.wasChecked && !l.wasUnready.Load() && time.Since(l.activeUntil) < confirmedFor
}

func (l *link) lastActive() time.Time {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	return l.activeUntil
}

func (l *link) noteActivity(lasting time.Duration) {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if now := time.Now(); l.activeUntil.Before(now) {
		l.activeUntil = now.Add(lasting)
	} else if l.activeUntil.Sub(now) < drainMax {
		l.activeUntil = l.activeUntil.Add(lasting)
	}
}

// check returns a health check that is in progress or at most so old. All callers share it.
func (l *link) check(ageMax time.Duration) *check {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.latest == nil || isClosed(l.latest.done) && time.Since(l.latest.began) >= ageMax {
		l.latest = &check{began: time.Now(), done: make(chan struct{})}
		go l.run(l.latest)
	}
	return l.latest
}

func (l *link) run(c *check) {
	ctx, cancel := context.WithTimeout(context.Background(), checkTimeout)
	defer cancel()
	response, err := healthpb.NewHealthClient(l.conn).Check(ctx, &healthpb.HealthCheckRequest{})
	l.mutex.Lock()
	defer l.mutex.Unlock()
	switch code := status.Code(err); {
	case code == codes.DeadlineExceeded && l.activeUntil.Before(c.began):
		c.health, c.err = silent, err
	case code == codes.Unavailable || code == codes.Canceled:
		c.health, c.err = broken, err
	case response.GetStatus() == healthpb.HealthCheckResponse_NOT_SERVING:
		c.health = unready
	}
	l.wasChecked = c.err == nil
	l.wasUnready.Store(c.health == unready)
	close(c.done)
}

func isClosed(channel <-chan struct{}) bool {
	select {
	case <-channel:
		return true
	default:
		return false
	}
}

// handshaker lets a link observe its socket, with or without TLS, and gives each handshake the current CAs.
// A dialer that wrapped the socket would keep gRPC from setting TCP_USER_TIMEOUT.
type handshaker struct {
	credentials.TransportCredentials
	link *link
	to   target
	id   *identity
}

func (h handshaker) ClientHandshake(ctx context.Context, _ string, raw net.Conn) (
	net.Conn, credentials.AuthInfo, error,
) {
	observed, address := observedConn{raw, h.link}, raw.LocalAddr().String()
	h.link.localAddress.Store(&address)
	if !h.to.isTLS {
		return observed, plaintext{}, nil
	}
	config := h.id.tlsConfig(h.to.host)
	// From 1.75 on, gRPC replaces ServerName with the host of this authority.
	conn, info, err := newTLS(config).ClientHandshake(ctx, net.JoinHostPort(config.ServerName, h.to.port), observed)
	h.link.mutex.Lock()
	defer h.link.mutex.Unlock()
	h.link.handshakeErr = err
	return conn, info, err
}

func (h handshaker) Info() credentials.ProtocolInfo {
	if !h.to.isTLS {
		return credentials.ProtocolInfo{SecurityProtocol: plaintext{}.AuthType()}
	}
	return h.TransportCredentials.Info()
}

func (h handshaker) Clone() credentials.TransportCredentials { return h }

type plaintext struct{}

func (plaintext) AuthType() string { return "insecure" }

type observedConn struct {
	net.Conn
	link *link
}

func (c observedConn) Read(buffer []byte) (int, error) {
	n, err := c.Conn.Read(buffer)
	if n > 0 {
		c.link.noteActivity(0)
	}
	return n, err
}

func (c observedConn) Write(buffer []byte) (int, error) {
	n, err := c.Conn.Write(buffer)
	if n >= uploadBytesMin {
		c.link.noteActivity(time.Duration(n) * time.Second / bytesPerSecondMin)
	}
	return n, err
}
