package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	kv "example/kvnode/v1"
)

const (
	locks      = "locks"
	ttlSeconds = 10
	ttl        = ttlSeconds * time.Second
	// Short enough to try several nodes within the TTL.
	leaseTimeout = 2 * time.Second
)

// hold waits for a lock, holds it for some seconds, and releases it. It excludes "kvnode lock NAME".
func hold(ctx context.Context, nodes *Nodes, name string, seconds int64) error {
	// The ring does not expire the lease earlier, because this counts from before the request.
	expiresAt := time.Now().Add(ttl)
	granted, err := unary(ctx, nodes, leaseTimeout,
		func(ctx context.Context, conn *grpc.ClientConn) (*kv.GrantResponse, error) {
			return kv.NewCollectionsClient(conn).Grant(ctx, &kv.GrantRequest{Collection: locks, TtlSeconds: ttlSeconds})
		})
	if err != nil {
		return err
	}
	defer revoke(nodes, granted.Lease)

	// Everything that relies on the lease uses this context.
	leased, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		keepAlive(leased, nodes, granted.Lease, expiresAt)
		cancel()
	}()

	// The lease keeps its place in the queue when the call is repeated.
	request := &kv.LockRequest{Collection: locks, Name: name, Lease: granted.Lease}
	var held *kv.LockResponse
	err = nodes.retry(leased, func(conn *grpc.ClientConn) (err error) {
		held, err = kv.NewCollectionsClient(conn).Lock(leased, request)
		return err
	})
	if err != nil {
		return err
	}
	fmt.Println("locked, token", held.Token)
	select {
	case <-leased.Done():
		return errors.New("the lease was not renewed in time")
	case <-time.After(time.Duration(seconds) * time.Second): // The work. Send held.Token with it to whatever the lock protects.
		fmt.Println("done")
		return nil
	}
}

// keepAlive renews a lease until ctx ends, or until a second before the lease may expire.
func keepAlive(ctx context.Context, nodes *Nodes, lease int64, expiresAt time.Time) {
	renew := func(ctx context.Context, conn *grpc.ClientConn) (time.Time, error) {
		sent := time.Now()
		_, err := kv.NewCollectionsClient(conn).Renew(ctx, &kv.RenewRequest{Collection: locks, Lease: lease})
		return sent.Add(ttl), err
	}
	for {
		inTime, cancel := context.WithDeadline(ctx, expiresAt.Add(-time.Second))
		select {
		case <-inTime.Done():
		case <-time.After(ttl / 5):
		}
		renewed, err := unary(inTime, nodes, leaseTimeout, renew)
		cancel()
		if err != nil {
			return
		}
		expiresAt = renewed
	}
}

// revoke releases the lock, or leaves its queue. If this fails, the lease expires.
func revoke(nodes *Nodes, lease int64) {
	ctx, cancel := context.WithTimeout(context.Background(), ttl)
	defer cancel()
	_, _ = unary(ctx, nodes, leaseTimeout, func(ctx context.Context, conn *grpc.ClientConn) (*kv.RevokeResponse, error) {
		return kv.NewCollectionsClient(conn).Revoke(ctx, &kv.RevokeRequest{Collection: locks, Lease: lease})
	})
}
