//! Recently finished transactions and hot keys: this node's own, and those polled from the other members.
//!
//! Invariants:
//! 1. The numbers of retained local and remote transactions are bounded, whatever clients do.
//! 2. A reader gets no key, and no transaction that names a key, for which its `may_see` is false.

use super::hot_keys::HotKeys;
use crate::moment::Moment;
use core::time::Duration;
use messages::Failure;
use messages::tx_report::{TxEnd, TxReport};
use parking_lot::Mutex;
use proto::v1::{HotKey, Node, RecentTransaction, TransactionEnd, TransactionKey, TransactionPhase};
use ring::Time;
use serde_json::{Value as Json, json};
use std::collections::{BTreeMap, VecDeque};
use store::Key;

/// Limit on retained local transactions, and separately on those of all other nodes together.
const TRANSACTIONS_MAX: usize = 200;
/// Limit on the transactions sent to another node in one response.
const SHARED_TRANSACTIONS_MAX: usize = 50;
/// Limit on other nodes whose hot keys are kept.
const NODES_MAX: usize = 200;
/// Longer keys are truncated for display.
const KEY_SHOWN_BYTES_MAX: usize = 96;
/// How long another node's hot keys stay valid.
const HOT_KEYS_TTL_MS: u64 = 60_000;
/// The length of a sample interval, to convert counts to rates.
const SAMPLE_INTERVAL_SECONDS: f64 = 5.0;

/// What surrounds the key in the reason of a failed transaction. Other nodes report only the text.
const FAILED_REASON: (&str, &str) = ("the operation on ", " failed");

/// Whether a reader may learn the name of a key.
pub type KeyFilter<'a> = &'a dyn Fn(&[u8]) -> bool;

/// The hot keys that another node reported.
#[derive(Debug)]
struct RemoteHotKeys {
    address: String,
    received_at: Moment,
    keys: Vec<HotKey>,
}

#[derive(Debug, Default)]
struct Inner {
    own: VecDeque<(Moment, RecentTransaction)>,
    last: u64,
    /// Remote transactions by node id and number, each with its end time and the node's address.
    others: BTreeMap<(String, u64), (Moment, String, RecentTransaction)>,
    hot: BTreeMap<String, RemoteHotKeys>,
}

/// Recent transactions and hot keys. The event loop records them, and the dashboard and the API read them.
#[derive(Debug, Default)]
pub struct RecentActivity {
    inner: Mutex<Inner>,
    /// This node's most used keys.
    pub hot: HotKeys,
}

fn display_key(key: &Key) -> String {
    let text = String::from_utf8_lossy(key.as_bytes());
    if text.len() <= KEY_SHOWN_BYTES_MAX {
        return text.into_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(KEY_SHOWN_BYTES_MAX)])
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
            (TransactionEnd::Failed, [FAILED_REASON.0, &display_key(key), FAILED_REASON.1].concat())
        }
        TxEnd::Conflict if r.conflict_keys.is_empty() => {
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
            | Failure::Stalled
            | Failure::UpgradeNotFinished => not_done("the node is not ready"),
            Failure::Unavailable { .. } | Failure::TooStale { .. } => not_done("no quorum responded"),
            Failure::Busy => not_done("a queue is full"),
            Failure::Full => not_done("memory or disk is full"),
            Failure::QuotaExceeded => not_done("the collection has reached its quota"),
            Failure::KeyReserved
            | Failure::KeyTwice
            | Failure::KeyNotInLog
            | Failure::PointUnfit
            | Failure::TooManyKeys { .. } => not_done("invalid keys"),
            Failure::KeyTooLong { .. }
            | Failure::ValueTooLong { .. }
            | Failure::TooMuchEdited { .. }
            | Failure::TooMuchRead { .. }
            | Failure::TooManyRemoved { .. } => not_done("too large"),
            Failure::Unknown { .. } | Failure::CommitUnknown => {
                (TransactionEnd::Unknown, "no node could confirm the outcome".to_owned())
            }
        },
    }
}

fn is_visible(t: &RecentTransaction, may_see: KeyFilter<'_>) -> bool {
    let failed = t.reason.strip_prefix(FAILED_REASON.0).and_then(|rest| rest.strip_suffix(FAILED_REASON.1));
    let keys = t.keys.iter().map(|k| &k.key).chain(&t.conflict_keys).map(String::as_str);
    keys.chain(failed).all(|key| may_see(key.as_bytes()))
}

fn from_report(number: u64, at_milliseconds: u64, r: &TxReport) -> RecentTransaction {
    let (end, reason) = outcome_of(r);
    let phase = |(phase, at): &(messages::tx_report::TxPhase, Time)| TransactionPhase {
        name: phase.name().to_owned(),
        after_microseconds: microseconds(at.since(r.began)),
    };
    let key = |(key, written): &(Key, bool)| TransactionKey { key: display_key(key), written: *written };
    RecentTransaction {
        number,
        at_milliseconds,
        took_microseconds: microseconds(r.ended.since(r.began)),
        end: i32::from(end),
        reason,
        phases: r.phases.iter().map(phase).collect(),
        conflicts: r.conflicts,
        conflict_keys: r.conflict_keys.iter().map(display_key).collect(),
        keys: r.keys.iter().map(key).collect(),
        keys_count: saturating_u32(r.keys_count),
        writes_count: saturating_u32(r.writes_count),
        age_milliseconds: None,
    }
}

impl RecentActivity {
    /// Records a client's finished transaction.
    pub fn record(&self, report: &TxReport) {
        report.conflict_keys.iter().for_each(|k| self.hot.record_conflict(k));
        let mut inner = self.inner.lock();
        inner.last += 1;
        if inner.own.len() >= TRANSACTIONS_MAX {
            inner.own.pop_front();
        }
        let now = Moment::now();
        let transaction = from_report(inner.last, now.stable_unix_ms(), report);
        inner.own.push_back((now, transaction));
    }

    /// This node's latest transactions after a timestamp of its clock, with their ages filled in.
    pub fn after(&self, milliseconds: u64, may_see: KeyFilter<'_>) -> Vec<RecentTransaction> {
        let inner = self.inner.lock();
        let skipped = inner.own.len().saturating_sub(SHARED_TRANSACTIONS_MAX);
        let latest = inner.own.iter().skip(skipped).filter(|(_, t)| t.at_milliseconds > milliseconds);
        latest
            .filter(|(_, t)| is_visible(t, may_see))
            .map(|(ended, t)| RecentTransaction { age_milliseconds: Some(ended.age()), ..t.clone() })
            .collect()
    }

    /// The hot keys of this node.
    pub fn hot_keys(&self, may_see: KeyFilter<'_>) -> Vec<HotKey> {
        let to_proto = |h: super::hot_keys::KeyActivity| HotKey {
            key: display_key(&h.key),
            operations_per_second: h.operations / SAMPLE_INTERVAL_SECONDS,
            conflicts: h.conflicts,
        };
        self.hot.top().into_iter().filter(|h| may_see(h.key.as_bytes())).map(to_proto).collect()
    }

    /// Merges the transactions and hot keys that another node reported.
    pub fn add(&self, node: &Node, transactions: Vec<RecentTransaction>, keys: Vec<HotKey>) {
        let mut inner = self.inner.lock();
        let now = Moment::now();
        let latest = transactions.iter().map(|t| t.at_milliseconds).max().unwrap_or(0);
        for t in transactions.into_iter().take(SHARED_TRANSACTIONS_MAX) {
            // If the node reports no ages, its latest transaction counts as just finished.
            let ended = now.before(t.age_milliseconds.unwrap_or(latest - t.at_milliseconds));
            let one = (ended, node.overlay_address.clone(), t);
            inner.others.entry((node.id.clone(), one.2.number)).or_insert(one);
        }
        while inner.others.len() > TRANSACTIONS_MAX {
            let oldest =
                inner.others.iter().min_by_key(|(_, (ended, _, _))| *ended).map(|(node, _)| node.clone());
            oldest.and_then(|node| inner.others.remove(&node));
        }
        inner.hot.retain(|_, o| o.received_at.until(now) < HOT_KEYS_TTL_MS);
        if inner.hot.len() < NODES_MAX || inner.hot.contains_key(&node.id) {
            let address = node.overlay_address.clone();
            inner.hot.insert(node.id.clone(), RemoteHotKeys { address, received_at: now, keys });
        }
    }

    /// All transactions, newest first, and the hot keys. `me` is this node.
    pub fn json(&self, me: &Node, may_see: KeyFilter<'_>) -> Json {
        let own_keys = self.hot_keys(may_see);
        let inner = self.inner.lock();
        let own = inner.own.iter().map(|(ended, t)| (*ended, me.id.as_str(), me.overlay_address.as_str(), t));
        let others = inner.others.iter();
        let others = others.map(|((id, _), (ended, address, t))| (*ended, id.as_str(), address.as_str(), t));
        let mut all: Vec<_> = own.chain(others).filter(|(_, _, _, t)| is_visible(t, may_see)).collect();
        all.sort_by_key(|(ended, id, _, t)| (std::cmp::Reverse(*ended), *id, std::cmp::Reverse(t.number)));
        all.truncate(TRANSACTIONS_MAX);
        let transactions: Vec<Json> = all.into_iter().map(transaction).collect();
        let own = own_keys.iter().map(|k| (me.overlay_address.as_str(), k));
        let others = inner.hot.values().flat_map(|o| o.keys.iter().map(|k| (o.address.as_str(), k)));
        let others = others.filter(|(_, k)| may_see(k.key.as_bytes()));
        json!({ "transactions": transactions, "hot_keys": hottest(own.chain(others)) })
    }
}

fn transaction((ended, id, address, t): (Moment, &str, &str, &RecentTransaction)) -> Json {
    let phases: Vec<Json> =
        t.phases.iter().map(|p| json!({ "name": p.name, "after": p.after_microseconds })).collect();
    let keys: Vec<Json> = t.keys.iter().map(|k| json!({ "key": k.key, "written": k.written })).collect();
    let end = t.end().as_str_name().trim_start_matches("TRANSACTION_END_").to_ascii_lowercase();
    json!({
        "node": id, "overlay_address": address, "number": t.number, "at": ended.unix_ms(),
        "took": t.took_microseconds, "end": end, "reason": t.reason, "phases": phases,
        "conflicts": t.conflicts, "conflict_keys": t.conflict_keys, "keys": keys,
        "keys_count": t.keys_count, "writes_count": t.writes_count,
    })
}

/// Sums the nodes' reports per key, and returns the hottest keys.
fn hottest<'a>(reports: impl Iterator<Item = (&'a str, &'a HotKey)>) -> Vec<Json> {
    let mut by_key: BTreeMap<&str, (f64, f64, Vec<&str>)> = BTreeMap::new();
    for (address, k) in reports {
        let all = by_key.entry(k.key.as_str()).or_default();
        all.0 += k.operations_per_second;
        all.1 += k.conflicts;
        all.2.push(address);
    }
    let mut all: Vec<_> = by_key.into_iter().collect();
    let weight = |x: &(&str, (f64, f64, Vec<&str>))| x.1.0 + x.1.1;
    all.sort_by(|a, b| weight(b).total_cmp(&weight(a)));
    let one = |(key, (operations, conflicts, nodes)): (&str, (f64, f64, Vec<&str>))| json!({ "key": key, "operations": operations, "conflicts": conflicts, "nodes": nodes });
    all.into_iter().take(20).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::tx_report::TxPhase;

    fn report(end: TxEnd) -> TxReport {
        TxReport {
            began: Time(1000),
            ended: Time(4000),
            phases: vec![(TxPhase::Read, Time(1000)), (TxPhase::Lock, Time(2500))],
            conflicts: 1,
            conflict_keys: vec![Key::new(b"k")],
            keys: vec![(Key::new("ü".repeat(100).as_bytes()), true)],
            keys_count: 3,
            writes_count: 1,
            end,
            collection: None,
        }
    }

    fn node(id: &str) -> Node {
        Node { id: id.to_owned(), overlay_address: format!("{id}:1") }
    }

    #[test]
    fn local_and_remote_transactions_are_merged_without_duplicates() {
        let recent = RecentActivity::default();
        recent.record(&report(TxEnd::Conflict));
        let other = RecentActivity::default();
        other.record(&report(TxEnd::Committed));
        for _ in 0..2 {
            recent.add(&node("b"), other.after(0, &|_| true), other.hot_keys(&|_| true));
        }
        let all = recent.json(&node("a"), &|_| true);
        let transactions = all["transactions"].as_array().expect("a list");
        assert_eq!(transactions.len(), 2, "{all}");
        let own = transactions.iter().find(|t| t["node"] == "a").expect("the local transaction");
        assert_eq!(
            (&own["end"], &own["took"], &own["conflict_keys"][0]),
            (&json!("conflict"), &json!(3000), &json!("k"))
        );
        assert_eq!(own["phases"][1], json!({ "name": "lock", "after": 1500 }));
        assert!(own["keys"][0]["key"].as_str().is_some_and(|k| k.len() <= 99 && k.ends_with('…')), "{own}");
        let hot = &all["hot_keys"][0];
        assert_eq!(
            (&hot["key"], &hot["conflicts"], &hot["nodes"]),
            (&json!("k"), &json!(2.0), &json!(["a:1", "b:1"]))
        );
    }

    #[test]
    fn a_hidden_key_is_named_nowhere_at_this_node_or_another() {
        let (shown, hidden) = (Key::new(b"shown"), Key::new(b"hidden"));
        let visible = || TxReport {
            conflict_keys: Vec::new(),
            keys: vec![(shown.clone(), true)],
            ..report(TxEnd::Committed)
        };
        let (recent, other) = (RecentActivity::default(), RecentActivity::default());
        for at in [&recent, &other] {
            at.record(&visible());
            at.record(&TxReport { keys: vec![(shown.clone(), true), (hidden.clone(), false)], ..visible() });
            at.record(&TxReport { conflict_keys: vec![hidden.clone()], ..visible() });
            at.record(&TxReport { end: TxEnd::Failed(hidden.clone()), ..visible() });
            at.hot.record_access(&shown);
        }
        recent.add(&node("b"), other.after(0, &|_| true), other.hot_keys(&|_| true));
        let may_see = |key: &[u8]| key == b"shown";
        let all = recent.json(&node("a"), &may_see);
        assert!(!all.to_string().contains("hidden"), "{all}");
        let count = |name: &str| all[name].as_array().map(Vec::len);
        assert_eq!((count("transactions"), count("hot_keys")), (Some(2), Some(1)));
        assert_eq!((recent.after(0, &may_see).len(), recent.hot_keys(&may_see).len()), (1, 1));
    }

    #[test]
    fn retention_is_bounded() {
        let recent = RecentActivity::default();
        for i in 0..1000 {
            recent.record(&report(TxEnd::Committed));
            let one = RecentTransaction { number: i, at_milliseconds: i, ..RecentTransaction::default() };
            recent.add(&node(&format!("n{i}")), vec![one], Vec::new());
        }
        let inner = recent.inner.lock();
        assert_eq!((inner.own.len(), inner.others.len()), (TRANSACTIONS_MAX, TRANSACTIONS_MAX));
        assert_eq!((inner.hot.len(), inner.last), (NODES_MAX, 1000));
    }
}
