package kvnode

import (
	"context"
	"errors"
	"math"
	"strconv"
	"time"

	pb "kvnode/v1"
)

// AnyAge is the limit of a stale read that accepts every answer, and the age of an answer whose age is unknown.
const AnyAge time.Duration = math.MaxInt64

// Stale is the result of a stale read.
type Stale struct {
	Entry
	// Exists says whether the replica had the key.
	Exists bool
	// Age says that the result reflects every write that was acknowledged more than this long before the call.
	Age time.Duration
}

// GetStale reads a key from any reachable replica, without a quorum. The result may be older than that of an earlier read.
// It fails with [ErrUnavailable] if no replica is known to be at most maxAge old.
func (k KeySpace) GetStale(ctx context.Context, key string, maxAge time.Duration) (Stale, error) {
	limit, err := staleRead(maxAge)
	if err != nil {
		return Stale{}, err
	}
	if k.isCollection {
		request := &pb.RangeRequest{Collection: k.collection, Span: keySpan(key), Stale: limit}
		page, err := pb.NewCollectionsClient(k.transport).Range(ctx, request)
		if err != nil {
			return Stale{}, err
		}
		entry := itemEntry(firstItem(page))
		entry.Key = key
		return Stale{entry, len(page.Items) > 0, ageOf(page.Stale)}, nil
	}
	found, err := pb.NewKvClient(k.transport).Get(ctx, &pb.GetRequest{Key: key, Stale: limit})
	var missing *Error
	switch {
	case err == nil:
		return Stale{plainResult(key, found).Entry, true, ageOf(found.Stale)}, nil
	case !errors.As(err, &missing) || missing.Code != codeKeyNotFound:
		return Stale{}, err
	}
	var staleness *pb.Staleness
	if _, isStale := missing.Facts["stale"]; isStale {
		staleness = &pb.Staleness{}
		if age, err := strconv.ParseUint(missing.Facts["age_milliseconds"], 10, 64); err == nil {
			staleness.AgeMilliseconds = &age
		}
	}
	return Stale{Entry{Key: key}, false, ageOf(staleness)}, nil
}

func staleRead(maxAge time.Duration) (*pb.StaleRead, error) {
	if maxAge < 0 {
		return nil, malformed("the age is "+maxAge.String(), "pass a time that is not negative, or AnyAge")
	} else if maxAge == AnyAge {
		return &pb.StaleRead{}, nil
	}
	milliseconds := uint64(maxAge.Milliseconds())
	return &pb.StaleRead{MaxAgeMilliseconds: &milliseconds}, nil
}

// ageOf takes a response without staleness for a linearizable read.
func ageOf(staleness *pb.Staleness) time.Duration {
	if staleness != nil && staleness.AgeMilliseconds == nil {
		return AnyAge
	}
	return time.Duration(staleness.GetAgeMilliseconds()) * time.Millisecond
}
