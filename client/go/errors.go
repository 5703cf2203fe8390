package kvnode

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "kvnode/v1"
)

// Each error of this package matches exactly one of these two in [errors.Is].
var (
	// ErrNotApplied means that the operation was not applied, and never will be. Every failed read matches it.
	ErrNotApplied = errors.New("the operation was not applied")
	// ErrOutcomeUnknown means that the write may have been applied, or may still be.
	ErrOutcomeUnknown = errors.New("the operation may have been applied")
)

// An error that matches [ErrNotApplied] may also match one of these.
var (
	// ErrNotFound means that the key, lease or revision does not exist.
	ErrNotFound = errors.New("not found")
	// ErrConflict means that a condition does not hold, or that a transaction kept conflicting with others.
	ErrConflict = errors.New("conflict")
	// ErrUnavailable means that no node was reachable, had a quorum or had room. A later call may succeed.
	ErrUnavailable = errors.New("unavailable")
	// ErrAccessDenied means that TLS failed, that the token was refused, or that the user lacks a permission.
	ErrAccessDenied = errors.New("access denied")
	// ErrPartial means that a listing or a count with [Query.Partial] has left out some keys, and has read all others.
	ErrPartial = errors.New("partial result")
	// ErrHistoryGone means that the ring no longer has what a watch, a listing or a snapshot needs.
	ErrHistoryGone = errors.New("history gone")
)

// ErrLockLost means that another holder may have had the lock at the same time. It comes with [ErrOutcomeUnknown].
var ErrLockLost = errors.New("lock lost")

// The codes of docs/reference/errors.md that the client reports or acts on.
const (
	codeUnauthenticated     = "KV-ACC-002"
	codePermissionDenied    = "KV-ACC-003"
	codeUpgradeUnfinished   = "KV-BAK-013"
	codeSettingInvalid      = "KV-CFG-004"
	codeCompacted           = "KV-COL-001"
	codeRevisionFuture      = "KV-COL-002"
	codeLeaseNotFound       = "KV-COL-003"
	codeChangeTooLarge      = "KV-COL-005"
	codeLockLost            = "KV-COL-006"
	codeQuotaExceeded       = "KV-COL-008"
	codeKeyLocked           = "KV-CON-004"
	codeCannotConnect       = "KV-CONN-001"
	codeNotKvnode           = "KV-CONN-002"
	codeConnectionLost      = "KV-CONN-003"
	codeAccessRefused       = "KV-CONN-004"
	codeKeyNotFound         = "KV-KEY-001"
	codeNodeLost            = "KV-NODE-003"
	codeNoQuorum            = "KV-OP-001"
	codeTimedOut            = "KV-OP-002"
	codeNodeBusy            = "KV-OP-003"
	codeMemoryFull          = "KV-OP-004"
	codeNoResponse          = "KV-OP-006"
	codeRequestMalformed    = "KV-REQ-001"
	codeValueOmitted        = "KV-REQ-002"
	codeTooManyConnections  = "KV-REQ-005"
	codeRequestsFull        = "KV-REQ-007"
	codeSnapshotLost        = "KV-SNAP-001"
	codeCertificateName     = "KV-TLS-003"
	codeAuthorityUnknown    = "KV-TLS-005"
	codeTLSNotSpoken        = "KV-TLS-006"
	codeTLSFailed           = "KV-TLS-010"
	codeTransactionConflict = "KV-TX-001"
	codeCommitUnknown       = "KV-TX-005"
	codeValueMalformed      = "KV-VAL-002"
	codeWrongType           = "KV-VAL-003"
	codeSumNotFinite        = "KV-VAL-005"
)

const (
	fixEndpoint    = "check that the endpoint is the client port of a kvnode, and any proxy in between"
	fixUnavailable = "retry later; 'kvnode status' names missing nodes"
	fixUnknown     = "read the key before retrying: the operation may have been applied"
)

// Error is the type of this package's errors. If a context has ended the call, it also wraps the context's error.
type Error struct {
	// Code is stable, such as "KV-OP-001".
	Code string
	// Message says what went wrong, Cause why, and Fix what to do about it.
	Message, Cause, Fix string
	// Facts has further details, such as the "key" and "version" of a conflict.
	Facts map[string]string

	kind      error
	isUnknown bool
	// Whether another node, or the same one a little later, may answer differently.
	isTransient bool
	// Whether it is the error status of a commit, which is no verdict on copies of the request.
	isOfOneSending bool
	wrapped        error
}

func (e *Error) Error() string {
	return fmt.Sprintf("%s: %s: %s; fix: %s", e.Code, e.Message, e.Cause, e.Fix)
}

// Is reports the outcome and the kind of the error to [errors.Is].
func (e *Error) Is(target error) bool {
	if target == ErrNotApplied || target == ErrOutcomeUnknown {
		return e.isUnknown == (target == ErrOutcomeUnknown)
	}
	return target == e.kind
}

func (e *Error) Unwrap() error { return e.wrapped }

// clone returns an error that one of several callers may change.
func (e *Error) clone() *Error {
	own := *e
	if e.Facts != nil {
		own.Facts = make(map[string]string, len(e.Facts))
		for name, fact := range e.Facts {
			own.Facts[name] = fact
		}
	}
	return &own
}

func notApplied(kind error, code, message, cause, fix string) *Error {
	return &Error{Code: code, Message: message, Cause: cause, Fix: fix, kind: kind, isTransient: kind == ErrUnavailable}
}

func unknown(code, message, cause string) *Error {
	return &Error{Code: code, Message: message, Cause: cause, Fix: fixUnknown, isUnknown: true, isTransient: true}
}

func malformed(cause, fix string) *Error {
	return notApplied(nil, codeRequestMalformed, "the request is malformed", cause, fix)
}

func unencodable(err error) *Error {
	return malformed(err.Error(), "use UTF-8 in keys and strings, and a []byte for other data")
}

func clientClosed() *Error {
	return notApplied(nil, codeCannotConnect, "the call was not sent", "the client is closed", "create a new client")
}

func unnamedCollection() *Error {
	return malformed("the name of the collection is empty", "name a collection")
}

func keyNotFound(key string) *Error {
	err := notApplied(ErrNotFound, codeKeyNotFound, fmt.Sprintf("key %q not found", key),
		"it was never written or has been deleted", "check the spelling, or write it first")
	err.Facts = map[string]string{"key": key}
	return err
}

func transactionConflict(cause string) *Error {
	return notApplied(ErrConflict, codeTransactionConflict, "the transaction was not committed", cause,
		"retry, or give its context a later deadline")
}

func hasCode(err error, code string) bool {
	var e *Error
	return errors.As(err, &e) && e.Code == code
}

// reported returns the error that a node has described.
func reported(grpcCode codes.Code, message string, metadata map[string]string) *Error {
	e := &Error{Code: metadata["code"], Cause: metadata["cause"], Fix: metadata["fix"], Facts: map[string]string{}}
	e.Message = strings.TrimSuffix(strings.TrimPrefix(message, e.Code+": "), ": "+e.Cause)
	for name, fact := range metadata {
		if name != "code" && name != "cause" && name != "fix" && name != "outcome" {
			e.Facts[name] = fact
		}
	}
	switch {
	case metadata["outcome"] != "not_done":
		e.isUnknown, e.isTransient = true, e.Code != codeCommitUnknown
	case e.Code == codeCompacted || e.Code == codeSnapshotLost:
		e.kind = ErrHistoryGone
	case grpcCode == codes.Unavailable || e.Code == codeNodeBusy || e.Code == codeTooManyConnections:
		e.kind, e.isTransient = ErrUnavailable, true
	case e.Code == codeMemoryFull || e.Code == codeRequestsFull || e.Code == codeQuotaExceeded:
		// Memory or a quota is full, which a retry within the call would not change.
		e.kind = ErrUnavailable
	case grpcCode == codes.NotFound:
		e.kind = ErrNotFound
	case grpcCode == codes.Aborted:
		e.kind, e.isTransient = ErrConflict, e.Code == codeKeyLocked
	case grpcCode == codes.PermissionDenied || grpcCode == codes.Unauthenticated:
		e.kind = ErrAccessDenied
	}
	return e
}

func operationError(e *pb.OperationError) *Error {
	return reported(codes.Code(e.Code), e.Message, e.Metadata)
}

// afterSending classifies the failure of a call that the node may have received.
// Only the node's own report, or a proxy's refusal of the login, proves that it was not applied.
func afterSending(address string, err error) *Error {
	s := status.Convert(err)
	for _, detail := range s.Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.Domain == "kvnode" {
			return reported(s.Code(), s.Message(), info.Metadata)
		}
	}
	cause := address + ": " + s.Message()
	switch s.Code() {
	case codes.PermissionDenied, codes.Unauthenticated:
		return notApplied(ErrAccessDenied, codeAccessRefused, "the endpoint rejected the call", cause, fixEndpoint)
	case codes.Unimplemented:
		return notKvnode("the response is not from a kvnode", cause)
	case codes.DeadlineExceeded, codes.Canceled:
		return unknown(codeTimedOut, "the call ended before the response arrived", cause)
	}
	return connectionLost(cause)
}

func notKvnode(message, cause string) *Error {
	e := unknown(codeNotKvnode, message, cause)
	e.Fix = fixEndpoint
	return e
}

func connectionLost(cause string) *Error {
	return unknown(codeConnectionLost, "the connection broke before the response arrived", cause)
}

// ofRead returns the error for a call that changes nothing, and therefore has no unknown outcome.
func (e *Error) ofRead() *Error {
	switch {
	case !e.isUnknown:
		return e
	case e.Code == codeTimedOut || e.Code == codeConnectionLost || e.Code == codeNodeLost:
		return notApplied(ErrUnavailable, codeNoResponse, "the call got no response", e.Cause, fixUnavailable)
	}
	return notApplied(ErrUnavailable, e.Code, e.Message, e.Cause, e.Fix)
}
