//! The results, as a Markdown table.

use super::GRACE;
use super::cluster::Store;
use super::fault::LastingFault;
use super::probes::Sample;
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The requests of one kind that were sent while a fault lasted.
pub(super) struct Count {
    sent: usize,
    errors: Vec<String>,
}

impl Count {
    pub(super) fn of(samples: &[Sample], period: &Range<Instant>) -> Count {
        let within = samples.iter().filter(|(sent, _)| period.contains(sent));
        Count { sent: within.clone().count(), errors: within.filter_map(|(_, r)| r.clone().err()).collect() }
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.errors.len(), self.sent)
    }
}

/// How one cluster fared under one fault.
pub(super) struct Row {
    pub(super) store: Store,
    pub(super) size: usize,
    pub(super) fault: LastingFault,
    /// Whether the victim led the etcd key space when the fault began.
    pub(super) was_leader: bool,
    pub(super) requests: Count,
    pub(super) readiness: Count,
    pub(super) kube_calls: Count,
    pub(super) watch_ended: bool,
    /// When the last failed request to a healthy member was sent, counted from the start of the fault.
    pub(super) last_failure: Option<Duration>,
}

impl Row {
    /// What has gone wrong at healthy members.
    pub(super) fn problems(&self) -> Vec<String> {
        let name = format!("{} on {} nodes", self.fault, self.size);
        let counts = [
            ("requests", &self.requests),
            ("readiness checks", &self.readiness),
            ("calls of kube-apiserver", &self.kube_calls),
        ];
        let problem = |(what, count): (&str, &Count)| match count.errors.first() {
            Some(first) => Some(format!("{name}: {count} {what} failed, the first: {first}")),
            None => (count.sent == 0).then(|| format!("{name}: there were no {what}")),
        };
        let watch = self.watch_ended.then(|| format!("{name}: kube-apiserver ended its client's watch"));
        counts.into_iter().filter_map(problem).chain(watch).collect()
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Row { store, size, fault, requests, readiness, kube_calls, .. } = self;
        let role = if self.was_leader { "leader" } else { "follower" };
        let watch = if self.watch_ended { ", watch ended" } else { "" };
        let last = self.last_failure.map_or("none".to_owned(), |at| format!("{:.1} s", at.as_secs_f64()));
        write!(
            f,
            "| {fault} | {size} | {store} | {role} | {requests} | {readiness} | {kube_calls}{watch} | {last} |"
        )
    }
}

/// Sorts the rows so that the two stores are adjacent, and formats them.
pub(super) fn render(rows: &mut [Row]) -> String {
    rows.sort_by_key(|row| (row.fault, row.size, row.store));
    let rows: Vec<String> = rows.iter().map(Row::to_string).collect();
    format!(
        "Failures at the healthy members, from {GRACE:?} after the start of the fault:\n\n\
         | fault | members | store | victim | requests | readiness checks | kube-apiserver's calls | last failed request sent at |\n\
         |---|---|---|---|---|---|---|---|\n{}\n",
        rows.join("\n")
    )
}
