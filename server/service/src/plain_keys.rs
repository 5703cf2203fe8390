//! Reads a plain key with its TTL. It also has the page limits, the errors and the sweep that scans use.

use crate::Api;
use crate::collections::Stale;
use crate::error::{closed, explain, failure, unexpected};
use auth::{Caller, Permission};
use core::time::Duration;
use errors::Diagnostic;
use messages::cut::ClientSnapshotReply;
use messages::keys::{KeyInfo, KeyPage, KeyQuery};
use messages::scan::Scan;
use messages::stale::{StaleTarget, Staleness};
use messages::sweep::Swept;
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use runtime::budget::{Slot, Work};
use store::{Key, Value};
use tokio::time::Instant;

/// The keys in a page if the caller sets no limit, and the highest limit.
const PAGE_KEYS_DEFAULT: usize = 1000;
const PAGE_KEYS_MAX: usize = 10_000;
/// The size at which a page ends.
pub(crate) const PAGE_BYTES_MAX: usize = 1 << 20;

/// The time that a key has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// It does not expire.
    Never,
    /// It expires after this time. A stale read gives an upper bound.
    Remaining(Duration),
    /// It was not read.
    Unknown,
}

impl Ttl {
    /// The remaining time, if the key is known to expire.
    pub fn remaining_ms(self) -> Option<u64> {
        self.remaining().map(milliseconds)
    }

    pub(crate) fn remaining(self) -> Option<Duration> {
        if let Ttl::Remaining(ttl) = self { Some(ttl) } else { None }
    }
}

/// A TTL or an age for clients. It is rounded up, so that a copy of the key does not expire early.
pub fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
}

/// One version of a plain key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlainEntry {
    /// The value.
    pub value: Value,
    /// The version.
    pub version: u64,
    /// The TTL of that version.
    pub ttl: Ttl,
}

impl PlainEntry {
    fn of(info: KeyInfo) -> Option<PlainEntry> {
        Some(PlainEntry {
            value: info.value?,
            version: info.version,
            ttl: info.ttl.map_or(Ttl::Never, Ttl::Remaining),
        })
    }
}

/// The keys in a page for which a client has set this limit. 0 is the default.
pub(crate) fn page_keys(limit: usize) -> usize {
    if limit == 0 { PAGE_KEYS_DEFAULT } else { limit.min(PAGE_KEYS_MAX) }
}

/// The error for a listing that a partition has failed.
pub(crate) fn listing_failure(f: &Failure, prefix: &str) -> ApiError {
    let Failure::Unavailable { waited } = f else { return failure(f, prefix) };
    let waited = errors::duration_text(*waited);
    let cause = format!("a listing reads every partition, and too few replicas responded within {waited}");
    let message = "no quorum: the plain keys cannot be listed";
    Diagnostic::new(errors::NO_QUORUM, message, cause, errors::UNAVAILABLE_FIX).into()
}

/// The error for a read of a snapshot that has ended.
fn snapshot_lost() -> ApiError {
    let cause =
        "it has expired or was released, or it was lost because a node stopped or writes needed its memory";
    let fix = "start again with a new snapshot, and discard what was read from this one";
    Diagnostic::new(errors::SNAPSHOT_LOST, "the snapshot has ended", cause, fix).into()
}

/// The error for a read of a snapshot whose pins are at a node that does not respond.
fn snapshot_unanswered(waited: Duration) -> ApiError {
    let cause =
        format!("a node that holds a part of it did not respond within {}", errors::duration_text(waited));
    Diagnostic::new(
        errors::NO_QUORUM,
        "the snapshot cannot be read at the moment",
        cause,
        errors::UNAVAILABLE_FIX,
    )
    .into()
}

impl Api {
    /// Reads a plain key with its remaining TTL. Without `staleness` the read is linearizable, and its age is
    /// zero.
    pub async fn read_key(
        &self,
        key: &str,
        staleness: Option<Staleness>,
    ) -> Result<Stale<Option<PlainEntry>>, ApiError> {
        let query = KeyQuery::One(Key::new(key.as_bytes()));
        let Stale { value: mut page, age } =
            self.query_keys(query, staleness).await?.map_err(|f| failure(&f, key))?;
        let value = match page.keys.pop() {
            Some(info) if info.is_locked && staleness.is_none() => self.read_locked(key, &info).await?,
            info => info.and_then(PlainEntry::of),
        };
        Ok(Stale { value, age })
    }

    /// The prefixes under `prefix` that the caller may read, in order. It is an error if there is none.
    pub(crate) fn readable_prefixes(&self, prefix: &str) -> Result<Vec<String>, ApiError> {
        let prefixes = self.handle.caller().readable_prefixes(prefix);
        if prefixes.is_empty() {
            self.handle.caller().authorize(Permission::Read(prefix.as_bytes()))?;
        }
        Ok(prefixes)
    }

    /// Waits for the budget's slot for reading all partitions. If the wait fails while partitions have no
    /// quorum, the error names that as the cause.
    pub(crate) async fn begin_listing(&self, prefix: &str, is_stale: bool) -> Result<Slot, ApiError> {
        let node = self.on_behalf_of(Caller::default());
        self.account().charge_to_plain_keys();
        let began = Instant::now();
        match self.account().enter(Work::Listing, is_stale).await {
            Err(_) if !is_stale && node.node_status().await?.partitions_without_quorum > 0 => {
                Err(listing_failure(&Failure::Unavailable { waited: began.elapsed() }, prefix))
            }
            slot => Ok(slot?),
        }
    }

    /// Reads all partitions with one request to each node. `prefix` is for errors.
    pub(crate) async fn sweep(&self, scan: Scan, prefix: &str) -> Result<Swept, ApiError> {
        let is_of_snapshot = scan.snapshot().is_some();
        let reply = self.handle.request(Request::ScanKeys(Box::new(scan))).await.map_err(closed)?;
        if let Reply::Swept(swept) = reply {
            Ok(*swept)
        } else if let Reply::ClientSnapshot(ClientSnapshotReply::Lost) = reply {
            Err(snapshot_lost())
        } else if let (Reply::Failed(Failure::Unavailable { waited }), true) = (&reply, is_of_snapshot) {
            Err(snapshot_unanswered(*waited))
        } else if let Reply::Failed(f) = reply {
            Err(listing_failure(&f, prefix))
        } else {
            Err(unexpected(&reply))
        }
    }

    /// Reads a key that `query_keys` has found `locked` by a transaction, which may have committed.
    /// `read_value` waits for the outcome but returns no TTL, and `query_keys` reports the TTL of the new
    /// value only after the lock is released. So this alternates between both reads until they fit together.
    async fn read_locked(&self, key: &str, locked: &KeyInfo) -> Result<Option<PlainEntry>, ApiError> {
        let (began, deadline) = (Instant::now(), self.info().settings.core.operation_deadline);
        while began.elapsed() < deadline {
            let Some(entry) = self.read_value(key, None).await?.value else { return Ok(None) };
            // The value is still the one from before the lock, so its TTL is known.
            if entry.version == locked.version {
                return Ok(Some(PlainEntry { ttl: locked.ttl.map_or(Ttl::Never, Ttl::Remaining), ..entry }));
            }
            let again = self.query_keys(KeyQuery::One(locked.key.clone()), None).await?;
            let info = again.map_err(|f| failure(&f, key))?.value.keys.pop();
            // A later version was current at some time since that read, even if it is locked in turn.
            if info.as_ref().is_none_or(|info| !info.is_locked || info.version >= entry.version) {
                return Ok(info.and_then(PlainEntry::of));
            }
            tokio::time::sleep(began.elapsed() / 4).await;
        }
        Err(failure(&Failure::Unavailable { waited: began.elapsed() }, key))
    }

    /// Reads a key without its TTL.
    pub(crate) async fn read_value(
        &self,
        key: &str,
        staleness: Option<Staleness>,
    ) -> Result<Stale<Option<PlainEntry>>, ApiError> {
        let name = Key::new(key.as_bytes());
        let request = match staleness {
            Some(staleness) => Request::ReadStale { target: Box::new(StaleTarget::Key(name)), staleness },
            None => Request::Get { key: name },
        };
        let Stale { value: reply, age } = self.request_with_age(request).await?;
        if let Reply::Value { value, version } = reply {
            Ok(Stale { value: value.map(|value| PlainEntry { value, version, ttl: Ttl::Unknown }), age })
        } else {
            Err(explain(key, &reply))
        }
    }

    /// Reads keys with their TTLs and locks. The inner error is the core's failure, which the caller
    /// explains.
    pub(crate) async fn query_keys(
        &self,
        query: KeyQuery,
        staleness: Option<Staleness>,
    ) -> Result<Result<Stale<KeyPage>, Failure>, ApiError> {
        let request = match staleness {
            Some(staleness) => Request::ReadStale { target: Box::new(StaleTarget::Keys(query)), staleness },
            None => Request::Keys(Box::new(query)),
        };
        let Stale { value: reply, age } = self.request_with_age(request).await?;
        if let Reply::Keys(page) = reply {
            Ok(Ok(Stale { value: page, age }))
        } else if let Reply::Failed(f) = reply {
            Ok(Err(f))
        } else {
            Err(unexpected(&reply))
        }
    }

    /// Submits a read, and returns its reply with its age, which is zero unless the read was stale.
    pub(crate) async fn request_with_age(&self, request: Request) -> Result<Stale<Reply>, ApiError> {
        let reply = self.handle.request(request).await.map_err(closed)?;
        if let Reply::Stale { age, read } = reply {
            Ok(Stale { value: *read, age })
        } else {
            Ok(Stale { value: reply, age: Some(Duration::ZERO) })
        }
    }
}
