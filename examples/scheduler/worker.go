// A worker that runs the jobs that the scheduler assigns to it. worker.py does the same in Python.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"kvnode"
)

// A worker that is silent for this long loses its claims.
const ttl = 5 * time.Second

func runJob(ctx context.Context, kv *kvnode.Client, lease *kvnode.Lease, key string) error {
	var job struct{ Number int64 }
	if err := kv.Get(ctx, key, &job); err != nil {
		return err
	}
	// The work is outside the transaction, whose function runs again after a conflict.
	result := job.Number * job.Number

	return kv.Transact(ctx, func(tx *kvnode.Tx) error {
		tx.HoldingLease(lease)
		control := tx.Collection("control")
		control.Delete("claim/" + key)
		control.Put("outbox/"+key, map[string]any{"job": key, "result": result})
		return tx.Patch(key, map[string]any{"state": "done", "result": result})
	})
}

// work returns when its lease is lost, or after another error.
func work(ctx context.Context, kv *kvnode.Client) error {
	control := kv.Collection("control")
	lease, err := control.Lease(ctx, ttl)
	if err != nil {
		return err
	}
	defer lease.Revoke(ctx)
	name := fmt.Sprintf("worker/go-%x", lease.ID)

	// The watch is open before the scheduler can see this worker, so it misses no claim.
	// Only the watch ends with the lease, because a cancelled commit would have an unknown outcome.
	mine := kvnode.Query{Prefix: "claim/", Where: "worker == $name", Params: map[string]any{"name": name}}
	claims, err := control.Watch(lease.Context(), mine)
	if err != nil {
		return err
	}
	defer claims.Close()
	host, _ := os.Hostname()
	if _, err := control.Commit(ctx, kvnode.OpPut(name, host, kvnode.WithLease(lease))); err != nil {
		return err
	}
	log.Printf("working as %s", name)

	for {
		events, err := claims.Next()
		if err != nil {
			return err
		}
		for _, claim := range events {
			if claim.Deleted {
				continue
			}
			if err := runJob(ctx, kv, lease, strings.TrimPrefix(claim.Key, "claim/")); err != nil {
				return err
			}
		}
	}
}

func main() {
	config := kvnode.Config{Endpoints: os.Getenv("KVNODE_ENDPOINT"), TokenFile: os.Getenv("KVNODE_TOKEN_FILE")}
	if config.Endpoints == "" {
		config.Endpoints = "127.0.0.1:8000"
	}
	kv, err := kvnode.New(config)
	if err != nil {
		log.Fatal(err)
	}
	for {
		err := work(context.Background(), kv)
		if !errors.Is(err, kvnode.ErrNotApplied) {
			log.Fatal(err)
		}
		log.Printf("starting again after %v", err)
		time.Sleep(time.Second)
	}
}
