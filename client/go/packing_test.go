package kvnode

// The shortcuts of a call against the general code that they replace.

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/big"
	"math/rand"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

func TestRandomCallsAndResultsArePackedAsByGeneratedCode(t *testing.T) {
	random := rand.New(rand.NewSource(1))
	number := func() uint64 { return random.Uint64() >> random.Intn(65) }
	bytes := func() []byte { return []byte(fmt.Sprintf("%0*d", random.Intn(300), 7))[1:] }
	for i := 0; i < 300; i++ {
		var packed []byte
		request, response := &pb.CallsRequest{}, &pb.CallsResponse{}
		for n := random.Intn(4); n > 0; n-- {
			c := &pb.Call{Method: string(bytes()), TimeoutMilliseconds: uint32(number()), Traceparent: string(bytes()), Request: bytes()}
			packed = appendCall(packed, &streamedCall{method: c.Method, traceparent: c.Traceparent, request: c.Request}, c.TimeoutMilliseconds)
			result := &pb.CallResult{Call: number(), Response: bytes(), HasMore: n == 2}
			if n == 3 {
				result.Error = &pb.CallError{Code: int32(random.Intn(3)), Details: bytes()}
			}
			request.Calls, response.Results = append(request.Calls, c), append(response.Results, result)
		}
		unpacked := &pb.CallsRequest{}
		ok(proto.Unmarshal(packed, unpacked))
		equal(t, proto.Equal(unpacked, request), true)

		if i%2 == 0 {
			response.Taken = proto.Uint64(number())
		}
		message := must(proto.Marshal(response))
		results, taken, err := parseResults(nil, message)
		parsed := &pb.CallsResponse{Taken: taken}
		for _, r := range results {
			parsed.Results = append(parsed.Results, &pb.CallResult{Call: r.call, Response: r.response, HasMore: r.hasMore, Error: r.err})
		}
		equal(t, err == nil && proto.Equal(parsed, response), true)
		part := message[:random.Intn(len(message)+1)]
		_, _, err = parseResults(nil, part)
		equal(t, err == nil, proto.Unmarshal(part, parsed) == nil)
	}
}

func TestAKeysPartitionIsThatOfExactArithmetic(t *testing.T) {
	for factor := int64(1); factor <= 9; factor++ {
		for _, count := range []int64{1, 16, 1024} {
			r := newRoutes(&pb.LeadersResponse{ReplicationFactor: uint32(factor), Leaders: make([]uint32, count)}, nil)
			slot := new(big.Int).Div(powerOfTwo(128), big.NewInt(factor))
			length := new(big.Int).Add(slot, big.NewInt(count-1))
			length.Div(length, big.NewInt(count))
			for i := 0; i < 200; i++ {
				key := fmt.Sprintf("%0*d", i, i)
				digest := sha256.Sum256([]byte(key))
				n := new(big.Int).SetBytes(digest[:16])
				equal(t, int64(r.partitionOf(key)), n.Div(n.Mod(n, slot), length).Int64())
			}
		}
	}
}

func TestTheDefaultDeadlineEndsTheContextsThatDeriveFromIt(t *testing.T) {
	limited, deadline := withDefaultTimeout(ctx, time.Millisecond)
	defer deadline.release()
	until(t, "it has passed", func() bool { return ended(limited) == context.DeadlineExceeded })
	child, cancel := context.WithCancel(limited)
	defer cancel()
	<-child.Done()
	equal(t, limited.Err(), context.DeadlineExceeded)
}
