//! The table of what each peer protocol and each feature level can do.
//!
//! Invariants:
//! 1. Only this module orders protocols and levels. Other code asks for a [`Capability`].
//! 2. Every variant that this release adds to a message or a command is classified, in `message::protocol` or `commands`.
//! 3. What a released capability needs never changes.
//!
//! Source: `docs/design/older-releases.md`, "Feature levels".

mod commands;

pub use commands::LevelMin;

use core::fmt;
use serde::{Deserialize, Serialize};

/// Something that not every supported release can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capability {
    /// Nodes greet each other, and know that a node can return with its id or hold no replicas.
    Greetings,
    /// A member's entry can have its zone and memory limit.
    Profiles,
    /// Replicas answer reads without a quorum.
    StaleReads,

    /// Members gossip their impairments.
    HealthReports,
    /// Messages are relayed around a broken link.
    Relays,
    /// Plain keys can be listed, and read with their TTLs.
    KeyQueries,
    /// A collection's size and quota can be queried.
    CollectionSummaries,
    /// An overloaded leader says so, instead of calling itself busy.
    OverloadRejections,
    /// A promise can arrive in several messages.
    PartialPromises,
    /// A leader announces its syncs to followers.
    SyncAnnouncements,
    /// A gateway recognises a result that has lost its keys and values.
    TruncatedResults,
    /// A leader says that a snapshot would not fit, or that it is the last copy.
    SnapshotNotices,
    /// A snapshot's metadata can arrive in parts.
    MetadataParts,

    /// Messages travel in fragments, attempts are probed, and transfers are aborted explicitly.
    FlowControl,
    /// Members gossip what they lead, and how well they would lead.
    LeadershipReports,
    /// Documents can be found, a key's versions listed, and plain keys watched.
    Documents,
    /// The query of a lease can leave out keys.
    LeaseFilters,
    /// Gateways enforce the quota of the service registry, so its leader does not.
    RegistryQuotaAtGateway,

    /// Nodes can have data directories.
    DurableNodes,
    /// The placement follows zones and memory limits, and can be overridden.
    BalancedPlacement,
    /// A part of a document can be changed.
    Patches,
    /// The ring can be backed up and restored.
    Backups,

    /// The remaining times of leases and keys are logged.
    LoggedTimes,
    /// A WAL can hold a snapshot's metadata in parts.
    StoredMetadataParts,
    /// Versions above 2^62 can be restored.
    HighVersions,
    /// A collection can have a quota, and can be restored or deleted by itself.
    CollectionAdmin,
    /// New collections start without a compacted revision.
    FirstRevisionKept,
    /// Collections spread by size, and leaders by rate instead of by number.
    BalanceBySize,

    /// The ring's own collection can be written.
    RingCollection,
    /// A collection's transactions can update keys, and compare typed values with JSON.
    CollectionUpdates,
    /// Agents run checks, and Consul's sessions end with their checks.
    Agents,

    /// One request reads all partitions of a node, and clients can open snapshots.
    Sweeps,
    /// Replicas compare hashes of their states.
    Comparisons,
    /// A comparison tells copies from independent replicas, and reports the items that differ.
    Witnesses,
    /// A verification also checks the files of durable nodes.
    DiskChecks,
    /// Frames have a checksum where there is no TLS.
    FrameChecksums,
    /// The reply to a freshness check lists no partitions if the two nodes agree.
    FreshnessDigests,
    /// Deleted keys do not count towards the limits of a collection's transactions.
    LiveKeyLimits,
    /// The overhead of leases, TTLs and the allocator counts when replicas are placed.
    OverheadInLoad,
    /// The ring's users can have permissions for single keys and ranges, and colons in their names.
    RangePermissions,
    /// A number can be added to without ending its TTL.
    ExpiringCounters,
    /// Transactions share the locks of keys that they only read, and settle conflicts by age.
    SharedLocks,

    /// A transaction's read can leave out a large value, and a commit id can be looked up without a log entry.
    TxQueries,
    /// The number of copies and the placement rule can change, and new rings place partitions on their successors.
    Layouts,
    /// Plain keys can be listed in descending order.
    ReverseListings,
    /// A key's TTL can be changed without its value, and its value without its TTL.
    TtlChanges,
    /// A gateway chooses the ID of a client session, so its first writes travel with the opening.
    NamedSessions,
    /// A transaction that has conflicted reserves the keys that it reads.
    Reservations,
    /// A collection's read-only transactions are queries.
    ReadOnlyTxns,
    /// A leader checks comparisons of many keys in slices.
    CompareNotes,
    /// Leases and their keys are listed in pages.
    LeasePages,
    /// A greeting tells a slow disk from a stop.
    SlowDiskGreetings,

    /// A replica that a fuller node sheds may take its receiver above the limit for other replicas.
    SheddingIntoReserve,
    /// A member that leaves a disputed partition takes the lead, and sends its own replica to its successor.
    DisputedHandovers,
    /// A commit carries a point, by which it is applied at most once under any delay, and may include a collection.
    CommitPoints,
    /// A lease can end with its last key.
    LeasesForKeys,
    /// A backup can be continued by deltas.
    Deltas,

    /// The versions of a new ring, and those after a forced recovery, start from the clock.
    ClockVersions,
    /// A node without a zone of its own has that of its machine.
    MachineZones,
    /// The restore of a collection keeps its locks.
    RestoresKeepLocks,
    /// A write that depends on a key's value keeps its TTL, and a sum that is not finite is refused.
    SafeUpdates,
    /// The transaction logs of Scalaris' clients carry a commit point.
    ScalarisCommitPoints,
    /// A member that requires a login refuses the nodes that do not prove its token.
    PeerTokens,
    /// A granted prefix other than the empty one covers only plain keys, and not the collections whose names have it.
    PlainPrefixes,
    /// The pages of a backup say when their keys expire.
    BackupExpiry,
    /// A collection marks the revisions whose commits also wrote plain keys.
    JointRevisions,
    /// Rules give plain keys and the names of collections a replicated history.
    History,
    /// A ring can be a standby, which follows the backups of another one.
    Standby,
    /// A gateway learns that a read is waiting for its turn, which may therefore take long.
    LongQueues,
    /// A collection's transaction grants the leases for its TTLs.
    LeasesInTxns,
    /// A collection can have a quota in keys.
    KeyQuotas,
    /// A transaction can read and reserve ranges of a collection.
    RangeGuards,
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
            Self::Greetings | Self::Profiles | Self::StaleReads => Need::Protocol(Protocol::V3),
            Self::HealthReports
            | Self::Relays
            | Self::KeyQueries
            | Self::CollectionSummaries
            | Self::OverloadRejections
            | Self::PartialPromises
            | Self::SyncAnnouncements
            | Self::TruncatedResults
            | Self::SnapshotNotices
            | Self::MetadataParts => Need::Protocol(Protocol::V4),
            Self::FlowControl
            | Self::LeadershipReports
            | Self::Documents
            | Self::LeaseFilters
            | Self::RegistryQuotaAtGateway => Need::Protocol(Protocol::V5),
            Self::Sweeps | Self::Comparisons | Self::FrameChecksums | Self::FreshnessDigests => {
                Need::Protocol(Protocol::V6)
            }
            Self::TxQueries
            | Self::ReverseListings
            | Self::Witnesses
            | Self::DiskChecks
            | Self::SlowDiskGreetings
            | Self::LeasePages => Need::Protocol(Protocol::V7),
            Self::SheddingIntoReserve | Self::DisputedHandovers => Need::Protocol(Protocol::V8),
            Self::BackupExpiry | Self::LongQueues => Need::Protocol(Protocol::V9),

            Self::DurableNodes | Self::BalancedPlacement | Self::Patches | Self::Backups => {
                Need::Level(Level::L1)
            }
            Self::LoggedTimes
            | Self::StoredMetadataParts
            | Self::HighVersions
            | Self::CollectionAdmin
            | Self::FirstRevisionKept
            | Self::BalanceBySize => Need::Level(Level::L2),
            Self::RingCollection | Self::CollectionUpdates | Self::Agents => Need::Level(Level::L3),
            Self::LiveKeyLimits
            | Self::OverheadInLoad
            | Self::RangePermissions
            | Self::ExpiringCounters
            | Self::SharedLocks => Need::Level(Level::L4),
            Self::Layouts
            | Self::TtlChanges
            | Self::NamedSessions
            | Self::Reservations
            | Self::ReadOnlyTxns
            | Self::CompareNotes => Need::Level(Level::L5),
            Self::CommitPoints | Self::LeasesForKeys | Self::Deltas => Need::Level(Level::L6),
            Self::ClockVersions
            | Self::MachineZones
            | Self::RestoresKeepLocks
            | Self::SafeUpdates
            | Self::ScalarisCommitPoints
            | Self::PeerTokens
            | Self::PlainPrefixes
            | Self::LeasesInTxns
            | Self::Standby
            | Self::History
            | Self::JointRevisions
            | Self::KeyQuotas
            | Self::RangeGuards => Need::Level(Level::L7),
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

/// A version of the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocol(u32);

impl Protocol {
    /// The protocol of release 0.2.
    pub const V2: Protocol = Protocol(2);
    /// The protocol of release 0.3.
    pub const V3: Protocol = Protocol(3);
    /// The protocol of release 0.4.
    pub const V4: Protocol = Protocol(4);
    /// The protocol of release 0.5.
    pub const V5: Protocol = Protocol(5);
    /// The protocol of release 0.6.
    pub const V6: Protocol = Protocol(6);
    /// The protocol of release 0.7.
    pub const V7: Protocol = Protocol(7);
    /// The protocol of release 0.8.
    pub const V8: Protocol = Protocol(8);
    /// The protocol of release 0.9.
    pub const V9: Protocol = Protocol(9);
    /// The oldest protocol that this release speaks.
    pub const OLDEST: Protocol = Protocol::V8;
    /// The newest protocol that this release speaks.
    pub const NEWEST: Protocol = Protocol::V9;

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

    /// The highest feature level of the release that introduced it. Each release has added one protocol and one level.
    pub const fn level_max(self) -> Level {
        Level(self.0.saturating_sub(Protocol::V2.0))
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
    /// The level of release 0.2.
    pub const L0: Level = Level(0);
    /// The level of release 0.3.
    pub const L1: Level = Level(1);
    /// The level of release 0.4.
    pub const L2: Level = Level(2);
    /// The level of release 0.5.
    pub const L3: Level = Level(3);
    /// The level of release 0.6.
    pub const L4: Level = Level(4);
    /// The level of release 0.7.
    pub const L5: Level = Level(5);
    /// The level of release 0.8.
    pub const L6: Level = Level(6);
    /// The level of release 0.9.
    pub const L7: Level = Level(7);
    /// The lowest level at which this release serves. A ring at a lower level is raised to it first.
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

    /// Whether it has all that `other` has. This is for upgrades; a feature asks [`Level::has`].
    pub const fn includes(self, other: Level) -> bool {
        self.0 >= other.0
    }

    pub(crate) const fn protocol_min(self) -> Protocol {
        Protocol(self.0.saturating_add(Protocol::V2.0))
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
