//! Keeps the placement unchanged while the nodes of a rebooted machine return one by one.
//!
//! Unless the operator names one, a node's zone is its machine. A member publishes its zone in its profile.
//!
//! The zone of a machine gets a new name at each boot. For example, the durable nodes A and B are in the zone
//! Z, and A returns first, in the zone Y. The two would then seem to be on different machines, so B counts as
//! being in Y until it is back.
//!
//! Invariant: a member that is in contact has the zone that it publishes. So a data directory can move to
//! another machine.

use super::Context;
use ring::{NodeId, Profile, Time, Zone};
use std::collections::BTreeMap;
use std::sync::Arc;

/// What this node has seen of the reboots of machines.
#[derive(Debug, Default)]
pub(crate) struct Reboots {
    /// The zone that each durable member has last published for its machine. A different one reveals a
    /// reboot.
    last_zones: BTreeMap<NodeId, Zone>,
    /// Maps a zone's former name to its new one, and to when this node learned that. It is kept while a
    /// member has the former name.
    renamed: BTreeMap<Zone, (Zone, Time)>,
    /// The *presumed* profiles: those of the members that have not returned from a reboot, with the new name
    /// of their zone.
    presumed: BTreeMap<NodeId, Arc<Profile>>,
}

impl Reboots {
    /// Remembers the zone that this node had before it was restarted.
    pub(crate) fn restore(&mut self, me: NodeId, zone: Option<Zone>) {
        self.last_zones.extend(zone.map(|zone| (me, zone)));
    }

    /// Records that the zone `former` now has the name `new`.
    fn rename(&mut self, former: Zone, new: &Zone, now: Time) {
        self.renamed.remove(new);
        // A member may have missed several reboots.
        for (name, _) in self.renamed.values_mut().filter(|(name, _)| *name == former) {
            name.clone_from(new);
        }
        self.renamed.insert(former, (new.clone(), now));
    }
}

impl Context {
    /// The profile by which a member is placed.
    pub(crate) fn present_profile(&self, id: NodeId) -> Option<&Arc<Profile>> {
        self.reboots.presumed.get(&id).or_else(|| self.member_info(id)?.profile.as_ref())
    }

    /// The zone of the machine that a member has published, if the operator has named no other.
    pub(crate) fn machine_zone(&self, id: NodeId) -> Option<&Zone> {
        self.member_info(id)?.profile.as_ref()?.zone.as_ref().filter(|zone| zone.is_machine())
    }

    /// Learns of reboots from the member table. Returns whether a presumed profile has changed.
    pub(super) fn refresh_reboots(&mut self) -> bool {
        // Only durable nodes return from a reboot as the same members.
        if !self.placement.has_durable() {
            return false;
        }
        let mut reboots = core::mem::take(&mut self.reboots);
        let ids =
            self.members.iter().map(|m| m.info.node.id).chain([self.me.id]).filter(|id| id.is_durable());
        let zones: BTreeMap<NodeId, Zone> =
            ids.filter_map(|id| Some((id, self.machine_zone(id)?.clone()))).collect();
        for (id, former) in core::mem::take(&mut reboots.last_zones) {
            if let Some(new) = zones.get(&id).filter(|new| **new != former) {
                reboots.rename(former, new, self.now);
            }
        }
        // A member counts as back only after it has exchanged a greeting with this node.
        let is_in_contact = |id: NodeId| self.member(id).is_running() && !self.is_ungreeted(id);
        reboots.renamed.retain(|former, (_, since)| {
            let mut left_behind =
                zones.iter().filter(|(_, zone)| *zone == former).map(|(id, _)| *id).peekable();
            // All members of that machine have returned.
            if left_behind.peek().is_none() {
                return false;
            }
            // If a member with the former name still runs, the machine was not rebooted, and the other member
            // has moved away. But a member that is down also seems to run until `dead_after` has passed.
            let is_recent = self.now.since(*since) < self.config.dead_after;
            is_recent || !left_behind.any(is_in_contact)
        });
        let presume = |(id, zone): (&NodeId, &Zone)| {
            let (new, _) = reboots.renamed.get(zone)?;
            let published = self.member_info(*id)?.profile.as_deref()?;
            Some((*id, Arc::new(Profile { zone: Some(new.clone()), ..published.clone() })))
        };
        let presumed = zones.iter().filter(|(id, _)| !is_in_contact(**id)).filter_map(presume).collect();
        let has_changed = presumed != reboots.presumed;
        self.reboots = Reboots { last_zones: zones, renamed: reboots.renamed, presumed };
        has_changed
    }
}
