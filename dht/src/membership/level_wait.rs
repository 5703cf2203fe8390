//! Keeps an upgraded node from serving in a ring below [`Level::OLDEST`], until it knows that the members
//! support that level.
//!
//! This release proposes commands that a lower level lacks. It must not simply assume the level either:
//! members adopt a higher one from any greeting, and those that do not support it stop. A node in
//! `Phase::LevelWait` therefore greets with the ring's level, gossips, and finds out what the other members
//! run.
//!
//! For example, A, B and C are at level 6. A restarts with this release, B runs the previous one, and C is
//! down:
//!
//! 1. B's greeting says that it supports the level. C is silent, and is declared dead.
//! 2. After one round of waiting, A and B are a majority. A serves and then raises the level, and B adopts
//!    it.
//! 3. C adopts it when it returns. If C had answered with a release that is too old, A would have stopped
//!    instead.
//!
//! Invariants:
//! 1. A waiting node neither votes nor campaigns, and writes no checkpoint of a replica to disk. So the
//!    release that wrote its data directory can still open it.
//! 2. The wait ends only if a majority and every live member support the level. So the wait of a node that is
//!    cut off never ends.
//! 3. A waiting node stops only for a member that is too old. A node that kept restarting would block the
//!    upgrade of the others.
//! 4. The wait raises the level only to 6. Level 7 changes what users' grants mean, so the server raises it
//!    after converting them, which needs a node that serves.
//!
//! Source: `docs/design/compatibility.md`, "Lower levels".

use crate::context::Context;
use crate::context::timing::Timing;
use crate::membership::greetings;
use core::time::Duration;
use messages::Message;
use messages::api::{Event, Phase};
use messages::compat::Level;
use ring::members::MemberState;
use ring::{NodeRef, Time};

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The progress of a level wait.
#[derive(Debug)]
struct Wait {
    /// The members of which a majority has to answer. `Wait::begin` chooses them, and they may be live or
    /// down. A live member has to answer even if it is no voter.
    voters: Vec<NodeRef>,
    /// The end of the *round*, a fixed time after the wait began. Until then, a member that seems dead may
    /// still answer.
    round_end: Time,
    next_check: Time,
    /// The members without a greeting that the last `Event::LevelWait` has named to the operator.
    reported: Option<Vec<NodeRef>>,
}

/// The wait of this node for the other members.
#[derive(Debug, Default)]
pub(crate) struct LevelWait {
    wait: Option<Wait>,
}

/// Whether a waiting node handles this message from its ring. It takes part in membership and routing, but
/// not in replication.
pub(crate) fn admits(message: &Message) -> bool {
    matches!(
        message,
        Message::Greeting(_)
            | Message::Gossip(_)
            | Message::Chord(_)
            | Message::Relay { .. }
            | Message::IdentityProbe { .. }
            | Message::IdentityReply { .. }
    )
}

/// Stops a waiting node on the news that a member does not support [`Level::OLDEST`], unless that member was
/// removed (*retired*). A node that does not wait ignores the news, because its ring is at that level
/// already.
pub(crate) fn on_old_member(ctx: &mut Context, member: NodeRef) {
    if ctx.phase == Phase::LevelWait && !ctx.peers.retired.contains(&member.id) {
        ctx.halt(Event::MemberTooOld(member));
    }
}

impl LevelWait {
    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        if ctx.phase != Phase::LevelWait {
            return None;
        }
        Some(self.wait.as_ref().map_or(ctx.now, |wait| wait.next_check))
    }

    /// Ends the wait if enough members support the level, stops this node if one does not, and otherwise
    /// reports whom it waits for.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        if ctx.phase != Phase::LevelWait {
            self.wait = None;
            return;
        }
        let wait = self.wait.get_or_insert_with(|| Wait::begin(ctx));
        if wait.next_check > ctx.now {
            return;
        }
        wait.next_check = ctx.now + CHECK_INTERVAL;
        // A member that is too old cannot connect to this node, but another one may have relayed its
        // greeting.
        let is_old = |node: &NodeRef| {
            ctx.peers.report(node.id).is_some_and(|report| !report.feature_level_max.includes(Level::OLDEST))
        };
        let live: Vec<NodeRef> = ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node).collect();
        if let Some(old) = live.iter().copied().find(is_old) {
            return on_old_member(ctx, old);
        }
        wait.voters.retain(|node| !has_gone(ctx, *node));
        // A member has answered once this node has a `report`, the state from its greeting.
        // An answer through a relay does not count. That member may lack the token with which peers
        // authenticate, and all others would refuse it at level 7.
        let may_lack_token = |node: &NodeRef| ctx.members.relay_to(node.id).is_some();
        let is_silent = |node: &NodeRef| {
            node.id != ctx.me.id && (ctx.peers.report(node.id).is_none() || may_lack_token(node))
        };
        let silent_voters: Vec<NodeRef> = wait.counted_voters(ctx).filter(is_silent).collect();
        let has_majority = 2 * silent_voters.len() < wait.counted_voters(ctx).count();
        // Invariant 2. Every live member must have answered. If some voters are down, a majority is enough,
        // but only after they have had one round to answer.
        let is_round_over = ctx.now >= wait.round_end;
        let have_enough_answered = silent_voters.is_empty() || (has_majority && is_round_over);
        if !live.iter().any(is_silent) && have_enough_answered {
            return raise(ctx);
        }
        let silent_non_voters =
            live.into_iter().filter(|node| is_silent(node) && !silent_voters.contains(node));
        let awaited: Vec<NodeRef> = silent_voters.iter().copied().chain(silent_non_voters).collect();
        // The first event for the operator goes out at once. Later ones wait for the end of the round, and
        // need a changed list.
        if wait.reported.as_ref().is_none_or(|reported| *reported != awaited && is_round_over) {
            wait.reported = Some(awaited.clone());
            ctx.emit(Event::LevelWait { level: ctx.peers.feature_level, silent: awaited });
        }
    }
}

impl Wait {
    /// Has this node greet the members, and chooses the voters.
    fn begin(ctx: &mut Context) -> Wait {
        // The revision counts the changes of this node's state. In a large ring, only a new one makes this
        // node greet every member.
        ctx.peers.revision += 1;
        let others = ctx.members.iter().filter(|m| m.is_in_ring() || m.is_absent()).map(|m| m.info.node);
        let mut voters: Vec<NodeRef> = others.filter(|node| node.id != ctx.me.id).chain([ctx.me]).collect();
        // If there are durable members, only they count. The others have no disk, so they are gone if the
        // whole ring has stopped, although the stored member table still names them.
        if voters.iter().any(|node| node.id.is_durable()) {
            voters.retain(|node| node.id.is_durable());
        }
        let round_end = ctx.now + ctx.timeout(Timing::AdminRound);
        Wait { voters, round_end, next_check: ctx.now, reported: None }
    }

    /// The voters whose removal no operator has requested. Leaving the others out lets a ring that has lost
    /// its majority end the wait, so that the operator can go on to recover it from the survivors.
    fn counted_voters(&self, ctx: &Context) -> impl Iterator<Item = NodeRef> {
        self.voters.iter().copied().filter(|node| !ctx.peers.pending_removals.contains_key(&node.id))
    }
}

/// Whether a member is proved dead or has left, so that it will never answer.
fn has_gone(ctx: &Context, node: NodeRef) -> bool {
    ctx.process.is_dead(node.id)
        || ctx.members.get(node.id).is_some_and(|m| m.info.state == MemberState::Left)
}

/// Raises the ring's feature level (invariant 4), ends the wait, and moves an old ring to today's default
/// rule for placing replicas.
fn raise(ctx: &mut Context) {
    let could_choose_rule = ctx.peers.feature_level.includes(Level::L5);
    greetings::raise_feature_level(ctx, Level::L6);
    greetings::end_level_wait(ctx);
    // Operators can choose the rule only from level 5 on, so below it no choice is overwritten. The rule is
    // changed only if the ring has no more nodes than copies: every node then holds every partition, so no
    // data moves.
    if !could_choose_rule && ctx.hash_ring().len() <= ctx.copies() {
        ctx.follow_layout(ctx.layout().with(ctx.layout().copies, ctx.default_layout().rule));
    }
}
