//! Versions from the wall clock, where those of earlier histories are unknown.
//!
//! Source: `docs/design/cuts.md`, "Versions".

use super::Context;
use crate::durability::replay::RECOVERY_BOOTS;
use messages::compat::Capability;
use paxos::BOOT_SHIFT;
use ring::NodeRef;

impl Context {
    /// The wall clock in milliseconds since the Unix epoch, if this ring takes versions from it.
    pub(crate) fn version_clock_ms(&self) -> Option<u64> {
        let origin_ms = self.config.clock_origin_ms?;
        self.ring_has(Capability::ClockVersions).then(|| origin_ms.saturating_add(self.now.0 / 1000))
    }

    /// Whether `kvnode data recover` has repaired the directory of one of these nodes. Their log may then have lost its end.
    pub(crate) fn has_recovered_node(&self, nodes: &[NodeRef]) -> bool {
        let mut members = nodes.iter().filter_map(|node| self.member_info(node.id));
        members.any(|member| member.incarnation >> BOOT_SHIFT >= RECOVERY_BOOTS)
    }
}
