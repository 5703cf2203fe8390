//! Reads the wall clock for versions, and tells at which version a log continues after an operator has
//! repaired a member's data directory (`kvnode data recover`).
//!
//! A key's version is the index of the log entry that wrote it, plus an offset of its partition. Clients keep
//! versions, and use them as fencing tokens, so none may be issued twice. But a new ring does not know the
//! versions of its predecessor, and a repaired log may have lost its last entries.
//!
//! Such a partition continues at the version that stands for a time. `VersionScale` converts a time at a
//! fixed rate, which is higher than a partition's average rate of writes. For a new ring, the result is 2^40
//! plus 65,536 for each second since 2025. So a partition that began a minute ago and has written 10,000
//! entries is still about 3.9 million versions behind the clock, and jumping to the clock repeats no version.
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

    /// The lowest version at which a new leader may continue a log whose members are `nodes`. `None` if no
    /// member's directory was repaired, or without a wall clock. `version` is the log's last one, and only
    /// selects the scale: data from release 0.9 keeps that release's higher rate.
    ///
    /// The repair may have dropped the end of the log. Those entries were written before the repaired
    /// member's present boot, so their versions are below the one that stands for any time since that boot.
    pub(crate) fn version_after_repair(&self, nodes: &[NodeRef], version: Index) -> Option<Index> {
        // A member's *incarnation* is the counter that orders the gossip about it, and has the number of its
        // boot in the high bits. A repair adds `RECOVERY_BOOTS` to that number, so a number this high is
        // taken as the sign of a repair.
        let is_repaired = |member: &&MemberInfo| member.incarnation >> BOOT_SHIFT >= RECOVERY_BOOTS;
        // A time by which the member had booted. For another node, that is when it first answered this node's
        // greeting, or the present if it has not.
        let booted_by = |member: &MemberInfo| match member.node.id {
            id if id == self.me.id => self.started_at,
            id => self.peers.verified_at(id).unwrap_or(self.now),
        };
        let members = nodes.iter().filter_map(|node| self.member_info(node.id));
        let booted_ms = self.version_clock_ms_at(members.filter(is_repaired).map(booted_by).max()?)?;
        Some(VersionScale::of(version).version_at(booted_ms))
    }
}
