//! Renames the keys with a prefix in a collection.
//!
//! The gateway reads them, and commits their new names on the condition that both prefixes are as it has read
//! them. The entry has all values, so memory, quotas and history treat it as they do any edit. A prefix that
//! is too large for one entry can be moved in *parts*: each call then moves only its first keys.
//!
//! Invariants:
//! 1. All keys of a move, or of one of its parts, move in one revision, or none does. No key is overwritten.
//! 2. No lock gains or loses a holder or a waiter.
//! 3. The caller needs permission to write both prefixes, and learns nothing about them otherwise.
//! 4. A new key is checked against the limits, and paid for, before it is built.

use crate::Api;
use crate::collections::CollectionError;
use crate::error::{collection_denial, collection_error, failure, unexpected};
use auth::{Permission, Scope};
use core::time::Duration;
use errors::{Diagnostic, key_text, size_text};
use messages::Reply;
use messages::api::{Denial, TxOutcome, TxRequest};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::tx::Pace;
use proto::error::ApiError;
use proto::v1;
use ring::to_u64;
use runtime::budget::{Class, Grant, Work};
use store::collection::{
    CollectionItem, KeyRange, Op, Projection, Put, RangeEnd, RangeGuard, RangeQuery, Txn,
};
use store::transaction::once::{CollectionDenial, CollectionPart, Guard};
use store::{CollectionEdit, CommitId, CommitSessionId, Key};
use tokio::time::Instant;

/// Each replica applies all puts of a move in one step, which takes about 50 ms for this many.
const KEYS_MAX: usize = 20_000;
/// A part ends when it has reached one of these.
const PART_KEYS: usize = 2000;
const PART_BYTES: usize = 4 << 20;
/// The memory of a move grows in such steps, so that the budget is rarely asked.
const MEMORY_STEP_BYTES: usize = 64 << 10;
/// A move whose keys change is tried again until this time has passed.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// What a put adds to an edit, beyond its key and its value.
const PUT_BYTES: usize = 24;
/// What the commit has besides its puts and its names.
const COMMIT_BYTES: usize = 1 << 10;
/// The request and its entry each have the keys, and share the values.
const COPIES: usize = 2;

/// A move in progress.
struct PrefixMove<'a> {
    api: &'a Api,
    collection: &'a Key,
    from: &'a str,
    to: &'a str,
    in_parts: bool,
}

/// The keys to move, as they were at one revision.
struct Renamed {
    /// The puts of their new names.
    puts: Vec<Put>,
    wire_bytes: usize,
    /// Whether further keys have the prefix.
    has_more: bool,
    revision: u64,
    memory: Grant,
}

fn refused(code: &'static errors::Code, cause: impl Into<String>, fix: &str) -> ApiError {
    Diagnostic::new(code, "the prefix cannot be moved; nothing was applied", cause.into(), fix).into()
}

fn text(key: &Key) -> String {
    key_text(&String::from_utf8_lossy(key.as_bytes()))
}

impl Api {
    /// Gives the keys with the prefix `from` the prefix `to` instead. With `in_parts`, only the first of
    /// them.
    pub async fn move_prefix(
        &self,
        collection: &Key,
        from: &str,
        to: &str,
        in_parts: bool,
    ) -> Result<v1::MovePrefixResponse, ApiError> {
        for prefix in [from, to] {
            let span = KeyRange::prefix(prefix.as_bytes());
            self.handle.caller().authorize(Permission::WriteIn(collection, Scope::Range(&span)))?;
        }
        if from.starts_with(to) || to.starts_with(from) {
            let cause = format!("\"{}\" and \"{}\" overlap", key_text(from), key_text(to));
            return Err(refused(errors::REQUEST_MALFORMED, cause, "move the keys to a third prefix first"));
        } else if self.holds_own_records(collection) {
            let cause = "the node keeps its own records beside the keys of this collection";
            return Err(refused(
                errors::REQUEST_MALFORMED,
                cause,
                "write the keys again through their own API",
            ));
        }
        let (task, began) = (PrefixMove { api: self, collection, from, to, in_parts }, Instant::now());
        let _slot =
            self.collections().enter(Work::LargeRange, collection).await.map_err(|e| task.failed(e))?;
        // A retry tells the leader its number of conflicts and the duration of its last run, in order to get
        // a turn that lasts long enough.
        let (mut conflicts, mut pace) = (0, Pace::default());
        loop {
            let attempted = Instant::now();
            match task.attempt(conflicts, pace).await {
                Err(error)
                    if error.diagnostic().code == errors::TRANSACTION_CONFLICT
                        && began.elapsed() < RETRY_TIME_MAX =>
                {
                    conflicts += 1;
                    pace.last_run_ms = attempted.elapsed().as_millis().try_into().unwrap_or(u32::MAX);
                }
                result => return result,
            }
        }
    }
}

impl PrefixMove<'_> {
    fn failed(&self, error: CollectionError) -> ApiError {
        collection_error(self.collection, error)
    }

    /// One run of the move: gets a point for the commit, reads and renames the keys, checks that the new
    /// names are free, and commits.
    async fn attempt(&self, conflicts: u32, pace: Pace) -> Result<v1::MovePrefixResponse, ApiError> {
        // A retry keeps other writers out of both prefixes.
        let reserved_prefixes = [self.from, self.to].map(|prefix| Key::new(prefix.as_bytes())).into();
        let request = PointRequest {
            conflicts,
            pace,
            reserved_prefixes,
            // `true` says that the name is that of a collection, and not a plain key.
            ..PointRequest::new(self.collection.clone(), true)
        };
        let (point, _) = self.api.commit_point(None, request).await?;
        let Renamed { mut puts, mut has_more, revision, memory: _memory, .. } = self.read_source().await?;
        if puts.is_empty() {
            return Ok(v1::MovePrefixResponse { moved: 0, revision, has_more });
        }
        if let Some(item) = self.first_item(self.spans(&puts).1, revision).await? {
            // A part can end before that key, and the next one shows whether it is in the way.
            let free = if self.in_parts { puts.partition_point(|put| put.key < item.key) } else { 0 };
            if free == 0 {
                return Err(self.occupied(&item));
            }
            puts.truncate(free);
            has_more = true;
        }
        let ((source, target), moved) = (self.spans(&puts), to_u64(puts.len()));
        // The source must be unchanged since `revision`. The target must only have no keys.
        let guard = |span, keys, revision| Guard::Range(Box::new(RangeGuard { span, keys, revision }));
        // The puts come first, because the check for overlapping writes is slower if they follow a deletion.
        let deletion = Op::Delete { span: source.clone(), include_previous: false };
        let success = puts.into_iter().map(Op::Put).chain([deletion]).collect();
        let part = CollectionPart {
            name: self.collection.clone(),
            guards: vec![guard(source, moved, Some(revision)), guard(target, 0, None)],
            reads: Vec::new(),
            edit: Some(CollectionEdit::Txn(Txn { success, ..Txn::default() })),
        };
        Ok(v1::MovePrefixResponse { moved, revision: self.commit(part, point, conflicts).await?, has_more })
    }

    /// The range that a move of these keys deletes, and the one that it needs to be empty.
    fn spans(&self, puts: &[Put]) -> (KeyRange, KeyRange) {
        let (true, Some(first), Some(last)) = (self.in_parts, puts.first(), puts.last()) else {
            return (KeyRange::prefix(self.from.as_bytes()), KeyRange::prefix(self.to.as_bytes()));
        };
        let under = |prefix: &str| {
            let key =
                |put: &Put| Key::new(&[prefix.as_bytes(), &put.key.as_bytes()[self.to.len()..]].concat());
            KeyRange { from: key(first), until: RangeEnd::Before(key(last).successor()) }
        };
        (under(self.from), under(self.to))
    }

    async fn read_source(&self) -> Result<Renamed, ApiError> {
        let memory = self.api.account().grant(Class::Requests);
        let mut renamed = Renamed { puts: Vec::new(), wire_bytes: 0, has_more: false, revision: 0, memory };
        let mut range = RangeQuery::of(KeyRange::prefix(self.from.as_bytes()));
        loop {
            let page =
                self.api.collections().page(self.collection, &range).await.map_err(|e| self.failed(e))?;
            if range.revision == 0 {
                (range.revision, renamed.revision) = (page.revision, page.revision);
            }
            for item in page.items {
                if self.in_parts && (renamed.puts.len() >= PART_KEYS || renamed.wire_bytes >= PART_BYTES) {
                    return Ok(Renamed { has_more: true, ..renamed });
                }
                match self.rename(item, &mut renamed) {
                    // The next part begins with this key, which may fit alone.
                    Err(_) if self.in_parts && !renamed.puts.is_empty() => {
                        return Ok(Renamed { has_more: true, ..renamed });
                    }
                    result => result?,
                }
            }
            let Some(next) = page.next else { return Ok(renamed) };
            range.span.from = next;
        }
    }

    /// Adds the put of a key's new name, if it fits the limits and neither name belongs to a lock.
    fn rename(&self, item: CollectionItem, renamed: &mut Renamed) -> Result<(), ApiError> {
        let name = item.key.as_bytes().get(self.from.len()..).unwrap_or_default();
        let value_bytes = item.value.as_ref().map_or(0, |value| value.as_bytes().len());
        renamed.wire_bytes += PUT_BYTES + self.to.len() + name.len() + value_bytes;
        let keys = renamed.puts.len() + 1;
        self.check_size(keys, renamed.wire_bytes)?;
        let memory_bytes = COPIES * (renamed.wire_bytes + size_of::<Op>() * keys);
        // The budget does not count a grant of up to `free_bytes`, so a small move never asks it.
        if memory_bytes > renamed.memory.bytes().max(Class::Requests.free_bytes()) {
            renamed.memory.resize(memory_bytes + memory_bytes.min(MEMORY_STEP_BYTES))?;
        }
        let key = Key::new(&[self.to.as_bytes(), name].concat());
        if let Some(lock) = [&item.key, &key].iter().find_map(|key| item.lease.lock_name(key.as_bytes())) {
            let cause = format!("the key \"{}\" belongs to the lock \"{}\"", text(&item.key), key_text(lock));
            return Err(refused(errors::REQUEST_MALFORMED, cause, "move the prefix when the lock is free"));
        }
        renamed.puts.push(Put { key, value: item.value, lease: Some(item.lease), include_previous: false });
        Ok(())
    }

    fn check_size(&self, keys: usize, wire_bytes: usize) -> Result<(), ApiError> {
        // The bounds of the guards and of the deletion repeat the prefixes.
        let names_bytes = self.collection.as_bytes().len() + 4 * (self.from.len() + self.to.len());
        let bytes_max =
            self.api.info().settings.core.payload_bytes_max().saturating_sub(COMMIT_BYTES + names_bytes);
        if keys <= KEYS_MAX && wire_bytes <= bytes_max {
            return Ok(());
        }
        let cause = if keys > KEYS_MAX {
            format!("it has more than {KEYS_MAX} keys, which is the most that one revision can move")
        } else {
            let size = size_text(to_u64(bytes_max));
            format!("its keys and values exceed {size}, which is the most that one revision can move")
        };
        let fix = "move it in several revisions, with 'kvnode mv --in-parts' or the API's in_parts";
        Err(refused(errors::CHANGE_TOO_LARGE, cause, fix))
    }

    async fn first_item(&self, span: KeyRange, revision: u64) -> Result<Option<CollectionItem>, ApiError> {
        let first = RangeQuery { revision, limit: 1, projection: Projection::Keys, ..RangeQuery::of(span) };
        let listed =
            self.api.collections().list(self.collection, &first).await.map_err(|e| self.failed(e))?;
        Ok(listed.items.into_iter().next())
    }

    fn occupied(&self, item: &CollectionItem) -> ApiError {
        let report = Diagnostic::new(
            errors::KEY_EXISTS,
            format!("the prefix \"{}\" has keys; nothing was applied", key_text(self.to)),
            format!("the key \"{}\" exists, and a move overwrites nothing", text(&item.key)),
            "delete those keys, or choose another prefix",
        );
        report.with("key", text(&item.key)).with("version", item.mod_revision).into()
    }

    /// Returns the revision of the move.
    async fn commit(
        &self,
        part: CollectionPart,
        point: CommitPoint,
        conflicts: u32,
    ) -> Result<u64, ApiError> {
        let random = || getrandom::u64().map_err(|_| self.failed(CollectionError::UnexpectedReply));
        let id = CommitId { session: CommitSessionId(random()?), seq: random()? };
        let once = Some(Box::new(OnceCommit { id, point: Some(point), collection: Some(part) }));
        let request = TxRequest { commit: true, conflicts, once, ..TxRequest::default() };
        let reply = self.api.commit(None, request).await?;
        if let Reply::Failed(f) = reply {
            return Err(self.failed(CollectionError::Failure(f)));
        }
        let Reply::Transacted(done) = reply else { return Err(unexpected(&reply)) };
        match done.outcome {
            TxOutcome::Committed(_) => match done.edited {
                Some(edited) => Ok(edited.revision),
                // The result was lost with a leader. No error may hide that the keys have moved.
                None => Ok(self.api.collections().revision(self.collection).await.unwrap_or(0)),
            },
            TxOutcome::Conflict(_) | TxOutcome::Denied(Denial::Collection(CollectionDenial::Changed(_))) => {
                Err(self.kept_changing())
            }
            TxOutcome::Denied(Denial::Collection(denial)) => {
                Err(collection_denial(self.collection, &[], denial))
            }
            TxOutcome::Denied(Denial::Failure(f)) => Err(failure(&f, &text(self.collection))),
            TxOutcome::Open | TxOutcome::Failed(_) => Err(self.failed(CollectionError::UnexpectedReply)),
        }
    }

    fn kept_changing(&self) -> ApiError {
        let cause = "other clients kept changing the keys with these prefixes";
        refused(errors::TRANSACTION_CONFLICT, cause, "retry, or stop those clients first")
    }
}
