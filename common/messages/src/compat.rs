//! The table of what each peer protocol and each feature level can do.
//!
//! Invariants:
//! 1. Only this module orders protocols and levels. Other code asks for a [`Capability`].
//! 2. Every variant that this release adds to a message or a command is classified, in `message::protocol` or
//!    `commands`.
//! 3. Everything of [`Protocol::OLDEST`] and [`Level::OLDEST`] is taken for granted, and has no capability.
//!
//! Source: `docs/design/compatibility.md`, "Feature levels".

mod commands;

pub use commands::LevelMin;

use core::fmt;
use serde::{Deserialize, Serialize};

/// Something that this release can do, and the previous one cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// A stored user or role can have permissions for a prefix of collections.
    CollectionPrefixGrants,
    /// A node whose users file has no token for the nodes does not fall back to a built-in one.
    NoBuiltInToken,
    /// A ring that was created by accident yields to an older one, and sends joining nodes there.
    Yielding,
    /// A leader sends the checksum of a result that a follower supplies, and always replies with what a write
    /// has read.
    CheckedReads,
    /// A TTL lease has a time of expiry, in backups, in a standby and across an outage. Its renewals are
    /// logged.
    ExpiringLeases,
    /// A leader keeps a waiting reservation for as long as its gateway repeats the read.
    RenewedReservations,
    /// A ring can be demoted, which fences its partitions.
    Demotion,
    /// The nodes whose containers hide their machines share one zone.
    HiddenMachines,
    /// A replica reads a whole `Scan`: in either order, with folders and counts, and also as a stale read. A
    /// leader summarizes revisions.
    Scan,
    /// Partitions with the same members share one log.
    SharedLogs,
    /// A transaction within one shared log is one entry.
    JointEntries,
    /// A transaction lists and counts plain keys.
    ListingTransactions,
    /// The events of a transaction record its places, from which a watch assembles whole transactions.
    WholeTransactions,
}

/// What a capability depends on.
enum Need {
    /// It works between the nodes that speak this protocol.
    Protocol(Protocol),
    /// It changes what replicas apply or store, so it waits until the ring is at this level.
    Level(Level),
}

impl Capability {
    const fn need(self) -> Need {
        match self {
            Self::CheckedReads | Self::RenewedReservations | Self::Scan | Self::Yielding => {
                Need::Protocol(Protocol::V10)
            }
            Self::CollectionPrefixGrants
            | Self::Demotion
            | Self::ExpiringLeases
            | Self::HiddenMachines
            | Self::JointEntries
            | Self::ListingTransactions
            | Self::NoBuiltInToken
            | Self::SharedLogs
            | Self::WholeTransactions => Need::Level(Level::L8),
        }
    }

    /// Whether it stays switched off until the upgrade is finished, even if all nodes know it.
    pub const fn needs_level(self) -> bool {
        matches!(self.need(), Need::Level(_))
    }

    /// The oldest protocol whose nodes know it.
    pub const fn protocol(self) -> Protocol {
        match self.need() {
            Need::Protocol(protocol) => protocol,
            Need::Level(level) => level.protocol_min(),
        }
    }

    /// The lowest level at which every member has it.
    const fn level(self) -> Level {
        self.protocol().level_max()
    }
}

/// The number of a release's protocol exceeds that of its level by this much.
const PROTOCOL_OF_LEVEL_0: u32 = 2;

/// A version of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocol(u32);

impl Protocol {
    /// The protocol of release 0.9.
    pub const V9: Protocol = Protocol(9);
    /// The protocol of release 0.10.
    pub const V10: Protocol = Protocol(10);
    /// The oldest protocol that this release speaks.
    pub const OLDEST: Protocol = Protocol::V9;
    /// The newest protocol that this release speaks.
    pub const NEWEST: Protocol = Protocol::V10;

    /// The protocol with the number that a handshake has negotiated.
    pub const fn from_number(number: u32) -> Protocol {
        Protocol(number)
    }

    /// Its number, for handshakes.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Whether its nodes know a capability.
    #[inline]
    pub const fn has(self, capability: Capability) -> bool {
        self.0 >= capability.protocol().0
    }

    /// The highest feature level of the release that introduced it. Each release has added one protocol and
    /// one level.
    pub const fn level_max(self) -> Level {
        Level(self.0.saturating_sub(PROTOCOL_OF_LEVEL_0))
    }

    /// The protocol that two nodes with these newest protocols negotiate.
    pub fn common(self, other: Protocol) -> Protocol {
        Protocol(self.0.min(other.0))
    }

    /// The protocol that has all that either has.
    pub(crate) fn and(self, other: Protocol) -> Protocol {
        Protocol(self.0.max(other.0))
    }
}

/// A ring's feature level. It is encoded as its number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level(u32);

impl Level {
    /// The level of release 0.7. A stored ring below it has no layout, and places its replicas by
    /// `PlacementRule::Scattered`.
    pub const L5: Level = Level(5);
    /// The level of release 0.8, at which a ring stays until its grants are converted.
    pub const L6: Level = Level(6);
    /// The level of release 0.9. From it on, a granted prefix covers only plain keys.
    pub const L7: Level = Level(7);
    /// The level of release 0.10.
    pub const L8: Level = Level(8);
    /// The level that this release takes for granted. In a ring below it, a node serves only once the members
    /// support it.
    pub const OLDEST: Level = Protocol::OLDEST.level_max();
    /// The highest level that this release supports.
    pub const NEWEST: Level = Protocol::NEWEST.level_max();

    /// The level with a stored or reported number, which may be of a later release.
    pub const fn from_number(number: u32) -> Level {
        Level(number)
    }

    /// Its number, for files and reports.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Whether a ring at this level has a capability.
    #[inline]
    pub const fn has(self, capability: Capability) -> bool {
        self.includes(capability.level())
    }

    /// Whether a node that serves in a ring at this level may propose a command. The commands of `OLDEST` are
    /// allowed even at a lower level, because the node serves only once all members support them.
    #[inline]
    pub fn allows(self, command: &impl LevelMin) -> bool {
        self.and(Level::OLDEST).includes(command.level_min())
    }

    /// Whether it has all that `other` has. This is for upgrades; a feature asks [`Level::has`].
    pub const fn includes(self, other: Level) -> bool {
        self.0 >= other.0
    }

    pub(crate) const fn protocol_min(self) -> Protocol {
        Protocol(self.0.saturating_add(PROTOCOL_OF_LEVEL_0))
    }

    /// The level that has all that either has.
    fn and(self, other: Level) -> Level {
        Level(self.0.max(other.0))
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
