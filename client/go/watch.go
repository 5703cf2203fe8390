package kvnode

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	pb "kvnode/v1"
)

// Event is the state of a key after a change. In a collection, its version is the revision of the change.
type Event struct {
	Entry
	// Deleted means that the key is gone, or does not match the query any more.
	Deleted bool
}

// Watch is a stream of changes, which resumes at another node and outlasts outages.
//
// A collection delivers every change once and in order. For plain keys, a watch may skip intermediate values or repeat
// a state, and different keys have no common order; [Client.WatchChanges] skips none. To keep a copy of some keys, open a watch, list them with
// [Watch.Revision] in the query, and then apply the events.
type Watch struct{ stream[Event] }

// Watch returns the changes of the selected keys from now on. It lasts until ctx ends or it is closed.
func (k KeySpace) Watch(ctx context.Context, q Query) (*Watch, error) {
	filter, err := k.watchFilter(q)
	if err != nil {
		return nil, err
	}
	var events feed[Event] = &plainFeed{prefix: q.Prefix, filter: filter}
	if k.isCollection {
		f := &collectionFeed{collection: k.collection, span: prefixSpan(q.Prefix), filter: filter}
		f.delivered.Store(q.Revision)
		events = f
	}
	w := &Watch{}
	if err := w.start(ctx, k.transport, events); err != nil {
		return nil, err
	}
	return w, nil
}

// Next waits for changes. In a collection, they are those of one revision. One goroutine at a time may call it.
//
// An error ends the watch. It matches [ErrHistoryGone] if changes were missed, and [context.Canceled] after Close.
func (w *Watch) Next() ([]Event, error) { return w.next() }

// Revision returns the revision of a collection up to which all changes were delivered. It is 0 for plain keys.
func (w *Watch) Revision() uint64 {
	if f, ok := w.feed.(*collectionFeed); ok {
		return f.delivered.Load()
	}
	return 0
}

// Close ends the watch. Any goroutine may call it.
func (w *Watch) Close() { w.cancel() }

type plainFeed struct {
	prefix   string
	filter   *pb.Filter
	position []byte
	reach    reach
}

func (f *plainFeed) open(ctx context.Context, t *transport) (*exchange, []Event, error) {
	request, first := &pb.WatchKeysRequest{Prefix: f.prefix, Filter: f.filter, Position: f.position}, &pb.WatchKeysResponse{}
	e, err := t.open(ctx, call{method: "/kvnode.v1.Documents/WatchKeys", request: request, response: first, isStream: true})
	if err != nil {
		return nil, nil, err
	}
	f.reach = reach{time.Now()}
	return e, f.accept(first), nil
}

func (f *plainFeed) read(e *exchange) ([]Event, *Error) {
	response := &pb.WatchKeysResponse{}
	if failure := e.receive(response); failure != nil {
		return nil, failure
	}
	return f.accept(response), f.reach.check(e, response.PartitionsUnreachable)
}

func (f *plainFeed) accept(response *pb.WatchKeysResponse) (events []Event) {
	if len(response.Position) > 0 {
		f.position = response.Position
	}
	for _, e := range response.Events {
		events = append(events, Event{Entry{Key: e.Key, Value: decode(e.Value), Version: e.Version}, e.Value == nil})
	}
	return events
}

// collectionFeed delivers each revision whole, once and in order, and never one of another ring.
type collectionFeed struct {
	collection string
	span       *pb.Span
	filter     *pb.Filter
	// The ring's ID; empty before the first stream.
	ring      string
	delivered atomic.Uint64
	// A revision that the collection is known to have reached.
	reached uint64
}

func (f *collectionFeed) open(ctx context.Context, t *transport) (*exchange, []Event, error) {
	request, first := &pb.WatchRequest{Collection: f.collection, Span: f.span, Filter: f.filter}, &pb.WatchResponse{}
	if delivered := f.delivered.Load(); delivered > 0 || f.ring != "" {
		request.From = delivered + 1
	}
	e, err := t.open(ctx, call{method: "/kvnode.v1.Collections/Watch", request: request, response: first, isStream: true})
	switch {
	case hasCode(err, codeRevisionFuture) && f.ring != "":
		return nil, nil, historyGone(err.(*Error).Cause)
	case err != nil:
		return nil, nil, err
	case f.ring != "" && f.ring != first.Ring:
		err = historyGone(fmt.Sprintf("the watch began in ring %s, and this is ring %s", f.ring, first.Ring))
	case first.Revision < f.reached:
		err = historyGone(fmt.Sprintf("the collection went back from revision %d to %d", f.reached, first.Revision))
	}
	if err != nil {
		e.close()
		return nil, nil, err
	}
	f.ring, f.reached = first.Ring, first.Revision
	if request.From == 0 {
		f.delivered.Store(first.Revision)
	}
	return e, nil, nil
}

func (f *collectionFeed) read(e *exchange) (events []Event, failure *Error) {
	response := &pb.WatchResponse{}
	if failure := e.receive(response); failure != nil || response.Revision <= f.delivered.Load() {
		return nil, failure
	}
	f.delivered.Store(response.Revision)
	for _, event := range response.Events {
		f.reached = response.Revision
		events = append(events, Event{itemEntry(event.Item), event.Item.GetValue() == nil})
	}
	return events, nil
}

func historyGone(cause string) error {
	return notApplied(ErrHistoryGone, codeCompacted, "the watch cannot continue: the ring was recreated or has lost data",
		cause, "open a new watch, and list the keys again")
}
