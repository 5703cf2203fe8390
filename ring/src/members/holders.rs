//! Which members hold replicas. A member has a *place* while it is in the hash ring.
//!
//! Invariants:
//! 1. A durable member that is absent (declared dead) keeps its place for a *grace period* of
//!    `replace_after`. That period starts again whenever the member gets further in reading its data
//!    directory. It ends for good when a durable member is leaving, or when no partition has the absent one
//!    as a member.
//! 2. Memory-only nodes hold replicas only while the ring has fewer than R durable members. In such a ring,
//!    absent members keep their places without a time limit, because only a durable node may replace a
//!    durable one.
//! 3. Gateways hold no replicas.
//! 4. A member that has been impaired for long asks to be replaced. It then loses its place, if R unimpaired
//!    durable members stay.

use super::{Member, MemberInfo, MemberState, Members};
use crate::ident::{NodeId, NodeKind};
use crate::placement::HashRing;
use crate::time::Time;
use core::cmp::Reverse;
use core::time::Duration;

impl Members {
    /// The hash ring of the nodes that should hold replicas, or `None` if they cannot have changed since the
    /// last call. `replicas` is R. Leaving nodes are excluded unless all nodes are leaving.
    pub fn poll_hash_ring(
        &mut self,
        now: Time,
        replicas: usize,
        replace_after: Duration,
    ) -> Option<HashRing> {
        // An absent member's grace period can end without a change to the table.
        if !core::mem::take(&mut self.table.has_changed) && self.absent().next().is_none() {
            return None;
        }
        if self.in_ring().any(|m| m.node.id.is_durable() && m.state == MemberState::Leaving) {
            // A leaving member can be replaced only after the absent ones.
            self.table.others.values_mut().for_each(|m| m.has_lost_place |= m.is_absent());
        }
        let memory = self.memory_members();
        let durable: Vec<&MemberInfo> = self.in_ring().filter(|m| m.node.id.is_durable()).collect();
        let is_staying = |m: &&MemberInfo| m.state == MemberState::Alive;
        let mut holders: Vec<&MemberInfo> = durable.iter().copied().filter(is_staying).collect();
        if holders.iter().filter(|m| m.impairment().is_none()).count() >= replicas {
            holders.retain(|m| !m.wants_replacement());
        }
        // Invariant 2, and otherwise invariant 1.
        if holders.len() + self.absent().count() < replicas {
            holders.extend(self.absent().map(|m| &m.info).chain(memory.iter().copied().filter(is_staying)));
        } else {
            holders
                .extend(self.absent().filter(|m| m.is_in_grace_period(now, replace_after)).map(|m| &m.info));
        }
        // No node stays, so the leaving ones keep the replicas.
        if holders.is_empty() {
            holders = durable.into_iter().chain(memory.into_iter().filter(|m| !is_staying(m))).collect();
        }
        Some(holders.into_iter().map(|m| (m.position, m.node)).collect())
    }

    /// The memory-only members. Of several with one address only the newest is included, since the others
    /// cannot still be running there.
    fn memory_members(&self) -> Vec<&MemberInfo> {
        let mut others: Vec<&Member> =
            self.iter().filter(|m| m.is_in_ring() && m.info.node.addr != self.me.node.addr).collect();
        others.sort_unstable_by_key(|m| Reverse((m.info.node.addr, m.since, m.info.node.id)));
        others.dedup_by_key(|m| m.info.node.addr);
        let all = others.into_iter().map(|m| &m.info).chain([&self.me]);
        all.filter(|m| m.node.id.kind() == NodeKind::Memory).collect()
    }

    /// The durable members that are declared dead. They can return, so only a full table forgets one, once it
    /// is replaced.
    pub fn absent(&self) -> impl Iterator<Item = &Member> + Clone {
        self.iter().filter(|m| m.is_absent())
    }

    /// Ends the grace period of the absent members that have no replicas to return to.
    pub fn end_grace_periods(&mut self, has_no_replicas: impl Fn(NodeId) -> bool) {
        for m in self.table.others.values_mut() {
            m.has_lost_place |= m.is_absent() && has_no_replicas(m.info.node.id);
        }
    }

    /// Records which absent members are replaced. If that changes, the failure detector rebuilds its schedule
    /// of probes.
    pub fn set_replaced(&mut self, is_replaced: impl Fn(NodeId) -> bool) {
        for m in self.table.others.values_mut() {
            let holds_nothing = m.is_absent() && is_replaced(m.info.node.id);
            self.schedule.is_stale |=
                core::mem::replace(&mut m.holds_nothing, holds_nothing) != holds_nothing;
        }
    }

    /// Extends the grace period of an absent member that has read more of its data directory than before. A
    /// start that hangs or keeps crashing gets no further, and a replacement that has begun is not reversed.
    pub fn record_loading(&mut self, now: Time, id: NodeId, loaded_bytes: u64, replace_after: Duration) {
        if let Some(m) = self.table.others.get_mut(&id)
            && m.is_in_grace_period(now, replace_after)
            && m.loaded.is_none_or(|(before, _)| loaded_bytes > before)
        {
            m.loaded = Some((loaded_bytes, now));
        }
    }

    /// Marks a member as having left, with an entry that it cannot refute.
    pub fn retire(&mut self, now: Time, id: NodeId) {
        if let Some(info) = self.get(id).map(|m| m.info.clone()).filter(|i| i.state != MemberState::Left) {
            self.apply(now, None, MemberInfo { incarnation: u64::MAX, state: MemberState::Left, ..info });
        }
    }
}
