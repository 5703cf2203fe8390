//! The measured round trips, by which timeouts grow.

use super::Context;
use core::time::Duration;
use ring::NodeId;

impl Context {
    /// The usual round trip to a member, or zero if it is unknown.
    pub(crate) fn round_trip(&self, id: NodeId) -> Duration {
        self.members.get(id).and_then(|m| m.round_trip).unwrap_or_default()
    }

    /// The longest usual round trip to any member.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.members.round_trip_max()
    }
}
