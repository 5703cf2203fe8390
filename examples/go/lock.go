package main

import (
	"context"
	"fmt"
	"time"

	"kvnode"
)

// hold waits for a lock, holds it for some seconds, and releases it. It excludes "kvnode lock NAME".
func hold(ctx context.Context, kv *kvnode.Client, name string, seconds int) error {
	lock, err := kv.Lock(ctx, name, 10*time.Second)
	if err != nil {
		return err
	}
	fmt.Println("locked, token", lock.Token)
	select {
	case <-lock.Context().Done(): // The lock is lost, which Unlock reports.
	case <-time.After(time.Duration(seconds) * time.Second): // The work. Send lock.Token with it to whatever the lock protects.
		fmt.Println("done")
	}
	return lock.Unlock(ctx)
}
