//! Answers three requests that inspect the ring: `Ring` (`partition_views`) lists the members of all
//! partitions, `Locate` says where one key is, and `Scan` lists the keys of this node's replicas by position.
//!
//! The ring's key space has R *slots*, where R is the number of copies with which the ring was created. Each
//! slot is a copy of the same range of *offsets*. A key hashes to an offset, and so has one *position* in
//! each slot (`ring::space`). A partition is a range of offsets, its *extent*. The reports assign each member
//! of a partition to a slot.
//!
//! A partition's target members are listed in the order of the slots. Its members differ from them while
//! replicas move.

use super::DhtNode;
use super::configurations::claimants;
use crate::context::timing::NEGLIGIBLE;
use crate::partition::Partition;
use messages::api::{KeyLocation, PartitionView, ScannedKey};
use ring::members::LeaderRank;
use ring::{NodeId, NodeRef, PartitionId, Position, Slot};
use std::collections::BTreeSet;
use store::{Key, RecordRef};

/// The most keys in one page of `Request::Scan`. In this file, *scan* means only that request.
const SCAN_MAX: usize = 1000;
/// The most bytes in such a page, unless it has only one key. A full node has little memory for responses.
const SCAN_BYTES_MAX: usize = 1 << 20;

/// A scan drops the records beyond its page whenever it holds this many.
const FOUND_MAX: usize = 4 * SCAN_MAX;

/// A record that a scan has found.
struct FoundRecord<'a> {
    position: Position,
    key: &'a Key,
    partition: &'a Partition,
    record: RecordRef<'a>,
}

impl<'a> FoundRecord<'a> {
    fn sort_key(&self) -> (Position, &'a Key) {
        (self.position, self.key)
    }
}

/// Drops all but the first [`SCAN_MAX`] records, which it leaves in any order. Returns whether there were
/// more.
fn keep_first_page(found: &mut Vec<FoundRecord<'_>>) -> bool {
    let has_more = found.len() > SCAN_MAX;
    if has_more {
        found.select_nth_unstable_by_key(SCAN_MAX, FoundRecord::sort_key);
        found.truncate(SCAN_MAX);
    }
    has_more
}

impl DhtNode {
    /// A partition's members, arranged by the slots of its targets. Those beyond the slots come last.
    ///
    /// For example, the targets A, B, C and the members A, C, D give A, D, C.
    fn members_by_slot(&self, id: PartitionId) -> Vec<NodeRef> {
        let targets = self.ctx.target_members(id);
        let members = match self.replicas.get(id) {
            Some(p) => p.log.members().nodes.iter().map(|n| self.ctx.resolve(*n)).collect(),
            // Without a replica, the targets are the best guess. But they leave out a member that is down,
            // which a claim shows.
            None => self.claim_history.members_in_outage(&self.ctx, id).unwrap_or_else(|| targets.clone()),
        };
        let mut others = members.iter().filter(|n| !targets.contains(n));
        // A target that is a member keeps its slot. The slot of any other target goes to a member that is not
        // a target.
        let occupant =
            |target: &NodeRef| if members.contains(target) { Some(*target) } else { others.next().copied() };
        let mut slots: Vec<NodeRef> = targets.iter().filter_map(occupant).collect();
        slots.extend(others);
        slots
    }

    /// The member that has each copy of a partition. They repeat if there are too few.
    fn copies_of(&self, id: PartitionId) -> Vec<NodeRef> {
        self.members_by_slot(id).into_iter().cycle().take(self.ctx.copies()).collect()
    }

    /// Whether a scan finds this node's replica in a slot of the key space. Clients ask only for the slots
    /// with which the ring was created, so further members share those.
    ///
    /// For example, with three slots, the members A to E are in the slots 0, 1, 2, 0 and 1. With only A and
    /// B, the slots have A, B and A.
    fn answers_for(&self, id: PartitionId, slot: Slot) -> bool {
        let members = self.members_by_slot(id);
        let slot_count = usize::from(self.ctx.partitions.space().factor());
        let places = members.iter().cycle().take(members.len().max(slot_count));
        let mut in_slot = places.skip(slot.into()).step_by(slot_count);
        in_slot.any(|n| *n == self.ctx.me)
    }

    /// The members and the leader of each partition. Without a local replica, the node that claims it counts
    /// as its leader.
    pub(crate) fn partition_views(&self) -> Vec<PartitionView> {
        let with_state = |n: NodeRef| (n, self.ctx.member(n.id).is_live());
        // A client loses nothing by sending its operation to any member that is fit to lead and near this
        // node.
        let is_equal = |id: &NodeId| {
            self.ctx.member(*id).rank() == LeaderRank::Fit && self.ctx.round_trip(*id) < NEGLIGIBLE
        };
        let equal: BTreeSet<NodeId> =
            self.ctx.members.in_ring().map(|m| m.node.id).filter(is_equal).collect();
        let view = |(id, claimant)| {
            let members = self.copies_of(id);
            PartitionView {
                partition: id,
                extent: self.ctx.partitions.extent(id),
                has_equal_members: members.iter().all(|n| equal.contains(&n.id)),
                members: members.into_iter().map(with_state).collect(),
                leader: self
                    .replicas
                    .get(id)
                    .map_or(claimant, |p| p.log.leader())
                    .map(|n| self.ctx.resolve(n)),
            }
        };
        self.ctx.partitions.all().zip(claimants(&self.ctx)).map(view).collect()
    }

    /// A key's partition, and the position and the member of each of its copies.
    pub(crate) fn locate(&self, key: &Key) -> KeyLocation {
        let (partition, _, offset) = self.ctx.partitions.locate(key.as_bytes());
        let space = self.ctx.partitions.space();
        let (members, copies) = (self.copies_of(partition), self.ctx.layout().copies);
        let replica = |copy: Slot| {
            (space.position(copy % space.factor(), offset), members.get(usize::from(copy)).copied())
        };
        let replicas = (0..copies.get()).map(replica).collect();
        // The slot of the preferred leader rotates with the partition, so that the leaders spread over the
        // nodes. A joined partition has the leader of its shared log instead. In a small ring, that node can
        // occupy several slots, and the first of them from `rotating` on is reported.
        let rotating = partition.index() % copies.count();
        let slots = || (rotating..members.len()).chain(0..rotating.min(members.len()));
        let of_leader = |leader| slots().find(|slot| members[*slot].id == leader);
        let preferred = self.shared_leader(partition, &members).and_then(of_leader).unwrap_or(rotating);
        let preferred_slot = Slot::try_from(preferred).unwrap_or(0);
        let position = self.ctx.partitions.chord_position(partition);
        let round_trip = members.iter().map(|n| self.ctx.round_trip(n.id)).max().unwrap_or_default();
        KeyLocation { partition, position, preferred_slot, replicas, round_trip }
    }

    /// The preferred leader of the partition's shared log, if it seems to have joined one.
    fn shared_leader(&self, partition: PartitionId, members: &[NodeRef]) -> Option<NodeId> {
        if !self.replicas.may_share_log(&self.ctx, core::iter::once(partition)) {
            return None;
        }
        // A shared log lists its members in this order.
        let mut by_id = members.to_vec();
        by_id.sort_unstable_by_key(|node| node.id);
        self.ctx.leader_order(paxos::shared::log_id(members), &by_id).next().map(|leader| leader.id)
    }

    /// One page of the local keys between two positions, ordered by position and key, starting after `after`.
    /// The flag says whether more keys follow.
    pub(crate) fn scan(
        &self,
        from: Position,
        to: Position,
        after: Option<&(Position, Key)>,
    ) -> (Vec<ScannedKey>, bool) {
        let space = self.ctx.partitions.space();
        let mut found: Vec<FoundRecord<'_>> = Vec::new();
        let mut has_more = false;
        for slot in space.slots() {
            for p in self.replicas.iter() {
                let extent = self.ctx.partitions.extent(p.id);
                let (lo, hi) = (space.position(slot, extent.lo), space.position(slot, extent.hi));
                let is_out_of_range =
                    hi < from || lo > to || after.is_some_and(|(position, _)| hi < *position);
                if is_out_of_range || !self.answers_for(p.id, slot) {
                    continue;
                }
                if found.len() >= SCAN_MAX {
                    // The page is full. Partitions are visited in the order of their positions, so this one
                    // cannot belong to it.
                    has_more = true;
                    break;
                }
                for (key, record) in p.records.iter() {
                    let (_, _, offset) = self.ctx.partitions.locate(key.as_bytes());
                    let position = space.position(slot, offset);
                    let is_on_earlier_page = |(last_position, last_key): &(Position, Key)| {
                        (position, key) <= (*last_position, last_key)
                    };
                    if position < from || position > to || after.is_some_and(is_on_earlier_page) {
                        continue;
                    }
                    found.push(FoundRecord { position, key, partition: p, record });
                    // A partition's keys are not in the order of their positions, so all are visited. This
                    // bounds the memory for that.
                    if found.len() >= FOUND_MAX {
                        has_more |= keep_first_page(&mut found);
                    }
                }
            }
        }
        has_more |= keep_first_page(&mut found);
        found.sort_unstable_by_key(FoundRecord::sort_key);
        let view = |FoundRecord { position, key, partition, record }: FoundRecord<'_>| {
            let ttl = partition.ttl(&self.ctx, key);
            Some(ScannedKey {
                position,
                key: key.clone(),
                value: record.to_value()?,
                version: record.version,
                ttl,
            })
        };
        let mut page = Vec::new();
        let mut bytes = 0;
        for scanned in found.into_iter().filter_map(view) {
            bytes += scanned.key.as_bytes().len() + scanned.value.as_bytes().len();
            if bytes > SCAN_BYTES_MAX && !page.is_empty() {
                return (page, true);
            }
            page.push(scanned);
        }
        (page, has_more)
    }
}
