//! Two ways in which a node stops being a member of its ring: it leaves gracefully, or the ring is dissolved.
//!
//! A leave begins with a request, or when the process of a memory-only node is stopping (`stopping`). The
//! node gossips that it is leaving, so it is no longer chosen to hold partitions, and their leaders move its
//! replicas to other nodes. That is the handover. The node is *drained* when it has no replica, or when no
//! node remains that could take one. It then waits briefly for operations that are under way, and announces
//! that it has left. If the remaining nodes have no room, it becomes a member again instead, unless its
//! process is stopping.
//!
//! A handover can end early in two ways. `give_up` makes a stopping node leave with the replicas that it
//! still has. `abort` only answers the waiting requests with a failure, and does not by itself end the leave.
//!
//! Dissolving ends a split brain. If two rings both have data, an operator names the one to discard, and all
//! its members halt.
//!
//! Invariants:
//! 1. A node that has left holds no data that is still needed, unless no node remained to take it, or
//!    `stopping` has given up.
//! 2. Writes that clients started at a leaving node get time to finish before it announces that it has left,
//!    because that announcement closes its client sessions.
//! 3. The node stops voting in the same step as that announcement, and never resumes. So the announcement is
//!    a *proof of death*, with which the other members can drop the node without its vote.
//! 4. Of two rings with data, one is dissolved only by a command that names it, while the other is in
//!    contact.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::membership::joining::{ForeignRing, withdraw_claim};
use crate::rebalance::room::is_last_copy;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{DissolveReport, Event, Phase, Reply, RequestId};
use messages::message::Message;
use ring::members::{Gossip, Health, Member, MemberState};
use ring::{NodeRef, RingId, Time};
use std::net::SocketAddr;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node that has given up waits for the writes of its clients.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of a graceful leave.
#[derive(Debug, Default)]
pub(crate) struct Leaving {
    /// The leave requests that wait for their reply.
    requests: Vec<RequestId>,
    /// When the leave was last requested.
    since: Time,
    /// Since when there has been nothing left to hand over.
    drained_at: Option<Time>,
    /// The number of replicas at the last check, or `None` before the first.
    replicas_left: Option<usize>,
    /// When that number last changed.
    progressed_at: Time,
    /// Whether the process is stopping, so that the node cannot stay.
    is_stopping_process: bool,
    /// Whether a partition needs this stopping node as a relay, so that it stays even when it is drained.
    is_needed_as_relay: bool,
    /// When it gave up handing over its replicas.
    given_up_at: Option<Time>,
    /// Whether it has left before its handover was complete. The replies then have `is_clean: false`.
    is_unfinished: bool,
}

impl Leaving {
    /// Handles a request to leave. The reply comes when the node has left, or when the handover is stuck or
    /// takes too long.
    pub(crate) fn begin(&mut self, ctx: &mut Context, id: RequestId) {
        self.start(ctx);
        if ctx.phase == Phase::Left {
            return ctx.reply(id, Reply::Left { is_clean: !self.is_unfinished });
        }
        self.requests.push(id);
    }

    /// Enters the phase `Leaving`, or extends the deadline of a leave that is under way.
    fn start(&mut self, ctx: &mut Context) {
        match ctx.phase {
            // A node on probation has just created a ring, and does not serve it yet.
            Phase::Member | Phase::Probation => {
                ctx.phase = Phase::Leaving;
                self.since = ctx.now;
                self.drained_at = None;
                self.replicas_left = None;
                self.progressed_at = ctx.now;
                ctx.members.update_me(ctx.now, |m| m.state = MemberState::Leaving);
                ctx.refresh_placement();
            }
            Phase::Leaving => self.since = ctx.now,
            // Such a node takes part in no partition, so it hands nothing over. A node in `LevelWait` runs a
            // release for which its ring is too old, and waits for the ring's upgrade.
            Phase::Idle | Phase::Joining | Phase::LevelWait | Phase::Left => ctx.phase = Phase::Left,
        }
    }

    /// Begins the leave of a memory-only node whose process is stopping.
    pub(crate) fn begin_for_good(&mut self, ctx: &mut Context) {
        self.is_stopping_process = true;
        self.start(ctx);
    }

    pub(crate) fn set_needed_as_relay(&mut self, is_needed: bool) {
        self.is_needed_as_relay = is_needed;
    }

    /// Ends the handover. The node refuses clients from now on, and leaves when their writes have finished.
    pub(crate) fn give_up(&mut self, ctx: &Context) {
        self.given_up_at.get_or_insert(ctx.now);
    }

    /// Whether this leaving node lets new nodes join. It does only if the ring goes on, which means that some
    /// member stays. All members may have been asked to leave together, so it first waits `LeaveNotice` for
    /// the gossip about their leaves.
    pub(crate) fn admits_joins(&self, ctx: &Context) -> bool {
        ctx.phase == Phase::Leaving
            && ctx.now.since(self.since) >= ctx.timeout(Timing::LeaveNotice)
            && ctx.members.iter().any(|m| m.info.state == MemberState::Alive)
    }

    /// Answers the pending leave requests with a failure. The node's phase does not change.
    pub(crate) fn abort(&mut self, ctx: &mut Context) {
        for id in core::mem::take(&mut self.requests) {
            ctx.reply(id, Reply::Left { is_clean: false });
        }
    }

    /// Whether the handover is complete, so that clients should use other nodes.
    pub(crate) fn is_drained(&self, ctx: &Context) -> bool {
        ctx.phase == Phase::Leaving && self.drained_at.is_some()
    }

    /// Completes the leave when it is due. `is_idle` means that no client write is pending at this node.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &Replicas, is_idle: bool) {
        if ctx.phase != Phase::Leaving {
            return;
        }
        if self.given_up_at.is_none() && has_more_to_hand_over(ctx, replicas) {
            return self.check_handover(ctx, replicas);
        }
        let drained_at = *self.drained_at.get_or_insert(ctx.now);
        if self.is_needed_as_relay && self.given_up_at.is_none() {
            return;
        }
        let waited = ctx.now.since(drained_at);
        // Invariant 2. The wait for the clients' writes is bounded, and shorter for a node that has given up.
        let waits_for_writes = waited < ctx.config.operation_deadline
            && self.given_up_at.is_none_or(|at| ctx.now.since(at) < LAST_WRITES_TIMEOUT);
        // Even an idle node stays for `LeaveLinger`, because operations may still be on their way to it.
        if waited >= ctx.timeout(Timing::LeaveLinger) && (is_idle || !waits_for_writes) {
            self.leave_now(ctx, replicas);
        }
    }

    /// Notes the progress of a handover that is not complete, and fails the requests if it is stuck or takes
    /// long.
    fn check_handover(&mut self, ctx: &mut Context, replicas: &Replicas) {
        self.drained_at = None;
        let replicas_left = Some(replicas.iter().count());
        if self.replicas_left != replicas_left {
            self.replicas_left = replicas_left;
            self.progressed_at = ctx.now;
        }
        // The handover would never end, so the node becomes a member again, unless its process is stopping.
        if !self.is_stopping_process && self.has_no_takers(ctx, replicas) {
            ctx.phase = Phase::Member;
            ctx.members.update_me(ctx.now, |m| m.state = MemberState::Alive);
            ctx.refresh_placement();
            return self.abort(ctx);
        }
        if ctx.now.since(self.since) >= ctx.config.operation_deadline {
            // The handover continues. The caller decides whether to keep waiting.
            self.abort(ctx);
        }
    }

    /// Leaves the ring, whatever is left to hand over. `DhtNode::handle_timeout` then drops the replicas.
    pub(crate) fn leave_now(&mut self, ctx: &mut Context, replicas: &Replicas) {
        // A replica of a partition that has already dropped this node from its members is not needed any
        // more.
        self.is_unfinished =
            has_more_to_hand_over(ctx, replicas) && replicas.iter().any(|p| p.log.is_member(&ctx.process));
        // Invariant 3: a durable node must not restart as a member. The barrier holds the announcement back
        // until this flag is on disk.
        ctx.boots.has_left = true;
        ctx.barrier();
        self.announce_leave(ctx);
        ctx.phase = Phase::Left;
        for id in core::mem::take(&mut self.requests) {
            ctx.reply(id, Reply::Left { is_clean: !self.is_unfinished });
        }
    }

    /// Whether the handover is stuck for lack of nodes that take replicas: none has moved for an operation's
    /// deadline, and some other member gossips that it refuses replicas or is impaired.
    fn has_no_takers(&self, ctx: &Context, replicas: &Replicas) -> bool {
        let is_refusing = |h: &Health| h.replicas_refused > 0 || h.impairment.is_some();
        let others = ctx.live_members().filter(|m| m.node.id != ctx.me.id);
        // No node refuses the last copy of a partition for lack of room, so such a handover can still go on.
        ctx.now.since(self.progressed_at) >= ctx.config.operation_deadline
            && !replicas.iter().any(|p| is_last_copy(ctx, p))
            && others.filter_map(|m| m.health.as_deref()).any(is_refusing)
    }

    fn announce_leave(&self, ctx: &mut Context) {
        let now = ctx.now;
        ctx.members.update_me(now, |m| m.state = MemberState::Left);
        let (info, has_data) = (ctx.members.me().clone(), ctx.members.has_data());
        let to: Vec<NodeRef> = ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node).collect();
        for n in to {
            ctx.send(n, Message::Gossip(Gossip::Table { members: vec![info.clone()], has_data }));
        }
    }

    /// A leaving node polls every `CHECK_INTERVAL`, except that a drained one first sleeps until
    /// `LeaveLinger` is over.
    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        if ctx.phase != Phase::Leaving {
            return None;
        }
        let linger_end = self.drained_at.map(|at| at + ctx.timeout(Timing::LeaveLinger));
        Some(linger_end.filter(|at| *at > ctx.now).unwrap_or(ctx.now + CHECK_INTERVAL))
    }
}

/// Whether this node has replicas, and must not simply drop them. It may drop them if no member stays that
/// could take them, unless it is durable and the ring has data.
fn has_more_to_hand_over(ctx: &Context, replicas: &Replicas) -> bool {
    // A member that the failure detector has declared dead may only be cut off. It counts unless there is a
    // proof of its death.
    let stays = |m: &Member| match m.info.state {
        MemberState::Alive => true,
        MemberState::Dead => !ctx.process.is_dead(m.info.node.id),
        MemberState::Leaving | MemberState::Left => false,
    };
    // A ring of durable nodes can be restarted after its last process has ended, so even its last node must
    // keep the data.
    let keeps_data = ctx.me.id.is_durable() && ctx.members.has_data();
    !replicas.is_empty() && (keeps_data || ctx.members.iter().any(stays))
}

/// Handles the command to dissolve this node's ring in favour of `other`, a ring with data that is in
/// contact. Without a `named` ring it is a dry run, whose report gives the operator the ID to name. `keys` is
/// the sum of all members' key counts, so it counts every copy. Returns whether the ring was dissolved.
pub(crate) fn on_dissolve_request(
    ctx: &mut Context,
    id: RequestId,
    named: Option<RingId>,
    other: Option<ForeignRing>,
    keys: u64,
) -> bool {
    let copies = ring::to_u64(ctx.copies());
    let report = DissolveReport {
        ring: if ctx.phase == Phase::Member { ctx.ring } else { None },
        members: ctx.members.in_ring().count(),
        keys: keys.div_ceil(copies),
        other: other.map(|f| (f.ring, f.by.addr)),
    };
    let mut is_dissolved = false;
    // Invariant 4.
    if let Some(ring) = report.ring
        && named == Some(ring)
        && let Some(other) = other
    {
        // The other ring may have yielded to this one, and has to open again.
        withdraw_claim(ctx, other.by, other.ring);
        dissolve_ring(ctx, ring, other.ring, other.by.addr);
        is_dissolved = true;
    }
    ctx.reply(id, Reply::Dissolved(Box::new(report)));
    is_dissolved
}

/// Stops this node as a member of `ring`, and tells all known members to do the same. `at` is an address in
/// the ring `other`, which remains.
pub(crate) fn dissolve_ring(ctx: &mut Context, ring: RingId, other: RingId, at: SocketAddr) {
    let me = ctx.me.id;
    let infos = ctx.members.in_ring().chain(ctx.members.dead_infos());
    let to: Vec<NodeRef> = infos.map(|m| m.node).filter(|n| n.id != me).collect();
    for n in to {
        ctx.send(n, Message::Dissolve { ring, other, at });
    }
    ctx.halt(Event::RingDissolved { ring, other, at });
}
