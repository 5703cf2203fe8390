//! Handles the transport's reports on addresses, and warns the operator if a second ring runs at an address
//! of this one.
//!
//! A ring sends rejoin probes to the addresses of lost members and to its join addresses. Another ring with
//! data declines, and `Joining::foreign_ring` then names it. This file finds the rings that probes miss:
//!
//! - A ring of an older release or with another name cannot answer a probe, and an empty one does not decline
//!   it. The transport still sees its id.
//! - Two sides that have removed each other share a ring id, and are two rings all the same. Their greetings,
//!   which list the removed nodes, show that.
//!
//! Such evidence is a *sighting*. One that lasts for [`REPORT_AFTER`] is reported.

use super::{FOREIGN_RING_TTL, Joining};
use crate::context::Context;
use crate::membership::level_wait;
use core::time::Duration;
use messages::Message;
use messages::api::{AddressReport, Event, Phase};
use ring::members::{Member, MemberState};
use ring::{NodeRef, RingId, Time};
use std::collections::BTreeMap;
use std::net::SocketAddr;

/// A shorter sighting is not reported, because the node of an empty ring that can join this one does so
/// within this time.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// The most addresses at which another ring is tracked.
const SIGHTINGS_MAX: usize = 64;

#[derive(Clone, Copy, Debug)]
struct Sighting {
    ring: RingId,
    first_seen: Time,
    last_seen: Time,
}

impl Sighting {
    fn is_lasting(&self) -> bool {
        self.last_seen.since(self.first_seen) >= REPORT_AFTER
    }

    fn is_fresh(&self, now: Time) -> bool {
        now.since(self.last_seen) <= FOREIGN_RING_TTL
    }
}

/// The other rings that were seen recently, by address.
#[derive(Debug, Default)]
pub(super) struct Sightings(BTreeMap<SocketAddr, Sighting>);

impl Joining {
    /// Handles the transport's report on an address. Only `OtherRing` is a sighting, and the other reports
    /// are passed on.
    pub(crate) fn on_address(&mut self, ctx: &mut Context, addr: SocketAddr, report: AddressReport) {
        match report {
            AddressReport::Vacant => self.record_occupancy(addr, false),
            AddressReport::Refused => self.on_former_member_absent(ctx, addr),
            AddressReport::Occupied => self.record_occupancy(addr, true),
            // A ring whose release or security settings do not match this node's is in contact.
            AddressReport::LockedOut => self.on_locked_out(ctx),
            // A member of this ring speaks no protocol that this release does.
            AddressReport::TooOld(id) => level_wait::on_old_member(ctx, NodeRef { id, addr }),
            // A restarted node is still reading its data directory.
            AddressReport::Loading { node, loaded_bytes } => {
                ctx.members.record_loading(ctx.now, node, loaded_bytes, ctx.config.replace_after);
            }
            AddressReport::OtherRing { node, ring } => {
                let is_there = |m: &Member| m.info.node.addr == addr && m.info.state != MemberState::Left;
                let is_known = self.seeds.contains(&addr) || ctx.members.iter().any(is_there);
                if is_known && ctx.ring != Some(ring) {
                    self.record_sighting(ctx, NodeRef { id: node, addr }, ring);
                }
            }
        }
    }

    /// Handles a message from this ring that was dropped. Its sender may be retired (removed for good), and
    /// have retired this node in turn. The two sides are then separate rings.
    pub(crate) fn on_dropped(&mut self, ctx: &mut Context, from: NodeRef, message: &Message) {
        if let (Message::Greeting(greeting), Some(ring)) = (message, ctx.ring)
            && greeting.retired.contains(&ctx.me.id)
        {
            self.record_sighting(ctx, from, ring);
        }
    }

    /// Notes that the node `by` was seen in `ring`, and reports that ring once the sighting has lasted.
    fn record_sighting(&mut self, ctx: &mut Context, by: NodeRef, ring: RingId) {
        let (all, now) = (&mut self.sightings.0, ctx.now);
        // If the address now has yet another ring, its sighting starts over.
        all.retain(|addr, s| s.is_fresh(now) && (*addr != by.addr || s.ring == ring));
        if ctx.phase != Phase::Member || all.len() >= SIGHTINGS_MAX && !all.contains_key(&by.addr) {
            return;
        }
        let was_reported = all.values().any(|s| s.ring == ring && s.is_lasting());
        let sighting = all.entry(by.addr).or_insert(Sighting { ring, first_seen: now, last_seen: now });
        sighting.last_seen = now;
        // Each ring is reported once, although it may be seen at several addresses and by the rejoin probes.
        if sighting.is_lasting() && !was_reported && self.foreign_ring(ctx).is_none_or(|f| f.ring != ring) {
            ctx.emit(Event::ForeignRing { by, ring });
        }
    }

    /// Any other ring that responds at an address of this one.
    pub(crate) fn other_ring(&self, ctx: &Context) -> Option<RingId> {
        // A node that has joined this ring since it was seen is no longer in another one.
        let has_member = |addr| ctx.live_members().any(|m| m.node.addr == addr && m.node.id != ctx.me.id);
        let mut sightings = self.sightings.0.iter();
        let seen = sightings.find(|(addr, s)| s.is_lasting() && s.is_fresh(ctx.now) && !has_member(**addr));
        self.foreign_ring(ctx).map(|f| f.ring).or(seen.map(|(_, s)| s.ring))
    }
}
