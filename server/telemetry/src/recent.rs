//! Recently finished transactions, hot keys and watchers: this node's own, and those polled from the other
//! members.
//!
//! Invariants:
//! 1. The numbers of retained local and remote transactions are bounded, whatever clients do.
//! 2. A reader gets no name of a key or collection, and no transaction with one, for which its `may_see` is
//!    false.

mod names;
mod transaction;

pub use names::{Name, NameFilter, Shown};

use super::hot_keys::HotKeys;
use crate::moment::Moment;
use messages::tx_report::TxReport;
use names::shown;
use parking_lot::Mutex;
use proto::v1::{CollectionHotKeys, HotKey, Node, RecentTransaction, Watchers};
use serde_json::{Value as Json, json};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use transaction::{from_report, is_visible, to_json};

/// Limit on retained local transactions, and separately on those of all other nodes together.
const TRANSACTIONS_MAX: usize = 200;
/// Limit on the transactions sent to another node in one response.
const SHARED_TRANSACTIONS_MAX: usize = 50;
/// Limit on the reported hot keys of each kind, and on those shown.
const HOT_KEYS_MAX: usize = 20;
/// Limit on other nodes whose hot keys and watchers are kept.
const NODES_MAX: usize = 200;
/// How long another node's hot keys and watchers stay valid.
const REPORT_TTL_MS: u64 = 60_000;
/// The length of a sample interval, to convert counts to rates.
const SAMPLE_INTERVAL_SECONDS: f64 = 5.0;

/// What a node reports to one reader.
#[derive(Clone, Debug, Default)]
pub struct ActivityReport {
    /// Its latest transactions, oldest first.
    pub transactions: Vec<RecentTransaction>,
    /// Its hot plain keys.
    pub hot_keys: Vec<HotKey>,
    /// The hot keys of collections.
    pub collection_hot_keys: Vec<CollectionHotKeys>,
    /// Its open watches.
    pub watchers: Watchers,
}

/// The last report of another node, without its transactions.
#[derive(Debug)]
struct RemoteReport {
    address: String,
    received_at: Moment,
    report: ActivityReport,
}

#[derive(Debug, Default)]
struct Inner {
    /// This node's transactions, oldest first, each with its end time.
    own: VecDeque<(Moment, RecentTransaction)>,
    /// The number of this node's latest transaction.
    last: u64,
    /// Remote transactions by node id and number, each with its end time and the node's address.
    others: BTreeMap<(String, u64), (Moment, String, RecentTransaction)>,
    /// By node id.
    reports: BTreeMap<String, RemoteReport>,
}

/// Recent transactions and hot keys. The event loop records them, and the dashboard and the API read them.
#[derive(Debug, Default)]
pub struct RecentActivity {
    inner: Mutex<Inner>,
    /// This node's most used keys.
    pub hot: HotKeys,
}

impl RecentActivity {
    /// Records a client's finished transaction.
    pub fn record(&self, report: &TxReport) {
        report.conflict_keys.iter().for_each(|key| self.hot.record_conflicts(None, key, 1));
        if let Some(part) = &report.collection {
            part.conflict_keys.iter().for_each(|key| self.hot.record_conflicts(Some(&part.name), key, 1));
        }
        let mut inner = self.inner.lock();
        inner.last += 1;
        if inner.own.len() >= TRANSACTIONS_MAX {
            inner.own.pop_front();
        }
        let now = Moment::now();
        let transaction = from_report(inner.last, now.stable_unix_ms(), report);
        inner.own.push_back((now, transaction));
    }

    /// This node's report. It has the latest transactions that ended after `after_ms` by this node's clock,
    /// each with its age.
    pub fn report(&self, after_ms: u64, watchers: Watchers, may_see: NameFilter<'_>) -> ActivityReport {
        let (mut hot_keys, mut by_collection, mut in_collections) =
            (Vec::new(), BTreeMap::<_, Vec<_>>::new(), 0);
        for hot in self.hot.top() {
            let operations_per_second = hot.operations / SAMPLE_INTERVAL_SECONDS;
            let key = HotKey { key: shown(&hot.key), operations_per_second, conflicts: hot.conflicts };
            match hot.collection.as_ref().map(shown) {
                None if hot_keys.len() < HOT_KEYS_MAX && may_see(Name::key(&key.key)) => hot_keys.push(key),
                Some(name) if in_collections < HOT_KEYS_MAX && may_see(Name::key_in(&name, &key.key)) => {
                    in_collections += 1;
                    by_collection.entry(name).or_default().push(key);
                }
                None | Some(_) => {}
            }
        }
        let collection_hot_keys = by_collection
            .into_iter()
            .map(|(collection, keys)| CollectionHotKeys { collection, keys })
            .collect();
        let inner = self.inner.lock();
        let latest = inner.own.iter().skip(inner.own.len().saturating_sub(SHARED_TRANSACTIONS_MAX));
        let transactions = latest
            .filter(|(_, t)| t.at_milliseconds > after_ms && is_visible(t, may_see))
            .map(|(ended, t)| RecentTransaction { age_milliseconds: Some(ended.age()), ..t.clone() })
            .collect();
        ActivityReport { transactions, hot_keys, collection_hot_keys, watchers }
    }

    /// Merges what another node reported.
    pub fn add(&self, node: &Node, mut report: ActivityReport) {
        let mut inner = self.inner.lock();
        let (now, transactions) = (Moment::now(), core::mem::take(&mut report.transactions));
        for t in transactions.into_iter().take(SHARED_TRANSACTIONS_MAX) {
            let ended = now.before(t.age_milliseconds.unwrap_or(0));
            let one = (ended, node.overlay_address.clone(), t);
            inner.others.entry((node.id.clone(), one.2.number)).or_insert(one);
        }
        while inner.others.len() > TRANSACTIONS_MAX {
            let oldest =
                inner.others.iter().min_by_key(|(_, (ended, _, _))| *ended).map(|(node, _)| node.clone());
            oldest.and_then(|node| inner.others.remove(&node));
        }
        inner.reports.retain(|_, remote| remote.received_at.until(now) < REPORT_TTL_MS);
        if inner.reports.len() < NODES_MAX || inner.reports.contains_key(&node.id) {
            let address = node.overlay_address.clone();
            inner.reports.insert(node.id.clone(), RemoteReport { address, received_at: now, report });
        }
    }

    /// The transactions of all nodes, newest first, their hot keys and their watchers. `me` and `watchers`
    /// are this node's.
    pub fn json(&self, me: &Node, watchers: Watchers, may_see: NameFilter<'_>) -> Json {
        // This report needs no transactions, because they are taken from `inner` below.
        let own_report = self.report(u64::MAX, watchers, may_see);
        let inner = self.inner.lock();
        let own = inner.own.iter().map(|(ended, t)| (*ended, me.id.as_str(), me.overlay_address.as_str(), t));
        let others = inner.others.iter();
        let others = others.map(|((id, _), (ended, address, t))| (*ended, id.as_str(), address.as_str(), t));
        let mut all: Vec<_> = own.chain(others).filter(|(_, _, _, t)| is_visible(t, may_see)).collect();
        all.sort_by_key(|(ended, id, _, t)| (Reverse(*ended), *id, Reverse(t.number)));
        let transactions: Json = all.into_iter().take(TRANSACTIONS_MAX).map(to_json).collect();

        let current = inner.reports.values().filter(|remote| remote.received_at.age() < REPORT_TTL_MS);
        let mut reports = vec![(me.overlay_address.as_str(), &own_report)];
        reports.extend(current.map(|remote| (remote.address.as_str(), &remote.report)));
        let watchers: Vec<Watchers> = reports.iter().map(|(_, report)| report.watchers).collect();
        let sum = |count: fn(&Watchers) -> u64| watchers.iter().map(count).fold(0, u64::saturating_add);
        let lag_ms = watchers.iter().map(|w| w.lag_milliseconds).max();
        json!({
            "transactions": transactions, "hot_keys": hottest(&reports, may_see),
            "watchers": { "plain": sum(|w| w.plain), "collections": sum(|w| w.collections) },
            "change_watches": { "lag_ms": lag_ms, "lost": sum(|w| w.lost), "gaps": sum(|w| w.gaps) },
        })
    }
}

/// Sums the nodes' reports per key, and returns the hottest keys. Each report comes with its node's address.
fn hottest(reports: &[(&str, &ActivityReport)], may_see: NameFilter<'_>) -> Json {
    // For each key: its operations per second, its conflicts, and the nodes that have reported it.
    let mut by_key: BTreeMap<_, (f64, f64, Vec<&str>)> = BTreeMap::new();
    for (address, report) in reports {
        let plain = report.hot_keys.iter().filter(|k| may_see(Name::key(&k.key))).map(|k| (None, k));
        let others = report.collection_hot_keys.iter().flat_map(|c| {
            let visible = c.keys.iter().filter(|k| may_see(Name::key_in(&c.collection, &k.key)));
            visible.map(|k| (Some(&c.collection), k))
        });
        for (collection, k) in plain.chain(others) {
            let sums = by_key.entry((collection, &k.key)).or_default();
            sums.0 += k.operations_per_second;
            sums.1 += k.conflicts;
            sums.2.push(address);
        }
    }
    let mut all: Vec<_> = by_key.into_iter().collect();
    all.sort_by(|(_, a), (_, b)| (b.0 + b.1).total_cmp(&(a.0 + a.1)));
    let one = |((collection, key), (operations, conflicts, nodes))| json!({ "collection": collection, "key": key, "operations": operations, "conflicts": conflicts, "nodes": nodes });
    all.into_iter().take(HOT_KEYS_MAX).map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::tx_report::{CollectionReport, TxEnd, TxPhase};
    use ring::Time;
    use store::Key;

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

    fn whole_report(of: &RecentActivity) -> ActivityReport {
        of.report(0, Watchers::default(), &|_| true)
    }

    #[test]
    fn local_and_remote_transactions_are_merged_without_duplicates() {
        let recent = RecentActivity::default();
        recent.record(&report(TxEnd::Conflict));
        let other = RecentActivity::default();
        other.record(&report(TxEnd::Committed));
        for _ in 0..2 {
            recent.add(&node("b"), whole_report(&other));
        }
        let all = recent.json(&node("a"), Watchers::default(), &|_| true);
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
            at.hot.record_access(None, &shown);
        }
        recent.add(&node("b"), whole_report(&other));
        let may_see = |name: Name<'_>| name == Name::key("shown");
        let all = recent.json(&node("a"), Watchers::default(), &may_see);
        assert!(!all.to_string().contains("hidden"), "{all}");
        let count = |name: &str| all[name].as_array().map(Vec::len);
        assert_eq!((count("transactions"), count("hot_keys")), (Some(2), Some(1)));
        let own = recent.report(0, Watchers::default(), &may_see);
        assert_eq!((own.transactions.len(), own.hot_keys.len()), (1, 1));
    }

    /// A node with a conflict on each of these keys of a collection.
    fn with_conflicts(keys: &[(&str, &str)]) -> RecentActivity {
        let recent = RecentActivity::default();
        for (name, key) in
            keys.iter().map(|(name, key)| (Key::new(name.as_bytes()), Key::new(key.as_bytes())))
        {
            let (conflict_keys, keys) = (vec![key.clone()], vec![(key, true)]);
            let collection =
                Some(CollectionReport { name, conflict_keys, keys, keys_count: 1, writes_count: 1 });
            recent.record(&TxReport {
                conflict_keys: Vec::new(),
                keys: Vec::new(),
                collection,
                ..report(TxEnd::Conflict)
            });
        }
        recent
    }

    #[test]
    fn the_keys_of_a_collection_are_shown_by_the_permissions_inside_it_at_every_node() {
        let keys = [("jobs", "shown"), ("jobs", "hidden"), ("hidden", "shown")];
        let recent = with_conflicts(&keys);
        let watchers = Watchers { plain: 3, collections: 1, lag_milliseconds: 700, lost: 2, gaps: 5 };
        recent.add(&node("b"), with_conflicts(&keys).report(0, watchers, &|_| true));
        let may_see = |name: Name<'_>| {
            matches!(name, Name::Key(_))
                || [Name::collection("jobs"), Name::key_in("jobs", "shown")].contains(&name)
        };
        let all = recent.json(&node("a"), watchers, &may_see);
        let text = format!("{all} {:?}", recent.report(0, watchers, &may_see));
        assert!(!text.contains("hidden"), "{text}");
        assert_eq!(
            all["hot_keys"],
            json!([{ "collection": "jobs", "key": "shown", "operations": 0.0, "conflicts": 2.0, "nodes": ["a:1", "b:1"] }])
        );
        assert_eq!(all["watchers"], json!({ "plain": 6, "collections": 2 }));
        assert_eq!(all["change_watches"], json!({ "lag_ms": 700, "lost": 4, "gaps": 10 }));
        let transactions = all["transactions"].as_array().expect("a list");
        assert_eq!(transactions.len(), 2, "{all}");
        for t in transactions {
            assert_eq!(
                (&t["collection"]["name"], &t["collection"]["conflict_keys"]),
                (&json!("jobs"), &json!(["shown"]))
            );
            assert_eq!(t["reason"], "its keys were changed or locked by others");
        }
    }

    #[test]
    fn retention_is_bounded() {
        let recent = RecentActivity::default();
        for i in 0..1000 {
            recent.record(&report(TxEnd::Committed));
            let one = RecentTransaction { number: i, at_milliseconds: i, ..RecentTransaction::default() };
            recent.add(
                &node(&format!("n{i}")),
                ActivityReport { transactions: vec![one], ..ActivityReport::default() },
            );
        }
        let inner = recent.inner.lock();
        assert_eq!((inner.own.len(), inner.others.len()), (TRANSACTIONS_MAX, TRANSACTIONS_MAX));
        assert_eq!((inner.reports.len(), inner.last), (NODES_MAX, 1000));
    }
}
