//! Admits growth of the registry, at the gateway. The registry's leader cannot tell a registration from a
//! change of health, so its quota is enforced here too. The registry holds *registrations* of instances and
//! *reports* on the states of checks, and each kind has its own limit of memory.
//!
//! Invariants:
//! 1. A deletion or a change of health is never refused.
//! 2. A user that may write only some services takes no more space than it leaves free.

use super::Catalog;
use crate::collections::{Admission, Admitted, CollectionError, Collections};
use auth::{Caller, Permission, Scope};
use errors::Diagnostic;
use formats::discovery::COLLECTION;
use formats::discovery::records::REGISTRY;
use formats::discovery::registry::{REPORTS_BYTES_MAX, Registry};
use formats::discovery::table::record_bytes;
use formats::discovery::usage::Usage;
use messages::collections::{Query, QueryData};
use runtime::handle::HandleError;
use std::sync::Arc;
use store::collection::{Op, Put, Txn};
use store::{CollectionEdit, Key};

/// What a lease without a key counts.
const EMPTY_LEASE_BYTES: u64 = 256;

/// Checks that a registration fits, if the registry's memory has `free_bytes` left. Its own size is not
/// counted. `node` has the node's permissions.
pub async fn admit_registration(
    node: &Collections,
    caller: &Caller,
    registry: &Registry,
    free_bytes: usize,
) -> Result<(), CollectionError> {
    let room = Room::read(node, free_bytes).await?;
    room.admit(caller, &registry.instance_usage, 0)
}

impl Admission for Catalog {
    fn admit<'a>(
        self: Arc<Self>,
        node: &'a Collections,
        caller: &'a Caller,
        edit: &'a CollectionEdit,
    ) -> Admitted<'a> {
        Box::pin(async move { admit_edit(node, caller, &self, edit).await })
    }
}

/// Checks a client's own edit of the registry, against the limit for reports.
async fn admit_edit(
    node: &Collections,
    caller: &Caller,
    catalog: &Arc<Catalog>,
    edit: &CollectionEdit,
) -> Result<(), CollectionError> {
    let registry = catalog.sync_registry().await.map_err(|error| refused(error.diagnostic().clone()))?;
    let added_bytes = edit.txn().map(|txn| growth_bytes(&registry, txn));
    // It only deletes, or changes health (invariant 1).
    if added_bytes == Some(0) {
        return Ok(());
    }
    let usage = &registry.report_usage;
    // A user that may write the whole registry is limited only by the quota.
    if caller.may(Permission::WriteIn(&Key::new(REGISTRY.as_bytes()), Scope::All)) {
        return Room::read(node, usize::MAX).await?.check(0);
    }
    let room = Room::read(node, REPORTS_BYTES_MAX.saturating_sub(usage.total_bytes)).await?;
    // An edit without a transaction grants a lease. Leases have no owner, so those without keys count
    // together as one more user.
    added_bytes.map_or_else(|| room.check(room.empty_lease_bytes), |bytes| room.admit(caller, usage, bytes))
}

fn growth_bytes(registry: &Registry, txn: &Txn) -> usize {
    let bytes = |op: &Op| match op {
        Op::Put(Put { key, value: Some(value), .. }) if registry.grows_with(key, value) => {
            record_bytes(key, value)
        }
        Op::Update(update) => {
            update.key.as_bytes().len() + update.change.value_bytes() + update.change.amplification_bytes()
        }
        Op::Txn(nested) => growth_bytes(registry, nested),
        Op::Put(_) | Op::Delete { .. } | Op::Range(_) => 0,
    };
    txn.success.iter().chain(&txn.failure).map(bytes).sum()
}

/// What is left of the memory for registrations or reports, and of the quota.
struct Room {
    memory_bytes: usize,
    quota_bytes: usize,
    empty_lease_bytes: usize,
}

impl Room {
    async fn read(node: &Collections, memory_bytes: usize) -> Result<Room, CollectionError> {
        let queried = node.query(&Key::new(REGISTRY.as_bytes()), Query::Summary).await;
        let sizes = match queried.map(|result| result.data) {
            Ok(QueryData::Summary(summary)) => [
                summary.quota.bytes.unwrap_or(u64::MAX).saturating_sub(summary.data_bytes),
                EMPTY_LEASE_BYTES.saturating_mul(summary.leases.saturating_sub(summary.keys)),
            ],
            Ok(_) => return Err(CollectionError::UnexpectedReply),
            Err(error) => return Err(error),
        };
        let [quota_bytes, empty_lease_bytes] = sizes.map(|bytes| bytes.try_into().unwrap_or(usize::MAX));
        Ok(Room { memory_bytes, quota_bytes, empty_lease_bytes })
    }

    fn admit(&self, caller: &Caller, usage: &Usage, added_bytes: usize) -> Result<(), CollectionError> {
        let services = Key::new(COLLECTION.as_bytes());
        if caller.may(Permission::WriteIn(&services, Scope::All)) {
            return self.check(added_bytes);
        }
        // Invariant 2 needs `own + added < free - added`. Most of the time that holds even for the total of
        // all users, and the caller's services need not be added up.
        let check = |own_bytes| self.check(own_bytes + 2 * added_bytes);
        check(usage.total_bytes).or_else(|_| check(usage.bytes_under(&caller.charged_prefixes(&services))))
    }

    /// Checks that more than `bytes` are left.
    fn check(&self, bytes: usize) -> Result<(), CollectionError> {
        let (code, limit) = if bytes >= self.quota_bytes {
            (errors::QUOTA_EXCEEDED, "the collection kvnode/registry has a quota")
        } else if bytes >= self.memory_bytes {
            (
                errors::MEMORY_FULL,
                "registrations may take an eighth of --max-memory up to 256 MiB, reports 16 MiB",
            )
        } else {
            return Ok(());
        };
        let cause = format!("{limit}, and a user of some services may take as much as it leaves free");
        let fix = "deregister instances ('kvnode services --all' lists them), or raise that limit";
        Err(refused(Diagnostic::new(code, "the registry is full; nothing was applied", cause, fix)))
    }
}

fn refused(report: Diagnostic) -> CollectionError {
    HandleError::over_budget(report).into()
}
