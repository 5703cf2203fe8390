//! Drives the assembler of a watch of whole transactions: sends its requests, and reads the ends of the logs.
//! The assembler (`dht::assembler`) asks for those last indexes when it cannot tell without them that the
//! client's copy is consistent.
//!
//! Invariant: the watcher's position and `assembly` are those after the last batch that was returned. The
//! assembler may be one batch further, which waits in `taken`.

use super::{ChangeWatcher, DeliveredEvent, deliver, events_bytes};
use crate::Api;
use core::time::Duration;
use dht::assembler::{Assembled, Assembler};
use futures_util::future::join_all;
use messages::history::{HistoryAnswer, HistoryRead};
use messages::key_watch::Assembly;
use messages::scan::Scan;
use messages::{Reply, Request};
use proto::error::ApiError;
use ring::PartitionId;
use runtime::budget::Work;
use store::Index;
use tokio::time::{Instant, timeout_at};

/// The least time between two reads of the ends. Each transaction whose events lack their places makes
/// another read necessary.
const ENDS_INTERVAL: Duration = Duration::from_millis(500);
/// Events that wait for less do not count as lag, so that a consumer which keeps up has a lag of 0.
const COUNTED_WAIT_MIN: Duration = Duration::from_secs(1);

/// The state that only a watch of whole transactions has.
#[derive(Debug)]
pub(super) struct Whole {
    assembler: Assembler,
    /// The assembler's part of the watcher's position, with its mark.
    pub(super) assembly: Assembly,
    /// Whether the last batch has only a part of a transaction.
    pub(super) is_partial: bool,
    /// A batch that has left the assembler, but whose filtering has failed. The next call tries it again.
    taken: Option<Assembled>,
    /// The earliest time for the next read of the ends.
    ends_due: Instant,
    /// Since when events have waited in the assembler without any being delivered.
    stalled_since: Option<Instant>,
}

impl Whole {
    pub(super) fn new(assembler: Assembler) -> Whole {
        let (_, assembly) = assembler.position();
        Whole {
            assembler,
            assembly,
            is_partial: false,
            taken: None,
            ends_due: Instant::now(),
            stalled_since: None,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.assembler.memory_bytes() + self.taken.as_ref().map_or(0, |taken| events_bytes(&taken.events))
    }
}

impl Api {
    /// The end of each partition's log, if all of them answer.
    async fn log_ends(&self) -> Option<Vec<Index>> {
        let node = &self.handle.for_node();
        // This sweep waits for a slot as a listing does (`false`: one that is not stale). A crowd of watchers
        // could otherwise leave the nodes no room for the sweeps of listings.
        let slot = self.account().enter(Work::Listing, false).await.ok()?;
        let reply = node.request(Request::ScanKeys(Box::new(Scan::of_ends()))).await;
        drop(slot);
        let Ok(Reply::Swept(swept)) = reply else { return None };
        let mut ends = swept.ends();
        let read = |partition: PartitionId| async move {
            let request = Request::History(Box::new(HistoryRead::End(partition)));
            let Ok(Reply::History(answer)) = node.request(request).await else { return None };
            if let HistoryAnswer::End(index) = *answer { Some(index) } else { None }
        };
        // A sweep leaves out the partitions without a leader. These reads wait for their elections.
        let missing: Vec<PartitionId> = swept.missing.iter().collect();
        let reads: Vec<_> = missing.iter().copied().map(read).collect();
        let answers = join_all(reads).await;
        for (partition, end) in missing.into_iter().zip(answers) {
            *ends.get_mut(partition.index())? = end;
        }
        ends.into_iter().collect()
    }
}

impl ChangeWatcher {
    fn whole(&mut self) -> &mut Whole {
        self.whole.as_deref_mut().expect("it is a watch of whole transactions")
    }

    /// The events of the next batch.
    pub(super) async fn follow_whole(&mut self) -> Result<Vec<DeliveredEvent>, ApiError> {
        let taken = match self.whole().taken.take() {
            Some(taken) => taken,
            None => self.assemble().await?,
        };
        // The events' memory was reserved while they were in the assembler, so it cannot be refused now.
        self.memory.force(self.positions_bytes() + events_bytes(&taken.events));
        let unmatched = match self.find_unmatched(&taken.events).await {
            Ok(unmatched) => unmatched,
            Err(error) => {
                self.whole().taken = Some(taken);
                return Err(error);
            }
        };
        let whole = self.whole();
        let (position, assembly) = whole.assembler.position();
        (whole.assembly, whole.is_partial) = (assembly, taken.is_partial);
        let is_stalled = taken.events.is_empty() && whole.assembler.has_waiting_events();
        let stalled = whole.stalled_since.map_or(Duration::ZERO, |since| since.elapsed());
        self.position = position;
        if is_stalled && stalled >= COUNTED_WAIT_MIN {
            self.lag = self.lag.max(stalled);
        }
        Ok(deliver(taken.events, &unmatched))
    }

    /// Feeds the assembler until the client has something to learn, or has heard nothing for a while.
    async fn assemble(&mut self) -> Result<Assembled, ApiError> {
        let (events_max, unreachable) = (self.watch.events_max, self.unreachable);
        let quiet_until = Instant::now() + self.api.info().settings.core.watch_poll_timeout / 2;
        let mut has_polled = false;
        loop {
            let whole = self.whole();
            let taken = whole.assembler.take(events_max);
            let is_stalled = taken.events.is_empty() && whole.assembler.has_waiting_events();
            whole.stalled_since = is_stalled.then(|| whole.stalled_since.unwrap_or_else(Instant::now));
            let has_mark_changed = whole.assembler.is_consistent() != whole.assembly.is_consistent;
            let has_news = !taken.events.is_empty() || has_mark_changed || self.unreachable != unreachable;
            // Without news, an empty batch is returned after at least one poll: if a listing of the existing
            // keys is in progress, which advances without events too, or if the client has heard nothing for
            // a while.
            if has_news || has_polled && (self.position.is_listing() || Instant::now() >= quiet_until) {
                return Ok(taken);
            }
            self.feed_assembler().await?;
            has_polled = true;
        }
    }

    /// Gives the assembler the reply to one poll, and before that the ends of the logs if it needs them. The
    /// ends are not read while a partition is unreachable, because all partitions have to answer.
    async fn feed_assembler(&mut self) -> Result<(), ApiError> {
        let wants_ends = self.unreachable == 0 && self.whole().assembler.needs_ends();
        let is_early = wants_ends && Instant::now() < self.whole().ends_due;
        if wants_ends && !is_early {
            let ends = self.api.log_ends().await;
            let whole = self.whole();
            whole.ends_due = Instant::now() + ENDS_INTERVAL;
            if let Some(ends) = ends {
                whole.assembler.set_ends(&ends);
            }
        }
        let watch = self.watch.clone();
        let (request, ends_due) = (self.whole().assembler.request(&watch), self.whole().ends_due);
        // The poll must not outlast the time at which the ends may be read.
        let changes = if is_early {
            let Ok(changes) = timeout_at(ends_due, self.poll(request)).await else { return Ok(()) };
            changes?
        } else {
            self.poll(request).await?
        };
        self.reserve_for(&changes.events).await?;
        (self.unreachable, self.lag) = (changes.unreachable.len(), changes.lag);
        self.whole().assembler.accept(changes);
        Ok(())
    }
}
