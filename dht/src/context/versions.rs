//! Versions from the wall clock, where those of earlier histories are unknown.
//!
//! Clients keep versions and fencing tokens beyond the life of a ring. So where a partition's history may have lost its end,
//! its versions continue from the wall clock, which is ahead of all that it has issued.
//!
//! Source: `docs/design/cuts.md`, "Versions".

use super::Context;
use super::boots::RECOVERY_BOOTS;
use messages::compat::Capability;
use paxos::{BOOT_SHIFT, Index};
use ring::members::MemberInfo;
use ring::{NodeRef, Time};
use store::first_version::clock_version;

impl Context {
    /// The wall clock in milliseconds since the Unix epoch, if this ring takes versions from it.
    pub(crate) fn version_clock_ms(&self) -> Option<u64> {
        self.version_clock_ms_at(self.now)
    }

    fn version_clock_ms_at(&self, time: Time) -> Option<u64> {
        let origin_ms = self.config.clock_origin_ms?;
        self.ring_has(Capability::ClockVersions).then(|| origin_ms.saturating_add(time.0 / 1000))
    }

    /// The version that a log with these members must have reached, if `kvnode data recover` has repaired the directory of one.
    ///
    /// The log may then have lost its end, which was written before that member's present boot.
    pub(crate) fn version_after_repair(&self, nodes: &[NodeRef]) -> Option<Index> {
        // A repair skips `RECOVERY_BOOTS` boots, and the high bits of an incarnation are the member's boot count.
        let is_repaired = |member: &&MemberInfo| member.incarnation >> BOOT_SHIFT >= RECOVERY_BOOTS;
        let booted_by = |member: &MemberInfo| match member.node.id {
            id if id == self.me.id => self.started_at,
            id => self.peers.verified_at(id).unwrap_or(self.now),
        };
        let members = nodes.iter().filter_map(|node| self.member_info(node.id));
        self.version_clock_ms_at(members.filter(is_repaired).map(booted_by).max()?).map(clock_version)
    }
}
