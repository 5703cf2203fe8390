package kvnode

// The watch that delivers every change of many partitions.
//
// Invariant: the position covers exactly the changes that were delivered, so a new stream neither skips nor repeats one.

import (
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	changesLimitDefault = 1000
	// Responses are merged into one batch up to this size.
	mergedBytesMax = 1 << 20
	// A batch that has waited for less has the node's lag, so that a consumer which keeps up sees 0.
	countedWaitMin = time.Second
)

// ChangeQuery selects what [Client.WatchChanges] follows. [Client.KeepHistory] must cover it.
type ChangeQuery struct {
	// Prefix selects plain keys, or with Collections the collections whose names have it.
	Prefix      string
	Collections bool
	// Where and Params are as in [Query]. A value that does not match is reported as deleted.
	Where  string
	Params map[string]any
	// Initial delivers the current values first. It has no effect with Positions.
	Initial bool
	// Positions has the [Changes.Position] to resume from. Without one, the watch starts now.
	// After a change of Shares, pass the positions of all former consumers. Empty ones are ignored.
	Positions [][]byte
	// Share selects one of Shares parts of the keys or collections, and counts from 1. Without them, the watch has all.
	Share, Shares uint32
	// Limit is the most changes in a batch, which a revision can exceed. The default is 1000.
	Limit uint32
	// WholeTransactions delivers whole transactions, in an order in which they could have run, and sets [Changes.IsConsistent].
	// The watch then waits for an unavailable partition that it needs. It is not allowed with Collections or Shares.
	WholeTransactions bool
}

// Change is one change of a plain key, or of a key in a collection. Its TTL is the one that the change has set or kept.
type Change struct {
	Event
	Collection string
	// Cleared means that all keys of the collection are gone. The keys that it has now follow.
	Cleared bool
	// Cause is "write", "expiry", "ttl", "listing", "filter", "gap" or "restore".
	Cause string
	// Transaction names the transaction that has written a plain key, if one has.
	Transaction string
	// IsPartial means that a later batch has further changes of the same revision, or with WholeTransactions of the
	// same transaction.
	IsPartial bool
}

// Changes is a batch of changes. It may be empty.
type Changes struct {
	Events []Change
	// Position is where the watch stands after the batch. Store it with the batch's effects, outside the watched prefix.
	Position []byte
	// IsListing means that more of the initial values follow.
	IsListing bool
	// Lag is a lower bound for how far the consumer is behind, or 0 if it has caught up.
	// It includes the time for which the batch has waited for the consumer.
	Lag time.Duration
	// IsConsistent means that a copy with all events so far is the result of some of the committed transactions, run one
	// after another. Only WholeTransactions sets it.
	IsConsistent bool
}

// ChangeWatch delivers each change once, and those of one plain key or one collection in order.
// It resumes at another node, and outlasts outages.
//
// It reads ahead, and merges the changes that arrive while the consumer is busy into one batch.
type ChangeWatch struct {
	ctx    context.Context
	cancel context.CancelFunc
	// The next batch. It is closed when the watch has ended, and err may then be read.
	ready chan changeBatch
	err   error
}

// changeBatch is the changes of one or more responses.
type changeBatch struct {
	Changes
	bytes int
	// Nothing may be added to it, because it is the first one or has a partial revision.
	isSealed bool
	// The node has made its last response no later than this.
	madeAt time.Time
}

// merge appends the next batch, if that fits.
func (b *changeBatch) merge(next changeBatch, limit int) (fits bool) {
	isTooLarge := len(b.Events)+len(next.Events) > limit || b.bytes+next.bytes > mergedBytesMax
	hidesMark := b.IsConsistent && !next.IsConsistent
	if b.isSealed || hidesMark || isTooLarge && len(b.Events) > 0 && len(next.Events) > 0 {
		return false
	}
	next.Events, next.bytes = append(b.Events, next.Events...), b.bytes+next.bytes
	*b = next
	return true
}

// WatchChanges follows every change of the selected keys or collections. It lasts until ctx ends or it is closed.
func (c *Client) WatchChanges(ctx context.Context, q ChangeQuery) (*ChangeWatch, error) {
	filter, err := c.filter(Query{Where: q.Where, Params: q.Params})
	if err != nil {
		return nil, err
	}
	request := &pb.WatchChangesRequest{
		Prefix: q.Prefix, Collections: q.Collections, Filter: filter, Share: q.Share, Shares: q.Shares, Limit: q.Limit,
		WholeTransactions: q.WholeTransactions,
	}
	for _, position := range q.Positions {
		if len(position) > 0 {
			request.Positions = append(request.Positions, position)
		}
	}
	request.WithValues = q.Initial && len(request.Positions) == 0
	w, s := &ChangeWatch{ready: make(chan changeBatch, 1)}, &stream[changeBatch]{}
	w.ctx, w.cancel = context.WithCancel(ctx)
	if err := s.start(w.ctx, c.transport, &changeFeed{request: request}); err != nil {
		w.cancel()
		return nil, err
	}
	limit := int(q.Limit)
	if limit == 0 {
		limit = changesLimitDefault
	}
	go w.readAhead(s, limit)
	return w, nil
}

// readAhead passes on the batches of a stream until it ends. It holds one more than is ready, and the rest wait at the node.
func (w *ChangeWatch) readAhead(s *stream[changeBatch], limit int) {
	defer close(w.ready)
	for isOpen := true; ; {
		var batches []changeBatch
		if batches, w.err = s.next(); w.err != nil {
			return
		}
		// After a batch was dropped, no later one may be delivered. The stream then soon fails.
		isOpen = isOpen && w.offer(batches[0], limit, s.transport.pool.closed)
	}
}

// offer adds a batch to the ready one, or else waits until it can be ready itself. It fails if the watch or its client has ended.
func (w *ChangeWatch) offer(next changeBatch, limit int, closed <-chan struct{}) bool {
	select {
	case held := <-w.ready:
		isMerged := held.merge(next, limit)
		w.ready <- held
		if isMerged {
			return true
		}
	default:
	}
	select {
	case w.ready <- next:
		return true
	case <-w.ctx.Done():
	case <-closed:
	}
	return false
}

// Next waits for a batch. The first one has only the starting position, and an idle watch has an empty one every few seconds.
// One goroutine at a time may call it.
//
// An error ends the watch. It matches [ErrHistoryGone] if changes were missed, and [context.Canceled] after Close.
func (w *ChangeWatch) Next() (Changes, error) {
	for batch := range w.ready {
		if w.ctx.Err() != nil {
			continue
		}
		if waited := time.Since(batch.madeAt); waited >= countedWaitMin && (len(batch.Events) > 0 || batch.Lag > 0) {
			batch.Lag += waited
		}
		return batch.Changes, nil
	}
	w.cancel()
	return Changes{}, w.err
}

// Close ends the watch. Any goroutine may call it.
func (w *ChangeWatch) Close() { w.cancel() }

// changeFeed makes one batch of each response.
type changeFeed struct {
	// It has the last position.
	request *pb.WatchChangesRequest
	reach   reach
	// The date of the last response.
	madeAt time.Time
}

func (f *changeFeed) open(ctx context.Context, t *transport) (*exchange, []changeBatch, error) {
	first := &pb.WatchChangesResponse{}
	e, err := t.open(ctx, call{method: "/kvnode.v1.Documents/WatchChanges", request: f.request, response: first, isStream: true})
	if err != nil {
		return nil, nil, err
	}
	f.reach = reach{time.Now()}
	batches, failure := f.accept(first)
	if failure != nil {
		e.close()
		return nil, nil, failure
	}
	return e, batches, nil
}

func (f *changeFeed) read(e *exchange) ([]changeBatch, *Error) {
	response := &pb.WatchChangesResponse{}
	if failure := e.receive(response); failure != nil {
		return nil, failure
	}
	batches, failure := f.accept(response)
	if failure != nil {
		return nil, failure
	}
	return batches, f.reach.check(e, response.PartitionsUnreachable)
}

func (f *changeFeed) accept(response *pb.WatchChangesResponse) ([]changeBatch, *Error) {
	if f.request.WholeTransactions && response.IsConsistent == nil {
		return nil, notApplied(nil, codeUpgradeUnfinished, "the node cannot deliver whole transactions",
			"it is older than this client", "upgrade all nodes before their clients")
	}
	position := response.Position
	if len(position) == 0 && len(f.request.Positions) == 1 {
		position = f.request.Positions[0]
	}
	// The first position may be the caller's.
	position = append([]byte(nil), position...)
	for _, patch := range response.PositionPatches {
		if uint64(patch.Offset)+uint64(len(patch.Data)) > uint64(len(position)) {
			return nil, notApplied(nil, codeNotKvnode, "the response is malformed", "it does not fit the watch's position",
				"check any proxy between the client and the node")
		}
		copy(position[patch.Offset:], patch.Data)
	}
	f.request.Positions, f.request.WithValues = [][]byte{position}, false
	batch := changeBatch{isSealed: f.madeAt.IsZero(), madeAt: time.Now(), Changes: Changes{
		Position: append([]byte(nil), position...), IsListing: response.IsListing, IsConsistent: response.GetIsConsistent(),
		Lag: time.Duration(response.LagMilliseconds) * time.Millisecond,
	}}
	if interval := time.Duration(response.IntervalMicroseconds) * time.Microsecond; interval > 0 && interval < time.Since(f.madeAt) {
		batch.madeAt = f.madeAt.Add(interval)
	}
	f.madeAt = batch.madeAt
	for _, e := range response.Events {
		batch.Events = append(batch.Events, newChange(e))
		batch.bytes += proto.Size(e)
		batch.isSealed = batch.isSealed || e.IsPartial
	}
	return []changeBatch{batch}, nil
}

func newChange(e *pb.ChangeEvent) Change {
	entry := Entry{Key: e.Key, Value: decode(e.Value), Version: e.Version, TTL: remaining(e.TtlMilliseconds)}
	return Change{
		Event: Event{entry, e.Action == pb.ChangeEvent_DELETE}, Collection: e.Collection, Cleared: e.Action == pb.ChangeEvent_CLEAR,
		Cause: strings.ToLower(e.Cause.String()), Transaction: e.Transaction, IsPartial: e.IsPartial,
	}
}
