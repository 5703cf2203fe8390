//! Where this node thinks that each partition should be.

use super::Context;
use super::overrides::Overrides;
use core::ops::RangeInclusive;
use messages::compat::{Capability, Level};
use ring::layout::Layout;
use ring::lookup_cache::LookupCache;
use ring::members::{Life, MemberInfo, MemberState};
use ring::profile::Overlap;
use ring::{HashRing, NodeId, NodeKind, NodeRef, PartitionId, Partitions, Placement, Time};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The computed placement, and what refines it.
#[derive(Debug)]
pub(crate) struct PlacementView {
    computed: Placement,
    /// The numbers of copies that live holders aim at, while they follow different layouts.
    disagreement: Option<RangeInclusive<usize>>,
    overrides: Overrides,
    lookup_cache: LookupCache,
    changed_at: Time,
    version: u64,
    has_durable: bool,
}

impl PlacementView {
    pub(super) fn new(me: NodeRef, partitions: Partitions, layout: Layout, now: Time) -> PlacementView {
        PlacementView {
            computed: Placement::new(partitions, layout, HashRing::new(), BTreeMap::new()),
            disagreement: None,
            overrides: Overrides::default(),
            lookup_cache: LookupCache::default(),
            changed_at: now,
            version: 0,
            has_durable: me.id.kind() != NodeKind::Memory,
        }
    }

    /// The placement on the members that hold replicas, without overrides.
    pub(crate) fn computed(&self) -> &Placement {
        &self.computed
    }

    pub(crate) fn overrides(&self) -> &Overrides {
        &self.overrides
    }

    pub(crate) fn overrides_mut(&mut self) -> &mut Overrides {
        &mut self.overrides
    }

    /// Results of Chord lookups.
    pub(crate) fn lookups_mut(&mut self) -> &mut LookupCache {
        &mut self.lookup_cache
    }

    /// When the inputs to placement last changed.
    pub(crate) fn changed_at(&self) -> Time {
        self.changed_at
    }

    /// Counts the changes of the inputs to placement.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Whether this node has ever known a durable member, itself included.
    pub(crate) fn has_durable(&self) -> bool {
        self.has_durable
    }
}

impl Context {
    /// The nodes that hold replicas, by position.
    pub(crate) fn hash_ring(&self) -> &HashRing {
        self.placement.computed.hash_ring()
    }

    /// The entry of this node or of another member.
    pub(crate) fn member_info(&self, id: NodeId) -> Option<&MemberInfo> {
        if id == self.me.id { Some(self.members.me()) } else { self.members.get(id).map(|m| &m.info) }
    }

    /// Sets the feature level. From level 1 on this node publishes its profile, so a profile in the member table
    /// proves that its node no longer follows the placement rule of level 0.
    pub(crate) fn set_feature_level(&mut self, level: Level) {
        self.peers.feature_level = level;
        let profile = level
            .has(Capability::BalancedPlacement)
            .then(|| Arc::new(self.config.profile(self.me.id, level)));
        self.members.update_me(self.now, |m| m.profile = profile);
    }

    /// Whether the placement follows the rule of feature level 1.
    pub(crate) fn is_balanced(&self) -> bool {
        self.members.me().profile.is_some()
    }

    /// Whether some holder would move partitions back. It follows another layout or, if it has no profile, perhaps the
    /// rule of level 0.
    pub(crate) fn is_placement_provisional(&self) -> bool {
        let lacks_profile = self.is_balanced() && !self.placement.computed.has_all_profiles();
        self.placement.disagreement.is_some() || lacks_profile && self.hash_ring().len() > self.copies()
    }

    /// Whether a partition with this many members lies between what the layouts of the live holders ask for.
    pub(crate) fn is_disputed_size(&self, members: usize) -> bool {
        self.placement.disagreement.as_ref().is_some_and(|copies| copies.contains(&members))
    }

    /// Whether the ring is so large that the member table may lag behind Chord. A durable ring never counts as such,
    /// because Chord knows nothing about absent members.
    fn is_large(&self) -> bool {
        !self.placement.has_durable && self.hash_ring().len() > self.config.table_members_max
    }

    /// Whether the placement is computed from the member table. In a large ring at level 0, Chord provides it.
    pub(crate) fn uses_member_table(&self) -> bool {
        self.is_balanced() || !self.is_large()
    }

    /// A partition's placement according to the member table and any override. Good enough for display at any ring
    /// size.
    pub(crate) fn table_placement(&self, partition: PartitionId) -> Vec<NodeRef> {
        self.placement.computed.overridden(partition, self.placement.overrides.members(partition))
    }

    /// The presumed members of a partition of which this node has no replica. There are none if the placement names
    /// only this node, as it does when all others are dead.
    pub(crate) fn remote_members(&self, partition: PartitionId) -> Vec<NodeRef> {
        let mut members = self.table_placement(partition);
        if members.iter().all(|n| n.id == self.me.id) && self.members.dead_infos().next().is_some() {
            members.clear();
        }
        members
    }

    /// A partition's target members in slot order. Empty if they still have to be looked up through Chord.
    pub(crate) fn target_members(&self, partition: PartitionId) -> Vec<NodeRef> {
        if self.uses_member_table() {
            return self.table_placement(partition);
        }
        match self.looked_up(partition) {
            // A lookup can miss a new node or return a leaving one. That must not reduce the replica count.
            Some(stay) if stay.len() < self.copies().min(self.hash_ring().len()) => {
                self.table_placement(partition)
            }
            found => found.unwrap_or_default(),
        }
    }

    /// The nodes that Chord has found at a partition's positions.
    fn looked_up(&self, partition: PartitionId) -> Option<Vec<NodeRef>> {
        let stays = |id| self.member_info(id).is_none_or(|m| m.state == MemberState::Alive);
        self.placement.lookup_cache.target_members(partition, self.copies(), stays)
    }

    /// The live nodes that a gateway asks for a partition's leader: its target members. If none is live, or if `is_in_doubt`,
    /// Chord looks up the partition, and the node that it finds follows them. That node has a replica, or knows who has.
    pub(crate) fn nodes_to_ask(&mut self, partition: PartitionId, is_in_doubt: bool) -> Vec<NodeRef> {
        let mut nodes = self.target_members(partition);
        nodes.retain(|n| self.member(n.id).has_joined());
        let needs_lookup = is_in_doubt || nodes.is_empty();
        if needs_lookup || !self.uses_member_table() {
            self.placement.lookup_cache.request_lookup(partition, self.now);
        }
        if needs_lookup && self.uses_member_table() {
            // The member table may lack a node that Chord knows.
            let is_usable =
                |n: &&NodeRef| self.member(n.id).has_joined() || self.member(n.id).life == Life::Unknown;
            let found = self.placement.lookup_cache.successors(partition, self.now).iter().filter(is_usable);
            let new = found.take(self.copies()).find(|n| nodes.iter().all(|known| known.id != n.id));
            nodes.extend(new.map(|n| self.resolve(*n)));
        }
        nodes
    }

    /// Another live member that claims to lead a partition.
    pub(crate) fn claimant(&self, partition: PartitionId) -> Option<NodeRef> {
        let claims = |m: &&MemberInfo| m.leadership.as_ref().is_some_and(|l| l.claims.contains(partition));
        self.live_members().filter(|m| m.node.id != self.me.id).find(claims).map(|m| m.node)
    }

    /// How far these members share failure domains. Unlike the placement, this knows the nodes that are leaving.
    pub(crate) fn overlap(&self, nodes: &[NodeRef]) -> Overlap {
        Overlap::of(nodes.iter().filter_map(|n| self.present_profile(n.id).map(AsRef::as_ref)))
    }

    /// Updates the placement, the list of degraded members and the ranking from the member table.
    pub(crate) fn refresh_placement(&mut self) {
        self.adopt_layout();
        let (layout, mut has_changed) = (self.layout(), self.refresh_faults());
        self.placement.has_durable =
            self.placement.has_durable || self.members.iter().any(|m| m.info.node.id.is_durable());
        let holders = self.members.poll_hash_ring(self.now, layout.copies.count(), self.config.replace_after);
        let is_outdated = self.refresh_reboots() || self.placement.computed.layout() != layout;
        if let Some(holders) = holders.or_else(|| is_outdated.then(|| self.hash_ring().clone())) {
            let profile = |(_, n): (_, NodeRef)| Some((n.id, Arc::clone(self.present_profile(n.id)?)));
            let profiles = if self.is_balanced() {
                holders.iter().filter_map(profile).collect()
            } else {
                BTreeMap::new()
            };
            if !self.placement.computed.is_of(self.partitions, layout, &holders, &profiles) {
                (self.placement.computed, has_changed) =
                    (Placement::new(self.partitions, layout, holders, profiles), true);
            }
        }
        let disagreement = self.find_disagreement();
        has_changed |=
            core::mem::replace(&mut self.placement.disagreement, disagreement.clone()) != disagreement;
        if self.refresh_ranking() || has_changed {
            self.recheck_placement();
        }
    }

    /// Makes the leaders on this node check their members and their own eligibility.
    pub(crate) fn recheck_placement(&mut self) {
        self.placement.changed_at = self.now;
        self.placement.version += 1;
    }
}
