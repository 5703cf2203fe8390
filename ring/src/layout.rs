//! A ring's layout: how many copies each partition has, and the rule that places them.
//!
//! Invariants:
//! 1. Layouts are totally ordered, and a change makes a higher one. Nodes that keep the highest that they
//!    have seen therefore agree, in whatever order they learn of the changes.
//! 2. The layout never affects a key's partition, which depends on the ring's [`Space`].

use crate::space::Space;
use core::fmt;
use serde::{Deserialize, Serialize};

/// The versions of the layouts that consensus has decided are multiples of this. A data directory of release
/// 0.7 can hold a layout that was changed without consensus, in steps of one. Every layout that is decided
/// later is then higher.
const DECIDED_VERSION_STEP: u64 = 1 << 16;

/// The number of replicas that each partition should have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Copies(u8);

/// The error for a number of copies that no ring can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidCopies;

impl Copies {
    /// The highest number.
    pub const MAX: Copies = Copies(7);

    /// The number with which a ring is created.
    pub fn founding(space: &Space) -> Copies {
        Copies(space.factor())
    }

    /// The number.
    pub fn get(self) -> u8 {
        self.0
    }

    /// The number, for comparisons with the length of a list of members.
    pub fn count(self) -> usize {
        self.0.into()
    }
}

impl TryFrom<u32> for Copies {
    type Error = InvalidCopies;

    fn try_from(number: u32) -> Result<Copies, InvalidCopies> {
        // `Space::new` knows which numbers are valid.
        u8::try_from(number).ok().and_then(Space::new).as_ref().map(Copies::founding).ok_or(InvalidCopies)
    }
}

impl From<Copies> for u32 {
    fn from(copies: Copies) -> u32 {
        copies.0.into()
    }
}

impl fmt::Display for InvalidCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a ring has 1, 3, 4, 5 or 7 replicas")
    }
}

impl core::error::Error for InvalidCopies {}

/// How the replicas of a partition are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PlacementRule {
    /// Independently of positions, so that a node shares partitions with nearly all others. This is the only
    /// rule below feature level 5.
    Scattered,
    /// On the nodes that follow the partition's position.
    Successors,
}

impl fmt::Display for PlacementRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PlacementRule::Scattered => "scattered",
            PlacementRule::Successors => "successors",
        })
    }
}

/// The settings from which, together with the members, a ring's placement is computed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Layout {
    /// Rises with each change. It is 0 until the first.
    pub version: u64,
    /// The number of copies.
    pub copies: Copies,
    /// The placement rule.
    pub rule: PlacementRule,
}

impl Layout {
    /// The layout of a ring that is created with this space and rule.
    pub fn founding(space: &Space, rule: PlacementRule) -> Layout {
        Layout { version: 0, copies: Copies::founding(space), rule }
    }

    /// The layout with these settings: the same one if it has them, and otherwise the next version.
    pub fn with(self, copies: Copies, rule: PlacementRule) -> Layout {
        let is_changed = (copies, rule) != (self.copies, self.rule);
        Layout { version: self.version.saturating_add(is_changed.into()), copies, rule }
    }

    /// The layout with the settings of `wanted` that consensus may decide after this one.
    pub fn followed_by(self, wanted: Layout) -> Layout {
        Layout {
            version: (self.version / DECIDED_VERSION_STEP + 1).saturating_mul(DECIDED_VERSION_STEP),
            ..wanted
        }
    }

    /// Whether the two differ at most in their versions.
    pub fn has_settings_of(self, other: Layout) -> bool {
        (self.copies, self.rule) == (other.copies, other.rule)
    }

    /// Its bytes in the ring's own collection: the version in big-endian order, the number of copies and the
    /// rule.
    pub fn to_record(self) -> Vec<u8> {
        let rule = match self.rule {
            PlacementRule::Scattered => 0,
            PlacementRule::Successors => 1,
        };
        [&self.version.to_be_bytes()[..], &[self.copies.get(), rule]].concat()
    }

    /// The inverse of [`Layout::to_record`].
    pub fn from_record(bytes: &[u8]) -> Option<Layout> {
        let (version, &[copies, rule]) = bytes.split_first_chunk()? else { return None };
        let rule = match rule {
            0 => PlacementRule::Scattered,
            1 => PlacementRule::Successors,
            _ => return None,
        };
        Some(Layout {
            version: u64::from_be_bytes(*version),
            copies: u32::from(copies).try_into().ok()?,
            rule,
        })
    }
}
