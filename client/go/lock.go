package kvnode

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "kvnode/v1"
)

// How long a failed Lock waits for its place to be given up, which then goes on in the background.
const cleanUpWait = time.Second

// Lock is one acquisition of a distributed lock.
type Lock struct {
	// Key is the holder's key in the queue.
	Key string
	// Token is the fencing token, which is higher than that of every earlier holder. Have the protected resource refuse
	// lower ones, because a holder that is paused cannot notice that it has lost the lock.
	Token uint64

	lease   *Lease
	unlock  sync.Once
	wasLost bool
}

// Lock waits for a lock, in the order of arrival, until ctx ends. After that, the context has no effect on the lock.
//
// The lock is lost if it cannot be renewed for ttl. It is not reentrant.
// Its queue is all keys that begin with the name and "/", so store no data there.
func (c *Collection) Lock(ctx context.Context, name string, ttl time.Duration) (*Lock, error) {
	lease, err := c.Lease(ctx, ttl)
	if err != nil {
		return nil, err
	}
	held, err := c.awaitLock(ctx, name, lease)
	if err != nil {
		cleanUp, cancel := context.WithTimeout(context.Background(), cleanUpWait)
		defer cancel()
		// If this fails, the place ends with the lease.
		_ = lease.Revoke(cleanUp)
		return nil, err
	}
	lock := &Lock{Key: held.Key, Token: held.Token, lease: lease}
	go lock.guard()
	return lock, nil
}

// awaitLock tolerates outages for as long as the lease lasts, which keeps its place when the call is repeated.
func (c *Collection) awaitLock(ctx context.Context, name string, lease *Lease) (*pb.LockResponse, error) {
	waiting, cancel := context.WithCancel(lease.ctx)
	defer cancel()
	go func() {
		select {
		case <-ctx.Done():
			cancel()
		case <-waiting.Done():
		}
	}()
	request, held := &pb.LockRequest{Collection: c.collection, Name: name, Lease: lease.ID}, &pb.LockResponse{}
	for {
		_, err := c.transport.open(waiting, call{method: "/kvnode.v1.Collections/Lock", request: request, response: held})
		switch {
		case lease.Remaining() == 0 || errors.Is(err, ErrNotFound):
			return nil, notApplied(ErrUnavailable, codeLeaseNotFound, fmt.Sprintf("lost the place in the queue for %q", name),
				"its lease has ended or could not be renewed in time, or its key was deleted",
				"acquire it again; a longer TTL tolerates longer pauses")
		case err == nil:
			return held, nil
		case ctx.Err() != nil:
			timeout := notApplied(ErrConflict, codeKeyLocked, fmt.Sprintf("the lock %q was not acquired in time", name),
				"the context ended during the wait", "wait for longer; 'kvnode locks' shows the holder")
			timeout.wrapped = ctx.Err()
			return nil, timeout
		case !err.(*Error).isTransient:
			return nil, err
		}
		sleep(waiting, jittered(reconnectPause))
	}
}

// guard counts the lease as lost when the lock's key is deleted.
func (l *Lock) guard() {
	defer l.lease.cancel()
	for !errors.Is(l.awaitDeletion(l.lease.ctx), ErrNotFound) && sleep(l.lease.ctx, time.Second) {
	}
}

// awaitDeletion returns ErrNotFound once the key is gone.
func (l *Lock) awaitDeletion(ctx context.Context) error {
	watch, err := l.lease.keys.Watch(ctx, Query{Prefix: l.Key})
	if err != nil {
		return err
	}
	defer watch.Close()
	for {
		item, err := l.lease.keys.readItem(ctx, l.Key)
		if err != nil {
			return err
		}
		if item.GetCreated() != l.Token {
			return ErrNotFound
		}
		if _, err := watch.Next(); err != nil {
			return err
		}
	}
}

// Context returns a context for the protected work. It is cancelled when the lock is no longer held, or may not be.
func (l *Lock) Context() context.Context { return l.lease.ctx }

// Lease returns the lease that holds the lock.
func (l *Lock) Lease() *Lease { return l.lease }

// Unlock releases the lock as [Lease.Revoke] does. It returns [ErrLockLost] if the lock was lost before.
func (l *Lock) Unlock(ctx context.Context) error {
	l.unlock.Do(func() { l.wasLost = l.lease.Remaining() == 0 })
	if !l.wasLost {
		return l.lease.Revoke(ctx)
	}
	l.lease.cancel()
	return &Error{
		Code: codeLockLost, Message: fmt.Sprintf("the lock with the key %q was lost while it was in use", l.Key),
		Cause: "its lease was revoked or could not be renewed in time, or its key was deleted",
		Fix:   "check what the work has done; pass the token to the protected resource, or use a longer TTL",
		kind:  ErrLockLost, isUnknown: true,
	}
}
