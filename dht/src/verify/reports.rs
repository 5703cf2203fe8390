//! A bounded list of the latest reports that the replicas of a partition were found to differ. Every node
//! keeps one in memory, so the reports outlast the restart of the faulty node.
//!
//! A report describes either a *repair*, in which a wrong replica was discarded, or a *dispute*, in which
//! none was discarded.

use messages::verify::DifferenceReport;
use ring::Time;
use std::collections::VecDeque;

/// The size limit of all reports together.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// The reports and when they arrived, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Reports(VecDeque<(Time, DifferenceReport)>);

impl Reports {
    /// Adds a report, and drops older ones to stay within the size limit. A dispute is reported again by
    /// every comparison of its partition, so only the latest report on it is kept.
    pub(super) fn add(&mut self, now: Time, report: DifferenceReport) {
        // Of this partition's earlier reports, only those on discarded replicas stay, unless the new one is a
        // duplicate.
        self.0.retain(|(_, kept)| {
            kept.partition != report.partition || (kept.has_discarded() && *kept != report)
        });
        self.0.push_back((now, report));
        let mut bytes: usize = self.0.iter().map(|(_, kept)| kept.wire_bytes()).sum();
        while bytes > KEPT_BYTES_MAX {
            // A repair's report is the only evidence left of the discarded replica. So the oldest dispute is
            // dropped first, not counting the new report, and the oldest repair only if there is none.
            let older = self.0.len() - 1;
            let first = self.0.iter().take(older).position(|(_, kept)| !kept.has_discarded()).unwrap_or(0);
            bytes -= self.0.remove(first).map_or(bytes, |(_, dropped)| dropped.wire_bytes());
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(Time, DifferenceReport)> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::verify::{ComparedReplica, DifferingItem, Provenance};
    use ring::{NodeId, NodeRef, PartitionId};
    use store::{DigestCursor, Key};

    fn report(partition: u32, is_discarded: bool) -> DifferenceReport {
        let node = NodeRef { id: NodeId(1), addr: ([10, 0, 0, 1], 1).into() };
        let name = DigestCursor { key: Key::new(&[0; 60_000]), ..DigestCursor::default() };
        DifferenceReport {
            partition: PartitionId(partition),
            groups: vec![vec![ComparedReplica { node, provenance: Provenance::Independent, is_discarded }]],
            items: vec![DifferingItem { name, states: Vec::new() }],
            is_complete: true,
        }
    }

    #[test]
    fn reports_are_bounded_and_disputes_displace_no_repair() {
        let mut reports = Reports::default();
        reports.add(Time(0), report(0, true));
        (0..100).for_each(|partition| reports.add(Time(1), report(partition, false)));
        assert!(reports.iter().map(|(_, kept)| kept.wire_bytes()).sum::<usize>() <= KEPT_BYTES_MAX);
        assert_eq!(reports.0.front(), Some(&(Time(0), report(0, true))));
        assert_eq!(reports.0.back(), Some(&(Time(1), report(99, false))));
    }
}
