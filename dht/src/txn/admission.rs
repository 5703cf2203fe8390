//! Checks and completes a transaction's request at the node that received it, before that node starts to
//! coordinate it.
//!
//! `txn` runs [`check`] and [`complete_commit`], which return the rejection, so `None` (also from a `?`)
//! means *accepted*. [`overwritten_keys`], [`is_contended`] and `shares_log` then give the coordinator hints
//! from the local replicas.
//!
//! In this file, the *log* is the client's transaction log. It has a read point for each partition in which
//! the transaction has read.
//!
//! A commit with `request.once` is applied at most once, because the partition that decides it remembers its
//! id for a while. Such a commit has a point: the id of the ring, that partition, and a position that its log
//! had reached before the first sending. If the partition has forgotten no id since the point, an unknown id
//! proves that the commit is new (`docs/design/commits.md`).
//!
//! Such a commit may also have a *part* in one collection, with the keys that it has read there, its guards
//! and its writes (the edit).

use crate::context::Context;
use crate::gateway::limits;
use crate::replication::Replicas;
use messages::api::{Denial, Failure, Reply, TxOutcome, TxRequest, TxResponse};
use messages::commit::CommitPoint;
use messages::compat::Capability;
use messages::tx::TxLog;
use messages::tx::listed::LISTED_RANGES_MAX;
use std::collections::BTreeSet;
use store::collection::Txn;
use store::transaction::once::{CollectionDenial, CollectionPart, Guard};
use store::{CollectionEdit, Key, StoreError};

/// The reason to reject a call, if there is one.
pub(super) fn check(ctx: &Context, request: &TxRequest) -> Option<Failure> {
    let config = &ctx.config;
    for step in &request.steps {
        if let Some(failure) = limits::check(config, &step.key, step.change.as_ref()) {
            return Some(failure);
        }
    }
    // The log comes from the client and cannot be trusted.
    for (key, entry) in &request.log.entries {
        if let Some(failure) = limits::check(config, key, None) {
            return Some(failure);
        }
        let size_bytes = entry.write.iter().flatten().map(|v| v.as_bytes().len()).max().unwrap_or(0);
        if size_bytes > config.value_bytes_max {
            return Some(Failure::ValueTooLong { size_bytes, limit_bytes: config.value_bytes_max });
        }
    }
    if (request.log.has_ranges() || !request.listed_prefixes.is_empty())
        && let Some(failure) = check_listings(ctx, request)
    {
        return Some(failure);
    }
    let keys_max = config.transaction_keys_max;
    let mut keys = request.keys_len();
    // `keys_len` counts a key again for each step that uses it. Only a call that seems too large pays for an
    // exact count.
    if keys > keys_max {
        keys = request.keys().collect::<BTreeSet<_>>().len();
    }
    // The ring's feature level says which kinds of change all its nodes understand.
    let mut changes = request.steps.iter().filter_map(|step| step.change.as_ref());
    let too_new = changes.find_map(|change| limits::check_feature_level(ctx.peers.feature_level, change));
    too_new.or((keys > keys_max).then_some(Failure::TooManyKeys { keys, keys_max }))
}

/// The reason to reject a call of a transaction that lists plain keys, if there is one.
fn check_listings(ctx: &Context, request: &TxRequest) -> Option<Failure> {
    let ranges = &request.log.trailer.ranges;
    // A transaction that lists plain keys takes effect when its ranges are checked, which is before its
    // conclusion. A collection's keys cannot be locked for the time in between, so it must not use any.
    let has_items = |part: &CollectionPart| {
        part.edit.is_some() || !part.reads.is_empty() || part.ranges().next().is_some()
    };
    if !ctx.ring_has(Capability::ListingTransactions) {
        return Some(Failure::UpgradeNotFinished);
    } else if request.collection().is_some_and(has_items) {
        return Some(Failure::ListingWithItems);
    } else if ranges.len() > LISTED_RANGES_MAX {
        return Some(Failure::TooManyRanges);
    }
    let mut spans = ranges.iter().flat_map(|range| [&range.asked, &range.passed]);
    let too_long = spans.find_map(|span| limits::range_too_long(&ctx.config, span));
    too_long.or_else(|| request.listed_prefixes.iter().find_map(|key| limits::key_too_long(&ctx.config, key)))
}

/// Completes a commit that has `request.once`: derives its point from the log if the client has sent none,
/// and adapts its part in a collection. Returns the reply that rejects it, if there is one.
pub(super) fn complete_commit(ctx: &Context, request: &mut TxRequest) -> Option<Reply> {
    // A call without `once` is accepted as it is.
    let point = request.once.as_ref()?.point;
    let Some(point) = point.or_else(|| point_of_log(ctx, request)) else {
        return Some(Reply::Failed(Failure::PointUnfit));
    };
    // A collection's revision is marked as *joint* if its commit also writes keys outside the collection
    // (`may_write`). That is unrelated to joint entries. The mark shows that undoing the revision would take
    // back only a part of the commit.
    let is_joint = request.may_write();
    let once = request.once.as_mut()?;
    once.point = Some(point);
    if Some(point.ring) != ctx.ring {
        // The point is from another ring, which may have applied an earlier sending. This ring may have been
        // restored from a backup of that one, so applying the commit here could apply it twice.
        return Some(Reply::Failed(Failure::CommitUnknown));
    } else if !ctx.partitions.contains(point.partition)
        || once.collection.as_ref().is_some_and(|part| ctx.partition(&part.name) != point.partition)
    {
        // The point has to name a partition that exists, and that of the collection if there is one.
        return Some(Reply::Failed(Failure::PointUnfit));
    }
    // A commit without a part in a collection is accepted here.
    let part = once.collection.as_mut()?;
    if is_joint && let Some(edit) = &mut part.edit {
        edit.mark_joint();
    }
    complete_collection(ctx, part)
}

/// The point for a commit whose client has sent none, or `None` if the log yields none. It is the read point
/// of the log's first key that may be written, or else of its first key. All sendings of a commit must get
/// the same one, at any node of any release.
fn point_of_log(ctx: &Context, request: &TxRequest) -> Option<CommitPoint> {
    // A commit with a collection is decided in the collection's partition, so a point from a key of the log
    // would not fit.
    if request.collection().is_some() {
        return None;
    }
    let TxLog { entries, trailer, .. } = &request.log;
    let ring = trailer.ring?;
    // A listing has read in every partition.
    let has_point = |key: &&Key| request.log.has_ranges() || entries.contains_key(*key);
    let first_written = request.possible_writes().filter(has_point).min();
    let first_listed = trailer.ranges.first().map(|range| &range.passed.from);
    let deciding_key = first_written.or(entries.keys().next()).or(first_listed)?;
    let partition = ctx.partition(deciding_key);
    let position = match request.log.read_point(partition) {
        Some(position) => position,
        // Another ring may have other partitions. Its point is refused anyway, so any position will do.
        None if Some(ring) != ctx.ring => {
            trailer.read_points.values().next().copied().or(request.log.read_point(ring::PartitionId(0)))?
        }
        None => return None,
    };
    Some(CommitPoint { ring, partition, position, started_us: None })
}

/// Adapts a commit's part in a collection to this ring. Returns the reply that rejects it, if there is one.
fn complete_collection(ctx: &Context, part: &mut CollectionPart) -> Option<Reply> {
    if let Some(txn) = part.edit.as_mut().and_then(CollectionEdit::txn_mut) {
        // This writes the node's limit on values into the edit, so that all replicas apply the same one.
        limits::adapt_txn(ctx, txn);
    }
    if let Some(failure) = check_collection(ctx, part) {
        return Some(Reply::Failed(failure));
    }
    // A part that only reads is accepted here.
    let edit = part.edit.as_mut()?;
    // Deleted keys shall not count towards the limit on the keys that the edit may scan.
    edit.ignore_deleted_keys();
    // An edit can write a large value and then read it in many ranges, which would make a huge result. It is
    // denied here. That depends on the request alone, so every node denies every sending, and no partition
    // has to record the denial.
    let too_large = TxOutcome::Denied(Denial::Collection(CollectionDenial::Refused(StoreError::TooLarge)));
    edit.txn().is_some_and(Txn::reads_back_too_much).then(|| TxResponse::ended(too_large).into())
}

/// The reason to reject a commit's part in a collection, if there is one.
fn check_collection(ctx: &Context, part: &CollectionPart) -> Option<Failure> {
    let config = &ctx.config;
    if let Some(failure) = limits::check_edit(config, &part.name, part.edit.as_ref()) {
        return Some(failure);
    }
    if let Some(edit) = &part.edit
        && let Some(failure) = limits::check_feature_level(ctx.peers.feature_level, edit)
    {
        return Some(failure);
    }
    // That collection holds the ring's own users and settings.
    if part.name.is_ring_collection() {
        return Some(Failure::KeyReserved);
    }
    let keys = part.reads.len() + part.ranges().count();
    if keys > config.transaction_keys_max {
        return Some(Failure::TooManyKeys { keys, keys_max: config.transaction_keys_max });
    }
    let read_keys = part.reads.iter().map(|(key, _)| key);
    let lock_keys = part
        .guards
        .iter()
        .filter_map(|guard| if let Guard::Lock { key, .. } = guard { Some(key) } else { None });
    if let Some(failure) = read_keys.chain(lock_keys).find_map(|key| limits::key_too_long(config, key)) {
        return Some(failure);
    }
    part.ranges().find_map(|read| limits::range_too_long(config, &read.span))
}

/// The keys that a commit has read, and that a local replica shows to have changed since. The commit then
/// cannot succeed with that log, and need not take any lock to find out.
pub(super) fn overwritten_keys(ctx: &Context, replicas: &Replicas, request: &TxRequest) -> Vec<Key> {
    if !request.commit {
        return Vec::new();
    }
    let overwritten = request.log.entries.iter().filter(|(key, entry)| {
        replicas
            .get(ctx.partition(key))
            .is_some_and(|replica| !replica.is_stopped && replica.records.is_overwritten(key, entry.seen))
    });
    overwritten.map(|(key, _)| key.clone()).collect()
}

/// Whether a call commits, and its partitions seem to share a log, so that it may ask for a joint entry.
pub(super) fn shares_log(ctx: &Context, replicas: &Replicas, request: &TxRequest) -> bool {
    let decider = request.once.as_ref().and_then(|once| once.point).map(|point| point.partition);
    request.commit
        && ctx.ring_has(Capability::JointEntries)
        && replicas.may_share_log(ctx, request.keys().map(|key| ctx.partition(key)).chain(decider))
}

/// Whether a call only reads, and the local replicas show that transactions are about to write at least two
/// of its keys. The coordinator then reads under locks, because reads without them would hardly be
/// consistent.
pub(super) fn is_contended(ctx: &Context, replicas: &Replicas, request: &TxRequest) -> bool {
    let is_write_locked = |key: &&Key| {
        replicas.get(ctx.partition(key)).is_some_and(|replica| replica.records.lookup(key).is_write_locked())
    };
    let keys = request.steps.iter().map(|step| &step.key);
    (request.commit || request.is_read_only)
        && !request.may_write()
        && keys.filter(is_write_locked).nth(1).is_some()
}
