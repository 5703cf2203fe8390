//! One finished transaction, as nodes exchange it and as the dashboard shows it.

use super::names::{Name, NameFilter, shown};
use crate::moment::Moment;
use core::time::Duration;
use messages::Failure;
use messages::tx_report::{CollectionReport, TxEnd, TxReport};
use proto::v1::{RecentTransaction, TransactionCollection, TransactionEnd, TransactionKey, TransactionPhase};
use ring::Time;
use serde_json::{Value as Json, json};
use store::Key;

/// The text before and after the key in the reason of a failed transaction. Other nodes report only the whole
/// reason, so `is_visible` has to parse the key out of it.
const FAILED_REASON: (&str, &str) = ("the operation on ", " failed");

/// Whether a reader may see every name in a transaction.
pub(super) fn is_visible(t: &RecentTransaction, may_see: NameFilter<'_>) -> bool {
    let failed = t.reason.strip_prefix(FAILED_REASON.0).and_then(|rest| rest.strip_suffix(FAILED_REASON.1));
    let is_part_visible = |c: &TransactionCollection| {
        may_see(Name::collection(&c.name))
            && names(&c.keys, &c.conflict_keys).all(|key| may_see(Name::key_in(&c.name, key)))
    };
    names(&t.keys, &t.conflict_keys).chain(failed).all(|key| may_see(Name::key(key)))
        && t.collection.iter().all(is_part_visible)
}

/// `id` and `address` are those of the node that coordinated the transaction.
pub(super) fn to_json((ended, id, address, t): (Moment, &str, &str, &RecentTransaction)) -> Json {
    let phases: Vec<Json> =
        t.phases.iter().map(|p| json!({ "name": p.name, "after": p.after_microseconds })).collect();
    let end = t.end().as_str_name().trim_start_matches("TRANSACTION_END_").to_ascii_lowercase();
    let collection = t.collection.as_ref().map(|c| {
        json!({
            "name": c.name, "conflict_keys": c.conflict_keys, "keys": keys_json(&c.keys),
            "keys_count": c.keys_count, "writes_count": c.writes_count,
        })
    });
    json!({
        "node": id, "overlay_address": address, "number": t.number, "at": ended.unix_ms(),
        "took": t.took_microseconds, "end": end, "reason": t.reason, "phases": phases,
        "conflicts": t.conflicts, "conflict_keys": t.conflict_keys, "keys": keys_json(&t.keys),
        "keys_count": t.keys_count, "writes_count": t.writes_count, "collection": collection,
    })
}

fn names<'a>(keys: &'a [TransactionKey], conflict_keys: &'a [String]) -> impl Iterator<Item = &'a str> {
    keys.iter().map(|k| &k.key).chain(conflict_keys).map(String::as_str)
}

fn keys_json(keys: &[TransactionKey]) -> Json {
    keys.iter().map(|k| json!({ "key": k.key, "written": k.written })).collect()
}

fn transaction_key((key, is_written): &(Key, bool)) -> TransactionKey {
    TransactionKey { key: shown(key), written: *is_written }
}

fn saturating_u32(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

fn microseconds(d: Duration) -> u64 {
    u64::try_from(d.as_micros()).unwrap_or(u64::MAX)
}

fn outcome_of(r: &TxReport) -> (TransactionEnd, String) {
    let not_done = |reason: &str| (TransactionEnd::NotDone, reason.to_owned());
    match &r.end {
        TxEnd::Committed => (TransactionEnd::Committed, String::new()),
        TxEnd::Failed(key) => {
            (TransactionEnd::Failed, [FAILED_REASON.0, &shown(key), FAILED_REASON.1].concat())
        }
        TxEnd::Conflict
            if r.conflict_keys.is_empty() && r.collection.iter().all(|c| c.conflict_keys.is_empty()) =>
        {
            (TransactionEnd::Conflict, "it was aborted because it kept other operations waiting".to_owned())
        }
        TxEnd::Conflict => (TransactionEnd::Conflict, "its keys were changed or locked by others".to_owned()),
        TxEnd::GuardLost => (TransactionEnd::Failed, "its lock or lease was no longer held".to_owned()),
        TxEnd::EditFailed => {
            (TransactionEnd::Failed, "a condition or an operation in its collection failed".to_owned())
        }
        TxEnd::Error(f) => match f {
            Failure::NotReady { .. }
            | Failure::AwaitingRestore
            | Failure::AwaitingPromotion
            | Failure::Closed(_)
            | Failure::Stalled
            | Failure::UpgradeNotFinished => not_done("the node is not ready"),
            Failure::Unavailable { .. } | Failure::TooStale { .. } => not_done("no quorum responded"),
            Failure::Busy => not_done("a queue is full"),
            Failure::Queued { .. } => {
                (TransactionEnd::Conflict, "it was still waiting for its turn".to_owned())
            }
            Failure::Full => not_done("memory or disk is full"),
            Failure::QuotaExceeded => not_done("the collection has reached its quota"),
            Failure::KeyReserved
            | Failure::KeyTwice
            | Failure::PointUnfit
            | Failure::ListingWithItems
            | Failure::TooManyRanges
            | Failure::TooManyKeys { .. } => not_done("invalid keys"),
            Failure::KeyTooLong { .. }
            | Failure::ValueTooLong { .. }
            | Failure::TooMuchEdited { .. }
            | Failure::TooMuchRead { .. }
            | Failure::ResponseTooLarge { .. }
            | Failure::TooManyRemoved { .. } => not_done("too large"),
            Failure::Unknown { .. } | Failure::CommitUnknown => {
                (TransactionEnd::Unknown, "no node could confirm the outcome".to_owned())
            }
        },
    }
}

pub(super) fn from_report(number: u64, at_milliseconds: u64, r: &TxReport) -> RecentTransaction {
    let (end, reason) = outcome_of(r);
    let phase = |(phase, at): &(messages::tx_report::TxPhase, Time)| TransactionPhase {
        name: phase.name().to_owned(),
        after_microseconds: microseconds(at.since(r.began)),
    };
    let part = |c: &CollectionReport| TransactionCollection {
        name: shown(&c.name),
        conflict_keys: c.conflict_keys.iter().map(shown).collect(),
        keys: c.keys.iter().map(transaction_key).collect(),
        keys_count: saturating_u32(c.keys_count),
        writes_count: saturating_u32(c.writes_count),
    };
    RecentTransaction {
        number,
        at_milliseconds,
        took_microseconds: microseconds(r.ended.since(r.began)),
        end: i32::from(end),
        reason,
        phases: r.phases.iter().map(phase).collect(),
        conflicts: r.conflicts,
        conflict_keys: r.conflict_keys.iter().map(shown).collect(),
        keys: r.keys.iter().map(transaction_key).collect(),
        keys_count: saturating_u32(r.keys_count),
        writes_count: saturating_u32(r.writes_count),
        age_milliseconds: None,
        collection: r.collection.as_ref().map(part),
    }
}
