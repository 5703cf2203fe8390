//! The strict serializability checker: finds and names cycles in the dependency graph.
//!
//! The versions in replies give the order of each key's writes, so dependencies are known rather than
//! inferred. A history without a cycle has a serial order that respects real time.
//!
//! Invariants:
//! 1. A history that is rejected cannot have come from a strictly serializable store.
//! 2. A transaction of unknown outcome counts as committed if and only if one of its writes was observed.
//! 3. Of the attempts of one call of the application, at most one writes.
//!
//! Source: Adya 1999 for the names (G0, G1a, G1b, G1c, G-single, G2); Elle (Kingsbury, Alvaro 2020) for the
//! method; real-time order uses one barrier node per completion, which keeps the number of edges linear.

use super::graph::{Edge, Graph};
use super::recorded::{ObservedOutcome, RecordedTx};
use core::fmt;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

/// An isolation anomaly found in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// Its name.
    pub name: String,
    /// The transactions that show it.
    pub text: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:\n{}", self.name, self.text)
    }
}

fn anomaly<T>(name: &str, text: String) -> Result<T, Anomaly> {
    Err(Anomaly { name: name.to_owned(), text })
}

/// A write's transaction and, if known, its version.
#[derive(Clone, Debug)]
struct WriteInfo {
    txn: usize,
    version: Option<u64>,
    is_overwritten: bool,
}

struct Observations<'a> {
    txns: &'a [RecordedTx],
    writes: BTreeMap<(Key, u64), WriteInfo>,
    /// Transactions that took effect.
    live: BTreeSet<usize>,
}

/// Checks all transactions of a run.
pub fn check(txns: &[RecordedTx]) -> Result<(), Anomaly> {
    let mut observations = Observations { txns, writes: BTreeMap::new(), live: BTreeSet::new() };
    observations.gather()?;
    observations.take_reads()?;
    observations.lists_keep_all()?;
    observations.calls_apply_once()?;
    let order = observations.order()?;
    observations.uncommitted_reads_are_current(&order)?;
    let graph = observations.dependencies(&order);
    report(txns, &graph)?;
    report(txns, &observations.with_real_time(graph))
}

impl Observations<'_> {
    fn gather(&mut self) -> Result<(), Anomaly> {
        for (i, t) in self.txns.iter().enumerate() {
            if t.outcome == ObservedOutcome::Committed {
                self.live.insert(i);
            }
            for w in &t.writes {
                let known = WriteInfo { txn: i, version: w.version, is_overwritten: w.is_overwritten };
                if self.writes.insert((w.key.clone(), w.write), known).is_some() {
                    return anomaly("a write number was used twice", t.to_string());
                }
            }
        }
        Ok(())
    }

    fn take_reads(&mut self) -> Result<(), Anomaly> {
        for t in self.txns {
            for r in &t.reads {
                let Some(w) = r.write else { continue };
                let Some(known) = self.writes.get_mut(&(r.key.clone(), w)) else {
                    return anomaly("garbage read", format!("  no transaction wrote #{w}\n=>{t}"));
                };
                let Some(writer) = self.txns.get(known.txn) else { continue };
                if known.is_overwritten {
                    return anomaly("G1b (intermediate read)", format!("  {writer}\n=>{t}"));
                }
                if writer.outcome == ObservedOutcome::Aborted {
                    return anomaly("G1a (aborted read)", format!("  {writer}\n=>{t}"));
                }
                if *known.version.get_or_insert(r.version) != r.version {
                    return anomaly("a write has two versions", format!("  {writer}\n=>{t}"));
                }
                self.live.insert(known.txn);
            }
        }
        Ok(())
    }

    /// Checks that lists contain no duplicates, that all reads agree on the order, and that the last read of
    /// a list contains every committed append that completed before it.
    fn lists_keep_all(&mut self) -> Result<(), Anomaly> {
        let mut longest: BTreeMap<&Key, (&Vec<u64>, &RecordedTx)> = BTreeMap::new();
        for t in self.txns {
            for (r, list) in t.reads.iter().filter_map(|r| Some((r, r.list.as_ref()?))) {
                let distinct: BTreeSet<u64> = list.iter().copied().collect();
                if distinct.len() != list.len() {
                    return anomaly("duplicate append", format!("=>{t}"));
                }
                match longest.get(&r.key) {
                    // Among reads of equal length keep the latest, which follows the most completions.
                    Some((l, _)) if l.len() > list.len() && l.starts_with(list) => {}
                    Some((l, other)) if !list.starts_with(l) => {
                        let text = format!("  {l:?} {other}\n=>{list:?} {t}");
                        return anomaly("lists disagree", text);
                    }
                    _ => drop(longest.insert(&r.key, (list, t))),
                }
            }
        }
        // A transaction with one observed append must have taken effect entirely.
        for ((key, write), known) in &self.writes {
            if longest.get(key).is_some_and(|(l, _)| l.contains(write)) {
                self.live.insert(known.txn);
            }
        }
        for i in &self.live {
            let Some(t) = self.txns.get(*i) else { continue };
            for w in t.writes.iter().filter(|w| w.is_append) {
                let Some((list, reader)) = longest.get(&w.key) else { continue };
                if t.outcome == ObservedOutcome::Aborted && list.contains(&w.write) {
                    return anomaly("G1a (aborted read)", format!("  {t}\n=>{reader}"));
                }
                let has_ended = t.completed.is_some_and(|c| c < reader.invoked);
                if !list.contains(&w.write)
                    && (has_ended || t.outcome == ObservedOutcome::Unknown && is_last(self.txns, reader))
                {
                    return anomaly(
                        "a transaction took effect in part, or was lost",
                        format!("  {t}\n=>{reader}"),
                    );
                }
            }
        }
        Ok(())
    }

    fn calls_apply_once(&self) -> Result<(), Anomaly> {
        let mut applied = BTreeMap::new();
        for t in self.live.iter().filter_map(|i| self.txns.get(*i)).filter(|t| !t.writes.is_empty()) {
            if let Some(earlier) = applied.insert(t.call, t) {
                return anomaly("a call was applied twice", format!("  {earlier}\n=>{t}"));
            }
        }
        Ok(())
    }

    /// The writes of each key that took effect and whose version is known, in the order of versions.
    fn order(&self) -> Result<BTreeMap<Key, Vec<(u64, usize)>>, Anomaly> {
        let mut out: BTreeMap<Key, BTreeMap<u64, usize>> = BTreeMap::new();
        for ((key, _), known) in &self.writes {
            let Some(version) = known.version.filter(|_| self.live.contains(&known.txn)) else { continue };
            if known.is_overwritten {
                continue;
            }
            if let Some(other) = out.entry(key.clone()).or_default().insert(version, known.txn)
                && let (Some(a), Some(b)) = (self.txns.get(other), self.txns.get(known.txn))
            {
                return anomaly("a version has two writes", format!("  {a}\n=>{b}"));
            }
        }
        Ok(out.into_iter().map(|(k, v)| (k, v.into_iter().collect())).collect())
    }

    /// The reads of a transaction that did not commit need not fit together, but each of them is
    /// linearizable.
    fn uncommitted_reads_are_current(&self, order: &BTreeMap<Key, Vec<(u64, usize)>>) -> Result<(), Anomaly> {
        for (_, t) in self.txns.iter().enumerate().filter(|(i, _)| !self.live.contains(i)) {
            for r in &t.reads {
                let seen = if r.write.is_some() { r.version } else { 0 };
                let later = order.get(&r.key).into_iter().flatten().filter(|(version, _)| *version > seen);
                let mut writers = later.filter_map(|(_, writer)| self.txns.get(*writer));
                if let Some(writer) = writers.find(|w| w.completed.is_some_and(|end| end < t.invoked)) {
                    return anomaly("stale read", format!("  {writer}\n=>{t}"));
                }
            }
        }
        Ok(())
    }

    fn dependencies(&self, order: &BTreeMap<Key, Vec<(u64, usize)>>) -> Graph {
        let mut graph = Graph::new(self.txns.len());
        for line in order.values() {
            for pair in line.windows(2) {
                if let [a, b] = pair {
                    graph.add(a.1, b.1, Edge::WriteWrite);
                }
            }
        }
        for (i, t) in self
            .txns
            .iter()
            .enumerate()
            .filter(|(i, t)| t.outcome == ObservedOutcome::Committed || self.live.contains(i))
        {
            for r in &t.reads {
                let Some(line) = order.get(&r.key) else { continue };
                if let Some(w) = r.write.and_then(|w| self.writes.get(&(r.key.clone(), w))) {
                    graph.add(w.txn, i, Edge::WriteRead);
                }
                // An absent key has no version. Deletable keys are not recorded as absent, so it was never
                // written.
                let seen = if r.write.is_some() { r.version } else { 0 };
                let next = line.partition_point(|w| w.0 <= seen);
                if let Some((_, writer)) = line.get(next) {
                    graph.add(i, *writer, Edge::ReadWrite);
                }
            }
        }
        graph
    }

    /// Adds real-time edges through a chain of barriers, one per completion.
    fn with_real_time(&self, mut graph: Graph) -> Graph {
        let mut ends: Vec<(u64, usize)> =
            self.live.iter().filter_map(|i| Some((self.txns.get(*i)?.completed?, *i))).collect();
        ends.sort_unstable();
        let mut barriers: Vec<(u64, usize)> = Vec::new();
        for (end, txn) in ends {
            let barrier = graph.add_node();
            graph.add(txn, barrier, Edge::RealTime);
            if let Some((_, before)) = barriers.last() {
                graph.add(*before, barrier, Edge::RealTime);
            }
            barriers.push((end, barrier));
        }
        for i in &self.live {
            let Some(t) = self.txns.get(*i) else { continue };
            let at = barriers.partition_point(|b| b.0 < t.invoked);
            if let Some((_, barrier)) = at.checked_sub(1).and_then(|i| barriers.get(i)) {
                graph.add(*barrier, *i, Edge::RealTime);
            }
        }
        graph
    }
}

fn is_last(txns: &[RecordedTx], reader: &RecordedTx) -> bool {
    txns.iter().all(|t| t.invoked <= reader.invoked || t.writes.is_empty())
}

fn report(txns: &[RecordedTx], graph: &Graph) -> Result<(), Anomaly> {
    let Some(component) = graph.components().into_iter().min_by_key(Vec::len) else { return Ok(()) };
    let cycle = graph.shortest_cycle(&component);
    let count = |e: Edge| cycle.iter().filter(|c| c.1 == e).count();
    let base = match (count(Edge::ReadWrite), count(Edge::WriteRead)) {
        (0, 0) => "G0 (write cycle)",
        (0, _) => "G1c (circular information flow)",
        (1, _) => "G-single (read skew or lost update)",
        (_, _) => "G2 (write skew or long fork)",
    };
    let real_time = if count(Edge::RealTime) > 0 { "-realtime" } else { "" };
    let mut text = String::new();
    for (node, edge) in &cycle {
        if let Some(t) = txns.get(*node) {
            text.push_str(&format!("  {t}\n    then {edge:?}\n"));
        }
    }
    anomaly(&format!("{base}{real_time}"), text)
}
