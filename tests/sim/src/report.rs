//! The totals of many runs, as text.

use crate::cluster::Residue;
use crate::coverage::Coverage;
use crate::run::SimOutcome;
use crate::stale::StaleCounts;
use core::fmt;
use core::time::Duration;
use std::collections::BTreeMap;

/// The totals of many runs.
#[derive(Debug, Default)]
pub struct Totals {
    runs: u64,
    failed: u64,
    ops: [u64; 4],
    transactions: [u64; 3],
    stale_reads: StaleCounts,
    undisturbed: (u64, u64),
    faults: BTreeMap<&'static str, u64>,
    messages: u64,
    events: u64,
    uptime: Duration,
    uptime_under_faults: Duration,
    undecided: usize,
    residue: Residue,
    coverage: Coverage,
}

impl Totals {
    /// Adds a run.
    pub fn add(&mut self, o: &SimOutcome) {
        self.runs += 1;
        self.failed += u64::from(o.violation.is_some());
        for (a, b) in self.ops.iter_mut().zip(o.ops) {
            *a += b;
        }
        for (a, b) in self.transactions.iter_mut().zip(o.transactions) {
            *a += b;
        }
        self.stale_reads.answers += o.stale_reads.answers;
        self.stale_reads.outdated += o.stale_reads.outdated;
        self.stale_reads.not_found += o.stale_reads.not_found;
        self.undisturbed.0 += o.undisturbed.0;
        self.undisturbed.1 += o.undisturbed.1;
        for (k, n) in &o.faults {
            *self.faults.entry(k).or_default() += n;
        }
        for (k, n) in [
            ("messages lost", o.network.lost),
            ("messages cut", o.network.cut),
            ("messages duplicated", o.network.duplicated),
            ("messages replayed late", o.network.replayed),
        ] {
            *self.faults.entry(k).or_default() += n;
        }
        self.messages += o.network.sent;
        self.events += o.events;
        self.uptime += o.uptime;
        self.uptime_under_faults += o.uptime_under_faults;
        self.undecided += o.undecided;
        self.residue.replicas_max = self.residue.replicas_max.max(o.residue.replicas_max);
        self.residue.entries += o.residue.entries;
        self.coverage.merge(&o.coverage);
    }

    /// How many runs failed.
    pub fn failed(&self) -> u64 {
        self.failed
    }
}

fn percent(part: u64, whole: u64) -> String {
    match part.saturating_mul(1000).checked_div(whole) {
        None => "-".to_owned(),
        Some(p) => format!("{}.{} %", p / 10, p % 10),
    }
}

fn hours(time: Duration) -> String {
    let minutes = time.as_secs() / 60;
    format!("{}.{:02}", minutes / 60, minutes % 60 * 100 / 60)
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [answered, refused, failed, unknown] = self.ops;
        let all = answered + refused + failed + unknown;
        writeln!(f, "runs: {}, failed: {}", self.runs, self.failed)?;
        writeln!(
            f,
            "operations: {all}; ok {answered}, refused by state {refused}, not applied {failed}, unknown {unknown}; \
             {} answered, outside of outages {} of {}",
            percent(answered + refused, all),
            percent(self.undisturbed.1, self.undisturbed.0),
            self.undisturbed.0,
        )?;
        let [committed, aborted, lost] = self.transactions;
        if committed + aborted + lost > 0 {
            writeln!(
                f,
                "transactions: {}; committed {committed}, aborted {aborted}, unknown {lost}",
                committed + aborted + lost
            )?;
        }
        let StaleCounts { answers, outdated, not_found } = self.stale_reads;
        writeln!(f, "stale answers: {answers}; outdated {outdated}, not found {not_found}")?;
        writeln!(
            f,
            "simulated node-hours: {}, of these under faults {}; messages {}, events {}; inconclusive keys: {}",
            hours(self.uptime),
            hours(self.uptime_under_faults),
            self.messages,
            self.events,
            self.undecided
        )?;
        writeln!(
            f,
            "at the end of runs: at most {} replicas at a node, {} entries in all logs",
            self.residue.replicas_max, self.residue.entries
        )?;
        writeln!(f, "faults that took effect:")?;
        for (k, n) in &self.faults {
            writeln!(f, "  {n:>10} {k}")?;
        }
        writeln!(f, "reached:")?;
        for (k, n) in self.coverage.reached() {
            writeln!(f, "  {n:>10} {k}")?;
        }
        let never = self.coverage.never_reached();
        if never.is_empty() {
            return write!(f, "never reached: nothing that is expected");
        }
        write!(f, "never reached: {}", never.join(", "))
    }
}
