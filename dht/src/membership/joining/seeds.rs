//! Tracks what a starting node has heard from its join addresses, and decides from that whether it may create
//! a ring, or accept an invitation to one.
//!
//! The join addresses (`Joining::seeds`) are the *configured* ones from `--join`, and *learned* ones, at
//! which this node has met a ring. A node may bootstrap a ring if `--join` is empty or has its own address.
//! It first waits on probation, without serving clients, in case a ring exists already.
//!
//! The configured addresses say which ring a node is meant for. Addresses are reused, so a rejoin probe from
//! elsewhere may come from a foreign ring.
//!
//! For example, A has the join addresses A and B. While B is silent, A starts its probation over, because B
//! may have a ring with data. Once B refuses A's request to join with `NotReady`, which means "I am in no
//! ring", the probation can end.
//!
//! Invariants:
//! 1. A joining node follows a rejoin probe from another address only if none of its configured addresses is
//!    in a ring.
//! 2. A node without data may be a restarted member that is cut off from its ring. So it bootstraps only once
//!    every join address has said that it is in no ring.
//! 3. A node bootstraps no ring while it is in contact with one that it cannot join, even if it waits for no
//!    join address.

use super::{Joining, probation_period};
use crate::context::Context;
use core::time::Duration;
use messages::api::{Event, Phase};
use messages::message::JoinRefusal;
use ring::Time;
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// How long a probation lasts after the latest contact with a ring that this node cannot join (invariant 3).
/// A ring probes the address of a lost member several times within this period, even over a slow link.
const LOCKOUT_QUIET: Duration = Duration::from_secs(5);

/// The latest news from one join address.
#[derive(Clone, Copy, Debug, Default)]
struct SeedState {
    /// Its last refusal of a join request, and when that arrived.
    refusal: Option<(JoinRefusal, Time)>,
    /// Whether some process listens there and accepts connections; `None` until the transport has tried.
    is_occupied: Option<bool>,
}

/// The configured join addresses, and the state of all join addresses.
#[derive(Debug, Default)]
pub(super) struct SeedStates {
    /// The addresses from `--join`, without this node's own.
    pub(super) configured: Vec<SocketAddr>,
    /// Whether the configuration allows this node to bootstrap a ring.
    may_bootstrap: bool,
    /// When the join addresses were first asked.
    asked_since: Option<Time>,
    by_address: BTreeMap<SocketAddr, SeedState>,
    /// Whether `wait_for_seeds` has ever started the probation over.
    pub(super) has_waited: bool,
    /// The awaited join addresses that were last reported to the operator.
    reported: Option<Vec<SocketAddr>>,
}

impl SeedStates {
    /// Sets the configured join addresses, which may include this node's own.
    pub(super) fn configure(&mut self, ctx: &Context, seeds: &[SocketAddr]) {
        // Only the first call decides this. Later ones bring the same names, resolved again.
        if self.asked_since.is_none() {
            self.asked_since = Some(ctx.now);
            self.may_bootstrap = seeds.is_empty() || seeds.contains(&ctx.me.addr);
        }
        self.configured = seeds.iter().copied().filter(|addr| *addr != ctx.me.addr).collect();
    }

    /// Whether the node at a join address may be in a ring; `None` if nothing is known about it.
    fn may_be_in_ring(&self, ctx: &Context, addr: SocketAddr) -> Option<bool> {
        let is_occupied = self.by_address.get(&addr)?.is_occupied;
        // Every refusal but `NotReady` comes from a ring. Without a recent refusal, any process that listens
        // there may be in one.
        match self.recent_refusal(ctx, addr) {
            Some(refusal) => Some(refusal != JoinRefusal::NotReady),
            None => is_occupied,
        }
    }

    /// The address's last refusal, if that is younger than one probation.
    fn recent_refusal(&self, ctx: &Context, addr: SocketAddr) -> Option<JoinRefusal> {
        let (refusal, at) = self.by_address.get(&addr)?.refusal?;
        (ctx.now.since(at) < probation_period(ctx)).then_some(refusal)
    }
}

impl Joining {
    /// Forgets the state of the addresses that are no longer join addresses.
    pub(super) fn prune_seed_states(&mut self) {
        self.seed_states.by_address.retain(|addr, _| self.seeds.contains(addr));
    }

    /// Records the refusal of a join request.
    pub(super) fn record_refusal(&mut self, ctx: &Context, addr: SocketAddr, refusal: JoinRefusal) {
        if self.seeds.contains(&addr) {
            self.seed_states.by_address.entry(addr).or_default().refusal = Some((refusal, ctx.now));
        }
    }

    /// Records whether an address accepts connections.
    pub(super) fn record_occupancy(&mut self, addr: SocketAddr, is_occupied: bool) {
        if self.seeds.contains(&addr) {
            self.seed_states.by_address.entry(addr).or_default().is_occupied = Some(is_occupied);
        }
    }

    /// Whether a node that is not a member yet may accept the rejoin probe from the address `prober`, and ask
    /// to join its ring. It may if `prober` is a join address, or if no configured address is in a ring
    /// (invariant 1).
    pub(super) fn may_follow_probe(&self, ctx: &Context, prober: SocketAddr) -> bool {
        let states = &self.seed_states;
        let has_waited_enough =
            states.asked_since.is_some_and(|at| ctx.now.since(at) >= probation_period(ctx));
        // An address of which nothing is known may be in a ring, but it delays this node by one probation at
        // most.
        let is_in_no_ring = |addr: &SocketAddr| match states.may_be_in_ring(ctx, *addr) {
            Some(may_be_in_ring) => !may_be_in_ring,
            None => has_waited_enough,
        };
        self.seeds.contains(&prober) || states.configured.iter().all(is_in_no_ring)
    }

    /// Whether this member is in the ring that `--join` has sent it to, and so stays there although a ring
    /// with data invites it from the address `prober`.
    ///
    /// For example, C has `--join A`, and is in a ring with A, which is alive. C ignores an invitation from
    /// X. It would not if X were in its `--join` too, or if C itself were: then C may have bootstrapped its
    /// ring, and the other one may be the real one.
    pub(super) fn is_with_seed(&self, ctx: &Context, prober: SocketAddr) -> bool {
        let SeedStates { configured, may_bootstrap, .. } = &self.seed_states;
        let mut members = ctx.members.iter().map(|m| m.info.node);
        !may_bootstrap
            && !configured.contains(&prober)
            && members.any(|n| configured.contains(&n.addr) && ctx.member(n.id).is_live())
    }

    /// Extends the probation, because a ring was just in contact whose release or security settings do not
    /// match (invariant 3).
    pub(super) fn on_locked_out(&mut self, ctx: &Context) {
        if ctx.phase == Phase::Probation {
            // The probation ends at the later of `probation_until` and `defer_until`.
            self.defer_until = self.defer_until.max(ctx.now + LOCKOUT_QUIET);
        }
    }

    /// Starts the probation over while a join address or a former member may be in a ring, and reports those
    /// addresses.
    pub(super) fn wait_for_seeds(&mut self, ctx: &mut Context) {
        let states = &mut self.seed_states;
        let is_durable = ctx.me.id.is_durable();
        let is_awaited = |addr: &SocketAddr| {
            let is_occupied = states.by_address.get(addr).is_some_and(|s| s.is_occupied == Some(true));
            // Every address counts, with one exception: a node without a data directory (not *durable*)
            // ignores a learned address at which no process listens. That address had only an empty ring of
            // one node, which ended with its process.
            let must_answer = is_durable || is_occupied || states.configured.contains(addr);
            // Invariant 2. Only `NotReady` says that an address has no ring with data.
            must_answer && states.recent_refusal(ctx, *addr) != Some(JoinRefusal::NotReady)
        };
        let mut awaited: Vec<SocketAddr> = self.seeds.iter().copied().filter(is_awaited).collect();
        let former: Vec<SocketAddr> =
            self.former_members.addresses().filter(|addr| !awaited.contains(addr)).collect();
        awaited.extend(former);
        // A name that does not resolve yet may belong to a ring too.
        if awaited.is_empty() && !self.has_unresolved_seeds {
            return;
        }
        let period = probation_period(ctx);
        self.probation_until = ctx.now + period;
        states.has_waited = true;
        // The first probation is not reported, because such a wait is normal while nodes start together.
        if ctx.uptime() >= period && states.reported.as_ref() != Some(&awaited) {
            states.reported = Some(awaited.clone());
            ctx.emit(Event::AwaitingSeeds(awaited));
        }
    }
}
