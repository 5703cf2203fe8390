//! Schedules elections, and asks peers for catch-up when a replica knows no leader.
//!
//! `Vote` says how sure it has to be that a member can vote: `Possibly` (not known to be down), `Presumably`
//! (not silent either) or `Now` (running, with no overdue sync). A request for *catch-up* asks a peer for
//! newer decided entries. Unlike a ballot, it deposes no leader.
//!
//! A replica is recovering from a restart until it has caught up with a leader. A node is *sidelined* while
//! its disk is stalled, and *starved* while its disk has no space for a replica's next entries.
//!
//! `schedule_election` sets a partition's timer. When that fires, the parent module calls, in this order:
//!
//! 1. `await_quorum`, which puts the election off while too few members are reachable.
//! 2. `may_campaign`, and `delegate_election` if this node cannot win.
//! 3. `campaign`, which starts a new ballot.
//!
//! `election_attempts` counts a partition's ballots, and its waits for a quorum, since it last had a leader.
//! The count drives the backoff. The `on_*` functions react to news about other nodes. `drive` gives a
//! replica's Paxos log an input, and processes its outputs. After the input `suspect_leader`, those schedule
//! an election.

use super::Replicas;
use crate::context::Context;
use crate::context::disk::SYNC_MAX;
use crate::context::disk::space::is_starved;
use crate::partition::Partition;
use core::time::Duration;
use messages::api::Phase;
use messages::counters::RoundKind;
use paxos::{Ballot, ElectionDelay, Outbox};
use ring::backoff::Backoff;
use ring::members::{MemberInfo, Vote};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeSet;
use store::Command;

/// The most doublings of the election delay while no candidate wins.
const BACKOFF_DOUBLINGS_MAX: u32 = 3;
/// A large message postpones the next ballot by `suspect_after`, the failure detector's timeout, for each
/// batch of entries that it has. At most this many batches count.
const BATCHES_AWAITED_MAX: u32 = 6;
/// `election_wait` includes this many syncs of the candidate's disk, and of the voter's. The shortest delay,
/// a third of `election_wait`, then covers two of each: a `Prepare` and a `Promise` each wait for the sync in
/// flight, and then for their own.
const SYNCS_PER_ELECTION_WAIT: u32 = 6;
/// `election_wait` is at least this many round trips, so that the shortest delay, a third of it, exceeds one
/// round trip.
const ROUND_TRIPS_PER_ELECTION_WAIT: u32 = 4;

/// The time that another member's vote takes: the round trip to it, and a sync of its disk.
#[derive(Clone, Copy, Debug, Default)]
struct VoteDelay {
    round_trip: Duration,
    sync: Duration,
}

impl VoteDelay {
    fn of(ctx: &Context, id: NodeId) -> VoteDelay {
        let sync_ms = ctx.member_info(id).and_then(MemberInfo::fitness).map_or(0, |f| f.sync_ms);
        VoteDelay {
            round_trip: ctx.round_trip(id),
            sync: Duration::from_millis(sync_ms.into()).min(SYNC_MAX),
        }
    }

    fn total(&self) -> Duration {
        self.round_trip + self.sync
    }
}

impl Replicas {
    /// Sets a partition's election timer. With `ElectionDelay::None`, the election starts at once. With
    /// `RandomUnlessFirst`, it does so only on the member that is best placed to lead. Otherwise it starts
    /// after a random delay.
    pub(super) fn schedule_election(&mut self, ctx: &mut Context, id: PartitionId, wait: ElectionDelay) {
        // A member of a joined partition holds no elections, because the shared log elects its leader.
        let needs_timer = |replica: &&Partition| {
            !replica.is_stopped
                && (replica.log.shared_log().is_none() || !replica.log.is_member(&ctx.process))
        };
        let Some(replica) = self.all.get(id).filter(needs_timer) else {
            return self.end_election(id);
        };
        // A node that has just restarted may crash again, so it lets the others go first. A recovering
        // replica does not, because all members may have restarted together.
        let goes_last = ctx.has_just_restarted() && !self.recovering.contains(&id);
        let goes_first = || is_best_candidate(ctx, replica) && !goes_last && !is_new_member(ctx, replica);
        let at = if !replica.log.is_member(&ctx.process) {
            // A non-member waits to be added, or to learn that it has been removed. Its timer only makes it
            // ask for catch-up.
            ctx.now + ctx.config.snapshot_timeout
        } else if wait == ElectionDelay::None || (wait == ElectionDelay::RandomUnlessFirst && goes_first()) {
            ctx.now
        } else {
            let spread = self.election_wait(ctx, id);
            // With a spread of 300 ms, a member usually waits 100 to 400 ms, and 450 to 750 ms if it lets
            // others go first.
            let least =
                if goes_last || has_better_candidate(ctx, replica) { spread * 3 / 2 } else { spread / 3 };
            ctx.now + least + ctx.random_wait(spread)
        };
        self.set_election(id, at);
    }

    pub(super) fn set_election(&mut self, id: PartitionId, at: Time) {
        self.elections.insert(id, at);
        self.next_election = Some(self.next_election.map_or(at, |earlier| earlier.min(at)));
    }

    /// Delays the next ballot, so that a message of `bytes` in the current one has time to arrive. A new
    /// ballot would send it again. The `1 +` gives a message of less than one batch its time too.
    pub(super) fn postpone_election(&mut self, ctx: &Context, id: PartitionId, bytes: usize) {
        let batches = u32::try_from(bytes / ctx.config.batch_bytes_max)
            .map_or(BATCHES_AWAITED_MAX, |n| n.min(BATCHES_AWAITED_MAX));
        let wait = ctx.config.suspect_after * (1 + batches) + self.election_wait(ctx, id);
        if let Some(at) = self.elections.get_mut(&id) {
            *at = (*at).max(ctx.now + wait);
        }
    }

    /// Postpones this node's next ballots while a large message, which may be a promise, arrives from a
    /// member.
    pub(crate) fn on_peer_activity(&mut self, ctx: &Context, node: NodeId) {
        let awaits_its_promise = |id: &&PartitionId| {
            self.all
                .get(**id)
                .is_some_and(|replica| replica.log.is_candidate() && replica.log.members().contains(node))
        };
        // The message may belong to another partition, so it delays only the elections that have been retried
        // already.
        let retried =
            self.election_attempts.iter().filter(|(id, attempts)| **attempts > 1 && awaits_its_promise(id));
        for id in retried.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(at) = self.elections.get_mut(&id) {
                *at = (*at).max(ctx.now + ctx.config.ping_interval);
            }
        }
    }

    /// Puts off an election while no quorum is reachable, and once more when it has just returned. Returns
    /// whether it did. Meanwhile the replica asks the other members for catch-up, which a leader among them
    /// answers. A ballot would depose that leader.
    pub(super) fn await_quorum(&mut self, ctx: &mut Context, id: PartitionId) -> bool {
        let Some(replica) = self.all.get(id).filter(|replica| replica.log.is_member(&ctx.process)) else {
            return false;
        };
        if !ctx.has_quorum(&replica.log, Vote::Possibly) {
            // The attempt counts, so that the requests for catch-up back off too.
            self.awaiting_quorum.insert(id);
            *self.election_attempts.entry(id).or_default() += 1;
        } else if self.awaiting_quorum.remove(&id) {
            // The quorum has just returned. The backoff starts over, and a leader among those members gets
            // time to answer.
            self.election_attempts.remove(&id);
        } else {
            return false;
        }
        // No TTL can expire without a quorum, so the next leader has to catch up on them (`ttl_times`).
        for partition in self.partitions_of(id) {
            if let Some(replica) = self.all.get_mut(partition) {
                replica.note_outage();
            }
        }
        self.drive(ctx, id, |replica, ctx, out| {
            replica.log.resign(out);
            request_catch_up(ctx, replica, out);
        });
        self.schedule_election(ctx, id, ElectionDelay::Random);
        true
    }

    /// Resumes the elections that have waited for a quorum, now that a member is back. While other members
    /// are still missing, it waits longer: this node may have been the one that was cut off, and then they
    /// are about to return too.
    pub(crate) fn on_node_back(&mut self, ctx: &Context) {
        for id in self.awaiting_quorum.clone() {
            let Some(replica) =
                self.all.get(id).filter(|replica| ctx.has_quorum(&replica.log, Vote::Possibly))
            else {
                continue;
            };
            let are_all_back = ctx.members_of(&replica.log).all(|member| member.votes(Vote::Possibly));
            // This resets the backoff. It also keeps the next member that returns from setting the timer
            // again.
            let had_attempts = self.election_attempts.remove(&id).is_some();
            if had_attempts {
                let wait = if are_all_back { ctx.config.ping_interval / 2 } else { ctx.config.suspect_after };
                let round_trip = slowest_needed_vote(ctx, replica).round_trip;
                self.set_election(id, ctx.now + wait + round_trip);
            }
        }
    }

    /// Triggers an election if the leader's replica of this partition has stopped.
    pub(crate) fn on_replica_stopped(&mut self, ctx: &mut Context, id: PartitionId, node: NodeId) {
        // The leader of a shared log releases such a partition instead.
        let own_log = self.all.get(id).map(|replica| &replica.log).filter(|log| log.shared_log().is_none());
        if own_log.and_then(|log| log.leader()).is_some_and(|leader| leader.id == node) {
            self.drive(ctx, id, |replica, _, out| replica.log.suspect_leader(out));
        }
    }

    /// The spread of the random election delay. It grows with the slowest vote that the election needs and
    /// with failed attempts, so that one candidate can win before the next starts, however slow nodes, disks
    /// and network are.
    pub(super) fn election_wait(&self, ctx: &Context, id: PartitionId) -> Duration {
        let vote = self.all.get(id).map(|replica| slowest_needed_vote(ctx, replica)).unwrap_or_default();
        let tries = self.election_attempts.get(&id).copied().unwrap_or(0).min(BACKOFF_DOUBLINGS_MAX);
        // The measured round trip and syncs set a lower bound. The doubling covers other delays, such as a
        // busy node.
        let backoff = Backoff::doubling(ctx.config.election_wait_max, BACKOFF_DOUBLINGS_MAX).delay(tries);
        backoff.max(vote.round_trip * (ROUND_TRIPS_PER_ELECTION_WAIT + tries))
            + (ctx.sync_latency() + vote.sync) * SYNCS_PER_ELECTION_WAIT
    }

    /// Whether this node can win an election. A quorum has to respond. A durable node, one with a journal,
    /// also needs a working disk, and a quorum that has accepted its data directory (`has_greeted_quorum`). A
    /// non-member gets `true`, since `campaign` only asks for catch-up there.
    pub(super) fn may_campaign(&self, ctx: &Context, id: PartitionId) -> bool {
        let Some(replica) = self.all.get(id).filter(|replica| replica.log.is_member(&ctx.process)) else {
            return true;
        };
        // This is stricter than `await_quorum`. A node that is cut off suspects its leader a moment before
        // the other members, which are then only silent. If they counted, it would start a ballot that
        // deposes the leader when it returns.
        if !ctx.has_quorum(&replica.log, Vote::Presumably) {
            return false;
        } else if ctx.journal.is_none() {
            return true;
        }
        // After a restart, a leader gets time to contact this node. A needless election would restart the
        // timers of the clients' leases in the partition.
        let wait =
            if self.recovering.contains(&id) { wait_after_restart(ctx, replica) } else { Duration::ZERO };
        !ctx.is_sidelined(&replica.log)
            && !is_starved(ctx, id, &replica.log)
            && has_greeted_quorum(ctx, replica, wait)
    }

    /// Asks the best other member to campaign if this node's disk prevents it, and returns whether it did.
    /// The others may still follow this node, and would start no election for as long as it responds.
    pub(super) fn delegate_election(&mut self, ctx: &mut Context, id: PartitionId) -> bool {
        let Some(replica) = self.all.get(id).filter(|replica| ctx.is_sidelined(&replica.log)) else {
            return false;
        };
        let voters =
            replica.log.members().nodes.iter().copied().filter(|n| ctx.member(n.id).votes(Vote::Now));
        let Some(successor) = voters.min_by_key(|n| ctx.member(n.id).leader_key()) else { return false };
        self.drive(ctx, id, |replica, _, out| replica.log.request_election(successor, out));
        true
    }

    /// Starts a new ballot if this node is a member. A non-member, or a candidate that has not won yet, asks
    /// for catch-up.
    pub(super) fn campaign(&mut self, ctx: &mut Context, id: PartitionId) {
        // In `Phase::LevelWait`, the ring's feature level is too old for this release. The node takes no part
        // until that level is raised.
        if ctx.phase == Phase::LevelWait {
            return self.set_election(id, ctx.now + ctx.config.election_wait_max);
        }
        *self.election_attempts.entry(id).or_default() += 1;
        self.drive(ctx, id, |replica, ctx, out| {
            let is_member = replica.log.is_member(&ctx.process);
            if !is_member || replica.log.is_candidate() {
                // The other members may have moved on to a later membership and dropped this one.
                request_catch_up(ctx, replica, out);
            }
            if is_member {
                ctx.rounds.record(RoundKind::Elect);
                replica.log.campaign(&mut ctx.process, out);
            }
        });
    }

    /// Requests catch-up for the *strays*: the local replicas of partitions whose target members exclude this
    /// node. It may have been removed from them without being notified. Returns whether there are any.
    pub(crate) fn check_strays(&mut self, ctx: &mut Context) -> bool {
        let is_stray = |replica: &&Partition| {
            let targets = ctx.target_members(replica.id);
            !targets.is_empty() && !targets.iter().any(|n| n.id == ctx.me.id)
        };
        let strays: Vec<PartitionId> = self.iter().filter(is_stray).map(|replica| replica.id).collect();
        for id in &strays {
            // A leader asks too: the other members may have reconfigured without it, and be gone.
            self.drive(ctx, *id, |replica, ctx, out| request_catch_up(ctx, replica, out));
        }
        !strays.is_empty()
    }

    /// Triggers elections in the partitions whose leader is now suspected or gone, and resigns from those
    /// that have lost their quorum with that node.
    pub(crate) fn on_node_lost(&mut self, ctx: &mut Context, node: NodeId) {
        let led_by_node: Vec<PartitionId> = self
            .logs()
            .filter(|replica| replica.log.leader().is_some_and(|leader| leader.id == node))
            .map(|replica| replica.id)
            .collect();
        for id in led_by_node {
            self.drive(ctx, id, |replica, _, out| replica.log.suspect_leader(out));
        }
        let is_cut_off =
            |replica: &&Partition| replica.log.is_leader() && !ctx.has_quorum(&replica.log, Vote::Possibly);
        for id in self.logs().filter(is_cut_off).map(|replica| replica.id).collect::<Vec<_>>() {
            ctx.totals.resignations += 1;
            self.drive(ctx, id, |replica, _, out| replica.log.resign(out));
        }
    }

    /// Rechecks the partitions of a member that was proved dead, because fewer votes may now suffice.
    pub(crate) fn on_proved_dead(&mut self, ctx: &mut Context, node: NodeId) {
        let has_member = |replica: &&Partition| replica.log.members().contains(node);
        let ids: Vec<PartitionId> = self.logs().filter(has_member).map(|replica| replica.id).collect();
        for id in ids {
            let Some(replica) = self.all.get_mut(id) else { continue };
            if replica.log.is_leader() {
                // The *tick* is the leader's timer for unfinished work in its partitions. It is made due at
                // once.
                self.ticking.insert(id);
                self.next_tick = Some(ctx.now);
            } else if replica.log.leader().is_none() {
                self.campaign(ctx, id);
            }
        }
    }
}

/// Whether a quorum of the members, counting this node, has been greeted at least `wait` ago. Nodes exchange
/// a *greeting* when one of them starts, which shows that this node's data directory is no old copy. A member
/// that is proved dead cannot be waited for, so it counts too.
fn has_greeted_quorum(ctx: &Context, replica: &Partition, wait: Duration) -> bool {
    let is_greeted = |n: &&NodeRef| {
        let verified_at = ctx.peers.verified_at(n.id);
        n.id == ctx.me.id
            || ctx.process.is_dead(n.id)
            || verified_at.is_some_and(|at| ctx.now.since(at) >= wait)
    };
    let members = replica.log.members();
    members.nodes.iter().filter(is_greeted).count() >= members.quorum()
}

/// The delay of the slowest member of the fastest quorum, or of the candidate to which this replica has
/// promised if that is slower. For example, with five members, of which the four others take 1, 2, 80 and 90
/// ms, it is 2 ms.
fn slowest_needed_vote(ctx: &Context, replica: &Partition) -> VoteDelay {
    let may_vote = |id: &NodeId| *id != ctx.me.id && ctx.member(*id).votes(Vote::Possibly);
    let mut voters: Vec<NodeId> = replica.log.members().nodes.iter().map(|n| n.id).filter(may_vote).collect();
    // Members that can vote now come first, and the fastest first among those.
    voters.sort_by_key(|id| (!ctx.member(*id).votes(Vote::Now), VoteDelay::of(ctx, *id).total()));
    // This node's own vote completes the quorum.
    voters.truncate(replica.log.members().quorum() - 1);
    // A candidate to which this replica has promised needs time to win, even if it is far away.
    voters.extend(Some(replica.log.promised().node).filter(may_vote));
    voters.into_iter().map(|id| VoteDelay::of(ctx, id)).max_by_key(VoteDelay::total).unwrap_or_default()
}

/// How long a restarted replica waits for a leader to contact it, before it campaigns.
fn wait_after_restart(ctx: &Context, replica: &Partition) -> Duration {
    let has_kept_running = |n: &NodeRef| {
        ctx.member(n.id).votes(Vote::Now) && ctx.peers.report(n.id).is_some_and(|r| r.has_kept_running)
    };
    let vote = slowest_needed_vote(ctx, replica);
    // A generous estimate of the time in which other members elect a leader, and that leader contacts this
    // node.
    let election_time = (ctx.config.election_wait_max + ctx.sync_latency() + vote.total()) * 3;
    if replica.log.members().nodes.iter().any(has_kept_running) {
        // That member knows a leader or elects one, and that leader may be slow or behind a broken link.
        election_time + ctx.config.restart_delay
    } else if is_best_candidate(ctx, replica) {
        // All seem to have restarted. The best member goes first, and the others leave it time to win.
        ctx.config.election_wait_max + vote.round_trip
    } else {
        election_time
    }
}

/// Whether this node is the member that should lead: it is among the best suited, and the first of those in
/// the partition's order.
fn is_best_candidate(ctx: &Context, replica: &Partition) -> bool {
    ctx.best_leader(replica.id, &replica.log.members().nodes).is_some_and(|n| n.id == ctx.me.id)
}

/// Whether this node is still receiving its replicas, and has just become a member: the membership is not the
/// partition's first, and this replica has promised no ballot. It has not heard from the leader yet, and
/// would depose it.
fn is_new_member(ctx: &Context, replica: &Partition) -> bool {
    ctx.member(ctx.me.id).is_catching_up
        && replica.log.members().index > 0
        && replica.log.promised() == Ballot::default()
}

/// Whether another member would lead better than this node. A lower `leader_key` is better.
fn has_better_candidate(ctx: &Context, replica: &Partition) -> bool {
    ctx.members_of(&replica.log).any(|member| member.leader_key() < ctx.member(ctx.me.id).leader_key())
}

/// Asks the known members and the target members for newer decided entries, or for a removal notice.
fn request_catch_up(ctx: &Context, replica: &Partition, out: &mut Outbox<Command>) {
    let known = replica.log.members().nodes.iter().copied();
    let targets: BTreeSet<NodeRef> =
        known.chain(ctx.target_members(replica.id)).filter(|n| n.id != ctx.me.id).collect();
    for node in targets {
        replica.log.request_catch_up(node, out);
    }
}
