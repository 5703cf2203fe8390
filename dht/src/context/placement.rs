//! Which nodes should hold each partition, as far as this node knows. Leaders move replicas towards this
//! placement, and a gateway uses it to find the partition.
//!
//! Each node computes the placement from its gossiped table of members and from the layout. The placement
//! rule takes the nodes' profiles into account.

use super::Context;
use super::overrides::Overrides;
use core::ops::RangeInclusive;
use messages::compat::Level;
use ring::layout::Layout;
use ring::lookup_cache::LookupCache;
use ring::members::{Life, MemberInfo};
use ring::profile::Overlap;
use ring::{HashRing, NodeId, NodeKind, NodeRef, PartitionId, Partitions, Placement, Time};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The computed placement, and what refines it.
#[derive(Debug)]
pub(crate) struct PlacementView {
    computed: Placement,
    /// While a change of the layout spreads, live holders follow different layouts. This is then the range of
    /// their numbers of replicas.
    disagreement: Option<RangeInclusive<usize>>,
    overrides: Overrides,
    /// Results of lookups in Chord, which finds a partition's nodes without the member table.
    lookup_cache: LookupCache,
    /// When `recheck_placement` was last called. The rebalancer waits for a delay from then.
    changed_at: Time,
    /// Counts those calls. The rebalancer checks the partitions whenever it has changed.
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

    /// Sets the ring's feature level. This node's profile depends on it, so it is published again.
    pub(crate) fn set_feature_level(&mut self, level: Level) {
        self.peers.feature_level = level;
        let profile = Arc::new(self.config.profile(self.me.id, level));
        self.members.update_me(self.now, |m| m.profile = Some(profile));
    }

    /// Whether the holders may compute different placements, so that one could undo another's moves. That is
    /// so if one follows another layout, or has yet to publish its profile. Profiles matter only if there are
    /// more holders than replicas, because otherwise every holder gets every partition.
    pub(crate) fn is_placement_provisional(&self) -> bool {
        let lacks_profile = !self.placement.computed.has_all_profiles();
        self.placement.disagreement.is_some() || (lacks_profile && self.hash_ring().len() > self.copies())
    }

    /// Whether the holders follow different layouts, and a partition with this many `members` lies within the
    /// range of their numbers of replicas. For example, while some want 3 and others 5, that is so for 3, 4
    /// and 5.
    pub(crate) fn is_disputed_size(&self, members: usize) -> bool {
        self.placement.disagreement.as_ref().is_some_and(|copies| copies.contains(&members))
    }

    /// A partition's target members, according to the member table and any override. Their order determines
    /// the preferred leader.
    pub(crate) fn target_members(&self, partition: PartitionId) -> Vec<NodeRef> {
        // A shared log is not placed. It consists of the members that its partitions have.
        if partition.is_shared_log() {
            return Vec::new();
        }
        self.placement.computed.overridden(partition, self.placement.overrides.members(partition))
    }

    /// The presumed members of a partition of which this node has no replica: its target members. But if the
    /// others have died, the placement may name only this node, which is known not to have the data. The
    /// result is then empty.
    pub(crate) fn remote_members(&self, partition: PartitionId) -> Vec<NodeRef> {
        let mut members = self.target_members(partition);
        if members.iter().all(|n| n.id == self.me.id) && self.members.dead_infos().next().is_some() {
            members.clear();
        }
        members
    }

    /// The live nodes that a gateway asks for a partition's leader: its target members. If none is live, or
    /// if the caller doubts them (`is_in_doubt`), this also starts a Chord lookup, and appends one further
    /// node from the cached result of an earlier lookup. That node has a replica, or knows a node that has.
    pub(crate) fn nodes_to_ask(&mut self, partition: PartitionId, is_in_doubt: bool) -> Vec<NodeRef> {
        let mut nodes = self.target_members(partition);
        nodes.retain(|n| self.member(n.id).has_joined());
        if is_in_doubt || nodes.is_empty() {
            self.placement.lookup_cache.request_lookup(partition, self.now);
            // The member table may lack a node that Chord knows.
            let is_usable =
                |n: &&NodeRef| self.member(n.id).has_joined() || self.member(n.id).life == Life::Unknown;
            let found = self.placement.lookup_cache.successors(partition, self.now).iter().filter(is_usable);
            let new = found.take(self.copies()).find(|n| nodes.iter().all(|known| known.id != n.id));
            // `resolve` gives the node its current address.
            nodes.extend(new.map(|n| self.resolve(*n)));
        }
        nodes
    }

    /// Another live member whose gossip says that it leads a partition.
    pub(crate) fn claimant(&self, partition: PartitionId) -> Option<NodeRef> {
        let claims = |m: &&MemberInfo| m.leadership.as_ref().is_some_and(|l| l.claims.contains(partition));
        self.live_members().filter(|m| m.node.id != self.me.id).find(claims).map(|m| m.node)
    }

    /// How far these members share failure domains. It also covers nodes that are leaving, whose profiles the
    /// placement no longer has.
    pub(crate) fn overlap(&self, nodes: &[NodeRef]) -> Overlap {
        Overlap::of(nodes.iter().filter_map(|n| self.present_profile(n.id).map(AsRef::as_ref)))
    }

    /// Updates all that is derived from the member table: the layout, the lists of faulty members, the
    /// placement, and the ranking of the members as leaders. If any has changed, the leaders on this node
    /// check their partitions again.
    pub(crate) fn refresh_placement(&mut self) {
        // An operator's change of the layout spreads through the members' entries, and the newest one wins.
        self.adopt_layout();
        let have_faults_changed = self.refresh_faults();
        if !self.placement.has_durable {
            self.placement.has_durable = self.members.iter().any(|m| m.info.node.id.is_durable());
        }
        let has_placement_changed = self.refresh_computed_placement();
        let disagreement = self.find_disagreement();
        let has_disagreement_changed = self.placement.disagreement != disagreement;
        self.placement.disagreement = disagreement;
        let has_ranking_changed = self.refresh_ranking();
        if have_faults_changed || has_placement_changed || has_disagreement_changed || has_ranking_changed {
            self.recheck_placement();
        }
    }

    /// Computes the placement again if its inputs have changed, and returns whether they have.
    fn refresh_computed_placement(&mut self) -> bool {
        let layout = self.layout();
        // `None` means that the holders cannot have changed. A durable member that is down normally stays a
        // holder for `replace_after`.
        let new_holders =
            self.members.poll_hash_ring(self.now, layout.copies.count(), self.config.replace_after);
        // A node without a configured zone may use its machine as one. That zone gets a new name when the
        // machine reboots, which changes the profiles of its nodes even if the holders are the same.
        let have_zones_changed = self.refresh_reboots();
        let holders = match new_holders {
            Some(holders) => holders,
            None if have_zones_changed || self.placement.computed.layout() != layout => {
                self.hash_ring().clone()
            }
            None => return false,
        };
        let profile = |(_, n): (_, NodeRef)| Some((n.id, Arc::clone(self.present_profile(n.id)?)));
        let profiles = holders.iter().filter_map(profile).collect();
        // The present placement was computed from the same inputs.
        if self.placement.computed.is_of(self.partitions, layout, &holders, &profiles) {
            return false;
        }
        self.placement.computed = Placement::new(self.partitions, layout, holders, profiles);
        true
    }

    /// Makes the leaders on this node check whether their partitions need other members or another leader.
    pub(crate) fn recheck_placement(&mut self) {
        self.placement.changed_at = self.now;
        self.placement.version += 1;
    }
}
