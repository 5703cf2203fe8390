//! Turns the core's failures into errors for clients, each with a code, a cause and a fix.

use crate::collections::{CollectionError, RANGE_BYTES_MAX};
use core::time::Duration;
use errors::{Code, Diagnostic, duration_text, key_text, size_text};
use messages::Failure;
use messages::api::{Phase, Reply};
use proto::client_api::{CONFLICT_VALUE_BYTES_MAX, value_to_wire};
use proto::error::ApiError;
use proto::v1;
use runtime::handle::HandleError;
use store::change::NUMBER_BYTES_MAX;
use store::collection::Update;
use store::patch::{Patch, PatchError, PatchReason};
use store::transaction::once::{CollectionDenial, Guard};
use store::{Change, ChangeRefusal, Key, StoreError, Value};

/// The most conflicting keys that an error lists.
pub const CONFLICT_KEYS_MAX: usize = 16;
pub(crate) const AWAITED_RESTORE_FIX: &str =
    "run 'kvnode restore' with a backup of the whole ring, or 'kvnode open' to start without data";

/// The error for a request that the event loop did not accept or did not answer.
pub fn closed(c: HandleError) -> ApiError {
    let cause = c.to_string();
    let fix = "use another node; every node serves every key";
    let (code, message) = match c {
        HandleError::Refused(report) | HandleError::OverBudget(report) => return (*report).into(),
        HandleError::NotSubmitted => (errors::NODE_STOPPED, "this node has stopped; nothing was applied"),
        HandleError::NotAnswered => {
            (errors::NODE_LOST, "this node stopped before it responded; the outcome is unknown")
        }
    };
    Diagnostic::new(code, message, cause, fix).into()
}

/// The error for a reply that does not match its request.
pub fn unexpected(reply: &Reply) -> ApiError {
    let cause = format!("the core replied {reply:?}").chars().take(200).collect::<String>();
    Diagnostic::new(errors::INTERNAL, "internal error", cause, "please report this with the node's log")
        .into()
}

/// Converts a failed or unexpected reply for `key` into an error.
pub fn explain(key: &str, reply: &Reply) -> ApiError {
    if let Reply::Failed(f) = reply {
        return failure(f, key);
    }
    if let Reply::Refused { refusal: r, version, value } = reply {
        return refusal(r, key, *version, value.as_ref());
    }
    unexpected(reply)
}

/// The error for an operation on `key` that the core could not complete. `key` is empty if the operation has
/// none.
#[allow(clippy::too_many_lines, reason = "it has one arm per failure")]
pub fn failure(f: &Failure, key: &str) -> ApiError {
    let report = match f {
        Failure::NotReady { phase } => Diagnostic::new(
            errors::NODE_NOT_READY,
            "this node is not ready; nothing was applied",
            format!("the node is {}", phase_text(*phase)),
            "retry, or use another node; 'curl http://NODE:8000/readyz?verbose' shows what it is waiting for",
        ),
        Failure::AwaitingRestore => Diagnostic::new(
            errors::NODE_NOT_READY,
            "the ring awaits a restore; nothing was applied",
            "it was created with --await-restore, or with a --backup-to that has backups or cannot be read",
            format!("retry; an administrator has to correct a --backup-to that 'kvnode status' reports as unreadable, or else {AWAITED_RESTORE_FIX}"),
        ),
        Failure::AwaitingPromotion => Diagnostic::new(
            errors::NODE_NOT_READY,
            "the ring is a standby; nothing was applied",
            "it follows the backups of its source, and serves no client until it is promoted",
            "use a node of the source; if the source is lost, an administrator has to run 'kvnode promote'",
        ),
        Failure::Closed(closure) => crate::closure::refusal(*closure),
        Failure::Stalled => Diagnostic::new(
            errors::NODE_NOT_READY,
            "this node has just resumed from a pause; this request has applied nothing",
            "the commit may have waited here for so long that the ring has forgotten its commit_id",
            "send it to another node, or retry in 2 s",
        ),
        Failure::Unavailable { waited } => no_quorum("key", key, *waited),
        Failure::TooStale { age, age_max } => Diagnostic::new(
            errors::TOO_STALE,
            format!("no quorum, and no replica of key \"{}\" is recent enough", key_text(key)),
            format!(
                "the limit is {}, and the age of the most recent reachable replica is {}",
                duration_text(*age_max),
                age.map_or_else(|| "unknown".to_owned(), duration_text)
            ),
            "raise or omit the limit (--max-age), or use another node",
        ),
        Failure::Busy => Diagnostic::new(
            errors::NODE_BUSY,
            "too many operations are in flight; nothing was applied",
            "this node or the key's leader has a full queue, or its memory is taken by other calls",
            "retry with backoff and less concurrency, or raise --requests-max (KVNODE_REQUESTS_MAX)",
        ),
        Failure::Full => Diagnostic::new(
            errors::MEMORY_FULL,
            "memory or disk is full; nothing was applied",
            "a node that stores the key has reached its --max-memory, or its machine's memory or its disk is nearly full",
            "delete keys, add nodes, raise --max-memory (KVNODE_MAX_MEMORY) or free disk space; 'kvnode status' names \
             the node",
        ),
        Failure::QuotaExceeded => Diagnostic::new(
            errors::QUOTA_EXCEEDED,
            "the collection is full; nothing was applied",
            "its keys and leases have reached its quota",
            "delete keys, or raise the quota; 'kvnode collection list' shows it",
        ),
        Failure::KeyTooLong { size_bytes, limit_bytes } => Diagnostic::new(
            errors::KEY_TOO_LONG,
            "the key is too long",
            format!("it has {size_bytes} bytes, the limit is {}", size_of(*limit_bytes)),
            "use a shorter key, or raise --key-bytes-max (KVNODE_KEY_BYTES_MAX) on all nodes",
        ),
        Failure::UpgradeNotFinished => Diagnostic::new(
            errors::UPGRADE_UNFINISHED,
            "the ring does not support this yet; nothing was applied",
            "it is at the feature level of an earlier release, so that it can be rolled back",
            "upgrade all nodes and run 'kvnode upgrade finish --endpoint HOST:PORT'",
        ),
        Failure::KeyReserved => Diagnostic::new(
            errors::KEY_RESERVED,
            "the key is not valid",
            "keys must be valid UTF-8",
            "use a UTF-8 string as the key",
        ),
        Failure::KeyTwice => Diagnostic::new(
            errors::KEY_TWICE,
            "two operations change the same key; nothing was applied",
            "a key of a collection can change only once per revision",
            "remove one of the operations, or send them as separate requests",
        ),
        Failure::ListingWithItems => Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "a transaction that lists plain keys cannot read or write keys of a collection; nothing was applied",
            "it locks its keys while it checks its listings, and the keys of a collection cannot be locked",
            "keep that data in plain keys; the transaction can still hold locks and leases",
        ),
        Failure::TooManyRanges => Diagnostic::new(
            errors::TOO_MANY_KEYS,
            "the transaction lists too many ranges of plain keys; nothing was applied",
            format!("the limit is {}", messages::tx::listed::LISTED_RANGES_MAX),
            "list a common prefix once, or split it into several transactions",
        ),
        Failure::PointUnfit => Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "the commit needs a point; nothing was applied",
            "it has neither a point nor a log that can stand for one, or its point is not that of its collection",
            "call Transactions.Point with the commit's collection, or else with a key that it writes, and send that point",
        ),
        Failure::Queued { place } => Diagnostic::new(
            errors::TRANSACTION_CONFLICT,
            "the transaction was not committed",
            "it is still waiting behind other transactions that write the same key",
            "retry it from the start with the metadata 'place' in the field 'place', or spread the writes over more keys",
        )
        .with("place", place),
        Failure::CommitUnknown => Diagnostic::new(
            errors::COMMIT_UNKNOWN,
            "the outcome of the commit is unknown; it was applied at most once",
            "the ring has no record of its commit_id, and cannot rule out that it has forgotten it",
            "read the keys to see whether it was applied; repeating the commit again does not help",
        ),
        Failure::TooMuchEdited { edited_bytes_max } => Diagnostic::new(
            errors::TOO_MANY_OPERATIONS,
            "the transaction edits large lists or documents too often; nothing was applied",
            format!(
                "one call may edit {} in total, and a value counts each time it is edited",
                size_of(*edited_bytes_max)
            ),
            "add and remove all items of a list in one operation",
        ),
        Failure::TooMuchRead { size_bytes, limit_bytes } => Diagnostic::new(
            errors::TOO_MANY_OPERATIONS,
            "the transaction reads more than this node has memory for; nothing was applied",
            format!(
                "its keys and values need {size_bytes} bytes, and the node's data leaves {limit_bytes} free"
            ),
            "read fewer keys in each call, or raise --max-memory (KVNODE_MAX_MEMORY)",
        ),
        Failure::ResponseTooLarge { size_bytes, limit_bytes } => Diagnostic::new(
            errors::REQUEST_MEMORY_EXHAUSTED,
            "not enough memory for the response; nothing was applied",
            format!(
                "its values have {size_bytes} bytes, and the node's data leaves room for {limit_bytes} as JSON"
            ),
            "read fewer keys in each call, use gRPC, or raise --max-memory (KVNODE_MAX_MEMORY)",
        ),
        Failure::TooManyRemoved { items, items_max } => Diagnostic::new(
            errors::TOO_MANY_OPERATIONS,
            "too many items to remove from a list; nothing was applied",
            format!("there are {items}, the limit is {items_max}"),
            "remove them in several operations, or write the new list",
        ),
        Failure::TooManyKeys { keys, keys_max } => Diagnostic::new(
            errors::TOO_MANY_KEYS,
            "the transaction has too many keys; nothing was applied",
            format!("it has {keys} keys, the limit is {keys_max}"),
            "split it into several transactions",
        ),
        Failure::ValueTooLong { size_bytes, limit_bytes } => value_too_long(*size_bytes, *limit_bytes),
        Failure::Unknown { waited } => Diagnostic::new(
            errors::OUTCOME_UNKNOWN,
            match key {
                "" => "the outcome of the operation is unknown".to_owned(),
                _ => format!("the outcome of the operation on key \"{}\" is unknown", key_text(key)),
            },
            format!("no node confirmed or rejected it within {}", duration_text(*waited)),
            "read the key before you retry; 'kvnode status' shows missing nodes",
        ),
    };
    report.with("key", key_text(key)).into()
}

/// The error for an operation on the key or collection `name`, which may be empty, whose partition has no
/// quorum.
fn no_quorum(kind: &str, name: &str, waited: Duration) -> Diagnostic {
    let subject = if name.is_empty() { String::new() } else { format!(" for {kind} \"{}\"", key_text(name)) };
    Diagnostic::new(
        errors::NO_QUORUM,
        format!("no quorum{subject}; nothing was applied"),
        format!("too few replicas responded within {}", duration_text(waited)),
        errors::UNAVAILABLE_FIX,
    )
}

fn size_of(bytes: usize) -> String {
    size_text(u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// The error for a value above the size limit.
pub fn value_too_long(size_bytes: usize, limit_bytes: usize) -> Diagnostic {
    // The limit itself shows whether it is the one for the numbers of an addition.
    let fix = if limit_bytes == NUMBER_BYTES_MAX {
        "this limit applies only to additions; read the number, add to it in the client, and put the sum"
    } else {
        "split the value over several keys, or raise --value-bytes-max (KVNODE_VALUE_BYTES_MAX) on all nodes"
    };
    Diagnostic::new(
        errors::VALUE_TOO_LONG,
        "the value is too large",
        format!("it has {size_bytes} bytes encoded, the limit is {}", size_of(limit_bytes)),
        fix,
    )
}

/// Describes a phase, to complete a sentence that begins with "the node is".
pub(crate) fn phase_text(phase: Phase) -> &'static str {
    match phase {
        Phase::Idle => "not started",
        Phase::Joining => "joining a ring",
        Phase::Probation => "on probation, waiting for an existing ring to reclaim it",
        Phase::LevelWait => "held until its ring's feature level is raised",
        Phase::Member => "a member",
        Phase::Leaving => "leaving and handing over its data",
        Phase::Left => "no longer a member: it has left the ring",
    }
}

/// The error for a change that the key's state does not allow.
pub fn refusal(r: &ChangeRefusal, key: &str, version: u64, value: Option<&Value>) -> ApiError {
    refusal_of(None, r, key, version, value)
}

/// Like [`refusal`], for a change that may be a patch.
pub fn refusal_of(
    patch: Option<&Patch>,
    r: &ChangeRefusal,
    key: &str,
    version: u64,
    value: Option<&Value>,
) -> ApiError {
    let name = key_text(key);
    // A collection refuses an operation without returning the value, so the version and the kind of the
    // refusal have to show whether the key exists.
    let exists = value.is_some()
        || version > 0
            && matches!(r, ChangeRefusal::Exists | ChangeRefusal::VersionDiffers | ChangeRefusal::Patch(_));
    let key_state = match value {
        Some(v) => format!("it has version {version} and is of type {}", v.type_name()),
        None if exists => format!("it has version {version}"),
        None => "it does not exist".to_owned(),
    };
    let reread = "read the key again and retry with its current version or value";
    let report = match r {
        ChangeRefusal::NotFound if value.is_none() => not_found(key, version),
        ChangeRefusal::Exists => Diagnostic::new(
            errors::KEY_EXISTS,
            format!("key \"{name}\" already exists"),
            format!("the condition requires it to be absent; {key_state}"),
            "to replace it, put without a condition or with its version",
        ),
        ChangeRefusal::VersionDiffers | ChangeRefusal::NotFound => Diagnostic::new(
            errors::VERSION_DIFFERS,
            format!("key \"{name}\" has a different version"),
            key_state,
            reread,
        ),
        ChangeRefusal::ValueDiffers => Diagnostic::new(
            errors::VALUE_DIFFERS,
            format!("key \"{name}\" has a different value"),
            key_state,
            reread,
        ),
        ChangeRefusal::WrongType { found, needed } => Diagnostic::new(
            errors::VALUE_WRONG_TYPE,
            format!("key \"{name}\" or the operand has the wrong type"),
            format!("found {found}, expected {needed}"),
            "use an operation that fits the type, or put a value of the right type first",
        )
        .with("found", found),
        ChangeRefusal::TooLarge { size_bytes, limit_bytes } => value_too_long(*size_bytes, *limit_bytes),
        ChangeRefusal::Patch(error) => patch_error(*error, key, patch),
        ChangeRefusal::NotFinite => Diagnostic::new(
            errors::SUM_NOT_FINITE,
            format!("the sum for key \"{name}\" is not a finite number"),
            "a double holds numbers up to about 1.8e308",
            "count with integers, which can have any size",
        ),
        ChangeRefusal::Locked => Diagnostic::new(
            errors::KEY_LOCKED,
            format!("key \"{name}\" is locked by a transaction"),
            "transactions held its lock for as long as this operation waited",
            "retry",
        ),
    };
    // A locked key was not read, so there is no state to report.
    let is_conflict = report.code.is_conflict() && *r != ChangeRefusal::Locked;
    let report = report.with("key", name);
    let report = if *r == ChangeRefusal::Locked { report } else { report.with("version", version) };
    let conflict = is_conflict.then(|| v1::Conflict {
        key: key.to_owned(),
        version,
        value: value.filter(|v| v.as_bytes().len() <= CONFLICT_VALUE_BYTES_MAX).map(value_to_wire),
        exists,
    });
    // The error's details have a limited size, so a long key is not listed in them.
    let conflicts = conflict.into_iter().filter(|c| c.key.len() <= CONFLICT_VALUE_BYTES_MAX).collect();
    ApiError::with_conflicts(report, conflicts)
}

/// The error for a patch that is malformed, too large, or does not fit the document. With the patch, it names
/// the path.
pub fn patch_error(error: PatchError, key: &str, patch: Option<&Patch>) -> Diagnostic {
    let reread = "read the document, and adapt the patch";
    let (code, fix) = match error.reason {
        PatchReason::NotOperations
        | PatchReason::UnknownOp
        | PatchReason::InvalidPath
        | PatchReason::InvalidFrom
        | PatchReason::NoValue
        | PatchReason::MovedIntoItself
        | PatchReason::RootRemoved => (errors::VALUE_MALFORMED, "correct the patch; RFC 6902 has the format"),
        PatchReason::PathNotFound | PatchReason::FromNotFound => (errors::PATCH_PATH_NOT_FOUND, reread),
        PatchReason::TestFailed => (errors::PATCH_TEST_FAILED, reread),
        PatchReason::TooManyOperations
        | PatchReason::TooMuchCopied
        | PatchReason::TooMuchWork
        | PatchReason::TooDeep => {
            (errors::PATCH_TOO_LARGE, "send smaller patches, or put the whole document")
        }
    };
    let message = format!("key \"{}\" was not patched", key_text(key));
    match error.operation {
        Some(index) => {
            let member = if error.reason == PatchReason::FromNotFound { "from" } else { "path" };
            // The path is named only if the patch is well-formed, but does not fit the document.
            let path =
                patch.filter(|_| code.is_conflict()).and_then(|patch| patch.operation_member(index, member));
            let path = path.map(key_text);
            let reason = match (&path, error.reason) {
                (None, reason) => reason.to_string(),
                (Some(path), PatchReason::TestFailed) => {
                    format!("the document has another value at \"{path}\"")
                }
                (Some(path), PatchReason::PathNotFound) => {
                    format!("the document has nothing at \"{path}\", or no parent for it")
                }
                (Some(path), _) => format!("the document has nothing at \"{path}\""),
            };
            let cause = format!("in the operation at index {index}, {reason}");
            let report = Diagnostic::new(code, message, cause, fix).with("operation", index);
            path.into_iter().fold(report, |report, path| report.with("path", path))
        }
        None => Diagnostic::new(code, message, error.reason.to_string(), fix),
    }
}

/// The error for a transaction that was aborted by a conflict.
pub fn transaction_conflict(keys: &[Key]) -> ApiError {
    let names: Vec<String> = keys
        .iter()
        .take(CONFLICT_KEYS_MAX)
        .map(|k| String::from_utf8_lossy(k.as_bytes()).into_owned())
        .collect();
    let cause = match names.as_slice() {
        [] => "its coordinator was presumed dead while it ran, or a request with the same commit_id has failed before".to_owned(),
        [one] => format!("key \"{}\" was changed or locked by another transaction", key_text(one)),
        [one, ..] => {
            format!("{} keys were changed or locked by others, including \"{}\"", keys.len(), key_text(one))
        }
    };
    let report = Diagnostic::new(
        errors::TRANSACTION_CONFLICT,
        "the transaction was not committed",
        cause,
        "retry it from the start, with a new commit_id and the number of conflicts so far in 'conflicts'; if it only \
         reads, use a snapshot",
    );
    let of = |key: String| v1::Conflict { key, version: 0, value: None, exists: false };
    let is_short = |n: &String| n.len() <= CONFLICT_VALUE_BYTES_MAX;
    let conflicts = names.into_iter().filter(is_short).map(of).collect();
    ApiError::with_conflicts(report, conflicts)
}

/// The error for a commit that its collection has denied. `updates` are those of its edit.
pub fn collection_denial(collection: &Key, updates: &[Update], denial: CollectionDenial) -> ApiError {
    let text = |key: &Key| key_text(&String::from_utf8_lossy(key.as_bytes()));
    let denied =
        |code, cause: String, fix| Diagnostic::new(code, "the transaction was not committed", cause, fix);
    let report = match denial {
        CollectionDenial::Changed(keys) if !keys.is_empty() => return transaction_conflict(&keys),
        CollectionDenial::Refused(fault) => return edit_error(collection, updates, fault.into()),
        CollectionDenial::Changed(_) | CollectionDenial::GuardLost(Guard::Range(_)) => {
            let cause = "other clients changed the keys that it read".to_owned();
            denied(errors::TRANSACTION_CONFLICT, cause, "retry it from the start, with a new commit_id")
        }
        CollectionDenial::GuardLost(Guard::Lock { key, .. }) => {
            let cause = format!("the lock with the key \"{}\" is no longer held", text(&key));
            denied(errors::VERSION_DIFFERS, cause, "acquire the lock again").with("key", text(&key))
        }
        CollectionDenial::GuardLost(Guard::Lease(lease)) => {
            let cause = format!("the lease {} was revoked or has expired", lease.0);
            denied(errors::LEASE_NOT_FOUND, cause, "grant a new lease").with("lease", lease.0)
        }
        CollectionDenial::ConditionFailed(_) => {
            let cause = "a condition of its edit does not hold".to_owned();
            denied(errors::VERSION_DIFFERS, cause, "read the keys again, and adapt the conditions")
        }
    };
    report.with("collection", text(collection)).into()
}

/// The error for a version condition on a key that does not exist.
pub fn version_of_missing_key(key: &str, version: u64) -> ApiError {
    let name = key_text(key);
    let report = Diagnostic::new(
        errors::VERSION_DIFFERS,
        format!("key \"{name}\" has a different version"),
        "it does not exist",
        "read the key again, or put it with the condition that it is absent",
    )
    .with("key", &name)
    .with("version", version);
    let conflict = v1::Conflict { key: key.to_owned(), version, value: None, exists: false };
    let conflicts = Some(conflict).into_iter().filter(|c| c.key.len() <= CONFLICT_VALUE_BYTES_MAX).collect();
    ApiError::with_conflicts(report, conflicts)
}

/// The error for a key that does not exist.
pub fn not_found(key: &str, version: u64) -> Diagnostic {
    let name = key_text(key);
    Diagnostic::new(
        errors::KEY_NOT_FOUND,
        format!("key \"{name}\" not found"),
        "it was never written or has been deleted",
        "check the spelling, or write it with 'kvnode put KEY VALUE'",
    )
    .with("key", name)
    .with("version", version)
}

fn store_diagnostic(fault: StoreError) -> Diagnostic {
    let r = |code: &'static Code, message: &str, fix: &str| {
        Diagnostic::new(code, message, fault.to_string(), fix)
    };
    match fault {
        StoreError::Compacted(first) => r(
            errors::REVISION_COMPACTED,
            "the revision has been compacted",
            "read the current state, and continue from the revision of that response",
        )
        .with("first", first),
        StoreError::FutureRevision(revision) => r(
            errors::REVISION_FUTURE,
            "the revision is in the future",
            "use a revision that this collection has returned, or omit it for the current state",
        )
        .with("revision", revision),
        StoreError::LeaseNotFound => r(
            errors::LEASE_NOT_FOUND,
            "lease not found; nothing was applied",
            "it was revoked or has expired, and its keys were deleted: grant a new lease and write them again",
        ),
        StoreError::LeaseExists => r(
            errors::LEASE_EXISTS,
            "a lease with that ID already exists; nothing was applied",
            "choose another ID, or omit it to get a random one",
        ),
        StoreError::KeyNotFound => r(
            errors::KEY_NOT_FOUND,
            "a key that should keep its value or lease does not exist; nothing was applied",
            "write it with a value and a lease",
        ),
        StoreError::TooLarge => r(
            errors::CHANGE_TOO_LARGE,
            "the change touches or returns too much data; nothing was applied",
            "split it into several changes of smaller key ranges, or do not ask for the keys in the response",
        ),
        StoreError::TooMuchUpdated => r(
            errors::CHANGE_TOO_LARGE,
            "the edit updates too much data; nothing was applied",
            "split it into several edits; a document counts once for each operation or level of its patch",
        ),
        StoreError::KeyQuotaReached(quota_keys) => r(
            errors::QUOTA_EXCEEDED,
            "the collection is full; nothing was applied",
            "delete keys, or raise the quota with 'kvnode collection quota NAME --keys N'",
        )
        .with("quota_keys", quota_keys),
        StoreError::Refused { .. } => {
            r(errors::VALUE_WRONG_TYPE, "nothing was applied", "read the key, and adapt the update")
        }
    }
}

/// Like [`collection_error`] for a transaction with these updates. An update that was refused gets the same
/// error as on a plain key.
pub fn edit_error(collection: &Key, updates: &[Update], source: CollectionError) -> ApiError {
    let CollectionError::Store(StoreError::Refused { update, refusal: reason, version }) = source else {
        return collection_error(collection, source);
    };
    let Some(Update { key, change, .. }) = updates.get(update) else {
        return collection_error(collection, source);
    };
    let key = String::from_utf8_lossy(key.as_bytes());
    let (ChangeRefusal::Patch(error), Change::Patch { patch, .. }) = (reason, change) else {
        return refusal(&reason, &key, version, None);
    };
    let report = patch_error(error, &key, Some(patch)).with("key", key_text(&key)).with("version", version);
    let is_listed = report.code.is_conflict() && key.len() <= CONFLICT_VALUE_BYTES_MAX;
    let conflict =
        is_listed.then(|| v1::Conflict { key: key.into_owned(), version, value: None, exists: version > 0 });
    ApiError::with_conflicts(report, Vec::from_iter(conflict))
}

/// Converts a collection's error to the error that clients get.
pub fn collection_error(collection: &Key, source: CollectionError) -> ApiError {
    let name = || String::from_utf8_lossy(collection.as_bytes()).into_owned();
    match source {
        CollectionError::Store(f) => store_diagnostic(f).with("collection", name()).into(),
        CollectionError::Failure(Failure::Unavailable { waited }) => {
            no_quorum("collection", &name(), waited).with("key", key_text(&name())).into()
        }
        CollectionError::Failure(f) => failure(&f, &name()),
        CollectionError::Closed(c) => closed(c),
        CollectionError::ResponseTooLarge => {
            let limit = u64::try_from(RANGE_BYTES_MAX).unwrap_or(u64::MAX);
            Diagnostic::new(
                errors::TOO_MANY_OPERATIONS,
                "the response would be too large",
                format!("the keys and values of one response are limited to {}", size_text(limit)),
                "set a limit and read the range in pages, or ask for keys only",
            )
            .into()
        }
        CollectionError::UnexpectedReply => {
            let fix = "please report this with the node's log";
            let cause = "the core's reply does not match the request";
            Diagnostic::new(errors::INTERNAL, "internal error", cause, fix).into()
        }
    }
}

/// The error for an expired deadline.
pub fn deadline_exceeded(limit: Duration) -> ApiError {
    Diagnostic::new(
        errors::OUTCOME_UNKNOWN,
        "the client's deadline expired; a write may have been applied, or may still be",
        format!("no response within {} (grpc-timeout)", duration_text(limit)),
        "read the key to check before you retry, or set a longer deadline",
    )
    .into()
}
