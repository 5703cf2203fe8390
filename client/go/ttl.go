package kvnode

import (
	"context"
	"math"
	"time"

	pb "kvnode/v1"
)

// TTL returns the time until a key or its lease expires, or 0 if the key is permanent. A missing key is [ErrNotFound].
func (k KeySpace) TTL(ctx context.Context, key string) (time.Duration, error) {
	if k.isCollection {
		request := &pb.DescribeItemRequest{Collection: k.collection, Key: key, OmitValue: true}
		found, err := pb.NewCollectionsClient(k.transport).DescribeItem(ctx, request)
		if err != nil {
			return 0, err
		}
		return remaining(found.TtlMilliseconds), nil
	}
	found, err := pb.NewKvClient(k.transport).Describe(ctx, &pb.GetRequest{Key: key, OmitValue: true})
	if err != nil {
		return 0, err
	}
	return remaining(found.TtlMilliseconds), nil
}

// remaining keeps a key that is about to expire apart from a permanent one.
func remaining(milliseconds *uint64) time.Duration {
	switch {
	case milliseconds == nil:
		return 0
	case *milliseconds == 0:
		return time.Nanosecond
	case *milliseconds > uint64(math.MaxInt64/time.Millisecond):
		return math.MaxInt64
	}
	return time.Duration(*milliseconds) * time.Millisecond
}

// SetTTL makes a key expire after a positive time, and returns its new version. Its value stays. It accepts [IfVersion].
// A collection's key leaves its lease, and the time is rounded up to whole seconds.
func (k KeySpace) SetTTL(ctx context.Context, key string, ttl time.Duration, options ...Option) (version uint64, err error) {
	if ttl <= 0 || k.isCollection && roundUp(ttl, time.Second) > math.MaxUint32 {
		return 0, malformed("the TTL is "+ttl.String(), "pass a positive time, or use RemoveTTL or Delete")
	}
	return k.setTTL(ctx, key, ttl, options)
}

// RemoveTTL makes a key permanent, and returns its version. Its value stays. It accepts [IfVersion].
func (k KeySpace) RemoveTTL(ctx context.Context, key string, options ...Option) (version uint64, err error) {
	return k.setTTL(ctx, key, 0, options)
}

func (k KeySpace) setTTL(ctx context.Context, key string, ttl time.Duration, options []Option) (uint64, error) {
	op := newOp(opSetTTL, key, nil, options)
	if op.err != nil {
		return 0, op.err
	}
	if k.isCollection {
		request := &pb.SetItemTtlRequest{
			Collection: k.collection, Key: key, Condition: op.condition, Ttl: &pb.SetItemTtlRequest_None{None: true},
		}
		if ttl > 0 {
			request.Ttl = &pb.SetItemTtlRequest_TtlSeconds{TtlSeconds: uint32(roundUp(ttl, time.Second))}
		}
		response, err := pb.NewCollectionsClient(k.transport).SetItemTtl(ctx, request)
		return response.GetVersion(), err
	}
	request := &pb.SetTtlRequest{Key: key, Condition: op.condition, Ttl: &pb.SetTtlRequest_None{None: true}}
	if ttl > 0 {
		request.Ttl = &pb.SetTtlRequest_TtlMilliseconds{TtlMilliseconds: roundUp(ttl, time.Millisecond)}
	}
	response, err := pb.NewKvClient(k.transport).SetTtl(ctx, request)
	return response.GetVersion(), err
}

// keepingTTL wraps the write of a plain key.
func keepingTTL(write *pb.Operation) *pb.Operation {
	request := &pb.KeepTtlRequest{Write: &pb.KeepTtlRequest_Patch{Patch: write.Patch}}
	switch kind := write.Kind.(type) {
	case *pb.Operation_Put:
		request.Write = &pb.KeepTtlRequest_Put{Put: kind.Put}
	case *pb.Operation_TestAndSet:
		request.Write = &pb.KeepTtlRequest_TestAndSet{TestAndSet: kind.TestAndSet}
	case *pb.Operation_AddOnNumber:
		request.Write = &pb.KeepTtlRequest_AddOnNumber{AddOnNumber: kind.AddOnNumber}
	}
	return &pb.Operation{KeepTtl: request}
}
