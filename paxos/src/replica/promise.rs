//! Promises (Paxos phase 1b), which travel in parts if they are too large for one message. These are
//! unrelated to the parts of a shared log's entry.
//!
//! The candidate pulls the parts: it repeats its `Prepare` with the end of the last part in place of its
//! decided index. The acceptor keeps no state for this. While its promise stands, its log changes only by
//! entries that are decided, so parts from different moments form a valid promise.
//!
//! Invariants:
//! 1. A promise counts only when it is complete. A candidate would take the end of a part for the end of the
//!    acceptor's log, and overwrite decided entries.

use super::{ElectionDelay, Outbox, Replica, ReplicaEvent, Role};
use crate::entry::{Ballot, Entry, Index, Payload};
use crate::log::AcceptedEntry;
use crate::message::PaxosBody;
use crate::process::ProcessState;
use ring::{NodeId, NodeRef};
use std::sync::Arc;

/// The content of an acceptor's promise, or of its first parts.
#[derive(Clone, Debug)]
pub(super) struct Promise<C> {
    /// The index up to which the acceptor knew its log as decided.
    pub(super) chosen: Index,
    /// The index before the first of `entries`.
    pub(super) after: Index,
    pub(super) entries: Vec<(Ballot, Arc<Entry<C>>)>,
}

impl<C> Promise<C> {
    /// The entry reported for `index`, with its ballot. A decided entry outranks every ballot.
    pub(super) fn get(&self, index: Index) -> Option<(Ballot, &Arc<Entry<C>>)> {
        let i = usize::try_from(index.checked_sub(self.after + 1)?).ok()?;
        let (ballot, entry) = self.entries.get(i)?;
        let decided = Ballot { round: u64::MAX, node: NodeId(u64::MAX) };
        Some((if index <= self.chosen { decided } else { *ballot }, entry))
    }

    /// The index of the last entry.
    pub(super) fn end(&self) -> Index {
        self.entries.iter().fold(self.after, |index, _| index.saturating_add(1))
    }

    /// Appends a part that starts within or at the end of this one. `chosen` stays: an entry of an earlier
    /// part may since have been replaced by the decided one.
    fn append(&mut self, part: Promise<C>) {
        let mut index = self.after;
        self.entries.retain(|_| {
            index += 1;
            index <= part.after
        });
        self.entries.extend(part.entries);
    }
}

impl<C: Payload> Replica<C> {
    /// Sends the entries after the candidate's `chosen`, or as many of them as fit into `batch_bytes`.
    pub(super) fn send_promise(
        &mut self,
        to: NodeRef,
        ballot: Ballot,
        chosen: Index,
        batch_bytes: usize,
        out: &mut Outbox<C>,
    ) {
        let (after, chosen) = (chosen.max(self.log.truncated()), self.chosen);
        let first = after.saturating_add(1);
        let report = |a: &AcceptedEntry<C>| (a.ballot, Arc::clone(&a.entry));
        let entries: Vec<_> = self.log.batch_from(first, batch_bytes).map(report).collect();
        if entries.len() < self.log.iter_from(first).len() {
            out.events.push(ReplicaEvent::ElectionProgress(wire_bytes(&entries)));
            return self.send(to, PaxosBody::PartialPromise { ballot, chosen, after, entries }, out);
        }
        // A large promise takes long to arrive, and this event gives the election more time.
        if wire_bytes(&entries) > out.limits.batch_bytes / 2 {
            out.events.push(ReplicaEvent::ElectionProgress(wire_bytes(&entries)));
        }
        self.send(to, PaxosBody::Promise { ballot, chosen, after, entries }, out);
    }

    /// Handles a promise, or its last part.
    pub(super) fn on_promise(
        &mut self,
        process: &ProcessState,
        from: NodeRef,
        ballot: Ballot,
        part: Promise<C>,
        out: &mut Outbox<C>,
    ) {
        let Some(promise) = self.join_parts(from, ballot, part, out) else { return };
        if let Role::Candidate(c) = &mut self.role {
            c.promises.push((from, promise));
        }
        self.try_become_leader(process, out);
    }

    /// Stores a part of a promise, and asks for the next one.
    pub(super) fn on_partial_promise(
        &mut self,
        from: NodeRef,
        ballot: Ballot,
        part: Promise<C>,
        out: &mut Outbox<C>,
    ) {
        // A duplicate must not cause a second request for the next part.
        if matches!(&self.role, Role::Candidate(c) if part.end() <= c.received_up_to(from.id)) {
            return;
        }
        if part.after <= self.chosen && self.is_candidate() {
            // A candidate that is far behind applies one part at a time, instead of all when it is elected.
            let decided =
                (part.after..part.chosen).zip(&part.entries).map(|(_, (_, entry))| Arc::clone(entry));
            self.learn_decided(part.after, decided, out);
        }
        let part_bytes = wire_bytes(&part.entries);
        let Some(parts) = self.join_parts(from, ballot, part, out) else { return };
        self.send(from, PaxosBody::Prepare { ballot, chosen: parts.end().max(self.chosen) }, out);
        out.events.push(ReplicaEvent::ElectionProgress(part_bytes));
        if let Role::Candidate(c) = &mut self.role {
            c.partial.push((from.id, parts));
        }
    }

    /// Takes the earlier parts of an acceptor's promise, and joins `part` to them. `None` if the candidate
    /// has no use for it.
    fn join_parts(
        &mut self,
        from: NodeRef,
        ballot: Ballot,
        part: Promise<C>,
        out: &mut Outbox<C>,
    ) -> Option<Promise<C>> {
        let Role::Candidate(c) = &mut self.role else { return None };
        if c.ballot != ballot || c.promises.iter().any(|p| p.0.id == from.id) {
            return None;
        }
        let earlier = c.partial.iter().position(|p| p.0 == from.id).map(|i| c.partial.swap_remove(i).1);
        // The candidate has decided everything before this part, so it needs no earlier one.
        if part.after <= self.chosen {
            return Some(part);
        }
        if let Some(mut parts) = earlier.filter(|parts| part.after <= parts.end()) {
            parts.append(part);
            return Some(parts);
        }
        // The acceptor has truncated decided entries that this candidate lacks.
        self.step_down(ElectionDelay::Random, out);
        out.events.push(ReplicaEvent::NeedsSnapshot(from));
        None
    }
}

fn wire_bytes<C: Payload>(entries: &[(Ballot, Arc<Entry<C>>)]) -> usize {
    entries.iter().map(|(_, entry)| entry.wire_bytes()).sum()
}
