//! What a member leads and how well it would lead, as it reports that in gossip. It needs peer protocol 5.

use super::claims::Claims;
use serde::{Deserialize, Serialize};

/// A member's report about leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    /// How well it would lead.
    pub fitness: Fitness,
    /// The partitions that it leads.
    pub claims: Claims,
}

/// The inputs to the ranking of leaders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// Whether it is in the zone that should lead.
    pub zone: ZonePreference,
}

/// How a member's zone relates to the leader zone in its own settings, best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ZonePreference {
    /// It is in the leader zone.
    Inside,
    /// It has no such setting.
    #[default]
    Unset,
    /// It is in another zone, or in none.
    Outside,
}
