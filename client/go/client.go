// Package kvnode is the Go client of kvnode, a peer-to-peer, strongly consistent key-value store.
//
// Start with [New]. A client sends each call to the leader of its key, moves to another node when one fails, and never
// applies a write twice. Every operation is linearizable, unless it says otherwise.
//
// # Values
//
// nil, bool, int, int64, float64, string, []byte, []any and map[string]any are stored as they are. So are pointers to
// the last three, and types that are defined as one of them and have no marshaler. Any other value, such as a struct,
// is stored as the document that [encoding/json] makes of it, with its bytes in base64. Strings must be UTF-8.
//
// # Contexts and errors
//
// A call is retried until its context ends, or for [Config.Timeout] if that has no deadline. Its error matches either
// [ErrNotApplied] or [ErrOutcomeUnknown] in [errors.Is]. A write whose context is cancelled may still be applied.
//
// # Concurrent calls
//
// Share one client between goroutines. It sends their calls to each node on one stream, which costs the client and the
// node less than a request for each, and which no proxy can repeat. Each call keeps its own context, result and error,
// and waits neither for a timer nor for the result of another call. [Config.DisableCombining] turns this off.
//
// Calls are sent singly if a proxy passes no stream. A write then carries a ticket, by which the ring applies it at most
// once. That takes a second log entry.
package kvnode

//go:generate ./generate

import (
	"context"
	"crypto/tls"
	"sync"
	"time"

	"google.golang.org/grpc"
)

const defaultTimeout = 10 * time.Second

// Config has the settings of a client. Only Endpoints is required.
type Config struct {
	// Endpoints is a list of HOST[:PORT] with commas. Each may start with http:// or https://.
	// A name with several addresses counts as several nodes.
	Endpoints string
	// Token is a token or a credential from "kvnode user add". With a credential, endpoints without a scheme use TLS.
	Token string
	// TokenFile is a file with the token or credential. It may be replaced while the client runs.
	TokenFile string
	// TLS has the CAs and the client certificate for a ring with certificates of its own.
	// If it is set, endpoints without a scheme use TLS.
	TLS *tls.Config
	// Timeout limits a call whose context has no deadline. The default is 10 seconds.
	Timeout time.Duration
	// DisableRouting makes the client call only the endpoints, and no other members of the ring.
	DisableRouting bool
	// DisableCombining makes the client send each call in a request of its own.
	DisableCombining bool
}

// Client has the plain keys of a ring, and leads to its collections. Goroutines may share it.
type Client struct {
	KeySpace

	// Ends the leases and locks.
	lifetime context.Context
	cancel   context.CancelFunc
	mutex    sync.Mutex
	leases   sync.WaitGroup
}

// New returns a client, which connects at its first call.
func New(config Config) (*Client, error) {
	if config.Timeout <= 0 {
		config.Timeout = defaultTimeout
	}
	id, err := newIdentity(config)
	if err != nil {
		return nil, err
	}
	pool, err := newPool(config.Endpoints, id)
	if err != nil {
		return nil, err
	}
	t := &transport{
		pool: pool, timeout: config.Timeout, createdAt: time.Now(),
		isRouting: !config.DisableRouting, isCombining: !config.DisableCombining,
	}
	c := &Client{KeySpace: KeySpace{transport: t}}
	c.lifetime, c.cancel = context.WithCancel(context.Background())
	return c, nil
}

// Close revokes the client's leases and locks, and then ends its watches, calls and connections.
func (c *Client) Close() {
	c.mutex.Lock()
	c.cancel()
	c.mutex.Unlock()
	c.leases.Wait()
	c.transport.pool.close()
}

// Collection returns a collection. Its first write creates it.
func (c *Client) Collection(name string) *Collection {
	return &Collection{KeySpace{transport: c.transport, collection: name, isCollection: true}, c}
}

// Lock is [Collection.Lock] in the collection "locks", where it excludes "kvnode lock NAME".
func (c *Client) Lock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	return c.Collection("locks").Lock(ctx, name, ttl)
}

// Conn returns a connection for the generated clients of the package kvnode/v1, which have the remaining calls, such as
// history and indexes. They get this client's login, routing, failover and errors, so each call may reach
// any node. The connection has no streams, and ignores call options.
func (c *Client) Conn() grpc.ClientConnInterface { return treeConn{c.transport} }
