package kvnode

import (
	"context"
	"errors"
	"math"
	"sync"
	"time"

	pb "kvnode/v1"
)

const (
	// Most of the TTL is then left for a failover, and for the holder to stop its work.
	renewalsPerTTL = 5
	// A renewal moves on to the next node after a tenth of the TTL, or after this if that is shorter.
	renewalTimeoutMax = 2 * time.Second
	renewalPause      = 50 * time.Millisecond
)

// Lease is renewed in the background until it is revoked or lost. The keys that are attached to it end with it.
//
// The ring does not expire it while [Lease.Remaining] is positive. That counts from before the last successful renewal
// was sent, and the ring counts from when it arrived. A lease that is lost stays lost.
type Lease struct {
	// ID identifies the lease within its collection.
	ID int64

	keys   KeySpace
	ttl    time.Duration
	ctx    context.Context
	cancel context.CancelFunc
	// It is closed once revocationErr has the result of the revocation.
	revoked       chan struct{}
	revocationErr error

	mutex     sync.Mutex
	expiresAt time.Time
}

// Lease grants a lease. If this process dies, its keys are deleted within ttl, which is rounded up to whole seconds.
// The context limits only this call.
func (c *Collection) Lease(ctx context.Context, ttl time.Duration) (*Lease, error) {
	sentAt := time.Now()
	id, err := c.grant(ctx, ttl)
	if err != nil {
		return nil, err
	}
	ttl = time.Duration(roundUp(ttl, time.Second)) * time.Second
	l := &Lease{ID: id, keys: c.KeySpace, ttl: ttl, revoked: make(chan struct{}), expiresAt: sentAt.Add(ttl)}
	// After a failover, little may be left of the time since the first attempt.
	if time.Since(sentAt) > ttl/renewalsPerTTL {
		sentAt = time.Now()
		if err := l.renew(ctx); err != nil {
			return nil, err
		}
		l.expiresAt = sentAt.Add(ttl)
	}

	c.client.mutex.Lock()
	defer c.client.mutex.Unlock()
	if c.client.lifetime.Err() != nil {
		return nil, clientClosed()
	}
	l.ctx, l.cancel = context.WithCancel(c.client.lifetime)
	c.client.leases.Add(1)
	go func() {
		defer c.client.leases.Done()
		l.keepAlive()
		l.revocationErr = l.keys.revoke(context.Background(), l.ID, shorter(ttl, l.keys.transport.timeout))
		close(l.revoked)
	}()
	return l, nil
}

// Context returns a context that is cancelled when the lease has ended, or may have.
func (l *Lease) Context() context.Context { return l.ctx }

// Remaining returns for how long the lease lasts at least, unless someone revokes it. It is 0 if the lease is lost.
func (l *Lease) Remaining() time.Duration {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if left := time.Until(l.expiresAt); left > 0 && l.ctx.Err() == nil {
		return left
	}
	return 0
}

// Revoke ends the lease, which deletes its keys. If ctx ends first, that continues in the background.
// If it fails, the lease expires after its TTL.
func (l *Lease) Revoke(ctx context.Context) error {
	l.cancel()
	select {
	case <-l.revoked:
		return l.revocationErr
	case <-ctx.Done():
		err := unknown(codeTimedOut, "the lease is still being revoked", "the context has ended")
		err.Fix, err.wrapped = "wait: it ends after its TTL at the latest", ctx.Err()
		return err
	}
}

// keepAlive returns when the lease's context has ended.
func (l *Lease) keepAlive() {
	defer l.cancel()
	expiry := time.AfterFunc(l.Remaining(), l.cancel)
	defer expiry.Stop()
	timeoutMin := shorter(l.ttl/10, renewalTimeoutMax)
	timeout := timeoutMin
	for pause := time.Duration(0); sleep(l.ctx, pause) && sleep(l.ctx, l.Remaining()-l.ttl+l.ttl/renewalsPerTTL); {
		sentAt := time.Now()
		ctx, cancel := context.WithTimeout(l.ctx, timeout)
		err := l.renew(ctx)
		cancel()
		switch {
		case errors.Is(err, ErrNotFound):
			return
		case err != nil:
			// The nodes may only be far away.
			pause, timeout = renewalPause, shorter(2*timeout, l.ttl/2)
		case l.extend(sentAt.Add(l.ttl)) && expiry.Stop():
			expiry.Reset(l.Remaining())
			pause, timeout = 0, timeoutMin+2*time.Since(sentAt)
		default:
			return
		}
	}
}

func (l *Lease) renew(ctx context.Context) error {
	request := &pb.RenewRequest{Collection: l.keys.collection, Lease: l.ID}
	_, err := pb.NewCollectionsClient(l.keys.transport).Renew(ctx, request)
	return err
}

// extend returns false if the lease has already counted as lost.
func (l *Lease) extend(expiresAt time.Time) bool {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if !time.Now().Before(l.expiresAt) {
		return false
	}
	l.expiresAt = expiresAt
	return true
}

func ttlSeconds(ttl time.Duration) (uint32, error) {
	if ttl <= 0 || ttl > math.MaxUint32*time.Second {
		return 0, malformed("the TTL is "+ttl.String(), "pass a positive time, such as 10*time.Second")
	}
	return uint32(roundUp(ttl, time.Second)), nil
}

// grant returns the ID of a lease that is not renewed.
func (k KeySpace) grant(ctx context.Context, ttl time.Duration) (int64, error) {
	seconds, err := ttlSeconds(ttl)
	if err != nil {
		return 0, err
	}
	request := &pb.GrantRequest{Collection: k.collection, TtlSeconds: seconds}
	granted, err := pb.NewCollectionsClient(k.transport).Grant(ctx, request)
	return granted.GetLease(), err
}

func (k KeySpace) revoke(ctx context.Context, lease int64, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, err := pb.NewCollectionsClient(k.transport).Revoke(ctx, &pb.RevokeRequest{Collection: k.collection, Lease: lease})
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}
