//! One operation on a key of a collection, and what it does to that key.
//!
//! It differs from the operation on a plain key in three ways. A TTL is a lease, the version 0 means that the
//! key is absent, and a string equals the same bytes.

use messages::Reply;
use messages::item_log::{ItemExpiry, ItemWrite, KeyEntry};
use messages::tx::Step;
use store::collection::condition::expected_revision;
use store::{Change, ChangeOutcome, ChangeRefusal, Condition, Key, LeaseId, Record, Value};

/// What an operation requires of its key.
#[derive(Clone, Debug)]
pub(super) enum Requirement {
    /// The revision that has last modified the key, or 0 if it must be missing. The condition that it comes
    /// from selects the refusal.
    Revision(u64, Condition),
    Exists,
    Value(Value),
}

#[derive(Clone, Debug)]
pub(super) enum Action {
    Get,
    /// Without a value, the key keeps its own.
    Put(Option<Value>, ItemExpiry),
    Delete,
    /// A change without a condition, which computes the value from the current one. The key keeps its lease.
    Update(Change),
}

/// An operation on a key of a collection.
#[derive(Clone, Debug)]
pub struct ItemStep {
    pub(super) key: Key,
    pub(super) requirements: Vec<Requirement>,
    pub(super) action: Action,
}

/// A lease counts whole seconds, and must not end early.
pub(super) fn expiry_after(ttl_ms: u64) -> ItemExpiry {
    ItemExpiry::AfterSeconds(u32::try_from(ttl_ms.div_ceil(1000)).unwrap_or(u32::MAX).max(1))
}

/// The record of a key that was read without its value has only a version.
fn exists(record: &Record) -> bool {
    record.version > 0 || record.value.is_some()
}

fn is_same_value(a: &Value, b: &Value) -> bool {
    fn raw(value: &Value) -> Option<&[u8]> {
        value.as_str().map(str::as_bytes).or_else(|| value.as_binary())
    }
    a == b || (raw(a).is_some() && raw(a) == raw(b))
}

impl Requirement {
    fn refusal(&self, record: &Record) -> Option<ChangeRefusal> {
        match self {
            Requirement::Revision(0, _) if !exists(record) => None,
            _ if !exists(record) => Some(ChangeRefusal::NotFound),
            Requirement::Revision(_, Condition::Absent) => Some(ChangeRefusal::Exists),
            // The transaction's own write has the version 0 too, which no condition can name.
            Requirement::Revision(revision, _) => {
                (*revision == 0 || *revision != record.version).then_some(ChangeRefusal::VersionDiffers)
            }
            Requirement::Exists => None,
            Requirement::Value(old) => {
                let is_same = record.value.as_ref().is_some_and(|now| is_same_value(now, old));
                (!is_same).then_some(ChangeRefusal::ValueDiffers)
            }
        }
    }
}

/// Splits a change into its condition, what else it requires, and what it does. `expiry` applies to a put
/// that has no TTL of its own.
fn split(change: Change, expiry: ItemExpiry) -> (Condition, Option<Requirement>, Action) {
    match change {
        Change::KeepingTtl(change) => split(change.to_change(), ItemExpiry::Keep),
        Change::Put { value, condition } => (condition, None, Action::Put(Some(value), expiry)),
        Change::PutFor { value, condition, ttl_ms } => {
            (condition, None, Action::Put(Some(value), expiry_after(ttl_ms)))
        }
        Change::SetTtl { ttl_ms, condition } => {
            let expiry = ttl_ms.map_or(ItemExpiry::Lease(LeaseId::NONE), expiry_after);
            (condition, Some(Requirement::Exists), Action::Put(None, expiry))
        }
        Change::TestAndSet { old, new } => {
            (Condition::Always, Some(Requirement::Value(old)), Action::Put(Some(new), ItemExpiry::Keep))
        }
        Change::Delete { condition } => (condition, None, Action::Delete),
        Change::Patch { patch, condition } => {
            (condition, None, Action::Update(Change::Patch { patch, condition: Condition::Always }))
        }
        // No TTL is lost here: the API turns no addition with a TTL into a step.
        Change::AddOnNumber { by } | Change::AddOnNumberFor { by, .. } | Change::Increment { by, .. } => {
            (Condition::Always, None, Action::Update(Change::AddOnNumber { by }))
        }
        Change::AddDelOnList { .. } => (Condition::Always, None, Action::Update(change)),
    }
}

impl ItemStep {
    /// The operation that `step` is on a plain key. A put without a TTL attaches its key to `lease`.
    pub fn new(step: Step, lease: LeaseId) -> ItemStep {
        let Step { key, change } = step;
        let Some(change) = change else {
            return ItemStep { key, requirements: Vec::new(), action: Action::Get };
        };
        let (condition, further, action) = split(change, ItemExpiry::Lease(lease));
        let revision =
            expected_revision(condition).map(|revision| Requirement::Revision(revision, condition));
        ItemStep { key, requirements: revision.into_iter().chain(further).collect(), action }
    }

    pub(super) fn is_get(&self) -> bool {
        matches!(self.action, Action::Get)
    }

    /// Whether its effect and its result are the same for every state of its key.
    pub(super) fn is_blind(&self) -> bool {
        self.requirements.is_empty() && matches!(self.action, Action::Put(Some(_), _))
    }

    /// The reply if a key in this state does not meet its requirements.
    pub(super) fn refusal(&self, record: &Record) -> Option<Reply> {
        let refusal = self.requirements.iter().find_map(|requirement| requirement.refusal(record))?;
        Some(Reply::Refused { refusal, version: record.version, value: record.value.clone() })
    }

    /// The bytes that it scans in a key with this value.
    pub(super) fn edited_bytes(&self, record: &Record) -> usize {
        if let Action::Update(change) = &self.action { change.edited_bytes(record.value.as_ref()) } else { 0 }
    }

    /// Applies it to a key's entry. `record` is the key as the transaction sees it. The error is the reply to
    /// an operation that fails its transaction.
    pub(super) fn apply(
        &self,
        entry: &mut KeyEntry,
        record: Record,
        value_bytes_max: usize,
    ) -> Result<Reply, Box<Reply>> {
        if let Some(refused) = self.refusal(&record) {
            return Err(Box::new(refused));
        }
        let version = record.version;
        let (value, expiry, result) = match &self.action {
            Action::Get => return Ok(Reply::Value { value: record.value, version }),
            // Deleting a missing key is reported, but does not fail the transaction.
            Action::Delete if record.value.is_none() => {
                return Ok(Reply::Refused { refusal: ChangeRefusal::NotFound, version, value: None });
            }
            Action::Delete => (None, ItemExpiry::Keep, None),
            Action::Put(value, expiry) => (value.clone().or(record.value), *expiry, None),
            Action::Update(change) => {
                // The safe form of an addition refuses a sum that is not finite.
                let value = match change.clone().into_safe_update().apply(&record, value_bytes_max) {
                    ChangeOutcome::Write(value) => value,
                    ChangeOutcome::Unchanged => record.value.clone(),
                    ChangeOutcome::Refused(refusal) => {
                        return Err(Box::new(Reply::Refused { refusal, version, value: record.value }));
                    }
                };
                let sum = if change.returns_value() { value.clone() } else { None };
                if value == record.value {
                    return Ok(Reply::Changed { version, value: sum });
                }
                (value, ItemExpiry::Keep, sum)
            }
        };
        // `Keep` refers to the transaction's earlier write of the key, if there is one.
        let expiry = match (expiry, &entry.write) {
            (ItemExpiry::Keep, Some(ItemWrite::Put(_, earlier))) => *earlier,
            // The deletion has taken the key's lease away.
            (ItemExpiry::Keep, Some(ItemWrite::Delete)) => ItemExpiry::Lease(LeaseId::NONE),
            (ItemExpiry::Keep, None) | (ItemExpiry::Lease(_) | ItemExpiry::AfterSeconds(_), _) => expiry,
        };
        entry.write = Some(value.map_or(ItemWrite::Delete, |value| ItemWrite::Put(value, expiry)));
        // The write has no version until it is committed.
        Ok(Reply::Changed { version: 0, value: result })
    }
}
