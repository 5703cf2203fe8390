package kvnode

// The commit of a transaction of plain keys, a collection or both.
//
// Invariants:
//  1. The ID and the point are chosen before the first sending, and never change.
//  2. Only a response speaks for all sendings. An error status never lets the transaction run again.

import (
	"context"
	"crypto/rand"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	commitMethod = "/kvnode.v1.Transactions/Commit"
	// Sending a commit of this size may take longer than an ordinary point lasts.
	largeCommitBytes = 256 << 10
)

// commit is what one attempt of a transaction asks the ring to check and to apply.
type commit struct {
	log      *txLog
	plainOps []Op
	// How many of those, at their end, are additions whose keys the log should not read.
	additions int
	// A transaction's function has no use for the results of its writes.
	dropsResults bool

	collection  string
	itemReads   [][]byte
	itemOps     []Op
	holding     []*pb.Guard
	reservation *reservation

	// The size of the request, once it is known.
	sizeBytes int
}

func (c *commit) writes() bool { return !onlyReads(c.plainOps) || !onlyReads(c.itemOps) }

func (c *commit) usesPlainKeys() bool { return len(c.log.encoded)+len(c.plainOps) > 0 }

func (c *commit) usesCollection() bool { return len(c.itemReads)+len(c.itemOps)+len(c.holding) > 0 }

// send commits at most once. It returns the results of the plain operations and then of the collection's.
// They may be missing after a lost response.
func (c *commit) send(ctx context.Context) (results []Result, err error) {
	ops := c.plainOps
	if len(ops) > operationsPerCallMax {
		logged := ops[:len(ops)-c.additions]
		if c.additions > operationsPerCallMax {
			logged = ops[:len(ops)-operationsPerCallMax]
		}
		prepared, err := c.log.prepare(ctx, logged, false)
		if err == nil {
			results, err = checked(logged, prepared)
		}
		if ops = ops[len(logged):]; err != nil {
			return nil, err
		}
	}
	request := &pb.CommitRequest{Log: c.log.encoded, Conflicts: c.log.turn.conflicts}
	if request.Operations, err = plainOps(ops); err != nil {
		return nil, err
	}
	to := decider{key: c.log.keyFor(request.Operations)}
	if c.usesCollection() {
		to = decider{key: c.collection, isCollection: true}
		if err := c.addCollection(request); err != nil {
			return nil, err
		}
	}
	c.sizeBytes = proto.Size(request)
	point, err := c.point(ctx, to)
	if err != nil {
		return nil, err
	}
	response, err := c.decide(ctx, request, to, point)
	if err != nil {
		return nil, err
	}
	if !response.Committed {
		return nil, denial(response)
	}
	if c.dropsResults {
		return nil, nil
	}
	return append(results, plainResults(append(ops[:len(ops):len(ops)], c.itemOps...), response.Results)...), nil
}

func (c *commit) addCollection(request *pb.CommitRequest) error {
	request.Collection, request.Holding = c.collection, c.holding
	if len(c.itemReads) > 0 {
		request.Operations = append(request.Operations, &pb.Operation{Item: &pb.ItemOperation{Log: c.itemReads}})
	}
	operations, err := itemOps(c.collection, c.itemOps)
	request.Operations = append(request.Operations, operations...)
	return err
}

// point chooses the commit's point. It has no bytes if the log stands for it.
func (c *commit) point(ctx context.Context, to decider) (point, error) {
	isLarge := c.sizeBytes >= largeCommitBytes
	if r := c.reservation; r != nil && to.isCollection && r.isFresh() && (r.isForLargeCommit || !isLarge) {
		return r.point, nil
	}
	request := &pb.PointRequest{Conflicts: c.log.turn.conflicts}
	if isLarge {
		request.CommitBytes = uint64(c.sizeBytes)
	} else if ofLog := c.log.point(); !to.isCollection && ofLog.isFresh() {
		return ofLog, nil
	} else if cached, ok := c.log.transport.points.get(c.log.transport.pointKey(to)); ok {
		return cached, nil
	}
	return c.log.transport.fetchPoint(ctx, to, request)
}

// decide sends the request until the ring has given its verdict, or the transport has given up.
func (c *commit) decide(ctx context.Context, request *pb.CommitRequest, to decider, p point) (_ *pb.CommitResponse, err error) {
	if request.CommitId, err = newCommitID(); err != nil {
		return nil, err
	}
	request.Point = p.encoded
	effect := deduplicated
	if !c.writes() {
		effect = read
	}
	t, sentAt, response := c.log.transport, time.Now(), &pb.CommitResponse{}
	err = t.complete(ctx, call{method: commitMethod, request: request, response: response, effect: effect, key: to.key})
	if hasCode(err, codeCommitUnknown) {
		t.points.clear()
		if !c.writes() {
			return nil, transactionConflict("the ring could not check its reads: " + err.(*Error).Cause)
		}
	}
	if err != nil {
		err.(*Error).isOfOneSending = true
		return nil, err
	}
	c.reservation.noteCommit(p)
	// After a commit without a point, the partition of the next one is unknown.
	if len(p.encoded) > 0 && response.NextPoint != nil {
		t.cachePoint(to, newPoint(response.NextPoint, sentAt))
	}
	return response, nil
}

// denial explains a response that is not committed.
func denial(response *pb.CommitResponse) error {
	if response.Denial == nil {
		return notKvnode("the response is malformed", "it has neither a commit nor a denial")
	}
	metadata := map[string]string{"outcome": "not_done"}
	for name, fact := range response.Denial.Metadata {
		if name != "outcome" {
			metadata[name] = fact
		}
	}
	return reported(codes.Code(response.Denial.Code), response.Denial.Message, metadata)
}

func newCommitID() ([]byte, error) {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return nil, malformed("there is no random commit ID: "+err.Error(), "check the system's source of randomness")
	}
	return id, nil
}
