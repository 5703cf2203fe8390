//! Sends and handles greetings, the messages by which members learn each other's release and state, and by
//! which a node finds out that it was removed or has restarted from an outdated disk.
//!
//! A greeting carries the sender's boot mark, feature level and set of retired nodes, and a *revision*, which
//! counts the changes to what the sender announces.
//!
//! A node greets a member until that member has acknowledged its latest revision. A greeting that asks for a
//! reply gets one, which also says what the replier remembers of the sender's data directory.
//!
//! For example, the durable node A starts from a backup of its directory, which ends at batch 40 of boot 3:
//!
//! 1. A greets B with the random token of its new boot. B records nothing of A's state yet.
//! 2. B's reply echoes that token, and says that A has once reported batch 90 of boot 3.
//! 3. A's directory lacks that batch, so A may have forgotten votes. It stops before it has cast any.
//!
//! With a current directory, A would pass this check and flag its next greeting as *verified*. B would then
//! record A's state, which is called A's *report*.
//!
//! Invariants:
//! 1. A durable node exchanges nothing else with a member before that member has replied in this boot. By
//!    then it knows whether it was removed, and whether its directory is older than what it once told that
//!    member.
//! 2. The state that a durable node reports counts only after it has made that check.
//! 3. The feature level and the set of retired nodes only grow, and are synced before they have any effect.
//! 4. Of two processes with one id, a member listens only to the later boot, and tells the other that it is
//!    an old copy.

use crate::context::Context;
use crate::context::peers::{Acknowledgement, PeerReport, PeerState};
use crate::context::timing::Timing;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::Phase;
use messages::compat::Level;
use messages::greeting::{BootMark, Greeting, Willingness};
use messages::{Event, Message};
use ring::members::Gossip;
use ring::{NodeId, NodeRef, Time};
use std::net::SocketAddr;

/// The most members that are greeted at once. In larger memory-only rings, members greet each other only when
/// there is a change to report.
const ROUND_MAX: usize = 64;
/// The number of peers per second to which this node reports its mark.
const MARK_RECEIVERS: usize = 3;

/// Schedules the greetings of one node. A *round* greets the members that have yet to acknowledge its latest
/// revision.
#[derive(Debug, Default)]
pub(crate) struct Greetings {
    next_round: Option<Time>,
    /// The latest revision for which a round was scheduled.
    scheduled_revision: u64,
    /// Where the next round continues, if there are more members than it greets.
    cursor: usize,
    /// The last batch that was reported to peers.
    reported_batch: u64,
}

impl Greetings {
    /// Schedules a round, because a member may lack this node's latest revision. A large memory-only ring
    /// skips it while this node has no change to report: no directory has to be checked there, and every node
    /// would have to greet every other.
    pub(crate) fn schedule(&mut self, ctx: &Context, delay: Duration) {
        // Revision 1 is the first.
        let has_change_to_report = ctx.peers.revision > 1;
        let is_small_ring = ctx.hash_ring().len() <= ROUND_MAX;
        let is_needed = ctx.placement.has_durable() || has_change_to_report || is_small_ring;
        if is_needed {
            self.next_round = Some(ctx.now + delay);
        }
    }

    /// Greets the nodes in `to_greet`, where a node is put when a message has to be dropped because that node
    /// has not replied to a greeting yet (invariant 1). Also schedules a round if this node's revision has
    /// changed.
    #[inline]
    pub(crate) fn flush(&mut self, ctx: &mut Context) {
        while let Some(to) = ctx.peers.to_greet.pop() {
            greet_unless_recent(ctx, to);
        }
        if self.scheduled_revision != ctx.peers.revision {
            self.scheduled_revision = ctx.peers.revision;
            self.schedule(ctx, Duration::ZERO);
        }
    }

    /// Runs the round that is due. If it has greeted any member, another round follows, in case a message is
    /// lost.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_round.is_none_or(|at| at > ctx.now) {
            return;
        }
        self.next_round = None;
        let members = ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node);
        let uninformed: Vec<NodeRef> = members.filter(|n| !ctx.peers.is_up_to_date(n.id)).collect();
        if !uninformed.is_empty() {
            self.greet_some(ctx, &uninformed, ROUND_MAX);
            let nearest = uninformed.iter().map(|n| ctx.round_trip(n.id)).min().unwrap_or_default();
            self.next_round = Some(ctx.now + ctx.config.rejoin_probe_interval + nearest);
        }
    }

    /// Greets at most `count_max` of `nodes`. Successive calls go round the list, so that every node gets its
    /// turn.
    fn greet_some(&mut self, ctx: &mut Context, nodes: &[NodeRef], count_max: usize) {
        let first = self.cursor % nodes.len().max(1);
        let count = count_max.min(nodes.len());
        self.cursor = first + count;
        nodes.iter().cycle().skip(first).take(count).for_each(|to| greet(ctx, *to));
    }

    /// Periodic work: reports this node's progress in the WAL, and forgets the nodes that are gone.
    pub(crate) fn maintain(&mut self, ctx: &mut Context) {
        let batch = ctx.boots.current().batch;
        if self.reported_batch != batch {
            self.reported_batch = batch;
            // Durable members store the mark, so they still know it after a restart of the whole ring.
            let durable = ctx.members.iter().filter(|m| m.is_in_ring() && m.info.node.id.is_durable());
            let peers: Vec<NodeRef> = durable.map(|m| m.info.node).collect();
            self.greet_some(ctx, &peers, MARK_RECEIVERS);
        }
        ctx.peers.states.retain(|id, _| ctx.members.get(*id).is_some());
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_round
    }
}

/// Greets whichever member listens at an address. All addresses may have changed during a restart.
pub(crate) fn greet_address(ctx: &mut Context, addr: SocketAddr) {
    if addr != ctx.me.addr {
        greet(ctx, NodeRef { id: NodeId::ANY, addr });
    }
}

/// Greets a node in response to other traffic, at a bounded rate.
pub(crate) fn greet_unless_recent(ctx: &mut Context, to: NodeRef) {
    let greeted_at = ctx.peers.states.get(&to.id).and_then(|p| p.greeted_at);
    if greeted_at.is_none_or(|at| ctx.now.since(at) >= ctx.timeout(Timing::Greeting(to.id))) {
        greet(ctx, to);
    }
}

/// Whether a durable member is known at another address. It has moved, or this is a second process with its
/// id.
pub(crate) fn is_displaced(ctx: &Context, node: NodeRef) -> bool {
    node.id.is_durable() && ctx.members.get(node.id).is_some_and(|m| m.info.node.addr != node.addr)
}

/// Whether this node is willing to lead partitions, or why it is not.
fn willingness(ctx: &Context) -> Willingness {
    if ctx.peers.is_stopping {
        Willingness::Stopping
    } else if ctx.peers.has_slow_disk {
        Willingness::SlowDisk
    } else {
        Willingness::Willing
    }
}

/// Sends a greeting, which also serves as the reply to one.
fn greet(ctx: &mut Context, to: NodeRef) {
    // A reply is needed if the member has yet to acknowledge this node's revision. It is also needed from a
    // member at a new address, because it shows which boot runs there.
    let is_settled = ctx.peers.is_up_to_date(to.id) && !is_displaced(ctx, to);
    let wants_reply = !is_settled && !ctx.peers.retired.contains(&to.id);
    let peer = ctx.peers.states.entry(to.id).or_default();
    peer.greeted_at = Some(ctx.now);
    let greeting = Greeting {
        // `verified_at` is about this node's own directory: it is set once that has passed the check against
        // the peer's reply.
        is_verified: !ctx.me.id.is_durable() || peer.verified_at.is_some(),
        // The token from the receiver's latest greeting, by which the receiver recognises this one as a
        // reply.
        echo: peer.token,
        // The receiver's revision that this node has recorded, or 0 if that is from another boot of the
        // receiver.
        acked_revision: peer.report.as_ref().filter(|r| r.token == peer.token).map_or(0, |r| r.revision),
        // The latest mark that the receiver has reported, against which it checks its directory.
        remembered: peer.mark,
        wants_reply,
        info: ctx.members.me().clone(),
        version: ctx.config.version.clone(),
        feature_level: ctx.peers.feature_level,
        feature_level_max: ctx.config.feature_level_max(),
        mark: ctx.boots.current(),
        willingness: willingness(ctx),
        retired: ctx.peers.retired.iter().copied().collect(),
        revision: ctx.peers.revision,
    };
    ctx.send(to, Message::Greeting(Box::new(greeting)));
}

/// Handles a greeting from a node of this ring. It may stop this node for good.
pub(crate) fn on_greeting(ctx: &mut Context, replicas: &mut Replicas, from: NodeRef, greeting: Greeting) {
    if greeting.info.node != from || from.id == ctx.me.id {
        return;
    }
    // Only a node that was greeted in this boot knows its token.
    let is_reply = greeting.echo == ctx.boots.current().token;
    let has_halted = halt_if_required(ctx, from, &greeting, is_reply);
    if has_halted {
        return;
    }
    raise_feature_level(ctx, greeting.feature_level);
    greeting.retired.iter().for_each(|id| retire(ctx, replicas, *id));
    let peer = ctx.peers.states.entry(from.id).or_default();
    peer.token = greeting.mark.token;
    if is_reply {
        // This node's directory has passed the check against what the sender remembers.
        peer.verified_at.get_or_insert(ctx.now);
        record_acknowledgement(peer, greeting.acked_revision);
    }
    // A newer report from this member has been recorded already.
    let is_late =
        peer.report.as_ref().is_some_and(|r| (r.boot, r.revision) > (greeting.mark.boot, greeting.revision));
    // The sender is an earlier boot that is still running. It learns from the reply that it has been
    // superseded (invariant 4).
    let is_superseded = peer.report.as_ref().is_some_and(|r| r.boot > greeting.mark.boot);
    let wants_reply = greeting.wants_reply || is_superseded;
    let mut has_restarted = false;
    // Invariant 2: an unverified sender may run on an outdated directory.
    if greeting.is_verified && !is_late {
        has_restarted = apply_report(ctx, replicas, greeting);
    }
    if wants_reply {
        greet(ctx, from);
    }
    if has_restarted {
        // This tells the member which partitions this node leads. It comes after `greet`, because the member
        // drops all other messages until it has this node's reply (invariant 1).
        replicas.on_member_restarted(ctx, from.id);
    }
}

/// Stops this node for good if the greeting shows that it was retired, that its release is too old for the
/// ring, or that its directory lacks a batch which the sender remembers. Returns whether it has stopped.
fn halt_if_required(ctx: &mut Context, from: NodeRef, greeting: &Greeting, is_reply: bool) -> bool {
    if greeting.retired.contains(&ctx.me.id) {
        ctx.peers.retired.insert(ctx.me.id);
        ctx.halt(Event::Retired);
    } else if !ctx.config.feature_level_max().includes(greeting.feature_level) {
        ctx.halt(Event::FeatureLevelUnsupported { level: greeting.feature_level });
    } else if is_reply && greeting.remembered.is_some_and(|mark| !ctx.boots.includes(mark)) {
        ctx.boots.is_outdated = true;
        ctx.halt(Event::Outdated { by: from });
    } else {
        return false;
    }
    true
}

/// Records that the peer, in its present boot, has received this node's state up to `revision`.
fn record_acknowledgement(peer: &mut PeerState, revision: u64) {
    // A delayed greeting must not lower the acknowledgement, and that of another boot no longer counts.
    let acked_before = if peer.acked.token == peer.token { peer.acked.revision } else { 0 };
    peer.acked = Acknowledgement { revision: revision.max(acked_before), token: peer.token };
}

/// Records a member's state. Returns whether this is the first report from a boot that followed a restart.
fn apply_report(ctx: &mut Context, replicas: &mut Replicas, greeting: Greeting) -> bool {
    let Greeting { info, version, feature_level_max, mark, willingness, revision, .. } = greeting;
    let from = info.node;
    if ctx.peers.report(from.id).is_none_or(|r| r.token != mark.token) {
        // This is the first report of the member's boot, and the failure detector counts it as an answer to
        // this node.
        ctx.members.record_answer(ctx.now, from.id);
    }
    // The sender's own entry, which has its present address, is merged into the member table like gossip.
    ctx.members.handle_gossip(ctx.now, from, Gossip::Table { members: vec![info], has_data: false });
    let peer = ctx.peers.states.entry(from.id).or_default();
    let has_kept_running = has_run_since_before_this_boot(peer, mark);
    let report = PeerReport {
        boot: mark.boot,
        token: mark.token,
        revision,
        version,
        feature_level_max,
        willingness,
        has_kept_running,
    };
    let before = peer.report.replace(report);
    if from.id.is_durable() && peer.mark.is_none_or(|m| (m.boot, m.batch) < (mark.boot, mark.batch)) {
        peer.mark = Some(mark);
        // The mark is part of this node's own record in the WAL, which is written again.
        ctx.store_node();
    }
    // Without an earlier report, any boot but the first may be a restart that this node has missed.
    let is_new_boot = before.as_ref().map_or(mark.boot > 0, |b| b.boot < mark.boot);
    if is_new_boot && before.is_some() {
        // A member that has restarted is kept from leading for a while.
        ctx.record_restart(from);
        // The restart may have been too quick for the failure detector, but the member no longer leads
        // anything.
        replicas.on_node_lost(ctx, from.id);
    }
    let willingness_before = before.map_or(Willingness::Willing, |b| b.willingness);
    if is_new_boot || willingness_before != willingness {
        ctx.recheck_placement();
    }
    is_new_boot
}

/// Whether the peer has kept running while this node was down: its boot in `mark` is the one that this node
/// knew before its last shutdown. Such a peer knows a leader or elects one, so this node waits longer before
/// it starts an election.
fn has_run_since_before_this_boot(peer: &PeerState, mark: BootMark) -> bool {
    match &peer.report {
        // The first report has settled the question, and its answer holds until the peer restarts.
        Some(known) => known.has_kept_running && known.boot == mark.boot,
        // This is the first report since this node started, so `peer.mark` is still the one that it has read
        // from its disk.
        None => peer.mark.is_some_and(|stored| stored.boot == mark.boot),
    }
}

/// Adopts a feature level that every member supports. `barrier` holds back all messages and replies until
/// this node's state is synced (invariant 3).
pub(crate) fn raise_feature_level(ctx: &mut Context, level: Level) {
    if !ctx.peers.feature_level.includes(level) {
        ctx.set_feature_level(level);
        ctx.refresh_placement();
        ctx.peers.revision += 1;
        ctx.barrier();
        ctx.emit(Event::FeatureLevelRaised { level });
        if level.includes(Level::OLDEST) {
            end_level_wait(ctx);
        }
    }
}

/// Lets this node serve, if it is in its level wait.
pub(crate) fn end_level_wait(ctx: &mut Context) {
    if ctx.phase != Phase::LevelWait {
        return;
    }
    ctx.phase = Phase::Member;
    ctx.refresh_placement();
    // This node has dropped its leaders' messages meanwhile. `verified_at` is also the time from which it
    // waits to hear from a peer, so resetting it gives the leaders the same time as after a restart.
    for peer in ctx.peers.states.values_mut() {
        if peer.verified_at.is_some() {
            peer.verified_at = Some(ctx.now);
        }
    }
    ctx.emit(Event::HoldEnded);
}

/// Records that a node will never vote again, because it has left or was removed.
pub(crate) fn retire(ctx: &mut Context, replicas: &mut Replicas, id: NodeId) {
    if id == ctx.me.id || ctx.peers.retired.contains(&id) {
        return;
    }
    ctx.peers.retired.insert(id);
    ctx.peers.revision += 1;
    ctx.barrier();
    ctx.members.retire(ctx.now, id);
    // Leaders normally review their partitions' members when the placement changes. A node that is down may
    // have left the placement already, yet still be a member of partitions that found no replacement. So the
    // review is forced here.
    ctx.recheck_placement();
    let is_news = ctx.process.prove_dead(id);
    if is_news {
        ctx.emit(Event::MemberRetired(id));
        replicas.on_node_lost(ctx, id);
        replicas.on_proved_dead(ctx, id);
    }
}
