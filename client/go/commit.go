package kvnode

// The commit of a transaction of plain keys, a collection or both.
//
// Invariants:
//  1. The call, the ID and the point are chosen before the first sending, and never change.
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
	transport *transport
	conflicts uint32

	log      *txLog
	plainOps []Op
	// For a ring without Commit: whether the plain operations must be in the log before it is committed.
	preparesFirst bool

	collection  string
	reads       []*pb.ItemRead
	itemOps     []Op
	holding     []*pb.Guard
	reservation *reservation

	// The size of the request, once it is known.
	sizeBytes int
}

func (c *commit) writes() bool { return !onlyReads(c.plainOps) || !onlyReads(c.itemOps) }

func (c *commit) usesPlainKeys() bool { return len(c.log.encoded)+len(c.plainOps) > 0 }

func (c *commit) usesCollection() bool { return len(c.reads)+len(c.itemOps)+len(c.holding) > 0 }

func (c *commit) isMixed() bool { return c.usesPlainKeys() && c.usesCollection() }

// needsCommitCall reports whether neither Execute nor Edit can express the commit.
func (c *commit) needsCommitCall() bool {
	for _, guard := range c.holding {
		if guard.GetLock() == nil {
			return true
		}
	}
	return c.isMixed()
}

// send commits at most once. It returns the results of the collection's operations, or else those of the plain ones.
// They may be missing after a lost response.
func (c *commit) send(ctx context.Context) (results []Result, err error) {
	// Reads of one kind of keys need no ID, since they can be repeated.
	if !c.writes() && !c.needsCommitCall() {
		return c.sendByOlderCalls(ctx)
	}
	request := &pb.CommitRequest{Conflicts: c.conflicts}
	if request.Operations, err = plainOps(c.plainOps); err != nil {
		return nil, err
	}
	to := decider{key: c.log.keyFor(request.Operations)}
	var edit *itemEdit
	if c.usesCollection() {
		to = decider{key: c.collection, isCollection: true}
		if edit, err = c.addCollection(request); err != nil {
			return nil, err
		}
	}
	if len(request.Operations) > operationsPerCallMax {
		if results, err = c.log.prepareAll(ctx, c.plainOps, false); err != nil {
			return nil, err
		}
		request.Operations = nil
	}
	request.Log = c.log.encoded
	c.sizeBytes = proto.Size(request)

	// The point comes before the leases for TTLs, because it decides which call commits.
	point, err := c.point(ctx, to)
	switch {
	case err == nil:
	case !lacksCommit(err):
		return nil, err
	case c.needsCommitCall():
		return nil, upgradeUnfinished(err)
	case results != nil:
		if _, err = c.log.commit(ctx, nil); err != nil {
			return nil, err
		}
		return results, nil
	default:
		return c.sendByOlderCalls(ctx)
	}

	if edit != nil {
		defer func() { edit.revokeIfUnused(ctx, err) }()
		if err = edit.grantLeases(ctx); err != nil {
			return nil, err
		}
		// Many grants may have outlasted the point.
		if len(edit.granted) > 0 && !point.isFresh() {
			if point, err = c.point(ctx, to); err != nil {
				return nil, err
			}
		}
	}
	response, err := c.decide(ctx, request, to, point)
	switch {
	case err != nil:
		return nil, err
	case !response.Committed:
		return nil, c.denial(response, edit)
	case edit != nil:
		return edit.results(response.Edit), nil
	case results != nil:
		return results, nil
	}
	return plainResults(c.plainOps, response.Results), nil
}

// addCollection puts the collection's half into a request, and returns its edit.
func (c *commit) addCollection(request *pb.CommitRequest) (*itemEdit, error) {
	request.Collection, request.Reads, request.Holding = c.collection, c.reads, c.holding
	edit, err := c.items().newEdit(c.itemOps, nil)
	if err == nil && len(c.itemOps) > 0 {
		request.Edit = edit.request
	}
	return edit, err
}

func (c *commit) items() KeySpace {
	return KeySpace{transport: c.transport, collection: c.collection, isCollection: true}
}

// point chooses the commit's point. It has no bytes if the log stands for it.
func (c *commit) point(ctx context.Context, to decider) (point, error) {
	isLarge := c.sizeBytes >= largeCommitBytes
	if r := c.reservation; r != nil && to.isCollection && r.isFresh() && (r.isForLargeCommit || !isLarge) {
		return r.point, nil
	}
	if !isLarge {
		if ofLog := c.log.point(); !to.isCollection && ofLog.isFresh() {
			return ofLog, nil
		}
		if cached, ok := c.transport.cachedPoint(to); ok {
			return cached, nil
		}
	}
	// A commit that has no other way asks again, since the upgrade may just have finished.
	if !c.needsCommitCall() {
		if err := c.transport.points.knownLack(to); err != nil {
			return point{}, err
		}
	}
	request := &pb.PointRequest{Conflicts: c.conflicts}
	if isLarge {
		request.CommitBytes = uint64(c.sizeBytes)
	}
	return c.transport.fetchPoint(ctx, to, request)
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
	sentAt, response := time.Now(), &pb.CommitResponse{}
	err = c.transport.complete(ctx, call{method: commitMethod, request: request, response: response, effect: effect, key: to.key})
	if hasCode(err, codeCommitUnknown) {
		c.transport.points.clear()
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
		c.transport.cachePoint(to, newPoint(response.NextPoint, sentAt))
	}
	return response, nil
}

// denial explains a response that is not committed, with the errors that Execute and Edit would cause.
func (c *commit) denial(response *pb.CommitResponse, edit *itemEdit) error {
	if response.Denial == nil {
		return unknown(codeNotKvnode, "the response is malformed", "it has neither a commit nor a denial")
	}
	metadata := map[string]string{"outcome": "not_done"}
	for name, fact := range response.Denial.Metadata {
		if name != "outcome" {
			metadata[name] = fact
		}
	}
	denial := reported(codes.Code(response.Denial.Code), response.Denial.Message, metadata)
	if denial.Code == codeTransactionConflict {
		return denial
	}
	if edit != nil && edit.explainsFailure(response.Edit) {
		return failedGuard(edit.guards, response.Edit.Results)
	}
	if err := firstFailure(c.plainOps, plainResults(c.plainOps, response.Results)); err != nil {
		return err
	}
	return denial
}

// sendByOlderCalls commits one kind of keys with Execute or Edit.
func (c *commit) sendByOlderCalls(ctx context.Context) ([]Result, error) {
	if !c.usesCollection() {
		return c.log.commitByExecute(ctx, c.plainOps, c.preparesFirst)
	}
	var guards []guard
	for _, read := range c.reads {
		guards = append(guards, guard{compare: hasChangedAt(read.Key, read.Changed)})
	}
	for _, held := range c.holding {
		guards = append(guards, lockGuard(held.GetLock()))
	}
	return c.items().edit(ctx, c.itemOps, guards)
}

func newCommitID() ([]byte, error) {
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return nil, malformed("there is no random commit ID: "+err.Error(), "check the system's source of randomness")
	}
	return id, nil
}

func upgradeUnfinished(lack error) error {
	return notApplied(nil, codeUpgradeUnfinished,
		"the ring cannot commit plain keys together with a collection, or hold a lease in a transaction",
		lack.(*Error).Message+": "+lack.(*Error).Cause, "upgrade all nodes and run 'kvnode upgrade finish'")
}
