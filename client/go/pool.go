package kvnode

import (
	"context"
	"crypto/rand"
	"fmt"
	"math/big"
	"net"
	"net/url"
	"sort"
	"strings"
	"sync"
	"time"
)

const (
	defaultPort     = "8000"
	nodesPerNameMax = 64
	// How long a new connection waits for its name to confirm the address.
	lookupTimeout = time.Second
)

// Tests replace it.
var lookUpHost = func(ctx context.Context, host string) ([]string, error) {
	return net.DefaultResolver.LookupHost(ctx, host)
}

// target is where a node is. The address has the host itself, or one of the several addresses of that name.
type target struct {
	host, port, address string
	isTLS               bool
}

func (t target) authority() string { return net.JoinHostPort(t.host, t.port) }

// currentAddress returns the address to connect to. One that the name has lost may belong to another ring by now.
func (t target) currentAddress(ctx context.Context) string {
	if t.address == t.authority() {
		return t.address
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	hosts, _ := lookUpHost(ctx, t.host)
	// The nodes stay usable while DNS is down.
	if len(hosts) == 0 {
		return t.address
	}
	for _, host := range hosts {
		if net.JoinHostPort(host, t.port) == t.address {
			return t.address
		}
	}
	return net.JoinHostPort(hosts[randomBelow(int64(len(hosts)))], t.port)
}

func parseTarget(endpoint string, isTLSDefault bool) (target, error) {
	text := strings.TrimSpace(endpoint)
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.User != nil || strings.Trim(u.Path, "/")+u.RawQuery != "" ||
		u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https" {
		// What precedes an @ may be a password.
		cause := fmt.Sprintf("%q is not an endpoint", endpoint[strings.LastIndex(endpoint, "@")+1:])
		return target{}, notApplied(nil, codeSettingInvalid, "the endpoints are invalid", cause,
			"use HOST[:PORT], with http:// or https:// if needed, and commas between several")
	}
	t := target{host: u.Hostname(), port: u.Port(), isTLS: u.Scheme == "https" || u.Scheme == "" && isTLSDefault}
	if t.port == "" {
		t.port = defaultPort
	}
	t.address = t.authority()
	return t, nil
}

// pool has the nodes that a client knows, and decides in which order a call tries them.
type pool struct {
	endpoints []target
	identity  *identity
	closed    chan struct{}

	mutex sync.Mutex
	// The nodes of the endpoints, and then the other members.
	nodes []*node
	// The node for calls without a route.
	preferred *node
	routes    *routes
}

func newPool(endpoints string, id *identity) (*pool, error) {
	p := &pool{identity: id, closed: make(chan struct{})}
	for _, endpoint := range strings.Split(endpoints, ",") {
		t, err := parseTarget(endpoint, id.usesTLS())
		if err != nil {
			return nil, err
		}
		if n := p.nodeAt(t, p.nodes); !contains(p.nodes, n) {
			p.endpoints, p.nodes = append(p.endpoints, t), append(p.nodes, n)
		}
	}
	// Clients with the same list of endpoints must not all call the first.
	p.preferred = p.nodes[randomBelow(int64(len(p.nodes)))]
	return p, nil
}

// nodeAt returns the known node with this target, or a new one.
func (p *pool) nodeAt(t target, known []*node) *node {
	for _, n := range known {
		if n.target == t {
			return n
		}
	}
	n := &node{target: t, identity: p.identity, closed: p.closed}
	n.combiner = newCombiner(n)
	return n
}

func (p *pool) state() ([]*node, *node, *routes) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.nodes, p.preferred, p.routes
}

// first returns the node that a call tries first: the leader of its key, or else the preferred one.
func (p *pool) first(key string) *node {
	_, preferred, routes := p.state()
	if leader := routes.leaderOf(key); leader != nil && !leader.isAvoided() {
		return leader
	}
	if preferred.isAvoided() {
		return p.others(nil)[0]
	}
	return preferred
}

// others returns all nodes but one, and prefers the first of them from now on. Those that have just failed come last.
func (p *pool) others(except *node) []*node {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	start := 0
	for i, n := range p.nodes {
		if n == p.preferred {
			start = i
		}
	}
	var good, avoided []*node
	for i := range p.nodes {
		switch n := p.nodes[(start+i)%len(p.nodes)]; {
		case n == except:
		case n.isAvoided():
			avoided = append(avoided, n)
		default:
			good = append(good, n)
		}
	}
	if len(good) > 0 {
		p.preferred = good[0]
	}
	return append(good, avoided...)
}

// resolve returns the nodes of the endpoints. A name with several addresses is several nodes.
func (p *pool) resolve(ctx context.Context) (nodes []*node) {
	known, _, _ := p.state()
	for _, endpoint := range p.endpoints {
		addresses, _ := lookUpHost(ctx, endpoint.host)
		if len(addresses) < 2 {
			addresses = []string{endpoint.host}
		}
		sort.Strings(addresses)
		for i := 0; i < len(addresses) && i < nodesPerNameMax; i++ {
			endpoint.address = net.JoinHostPort(addresses[i], endpoint.port)
			nodes = append(nodes, p.nodeAt(endpoint, known))
		}
	}
	return nodes
}

// update replaces the nodes and the routes. The calls in progress at a removed node continue.
func (p *pool) update(endpoints, members []*node, routes *routes) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	nodes := append([]*node{}, endpoints...)
	for _, member := range members {
		if !contains(nodes, member) {
			nodes = append(nodes, member)
		}
	}
	for _, n := range append(p.nodes[:len(p.nodes):len(p.nodes)], nodes...) {
		if !contains(nodes, n) || isClosed(p.closed) {
			n.remove()
		}
	}
	if !contains(nodes, p.preferred) {
		p.preferred = endpoints[randomBelow(int64(len(endpoints)))]
	}
	p.nodes, p.routes = nodes, routes
}

func (p *pool) close() {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if !isClosed(p.closed) {
		close(p.closed)
	}
	for _, n := range p.nodes {
		n.remove()
	}
}

func contains(nodes []*node, wanted *node) bool {
	for _, n := range nodes {
		if n == wanted {
			return true
		}
	}
	return false
}

// randomBelow does not use math/rand, whose sequence is the same in every process before Go 1.20.
func randomBelow(limit int64) int64 {
	n, err := rand.Int(rand.Reader, big.NewInt(limit))
	if err != nil {
		return 0
	}
	return n.Int64()
}
