package kvnode

// What all watches share: they move to another node when theirs fails.

import (
	"context"
	"errors"
	"fmt"
	"time"
)

const (
	reconnectPause = 100 * time.Millisecond
	// A watch of many partitions tries another node if this one has not reached one of them for so long.
	unreachableMax = 10 * time.Second
)

// feed turns the streams of successive nodes into one sequence of items.
type feed[T any] interface {
	// open starts a stream that continues after the last response, and returns the items of its first one.
	open(context.Context, *transport) (*exchange, []T, error)
	read(*exchange) ([]T, *Error)
}

// stream keeps a feed open until it is cancelled, or meets an error that will not pass.
type stream[T any] struct {
	ctx       context.Context
	cancel    context.CancelFunc
	transport *transport
	feed      feed[T]
	// It is nil while the stream has no node.
	exchange *exchange
	pending  []T
	err      error
}

func (s *stream[T]) start(ctx context.Context, t *transport, f feed[T]) (err error) {
	s.transport, s.feed = t, f
	s.ctx, s.cancel = context.WithCancel(ctx)
	if s.exchange, s.pending, err = f.open(s.ctx, t); err != nil {
		s.cancel()
	}
	return err
}

// next waits for at least one item.
func (s *stream[T]) next() ([]T, error) {
	for len(s.pending) == 0 && s.err == nil {
		s.err = s.advance()
	}
	if s.err != nil {
		s.cancel()
		return nil, s.err
	}
	items := s.pending
	s.pending = nil
	return items, nil
}

// advance reads one response, or reconnects. It returns only errors that will not pass.
func (s *stream[T]) advance() (err error) {
	if s.exchange == nil {
		sleep(s.ctx, jittered(reconnectPause))
		s.exchange, s.pending, err = s.feed.open(s.ctx, s.transport)
		if errors.Is(err, ErrUnavailable) && ended(s.ctx) == nil {
			return nil
		}
		return err
	}
	var failure *Error
	if s.pending, failure = s.feed.read(s.exchange); failure == nil {
		return nil
	}
	if failure.isTransient && ended(s.ctx) == nil {
		s.exchange.node.avoid()
	}
	s.exchange.close()
	s.exchange = nil
	// A stream ends when its token is removed, but the token file may have a new one.
	if failure = failure.ofRead(); failure.kind == ErrUnavailable || failure.kind == ErrAccessDenied {
		return nil
	}
	return failure
}

// reach remembers when a stream's node last reached all partitions.
type reach struct{ at time.Time }

func (r *reach) check(e *exchange, unreachable uint32) *Error {
	if unreachable == 0 {
		r.at = time.Now()
	}
	if time.Since(r.at) <= unreachableMax {
		return nil
	}
	cause := fmt.Sprintf("%s cannot reach %d partitions", e.node.address, unreachable)
	return notApplied(ErrUnavailable, codeNoQuorum, "the watch has no quorum", cause, fixUnavailable)
}
