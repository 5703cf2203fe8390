//! Answers the gateways' polls for changes, from the replicas' change logs and histories.
//!
//! A gateway long-polls the partitions' leaders for the changes under some key prefixes, from one *source*:
//! the change logs (`WatchSource::Latest`) or a history. A watch of whole transactions reads a history too,
//! and also gets the transactions' places and the logs' watermarks.
//!
//! A poll has a *cursor*, a log index, for each partition, and is *parked* here until it has news or its time
//! is up. The reply has *reports*, each on one part of a partition's log.
//!
//! For example, a poll for `a/` has the cursor 10. Entry 11 writes `b/1`, so the poll stays parked and its
//! cursor moves on. Entry 12 writes `a/1`, so the reply reports that key for the part after 10 and up to 12.
//! The gateway's next poll has the cursor 12.
//!
//! Two cursors are not indexes. `CURSOR_NOW` starts at the current end of the log. `CURSOR_UNLISTED` starts a
//! watch of a history with a *listing* of the existing keys. A watcher's position is its cursors with any
//! unfinished work, such as a listing. It is *lost* if the history cannot continue from it.
//!
//! Invariants:
//! 1. A report has every key with one of the prefixes that changed in its part of the log.
//! 2. A parked poll follows the logs, so the changes of other keys do not leave it behind.
//! 3. A gateway has at most one parked poll for each source, and the work and size of a reply are bounded.
//! 4. While a poll is parked, it looks only at the replicas that have had an input.
//! 5. Only a leader that a quorum has recently confirmed starts a position in a history, or declares one
//!    lost.

use super::history_reader::{Budget, HistoryReader, SKIPPED_BYTES};
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::Message;
use messages::key_watch::{
    Awaited, CURSOR_NOW, CURSOR_UNLISTED, ChangePoll, EventKind, HistoryPoll, PositionLoss, Progress,
    TransactionPoll, WatchEvent, WatchReply, WatchReport, WatchSource, has_prefix,
};
use messages::options::Options;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::history::Scope;
use store::recovery::{recovery_epoch, recovery_id};
use store::{Intent, Key};

/// A reply ends at about this size. A change in a change log counts as its key and `CHANGE_BYTES`.
const REPLY_BYTES_MAX: usize = 128 << 10;
const CHANGE_BYTES: usize = 32;
/// A leader counts as confirmed for this many intervals of the freshness checks.
pub(super) const CONFIRMED_CHECKS: u32 = 3;

/// A poll's progress in one partition.
#[derive(Debug)]
struct Cursor {
    partition: PartitionId,
    /// True if the gateway has sent this cursor here because it takes this node for the leader
    /// (`ChangePoll::led`). Otherwise the cursor is *sought*: the gateway knows no leader that can serve it,
    /// and asks every replica.
    expects_leader: bool,
    /// The entry after which the gateway wants the changes.
    asked: Index,
    /// None of the poll's keys has changed after `asked` and up to this entry.
    reached: Index,
    /// Unfinished work in a history, such as a listing.
    progress: Option<Box<Progress>>,
    /// How far the poll is behind the history: see `Cursor::measure_lag_ms`.
    lag_ms: u64,
    /// Whether the last look at the replica has produced a report.
    has_news: bool,
    /// A lower bound of the watermark at `reached`. Only a poll for whole transactions sets this,
    /// `events_max` and `awaited`.
    watermark: Index,
    /// The most events of its report.
    events_max: usize,
    /// The indexes that `reached` or `watermark` can reach to cause a reply even without an event.
    awaited: Awaited,
}

#[derive(Debug)]
struct ParkedPoll {
    gateway: NodeRef,
    id: u64,
    source: WatchSource,
    prefixes: Vec<Key>,
    events_max: usize,
    /// Sorted by partition.
    cursors: Vec<Cursor>,
    deadline: Time,
}

/// The polls that wait at one node.
#[derive(Debug, Default)]
pub(crate) struct Publisher {
    polls: BTreeMap<(NodeId, WatchSource), ParkedPoll>,
    /// How often a poll has looked at a replica.
    pub(crate) looks: u64,
}

impl Publisher {
    /// Handles a poll of the change logs.
    pub(crate) fn on_poll(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: NodeRef,
        poll: ChangePoll,
    ) {
        // From now on, this node lets its change logs use more memory, so that a watcher can fall further
        // behind.
        ctx.memory.is_watched = true;
        let poll = ParkedPoll::new(ctx, gateway, WatchSource::Latest, poll, BTreeMap::new());
        self.begin(ctx, replicas, poll);
    }

    /// Handles a poll of a rule's history.
    pub(crate) fn on_history_poll(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: NodeRef,
        poll: HistoryPoll,
    ) {
        let HistoryPoll { poll, scope, rule, progress, events_max } = poll;
        let poll = ParkedPoll::new(ctx, gateway, WatchSource::History(scope, rule), poll, progress);
        let events_max = usize::try_from(events_max).unwrap_or(usize::MAX).max(1);
        self.begin(ctx, replicas, ParkedPoll { events_max, ..poll });
    }

    /// Handles a poll of a rule's history for whole transactions.
    pub(crate) fn on_transaction_poll(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: NodeRef,
        poll: TransactionPoll,
    ) {
        let TransactionPoll {
            poll: HistoryPoll { poll, rule, progress, events_max, .. },
            events_max: limits,
            awaited,
        } = poll;
        let count = |events: u32| usize::try_from(events).unwrap_or(usize::MAX).max(1);
        let mut poll = ParkedPoll::new(ctx, gateway, WatchSource::Transactions(rule), poll, progress);
        poll.events_max = count(events_max);
        for (partition, events_max) in limits {
            if let Some(cursor) = poll.cursor_mut(partition) {
                cursor.events_max = count(events_max);
            }
        }
        for (partition, awaited) in awaited {
            if let Some(cursor) = poll.cursor_mut(partition) {
                cursor.awaited = awaited;
            }
        }
        self.begin(ctx, replicas, poll);
    }

    /// Answers a poll at once, or parks it. Either way, it replaces the gateway's parked poll of the same
    /// source.
    fn begin(&mut self, ctx: &mut Context, replicas: &mut Replicas, mut poll: ParkedPoll) {
        let key = (poll.gateway.id, poll.source.clone());
        // A duplicate or delayed poll must not replace a newer one.
        if self.polls.get(&key).is_some_and(|parked| parked.id >= poll.id) {
            return;
        }
        self.polls.remove(&key);
        // `None` makes a new poll look at all its partitions.
        if !poll.try_reply(ctx, replicas, None, &mut self.looks) {
            self.polls.insert(key, poll);
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        // `stepped` has the replicas that may have applied an entry, or gained or lost their leadership,
        // since the last look.
        let deadline = self.polls.values().map(|poll| poll.deadline).min()?;
        Some(if replicas.stepped.is_empty() { deadline } else { deadline.min(ctx.now) })
    }

    /// Lets the parked polls follow the logs, and answers those that have news or are due.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.next_timeout(ctx, replicas).is_none_or(|at| at > ctx.now) {
            return;
        }
        let stepped: Vec<PartitionId> = core::mem::take(&mut replicas.stepped).iter().collect();
        self.polls.retain(|_, poll| {
            // Invariant 4. At its deadline, a poll looks at all its replicas once more.
            let only = (ctx.now < poll.deadline).then_some(stepped.as_slice());
            !poll.try_reply(ctx, replicas, only, &mut self.looks)
        });
    }
}

impl ParkedPoll {
    fn new(
        ctx: &Context,
        gateway: NodeRef,
        source: WatchSource,
        poll: ChangePoll,
        mut progress: BTreeMap<PartitionId, Progress>,
    ) -> ParkedPoll {
        let led = poll.led.into_iter().map(|(partition, asked)| (partition, asked, true));
        let all = led.chain(poll.sought.into_iter().map(|(partition, asked)| (partition, asked, false)));
        let cursor = |(partition, asked, expects_leader): (PartitionId, Index, bool)| Cursor {
            partition,
            expects_leader,
            asked,
            reached: asked,
            progress: progress.remove(&partition).map(Box::new),
            lag_ms: 0,
            has_news: false,
            watermark: 0,
            events_max: usize::MAX,
            awaited: Awaited::default(),
        };
        let mut cursors: Vec<Cursor> =
            all.map(cursor).filter(|c| ctx.partitions.contains(c.partition)).collect();
        cursors.sort_by_key(|c| c.partition);
        let deadline = ctx.now + if poll.waits { ctx.config.watch_poll_timeout } else { Duration::ZERO };
        ParkedPoll {
            gateway,
            id: poll.id,
            source,
            prefixes: poll.prefixes,
            events_max: usize::MAX,
            cursors,
            deadline,
        }
    }

    fn cursor_mut(&mut self, partition: PartitionId) -> Option<&mut Cursor> {
        let found = self.cursors.binary_search_by_key(&partition, |c| c.partition).ok()?;
        self.cursors.get_mut(found)
    }

    /// The indexes in `cursors` to read, in order: those of the partitions in `only`, or all if it is `None`.
    /// These `places` are unrelated to those of transactions.
    fn reading_order(&self, only: Option<&[PartitionId]>) -> Vec<usize> {
        let place = |id| self.cursors.binary_search_by_key(id, |c| c.partition).ok();
        let mut places: Vec<usize> = match only {
            Some(ids) => ids.iter().filter_map(place).collect(),
            None => (0..self.cursors.len()).collect(),
        };
        // Each poll starts at another partition. Otherwise the first partitions could fill every reply.
        let first = usize::try_from(self.id).unwrap_or(0).checked_rem(places.len()).unwrap_or(0);
        places.rotate_left(first);
        // Cursors with unfinished work go first (`false` sorts before `true`), because that work makes a
        // position larger.
        places.sort_by_key(|place| self.cursors[*place].progress.is_none());
        places
    }

    /// Follows the logs of the partitions in `only`, or of all if it is `None`. Replies if there is news or
    /// the poll is due, and returns whether it has replied.
    fn try_reply(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        only: Option<&[PartitionId]>,
        looks: &mut u64,
    ) -> bool {
        let payload_bytes = ctx.config.payload_bytes_max();
        // An event with places counts their memory, which is about twice its encoded size.
        let factor = if matches!(self.source, WatchSource::Transactions(_)) { 2 } else { 1 };
        let bytes = (factor * REPLY_BYTES_MAX).min(payload_bytes / 4);
        // A large entry may overdraw `bytes` by the rest of the message, so that its events stay together.
        let mut budget = Budget { bytes, events: self.events_max, entry_bytes: payload_bytes - bytes };
        let freshness_interval = ctx.timeout(Timing::Freshness);
        let mut reports = Vec::new();
        for place in self.reading_order(only) {
            *looks += 1;
            reports.extend(self.follow_log(ctx, replicas, place, freshness_interval, &mut budget));
        }
        let is_due = !reports.is_empty() || budget.is_spent() || self.deadline <= ctx.now;
        if is_due {
            let is_complete = !budget.is_spent();
            self.reply(ctx, reports, is_complete);
        }
        is_due
    }

    /// Moves the cursor `self.cursors[place]` along its partition's log. Returns its report if it has news.
    fn follow_log(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        place: usize,
        freshness_interval: Duration,
        budget: &mut Budget,
    ) -> Option<WatchReport> {
        let cursor = &mut self.cursors[place];
        // A replica that has violated an invariant (`is_stopped`), or is being loaded from a backup, counts
        // as missing.
        let replica =
            replicas.get_mut(cursor.partition).filter(|p| !p.is_stopped && !p.records.is_restoring());
        let (mut report, former_progress) = (cursor.empty_report(), cursor.progress.clone());
        match (replica, self.source.rule()) {
            (None, _) => report.is_leader = false,
            (Some(p), None) => cursor.read_change_log(p, &self.prefixes, budget, &mut report),
            (Some(p), Some((scope, rule))) => {
                let places = matches!(self.source, WatchSource::Transactions(_));
                let wanted = Wanted { scope, rule, prefixes: &self.prefixes, places, freshness_interval };
                report.is_leader = is_confirmed_leader(ctx, p, freshness_interval);
                let loss = cursor.read_history(p, &wanted, budget, &mut report).err();
                if places && loss.is_none() {
                    cursor.follow_locks(ctx, p);
                }
                // A follower may merely be behind, so only a leader reports a loss or a lag (invariant 5).
                if report.is_leader {
                    report.loss = loss;
                    cursor.lag_ms = cursor.measure_lag_ms(ctx, p, &wanted);
                }
            }
        }
        let has_new_progress = cursor.progress != former_progress;
        cursor.has_news = has_new_progress || cursor.is_news(&report);
        if !cursor.has_news {
            return None;
        }
        let progress = cursor.progress.clone();
        Some(WatchReport {
            up_to: cursor.reached,
            progress,
            lag_ms: cursor.lag_ms,
            watermark: cursor.watermark,
            ..report
        })
    }

    /// Sends the reports that have news. Cursors that have only passed other keys' changes do not end the
    /// wait, but they are reported with any reply (invariant 2). `is_complete` is false if the reply's budget
    /// has cut the reading short.
    fn reply(&self, ctx: &mut Context, mut reports: Vec<WatchReport>, is_complete: bool) {
        for cursor in &self.cursors {
            if !cursor.has_news && (cursor.reached != cursor.asked || cursor.lag_ms > 0) {
                reports.push(WatchReport { progress: cursor.progress.clone(), ..cursor.empty_report() });
            }
        }
        let reply = WatchReply { id: self.id, reports, is_complete };
        let message = match self.source {
            WatchSource::Latest => Message::ChangePollReply(Box::new(reply.into())),
            WatchSource::History(..) => Message::HistoryPollReply(Box::new(reply)),
            WatchSource::Transactions(_) => {
                Message::TransactionPollReply(Options(()), Box::new(reply.into()))
            }
        };
        ctx.send(self.gateway, message);
    }
}

/// What a poll wants of a history.
struct Wanted<'a> {
    /// Whether the rule is for plain keys or for collections.
    scope: Scope,
    rule: &'a Key,
    prefixes: &'a [Key],
    /// Whether the events are to have the places of their transactions.
    places: bool,
    /// The interval of the freshness checks.
    freshness_interval: Duration,
}

impl Cursor {
    /// The report of a cursor that has only passed the changes of other keys.
    fn empty_report(&self) -> WatchReport {
        WatchReport {
            partition: self.partition,
            is_leader: self.expects_leader,
            after: self.asked,
            up_to: self.reached,
            events: Vec::new(),
            progress: None,
            lag_ms: self.lag_ms,
            loss: None,
            watermark: self.watermark,
        }
    }

    /// Takes the replica's watermark if the cursor is at the end of the log. If key locks keep the watermark
    /// below the awaited index, the leader treats the watch as a read that they block, so that even the locks
    /// of a failed coordinator get resolved.
    fn follow_locks(&mut self, ctx: &mut Context, p: &mut Partition) {
        let head = p.log.chosen();
        // If the log has not moved and no watermark is awaited, the gateway needs no new one.
        if self.reached != head || (self.reached == self.asked && self.awaited.unlocked.is_none()) {
            return;
        }
        self.watermark = p.records.watermark(head);
        if let Some(index) = self.awaited.unlocked
            && self.watermark < index
            && p.log.is_leader()
        {
            p.await_unlock(ctx, index);
        }
    }

    /// Whether the gateway has to get this report now, after the cursor has followed its log.
    fn is_news(&self, report: &WatchReport) -> bool {
        let is_leader_mistaken = report.is_leader != self.expects_leader;
        // The start has been moved: `CURSOR_NOW` got an index, or the change log has forgotten the changes
        // after `asked`.
        let starts_elsewhere = report.after != self.asked;
        // For a sought cursor, even an advance without an event is news, because no leader advances it for
        // the gateway.
        let has_sought_advance = !self.expects_leader && self.reached > self.asked;
        !report.events.is_empty()
            || report.loss.is_some()
            || is_leader_mistaken
            || starts_elsewhere
            || has_sought_advance
            || self.awaited.is_met(self.reached, self.watermark)
    }

    /// Advances through the change log as far as the budget allows, and reports each changed key with one of
    /// the prefixes once.
    fn read_change_log(
        &mut self,
        p: &Partition,
        prefixes: &[Key],
        budget: &mut Budget,
        report: &mut WatchReport,
    ) {
        let (log, chosen) = (&p.records.change_log, p.log.chosen());
        // `chosen` is the last decided entry. If the cursor is beyond it, this node does not answer as the
        // leader: it was deposed, or has yet to learn what a follower knows.
        report.is_leader = p.log.is_serving() && (self.asked == CURSOR_NOW || self.reached <= chosen);
        if report.is_leader && self.asked == CURSOR_NOW {
            (report.after, self.reached) = (chosen, chosen);
        } else if report.is_leader && self.reached < log.floor() {
            // The change log has forgotten the changes up to its floor. The gateway sees that from the later
            // start of the report.
            (report.after, self.reached) = (log.floor(), log.floor());
        }
        // Either nothing is new, or this replica cannot continue from the cursor.
        if !(log.floor()..chosen).contains(&self.reached) {
            return;
        }
        let (mut end, mut changes) = (chosen, BTreeMap::new());
        for (index, key) in log.after(self.reached) {
            // The report ends only between two entries, so that the changes of one entry stay together.
            let starts_entry = *index > self.reached;
            if budget.is_spent() && starts_entry {
                end = self.reached;
                break;
            }
            let is_added = has_prefix(key, prefixes) && changes.insert(key, *index).is_none();
            // A skipped change costs a little too, which bounds the work of a look that finds nothing.
            budget.spend(if is_added { CHANGE_BYTES + key.as_bytes().len() } else { SKIPPED_BYTES });
            self.reached = *index;
        }
        self.reached = end;
        let event = |(key, index): (&Key, Index)| WatchEvent::new(index, EventKind::Named, key.clone(), 0);
        report.events = changes.into_iter().map(event).collect();
    }

    /// Advances through the history as far as the budget allows, and adds its events to the report.
    fn read_history(
        &mut self,
        p: &Partition,
        wanted: &Wanted<'_>,
        budget: &mut Budget,
        report: &mut WatchReport,
    ) -> Result<(), PositionLoss> {
        let head = p.log.chosen();
        let is_start = matches!(self.reached, CURSOR_NOW | CURSOR_UNLISTED);
        // A follower only continues from a plain index. It starts no position (invariant 5), and continues no
        // unfinished work.
        if !report.is_leader && (is_start || self.progress.is_some()) {
            return Ok(());
        }
        // This is checked first. A deposed leader may lack both the cursor's entry and the rule, and `NoRule`
        // would be the wrong reason.
        if !is_start {
            check_is_in_log(self.reached, head)?;
        }
        let queue = p.records.history().queue(wanted.scope, wanted.rule).ok_or(PositionLoss::NoRule)?;
        if self.reached == CURSOR_NOW {
            (report.after, self.reached) = (head, head);
        }
        if self.reached == head && self.progress.is_none() {
            return Ok(());
        }
        let mut progress = self.progress.take().map(|progress| *progress).unwrap_or_default();
        // This partition may have a lower limit on events than the whole reply. The difference is returned to
        // the budget afterwards.
        let withheld_events = budget.events.saturating_sub(self.events_max);
        budget.events -= withheld_events;
        let read = HistoryReader {
            records: &p.records,
            head,
            queue,
            prefixes: wanted.prefixes,
            wants_places: wanted.places,
            index: &mut self.reached,
            progress: &mut progress,
            budget,
            events: &mut report.events,
        }
        .read();
        budget.events += withheld_events;
        self.progress = (!progress.is_empty()).then(|| Box::new(progress));
        read
    }

    /// How far the watcher is behind, as a lower bound: the age of the oldest wanted change that it has not
    /// got yet. That is the next event in the history, or a transaction's write that still waits in its lock.
    fn measure_lag_ms(&self, ctx: &Context, p: &mut Partition, wanted: &Wanted<'_>) -> u64 {
        let mut lag = Duration::ZERO;
        if self.reached < p.log.chosen()
            && let Some(queue) = p.records.history().queue(wanted.scope, wanted.rule)
            && let Ok(mut changes) = queue.after_for(self.reached, wanted.prefixes)
            && let Some(next) = changes.next()
        {
            lag = p.event_age(ctx, next.index);
        }
        lag = lag.max(pending_write_age(ctx, p, wanted));
        u64::try_from(lag.as_millis()).unwrap_or(u64::MAX)
    }
}

/// Whether this replica leads, and a quorum has confirmed that lately (invariant 5). Any other counts as a
/// follower.
fn is_confirmed_leader(ctx: &Context, p: &mut Partition, freshness_interval: Duration) -> bool {
    // The `age` is the time since the last successful freshness check. A leader that has had none yet passes.
    p.log.is_serving() && p.age(ctx, None).is_none_or(|age| age <= freshness_interval * CONFIRMED_CHECKS)
}

/// Checks that the cursor `index` belongs to the log whose last decided entry is `head`.
fn check_is_in_log(index: Index, head: Index) -> Result<(), PositionLoss> {
    // A forced recovery continues a log that has lost its quorum, and may lose entries. The upper bits of an
    // index name the last recovery before it: `recovery_id` identifies that, and `recovery_epoch` orders the
    // recoveries.
    if recovery_id(index) != recovery_id(head) {
        // If the cursor is from a later recovery, this replica is behind it (`Ahead`). Otherwise a recovery
        // since then may have lost entries that the watcher has seen (`Salvaged`).
        let is_later = recovery_epoch(index) > recovery_epoch(head);
        return Err(if is_later { PositionLoss::Ahead } else { PositionLoss::Salvaged });
    }
    if index > head {
        return Err(PositionLoss::Ahead);
    }
    Ok(())
}

/// For how long a transaction's write to a wanted key has waited in its lock, or zero if none is known to
/// wait.
fn pending_write_age(ctx: &Context, p: &mut Partition, wanted: &Wanted<'_>) -> Duration {
    // Locks have no timestamps. The replica remembers only one freshness check from before its locks, so only
    // the oldest lock can be dated. A lock with `Intent::Keep` writes nothing.
    let oldest = p.records.locks().map(|(_, lock)| lock.version).min();
    let is_pending = wanted.scope == Scope::Keys
        && p.records.locks().any(|(key, lock)| {
            Some(lock.version) == oldest && lock.intent != Intent::Keep && has_prefix(key, wanted.prefixes)
        });
    if is_pending && let Some(age) = p.age(ctx, oldest) {
        // `age` counts from the last check before the lock was taken, so it is too high by the time between
        // the two. Subtracting two intervals keeps the result a lower bound.
        age.saturating_sub(wanted.freshness_interval * 2)
    } else {
        Duration::ZERO
    }
}
