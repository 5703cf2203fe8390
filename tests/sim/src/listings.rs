//! The scenario `listings`: transactions that list and count plain keys, beside writers, deletions, expiries,
//! snapshots and backups.
//!
//! A deletion leaves no version, so no graph of dependencies follows from what the clients have seen. The
//! checker instead searches for a serial order that explains it (`serial`). That needs few keys.

mod clients;
pub mod serial;

pub(crate) use clients::ListingClients;

use messages::page_merge::PageMerge;
use messages::scan::{Scan, ScanPage, ScanSpace, Shows};
use messages::tx::Turn;
use messages::tx::listed::{ListedRange, RangeReservation, ReadPoints, ScanRole};
use messages::{Reply, Request};
use ring::PartitionId;
use serial::Seen;
use std::sync::Arc;
use store::Value;
use store::collection::{KeyRange, PageBudget};

/// The value of the write with this id.
pub fn value_of(id: u64) -> Value {
    Value::string(&id.to_string())
}

/// The id of the write that has stored a value. No write has the id 0.
pub fn id_of(value: &Value) -> u64 {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// What a page shows of the keys that it has passed, and that range.
pub fn seen_in(scan: &Scan, page: &ScanPage) -> (Seen, KeyRange) {
    let mut passed = scan.clone();
    page.next.iter().for_each(|next| passed.end_at(next));
    if scan.shows == Shows::Count {
        return (Seen::Count(passed.span.clone(), page.count), passed.span);
    }
    let keys =
        page.found.iter().map(|found| (found.item.key.clone(), found.item.value.as_ref().map_or(0, id_of)));
    (Seen::Keys(passed.span.clone(), keys.collect()), passed.span)
}

/// How far a [`Lister`] has come.
#[derive(Debug)]
pub enum Listed {
    /// It has another request.
    Unfinished,
    /// It has read its page.
    Page {
        /// What the page shows.
        seen: Seen,
        /// Its guard.
        guard: ListedRange,
        /// The scan of the next page, if there is one.
        rest: Option<Box<Scan>>,
    },
    /// A request has failed, or the page would need further reads.
    Failed,
}

/// Reads one page for a transaction as a node's server does: with a sweep, and then each partition that it
/// has left out.
#[derive(Debug)]
pub struct Lister {
    scan: Scan,
    merge: PageMerge,
    /// `None` before the sweep.
    missing: Option<Vec<PartitionId>>,
}

impl Lister {
    /// A scan of up to `limit` keys with their values.
    pub fn scan_of(span: KeyRange, limit: u64) -> Scan {
        let budget = PageBudget { keys_max: limit, bytes_max: 1 << 20 };
        Scan { shows: Shows::Values, ..Scan::new(ScanSpace::Plain, span, budget) }
    }

    /// With a turn, the listing reserves its range.
    pub fn new(mut scan: Scan, turn: Option<Turn>) -> Lister {
        let reservation = turn.map(|turn| Arc::new(RangeReservation { span: scan.span.clone(), turn }));
        scan.role = Some(ScanRole::Listing(reservation));
        Lister { merge: PageMerge::new(scan.clone()), scan, missing: None }
    }

    /// Whether it has to read partitions that the sweep has left out.
    pub fn reads_singly(&self) -> bool {
        self.missing.is_some()
    }

    /// Its next request.
    pub fn request(&self) -> Request {
        let space =
            self.missing.iter().flatten().last().map_or(ScanSpace::Plain, |id| ScanSpace::Partition(*id));
        Request::ScanKeys(Box::new(Scan { space, ..self.scan.clone() }))
    }

    /// Takes the reply to that request.
    pub fn on_reply(&mut self, reply: Option<Reply>) -> Listed {
        if let Some(Reply::Swept(swept)) = reply {
            self.missing = Some(swept.missing.iter().collect());
            self.merge.add(swept.page);
        } else if let Some(Reply::Found(page)) = reply
            && let Ok(page) = *page
            && self.missing.as_mut().and_then(Vec::pop).is_some()
        {
            self.merge.add(page);
        } else {
            return Listed::Failed;
        }
        if self.missing.iter().flatten().next().is_some() {
            return Listed::Unfinished;
        }
        let page = core::mem::replace(&mut self.merge, PageMerge::new(self.scan.clone())).finish();
        let is_partial_count = self.scan.shows == Shows::Count && page.next.is_some();
        if is_partial_count || page.found.iter().any(|found| found.is_unresolved) {
            return Listed::Failed;
        }
        let (seen, passed) = seen_in(&self.scan, &page);
        let rest = page.next.map(|next| {
            let mut rest = Box::new(self.scan.clone());
            rest.advance_to(&next);
            rest
        });
        let guard = ListedRange {
            asked: self.scan.span.clone(),
            passed,
            points: ReadPoints::earliest(page.read_points),
        };
        Listed::Page { seen, guard, rest }
    }
}
