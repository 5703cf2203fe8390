//! Computes the *updates* in a collection's transaction: writes such as an increment or a patch, whose new
//! value depends on the key's current one.
//!
//! `txn` calls `Collection::plan_update` for each update while it checks the transaction, and writes the
//! planned values afterwards. The changes are those that `crate::change` defines for plain keys.
//!
//! Invariants:
//! 1. All new values of a transaction are computed before it writes anything, so a refusal changes nothing.
//! 2. The limit on that work depends only on the log entry and on the keys that it names, so all replicas
//!    refuse alike.

use super::{Collection, StoreError, VersionRef};
use crate::change::{Change, ChangeOutcome};
use crate::key::Key;
use crate::patch::{Patch, WORK_BYTES_MAX};
use crate::record::{Index, Record};
use crate::value::{Value, ValueRef};
use serde::{Deserialize, Serialize};

/// Changes a key as a plain key is changed. The key keeps its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// The key.
    pub key: Key,
    /// The change.
    pub change: Change,
    /// The transaction is refused if the new value would be larger than this. The gateway lowers it to its
    /// configured limit before the update is logged.
    pub value_bytes_max: u64,
}

impl Update {
    /// An update within the gateway's limit on values.
    pub fn new(key: Key, change: Change) -> Update {
        Update { key, change, value_bytes_max: u64::MAX }
    }

    /// An estimate of the bytes that the update processes. The sum for a transaction is limited to
    /// `WORK_BYTES_MAX`. The formula must never change, because a replayed log entry has to be refused or
    /// applied as it was the first time.
    pub(super) fn counted_bytes(&self, current: Option<&Value>) -> usize {
        let current_bytes = current.map_or(0, |value| value.as_bytes().len());
        let Change::Patch { patch, .. } = &self.change else {
            return self.change.edited_bytes(current).max(current_bytes);
        };
        // A patch may pass over the document once for each of its levels or operations.
        let passes = match patch {
            Patch::Merge(value) => value.shape().depth,
            Patch::Operations(list) => list.items().map_or(0, Iterator::count),
        };
        let document_bytes_max = current_bytes + self.change.value_bytes() + patch.amplification_bytes();
        document_bytes_max.saturating_mul(passes.max(1))
    }
}

/// What an update will do.
#[derive(Debug)]
pub(super) struct PlannedUpdate {
    /// The key's value afterwards.
    pub(super) value: Option<Value>,
    /// The key's revision, if the update leaves it as it is.
    pub(super) unchanged_since: Option<Index>,
}

/// The updates of one transaction that have been computed so far.
#[derive(Debug, Default)]
pub(super) struct PlannedUpdates {
    pub(super) all: Vec<PlannedUpdate>,
    counted_bytes: usize,
}

impl Collection {
    /// The current value of a key.
    pub fn value(&self, key: &Key) -> Option<ValueRef<'_>> {
        self.histories.get(key)?.last().value
    }

    /// The current version of a key, unless it is deleted.
    pub(crate) fn live_version(&self, key: &Key) -> Option<VersionRef<'_>> {
        self.histories.get(key)?.live()
    }

    /// Computes an update without writing it, and adds it to `planned`. `position` gives its place among the
    /// updates of its transaction, for the error.
    pub(super) fn plan_update<'a>(
        &self,
        update: &Update,
        planned: &'a mut PlannedUpdates,
        position: impl FnOnce() -> usize,
    ) -> Result<&'a PlannedUpdate, StoreError> {
        let record = match self.live_version(&update.key) {
            Some(live) => Record { version: live.mod_revision, value: live.value.map(ValueRef::to_value) },
            None => Record::default(),
        };
        planned.counted_bytes =
            planned.counted_bytes.saturating_add(update.counted_bytes(record.value.as_ref()));
        // The first update is exempt, so that any change that works on a plain key also works in a
        // collection.
        if planned.counted_bytes > WORK_BYTES_MAX && !planned.all.is_empty() {
            return Err(StoreError::TooMuchUpdated);
        }
        let value_bytes_max = usize::try_from(update.value_bytes_max).unwrap_or(usize::MAX);
        let value = match update.change.apply(&record, value_bytes_max) {
            ChangeOutcome::Write(value) => value,
            ChangeOutcome::Unchanged => record.value.clone(),
            ChangeOutcome::Refused(refusal) => {
                return Err(StoreError::Refused { update: position(), refusal, version: record.version });
            }
        };
        let unchanged_since = if value == record.value { Some(record.version) } else { None };
        Ok(planned.all.push_mut(PlannedUpdate { value, unchanged_since }))
    }
}
