//! The error catalogue, shared by the server, the client and the command line.
//!
//! Every error has a stable code, a cause with the actual values, and a fix that is a command or a setting.
//!
//! Invariants:
//! 1. A code is never reused with another meaning. A test checks that codes are unique.
//! 2. Each code says whether the operation was not applied or its outcome is unknown: see [`Outcome`].

pub mod text;

use core::fmt;
use std::collections::BTreeMap;
use std::time::Duration;
use tonic::Code as Grpc;

/// The documented process exit codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Success.
    Done = 0,
    /// An internal error.
    Internal = 1,
    /// Invalid usage or configuration.
    Usage = 2,
    /// The key was not found.
    NotFound = 3,
    /// A condition failed or a transaction was aborted.
    Condition = 4,
    /// Timeout or no quorum.
    Timeout = 5,
    /// Cannot connect, or the name does not resolve.
    Connect = 6,
    /// A TLS, authentication or authorization failure.
    Auth = 7,
    /// The command completed, but reported findings that need attention.
    Findings = 8,
    /// The data directory or a backup file cannot be used.
    Storage = 9,
    /// Could not bind.
    Bind = 10,
    /// Could not join in time.
    Join = 11,
    /// Ring or node id conflict.
    Conflict = 12,
    /// `kvnode lock --wait` gave up, and its command has not run.
    LockTaken = 13,
    /// The exit code of a supervised command.
    Command(u8) = 14,
}

impl Exit {
    /// The numeric exit code.
    pub fn number(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Internal => 1,
            Exit::Usage => 2,
            Exit::NotFound => 3,
            Exit::Condition => 4,
            Exit::Timeout => 5,
            Exit::Connect => 6,
            Exit::Auth => 7,
            Exit::Findings => 8,
            Exit::Storage => 9,
            Exit::Bind => 10,
            Exit::Join => 11,
            Exit::Conflict => 12,
            Exit::LockTaken => 13,
            Exit::Command(code) => code,
        }
    }
}

/// Whether a failed operation may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was not applied and never will be.
    NotDone,
    /// The operation may have been applied, or may still be.
    Unknown,
}

impl Outcome {
    /// The value used in gRPC metadata and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::NotDone => "not_done",
            Outcome::Unknown => "unknown",
        }
    }
}

/// An entry of the catalogue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code {
    /// The stable code.
    pub code: &'static str,
    /// The name in `ErrorInfo.reason`.
    pub reason: &'static str,
    /// The gRPC status.
    pub grpc: Grpc,
    /// The HTTP status.
    pub http: u16,
    /// The exit code of the command line.
    pub exit: Exit,
    /// Whether the operation may have taken effect.
    pub outcome: Outcome,
    /// What it means, for the reference page.
    pub summary: &'static str,
}

impl Code {
    /// Whether a limit was exceeded, so that a node with higher limits might accept the request.
    pub fn is_limit_exceeded(&self) -> bool {
        self.grpc == Grpc::ResourceExhausted
    }

    /// Whether the operation conflicted with the stored state or with another operation.
    pub fn is_conflict(&self) -> bool {
        self.grpc == Grpc::Aborted
    }

    /// Whether TLS failed, or could not be configured.
    pub fn is_tls(&self) -> bool {
        self.code.starts_with("KV-TLS-")
    }
}

/// An entry's reason is its name, unless `reason` gives the one that it was released with.
macro_rules! catalogue {
    ($($(#[doc = $doc:literal])* $name:ident $(reason $reason:ident)? = $code:literal, $grpc:ident, $http:literal, $exit:ident, $outcome:ident;)*) => {
        $($(#[doc = $doc])* pub const $name: &Code = &Code {
            code: $code, reason: [$(stringify!($reason),)? stringify!($name)][0],
            grpc: Grpc::$grpc, http: $http, exit: Exit::$exit,
            outcome: Outcome::$outcome, summary: concat!($($doc),*).trim_ascii(),
        };)*
        /// All error codes.
        pub const CATALOGUE: &[&Code] = &[$($name),*];
    };
}

catalogue! {
    /// The key does not exist.
    KEY_NOT_FOUND = "KV-KEY-001", NotFound, 404, NotFound, NotDone;
    /// The key exceeds the size limit.
    KEY_TOO_LONG = "KV-KEY-002", ResourceExhausted, 413, Usage, NotDone;
    /// The key is reserved and not available to clients.
    KEY_RESERVED = "KV-KEY-003", InvalidArgument, 400, Usage, NotDone;
    /// Two operations of one atomic write modify the same key.
    KEY_TWICE = "KV-KEY-004", InvalidArgument, 400, Usage, NotDone;
    /// The value, or the result of the operation, exceeds the size limit.
    VALUE_TOO_LONG = "KV-VAL-001", ResourceExhausted, 413, Usage, NotDone;
    /// A value or condition in the request is missing or malformed.
    VALUE_MALFORMED = "KV-VAL-002", InvalidArgument, 400, Usage, NotDone;
    /// The operation does not apply to the type of the stored value.
    VALUE_WRONG_TYPE = "KV-VAL-003", FailedPrecondition, 409, Condition, NotDone;
    /// The patch exceeds a limit on its operations, bytes copied, bytes processed or nesting depth.
    PATCH_TOO_LARGE = "KV-VAL-004", ResourceExhausted, 413, Usage, NotDone;
    /// The sum of an addition would be infinite, or not a number.
    SUM_NOT_FINITE = "KV-VAL-005", FailedPrecondition, 409, Condition, NotDone;
    /// The key exists, but the condition requires it to be absent.
    KEY_EXISTS = "KV-CON-001", Aborted, 409, Condition, NotDone;
    /// The key's version differs from the expected one.
    VERSION_DIFFERS = "KV-CON-002", Aborted, 409, Condition, NotDone;
    /// The key's value differs from the expected one.
    VALUE_DIFFERS = "KV-CON-003", Aborted, 409, Condition, NotDone;
    /// The key is locked by a transaction, or a lock was not acquired in time.
    KEY_LOCKED = "KV-CON-004", Aborted, 409, Condition, NotDone;
    /// A `test` operation of a JSON Patch found another value.
    PATCH_TEST_FAILED = "KV-CON-005", Aborted, 409, Condition, NotDone;
    /// A JSON Patch names a path that the document does not have.
    PATCH_PATH_NOT_FOUND = "KV-CON-006", Aborted, 409, Condition, NotDone;
    /// The transaction was aborted because its keys were modified or locked concurrently.
    TRANSACTION_CONFLICT = "KV-TX-001", Aborted, 409, Condition, NotDone;
    /// The transaction log is malformed.
    LOG_MALFORMED = "KV-TX-002", InvalidArgument, 400, Usage, NotDone;
    /// The transaction exceeds the limit on keys.
    TOO_MANY_KEYS = "KV-TX-003", ResourceExhausted, 413, Usage, NotDone;
    /// The Rust client did not commit a transaction, because its closure ignored the error of an operation.
    TRANSACTION_OPERATION_FAILED = "KV-TX-004", FailedPrecondition, 409, Condition, NotDone;
    /// The ring cannot tell whether a repeated commit or write was applied. Repeating it again does not help.
    COMMIT_UNKNOWN = "KV-TX-005", Unknown, 504, Timeout, Unknown;
    /// The snapshot has expired, was released or is lost. Start again with a new one.
    SNAPSHOT_LOST = "KV-SNAP-001", FailedPrecondition, 410, Condition, NotDone;
    /// The requested revision has been compacted, or a watch has missed changes.
    REVISION_COMPACTED = "KV-COL-001", OutOfRange, 410, Condition, NotDone;
    /// The requested revision is in the future.
    REVISION_FUTURE = "KV-COL-002", OutOfRange, 400, Usage, NotDone;
    /// The lease has expired, was revoked or never existed.
    LEASE_NOT_FOUND = "KV-COL-003", NotFound, 404, NotFound, NotDone;
    /// A lease with this id already exists.
    LEASE_EXISTS = "KV-COL-004", Aborted, 409, Condition, NotDone;
    /// A write to a collection touches too many keys or bytes.
    CHANGE_TOO_LARGE = "KV-COL-005", ResourceExhausted, 413, Usage, NotDone;
    /// The lock was lost while its command was running.
    LOCK_LOST = "KV-COL-006", Aborted, 409, Condition, Unknown;
    /// No instance of the service is healthy.
    SERVICE_NOT_FOUND = "KV-COL-007", NotFound, 404, NotFound, NotDone;
    /// The collection has reached its quota.
    QUOTA_EXCEEDED = "KV-COL-008", ResourceExhausted, 507, Timeout, NotDone;
    /// The collection does not exist.
    COLLECTION_NOT_FOUND = "KV-COL-009", NotFound, 404, NotFound, NotDone;
    /// A restore would replace a collection that has keys or leases.
    COLLECTION_NOT_EMPTY = "KV-COL-010", FailedPrecondition, 409, Condition, NotDone;
    /// The collection has no such revision: nothing in it changed then.
    REVISION_NOT_FOUND = "KV-COL-011", NotFound, 404, NotFound, NotDone;
    /// The lock was still taken when `kvnode lock --wait` gave up. The command has not run.
    LOCK_TAKEN = "KV-COL-012", Aborted, 409, LockTaken, NotDone;
    /// The revision's transaction also wrote plain keys, so an undo would take back only a part of it.
    UNDO_PARTIAL = "KV-COL-013", FailedPrecondition, 409, Condition, NotDone;
    /// An expression, or the field of an index, is malformed or too complex.
    EXPRESSION_MALFORMED = "KV-FIND-001", InvalidArgument, 400, Usage, NotDone;
    /// The ring or the key space has the most indexes that it may have.
    TOO_MANY_INDEXES = "KV-FIND-002", ResourceExhausted, 413, Usage, NotDone;
    /// The index does not exist.
    INDEX_NOT_FOUND = "KV-FIND-003", NotFound, 404, NotFound, NotDone;
    /// A find is ordered by a field, and no index gives that order.
    INDEX_NEEDED = "KV-FIND-004", FailedPrecondition, 409, Usage, NotDone;
    /// No rule keeps a history for the key or the prefix.
    NO_HISTORY = "KV-HIST-001", FailedPrecondition, 409, Condition, NotDone;
    /// The prefix of a history's rule lies inside that of another.
    HISTORY_RULES_OVERLAP = "KV-HIST-002", FailedPrecondition, 409, Condition, NotDone;
    /// The ring has the most rules for histories that it may have.
    TOO_MANY_HISTORY_RULES = "KV-HIST-003", ResourceExhausted, 413, Usage, NotDone;
    /// The rule of a history does not exist.
    HISTORY_RULE_NOT_FOUND = "KV-HIST-004", NotFound, 404, NotFound, NotDone;
    /// A change of the history's rules is stored, but some partitions have not logged it yet.
    HISTORY_RULE_PENDING = "KV-HIST-005", DeadlineExceeded, 504, Timeout, Unknown;
    /// No quorum responded. The operation was not applied.
    NO_QUORUM = "KV-OP-001", Unavailable, 503, Timeout, NotDone;
    /// The operation timed out and may have been applied.
    OUTCOME_UNKNOWN = "KV-OP-002", DeadlineExceeded, 504, Timeout, Unknown;
    /// The node is overloaded: a queue is full.
    NODE_BUSY = "KV-OP-003", ResourceExhausted, 429, Timeout, NotDone;
    /// A node that holds the key's partition has reached its memory limit, or its disk is nearly full.
    MEMORY_FULL = "KV-OP-004", ResourceExhausted, 507, Timeout, NotDone;
    /// The replicas that a stale read reached are older than its limit, and no quorum responded.
    TOO_STALE = "KV-OP-005", Unavailable, 503, Timeout, NotDone;
    /// A read, or the request of `kvnode lock`, timed out or lost its connection.
    NO_RESPONSE = "KV-OP-006", Unavailable, 503, Timeout, NotDone;
    /// The node is not in a ring, or has just resumed from a long pause.
    NODE_NOT_READY = "KV-NODE-001", Unavailable, 503, Timeout, NotDone;
    /// The node stopped before it accepted the request.
    NODE_STOPPED = "KV-NODE-002", Unavailable, 503, Timeout, NotDone;
    /// The node stopped before it responded.
    NODE_LOST = "KV-NODE-003", Unknown, 504, Timeout, Unknown;
    /// The node is leaving, but has not yet handed over all of its data.
    LEAVE_UNCLEAN = "KV-NODE-004", Unknown, 500, Findings, NotDone;
    /// A forced recovery (`salvage`) is already in progress, or the node is not in a ring.
    SALVAGE_REFUSED = "KV-NODE-005", Unavailable, 503, Timeout, NotDone;
    /// The ring cannot be dissolved: the node knows no other ring, or is not in the given one.
    DISSOLVE_REFUSED = "KV-NODE-006", FailedPrecondition, 409, Conflict, NotDone;
    /// Dashboard benchmarks are disabled on this node.
    BENCH_OFF = "KV-NODE-007", PermissionDenied, 403, Auth, NotDone;
    /// The node cannot leave, because its data would be lost, or would no longer be on disk.
    LEAVE_REFUSED = "KV-NODE-008", FailedPrecondition, 409, Condition, NotDone;
    /// The member cannot be removed: it is still in contact, or the address matches several members.
    REMOVE_REFUSED = "KV-NODE-009", FailedPrecondition, 409, Condition, NotDone;
    /// The node knows no member with this id or address.
    MEMBER_NOT_FOUND = "KV-NODE-010", NotFound, 404, NotFound, NotDone;
    /// The upgrade cannot be finished: some nodes run an older release or do not respond.
    UPGRADE_BLOCKED = "KV-NODE-011", FailedPrecondition, 409, Condition, NotDone;
    /// A forced recovery is refused, because a durable member could return with its data.
    SALVAGE_BLOCKED = "KV-NODE-012", FailedPrecondition, 409, Condition, NotDone;
    /// No replica was chosen: the partition is not disputed, or the node has none of its compared replicas.
    CHOICE_REFUSED = "KV-NODE-013", FailedPrecondition, 409, Condition, NotDone;
    /// The number of replicas or their placement was not changed: the result would not fit, partitions have no quorum, or another change was made at the same time.
    LAYOUT_REFUSED = "KV-NODE-020", FailedPrecondition, 409, Condition, NotDone;
    /// The request is malformed.
    REQUEST_MALFORMED = "KV-REQ-001", InvalidArgument, 400, Usage, NotDone;
    /// The batch has too many operations, or reads more data than fits in one response.
    TOO_MANY_OPERATIONS = "KV-REQ-002", ResourceExhausted, 413, Usage, NotDone;
    /// The node has reached its connection limit.
    TOO_MANY_CONNECTIONS = "KV-REQ-005", ResourceExhausted, 503, Timeout, NotDone;
    /// The method is declared but not implemented.
    NOT_IMPLEMENTED = "KV-REQ-003", Unimplemented, 501, Usage, NotDone;
    /// The path or method is unknown.
    PATH_UNKNOWN = "KV-REQ-004", Unimplemented, 404, Usage, NotDone;
    /// No endpoint accepted a connection.
    CANNOT_CONNECT = "KV-CONN-001", Unavailable, 502, Connect, NotDone;
    /// The endpoint is not a kvnode server.
    NOT_KVNODE = "KV-CONN-002", Unavailable, 502, Connect, Unknown;
    /// The connection was lost before the response arrived.
    CONNECTION_LOST = "KV-CONN-003", Unknown, 502, Timeout, Unknown;
    /// The endpoint requires TLS or a token, or rejected the credentials.
    ACCESS_REFUSED = "KV-CONN-004", PermissionDenied, 403, Auth, NotDone;
    /// The CSRF check rejected a cross-site browser request.
    CROSS_ORIGIN reason FOREIGN_PAGE = "KV-ACC-001", PermissionDenied, 403, Auth, NotDone;
    /// The request is not authenticated.
    UNAUTHENTICATED reason NOT_KNOWN = "KV-ACC-002", Unauthenticated, 401, Auth, NotDone;
    /// The user lacks the required permission.
    PERMISSION_DENIED reason RIGHT_MISSING = "KV-ACC-003", PermissionDenied, 403, Auth, NotDone;
    /// Users cannot be managed at a node that requires no login.
    LOGIN_NOT_REQUIRED = "KV-ACC-004", FailedPrecondition, 409, Condition, NotDone;
    /// The ring has no user or role of this name.
    USER_NOT_FOUND = "KV-ACC-005", NotFound, 404, NotFound, NotDone;
    /// A node without a login, or an agent, refused a client with a public address.
    PUBLIC_CLIENT = "KV-ACC-006", PermissionDenied, 403, Auth, NotDone;
    /// A gRPC call lacks the gRPC content type.
    NOT_GRPC = "KV-REQ-006", InvalidArgument, 415, Usage, NotDone;
    /// The memory budget has no room for the request, or for the response of a call that has written nothing.
    REQUEST_MEMORY_EXHAUSTED reason REQUESTS_FULL = "KV-REQ-007", ResourceExhausted, 507, Timeout, NotDone;
    /// The memory budget has no room for the response to a write, which may have been applied.
    RESPONSE_MEMORY_EXHAUSTED reason ANSWERS_FULL = "KV-REQ-008", DeadlineExceeded, 504, Timeout, Unknown;
    /// A certificate has expired.
    CERTIFICATE_EXPIRED = "KV-TLS-001", Unauthenticated, 401, Auth, NotDone;
    /// A certificate is not valid yet, or a clock is wrong.
    CERTIFICATE_NOT_YET_VALID = "KV-TLS-002", Unauthenticated, 401, Auth, NotDone;
    /// The server's certificate does not match the requested host name.
    CERTIFICATE_NAME = "KV-TLS-003", Unauthenticated, 401, Auth, NotDone;
    /// The private key does not match the certificate.
    PRIVATE_KEY_MISMATCH reason KEY_OF_ANOTHER = "KV-TLS-004", Unauthenticated, 401, Auth, NotDone;
    /// The certificate was issued by an untrusted CA.
    AUTHORITY_UNKNOWN = "KV-TLS-005", Unauthenticated, 401, Auth, NotDone;
    /// The remote side does not support TLS.
    TLS_NOT_SPOKEN = "KV-TLS-006", Unauthenticated, 400, Auth, NotDone;
    /// The remote side requires TLS.
    TLS_REQUIRED = "KV-TLS-007", Unauthenticated, 400, Auth, NotDone;
    /// The remote side requires a client certificate, or rejected the one presented.
    CERTIFICATE_REFUSED = "KV-TLS-008", Unauthenticated, 401, Auth, NotDone;
    /// A certificate or key file is missing or invalid.
    CERTIFICATE_UNREADABLE = "KV-TLS-009", Unauthenticated, 401, Usage, NotDone;
    /// TLS failed for another reason.
    TLS_FAILED = "KV-TLS-010", Unauthenticated, 401, Auth, NotDone;
    /// The command line is invalid.
    USAGE = "KV-CFG-001", InvalidArgument, 400, Usage, NotDone;
    /// The command cannot be undone, and was not confirmed at the prompt or with `--yes`.
    NOT_CONFIRMED = "KV-CFG-006", InvalidArgument, 400, Usage, NotDone;
    /// An unknown `KVNODE_` variable.
    VARIABLE_UNKNOWN = "KV-CFG-002", InvalidArgument, 400, Usage, NotDone;
    /// An unknown key in the configuration file.
    FILE_KEY_UNKNOWN = "KV-CFG-003", InvalidArgument, 400, Usage, NotDone;
    /// A setting has an invalid value.
    SETTING_INVALID = "KV-CFG-004", InvalidArgument, 400, Usage, NotDone;
    /// A file is inaccessible or has invalid contents.
    FILE_UNREADABLE = "KV-CFG-005", InvalidArgument, 400, Usage, NotDone;
    /// An address could not be bound.
    CANNOT_BIND = "KV-BIND-001", Unavailable, 503, Bind, NotDone;
    /// The node did not join a ring within `--join-timeout`.
    JOIN_TIMEOUT = "KV-JOIN-001", DeadlineExceeded, 504, Join, NotDone;
    /// A join address does not resolve.
    JOIN_UNRESOLVED = "KV-JOIN-002", Unavailable, 502, Join, NotDone;
    /// The ring at the join address has a different id or replication factor.
    RING_CONFLICT = "KV-JOIN-003", FailedPrecondition, 409, Conflict, NotDone;
    /// Another running process has this node's id, because one data directory is a copy of the other.
    NODE_ID_IN_USE = "KV-JOIN-004", FailedPrecondition, 409, Conflict, NotDone;
    /// The file is not a backup.
    NOT_A_BACKUP = "KV-BAK-001", InvalidArgument, 400, Storage, NotDone;
    /// The backup has a format that needs a newer release.
    BACKUP_NEWER = "KV-BAK-002", InvalidArgument, 400, Storage, NotDone;
    /// The backup file ends early.
    BACKUP_TRUNCATED = "KV-BAK-003", InvalidArgument, 400, Storage, NotDone;
    /// The backup file was altered.
    BACKUP_DAMAGED = "KV-BAK-004", InvalidArgument, 400, Storage, NotDone;
    /// The file has extra bytes after the end of the backup.
    BACKUP_TRAILING = "KV-BAK-005", InvalidArgument, 400, Storage, NotDone;
    /// The backup cannot be written to its destination.
    BACKUP_UNWRITABLE = "KV-BAK-006", Internal, 500, Storage, NotDone;
    /// The backup found no consistent instant, because leaders changed or nodes were slow.
    BACKUP_NO_CUT = "KV-BAK-007", Unavailable, 503, Timeout, NotDone;
    /// The backup was interrupted, and has to start again.
    BACKUP_INTERRUPTED = "KV-BAK-008", Unavailable, 503, Timeout, NotDone;
    /// A restore is in progress or was interrupted.
    RESTORE_UNFINISHED = "KV-BAK-009", FailedPrecondition, 409, Condition, NotDone;
    /// A restore needs a ring without keys and leases.
    RING_NOT_EMPTY = "KV-BAK-010", FailedPrecondition, 409, Condition, NotDone;
    /// Another restore has taken over, or the restore of a collection has expired.
    RESTORE_SUPERSEDED = "KV-BAK-011", FailedPrecondition, 409, Condition, NotDone;
    /// The requested version or revision exceeds the limit.
    VERSION_TOO_HIGH = "KV-BAK-012", InvalidArgument, 400, Usage, NotDone;
    /// The operation needs a newer feature level. Run `kvnode upgrade finish` first.
    UPGRADE_UNFINISHED = "KV-BAK-013", FailedPrecondition, 409, Condition, NotDone;
    /// The backup lacks some partitions, and `--partial` was not given.
    BACKUP_PARTIAL = "KV-BAK-014", InvalidArgument, 400, Storage, NotDone;
    /// The file is a delta, which is only read together with its chain.
    BACKUP_DELTA = "KV-BAK-015", InvalidArgument, 400, Storage, NotDone;
    /// A link of a chain of backups is missing, or belongs to another chain.
    BACKUP_CHAIN_BROKEN = "KV-BAK-016", InvalidArgument, 400, Storage, NotDone;
    /// The ring is a standby, which only `kvnode promote` opens.
    RING_IS_STANDBY = "KV-BAK-017", FailedPrecondition, 409, Condition, NotDone;
    /// The ring is not a standby, or does not hold a whole point of its source.
    NOT_PROMOTABLE = "KV-BAK-018", FailedPrecondition, 409, Condition, NotDone;
    /// The ring cannot be demoted, or its demotion cannot be undone.
    NOT_DEMOTABLE = "KV-BAK-019", FailedPrecondition, 409, Condition, NotDone;
    /// The bucket or directory of the backups cannot be used.
    DESTINATION_UNUSABLE = "KV-BAK-020", Internal, 500, Storage, NotDone;
    /// The backup is encrypted, and its key was not given.
    BACKUP_KEY_MISSING = "KV-BAK-021", InvalidArgument, 400, Storage, NotDone;
    /// The destination has no backup of that ring or time.
    BACKUP_NOT_FOUND = "KV-BAK-022", NotFound, 404, Storage, NotDone;
    /// It is not clear which backup is meant, or that backup should be encrypted and is not.
    BACKUP_AMBIGUOUS = "KV-BAK-023", InvalidArgument, 400, Usage, NotDone;
    /// The file holds a backup that the new one cannot take the place of.
    BACKUP_NOT_REPLACED = "KV-BAK-024", FailedPrecondition, 409, Condition, NotDone;
    /// The export lacks its end, and `--partial` was not given.
    EXPORT_INCOMPLETE = "KV-BAK-025", InvalidArgument, 400, Storage, NotDone;
    /// The export would replace another ring's export, or a file with keys by one without any.
    EXPORT_WOULD_REPLACE = "KV-BAK-026", FailedPrecondition, 409, Condition, NotDone;
    /// A promotion or a demotion takes longer than one call, and goes on. Repeat the call to wait for it.
    ROLE_CHANGE_PENDING = "KV-BAK-027", FailedPrecondition, 409, Condition, Unknown;
    /// Another process uses the data directory.
    DATA_LOCKED = "KV-DATA-001", FailedPrecondition, 409, Storage, NotDone;
    /// The path is not a kvnode data directory: it is missing, or holds other files.
    NOT_A_DATA_DIR = "KV-DATA-002", FailedPrecondition, 409, Storage, NotDone;
    /// The data directory is not writable.
    DATA_READ_ONLY = "KV-DATA-003", FailedPrecondition, 409, Storage, NotDone;
    /// The data directory or the ring needs a newer release.
    DATA_NEWER = "KV-DATA-004", FailedPrecondition, 409, Storage, NotDone;
    /// The write-ahead log is damaged.
    DATA_DAMAGED = "KV-DATA-005", DataLoss, 500, Storage, NotDone;
    /// The data directory is an old copy.
    DATA_OUTDATED = "KV-DATA-006", FailedPrecondition, 409, Storage, NotDone;
    /// Reading, writing or syncing the data directory failed.
    DATA_IO = "KV-DATA-007", Internal, 500, Storage, Unknown;
    /// The volume of the data directory has no space left.
    DATA_NO_SPACE = "KV-DATA-008", ResourceExhausted, 507, Storage, NotDone;
    /// The node that owns the data directory was removed from its ring.
    NODE_REMOVED = "KV-DATA-009", FailedPrecondition, 409, Conflict, NotDone;
    /// A member of the ring runs a release that is too old for this one.
    RING_TOO_OLD = "KV-DATA-010", FailedPrecondition, 409, Conflict, NotDone;
    /// The destination of a copy from etcd has other data than the source, or another writer.
    COPY_DIVERGED = "KV-COPY-001", Aborted, 409, Condition, NotDone;
    /// An internal error.
    INTERNAL = "KV-INT-001", Internal, 500, Internal, Unknown;
}

/// The fix for a request that too few nodes have answered. The command line replaces it if it can tell which
/// are missing.
pub const UNAVAILABLE_FIX: &str =
    "retry, or use another node; 'kvnode status' names missing nodes, and reads with --stale need no quorum";

/// The entry with this stable code.
pub fn lookup(code: &str) -> Option<&'static Code> {
    CATALOGUE.iter().find(|c| c.code == code).copied()
}

/// A user-facing error, with its code, cause and fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// Its entry in the catalogue.
    pub code: &'static Code,
    /// One sentence: what failed.
    pub message: String,
    /// Why, with the actual values.
    pub cause: String,
    /// What to do, as a command or a setting.
    pub fix: String,
    /// Additional named details, such as the key and its version.
    pub details: BTreeMap<String, String>,
}

impl Diagnostic {
    /// Creates a diagnostic without details. Control characters are escaped, since the texts may quote input.
    pub fn new(
        code: &'static Code,
        message: impl Into<String>,
        cause: impl Into<String>,
        fix: impl Into<String>,
    ) -> Diagnostic {
        let text = |t: String| escape_controls(&t);
        Diagnostic {
            code,
            message: text(message.into()),
            cause: text(cause.into()),
            fix: text(fix.into()),
            details: BTreeMap::new(),
        }
    }

    /// Adds a named detail.
    pub fn with(mut self, name: &str, value: impl fmt::Display) -> Diagnostic {
        self.details.insert(name.to_owned(), value.to_string());
        self
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "error {}: {}\n  cause  {}\n  fix    {}",
            self.code.code, self.message, self.cause, self.fix
        )
    }
}

impl std::error::Error for Diagnostic {}

/// Escapes control characters, as in `\r` or `\u{1b}`, so that the text fits on one line.
fn escape_controls(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() || matches!(c, '\u{2028}' | '\u{2029}') {
            out.extend(c.escape_debug());
        } else {
            out.push(c);
        }
    }
    out
}

/// Formats a duration for display: "250ms", "5s", "1.5s".
pub fn duration_text(d: Duration) -> String {
    match d.as_millis() {
        ms if ms < 1000 => format!("{ms}ms"),
        ms if ms % 1000 == 0 => format!("{}s", ms / 1000),
        ms => format!("{}.{:03}s", ms / 1000, ms % 1000).replace("00s", "s").replace("0s", "s"),
    }
}

/// Units of size, each with its power of two.
const SIZE_UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// Formats a size exactly, as a limit needs it: "64KiB", "16MiB", "1000B".
pub fn size_text(bytes: u64) -> String {
    for (unit, shift) in SIZE_UNITS {
        if bytes > 0 && bytes.is_multiple_of(1 << shift) {
            return format!("{}{unit}", bytes >> shift);
        }
    }
    format!("{bytes}B")
}

/// Formats a measured size with at most one decimal: "425B", "32MiB", "16.5GiB".
pub fn rounded_size_text(bytes: u64) -> String {
    for (unit, shift) in SIZE_UNITS {
        let tenths = (u128::from(bytes) * 10 + (1 << (shift - 1))) >> shift;
        match (tenths / 10, tenths % 10) {
            _ if bytes < 1024 => break,
            (0, _) => {}
            (whole, 0) => return format!("{whole}{unit}"),
            (whole, tenth) => return format!("{whole}.{tenth}{unit}"),
        }
    }
    format!("{bytes}B")
}

/// Formats a number of things whose plural ends in "s": "1 key", "2 keys".
pub fn count_text<N: fmt::Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    format!("{count} {noun}{}", if count == N::from(1) { "" } else { "s" })
}

/// Formats text for a message: on one line, truncated to 80 characters.
pub fn abbreviate(text: &str) -> String {
    let mut excerpt = escape_controls(&text.chars().take(80).collect::<String>());
    if text.chars().nth(80).is_some() {
        excerpt.push('…');
    }
    excerpt
}

/// Formats a key for a message: escaped, and truncated to 80 characters.
pub fn key_text(key: &str) -> String {
    let mut text: String = key.chars().take(80).flat_map(char::escape_debug).collect();
    if key.chars().nth(80).is_some() {
        text.push('…');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_reasons_are_unique_and_short() {
        for (i, a) in CATALOGUE.iter().enumerate() {
            assert!(a.reason.len() < 64 && a.code.starts_with("KV-"));
            for b in &CATALOGUE[i + 1..] {
                assert!(a.code != b.code && a.reason != b.reason, "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn a_renamed_entry_keeps_its_released_reason() {
        for (entry, reason) in [
            (UNAUTHENTICATED, "NOT_KNOWN"),
            (PERMISSION_DENIED, "RIGHT_MISSING"),
            (CROSS_ORIGIN, "FOREIGN_PAGE"),
            (PRIVATE_KEY_MISMATCH, "KEY_OF_ANOTHER"),
            (RESPONSE_MEMORY_EXHAUSTED, "ANSWERS_FULL"),
            (REQUEST_MEMORY_EXHAUSTED, "REQUESTS_FULL"),
        ] {
            assert_eq!(entry.reason, reason);
        }
    }

    #[test]
    fn an_unknown_outcome_is_never_unavailable() {
        for c in CATALOGUE.iter().filter(|c| c.code.starts_with("KV-OP") || c.code.starts_with("KV-NODE")) {
            assert!(c.outcome == Outcome::NotDone || c.grpc != Grpc::Unavailable, "{c:?}");
        }
    }

    #[test]
    fn an_unknown_outcome_never_has_the_status_of_an_exceeded_limit() {
        for c in CATALOGUE.iter().filter(|c| c.outcome == Outcome::Unknown) {
            assert!(!c.is_limit_exceeded() && ![413, 429, 507].contains(&c.http), "{c:?}");
        }
    }

    #[test]
    fn control_characters_are_shown_and_letters_stay() {
        assert_eq!(escape_controls("ä\r\n\u{1b}[1m \"x\""), "ä\\r\\n\\u{1b}[1m \"x\"");
    }

    #[test]
    fn durations_and_sizes_read_well() {
        assert_eq!(duration_text(Duration::from_millis(250)), "250ms");
        assert_eq!(duration_text(Duration::from_millis(1500)), "1.5s");
        assert_eq!(duration_text(Duration::from_millis(10_000)), "10s");
        assert_eq!(size_text(16 << 20), "16MiB");
        assert_eq!(size_text(1000), "1000B");
        let sizes = [0, 1023, 1024, 1536, (1 << 20) - 1, 17_691_475_550, u64::MAX];
        let texts = ["0B", "1023B", "1KiB", "1.5KiB", "1MiB", "16.5GiB", "16777216TiB"];
        assert_eq!(sizes.map(rounded_size_text), texts);
        assert_eq!([0, 1, 2].map(|n| count_text(n, "key")), ["0 keys", "1 key", "2 keys"]);
    }
}
