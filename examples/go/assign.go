package main

import (
	"context"
	"fmt"
	"time"

	"kvnode"
)

// assign changes a job in the plain keys and claims it in a collection, both or neither, and only as the leader.
func assign(ctx context.Context, kv *kvnode.Client, job, worker string) error {
	leader, err := kv.Collection("control").Lock(ctx, "leader", 10*time.Second)
	if err != nil {
		return err
	}
	// A lock that is lost after the commit does not undo it, so the error of Unlock does not matter here.
	defer leader.Unlock(ctx)

	err = kv.Transact(ctx, func(tx *kvnode.Tx) error {
		tx.Holding(leader)
		control := tx.Collection("control")
		var owner string
		if err := control.GetMany(map[string]any{"claim/" + job: &owner}); err != nil {
			return err
		}
		if owner != "" {
			return fmt.Errorf("%s has claimed job %s", owner, job)
		}
		// With kvnode.WithLeaseID and the worker's lease, the claim would last for as long as the worker.
		control.Put("claim/"+job, worker, kvnode.WithTTL(time.Minute))
		return tx.Patch("job/"+job, map[string]any{"state": "running", "worker": worker})
	})
	if err != nil {
		return err
	}
	fmt.Printf("job %s runs on %s\n", job, worker)
	return nil
}
