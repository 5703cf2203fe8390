package kvnode

// Where the client's connections lead.

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	pb "kvnode/v1"
)

func TestProxyVariablesAreIgnored(t *testing.T) {
	// Go exempts loopback addresses from the proxy that TestMain sets. This address is not exempt, and leads to 127.0.0.1.
	endpoint := fmt.Sprint("0.0.0.0:", newTunnel(t, sharedRing(t), "127.0.0.1:0", 0).Port)
	must(connect(t, Config{Endpoints: endpoint, DisableRouting: true}).Put(ctx, t.Name(), 1))
}

// strangerAt starts a ring of one node that has this client address. Its peer port differs, so no other ring meets it.
func strangerAt(t *testing.T, address string) *Client {
	r := newRing(1)
	r.addresses[0] = address
	r.nodes[0] = r.command("--listen", address+":14196", "--create", "--http-listen", address+":8000")
	ok(r.nodes[0].Start())
	t.Cleanup(r.close)
	r.awaitComplete(t)
	return connect(t, Config{Endpoints: address})
}

// freeze keeps what a client knows about the nodes, as if it were idle.
func freeze(t *testing.T, kv *Client) {
	until(t, "no refresh runs", func() bool { return kv.transport.isRefreshing.CompareAndSwap(false, true) })
}

func TestAMembersAddressThatHasPassedToAnotherRingGetsNoCall(t *testing.T) {
	t.Parallel()
	r := ownRing(t, 3, eachNodeLeads)
	kv, key := connect(t, Config{Endpoints: r.addresses[0]}), ""
	var member *node
	until(t, "another member leads a key", func() bool {
		awaitRoutes(t, kv, 3)
		freeze(t, kv)
		_, _, routes := kv.transport.pool.state()
		for i := 0; i < 100; i++ {
			key = fmt.Sprint("key", i)
			if member = routes.leaderOf(key); member != nil && member.host == r.addresses[2] {
				return true
			}
		}
		kv.transport.isRefreshing.Store(false)
		return false
	})
	r.kill(2)
	stranger := strangerAt(t, r.addresses[2])
	must(stranger.Put(ctx, key, "other"))
	// gRPC reconnects only after a pause, during which calls avoid the member.
	callsGoThere := func() bool {
		e, failure := member.send(ctx, attempt{
			method: "/kvnode.v1.Cluster/Members", request: &pb.MembersRequest{}, connectTimeout: patience,
		})
		if failure == nil {
			e.close()
		}
		return failure == nil && kv.transport.pool.first(key) == member
	}
	until(t, "the route leads to the other ring", callsGoThere)
	must(kv.Put(ctx, key, "own"))
	equal(t, []any{valueOf(kv.KeySpace, key), valueOf(stranger.KeySpace, key)}, []any{"own", "other"})

	// Without its own ring, the client fails instead of learning the other one.
	r.close()
	kv.transport.refresh()
	fails(t, kv.Get(within(t, time.Second), key, new(any)), codeCannotConnect, ErrNotApplied)

	// The endpoint decides which ring it follows.
	r = &ring{folder: r.folder, addresses: r.addresses[:1], nodes: r.nodes[:1]}
	r.startAll(t)
	must(kv.Put(ctx, key, "new", IfAbsent()))
	equal(t, valueOf(stranger.KeySpace, key), "other")
}

// testNames has the addresses of names that only the tests know.
var testNames sync.Map

func init() {
	lookUpHost = func(ctx context.Context, host string) ([]string, error) {
		if addresses, isKnown := testNames.Load(host); isKnown {
			return append([]string{}, addresses.([]string)...), nil
		}
		return net.DefaultResolver.LookupHost(ctx, host)
	}
}

func TestAnAddressThatItsNameHasLostGetsNoCall(t *testing.T) {
	r, former := sharedRing(t), newRing(2).addresses
	testNames.Store("ring.test", former)
	kv := connect(t, Config{Endpoints: "ring.test", DisableRouting: true})
	freeze(t, kv)
	kv.transport.refresh()
	nodes, _, _ := kv.transport.pool.state()
	kv.transport.pool.preferred = nodes[0]

	testNames.Store("ring.test", r.addresses)
	stranger := strangerAt(t, strings.TrimSuffix(nodes[0].address, ":8000"))
	must(kv.Put(ctx, t.Name(), 1))
	fails(t, stranger.Get(ctx, t.Name(), new(int)), codeKeyNotFound)
	equal(t, valueOf(sharedClient(t).KeySpace, t.Name()), int64(1))
}
