package kvnode

// Points for commits, and reservations for retries. By a point, a partition tells a commit that it has never seen from
// one that it has forgotten.
//
// Invariant: clocks only decide when to get a new point. An old one is safe, but may leave an outcome unknown.

import (
	"bytes"
	"context"
	"crypto/sha256"
	"sync"
	"time"

	pb "kvnode/v1"
)

const (
	pointMethod     = "/kvnode.v1.Transactions/Point"
	cachedPointsMax = 4096
	// A reservation that is not released in this time expires by itself.
	releaseTimeout = time.Second
)

// decider is the collection or the plain key whose partition decides a commit.
type decider struct {
	key          string
	isCollection bool
}

type point struct {
	encoded []byte
	// Until when new commits should use it.
	freshUntil time.Time
}

func newPoint(wire *pb.CommitPoint, requestedAt time.Time) point {
	return point{wire.Point, requestedAt.Add(time.Duration(wire.LifetimeMilliseconds) * time.Millisecond)}
}

func (p point) isFresh() bool { return isAhead(p.freshUntil) }

// isAhead also asks the wall clock, because the monotonic one stops while the machine is suspended.
func isAhead(t time.Time) bool { return time.Now().Before(t) && time.Now().Before(t.Round(0)) }

// pointKey has a fixed size, so that the number of entries bounds the cache's memory.
type pointKey struct {
	isCollection bool
	// The partition of a plain key plus one, if it is known. Otherwise the digest names the key or the collection.
	partition int
	digest    [sha256.Size]byte
}

type pointCache struct {
	mutex   sync.Mutex
	entries map[pointKey]point
}

func (c *pointCache) get(key pointKey) (point, bool) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	entry := c.entries[key]
	return entry, entry.isFresh()
}

func (c *pointCache) put(key pointKey, entry point) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.entries == nil {
		c.entries = map[pointKey]point{}
	}
	if _, isKnown := c.entries[key]; !isKnown && len(c.entries) == cachedPointsMax {
		// Any entry will do, since its loss costs one read.
		for victim := range c.entries {
			delete(c.entries, victim)
			break
		}
	}
	c.entries[key] = entry
}

func (c *pointCache) clear() {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.entries = nil
}

func (t *transport) pointKey(to decider) pointKey {
	if _, _, routes := t.pool.state(); !to.isCollection && routes != nil && routes.leaders != nil {
		return pointKey{partition: routes.partitionOf(to.key) + 1}
	}
	return pointKey{isCollection: to.isCollection, digest: sha256.Sum256([]byte(to.key))}
}

func (t *transport) cachePoint(to decider, p point) {
	if len(p.encoded) > 0 {
		t.points.put(t.pointKey(to), p)
	}
}

// fetchPoint calls Point, and remembers its answer.
func (t *transport) fetchPoint(ctx context.Context, to decider, request *pb.PointRequest) (point, error) {
	return t.callPoint(ctx, to, request, false)
}

func (t *transport) callPoint(ctx context.Context, to decider, request *pb.PointRequest, isOptional bool) (point, error) {
	request.Decider = &pb.PointRequest_Key{Key: to.key}
	if to.isCollection {
		request.Decider = &pb.PointRequest_Collection{Collection: to.key}
	}
	sentAt, response := time.Now(), &pb.CommitPoint{}
	c := call{method: pointMethod, request: request, response: response, effect: read, isOptional: isOptional}
	if err := t.complete(ctx, c); err != nil {
		return point{}, err
	}
	p := newPoint(response, sentAt)
	if request.CommitBytes == 0 && request.Place == nil {
		t.cachePoint(to, p)
	}
	return p, nil
}

// reservation keeps other transactions from writing keys of a collection, until a commit with its point ends it.
type reservation struct {
	point
	collection       string
	isForLargeCommit bool
	hasEnded         bool
}

// reserve waits for a retry's turn at the keys of its last attempt.
func (t *transport) reserve(ctx context.Context, last lastAttempt, turn turn) (*reservation, error) {
	request := &pb.PointRequest{Conflicts: turn.conflicts, Place: &turn.place, ReservedKeys: last.itemKeys, ReservedPrefixes: last.prefixes}
	request.LastRunMilliseconds, request.WaitMilliseconds = turn.lastRunMs, turn.waitMs
	if last.commitBytes >= largeCommitBytes {
		request.CommitBytes = uint64(last.commitBytes)
	}
	p, err := t.fetchPoint(ctx, decider{key: last.collection, isCollection: true}, request)
	if err != nil {
		return nil, err
	}
	return &reservation{point: p, collection: last.collection, isForLargeCommit: request.CommitBytes > 0}, nil
}

// noteCommit records that the ring has decided a commit with this point.
func (r *reservation) noteCommit(p point) {
	if r != nil && bytes.Equal(r.encoded, p.encoded) {
		r.hasEnded = true
	}
}

// release ends a reservation that no commit has ended, by an empty commit.
func (r *reservation) release(ctx context.Context, t *transport) {
	if r == nil || r.hasEnded {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	// After a failure, the reservation expires.
	if id, err := newCommitID(); err == nil {
		request := &pb.CommitRequest{CommitId: id, Point: r.encoded}
		_ = t.complete(ctx, call{method: commitMethod, request: request, response: &pb.CommitResponse{}, effect: read, key: r.collection})
	}
}
