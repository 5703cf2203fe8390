//! Checks what a tenant and its operator have observed. A *reset* is a restore or a deletion of the
//! collection.
//!
//! Checks:
//! 1. A read has all keys of one restore or none, and no key from before the last reset.
//! 2. An acknowledged restore or write stays until something removes it, and a refused one never appears.
//! 3. No watch continues across a reset.
//! 4. Revisions never decrease in real time.
//! 5. Once the collection is seen at its quota, no write is applied until something may have made room.

use crate::collections::{self, CollectionHistory};
use core::time::Duration;
use messages::api::backup::{BackupError, BackupReply};
use messages::collections::{QueryData, QueryResult};
use messages::{Failure, Reply};
use ring::Time;
use std::collections::BTreeMap;
use store::collection::CollectionItem;
use store::{Key, StoreError};

/// The number of keys in each restore. Their names start with `r`.
pub(super) const RESTORED_KEYS: u64 = 6;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Put(Key),
    /// Deletes the keys that were put.
    DeleteWritten,
    Read,
    Watch {
        after: u64,
    },
    Summary,
    SetQuota,
    RemoveQuota,
    BeginRestore,
    Load,
    /// The last step of a restore.
    Restore {
        generation: u64,
    },
    Delete,
}

impl Call {
    fn is_reset(&self) -> bool {
        matches!(self, Call::Restore { .. } | Call::Delete)
    }

    fn removes_written_keys(&self) -> bool {
        self.is_reset() || *self == Call::DeleteWritten
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Observed {
    /// With the resulting revision.
    Applied(u64),
    NotApplied,
    QuotaExceeded,
    Unknown,
    Keys(u64, Vec<CollectionItem>),
    Changes {
        up_to: u64,
    },
    Compacted,
    Summary {
        is_at_quota: bool,
    },
}

impl Observed {
    pub(super) fn of(reply: Option<Reply>) -> Observed {
        match reply {
            Some(Reply::Edited(edited)) => {
                edited.map_or(Observed::NotApplied, |e| Observed::Applied(e.revision))
            }
            Some(Reply::Queried(result)) => Observed::of_query(*result),
            Some(Reply::Backup(result)) => match *result {
                Ok(BackupReply::Revision(revision)) => Observed::Applied(revision),
                Ok(_) | Err(BackupError::Failed(Failure::Unknown { .. })) => Observed::Unknown,
                Err(_) => Observed::NotApplied,
            },
            Some(Reply::Failed(Failure::QuotaExceeded)) => Observed::QuotaExceeded,
            Some(Reply::Failed(failure)) if !matches!(failure, Failure::Unknown { .. }) => {
                Observed::NotApplied
            }
            _ => Observed::Unknown,
        }
    }

    fn of_query(result: Result<QueryResult, StoreError>) -> Observed {
        match result.map(|result| result.data) {
            Ok(QueryData::Page(page)) => Observed::Keys(page.revision, page.items),
            Ok(QueryData::Changes { up_to, .. }) => Observed::Changes { up_to },
            Ok(QueryData::Summary(summary)) => Observed::Summary { is_at_quota: summary.is_at_quota() },
            Err(StoreError::Compacted(_)) => Observed::Compacted,
            Ok(_) | Err(_) => Observed::NotApplied,
        }
    }
}

#[derive(Debug)]
struct Record {
    call: Call,
    observed: Observed,
    invoked: u64,
    completed: u64,
}

impl Record {
    fn revision(&self) -> Option<u64> {
        if let Observed::Applied(revision) = self.observed { Some(revision) } else { None }
    }

    /// Whether it may have taken effect before the moment `until`.
    fn may_precede(&self, until: u64) -> bool {
        self.invoked < until && matches!(self.observed, Observed::Applied(_) | Observed::Unknown)
    }
}

#[derive(Debug, Default)]
pub(super) struct TenantHistory {
    records: Vec<Record>,
    revisions: CollectionHistory,
}

impl TenantHistory {
    pub(super) fn record(
        &mut self,
        call: Call,
        observed: Observed,
        invoked: u64,
        (completed, at): (u64, Time),
    ) {
        let is_of_collection = call.removes_written_keys() || matches!(call, Call::Put(_) | Call::Read);
        if let (Observed::Applied(revision) | Observed::Keys(revision, _), true) =
            (&observed, is_of_collection)
        {
            self.revisions.note_revision(invoked, completed, *revision, at);
        }
        self.records.push(Record { call, observed, invoked, completed });
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for record in &self.records {
            match (&record.call, &record.observed) {
                (_, Observed::Keys(revision, items)) => {
                    self.check_restored(record, *revision, items)?;
                    self.check_written(record, *revision, items)?;
                }
                (Call::Watch { after }, Observed::Changes { up_to }) => {
                    if let Some(reset) = self.resets().find(|reset| after < reset && reset <= up_to) {
                        return Err(format!(
                            "a watch went from {after} to {up_to}, across the reset at {reset}"
                        ));
                    }
                }
                (_, Observed::Summary { is_at_quota: true }) => self.check_quota(record)?,
                _ => {}
            }
        }
        collections::check(&self.revisions, 0, Duration::ZERO)
    }

    fn resets(&self) -> impl Iterator<Item = u64> {
        self.records.iter().filter(|r| r.call.is_reset()).filter_map(Record::revision)
    }

    /// Whether what was written at `written` may have been removed for a read at `revision`.
    fn may_be_removed(&self, written: u64, read: &Record, revision: u64, removes: fn(&Call) -> bool) -> bool {
        let mut removals = self.records.iter().filter(|r| removes(&r.call) && r.may_precede(read.completed));
        removals.any(|r| r.revision().is_none_or(|at| written < at && at <= revision))
    }

    fn check_restored(&self, read: &Record, revision: u64, items: &[CollectionItem]) -> Result<(), String> {
        let restored: Vec<_> = items.iter().filter(|item| item.key.as_bytes().starts_with(b"r")).collect();
        let of_generation =
            |generation| restored.iter().filter(|item| item.value == Some(super::int(generation))).count();
        let mut is_explained = restored.is_empty();
        for record in &self.records {
            let Call::Restore { generation } = record.call else { continue };
            let is_seen = ring::to_u64(of_generation(generation)) == RESTORED_KEYS;
            is_explained |= is_seen && record.may_precede(read.completed);
            let is_due =
                |at: &u64| *at <= revision && !self.may_be_removed(*at, read, revision, Call::is_reset);
            if let Some(at) = record.revision().filter(is_due).filter(|_| !is_seen) {
                return Err(format!("the restore at {at} is not whole at {revision}: {items:?}"));
            }
        }
        // Restored keys have the revision just below that of their restore.
        let reset = self.resets().filter(|reset| *reset <= revision).max().unwrap_or(0);
        let first_mod_revision =
            restored.first().map_or(0, |item| item.mod_revision).max(reset.saturating_sub(1));
        if !is_explained || items.iter().any(|item| item.mod_revision < first_mod_revision) {
            return Err(format!(
                "revision {revision} is not whole, or has keys from before a reset: {items:?}"
            ));
        }
        Ok(())
    }

    fn check_written(&self, read: &Record, revision: u64, items: &[CollectionItem]) -> Result<(), String> {
        for record in &self.records {
            let Call::Put(key) = &record.call else { continue };
            let is_seen = items.iter().any(|item| item.key == *key);
            let is_due =
                |at| at <= revision && !self.may_be_removed(at, read, revision, Call::removes_written_keys);
            if is_seen && !record.may_precede(read.completed) {
                return Err(format!("{key:?} was refused, but exists at {revision}"));
            } else if !is_seen && record.revision().is_some_and(is_due) {
                return Err(format!("{key:?} was acknowledged, but is missing at {revision}"));
            }
        }
        Ok(())
    }

    fn check_quota(&self, summary: &Record) -> Result<(), String> {
        let makes_room = |r: &&Record| {
            (r.call.removes_written_keys() || r.call == Call::RemoveQuota)
                && (r.observed == Observed::Unknown
                    || r.revision().is_some() && r.completed > summary.invoked)
        };
        let room_from = self.records.iter().filter(makes_room).map(|r| r.invoked).min().unwrap_or(u64::MAX);
        let is_beyond = |r: &&Record| {
            matches!(r.call, Call::Put(_))
                && r.revision().is_some()
                && summary.completed < r.invoked
                && r.completed < room_from
        };
        self.records
            .iter()
            .find(is_beyond)
            .map_or(Ok(()), |put| Err(format!("applied beyond the quota: {put:?}")))
    }

    /// How often the cases of interest occurred.
    pub(super) fn events(&self) -> BTreeMap<&'static str, u64> {
        let mut events = BTreeMap::new();
        for record in &self.records {
            let name = match (&record.call, &record.observed) {
                (Call::Restore { .. }, Observed::Applied(_)) => "restored",
                (Call::Delete, Observed::Applied(_)) => "deleted",
                (_, Observed::QuotaExceeded) => "refused at the quota",
                (_, Observed::Compacted) => "watcher listed again",
                _ => continue,
            };
            *events.entry(name).or_default() += 1;
        }
        events
    }
}
