//! A durable leader's announcement of its own vote, from which a follower learns a decision one round trip
//! earlier.
//!
//! If the quorum is at most two, an entry is decided once the leader and one follower have synced it under
//! the same ballot and membership. The follower knows of its own sync, and the leader tells it of the other
//! with `Synced`. The leader tells only the followers that wait for an entry, and only up to that entry. An
//! announced entry may be decided without the leader knowing, so the leader's reads must wait for it.
//!
//! Invariants:
//! 1. A leader announces only what it has synced under its current ballot.
//! 2. A follower counts its own vote only up to what it has synced under that ballot and membership.
//! 3. [`Replica::highest_sent`] covers every announcement of this leader, also one to a member that has since
//!    restarted.
//!
//! Source: `docs/design/log.md`, "Writes".

use super::persistence::Vote;
use super::{Outbox, Replica, Role};
use crate::entry::{Index, Payload};
use crate::message::{PaxosBody, PaxosMessage};
use ring::NodeId;

impl<C: Payload> Replica<C> {
    /// Asks the leader to announce its sync of the entry at `index` to member `id`, which waits for that
    /// entry and understands [`PaxosBody::Synced`]. It has no effect unless both are durable and form a
    /// quorum.
    pub fn announce_to(&mut self, id: NodeId, index: Index) {
        // A joined replica (`mirror`) only notes the member, because its shared log makes the announcement.
        if let Some(mirror) = &mut self.mirror
            && !mirror.awaited_by.contains(&id)
            && self.members.contains(id)
        {
            mirror.awaited_by.push(id);
        }
        let Role::Leader(l) = &mut self.role else { return };
        if self.members.quorum() <= 2
            && l.me.id.is_durable()
            && id.is_durable()
            && let Some(f) = l.followers.iter_mut().find(|f| f.node.id == id)
        {
            // `awaited` is the first and the last entry that the follower waits for.
            f.awaited = Some(f.awaited.map_or((index, index), |(first, last)| (first, last.max(index))));
        }
    }

    /// Announces the leader's vote to the followers that wait for an entry which is synced here and still
    /// undecided.
    pub(super) fn announce(&mut self, out: &mut Outbox<C>) {
        let Role::Leader(l) = &mut self.role else { return };
        for f in &mut l.followers {
            let Some((_, last)) = f.awaited.take_if(|(first, _)| *first <= l.synced_up_to) else { continue };
            if last > l.synced_up_to {
                f.awaited = Some((l.synced_up_to + 1, last));
            }
            let up_to = last.min(l.synced_up_to);
            if up_to > self.chosen && f.was_sent(up_to) {
                (f.announced, l.announced) = (up_to, l.announced.max(up_to));
                let body = PaxosBody::Synced { ballot: l.ballot, up_to };
                out.messages.push((f.node, PaxosMessage { membership: self.members.index, body }));
            }
        }
    }

    /// Handles an announcement from a member of this replica's membership. It counts only at a durable
    /// replica, which has `written`, and only if it comes from the leader whose ballot is promised.
    pub(super) fn on_announcement(&mut self, from: NodeId, vote: Vote, out: &mut Outbox<C>) {
        let Some(written) = &mut self.written else { return };
        if vote.ballot == self.promised && vote.ballot.node == from && self.members.quorum() <= 2 {
            written.leader_vote = written.leader_vote.max(vote);
            self.decide_announced(out);
        }
    }

    /// Whether the leader has announced undecided entries, which [`Replica::on_synced`] may therefore decide.
    pub fn has_announced_entries(&self) -> bool {
        self.written.as_ref().is_some_and(|w| self.counted_up_to(w.leader_vote) > self.chosen)
    }

    /// Decides the entries that both the leader and this follower have synced.
    pub(super) fn decide_announced(&mut self, out: &mut Outbox<C>) {
        let (Some(w), Role::Follower { .. }) = (&self.written, &self.role) else { return };
        // A vote under another ballot or membership counts as 0.
        let up_to = self.counted_up_to(w.leader_vote).min(self.counted_up_to(w.own_vote));
        if up_to <= self.chosen {
            return;
        }
        let membership = self.members.index;
        let may_defer_earlier = w.may_defer_decisions || w.chosen == self.chosen;
        self.advance(up_to, out);
        // No vote has reported this decision, so it is not worth a sync of its own. It may wait for the next
        // write only if all earlier unwritten decisions may too, and the membership is unchanged.
        if let Some(written) = &mut self.written {
            written.may_defer_decisions = may_defer_earlier && self.members.index == membership;
        }
    }
}
