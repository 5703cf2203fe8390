package main

import (
	"context"
	"math"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
)

// Nodes holds connections to the nodes of a ring, of which one is in use.
type Nodes struct {
	conns   []*grpc.ClientConn
	current atomic.Int64
}

func dial(endpoints string) (*Nodes, error) {
	nodes := &Nodes{}
	for _, endpoint := range strings.Split(endpoints, ",") {
		conn, err := grpc.Dial(endpoint,
			grpc.WithInsecure(),
			// A response may be far larger than the default limit of 4 MiB.
			grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
			// Pings end a watch or a wait at a node that has become silent.
			grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}))
		if err != nil {
			return nil, err
		}
		nodes.conns = append(nodes.conns, conn)
	}
	return nodes, nil
}

// retry repeats a call at one node after another, until ctx ends. The call must be safe to repeat.
func (n *Nodes) retry(ctx context.Context, call func(*grpc.ClientConn) error) error {
	for {
		current := n.current.Load()
		err := call(n.conns[current])
		if !isTransient(err) {
			return err
		}
		n.current.Store((current + 1) % int64(len(n.conns)))
		select {
		case <-ctx.Done():
			return err
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// unary retries a call for 30 seconds, with a timeout for each attempt.
func unary[T any](ctx context.Context, nodes *Nodes, timeout time.Duration,
	call func(context.Context, *grpc.ClientConn) (T, error)) (response T, err error) {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	err = nodes.retry(ctx, func(conn *grpc.ClientConn) (err error) {
		attempt, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		response, err = call(attempt, conn)
		return err
	})
	return response, err
}

// details returns the code, cause, fix and outcome of an error, or nil if it does not come from a node.
func details(err error) map[string]string {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "kvnode" {
			return info.Metadata
		}
	}
	return nil
}

// isTransient reports whether a later call or another node may succeed.
func isTransient(err error) bool {
	code := details(err)["code"]
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Unknown:
		return code != "KV-TX-005"
	}
	return code == "KV-OP-003" || code == "KV-REQ-005"
}

// describe returns an error as text for a person.
func describe(err error) string {
	s, isStatus := status.FromError(err)
	if !isStatus {
		return err.Error()
	}
	if found := details(err); found != nil {
		return s.Message() + "\n  fix: " + found["fix"]
	}
	return "outcome unknown: " + s.Message()
}
