//! A partition's log while a shared log decides its entries, and the shared log's side of that.
//!
//! The partition's log is *joined* from its `Join` entry to its release. It neither votes nor campaigns. It
//! mirrors the shared log's leader, collects that leader's proposals for it, and is told which of them are
//! decided. So its state machine cannot tell the two kinds of log apart. For example, the leader's proposal
//! gets index 42 here (`propose_part`), is passed to the shared log as a part (`take_part`), and returns to
//! every member when it is decided (`decide_part`). Catching up from another replica, by entries or by a
//! snapshot, works as in any other membership.
//!
//! Invariants:
//! 1. A log is joined exactly while `led_by`, the ballot whose entries take effect next, is
//!    [`Ballot::SHARED`]. Snapshots have that ballot, and so carry this state.
//! 2. Only the entry of a release ends that state.
//! 3. A joined log has undecided entries only while it leads, and never writes them to disk.
//! 4. It does not write the decided parts either, because the shared log's records have them. The caller
//!    writes the shared log's update before any later one of this log.
//!
//! Source: `docs/design/shared-logs.md`.

use super::{ElectionDelay, LogSnapshot, Outbox, Replica, ReplicaEvent, Role, led_by_after};
use crate::entry::{Ballot, Entry, EntryPayload, Index, Membership, Part, Payload, SharedOp};
use crate::process::ProcessState;
use crate::shared;
use ring::{NodeId, NodeRef, PartitionId};
use smallvec::SmallVec;
use std::sync::Arc;

/// What a joined log knows of its shared log.
#[derive(Clone, Debug)]
pub(super) struct Mirror {
    /// The id of the shared log.
    pub(super) log: PartitionId,
    /// Whether this replica leads the partition. Its `Role` is that of a follower even then.
    pub(super) leads: bool,
    /// Whether the leader has proposed the release.
    pub(super) is_sealed: bool,
    /// Whether this follower has caught up with the shared log's leader.
    pub(super) is_current: bool,
    /// The last proposal that was passed to the shared log.
    taken: Index,
    /// The last proposal that a follower may know to be decided.
    pub(super) highest_sent: Index,
    /// The members whose gateways wait for the proposals after `taken`. The leader tells them when it has
    /// synced those (`announce_to`).
    pub(super) awaited_by: SmallVec<NodeId, 2>,
}

impl Mirror {
    fn new(log: PartitionId) -> Mirror {
        Mirror {
            log,
            leads: false,
            is_sealed: false,
            is_current: false,
            taken: 0,
            highest_sent: 0,
            awaited_by: SmallVec::new(),
        }
    }

    /// The mirror of a log in this state, if it is joined.
    pub(super) fn of(led_by: Ballot, members: &Membership) -> Option<Mirror> {
        (led_by == Ballot::SHARED).then(|| Mirror::new(shared::log_id(&members.nodes)))
    }
}

/// The joined log of a partition.
impl<C: Payload> Replica<C> {
    /// The shared log that this log has joined, if any. That log may have yet to adopt it.
    #[inline]
    pub fn shared_log(&self) -> Option<PartitionId> {
        self.mirror.as_ref().map(|mirror| mirror.log)
    }

    #[inline]
    pub(super) fn leading_mirror(&self) -> Option<&Mirror> {
        self.mirror.as_ref().filter(|mirror| mirror.leads)
    }

    /// Whether this replica leads its own log, prepares no change of members, and has followers that all keep
    /// up.
    pub fn is_steady(&self) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        self.is_serving()
            && !l.is_sealed
            && self.learners.is_empty()
            && l.followers.iter().all(|f| self.can_take_over(f.node.id))
    }

    /// Proposes to join the shared log of the members, which seals this log. Returns false unless this
    /// replica leads it.
    pub fn propose_join(&mut self) -> bool {
        let is_proposed = self.is_serving() && self.append(EntryPayload::Join).is_some();
        if is_proposed && let Role::Leader(l) = &mut self.role {
            l.is_sealed = true;
        }
        is_proposed
    }

    /// Whether this replica is joined, and would still be after a restart.
    pub fn has_synced_join(&self) -> bool {
        self.mirror.is_some() && self.synced_chosen() >= self.members.index
    }

    /// Records that the shared log has adopted this one, and so decides its next entries. Every member then
    /// has the earlier ones, so they can be truncated.
    pub fn on_adopted(&mut self) {
        self.chosen_by_all = self.chosen;
    }

    /// Makes a joined log follow `leader`, which is another node, or `None` while the partition has no
    /// leader.
    pub fn follow_shared(&mut self, leader: Option<NodeRef>, is_current: bool, out: &mut Outbox<C>) {
        if self.mirror.is_none() {
            return;
        }
        if self.leader() != leader {
            self.step_down(ElectionDelay::Random, out);
            self.role = Role::Follower { leader };
            out.events.extend(leader.map(ReplicaEvent::Follows));
        }
        if let Some(mirror) = &mut self.mirror {
            mirror.is_current = is_current;
        }
    }

    /// Makes a joined log lead. This process must serve as the shared log's leader, which must have no
    /// undecided entry for this partition, and this log must have all its decided ones.
    pub fn lead_shared(&mut self, process: &ProcessState, out: &mut Outbox<C>) {
        let Some(mirror) = self.mirror.as_mut().filter(|mirror| !mirror.leads) else { return };
        *mirror = Mirror { leads: true, taken: self.chosen, ..Mirror::new(mirror.log) };
        self.role = Role::Follower { leader: Some(process.me) };
        out.events.push(ReplicaEvent::Elected);
    }

    /// Ends a joined log's leadership, and drops its proposals. The shared log may still decide those that it
    /// has taken.
    pub(super) fn reset_mirror(&mut self) {
        let Some(mirror) = &mut self.mirror else { return };
        *mirror = Mirror::new(mirror.log);
        self.without_writing(|replica| replica.log.truncate_suffix(replica.chosen));
    }

    /// `propose` for a joined log. The shared log gets the entry when `take_part` takes it.
    pub(super) fn propose_part(&mut self, command: C) -> Option<Index> {
        if self.leading_mirror()?.is_sealed {
            return None;
        }
        let entry = Arc::new(Entry { created_by: Ballot::SHARED, command: EntryPayload::Apply(command) });
        let index = self.log.last() + 1;
        self.without_writing(|replica| replica.log.put(index, replica.promised, entry));
        Some(index)
    }

    /// Takes the oldest proposal that the shared log does not have yet.
    #[inline]
    pub fn take_part(&mut self, partition: PartitionId) -> Option<Part<C>> {
        let mirror = self.mirror.as_mut().filter(|mirror| mirror.leads)?;
        let entry = Arc::clone(&self.log.get(mirror.taken + 1)?.entry);
        mirror.taken += 1;
        Some(Part { partition, index: mirror.taken, entry })
    }

    /// Takes the members for which [`Replica::announce_to`] was called.
    pub fn take_awaiting(&mut self) -> SmallVec<NodeId, 2> {
        self.mirror.as_mut().map(|mirror| core::mem::take(&mut mirror.awaited_by)).unwrap_or_default()
    }

    /// Records that [`Replica::highest_sent`] of the shared log covers the part with this index.
    pub fn on_part_sent(&mut self, index: Index) {
        if let Some(mirror) = self.mirror.as_mut().filter(|mirror| mirror.leads) {
            mirror.highest_sent = mirror.highest_sent.max(index);
        }
    }

    /// Refuses further proposals, because the release is proposed.
    pub fn seal_for_release(&mut self) {
        if let Some(mirror) = self.mirror.as_mut().filter(|mirror| mirror.leads) {
            mirror.is_sealed = true;
            // The members may resume their own log before this leader knows, so no further read is served.
            // Reads now wait for the index of the release, which ends this leadership.
            mirror.highest_sent = self.log.last() + 1;
        }
    }

    /// Appends a part that the shared log has decided, unless this log has it already. Returns false if this
    /// log lacks earlier entries, or is not joined.
    #[inline]
    pub fn decide_part(&mut self, part: &Part<C>) -> bool {
        if part.index <= self.chosen {
            return true;
        }
        if self.mirror.is_none() || part.index != self.chosen + 1 {
            return false;
        }
        self.without_writing(|replica| {
            // A leader has the entry already.
            if replica.log.last() < part.index {
                replica.log.put(part.index, replica.promised, Arc::clone(&part.entry));
            }
            // The shared log retains the part for the members that lack it.
            (replica.chosen, replica.accepted_up_to) = (part.index, part.index);
            replica.chosen_by_all = part.index;
        });
        true
    }

    /// Resumes the log's own consensus, if the release that the shared log has decided at `index` is its next
    /// entry.
    pub fn decide_release(&mut self, index: Index, out: &mut Outbox<C>) {
        if self.mirror.is_some() && index == self.chosen + 1 {
            let command = EntryPayload::Reconfigure(self.members.nodes.clone());
            self.log.put(index, self.promised, Arc::new(Entry { created_by: Ballot::SHARED, command }));
            self.advance(index, out);
        }
    }

    /// Makes a change that need not be written, because a replay derives it from the shared log (invariant
    /// 4). If earlier changes are still unwritten, the next update includes this one too.
    #[inline]
    fn without_writing(&mut self, change: impl FnOnce(&mut Replica<C>)) {
        let was_written = self.written.is_some() && !self.has_unwritten_state();
        change(self);
        if was_written {
            self.mark_written();
        }
    }
}

/// The shared log of a set of nodes.
impl<C: Payload> Replica<C> {
    /// Creates the empty shared log of these nodes. Each of them may do so once, at any time.
    pub fn shared_by(mut nodes: Vec<NodeRef>) -> Replica<C> {
        nodes.sort_unstable_by_key(|node| node.id);
        let index = shared::membership_index(&nodes);
        let members = Membership { index, nodes };
        Replica::from_snapshot(LogSnapshot { index, members, led_by: Ballot::default() })
    }

    /// Like [`Replica::propose`], for an entry of a shared log.
    pub fn propose_shared(&mut self, op: SharedOp<C>) -> Option<Index> {
        self.append(EntryPayload::Shared(op))
    }

    /// The entry at `index`, if it is retained.
    pub fn entry(&self, index: Index) -> Option<Arc<Entry<C>>> {
        self.log.get(index).map(|accepted| Arc::clone(&accepted.entry))
    }

    /// The undecided entries that would take effect if they were decided.
    pub fn undecided_ops(&self) -> impl Iterator<Item = &SharedOp<C>> {
        let mut led_by = self.led_by;
        self.undecided().filter_map(move |(_, entry)| {
            led_by = led_by_after(entry, led_by);
            let EntryPayload::Shared(op) = &entry.command else { return None };
            (entry.created_by == led_by).then_some(op)
        })
    }

    /// Lets the joined logs see the followers' latest votes in this log, which has the id `log`. Call it
    /// after each input.
    pub fn publish_support(&self, log: PartitionId, process: &mut ProcessState) {
        let followers = if let Role::Leader(l) = &self.role { &l.followers[..] } else { &[] };
        let supports = followers.iter().map(|f| (f.node.id, self.support_of(f)));
        process.set_shared_support(log, supports);
    }
}
