//! Tracks when the log entries that start or renew TTLs were written, also across a restart. A replica's
//! records keep these times (`store::expiry::starts`), so that a new leader need not restart the TTLs in
//! full.
//!
//! An entry counts as written when it is applied here. An entry that is replayed from the WAL counts from the
//! wall-clock time of its record, so the time for which the node was down passes for its TTLs.
//!
//! The keys that have expired meanwhile still exist until a leader has logged their expiry. So the first
//! leader after a restart or a lost quorum *catches up*: it turns clients away until it has expired those
//! keys. It serves them anyway once [`CATCH_UP_MAX`] has passed without a new round of expiries.
//!
//! Source: `docs/design/collections.md`, "Times of expiry".

use super::Partition;
use crate::context::Context;
use crate::context::journal::{concerns_ttls, ttl_event};
use core::time::Duration;
use messages::collections::Query;
use messages::compat::Capability;
use messages::message::PartitionOp;
use paxos::{Ballot, Entry, Index, LogUpdate, Part};
use ring::Time;
use std::collections::BTreeMap;
use store::Command;
use store::expiry::starts::{TtlEvent, event_time_ms};

const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// Whether the replica may have keys that expired during an outage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CatchUp {
    #[default]
    Done,
    /// The replica has applied no entry since the outage, so the partition may have had no leader yet.
    Due,
    /// The catch-up ends at this running time. Each round of expiries before then extends it.
    Until(Time),
}

/// The times that a replica has read from its WAL, and the state of its catch-up.
#[derive(Debug, Default)]
pub(super) struct TtlTimes {
    /// When the unapplied entries were written, in milliseconds: by the wall clock during a replay, and in
    /// running time after it. The ballot distinguishes an entry from one that later replaces it at its index.
    written: BTreeMap<Index, (Ballot, i64)>,
    catch_up: CatchUp,
}

impl Partition {
    /// During a replay, notes the wall-clock time at which these entries were written.
    pub(crate) fn note_written(&mut self, update: &LogUpdate<Command>, unix_ms: u64) {
        let time_ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
        let entries = (update.after.saturating_add(1)..).zip(&update.entries);
        for (index, (_, entry)) in entries.filter(|(_, (_, entry))| concerns_ttls(entry)) {
            let known = self.ttl_times.written.entry(index).or_insert((entry.created_by, time_ms));
            if known.0 != entry.created_by {
                *known = (entry.created_by, time_ms);
            }
        }
    }

    /// Passes the time of a shared log's entry on to one of its parts.
    #[cold]
    pub(super) fn note_written_part(&mut self, part: &Part<Command>, time_ms: i64) {
        if part.index == self.log.chosen() + 1 && concerns_ttls(&part.entry) {
            self.ttl_times.written.insert(part.index, (part.entry.created_by, time_ms));
            self.note_outage();
        }
    }

    /// When the entry that is being applied was written, if it was read from the WAL and concerns TTLs.
    #[inline]
    pub(crate) fn take_written_time(&mut self, index: Index, entry: &Entry<Command>) -> Option<i64> {
        let mut time_ms = None;
        while let Some(first) = self.ttl_times.written.first_entry()
            && *first.key() <= index
        {
            let (written_index, (created_by, written_ms)) = first.remove_entry();
            if (written_index, created_by) == (index, entry.created_by) {
                time_ms = Some(written_ms);
            }
        }
        time_ms
    }

    /// Notes the time of an entry that was just applied. `now` is the running time, which a replay lacks.
    #[inline]
    pub(super) fn note_ttl_event(&mut self, index: Index, entry: &Entry<Command>, now: Option<Time>) {
        let Some(event) = ttl_event(entry) else { return };
        match self.take_written_time(index, entry).or(now.map(event_time_ms)) {
            Some(time_ms) => self.records.note_ttl_event(event, index, time_ms),
            // The entry's time is unknown, and the older times would make its TTLs end too early.
            None => self.records.forget_ttl_starts(),
        }
    }

    /// After a replay, converts its times from the wall clock to the running time.
    pub(crate) fn resume_ttls(&mut self, ctx: &Context) {
        let now_ms = event_time_ms(ctx.running_time);
        let unix_ms = ctx.version_clock_ms().and_then(|ms| i64::try_from(ms).ok()).unwrap_or(0);
        // If the wall clock has gone back, no time has passed.
        let convert = |time_ms: i64| now_ms - unix_ms.saturating_sub(time_ms).max(0);
        self.records.convert_ttl_starts(convert);
        self.ttl_times.written.values_mut().for_each(|(_, time_ms)| *time_ms = convert(*time_ms));
        self.records.assume_ttl_starts(self.log.chosen(), now_ms);
        self.note_outage();
    }

    /// Notes that nothing could expire for a while, because the node was down or has reached no quorum.
    pub(crate) fn note_outage(&mut self) {
        if self.records.has_ttls() || !self.ttl_times.written.is_empty() {
            self.ttl_times.catch_up = CatchUp::Due;
        }
    }

    /// Keeps a catch-up going, because it has proposed another round of expiries.
    pub(super) fn extend_catch_up(&mut self, ctx: &Context) {
        if matches!(self.ttl_times.catch_up, CatchUp::Until(end) if end > ctx.running_time) {
            self.ttl_times.catch_up = CatchUp::Until(ctx.running_time + CATCH_UP_MAX);
        }
    }

    /// Follows up on applied entries, or on an installed snapshot. `has_applied` says whether there were any
    /// entries.
    #[inline]
    pub(super) fn update_ttl_times(&mut self, ctx: &Context, has_applied: bool) {
        self.records.assume_ttl_starts(self.log.chosen(), event_time_ms(ctx.running_time));
        if has_applied && self.records.has_ttls() && !ctx.ring_has(Capability::ExpiringLeases) {
            // A leader of release 0.9 may have renewed a TTL lease without logging it. Any such renewal came
            // before the first entry of its successor, so every applied entry counts as a renewal.
            self.records.note_ttl_event(
                TtlEvent::Renewal,
                self.log.chosen(),
                event_time_ms(ctx.running_time),
            );
        }
        self.ttl_times.catch_up = match self.ttl_times.catch_up {
            CatchUp::Due if has_applied => CatchUp::Until(ctx.running_time + CATCH_UP_MAX),
            CatchUp::Until(end) if end <= ctx.running_time => CatchUp::Done,
            unchanged @ (CatchUp::Done | CatchUp::Due | CatchUp::Until(_)) => unchanged,
        };
    }

    /// Whether this leader may still have keys that expired during an outage.
    #[inline]
    pub(crate) fn is_catching_up(&self, ctx: &Context) -> bool {
        match self.ttl_times.catch_up {
            CatchUp::Done => false,
            CatchUp::Until(end) if end <= ctx.running_time => false,
            CatchUp::Due | CatchUp::Until(_) => self.may_have_overdue(),
        }
    }
}

/// Whether an operation is served while the leader catches up, because it reads no key that may have expired,
/// or because other work, such as a transaction or a backup, waits for it.
pub(super) fn is_served_while_catching_up(op: &PartitionOp) -> bool {
    if let PartitionOp::Query(collection, query) = op {
        return matches!(query, Query::Renew(_)) || collection.is_ring_collection();
    }
    matches!(
        op,
        PartitionOp::OpenSession(_)
            | PartitionOp::OpenNamedSession(_)
            | PartitionOp::FinishTx(..)
            | PartitionOp::FinishPlaced(..)
            | PartitionOp::TxStatus(_)
            | PartitionOp::CommitStatus(_)
            | PartitionOp::Backup(_)
    )
}
