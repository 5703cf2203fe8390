package kvnode

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// defaultDeadline is like the result of [context.WithDeadline], but sets its timer only when Done is called.
// Most calls have their result long before anything waits that way.
type defaultDeadline struct {
	context.Context
	deadline time.Time

	once    sync.Once
	isTimed atomic.Bool
	timed   context.Context
	cancel  context.CancelFunc
}

// withDefaultTimeout limits a context that has no deadline. The second result must be released.
func withDefaultTimeout(ctx context.Context, timeout time.Duration) (context.Context, *defaultDeadline) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, nil
	}
	d := &defaultDeadline{Context: ctx, deadline: time.Now().Add(timeout)}
	return d, d
}

func (d *defaultDeadline) release() {
	if d != nil && d.isTimed.Load() {
		d.cancel()
	}
}

func (d *defaultDeadline) current() context.Context {
	if d.isTimed.Load() {
		return d.timed
	}
	return d.Context
}

func (d *defaultDeadline) Deadline() (time.Time, bool) { return d.deadline, true }

func (d *defaultDeadline) Err() error { return d.current().Err() }

func (d *defaultDeadline) Value(key any) any { return d.current().Value(key) }

func (d *defaultDeadline) Done() <-chan struct{} {
	d.once.Do(func() {
		d.timed, d.cancel = context.WithDeadline(d.Context, d.deadline)
		d.isTimed.Store(true)
	})
	return d.timed.Done()
}

// doneWithin returns a channel that is closed if ctx ends within this time. It may be nil.
func doneWithin(ctx context.Context, limit time.Duration) <-chan struct{} {
	if d, ok := ctx.(*defaultDeadline); ok && time.Until(d.deadline) > limit {
		return d.Context.Done()
	}
	return ctx.Done()
}

// ended is like ctx.Err, but does not wait for the context's timer. A node's answer at the deadline may precede that.
func ended(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= 0 {
		return context.DeadlineExceeded
	}
	return nil
}
