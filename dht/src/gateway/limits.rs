//! Validates a client's request at the gateway, before any message is sent.
//!
//! The `check*` and `*_too_long` functions return the failure for the client. For those that return an
//! `Option`, `None` means that the request is accepted, and a `?` accepts it early because there is nothing
//! more to check.

use crate::config::Config;
use crate::context::Context;
use filter::terms::TERM_BYTES_MAX;
use messages::api::Failure;
use messages::collections::Query;
use messages::compat::{Capability, Level, LevelMin};
use messages::keys::KeyQuery;
use messages::previous_scans::{FindQuery, can_sweep, has_previous_form};
use messages::scan::{Scan, ScanSpace};
use ring::PartitionId;
use store::backup::BackupEntry;
use store::collection::{KeyRange, Op, RangeEnd, Txn};
use store::{Change, CollectionEdit, Key, REMOVED_ITEMS_MAX, Value};

/// Prepares the *updates* of a collection's transaction, which compute a key's new value from its current
/// one. Each gets this node's limit on the size of a value, and the form that refuses a sum which is not
/// finite.
pub(crate) fn adapt_txn(ctx: &Context, txn: &mut Txn) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Update(update) => {
                // The limit travels in the entry, because replicas with different settings must agree.
                update.value_bytes_max = update.value_bytes_max.min(ring::to_u64(ctx.config.value_bytes_max));
                // `into_safe_update` also concerns TTLs, but an update keeps its key's lease anyway.
                if matches!(update.change, Change::AddOnNumber { .. }) {
                    update.change = update.change.clone().into_safe_update();
                }
            }
            Op::Txn(nested) => adapt_txn(ctx, nested),
            Op::Range(_) | Op::Put(_) | Op::Delete { .. } => {}
        }
    }
}

/// The one partition that a scan reads, or `None` if it takes a sweep. The error is the reason to reject it.
pub(crate) fn check_scan(ctx: &Context, scan: &Scan) -> Result<Option<PartitionId>, Failure> {
    let names = if let ScanSpace::Named(keys) = &scan.space { keys.as_slice() } else { &[] };
    // The keys, the collection's name and the ends of the span and of the order's ranks must fit the limit on
    // keys.
    let bounds = [Some(scan.span.from.clone()), scan.span.end()].into_iter().flatten();
    let ranks =
        scan.order.iter().flat_map(|order| [Some(order.ranks.from.clone()), order.ranks.end()]).flatten();
    // A rank is a term followed by a key, so it may exceed the limit on keys by the longest term.
    let bounds =
        bounds.chain(ranks.map(|rank| Key::new(rank.as_bytes().get(TERM_BYTES_MAX..).unwrap_or_default())));
    let mut failures = (names.iter().chain(scan.collection()).map(|name| check(&ctx.config, name, None)))
        .chain(bounds.map(|bound| start_too_long(&ctx.config, &bound)));
    if let Some(failure) = failures.find_map(core::convert::identity) {
        return Err(failure);
    }
    let partition = match &scan.space {
        ScanSpace::Partition(partition) => Some(known_partition(ctx, *partition)?),
        ScanSpace::Collection { name, .. } => Some(ctx.partition(name)),
        ScanSpace::Plain | ScanSpace::Named(_) | ScanSpace::Collections => None,
    };
    // Only a scan for a transaction or a watch has a role.
    if scan.role.is_some() && !ctx.ring_has(Capability::ListingTransactions) {
        return Err(Failure::UpgradeNotFinished);
    }
    // Until the upgrade is finished, the scan must have a form that release 0.9 understands: its `FindQuery`
    // for one partition, or else its sweep.
    let is_understood = ctx.ring_has(Capability::Scan)
        || (has_previous_form(scan)
            && if partition.is_some() { FindQuery::of(scan).is_some() } else { can_sweep(scan) });
    if is_understood { Ok(partition) } else { Err(Failure::UpgradeNotFinished) }
}

/// The reason to reject a query of a collection, if there is one.
pub(crate) fn check_query(ctx: &Context, collection: &Key, query: &Query) -> Option<Failure> {
    if matches!(query, Query::Revisions(..)) && !ctx.ring_has(Capability::Scan) {
        return Some(Failure::UpgradeNotFinished);
    }
    check(&ctx.config, collection, None)
}

/// Fails if the ring has no such partition. The caller then took the number of partitions from a ring that
/// this node has left.
fn known_partition(ctx: &Context, partition: PartitionId) -> Result<PartitionId, Failure> {
    if ctx.partitions.contains(partition) {
        Ok(partition)
    } else {
        Err(Failure::NotReady { phase: ctx.phase })
    }
}

/// The reason to reject an action of this size, whose entry could not be replicated.
pub(crate) fn check_action_size(size_bytes: usize, limit_bytes: usize) -> Option<Failure> {
    (size_bytes > limit_bytes).then_some(Failure::ValueTooLong { size_bytes, limit_bytes })
}

/// The reason to reject a request on this collection, if there is one. Without an `edit`, only the name is
/// checked.
pub(crate) fn check_edit(
    config: &Config,
    collection: &Key,
    edit: Option<&CollectionEdit>,
) -> Option<Failure> {
    if let Some(failure) = check(config, collection, None) {
        return Some(failure);
    }
    let edit = edit?;
    if let Some(failure) = edit.txn().and_then(|txn| check_ops(config, txn)) {
        return Some(failure);
    }
    let size_bytes = collection.as_bytes().len() + edit.wire_bytes();
    if let Some(failure) = check_action_size(size_bytes, config.payload_bytes_max()) {
        return Some(failure);
    }
    // A key has at most one version in each revision.
    if edit.txn().is_some_and(|txn| !txn.has_disjoint_writes()) {
        return Some(Failure::KeyTwice);
    }
    None
}

/// The reason not to restore this entry, if there is one.
pub(crate) fn check_backup_entry(config: &Config, entry: &BackupEntry) -> Option<Failure> {
    let (key, value) = match entry {
        BackupEntry::Lease { collection, .. }
        | BackupEntry::Quota { collection, .. }
        | BackupEntry::KeyQuota { collection, .. } => (collection, None),
        BackupEntry::Key { key, value, .. } => (key, Some(value)),
        BackupEntry::Item { item, .. } => (&item.key, item.value.as_ref()),
    };
    if let Some(failure) = check(config, entry.routing_key(), None) {
        return Some(failure);
    }
    // The ring's own collection holds its users, so an entry for it could add one.
    if entry.routing_key().is_ring_collection() {
        return Some(Failure::KeyReserved);
    }
    key_too_long(config, key).or_else(|| value_too_long(config, value?.as_bytes().len()))
}

/// The reason to reject a key or a value that either branch of a transaction writes, if there is one.
fn check_ops(config: &Config, txn: &Txn) -> Option<Failure> {
    txn.success.iter().chain(&txn.failure).find_map(|op| match op {
        Op::Put(p) => key_too_long(config, &p.key)
            .or_else(|| value_too_long(config, p.value.as_ref().map_or(0, |v| v.as_bytes().len()))),
        Op::Update(update) => check(config, &update.key, Some(&update.change)),
        Op::Txn(t) => check_ops(config, t),
        Op::Range(_) | Op::Delete { .. } => None,
    })
}

/// The reason to reject a key for its length, if there is one.
pub(crate) fn key_too_long(config: &Config, key: &Key) -> Option<Failure> {
    let (size_bytes, limit_bytes) = (key.as_bytes().len(), config.key_bytes_max);
    (size_bytes > limit_bytes).then_some(Failure::KeyTooLong { size_bytes, limit_bytes })
}

/// The reason to reject the bounds of a range for their length, if there is one.
pub(crate) fn range_too_long(config: &Config, span: &KeyRange) -> Option<Failure> {
    let end = if let RangeEnd::Before(end) = &span.until { Some(end) } else { None };
    start_too_long(config, &span.from).or_else(|| start_too_long(config, end?))
}

/// The reason to reject a bound for its length. The bound just after a key is that key and a zero byte, which
/// is not counted.
fn start_too_long(config: &Config, from: &Key) -> Option<Failure> {
    let from = from.as_bytes();
    key_too_long(config, &Key::new(from.strip_suffix(b"\0").unwrap_or(from)))
}

fn value_too_long(config: &Config, size_bytes: usize) -> Option<Failure> {
    let limit_bytes = config.value_bytes_max;
    (size_bytes > limit_bytes).then_some(Failure::ValueTooLong { size_bytes, limit_bytes })
}

/// The reason to reject a change that not every node of a ring at this feature level can apply.
pub(crate) fn check_feature_level(level: Level, change: &impl LevelMin) -> Option<Failure> {
    (!level.allows(change)).then_some(Failure::UpgradeNotFinished)
}

/// The partition of a query of plain keys, or the reason to reject it.
pub(crate) fn check_key_query(ctx: &Context, query: &KeyQuery) -> Result<PartitionId, Failure> {
    // A page names its partition. The other kind of query reads one key, which `prefix` then returns.
    let (partition, after) = query.page_start().unwrap_or_else(|| (ctx.partition(query.prefix()), None));
    if let Some(failure) = check(&ctx.config, query.prefix(), None) {
        return Err(failure);
    }
    if let Some(failure) = after.and_then(|after| key_too_long(&ctx.config, after)) {
        return Err(failure);
    }
    known_partition(ctx, partition)
}

/// The reason to reject a client's operation on this key, if there is one. Without a `change`, only the key
/// is checked.
pub(crate) fn check(config: &Config, key: &Key, change: Option<&Change>) -> Option<Failure> {
    if key.is_reserved() {
        return Some(Failure::KeyReserved);
    }
    if let Some(failure) = key_too_long(config, key) {
        return Some(failure);
    }
    let change = change?;
    let len = |v: &Value| v.as_bytes().len();
    let size_bytes = match change {
        Change::KeepingTtl(change) => return check(config, key, Some(&change.to_change())),
        Change::Delete { .. } | Change::SetTtl { .. } => 0,
        Change::Put { value, .. } | Change::PutFor { value, .. } => len(value),
        Change::TestAndSet { old, new } => len(old).max(len(new)),
        Change::AddOnNumber { by } | Change::AddOnNumberFor { by, .. } | Change::Increment { by, .. } => {
            len(by)
        }
        Change::Patch { patch, .. } => len(patch.value()),
        Change::AddDelOnList { add, remove } => len(add).max(len(remove)),
    };
    if let Some(failure) = value_too_long(config, size_bytes) {
        return Some(failure);
    }
    // A change can carry two values, which must fit into one message together.
    let action_bytes = key.as_bytes().len() + change.value_bytes();
    if let Some(failure) = check_action_size(action_bytes, config.payload_bytes_max()) {
        return Some(failure);
    }
    // The number of items that the change removes from a list.
    let items = change.removed_items();
    if items > REMOVED_ITEMS_MAX {
        return Some(Failure::TooManyRemoved { items, items_max: REMOVED_ITEMS_MAX });
    }
    None
}
