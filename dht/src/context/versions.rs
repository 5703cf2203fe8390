//! Tells from the wall clock at which version a partition continues, when its earlier versions are unknown.
//!
//! A key's version is the index of the log entry that wrote it, plus an offset of its partition. Clients keep
//! versions, and use them as fencing tokens, so none may be issued twice. But a new ring does not know the
//! versions of its predecessor, and a recovered log may have lost its last entries. Such a partition
//! continues at the version of the current time, which rises faster than any partition writes.
//!
//! Source: `docs/design/cuts.md`, "Versions".

use super::Context;
use super::boots::RECOVERY_BOOTS;
use paxos::{BOOT_SHIFT, Index};
use ring::members::MemberInfo;
use ring::{NodeRef, Time};
use store::first_version::VersionScale;

impl Context {
    /// The wall clock in milliseconds since the Unix epoch. `None` if this node was given no wall clock.
    pub(crate) fn version_clock_ms(&self) -> Option<u64> {
        self.version_clock_ms_at(self.now)
    }

    /// The same for a time of this node's monotonic clock, which counts microseconds.
    fn version_clock_ms_at(&self, time: Time) -> Option<u64> {
        let origin_ms = self.config.clock_origin_ms?;
        Some(origin_ms.saturating_add(time.0 / 1000))
    }

    /// The lowest version at which a new leader may continue a log with these members and this last
    /// `version`. `None` unless an operator has repaired the data directory of one of them with
    /// `kvnode data recover`.
    ///
    /// The repair may have dropped the end of the log. Those entries were written before the repaired
    /// member's present *boot* (start of its process), so their versions are below the clock's version of any
    /// time since that boot.
    pub(crate) fn version_after_repair(&self, nodes: &[NodeRef], version: Index) -> Option<Index> {
        // The high bits of a member's gossiped incarnation count its boots. A repair adds `RECOVERY_BOOTS` (a
        // thousand) to that count, so a count this high is taken as the sign of a repair.
        let is_repaired = |member: &&MemberInfo| member.incarnation >> BOOT_SHIFT >= RECOVERY_BOOTS;
        // A time by which the member had booted. For another node, that is when it first answered this node's
        // greeting.
        let booted_by = |member: &MemberInfo| match member.node.id {
            id if id == self.me.id => self.started_at,
            id => self.peers.verified_at(id).unwrap_or(self.now),
        };
        let members = nodes.iter().filter_map(|node| self.member_info(node.id));
        let booted_ms = self.version_clock_ms_at(members.filter(is_repaired).map(booted_by).max()?)?;
        Some(VersionScale::of(version).version_at(booted_ms))
    }
}
