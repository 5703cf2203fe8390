//! The steps of a coordinator for a transaction that lists plain keys.
//!
//! The commit locks all its keys, those of the decision partition too. One sweep then checks that no listed
//! range has changed, and the conclusion follows. Each partition is unchanged from the listing to its check,
//! so all of them are unchanged at the instant at which the sweep begins. The transaction takes effect at
//! that instant.
//!
//! No read may return a key's old value after that instant. So the commit *flags* its locks, by also locking
//! a hidden key (`LISTING_FLAG`), which makes the reads of its written keys wait for the decision.
//!
//! A retry first queues for the prefixes that it is going to list, all of them in one partition. Its listings
//! then reserve their ranges at every node (`context::reserved_ranges`).
//!
//! Invariants:
//! 1. The check begins after all write intents are logged and flagged, or after the keys were validated.
//! 2. A commit goes on only if every partition has reported its ranges as unchanged.
//!
//! Source: `docs/design/transactions.md`, "Listing plain keys".

use super::plan::Participant;
use super::resolving::OtherSendings;
use super::{Coordinator, CoordinatorOutput, Round, Stage, not_applied};
use crate::gateway::{GatewayOp, OperationResult};
use crate::txn::quota::CHECKS_IN_FLIGHT_MAX;
use crate::txn::reservations::range_queues;
use core::time::Duration;
use messages::api::{Failure, Reply};
use messages::commit::{ANY_SUFFIX, ItemReservation, PointRead};
use messages::message::{AttemptResult, Rejection};
use messages::scan::{Scan, ScanPage, ScanSpace};
use messages::tx::Turn;
use messages::tx::listed::{RangeCheck, ScanRole};
use ring::PartitionId;
use smallvec::SmallVec;
use std::sync::Arc;
use store::collection::{KeyRange, PageBudget};
use store::key::LISTING_FLAG;
use store::transaction::access::{Access, Evaluation, KeyAccess};
use store::{Key, ObservedState};

/// The limits on the changed keys that a check reports.
const CHANGED_KEYS: PageBudget = PageBudget { keys_max: 16, bytes_max: 16 << 10 };

/// A check that has begun.
#[derive(Debug)]
pub(super) struct Check {
    scan: Scan,
    /// The partitions that the sweep has left out, and that have yet to be asked.
    unasked: Vec<PartitionId>,
    /// How the run goes on if the ranges are unchanged.
    then: fn(&mut Coordinator),
}

impl Participant {
    /// Whether the partition has locked a key whose write intent it does not have yet.
    pub(super) fn lacks_intents(&self) -> bool {
        self.evaluation != Some(Evaluation::Complete)
            || self.keys.iter().any(|key| key.access == Access::Reserve)
    }
}

impl Coordinator {
    /// Asks for the turn at the reserved prefixes. Their queues are keys of one hidden collection
    /// (`range_queues`), each of which is marked as a prefix by `ANY_SUFFIX`.
    pub(super) fn queue_for_prefixes(&mut self, turn: Turn) {
        let name_of = |prefix: &Key| Key::new(&[prefix.as_bytes(), &[ANY_SUFFIX]].concat());
        let (collection, keys) =
            (range_queues(), self.call.request.reserved_prefixes.iter().map(name_of).collect());
        let partition = self.partition(&collection);
        let reservation = Some(ItemReservation { collection, keys, turn });
        let read = GatewayOp::Point(Box::new(PointRead { extra_retention: Duration::ZERO, reservation }));
        self.submit(Stage::Queueing, SmallVec::from([(0, partition, read)]));
    }

    /// Begins the run's reads if it has the turn. `Locked` means that it is still waiting, and `Queued` then
    /// lets the client's next attempt keep its place.
    pub(super) fn on_queued(&mut self, result: &OperationResult) -> Result<(), Failure> {
        if let (OperationResult::Rejected(Rejection::Locked), Some(turn)) = (result, self.call.turn) {
            return Err(Failure::Queued { place: turn.started_us });
        } else if !matches!(result, OperationResult::Answered(_)) {
            return Err(not_applied(result));
        }
        self.read_new_keys();
        Ok(())
    }

    /// Adapts the planned commit: all keys are locked, and if any is written, the locks are flagged.
    pub(super) fn plan_for_ranges(&mut self) {
        // This also rules out a joint entry.
        self.call.locks_decider = true;
        let writes =
            |participant: &Participant| participant.keys.iter().any(|key| key.access != Access::Read);
        if !self.participants.iter().any(writes) {
            return;
        }
        for participant in &mut self.participants {
            for planned in &mut participant.keys {
                // The coordinator may have to read this key under its lock, and would wait for its own
                // intent. So the key is locked without one, and gets it in a later round.
                if planned.wants_value && matches!(planned.access, Access::Write(_) | Access::Rewrite(_)) {
                    planned.access = Access::Reserve;
                }
            }
            // A cut finds the transaction by the flag in its decision partition.
            if writes(participant) || participant.id == self.decider {
                let (key, seen) = (Key::new(LISTING_FLAG), ObservedState::Any);
                participant.keys.push(KeyAccess { key, seen, access: Access::Read, wants_value: false });
            }
        }
    }

    /// Whether the run has to check its ranges before it decides or replies.
    #[inline]
    pub(super) fn has_unchecked_ranges(&self) -> bool {
        self.log.has_ranges() && self.call.request.commit && self.range_check.is_none()
    }

    /// Begins the check. If it passes, the run goes on with `then`.
    pub(super) fn check_ranges(&mut self, then: fn(&mut Coordinator)) {
        let (ranges, started_us) = (self.log.trailer.ranges.clone(), self.accesses(Vec::new()).started_us);
        let role = Some(ScanRole::Check(Arc::new(RangeCheck { ranges, tx: self.tx, started_us })));
        let scan = Scan { role, ..Scan::new(ScanSpace::Plain, KeyRange::all(), CHANGED_KEYS) };
        self.stage = Stage::Checking;
        self.outputs.push_back(CoordinatorOutput::Sweep(Box::new(scan.clone())));
        self.range_check = Some(Box::new(Check { scan, unasked: Vec::new(), then }));
    }

    /// Handles the result of [`CoordinatorOutput::Sweep`].
    pub(in crate::txn) fn on_swept(&mut self, reply: Reply) {
        if let (Reply::Swept(swept), Some(check)) = (&reply, &mut self.range_check) {
            check.unasked = swept.missing.iter().collect();
            self.continue_check(changed_keys(&swept.page));
        } else if let Reply::Failed(failure @ Failure::Unavailable { .. }) = reply {
            self.fail(failure);
        } else {
            // The nodes had no room for the sweep, so it may succeed after a pause. The list is empty because
            // the run has waited for no key.
            self.on_interrupted(Vec::new());
        }
    }

    /// Handles the answers of partitions that the sweep has left out.
    pub(super) fn on_partitions_checked(&mut self, round: Round) -> Result<(), Failure> {
        let (mut changed, mut has_timed_out) = (Vec::new(), false);
        for (_, result) in round {
            if let OperationResult::Answered(AttemptResult::Scanned(_, page)) = &result
                && let Ok(page) = &**page
            {
                changed.extend(changed_keys(page));
            } else if result == OperationResult::Rejected(Rejection::Locked) {
                // The check has waited too long for a lock. The run is retried, unless a change makes it a
                // conflict.
                has_timed_out = true;
            } else {
                return Err(not_applied(&result));
            }
        }
        if has_timed_out && changed.is_empty() {
            self.on_interrupted(Vec::new());
        } else {
            self.continue_check(changed);
        }
        Ok(())
    }

    /// Ends the run with a conflict, asks further partitions, or goes on (invariant 2).
    fn continue_check(&mut self, changed: Vec<Key>) {
        let Some(check) = &mut self.range_check else { return };
        if !changed.is_empty() {
            self.outputs.push_back(CoordinatorOutput::Checked { has_changed: true });
            // The cause may be a write intent that is dropped again, so a delayed sending could still pass
            // its check.
            self.on_conflict(changed, OtherSendings::MayStillCommit);
        } else if check.unasked.is_empty() {
            let then = check.then;
            self.outputs.push_back(CoordinatorOutput::Checked { has_changed: false });
            then(self);
        } else {
            let next = check.unasked.split_off(check.unasked.len().saturating_sub(CHECKS_IN_FLIGHT_MAX));
            let ask = |(index, id)| {
                let scan = Scan { space: ScanSpace::Partition(id), ..check.scan.clone() };
                (index, id, GatewayOp::Find(Box::new(scan)))
            };
            let operations = next.into_iter().enumerate().map(ask).collect();
            self.submit(Stage::Checking, operations);
        }
    }
}

/// The keys that a check has found changed. The list is empty only if the ranges are unchanged.
fn changed_keys(page: &ScanPage) -> Vec<Key> {
    page.found.iter().map(|found| found.item.key.clone()).collect()
}
