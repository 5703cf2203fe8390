//! A leader's part in transactions that list plain keys.
//!
//! A range of plain keys lies in all partitions, so it cannot be locked. Instead, a transaction's *listing*
//! is a scan that also returns each partition's read point. During the commit, a second scan, the *check*,
//! makes sure in each partition that the range is unchanged since then. The transaction takes effect when its
//! check begins, which is before its decision. So a cut must not fall between the two, and aborts it.
//!
//! A sweep serves both scans in the partitions in which no write intent is in the way, and leaves out the
//! others. The gateway then sends the same scan to each of those, and it waits here.
//!
//! If a transaction has listed keys and writes, it takes a shared lock on the key `LISTING_FLAG`, by which a
//! partition recognises it. Its id names its decision partition (`TxId::partition`).
//!
//! Invariants:
//! 1. A check passes only if the change log proves that no key of a range has changed since its read point,
//!    and no other transaction has a write intent there.
//! 2. A check waits only for younger transactions, which recovery aborts, so there is no deadlock.
//! 3. A listing waits for the write intents that it finds on arrival. That is only for progress: an intent
//!    that is applied after the read point fails the check, even if the listing has seen it.
//! 4. No cut has an undecided transaction that has listed keys and may have checked them.
//!
//! Source: `docs/design/transactions.md`, "Listing plain keys".

use super::candidates::STEP_WORK_BYTES;
use super::{AttemptCaller, Partition};
use crate::context::Context;
use core::time::Duration;
use messages::find::Found;
use messages::message::{AttemptResult, Rejection};
use messages::options::Options;
use messages::previous_scans::Dialect;
use messages::scan::{Scan, ScanPage};
use messages::tx::listed::{RangeCheck, ScanRole};
use ring::Time;
use std::collections::BTreeSet;
use store::collection::KeyRange;
use store::key::LISTING_FLAG;
use store::{Command, Key, TxId};

/// The most changes that one check compares with its ranges in a partition. Beyond that it fails, as after a
/// *gap*, which means that the change log has forgotten changes since the read point.
const COMPARED_CHANGES_MAX: usize = 1 << 18;
/// The work of one such comparison.
const COMPARISON_WORK_BYTES: usize = 8;

/// What a check has found in one partition.
#[derive(Debug)]
pub(crate) enum RangeVerdict {
    Unchanged,
    /// This key has changed or is about to. After a gap, it is the first bound of the range.
    Changed(Key),
    /// The outcome depends on these younger transactions.
    Awaits(BTreeSet<TxId>),
}

/// The page with which a check reports a changed key. An empty page means that nothing has changed.
pub(crate) fn page_of_change(key: Key) -> ScanPage {
    ScanPage { found: vec![Found::unresolved(key)], ..ScanPage::default() }
}

/// A scan whose leadership check has succeeded, and that waits for transactions to release their locks.
#[derive(Debug)]
pub(super) struct BlockedScan {
    pub(super) caller: AttemptCaller,
    scan: Scan,
    /// The transactions whose locks it waits for.
    awaited: BTreeSet<TxId>,
    since: Time,
}

impl BlockedScan {
    /// The start time of its transaction, if that may abort younger ones. A listing may do so only if it has
    /// a reservation, which it has after a conflict. `Ends` only fetches the ends of the logs, and never
    /// waits.
    fn started_us(&self) -> Option<u64> {
        match self.scan.role.as_ref()? {
            ScanRole::Listing(reservation) => Some(reservation.as_ref()?.turn.started_us),
            ScanRole::Check(check) => Some(check.started_us),
            ScanRole::Ends => None,
        }
    }
}

impl Partition {
    /// Whether a listing of this range should wait (invariant 3).
    #[inline]
    pub(crate) fn has_intent_in(&self, span: &KeyRange) -> bool {
        !self.records.has_no_locks() && self.records.intents_in(span).next().is_some()
    }

    /// Checks the ranges against the applied state (invariant 1), and takes the effort from `work_left`.
    pub(crate) fn check_ranges(
        &self,
        ctx: &mut Context,
        check: &RangeCheck,
        work_left: &mut usize,
    ) -> RangeVerdict {
        let (mut awaited, mut compared) = (BTreeSet::new(), 0);
        let mut changed = None;
        for range in &check.ranges {
            let since = range.points.get(self.id);
            // `passed` is the part of the range that the listing has covered. The search ends at the first
            // changed key in that part, or at the limit.
            let changes = since.and_then(|since| self.records.changes_since(since, self.log.chosen()));
            let is_last = |key: &&Key| {
                compared += 1;
                compared > COMPARED_CHANGES_MAX || range.passed.contains(key)
            };
            changed = match changes.map(|mut keys| keys.find(is_last)) {
                // No key has changed, but one may be about to.
                Some(None) => self.older_intent(check, &range.passed, &mut awaited),
                Some(Some(key)) if range.passed.contains(key) => Some(key),
                // The limit was reached, or there is a gap.
                Some(Some(_)) | None => {
                    ctx.totals.range_gaps += 1;
                    Some(&range.passed.from)
                }
            };
            if changed.is_some() {
                break;
            }
        }
        let work_bytes = STEP_WORK_BYTES + COMPARISON_WORK_BYTES * (compared + check.ranges.len());
        *work_left = work_left.saturating_sub(work_bytes);
        match changed {
            Some(key) => RangeVerdict::Changed(key.clone()),
            None if awaited.is_empty() => RangeVerdict::Unchanged,
            None => RangeVerdict::Awaits(awaited),
        }
    }

    /// A key of the range that an older transaction is about to write. The younger ones are added to
    /// `younger`.
    fn older_intent(
        &self,
        check: &RangeCheck,
        span: &KeyRange,
        younger: &mut BTreeSet<TxId>,
    ) -> Option<&Key> {
        if self.records.has_no_locks() {
            return None;
        }
        for (key, tx) in self.records.intents_in(span).filter(|(_, tx)| Some(*tx) != check.tx) {
            // Of two transactions with the same age, neither waits for the other. The check does wait for an
            // older one that is releasing its locks, because that one waits for nothing itself.
            if self.records.started_us(&tx) <= Some(check.started_us) && !self.is_finishing(tx) {
                return Some(key);
            }
            younger.insert(tx);
        }
        None
    }

    /// Serves a transaction's listing or check in this partition, once the leader is confirmed.
    pub(super) fn scan_for_transaction(&mut self, ctx: &mut Context, caller: AttemptCaller, scan: Scan) {
        // A repeated attempt takes over the wait of the earlier one.
        let mut waiting = self.pending.blocked_scans.iter_mut();
        if let Some(earlier) = waiting.find(|earlier| earlier.caller.is_same_operation(caller)) {
            earlier.caller = caller;
            return;
        }
        let is_listing = matches!(scan.role, Some(ScanRole::Listing(_)));
        let awaited = if is_listing {
            self.records.intents_in(&scan.span).map(|(_, tx)| tx).collect()
        } else {
            BTreeSet::new()
        };
        self.continue_scan(ctx, BlockedScan { caller, scan, awaited, since: ctx.now });
    }

    /// Answers a scan, or lets it wait.
    fn continue_scan(&mut self, ctx: &mut Context, mut blocked: BlockedScan) {
        let caller = blocked.caller;
        if let Some(ScanRole::Check(check)) = &blocked.scan.role
            && blocked.awaited.is_empty()
        {
            let scanned = |page| AttemptResult::Scanned(Options(()), Box::new(Ok(page)));
            // Unlike a sweep, this checks a single partition, which `COMPARED_CHANGES_MAX` bounds.
            let mut work_left = usize::MAX;
            match self.check_ranges(ctx, check, &mut work_left) {
                RangeVerdict::Unchanged => return caller.respond(ctx, scanned(ScanPage::default())),
                RangeVerdict::Changed(key) => return caller.respond(ctx, scanned(page_of_change(key))),
                RangeVerdict::Awaits(younger) => blocked.awaited = younger,
            }
        }
        if blocked.awaited.is_empty() {
            return self.begin_find(ctx, caller, blocked.scan, Dialect::Scan);
        }
        // This makes `txn::recovery` look at the partition, and find out what has become of the holders.
        ctx.lock_waits.push(self.id);
        self.pending.blocked_scans.push(blocked);
    }

    /// Continues the scans whose awaited transactions have all released their locks.
    pub(super) fn resume_scans(&mut self, ctx: &mut Context) {
        if self.pending.blocked_scans.is_empty() {
            return;
        }
        let holders = self.records.lock_holders();
        let is_free = |blocked: &mut BlockedScan| {
            blocked.awaited.retain(|tx| holders.contains(tx));
            blocked.awaited.is_empty()
        };
        for blocked in self.pending.blocked_scans.extract_if(.., is_free).collect::<Vec<_>>() {
            self.continue_scan(ctx, blocked);
        }
    }

    /// Ends the waits that have lasted for `wait_max`. A listing then reads the locked keys like any other
    /// scan.
    pub(super) fn end_late_scans(&mut self, ctx: &mut Context, wait_max: Duration) {
        let late =
            self.pending.blocked_scans.extract_if(.., |blocked| ctx.now.since(blocked.since) > wait_max);
        for BlockedScan { caller, scan, .. } in late.collect::<Vec<_>>() {
            if let Some(ScanRole::Check(_)) = scan.role {
                caller.respond(ctx, AttemptResult::Rejected(Rejection::Locked));
            } else {
                self.begin_find(ctx, caller, scan, Dialect::Scan);
            }
        }
    }

    /// The transactions that keep a scan waiting, each with that scan's `started_us`.
    pub(super) fn blockers_of_scans(&self) -> impl Iterator<Item = (&TxId, Option<u64>)> {
        let scans = self.pending.blocked_scans.iter();
        scans.flat_map(|blocked| blocked.awaited.iter().map(move |tx| (tx, blocked.started_us())))
    }

    /// Whether the applied state must not be pinned for a cut (invariant 4).
    pub(crate) fn has_undecided_listing(&self) -> bool {
        !self.records.has_no_locks() && self.records.undecided_listings(self.id).next().is_some()
    }

    /// Proposes to abort the undecided transactions that have listed keys, so that this partition can be
    /// pinned. A cut cannot wait for those transactions, because its hold delays their conclusions. The
    /// aborts bypass the holds of other cuts, which cannot have pinned this partition either.
    pub(crate) fn abort_listings(&mut self, ctx: &mut Context) {
        if self.records.has_no_locks() && self.log.last() == self.log.chosen() {
            return;
        }
        let mut undecided: BTreeSet<TxId> = self.records.undecided_listings(self.id).collect();
        // The undecided entries may abort such a transaction already, or take the locks of a further one.
        for (_, command) in self.undecided_commands() {
            if let Command::Abort { tx } = command {
                undecided.remove(tx);
            } else if let Command::Execute { action, .. } = command
                && action.keeps_locks()
                && action.locks().any(|(key, _)| key.as_bytes() == LISTING_FLAG)
            {
                undecided.extend(action.lock_holder().filter(|tx| tx.partition == self.id));
            }
        }
        for tx in undecided {
            if self.log.propose(Command::Abort { tx }).is_some() {
                self.has_unsent = true;
                ctx.totals.cut_aborts += 1;
            }
        }
    }
}
