//! The measured round trips, by which timeouts grow.

use super::Context;
use core::time::Duration;
use ring::NodeId;

impl Context {
    /// The usual round trip to a member, or zero if it is unknown.
    pub(crate) fn round_trip(&self, id: NodeId) -> Duration {
        self.members.round_trip(id).unwrap_or_default()
    }

    /// The round trip within which this node reaches half of the ring, or zero if that is unknown or negligible.
    pub(crate) fn distance(&self) -> Duration {
        Duration::from_millis(self.members.me().fitness().and_then(|f| f.distance_ms).unwrap_or(0).into())
    }

    /// The longest usual round trip to any member.
    pub(crate) fn round_trip_max(&self) -> Duration {
        self.members.round_trip_max()
    }
}
