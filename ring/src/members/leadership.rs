//! What a member leads and how well it would lead, as it reports that in gossip.

use super::claims::Claims;
use crate::ident::NodeId;
use core::fmt;
use serde::{Deserialize, Serialize};

/// A member's report about leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leadership {
    /// How well it would lead.
    pub fitness: Fitness,
    /// The partitions that it leads.
    pub claims: Claims,
    /// Whether it has dropped an index of documents for lack of memory, so that the finds that it serves as
    /// leader have to scan.
    pub lacks_index: bool,
}

/// A member's verdict on how well it would lead, and the measurements with which the others compare theirs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fitness {
    /// The verdict.
    pub standing: Standing,
    /// Whether its replicas are up to date and it knows its distance. Until then it is given no leadership.
    pub is_caught_up: bool,
    /// The round trip within which it reaches half of the ring.
    pub distance_ms: Option<u16>,
    /// How long its syncs usually take.
    pub sync_ms: u16,
    /// The members to which its link has a lasting backlog. The sender reports these *full links*, because a
    /// member cannot see that it receives slowly.
    pub full_links: Vec<NodeId>,
}

impl Fitness {
    /// The most full links in a report.
    pub const FULL_LINKS_MAX: usize = 8;
}

/// How well a member would lead. Less is better, and earlier fields count first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Standing {
    /// Whether it is behind a full link, or syncs much more slowly than most members.
    pub is_slow: bool,
    /// Whether it is in the zone that should lead.
    pub zone: ZonePreference,
    /// Whether it is much farther from the others than some member is.
    pub is_far: bool,
}

impl Standing {
    /// The first respect in which this standing is worse than a `better` one.
    pub fn handicap(self, better: Standing) -> Handicap {
        if self.is_slow != better.is_slow {
            Handicap::Slow
        } else if self.zone != better.zone {
            Handicap::Zone
        } else {
            Handicap::Far
        }
    }
}

/// The field of [`Standing`] by which another member is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handicap {
    /// [`Standing::is_slow`].
    Slow,
    /// [`Standing::zone`].
    Zone,
    /// [`Standing::is_far`].
    Far,
}

impl fmt::Display for Handicap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Handicap::Slow => "its link is full or its disk is slow",
            Handicap::Zone => "it is not in the leader zone",
            Handicap::Far => "it is far from the other members",
        })
    }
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
