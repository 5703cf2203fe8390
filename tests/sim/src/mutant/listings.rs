//! Mutations of the rules of transactions that list plain keys.

use super::{MutantNode, Rule};
use messages::Message;
use messages::find::Found;
use messages::message::{AttemptResult, PartitionOp};
use messages::scan::ScanSpace;
use messages::tx::listed::{ReadPoints, ScanRole};
use std::sync::Arc;
use store::Action;
use store::key::LISTING_FLAG;

impl MutantNode {
    /// Changes a check or a lock request as it reaches a leader.
    pub(super) fn mutate_listing_request(&self, message: &mut Message) {
        let scan = match message {
            Message::Scan(_, request) => &mut request.scan,
            Message::Attempt { op: PartitionOp::Scan(_, scan), .. } => &mut **scan,
            Message::Attempt {
                partition,
                op: PartitionOp::Execute(_, Action::Prepare { tx, accesses }),
                ..
            } => {
                let rule = if tx.partition == *partition {
                    Rule::ListingCutsAbort
                } else {
                    Rule::ListingLocksFlagged
                };
                if self.rule == rule {
                    accesses.keys.retain(|accessed| accessed.key.as_bytes() != LISTING_FLAG);
                }
                return;
            }
            _ => return,
        };
        let Some(ScanRole::Check(check)) = &mut scan.role else { return };
        match self.rule {
            Rule::ListingChangesChecked => {
                for range in &mut Arc::make_mut(check).ranges {
                    let latest = (0..).map(ring::PartitionId).map_while(|id| {
                        let own = self.partition(id).map(|p| p.records.read_point(p.log.chosen()));
                        range.points.get(id).map(|listed| (id, own.unwrap_or(listed)))
                    });
                    range.points = ReadPoints::earliest(latest.collect());
                }
            }
            // The check then reports every intent instead of waiting, and its reply loses them.
            Rule::ListingIntentsChecked => Arc::make_mut(check).started_us = u64::MAX,
            Rule::ListingChecksAll if scan.space != ScanSpace::Plain => Arc::make_mut(check).ranges.clear(),
            _ => {}
        }
    }

    /// Removes changed keys from the reply to a check, which has no read points.
    pub(super) fn mutate_check_reply(&self, message: &mut Message) {
        let page = match message {
            Message::ScanReply(_, reply) => &mut reply.page,
            Message::AttemptReply { result: AttemptResult::Scanned(_, result), .. } => match &mut **result {
                Ok(page) => page,
                Err(_) => return,
            },
            _ => return,
        };
        let is_dropped = |found: &Found| {
            let mut states = self.node.partitions().map(|p| p.records.lookup(&found.item.key));
            match self.rule {
                _ if !found.is_unresolved => false,
                Rule::ListingIntentsChecked => states.any(|state| state.is_write_locked()),
                Rule::ListingDeletionsChecked => {
                    states.all(|state| state.record.is_none() && state.lock.is_none())
                }
                _ => false,
            }
        };
        if page.read_points.is_empty() {
            page.found.retain(|found| !is_dropped(found));
        }
    }
}
