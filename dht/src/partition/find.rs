//! Runs the scans of a single partition or collection. The names here call each a *find*, even without a
//! filter.
//!
//! Once a quorum has confirmed the leader, `begin_find` queues the scan, and each `continue_find` runs one
//! slice. A stale read has only one slice, because its sender would soon ask another replica.
//!
//! Invariant: a scan replies within `TIME_MAX` and its share of the memory, if need be with a short page.

use super::candidates::CompiledFilter;
use super::reader::Reader;
use super::{AttemptCaller, Partition};
use crate::context::Context;
use core::time::Duration;
use messages::message::{AttemptResult, Rejection};
use messages::options::Options;
use messages::previous_scans::{Dialect, FindPage};
use messages::scan::{At, Scan, ScanPage};
use ring::{Time, to_u64};
use store::StoreError;
use store::collection::PageBudget;

/// A scan replies after this time, however few matches it has, so that its gateway does not take it for lost.
pub(crate) const TIME_MAX: Duration = Duration::from_millis(200);
/// The most scans of single partitions that a node works on at once.
const FINDS_MAX: usize = 1024;
/// The memory that all of them together may keep between their slices.
pub(crate) const HELD_BYTES_MAX: usize = 8 << 20;
/// A gateway asks for one key more than the largest page has, to learn whether another page follows.
const PAGE_MAX: PageBudget = PageBudget { keys_max: 10_001, bytes_max: 1 << 20 };

/// Lowers a scan's budget to the limits of a page, which may take a quarter of a message.
pub(crate) fn limited(ctx: &Context, budget: PageBudget) -> PageBudget {
    let bytes_max = PAGE_MAX.bytes_max.min(to_u64(ctx.config.payload_bytes_max() / 4));
    PageBudget {
        keys_max: budget.keys_max.clamp(1, PAGE_MAX.keys_max),
        bytes_max: budget.bytes_max.min(bytes_max).max(1),
    }
}

/// A scan between its slices.
#[derive(Debug)]
pub(super) struct RunningFind {
    reader: Reader,
    filter: CompiledFilter,
    /// The form of the reply: this release's, or that of release 0.9.
    dialect: Dialect,
    began: Time,
}

impl Partition {
    /// Queues a scan. `ctx.find_turns` gets one entry for it, by which those of all partitions take turns.
    pub(super) fn begin_find(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        scan: Scan,
        dialect: Dialect,
    ) {
        // A retry takes over the work of its earlier attempt.
        if let Some((earlier, _)) =
            self.pending.finds.iter_mut().find(|(earlier, _)| earlier.is_same_operation(caller))
        {
            *earlier = caller;
            return;
        } else if ctx.find_turns.len() >= FINDS_MAX {
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
        }
        // A collection in a client's snapshot is read at a revision, which the scan already names.
        let mut reader = Reader::new(Scan { at: At::Current, budget: limited(ctx, scan.budget), ..scan });
        // A transaction that lists keys needs the log's position from before the first slice.
        reader.note_read_point(self);
        let find = RunningFind { reader, filter: CompiledFilter::default(), dialect, began: ctx.now };
        self.pending.finds.push_back((caller, find));
        ctx.find_turns.push_back(self.id);
    }

    /// Runs the scan at the front of the queue until `work_left` is used up, and then replies or queues it
    /// again.
    pub(crate) fn continue_find(&mut self, ctx: &mut Context, work_left: &mut usize) {
        let Some((caller, mut find)) = self.pending.finds.pop_front() else { return };
        // Clients may not see a partition while a backup is restored into it. `prepare` compiles the filter,
        // and fails only for a malformed one, which the gateway should have refused.
        if self.records.is_restoring() || !find.filter.prepare(ctx, find.reader.scan(), work_left) {
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
        }
        let read = find.reader.read_slice(ctx, &[&*self], &mut find.filter, work_left);
        // The scan may keep its equal share of the memory. `find_turns` has the node's other scans, but not
        // this one.
        let held_bytes = (find.reader.held_bytes() + find.filter.held_bytes()) * (ctx.find_turns.len() + 1);
        let may_continue = ctx.now.since(find.began) < TIME_MAX && held_bytes <= HELD_BYTES_MAX;
        if read.is_ok() && !find.reader.is_done() && may_continue {
            self.pending.finds.push_back((caller, find));
            return ctx.find_turns.push_back(self.id);
        }
        // The scan is complete or has failed, or it is out of time or memory and gets a short page.
        let page = read.map(|()| find.reader.finish());
        let result = match find.dialect {
            Dialect::Scan => AttemptResult::Scanned(Options(()), Box::new(page)),
            Dialect::Previous => AttemptResult::Found(Box::new(page.map(FindPage::from))),
        };
        caller.respond(ctx, result);
    }

    /// Reads one slice of a stale scan. `None` if its filter is malformed.
    pub(crate) fn scan_stale(&self, ctx: &mut Context, scan: &Scan) -> Option<Result<ScanPage, StoreError>> {
        let (mut filter, mut work_left) = (CompiledFilter::default(), ctx.config.find_slice_bytes());
        if !filter.prepare(ctx, scan, &mut work_left) {
            return None;
        }
        let mut reader = Reader::new(Scan { budget: limited(ctx, scan.budget), ..scan.clone() });
        Some(reader.read_slice(ctx, &[self], &mut filter, &mut work_left).map(|()| reader.finish()))
    }
}
