package kvnode

import (
	"context"
	"time"

	pb "kvnode/v1"
)

// Snapshot shows the plain keys as they were at one instant. Once it has expired or was lost, its reads fail with
// [ErrHistoryGone]. Goroutines may share it.
type Snapshot struct {
	keys KeySpace
	id   string
}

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
	return &Snapshot{c.KeySpace, opened.Snapshot}, nil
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
	request := &pb.SnapshotGetRequest{Snapshot: s.id, Keys: []string{key}}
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
	filter, err := s.keys.filter(q)
	if err != nil {
		return err
	}
	return visitPages(visit, func(page []byte) (*pb.FindResponse, error) {
		return pb.NewSnapshotsClient(s.keys.transport).Find(ctx, &pb.SnapshotFindRequest{
			Snapshot: s.id, Prefix: q.Prefix, Filter: filter, KeysOnly: q.KeysOnly, Page: page,
		})
	})
}

// Release frees the ring's memory for the snapshot before it expires.
func (s *Snapshot) Release(ctx context.Context) error {
	_, err := pb.NewSnapshotsClient(s.keys.transport).Release(ctx, &pb.ReleaseSnapshotRequest{Snapshot: s.id})
	return err
}
