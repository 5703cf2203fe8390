package kvnode

import (
	"context"
	"time"

	pb "kvnode/v1"
)

// Snapshot shows the plain keys, or a collection, as they were at one instant. Once it has expired or was lost, its reads fail with
// [ErrHistoryGone]. Goroutines may share it.
type Snapshot struct{ keys KeySpace }

// Snapshot opens a snapshot that has every write acknowledged so far. It lasts for ttl, which is at most ten minutes.
func (c *Client) Snapshot(ctx context.Context, ttl time.Duration) (*Snapshot, error) {
	seconds, err := ttlSeconds(ttl)
	if err != nil {
		return nil, err
	}
	opened, err := pb.NewSnapshotsClient(c.transport).Open(ctx, &pb.OpenSnapshotRequest{TtlSeconds: seconds})
	if err != nil {
		return nil, err
	}
	return &Snapshot{KeySpace{transport: c.transport, snapshot: opened.Snapshot}}, nil
}

// Collection returns the same snapshot, with the keys of a collection in place of the plain keys.
// The snapshot does not keep the collection's history from being compacted.
func (s *Snapshot) Collection(name string) *Snapshot {
	return &Snapshot{KeySpace{transport: s.keys.transport, snapshot: s.keys.snapshot, collection: name, isCollection: true}}
}

// Get is like [KeySpace.Get].
func (s *Snapshot) Get(ctx context.Context, key string, target any) error {
	entry, err := s.Entry(ctx, key)
	if err != nil {
		return err
	}
	return entry.Decode(target)
}

// Entry is like [KeySpace.Entry].
func (s *Snapshot) Entry(ctx context.Context, key string) (Entry, error) {
	if s.keys.isCollection {
		page, err := s.Page(ctx, Query{Prefix: key, Before: key + "\x00"}, Paging{})
		if err != nil {
			return Entry{}, err
		} else if len(page.Entries) == 0 {
			return Entry{}, keyNotFound(key)
		}
		return page.Entries[0], nil
	}
	request := &pb.SnapshotGetRequest{Snapshot: s.keys.snapshot, Keys: []string{key}}
	response, err := pb.NewSnapshotsClient(s.keys.transport).Get(ctx, request)
	if err != nil {
		return Entry{}, err
	}
	if len(response.Documents) == 0 {
		return Entry{}, keyNotFound(key)
	}
	return documentEntry(response.Documents[0]), nil
}

// List is like [KeySpace.List].
func (s *Snapshot) List(ctx context.Context, q Query, visit func(Entry) error) error {
	return s.keys.List(ctx, q, visit)
}

// Page is like [KeySpace.Page].
func (s *Snapshot) Page(ctx context.Context, q Query, paging Paging) (Page, error) {
	return s.keys.Page(ctx, q, paging)
}

// Count is like [KeySpace.Count].
func (s *Snapshot) Count(ctx context.Context, q Query) (uint64, error) {
	return s.keys.Count(ctx, q)
}

// Usage is like [KeySpace.Usage].
func (s *Snapshot) Usage(ctx context.Context, q Query) (Usage, error) {
	return s.keys.Usage(ctx, q)
}

// Release frees the ring's memory for the snapshot before it expires.
func (s *Snapshot) Release(ctx context.Context) error {
	_, err := pb.NewSnapshotsClient(s.keys.transport).Release(ctx, &pb.ReleaseSnapshotRequest{Snapshot: s.keys.snapshot})
	return err
}
