//! What a node knows about the continuous backup. The node that takes the deltas writes a `ChainRecord` to
//! the ring's own collection, and every node observes those writes.
//!
//! The record says how old the saved state was when it was written, so a node that sees the write arrive need
//! not rely on the writer's clock. Only for the first record that it sees, and after a long silence, does it
//! compare the clocks.

use super::chain_record::ChainRecord;
use super::claim::Claim;
use crate::ring_collection::RingRecords;
use core::time::Duration;
use parking_lot::Mutex;
use telemetry::moment::Moment;

/// After a longer silence, this node may have been cut off, so that the next record that it gets can be of
/// any age.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
struct Seen {
    record: ChainRecord,
    revision: u64,
    /// When this node saw the write arrive.
    written_at: Moment,
    /// The moment up to which all writes are saved; `None` if the chain has saved nothing.
    saved_at: Option<Moment>,
}

#[derive(Debug, Default)]
pub(super) struct ChainView(Mutex<Option<Seen>>);

pub(super) fn age(moment: Moment) -> Duration {
    Duration::from_millis(moment.until(Moment::now()))
}

impl ChainView {
    pub(super) fn observe(&self, records: &RingRecords) {
        let revision = records.get(ChainRecord::KEY).map_or(0, |stored| stored.revision);
        self.note(ChainRecord::read(records), revision);
    }

    fn note(&self, record: ChainRecord, revision: u64) {
        let (now, mut seen) = (Moment::now(), self.0.lock());
        let saved_at = match &*seen {
            Some(before) if before.revision == revision => return,
            // The write has saved nothing new.
            Some(before) if before.record.saved_time_ms == record.saved_time_ms => before.saved_at,
            // Nothing was ever saved.
            _ if record.saved_time_ms == 0 => None,
            // The write has just happened, and `lag_ms` is the age of the saved state at that time.
            Some(before) if age(before.written_at) <= SILENCE_MAX => Some(now.before(record.lag_ms)),
            Some(_) | None => Some(now.before(now.unix_ms().saturating_sub(record.saved_time_ms))),
        };
        *seen = Some(Seen { record, revision, written_at: now, saved_at });
    }

    pub(super) fn record(&self) -> ChainRecord {
        self.0.lock().as_ref().map(|seen| seen.record.clone()).unwrap_or_default()
    }

    /// The time since this node saw the last write of the record, or zero if it has seen none.
    pub(super) fn record_age(&self) -> Duration {
        self.0.lock().as_ref().map_or(Duration::ZERO, |seen| age(seen.written_at))
    }

    /// The age of the latest instant up to which the chain has all writes.
    pub(super) fn unsaved(&self) -> Option<Duration> {
        self.0.lock().as_ref()?.saved_at.map(age)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_holders_clock_counts_only_for_a_record_that_may_be_old() {
        let (view, mut revision) = (ChainView::default(), 0);
        let mut unsaved_s = |view: &ChainView, saved_time_ms, lag_ms| {
            let mut record = ChainRecord::default();
            (record.saved_time_ms, record.lag_ms) = (saved_time_ms, lag_ms);
            revision += 1;
            view.note(record, revision);
            // In tens of seconds, because the test takes time too.
            view.unsaved().map(|unsaved| unsaved.as_secs() / 10 * 10)
        };
        let an_hour_ago_ms = Moment::now().unix_ms() - 3_601_000;
        assert_eq!(unsaved_s(&view, an_hour_ago_ms, 0), Some(3600));
        assert_eq!(unsaved_s(&view, an_hour_ago_ms + 1, 20_000), Some(20));
        assert_eq!(unsaved_s(&view, an_hour_ago_ms + 1, 0), Some(20), "a renewal or a failure saves nothing");
        view.0.lock().as_mut().unwrap().written_at = Moment::now().before(60_000);
        assert_eq!(unsaved_s(&view, an_hour_ago_ms + 2, 0), Some(3600));
        assert_eq!(unsaved_s(&view, 0, 0), None);
    }
}
