//! The checks of a transaction's call, before a coordinator starts.

use crate::context::Context;
use crate::gateway::limits;
use crate::replication::Replicas;
use messages::api::{Failure, TxRequest};
use messages::compat::Capability;
use messages::tx::WriteTtl;
use std::collections::BTreeSet;
use store::{Change, Key};

/// The reason to reject a call, if there is one.
pub(super) fn check(ctx: &Context, request: &TxRequest) -> Option<Failure> {
    let (config, log) = (&ctx.config, &request.log);
    if let Some(failure) = request.steps.iter().find_map(|s| limits::check(config, &s.key, s.change.as_ref()))
    {
        return Some(failure);
    }
    // The log comes from the client and cannot be trusted.
    for (key, entry) in &log.entries {
        if let Some(failure) = limits::check(config, key, None) {
            return Some(failure);
        }
        let size_bytes = entry.write.iter().flatten().map(|v| v.as_bytes().len()).max().unwrap_or(0);
        if size_bytes > config.value_bytes_max {
            return Some(Failure::ValueTooLong { size_bytes, limit_bytes: config.value_bytes_max });
        }
    }
    let (mut keys, keys_max) = (request.keys_len(), config.transaction_keys_max);
    // The quick count has a key once for each of its steps. Only a call that seems too large pays for a set.
    if keys > keys_max {
        keys = request.keys().collect::<BTreeSet<_>>().len();
    }
    check_level(ctx, request).or((keys > keys_max).then_some(Failure::TooManyKeys { keys, keys_max }))
}

/// What the ring needs for this change to be a step of a transaction. The first commit protocol cannot write a TTL.
fn step_capability(change: &Change) -> Option<Capability> {
    match change {
        Change::PutFor { .. } | Change::Patch { .. } => Some(Capability::SharedLocks),
        Change::SetTtl { .. } | Change::KeepingTtl(_) => Some(Capability::TtlChanges),
        Change::Put { .. }
        | Change::Delete { .. }
        | Change::TestAndSet { .. }
        | Change::AddOnNumber { .. }
        | Change::AddOnNumberFor { .. }
        | Change::AddDelOnList { .. } => None,
    }
}

/// The reason to reject a call that needs a higher feature level than this node knows of, if there is one.
fn check_level(ctx: &Context, request: &TxRequest) -> Option<Failure> {
    let trailer = &request.log.trailer;
    let needed = || request.steps.iter().filter_map(|step| step_capability(step.change.as_ref()?));
    // A lack of shared locks is judged below, because this node may be about to learn their level.
    if needed().any(|capability| capability != Capability::SharedLocks && !ctx.ring_has(capability)) {
        return Some(Failure::UpgradeNotFinished);
    }
    if !ctx.ring_has(Capability::TtlChanges) && trailer.ttls.values().any(|ttl| *ttl == WriteTtl::Keep) {
        // The node that wrote this log knows the level already. This node soon will, so a retry helps.
        return Some(Failure::Busy);
    }
    // The log of another ring says nothing about this ring's level. The coordinator rejects it.
    if ctx.ring_has(Capability::SharedLocks) || trailer.ring.is_some_and(|ring| Some(ring) != ctx.ring) {
        None
    } else if !trailer.read_points.is_empty() || !trailer.ttls.is_empty() {
        // This node is about to learn the level. Until then it would record an id whose expiry leaves no trace.
        Some(Failure::Busy)
    } else if needed().any(|capability| capability == Capability::SharedLocks) {
        Some(Failure::UpgradeNotFinished)
    } else {
        // A node of an earlier release would answer the repetition of such a commit with "not applied".
        (request.op.is_some() && request.has_new_keys()).then_some(Failure::KeyNotInLog)
    }
}

/// The keys of a commit's log that a local replica shows to have changed. Such a commit need not take any lock.
pub(super) fn overwritten_keys(ctx: &Context, replicas: &Replicas, request: &TxRequest) -> Vec<Key> {
    if !request.commit {
        return Vec::new();
    }
    let overwritten = request.log.entries.iter().filter(|(key, entry)| {
        replicas
            .get(ctx.partition(key))
            .is_some_and(|p| !p.is_stopped && p.records.is_overwritten(key, entry.seen))
    });
    overwritten.map(|(key, _)| key.clone()).collect()
}

/// Whether a call only reads, and the local replicas have write intents on several of its keys.
pub(super) fn is_contended(ctx: &Context, replicas: &Replicas, request: &TxRequest) -> bool {
    let has_intent = |key: &&Key| {
        replicas.get(ctx.partition(key)).is_some_and(|p| p.records.lookup(key).is_write_locked())
    };
    let keys = request.steps.iter().map(|step| &step.key);
    (request.commit || request.is_read_only)
        && !request.may_write()
        && keys.filter(has_intent).nth(1).is_some()
}
