package kvnode

// Writes and commits that are sent singly. A proxy may repeat such a request, unlike a call on a stream.
//
// Invariants:
//  1. A single write has a ticket if it can get one. It gets another only after the response that has used it.
//  2. If a node was unavailable for a single sending, or refused its login, only that response proves that the write was not applied.

import (
	"context"

	"google.golang.org/protobuf/proto"

	pb "kvnode/v1"
)

const (
	ticketHeader     = "x-kvnode-ticket-bin"
	ticketUsedHeader = "x-kvnode-ticket-used"
)

// sendings is what a call knows about its single attempts.
type sendings struct {
	ticket string
	// A refusal that may have answered a proxy's repetition of a request that was applied.
	doubtful *Error
}

// callSingly makes an attempt in a request of its own.
func (t *transport) callSingly(ctx context.Context, n *node, a attempt, r *retries) (*exchange, *Error) {
	// The administrative calls must work without a quorum, which a ticket needs.
	if !r.isWrite() || !methods[r.method].sharesStream {
		return n.call(ctx, a, r.response)
	}
	if r.effect == write && r.ticket == "" {
		var err error
		if r.ticket, err = t.newTicket(ctx, r.request, r.key); err != nil {
			return nil, err.(*Error)
		}
	}
	a.ticket = r.ticket
	e, failure := n.call(ctx, a, r.response)
	switch {
	case failure == nil:
	case e != nil && e.hasUsedTicket:
		r.sendings = sendings{}
	case failure.Code == codeCommitUnknown:
		// The ring may have been restored, and would then refuse the other points too.
		t.points.clear()
	case failure.Code == codeUnauthenticated && a.ticket != "":
		// The login was valid when the point was read. The next write reads another, and so gets a certain error.
		r.doubtful = failure
		t.points.clear()
	case failure.kind == ErrUnavailable && failure.Code != codeCannotConnect:
		r.doubtful = failure
	}
	return e, failure
}

// newTicket returns a new ID with a point of the write's own partition, so that the write depends on no other.
// It is empty if the client may not read a point.
func (t *transport) newTicket(ctx context.Context, request proto.Message, key string) (string, error) {
	in, hasCollection := request.(interface{ GetCollection() string })
	to := decider{key: key, isCollection: hasCollection && in.GetCollection() != ""}
	id, err := newCommitID()
	p, isCached := t.points.get(t.pointKey(to))
	if err == nil && !isCached {
		p, err = t.callPoint(ctx, to, &pb.PointRequest{}, true)
	}
	// The write's own error names the right permission. Or a proxy passes only some methods.
	if hasCode(err, codePermissionDenied) || hasCode(err, codeAccessRefused) || hasCode(err, codeNotKvnode) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return string(id) + string(p.encoded), nil
}

// outcome returns the error of a call whose last word is this failure.
func (s *sendings) outcome(failure *Error) *Error {
	if s.doubtful == nil || failure.isUnknown {
		return failure
	}
	return unknown(codeTimedOut, "the outcome is unknown, because a proxy may have sent the request to another node before",
		s.doubtful.Code+": "+s.doubtful.Cause)
}
