package kvnode

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"math/big"
	"math/bits"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	pb "kvnode/v1"
)

const (
	refreshInterval = 3 * time.Second
	// No ring has this ID.
	unknownRing = "unknown"
	// So many consecutive reads go to the same node. Alternating after each would split every message.
	readsPerTurn = 128
	// The default of --replication-factor, on which a key's partition depends.
	usualReplicationFactor = 3
	// No ring has a higher one.
	replicationFactorMax = 255
)

// routes maps keys to the leaders of their partitions. An outdated route only costs a hop, since any node of the ring
// serves any key, and those of other rings refuse the call.
type routes struct {
	// The members that this client can reach, by ID.
	members map[string]*node
	// For each partition; nil if its leader is unknown or unreachable.
	leaders []*node
	// The nodes that take turns at reads while one of them leads all partitions, and the number of those reads.
	readers []*node
	reads   atomic.Uint32
	// The highest offset in a slot, and the lowest in each partition, as in ring/src/partition.rs.
	slotEnd uint128
	starts  []uint128
}

type uint128 struct{ high, low uint64 }

func uint128Of(bigEndian []byte) uint128 {
	return uint128{binary.BigEndian.Uint64(bigEndian), binary.BigEndian.Uint64(bigEndian[8:])}
}

func narrowed(n *big.Int) uint128 { return uint128Of(n.FillBytes(make([]byte, 16))) }

func (a uint128) isBelow(b uint128) bool { return a.high < b.high || a.high == b.high && a.low < b.low }

func slotEndFor(replicationFactor uint32) *big.Int {
	length := new(big.Int).Div(powerOfTwo(128), big.NewInt(int64(replicationFactor)))
	return length.Sub(length, big.NewInt(1))
}

func newRoutes(view *pb.LeadersResponse, members map[string]*node) *routes {
	r := &routes{members: members}
	for _, id := range view.GetReaders() {
		if n := members[id]; n != nil {
			r.readers = append(r.readers, n)
		}
	}
	// Clients with few calls must not all choose the same node.
	r.reads.Store(uint32(time.Now().UnixMicro()))
	partitions, factor := uint(len(view.GetLeaders())), view.GetReplicationFactor()
	if factor == 0 || factor > replicationFactorMax || bits.OnesCount(partitions) != 1 {
		return r
	}
	slotEnd, start := slotEndFor(factor), new(big.Int)
	length := new(big.Int).Rsh(slotEnd, uint(bits.TrailingZeros(partitions)))
	length.Add(length, big.NewInt(1))
	r.slotEnd, r.starts, r.leaders = narrowed(slotEnd), make([]uint128, partitions), make([]*node, partitions)
	for partition, index := range view.Leaders {
		r.starts[partition] = narrowed(start)
		start.Add(start, length)
		if uint(index) < uint(len(view.Nodes)) {
			r.leaders[partition] = members[view.Nodes[index]]
		}
	}
	return r
}

// offsetOf returns a key's place in its slot, which is divided into the partitions.
func offsetOf(key string, slotEnd uint128) uint128 {
	var buffer [128]byte
	digest := sha256.Sum256(append(buffer[:0], key...))
	offset := uint128Of(digest[:])
	for slotEnd.isBelow(offset) {
		// A slot's length is one more than its end.
		low, borrow := bits.Sub64(offset.low, slotEnd.low, 1)
		offset = uint128{offset.high - slotEnd.high - borrow, low}
	}
	return offset
}

func (r *routes) partitionOf(key string) int {
	offset := offsetOf(key, r.slotEnd)
	return sort.Search(len(r.starts), func(i int) bool { return offset.isBelow(r.starts[i]) }) - 1
}

// sortByPartition needs no routes. If the ring has another replication factor, each partition's keys form a few runs.
func sortByPartition(keys []string) {
	slotEnd, offsets := narrowed(slotEndFor(usualReplicationFactor)), make(map[string]uint128, len(keys))
	for _, key := range keys {
		offsets[key] = offsetOf(key, slotEnd)
	}
	sort.Slice(keys, func(i, j int) bool { return offsets[keys[i]].isBelow(offsets[keys[j]]) })
}

func (r *routes) leaderOf(key string) *node {
	if r == nil || r.leaders == nil || key == "" {
		return nil
	}
	return r.leaders[r.partitionOf(key)]
}

// firstFor returns the node for a call's first attempt.
func (t *transport) firstFor(c *call) *node {
	if _, _, r := t.pool.state(); r != nil && len(r.readers) > 0 && c.key != "" && readsPlainKeys(c) {
		if n := r.readers[int(r.reads.Add(1)/readsPerTurn)%len(r.readers)]; !n.isAvoided() {
			return n
		}
	}
	return t.pool.first(c.key)
}

func readsPlainKeys(c *call) bool {
	switch request := c.request.(type) {
	case *pb.GetRequest:
		return true
	case *pb.BatchRequest:
		return c.effect == read
	case *pb.ExecuteRequest:
		return c.effect == read && request.Collection == ""
	}
	return false
}

// refreshIfDue updates the nodes and the routes in the background. An idle client sends nothing.
func (t *transport) refreshIfDue() {
	if time.Since(t.createdAt) < time.Duration(t.refreshDue.Load()) || !t.isRefreshing.CompareAndSwap(false, true) {
		return
	}
	go func() {
		t.refresh()
		t.refreshDue.Store(int64(time.Since(t.createdAt) + refreshInterval))
		t.isRefreshing.Store(false)
	}()
}

func (t *transport) refresh() {
	lookup, cancel := context.WithTimeout(context.Background(), refreshInterval)
	defer cancel()
	endpoints := t.pool.resolve(lookup)
	_, _, routes := t.pool.state()
	if t.isRouting {
		routes = t.fetchRoutes(endpoints, routes)
	}
	var members []*node
	if routes != nil {
		for _, member := range routes.members {
			members = append(members, member)
		}
	}
	t.pool.update(endpoints, members, routes)
}

// fetchRoutes returns the old routes if no node answers.
func (t *transport) fetchRoutes(endpoints []*node, old *routes) *routes {
	ctx, cancel := context.WithTimeout(context.Background(), 2*refreshInterval)
	defer cancel()
	cluster := pb.NewClusterClient(t)
	table, err := cluster.Members(ctx, &pb.MembersRequest{})
	if err != nil {
		return old
	}
	// Without the leaders, the members still serve for failover.
	view, _ := cluster.Leaders(ctx, &pb.LeadersRequest{})

	reached := make([]*node, len(table.Members))
	var connecting sync.WaitGroup
	for i, member := range table.Members {
		id := member.Node.GetId()
		to, err := parseTarget(member.ClientAddress, t.pool.endpoints[0].isTLS)
		switch {
		case err != nil || member.State != pb.Member_STATE_ALIVE:
		case old != nil && old.members[id] != nil && old.members[id].target == to && !old.members[id].hasOtherRing.Load():
			reached[i] = old.members[id]
		default:
			connecting.Add(1)
			go func(i int, n *node) {
				defer connecting.Done()
				isEndpoint := contains(endpoints, n)
				if !isEndpoint {
					n.ring = unknownRing
				}
				if t.hasID(n, id) {
					reached[i] = n
				} else if !isEndpoint {
					n.remove()
				}
			}(i, t.pool.nodeAt(to, endpoints))
		}
	}
	connecting.Wait()
	members := map[string]*node{}
	for i, n := range reached {
		if n != nil {
			members[table.Members[i].Node.GetId()] = n
		}
	}
	return newRoutes(view, members)
}

// hasID verifies a member's address, which may lead elsewhere from the client's network.
// It asks for the members, because most users may not read the status.
//
// A discovered node also learns its ring's ID, from the refusal of a call that names an unknown ring.
func (t *transport) hasID(n *node, id string) bool {
	members, ring := t.membersAt(n)
	if ring != "" && n.ring == unknownRing {
		n.ring = ring
		n.hasOtherRing.Store(false)
		members, _ = t.membersAt(n)
	}
	for _, member := range members {
		if member.IsSelf {
			return member.Node.GetId() == id
		}
	}
	return false
}

// membersAt asks one node for the members. If the node is not in the ring that the call names, it returns the node's ring.
func (t *transport) membersAt(n *node) (members []*pb.Member, otherRing string) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*checkTimeout)
	defer cancel()
	e, failure := n.send(ctx, attempt{
		method:         "/kvnode.v1.Cluster/Members",
		request:        &pb.MembersRequest{},
		token:          t.pool.identity.current(tokenFileAgeMax).token,
		connectTimeout: 2 * checkTimeout,
	})
	if failure != nil {
		return nil, ""
	}
	table := &pb.MembersResponse{}
	if e.receive(table) != nil {
		return nil, e.otherRing
	}
	e.close()
	return table.Members, ""
}
