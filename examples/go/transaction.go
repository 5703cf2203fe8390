package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	kv "example/kvnode/v1"
)

// transfer moves an amount from one key to another, exactly once.
func transfer(ctx context.Context, nodes *Nodes, source, target string, amount int64) error {
	for conflicts := uint32(0); ; conflicts++ {
		// With Aborted, another client changed one of the keys, and nothing was written.
		if err := tryTransfer(ctx, nodes, source, target, amount, conflicts); status.Code(err) != codes.Aborted {
			return err
		}
	}
}

func tryTransfer(ctx context.Context, nodes *Nodes, source, target string, amount int64, conflicts uint32) error {
	reads := []*kv.Operation{get(source), get(target)}
	read, err := execute(ctx, nodes, &kv.ExecuteRequest{Operations: reads, Conflicts: conflicts})
	if err != nil {
		return err
	}
	var balances [2]int64
	for i, result := range read.Results {
		// Each operation has its own result, which may be an error.
		if failure := result.GetError(); failure != nil {
			return errors.New(failure.Message)
		}
		number, ok := result.GetGet().GetValue().GetKind().(*kv.Value_IntegerValue)
		if !ok {
			return errors.New("a balance is not an integer")
		}
		balances[i] = number.IntegerValue
	}
	left, arrived := balances[0]-amount, balances[1]+amount
	if left < 0 {
		return fmt.Errorf("%s has less than %d", source, amount)
	}

	// With a commit id, repeating the call returns the outcome of the first one.
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return err
	}
	writes := []*kv.Operation{put(source, left), put(target, arrived)}
	done, err := execute(ctx, nodes,
		&kv.ExecuteRequest{Log: read.Log, Operations: writes, Conflicts: conflicts, Commit: true, CommitId: id})
	if err != nil {
		return err
	}
	if !done.Committed {
		return fmt.Errorf("not committed: the operation on %s failed", done.GetFailedKey())
	}
	fmt.Printf("%s: %d, %s: %d\n", source, left, target, arrived)
	return nil
}

func execute(ctx context.Context, nodes *Nodes, request *kv.ExecuteRequest) (*kv.ExecuteResponse, error) {
	attempts := 0
	send := func(ctx context.Context, conn *grpc.ClientConn) (*kv.ExecuteResponse, error) {
		attempts++
		request.RepeatedCommit = request.Commit && attempts > 1
		return kv.NewTransactionsClient(conn).Execute(ctx, request)
	}
	// It gives up after 30 seconds, while the ring still remembers the commit id.
	response, err := unary(ctx, nodes, 10*time.Second, send)
	if err != nil && request.RepeatedCommit && status.Code(err) != codes.Aborted {
		// The failure of a repetition says nothing about the first attempt.
		return nil, fmt.Errorf("the amount may have been moved: %v", err)
	}
	return response, err
}

func get(key string) *kv.Operation {
	return &kv.Operation{Kind: &kv.Operation_Get{Get: &kv.GetRequest{Key: key}}}
}

func put(key string, number int64) *kv.Operation {
	value := &kv.Value{Kind: &kv.Value_IntegerValue{IntegerValue: number}}
	return &kv.Operation{Kind: &kv.Operation_Put{Put: &kv.PutRequest{Key: key, Value: value}}}
}
