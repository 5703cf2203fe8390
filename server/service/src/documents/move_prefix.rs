//! Renames the keys with a prefix in a collection.
//!
//! The gateway reads them, and commits their new names on the condition that both prefixes are as it has read them. The entry has
//! all values, so memory, quotas and history treat it as they do any edit.
//!
//! Invariants:
//! 1. All keys move in one revision, or none does. No key is overwritten.
//! 2. No lock gains or loses a holder or a waiter.
//! 3. The caller needs permission to write both prefixes, and learns nothing about them otherwise.

use crate::Api;
use crate::collections::CollectionError;
use crate::error::{collection_denial, collection_error, failure, unexpected};
use auth::{Permission, Scope};
use core::time::Duration;
use errors::{Diagnostic, key_text, size_text};
use messages::Reply;
use messages::api::{Denial, TxOutcome, TxRequest};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use proto::error::ApiError;
use proto::v1;
use ring::to_u64;
use runtime::budget::{Class, Grant, Work};
use store::collection::{
    CollectionItem, KEYS_MAX, KeyRange, Op, Projection, Put, RangeGuard, RangeQuery, Txn,
};
use store::transaction::once::{CollectionDenial, CollectionPart, Guard};
use store::{CollectionEdit, CommitId, CommitSessionId, Key};
use tokio::time::Instant;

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
}

/// The keys to move, as they were at one revision.
struct Renamed {
    /// The puts of their new names.
    puts: Vec<Op>,
    size_bytes: usize,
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
    /// Gives the keys with the prefix `from` the prefix `to` instead.
    pub async fn move_prefix(
        &self,
        collection: &Key,
        from: &str,
        to: &str,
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
        let (task, began) = (PrefixMove { api: self, collection, from, to }, Instant::now());
        let _slot =
            self.collections().enter(Work::LargeRange, collection).await.map_err(|e| task.failed(e))?;
        let mut conflicts = 0;
        loop {
            match task.attempt(conflicts).await {
                Err(error)
                    if error.diagnostic().code == errors::TRANSACTION_CONFLICT
                        && began.elapsed() < RETRY_TIME_MAX =>
                {
                    conflicts += 1;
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

    fn source(&self) -> KeyRange {
        KeyRange::prefix(self.from.as_bytes())
    }

    fn target(&self) -> KeyRange {
        KeyRange::prefix(self.to.as_bytes())
    }

    async fn attempt(&self, conflicts: u32) -> Result<v1::MovePrefixResponse, ApiError> {
        // A retry keeps other writers out of both prefixes.
        let reserved_prefixes = [self.from, self.to].map(|prefix| Key::new(prefix.as_bytes())).into();
        let request =
            PointRequest { conflicts, reserved_prefixes, ..PointRequest::new(self.collection.clone(), true) };
        let (point, _) = self.api.commit_point(None, request).await?;
        let Renamed { puts, revision, memory: _memory, .. } = self.read_source().await?;
        let moved = to_u64(puts.len());
        if moved == 0 {
            return Ok(v1::MovePrefixResponse { moved, revision });
        }
        self.check_target(revision).await?;
        let guard = |span, keys, revision| Guard::Range(Box::new(RangeGuard { span, keys, revision }));
        // The puts come first, because the check for overlapping writes is slower if they follow a deletion.
        let mut success = puts;
        success.push(Op::Delete { span: self.source(), include_previous: false });
        let part = CollectionPart {
            name: self.collection.clone(),
            guards: vec![guard(self.source(), moved, Some(revision)), guard(self.target(), 0, None)],
            reads: Vec::new(),
            edit: Some(CollectionEdit::Txn(Txn { success, ..Txn::default() })),
        };
        Ok(v1::MovePrefixResponse { moved, revision: self.commit(part, point, conflicts).await? })
    }

    async fn read_source(&self) -> Result<Renamed, ApiError> {
        let memory = self.api.account().grant(Class::Requests);
        let mut renamed = Renamed { puts: Vec::new(), size_bytes: 0, revision: 0, memory };
        let mut range = RangeQuery::of(self.source());
        loop {
            let page =
                self.api.collections().page(self.collection, &range).await.map_err(|e| self.failed(e))?;
            if range.revision == 0 {
                (range.revision, renamed.revision) = (page.revision, page.revision);
            }
            for item in page.items {
                self.rename(item, &mut renamed)?;
            }
            self.check_size(&renamed)?;
            renamed.memory.resize(COPIES * (renamed.size_bytes + size_of::<Op>() * renamed.puts.len()))?;
            let Some(next) = page.next else { return Ok(renamed) };
            range.span.from = next;
        }
    }

    fn rename(&self, item: CollectionItem, renamed: &mut Renamed) -> Result<(), ApiError> {
        let name = item.key.as_bytes().get(self.from.len()..).unwrap_or_default();
        let key = Key::new(&[self.to.as_bytes(), name].concat());
        if let Some(lock) = [&item.key, &key].iter().find_map(|key| item.lease.lock_name(key.as_bytes())) {
            let cause = format!("the key \"{}\" belongs to the lock \"{}\"", text(&item.key), key_text(lock));
            return Err(refused(errors::REQUEST_MALFORMED, cause, "move the prefix when the lock is free"));
        }
        let value_bytes = item.value.as_ref().map_or(0, |value| value.as_bytes().len());
        renamed.size_bytes += PUT_BYTES + key.as_bytes().len() + value_bytes;
        let put = Put { key, value: item.value, lease: Some(item.lease), include_previous: false };
        renamed.puts.push(Op::Put(put));
        Ok(())
    }

    fn check_size(&self, renamed: &Renamed) -> Result<(), ApiError> {
        // The bounds of the guards and of the deletion repeat the prefixes.
        let names_bytes = self.collection.as_bytes().len() + 4 * (self.from.len() + self.to.len());
        let bytes_max =
            self.api.info().settings.core.payload_bytes_max().saturating_sub(COMMIT_BYTES + names_bytes);
        if to_u64(renamed.puts.len()) < KEYS_MAX && renamed.size_bytes <= bytes_max {
            return Ok(());
        }
        let cause = format!(
            "one revision can move fewer than {KEYS_MAX} keys, with {} in all",
            size_text(to_u64(bytes_max))
        );
        Err(refused(errors::CHANGE_TOO_LARGE, cause, "move longer prefixes, one after the other"))
    }

    async fn check_target(&self, revision: u64) -> Result<(), ApiError> {
        let first =
            RangeQuery { revision, limit: 1, projection: Projection::Keys, ..RangeQuery::of(self.target()) };
        let listed =
            self.api.collections().list(self.collection, &first).await.map_err(|e| self.failed(e))?;
        let Some(item) = listed.items.first() else { return Ok(()) };
        let report = Diagnostic::new(
            errors::KEY_EXISTS,
            format!("the prefix \"{}\" has keys; nothing was applied", key_text(self.to)),
            format!("the key \"{}\" exists, and a move overwrites nothing", text(&item.key)),
            "delete those keys, or choose another prefix",
        );
        Err(report.with("key", text(&item.key)).with("version", item.mod_revision).into())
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
