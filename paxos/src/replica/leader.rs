//! The leader role (Paxos phase 2): proposing, replicating, deciding, and confirming leadership for reads.
//!
//! The leader sends new entries without waiting for the votes on earlier ones, until a follower's *window* of
//! unanswered entries is full, which *throttles* that follower. A follower that has missed a message reports
//! a *gap*, and gets the entries again. A *tick* is the caller's periodic timer. It *probes* a follower
//! without progress with an empty `Accept`, and *pauses* a follower that is behind: that one gets no entries
//! until it votes again.
//!
//! An entry's *cost* is its size plus the bytes that applying it processes. A durable leader sends entries
//! before it has synced them, and *announces* its own vote afterwards (`announcement`). A joined partition
//! has no leader role. Its *mirror* has what it knows of the shared log, which leads in its place.

use super::{Outbox, Replica, Role};
use crate::entries::Entries;
use crate::entry::{Ballot, Entry, EntryPayload, Index, Payload};
use crate::message::{PaxosBody, PaxosMessage};
use crate::process::{ProcessState, Support};
use ring::{NodeId, NodeRef};
use smallvec::SmallVec;
use std::sync::Arc;

/// Maximum number of entries in one `Accept`.
const ENTRIES_PER_ACCEPT_MAX: usize = 1024;
/// The most entries that are on their way to a follower that catches up. A window of small ones would stall
/// both nodes.
const CATCH_UP_WINDOW_ENTRIES: u64 = 8192;
/// Entries of this size cross the slowest supported link within an election delay.
pub(super) const PROMPT_BYTES_MAX: usize = 16 << 10;
/// After this many retransmissions without progress, the wait for the next probe doubles with each further
/// one, up to `BACKOFF_DOUBLINGS_MAX` times.
const RESENDS_WITHOUT_BACKOFF: u32 = 4;
const BACKOFF_DOUBLINGS_MAX: u32 = 5;
/// A follower can take over while entries of this cost await its vote.
const HANDOVER_BYTES_MAX: usize = 256 << 10;

/// The fields of an `Accepted` message, without the ballot.
pub(super) struct AcceptedVote {
    pub(super) up_to: Index,
    pub(super) chosen: Index,
    pub(super) has_gap: bool,
    pub(super) promise_count: u64,
    pub(super) check_id: u64,
}

/// The leader's view of one follower's progress.
#[derive(Clone, Debug)]
pub(super) struct FollowerProgress {
    pub(super) node: NodeRef,
    /// The index after which sending continues. A gap moves it back.
    sent: Index,
    /// The highest index ever sent.
    sent_max: Index,
    /// The highest index that it has accepted under this ballot, or 0 before its first vote.
    pub(super) up_to: Index,
    /// The highest index that the follower knows to be decided.
    chosen: Index,
    /// The `chosen_by_all` value last sent.
    sent_chosen_by_all: Index,
    /// The promise count in the follower's latest vote under this ballot.
    promise_count: Option<u64>,
    /// The highest leadership check id echoed by its votes in this partition.
    check_id: u64,
    /// `sent` and `up_to` at the previous tick.
    progress_at_last_tick: (Index, Index),
    /// The ticks without such progress since the last probe. `u32::MAX` makes the next such tick probe at
    /// once.
    idle_ticks: u32,
    /// The check id of the last retransmission. A vote with a lower one answers an earlier `Accept`, so its
    /// gap is no reason for another retransmission.
    resent_check_id: u64,
    /// The retransmissions since its vote last advanced.
    resends: u32,
    /// The index of the last reported gap, and how often it was reported.
    gap_reports: (Index, u32),
    /// Whether replication is paused because the follower did not respond. Its next vote resumes it.
    is_paused: bool,
    /// The cost of the entries that were sent and await its vote.
    in_flight_bytes: usize,
    /// Whether entries wait for room in its window.
    is_throttled: bool,
    /// The first and last of the entries that it waits for, and that the leader has yet to sync.
    pub(super) awaited: Option<(Index, Index)>,
    /// The highest index announced to it as synced.
    pub(super) announced: Index,
}

impl FollowerProgress {
    pub(super) fn new(node: NodeRef, chosen: Index) -> FollowerProgress {
        FollowerProgress {
            node,
            sent: chosen,
            sent_max: chosen,
            up_to: 0,
            chosen: 0,
            sent_chosen_by_all: 0,
            promise_count: None,
            check_id: 0,
            progress_at_last_tick: (0, 0),
            idle_ticks: 0,
            resent_check_id: 0,
            resends: 0,
            gap_reports: (0, 0),
            is_paused: false,
            in_flight_bytes: 0,
            is_throttled: false,
            awaited: None,
            announced: 0,
        }
    }

    /// Whether the entries up to `index` were sent to the follower, and it is expected to get them.
    pub(super) fn was_sent(&self, index: Index) -> bool {
        self.sent >= index && !self.is_paused
    }

    /// Ends the pause of a follower that has installed a snapshot up to `index`.
    pub(super) fn resume_after(&mut self, index: Index) {
        if std::mem::take(&mut self.is_paused) {
            (self.sent, self.in_flight_bytes) = (index.max(self.up_to), 0);
        }
    }

    /// The ticks before the next probe of a follower that keeps dropping large entries, as one with a full
    /// disk does.
    fn backoff_ticks(&self) -> u32 {
        let doublings = if self.in_flight_bytes > PROMPT_BYTES_MAX {
            self.resends.saturating_sub(RESENDS_WITHOUT_BACKOFF)
        } else {
            0
        };
        (1 << doublings.min(BACKOFF_DOUBLINGS_MAX)) - 1
    }

    /// Counts a gap report and returns whether to retransmit: on the first report, then with exponential
    /// backoff, because the follower may keep dropping the entries.
    fn on_gap_report(&mut self, up_to: Index) -> bool {
        let times = if self.gap_reports.0 == up_to { self.gap_reports.1 + 1 } else { 1 };
        self.gap_reports = (up_to, times);
        times.is_power_of_two()
    }
}

/// Every read scans the followers, so two are stored inline.
type Followers = SmallVec<FollowerProgress, 2>;

/// The state of a leader.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) me: NodeRef,
    pub(super) ballot: Ballot,
    /// The index of this leader's `NewLeader` entry. It may serve once that is decided. `Index::MAX` if the
    /// recovered entries already end the membership.
    pub(super) first_index: Index,
    /// Whether the last entry is a reconfiguration. Nothing is proposed after it.
    pub(super) is_sealed: bool,
    pub(super) followers: Followers,
    /// The leader's own vote. It covers every entry at once on a memory-only node.
    pub(super) synced_up_to: Index,
    /// The highest index announced as synced to any follower.
    pub(super) announced: Index,
}

impl Leader {
    pub(super) fn new(
        me: NodeRef,
        ballot: Ballot,
        first_index: Index,
        is_sealed: bool,
        followers: Followers,
    ) -> Leader {
        let synced_up_to = if me.id.is_durable() { 0 } else { Index::MAX };
        Leader { me, ballot, first_index, is_sealed, followers, synced_up_to, announced: 0 }
    }
}

/// The fields shared by all `Accept` messages sent together.
#[derive(Clone, Copy)]
struct AcceptHeader {
    membership: Index,
    ballot: Ballot,
    chosen: Index,
    chosen_by_all: Index,
    check_id: u64,
}

impl AcceptHeader {
    fn accept<C>(self, after: Index, entries: Entries<C>) -> PaxosMessage<C> {
        let AcceptHeader { membership, ballot, chosen, chosen_by_all, check_id } = self;
        PaxosMessage {
            membership,
            body: PaxosBody::Accept { ballot, after, entries, chosen, chosen_by_all, check_id },
        }
    }
}

impl<C: Payload> Replica<C> {
    fn accept_header(&self, process: &ProcessState) -> AcceptHeader {
        AcceptHeader {
            membership: self.members.index,
            ballot: self.promised,
            chosen: self.chosen,
            chosen_by_all: self.chosen_by_all,
            check_id: process.check_id(),
        }
    }

    /// Appends a command, which [`Replica::replicate`] then sends. Returns `None`, and has no effect, if
    /// this replica is not the leader or has already proposed a reconfiguration.
    pub fn propose(&mut self, command: C) -> Option<Index> {
        if self.mirror.is_some() {
            self.propose_part(command)
        } else {
            self.append(EntryPayload::Apply(command))
        }
    }

    pub(super) fn append(&mut self, command: EntryPayload<C>) -> Option<Index> {
        let Role::Leader(l) = &self.role else { return None };
        if l.is_sealed {
            return None;
        }
        let index = self.log.last() + 1;
        self.log.put(index, l.ballot, Arc::new(Entry { created_by: l.ballot, command }));
        self.accepted_up_to = index;
        Some(index)
    }

    /// Whether this replica is the leader and its `NewLeader` entry is decided.
    pub fn is_serving(&self) -> bool {
        matches!(&self.role, Role::Leader(l) if l.first_index <= self.chosen)
            || self.leading_mirror().is_some()
    }

    /// Whether this replica is the leader, and proposes nothing more because its last entry ends the
    /// membership.
    pub fn is_sealed(&self) -> bool {
        matches!(&self.role, Role::Leader(l) if l.is_sealed)
            || self.leading_mirror().is_some_and(|mirror| mirror.is_sealed)
    }

    /// Sends each follower the entries proposed since the last call. Decides them if no other vote is needed.
    pub fn replicate(&mut self, process: &ProcessState, out: &mut Outbox<C>) {
        let header = self.accept_header(process);
        let Role::Leader(l) = &mut self.role else { return };
        let last = self.log.last();
        let mut is_alone = true;
        for f in l.followers.iter_mut().filter(|f| !process.is_dead(f.node.id)) {
            is_alone = false;
            // `room` is `None` unless the link to the follower has a backlog.
            let (room, first) = (process.link_room(f.node.id), f.sent);
            let batch_bytes = room.map_or(usize::MAX, |room| room.batch_bytes).min(out.limits.batch_bytes);
            while f.sent < last && !f.is_paused {
                // The window limits the cost of the unanswered entries. For a follower that is far behind, it
                // also limits their number, which counts from `first` until that follower has voted.
                let unanswered = f.sent.saturating_sub(if f.up_to == 0 { first } else { f.up_to });
                f.is_throttled = f.in_flight_bytes >= out.limits.window_bytes
                    || unanswered >= CATCH_UP_WINDOW_ENTRIES
                        && f.sent + CATCH_UP_WINDOW_ENTRIES < self.chosen;
                if f.is_throttled {
                    break;
                }
                let after = f.sent;
                let Some(next) = self.log.get(after + 1) else {
                    // A follower that lacks truncated entries reports a gap, and then gets a snapshot.
                    (f.sent, f.is_paused) = (self.log.truncated(), true);
                    out.messages.push((f.node, header.accept(f.sent, Entries::new())));
                    break;
                };
                // The partitions that share a link with a backlog take turns, one message each.
                if room.is_some_and(|room| after > first || next.entry.wire_bytes() > room.entry_bytes_max) {
                    out.deferred.push((f.node.id, next.entry.wire_bytes()));
                    break;
                }
                let mut entries = Entries::new();
                for a in self.log.batch_from(after + 1, batch_bytes).take(ENTRIES_PER_ACCEPT_MAX) {
                    entries.push(Arc::clone(&a.entry));
                    f.sent += 1;
                    f.in_flight_bytes += a.cost;
                }
                f.sent_max = f.sent_max.max(f.sent);
                f.sent_chosen_by_all = header.chosen_by_all;
                out.messages.push((f.node, header.accept(after, entries)));
            }
        }
        if is_alone {
            self.decide(process, out);
        }
    }

    /// Periodic work: retries unanswered messages, and tells followers about decisions that they have not
    /// seen. Returns whether the caller must tick again after a delay.
    pub fn tick(&mut self, process: &ProcessState, out: &mut Outbox<C>) -> bool {
        self.tick_with_delays(process, |_| 0, out)
    }

    /// Like [`Replica::tick`], for followers whose answers take `delay_ticks`. A follower is not probed
    /// before its answer is due.
    pub fn tick_with_delays(
        &mut self,
        process: &ProcessState,
        delay_ticks: impl Fn(NodeId) -> u32,
        out: &mut Outbox<C>,
    ) -> bool {
        self.send_prepares(process, out);
        // A new proof of death may have lowered the number of votes needed.
        self.try_become_leader(process, out);
        self.decide(process, out);
        // A learner that held back truncation may have been removed.
        self.update_chosen_by_all(process);
        let mut has_pending_work = self.is_serving() && self.notify_removed(out);
        // An entry that every follower has may still wait for this leader's own sync, and is announced after
        // that. `written` is set only on a durable node.
        has_pending_work |=
            self.is_leader() && self.written.is_some() && self.synced_chosen() < self.log.last();
        let header = self.accept_header(process);
        let Role::Leader(l) = &mut self.role else { return self.is_candidate() };
        let last = self.log.last();
        for f in l.followers.iter_mut().filter(|f| !process.is_dead(f.node.id)) {
            let is_behind = f.up_to < last;
            if !is_behind && f.chosen >= self.chosen && f.sent_chosen_by_all >= header.chosen_by_all {
                continue;
            }
            has_pending_work = true;
            // Probe only a follower without progress since the last tick. Normal traffic updates the rest.
            if std::mem::replace(&mut f.progress_at_last_tick, (f.sent, f.up_to)) != (f.sent, f.up_to) {
                // One that has every entry owes no answer, so it learns of the decision without delay.
                f.idle_ticks = if is_behind { 0 } else { u32::MAX };
            } else if f.idle_ticks < delay_ticks(f.node.id).max(f.backoff_ticks()) {
                f.idle_ticks += 1;
            } else {
                (f.is_paused, f.idle_ticks) = (is_behind, 0);
                f.sent_chosen_by_all = header.chosen_by_all;
                out.messages.push((f.node, header.accept(f.sent, Entries::new())));
            }
        }
        has_pending_work
    }

    /// Sends empty `Accept`s, so that followers vote with their current promise count and check id.
    pub fn send_empty_accepts(&mut self, process: &ProcessState, out: &mut Outbox<C>) {
        let header = self.accept_header(process);
        let Role::Leader(l) = &self.role else { return };
        for f in l.followers.iter().filter(|f| !process.is_dead(f.node.id)) {
            out.messages.push((f.node, header.accept(f.sent, Entries::new())));
        }
    }

    /// Tells the followers whose first entries may take long to arrive that this replica leads. They would
    /// campaign meanwhile.
    pub(super) fn announce_leadership(&self, process: &ProcessState, out: &mut Outbox<C>) {
        let Role::Leader(l) = &self.role else { return };
        for f in &l.followers {
            if process.link_room(f.node.id).is_some()
                || self.log.cost_between(f.sent, self.log.last()) > PROMPT_BYTES_MAX
            {
                self.send_empty_accept(process, f.node.id, out);
            }
        }
    }

    /// Tells one follower that this replica leads, if it does.
    pub(super) fn send_empty_accept(&self, process: &ProcessState, to: NodeId, out: &mut Outbox<C>) {
        let Role::Leader(l) = &self.role else { return };
        if let Some(f) = l.followers.iter().find(|f| f.node.id == to) {
            out.messages.push((f.node, self.accept_header(process).accept(f.sent, Entries::new())));
        }
    }

    /// Whether some follower gets no new entries. It then reports no gap either, so the caller must keep
    /// ticking.
    pub fn has_waiting_follower(&self) -> bool {
        matches!(&self.role, Role::Leader(l) if l.followers.iter().any(|f| f.is_paused || f.is_throttled))
    }

    /// Forgets the progress of a member that has restarted from its disk, and tells it who leads. The caller
    /// must tick this replica afterwards.
    pub fn on_member_restarted(&mut self, process: &ProcessState, id: NodeId, out: &mut Outbox<C>) {
        let header = self.accept_header(process);
        let Role::Leader(l) = &mut self.role else { return };
        let Some(f) = l.followers.iter_mut().find(|f| f.node.id == id) else { return };
        *f = FollowerProgress {
            is_paused: true,
            sent_max: f.sent_max,
            ..FollowerProgress::new(f.node, f.sent)
        };
        out.messages.push((f.node, header.accept(self.log.last(), Entries::new())));
    }

    /// Records a follower's vote, sends what the follower lacks or now has room for, and decides what a
    /// quorum has accepted.
    pub(super) fn on_accepted(
        &mut self,
        process: &mut ProcessState,
        from: NodeRef,
        ballot: Ballot,
        vote: &AcceptedVote,
        out: &mut Outbox<C>,
    ) {
        let Role::Leader(l) = &mut self.role else { return };
        if l.ballot != ballot {
            return;
        }
        let last = self.log.last();
        let Some(f) = l.followers.iter_mut().find(|f| f.node.id == from.id) else { return };
        let has_advanced = vote.up_to > f.up_to;
        if has_advanced {
            f.resends = 0;
        }
        let up_to = f.up_to.max(vote.up_to.min(last));
        f.in_flight_bytes = if up_to >= f.sent {
            0
        } else {
            f.in_flight_bytes.saturating_sub(self.log.cost_between(f.up_to, up_to))
        };
        (f.up_to, f.sent) = (up_to, f.sent.max(up_to));
        f.chosen = f.chosen.max(vote.chosen);
        f.check_id = f.check_id.max(vote.check_id);
        f.promise_count = f.promise_count.max(Some(vote.promise_count));
        let was_paused = std::mem::take(&mut f.is_paused);
        if vote.has_gap && vote.up_to < self.log.truncated() {
            // The follower lacks truncated entries. Until it has a snapshot, it would drop further ones.
            f.is_paused = f.up_to < self.log.truncated() || was_paused;
            self.send(
                from,
                PaxosBody::CatchUpHint { chosen: self.chosen, truncated: self.log.truncated() },
                out,
            );
        } else if vote.has_gap
            && vote.check_id >= f.resent_check_id
            && (f.on_gap_report(vote.up_to) || was_paused)
        {
            // Everything after the follower's vote is sent again. The new check id marks those messages.
            f.resends = f.resends.saturating_add(1);
            f.resent_check_id = process.start_leadership_check();
            (f.sent, f.in_flight_bytes, f.is_throttled) = (f.up_to, 0, false);
            self.replicate(process, out);
        } else if std::mem::take(&mut f.is_throttled) || was_paused {
            // Without a gap, whatever else was sent is still on its way.
            self.replicate(process, out);
        }
        if has_advanced {
            self.decide(process, out);
        }
        self.update_chosen_by_all(process);
    }

    /// The highest index that this replica would still know to be decided after a restart.
    pub(super) fn synced_chosen(&self) -> Index {
        self.written.as_ref().map_or(self.chosen, |w| w.synced_chosen.min(self.chosen))
    }

    /// Advances the index that all live members know to be decided and all learners have, then truncates.
    pub(super) fn update_chosen_by_all(&mut self, process: &ProcessState) {
        let Role::Leader(l) = &self.role else { return };
        let live = l.followers.iter().filter(|f| !process.is_dead(f.node.id));
        let known = live
            .map(|f| f.chosen)
            .min()
            .unwrap_or(self.chosen)
            .min(self.synced_chosen())
            .min(self.learner_index_min());
        if known > self.chosen_by_all {
            self.chosen_by_all = known;
            self.truncate_unneeded();
        }
    }

    /// Advances `chosen` to the highest index that a quorum has accepted.
    pub(super) fn decide(&mut self, process: &ProcessState, out: &mut Outbox<C>) {
        let Role::Leader(l) = &self.role else { return };
        let last = self.log.last();
        if self.chosen >= last {
            return;
        }
        let up_to = |id: NodeId| {
            if id == process.me.id {
                last.min(l.synced_up_to)
            } else {
                l.followers.iter().find(|f| f.node.id == id).map_or(0, |f| f.up_to)
            }
        };
        // The new `chosen` can only be an index at which some member's vote ends.
        let mut to = self.chosen;
        for end in self.members.nodes.iter().map(|n| up_to(n.id)) {
            if end > to && self.has_quorum(process, |id| up_to(id) >= end) {
                to = end;
            }
        }
        if to > self.chosen {
            self.advance(to, out);
            self.update_chosen_by_all(process);
        }
    }

    /// What a follower's votes say about this leadership, and whether it learns the latest decision by
    /// itself.
    pub(super) fn support_of(&self, f: &FollowerProgress) -> Support {
        let learns_chosen = self.learns(f, self.chosen);
        Support { promise_count: f.promise_count, check_id: f.check_id, learns_chosen }
    }

    /// The votes of follower `id` in the log that decides this one's entries, if this replica leads.
    #[inline]
    fn support(&self, process: &ProcessState, id: NodeId) -> Option<Support> {
        if let Some(mirror) = self.leading_mirror() {
            return process.shared_support(mirror.log, id);
        }
        let Role::Leader(l) = &self.role else { return None };
        l.followers.iter().find(|f| f.node.id == id).map(|f| self.support_of(f))
    }

    /// Whether a quorum has confirmed this leader since leadership check `check_id` started. If so, the
    /// state machine is at least as recent as that check.
    pub fn is_confirmed(&self, process: &ProcessState, check_id: u64) -> bool {
        // A follower that has voted under this ballot confirms it with a vote since the check began, or with
        // a reply to the check in which its promise count is unchanged.
        let confirms = |id| {
            let Some(support) = self.support(process, id) else { return false };
            support
                .promise_count
                .is_some_and(|n| support.check_id >= check_id || process.still_follows(id, n, check_id))
        };
        self.is_serving() && self.has_quorum(process, |id| id == process.me.id || confirms(id))
    }

    /// Whether a read request from the member `reader` confirms this leader by itself. Its `promise_count`
    /// shows whether it followed any other node when it sent the request.
    pub fn is_confirmed_by(&self, process: &ProcessState, reader: NodeId, promise_count: u64) -> bool {
        let follows = |id| {
            id == reader && self.support(process, id).is_some_and(|s| s.promise_count == Some(promise_count))
        };
        let are_two_enough = self.members.quorum() <= 2 && follows(reader);
        self.is_serving()
            && (are_two_enough || self.has_quorum(process, |id| id == process.me.id || follows(id)))
    }

    /// The highest index for which the leader has sent its own vote, so that a follower may know it to be
    /// decided before the leader does. A read that starts now must wait for it. A memory-only leader votes
    /// with each `Accept`, and a durable one only with an announcement.
    pub fn highest_sent(&self) -> Index {
        if let Some(mirror) = self.leading_mirror() {
            return self.chosen.max(mirror.highest_sent);
        }
        let Role::Leader(l) = &self.role else { return self.chosen };
        if l.me.id.is_durable() {
            return self.chosen.max(l.announced);
        }
        l.followers.iter().map(|f| f.sent_max).fold(self.chosen, Index::max)
    }

    /// Whether member `id` will learn by itself that `index` is decided: the entry was sent to it, and its
    /// vote and the leader's form a quorum. A durable member must have voted already, because its disk may be
    /// slow.
    pub fn is_learnt_by(&self, process: &ProcessState, id: NodeId, index: Index) -> bool {
        let Role::Leader(l) = &self.role else {
            // A joined log knows only whether the follower learns all that the shared log has decided.
            return index <= self.chosen && self.support(process, id).is_some_and(|s| s.learns_chosen);
        };
        l.followers.iter().any(|f| f.node.id == id && self.learns(f, index))
    }

    /// The test of `is_learnt_by` for one follower of this log.
    fn learns(&self, f: &FollowerProgress, index: Index) -> bool {
        f.was_sent(index)
            && (self.decides_on_arrival(self.promised.node, f.node.id) || f.announced.min(f.up_to) >= index)
    }

    /// Whether a leadership check would fail even if every peer replied, because the promise counts in the
    /// last votes are missing or outdated. See [`Replica::send_empty_accepts`].
    pub fn needs_fresh_votes(&self, process: &ProcessState) -> bool {
        self.is_leader()
            && !self.has_quorum(process, |id| id == process.me.id || self.can_confirm(process, id))
    }

    /// Whether the reply of follower `id` to a leadership check is expected to confirm this leader.
    pub fn can_confirm(&self, process: &ProcessState, id: NodeId) -> bool {
        let promise_count = self.support(process, id).and_then(|support| support.promise_count);
        promise_count.is_some_and(|n| process.is_promise_count_current(id, n))
    }

    /// Whether member `id` has all decided entries, or they would travel ahead of a request to take over.
    pub fn can_take_over(&self, id: NodeId) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        // Under steady writes, a follower that is farther away than the quorum never has them all.
        let is_close = |f: &FollowerProgress| {
            f.up_to > 0 && f.was_sent(self.chosen) && f.in_flight_bytes <= HANDOVER_BYTES_MAX
        };
        l.followers.iter().any(|f| f.node.id == id && (f.up_to >= self.chosen || is_close(f)))
    }

    /// Asks member `to` to take over, if it [can](Replica::can_take_over). Returns whether it was asked.
    pub fn transfer_leadership(&self, to: NodeId, out: &mut Outbox<C>) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        match l.followers.iter().find(|f| f.node.id == to) {
            Some(f) if self.can_take_over(to) && l.first_index <= self.chosen && !l.is_sealed => {
                self.send(f.node, PaxosBody::TransferLeadership, out);
                true
            }
            Some(_) | None => false,
        }
    }
}
