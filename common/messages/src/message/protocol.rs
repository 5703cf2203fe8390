//! The peer protocol of each message. No match here has a wildcard arm, so a new variant must be classified.
//!
//! The contents of a snapshot are not classified: they result from commands that the ring's level has allowed.

use super::{AttemptResult, JoinRefusal, Message, PartitionOp, Rejection, ReplicaKeyState};
use crate::backup::{BackupOp, BackupOpResult};
use crate::balance::BalanceMessage;
use crate::collections::{Query, QueryData, QueryResult};
use crate::compat::{Capability, LevelMin, Protocol};
use crate::cut::CutMessage;
use crate::find::FindScope;
use crate::greeting::Willingness;
use crate::keys::KeyQuery;
use crate::stale::{StaleAnswer, StaleData, StaleTarget};
use crate::verify::VerifyMessage;
use paxos::{Entry, EntryPayload, PaxosBody};
use ring::ChordMessage;
use ring::members::{Gossip, Impairment, MemberInfo, MemberState, ZonePreference};
use store::backup::BackupPosition;
use store::collection::TxnOpResult;
use store::patch::PatchReason;
use store::restore::RestoreState;
use store::transaction::access::Evaluation;
use store::{ChangeRefusal, Command, CommandResult, EditResult, StoreError, TxStatus};

impl Protocol {
    /// Whether a connection with this protocol can carry the message as it is.
    #[inline]
    pub fn carries(self, message: &Message) -> bool {
        self == Protocol::NEWEST || self.and(message.protocol_min()) == self
    }
}

impl Message {
    /// The oldest peer protocol that has this message. It is dropped on a connection with an older one.
    pub fn protocol_min(&self) -> Protocol {
        self.needs()
    }
}

/// A message, or a part of one.
trait Wire {
    /// The oldest protocol that can decode it.
    fn needs(&self) -> Protocol;
}

fn all<'a, T: Wire + 'a>(parts: impl IntoIterator<Item = &'a T>) -> Protocol {
    parts.into_iter().map(T::needs).fold(Protocol::OLDEST, Protocol::and)
}

impl<T: Wire> Wire for Result<T, StoreError> {
    fn needs(&self) -> Protocol {
        self.as_ref().map_or_else(StoreError::needs, T::needs)
    }
}

impl Wire for Message {
    fn needs(&self) -> Protocol {
        match self {
            Self::Join { info, .. } => info.needs(),
            Self::JoinAccepted(grant) => all(&grant.members),
            Self::JoinDenied(refusal) => refusal.needs(),
            Self::Gossip(gossip) => gossip.needs(),
            Self::Chord(message) => message.needs(),
            Self::Log { message, .. } => message.body.needs(),
            Self::Attempt { op, .. } => op.needs(),
            Self::AttemptReply { result, .. } => result.needs(),
            Self::InspectReply { state, .. } => state.needs(),
            Self::SnapshotChunk { chunk, .. } if chunk.has_metadata_part() => {
                Capability::MetadataParts.protocol()
            }
            Self::RejoinProbe { .. }
            | Self::RejoinDenied(_)
            | Self::Dissolve { .. }
            | Self::IdentityProbe { .. }
            | Self::IdentityReply { .. }
            | Self::LeadershipCheck { .. }
            | Self::LeadershipCheckReply { .. }
            | Self::SnapshotRequest { .. }
            | Self::SnapshotChunk { .. }
            | Self::SnapshotAck { .. }
            | Self::LeaderHint { .. }
            | Self::Inspect { .. }
            | Self::ListCollections { .. }
            | Self::ListCollectionsReply { .. }
            | Self::RecoverySurvey { .. }
            | Self::RecoverySurveyReply { .. }
            | Self::ForceRecovery { .. } => Protocol::OLDEST,
            Self::JoinAcceptedAtLevel(grant, ..) => Capability::Profiles.protocol().and(all(&grant.members)),
            Self::JoinAcceptedWithLayout(..) => Capability::Layouts.protocol(),
            Self::JoinAcceptedWithVersion(..) => Capability::ClockVersions.protocol(),
            Self::Greeting(greeting) => greeting.willingness.needs().and(greeting.info.needs()),
            Self::FreshnessCheck { .. } | Self::FreshnessCheckReply { .. } => {
                Capability::StaleReads.protocol()
            }
            Self::FreshnessDigest { .. } | Self::FreshnessMatch { .. } => {
                Capability::FreshnessDigests.protocol()
            }
            Self::StaleRead { target, .. } => target.needs(),
            Self::StaleReadReply { answer, .. } => answer.needs(),
            Self::Balance(message) => message.needs(),
            Self::Relay { messages, .. } => Capability::Relays.protocol().and(all(messages)),
            Self::NoRoom { .. } | Self::LastCopy { .. } => Capability::SnapshotNotices.protocol(),
            Self::LocalCollections { .. } => Capability::CollectionSummaries.protocol(),
            Self::SnapshotAbort { .. } => Capability::FlowControl.protocol(),
            Self::Sweep(request) => request.query.target.capability().protocol(),
            Self::SweepReply(_) => Capability::Sweeps.protocol(),
            Self::Cut(message) => message.needs(),
            Self::Verify(message) => message.needs(),
            Self::EndTurn { .. } => Capability::Reservations.protocol(),
            Self::TxProgress(_) => Capability::SharedLocks.protocol(),
            Self::ChangePoll(_) | Self::ChangePollReply(_) => Capability::Documents.protocol(),
        }
    }
}

impl Wire for Willingness {
    fn needs(&self) -> Protocol {
        match self {
            Self::Willing | Self::Stopping => Capability::Greetings.protocol(),
            Self::SlowDisk => Capability::SlowDiskGreetings.protocol(),
        }
    }
}

impl Wire for CutMessage {
    fn needs(&self) -> Protocol {
        match self {
            Self::Open(..)
            | Self::Opened(_)
            | Self::Waiting(..)
            | Self::Pin(..)
            | Self::Pinned(..)
            | Self::Refused(..)
            | Self::Confirm(..)
            | Self::Confirmed(..)
            | Self::Abort(_)
            | Self::Release(_) => Capability::Sweeps.protocol(),
            Self::OpenLink(_) | Self::LinkOpened(..) | Self::PinLink(..) | Self::LinkConfirmed(..) => {
                Capability::Deltas.protocol()
            }
        }
    }
}

impl Wire for VerifyMessage {
    fn needs(&self) -> Protocol {
        match self {
            Self::Hash { .. }
            | Self::Hashes { .. }
            | Self::Diverged(_)
            | Self::Disputed(_)
            | Self::Survey { .. }
            | Self::Progress { .. } => Capability::Comparisons.protocol(),
            Self::WitnessedHashes { .. }
            | Self::Confirmed(_)
            | Self::List { .. }
            | Self::Listed { .. }
            | Self::Report(_)
            | Self::Verdict(_)
            | Self::Keep { .. } => Capability::Witnesses.protocol(),
            Self::DiskProgress { .. } => Capability::DiskChecks.protocol(),
        }
    }
}

impl Wire for PartitionOp {
    fn needs(&self) -> Protocol {
        match self {
            Self::Read(_)
            | Self::TxStatus(_)
            | Self::ReadIndex
            | Self::OpenSession(_)
            | Self::FinishTx(..) => Protocol::OLDEST,
            Self::Query(_, query) => query.needs(),
            Self::Execute(_, action) => action.level_min().protocol_min(),
            Self::Backup(op) => op.needs(),
            Self::Keys(query) => query.needs(),
            Self::TxRead(_) => Capability::SharedLocks.protocol(),
            Self::TxReadUpTo(..) | Self::CommitStatus(_) => Capability::TxQueries.protocol(),
            Self::OpenNamedSession(_) => Capability::NamedSessions.protocol(),
            Self::Reserve(_) => Capability::Reservations.protocol(),
            Self::Point(_) => Capability::CommitPoints.protocol(),
            Self::Probe(_) => Capability::FlowControl.protocol(),
            Self::Find(query) => query.scope.needs().and(query.span.level_min().protocol_min()),
        }
    }
}

impl Wire for AttemptResult {
    fn needs(&self) -> Protocol {
        match self {
            Self::Read { .. } | Self::ReadIndex(_) | Self::LeadershipLost => Protocol::OLDEST,
            Self::TxRead { .. } => Capability::SharedLocks.protocol(),
            Self::Point(_) => Capability::CommitPoints.protocol(),
            Self::ValueOmitted { .. } => Capability::TxQueries.protocol(),
            Self::TxStatus(status) => status.needs(),
            Self::Queried(result) => result.needs(),
            Self::Applied(result) => result.needs(),
            Self::Rejected(rejection) => rejection.needs(),
            Self::Backup(result) => result.needs(),
            Self::Keys(_) => Capability::KeyQueries.protocol(),
            Self::Found(result) => Capability::Documents.protocol().and(all(result.as_ref().as_ref().err())),
        }
    }
}

impl Wire for Rejection {
    fn needs(&self) -> Protocol {
        match self {
            Self::NotLeader(_) | Self::Full | Self::Busy | Self::Locked => Protocol::OLDEST,
            Self::Overloaded => Capability::OverloadRejections.protocol(),
            Self::QuotaExceeded => Capability::CollectionAdmin.protocol(),
            Self::NotReceived => Capability::FlowControl.protocol(),
        }
    }
}

impl Wire for TxStatus {
    fn needs(&self) -> Protocol {
        match self {
            Self::Committed | Self::Aborted | Self::Pending => Protocol::OLDEST,
        }
    }
}

impl Wire for CommandResult {
    fn needs(&self) -> Protocol {
        match self {
            Self::Done { .. }
            | Self::Conflict(_)
            | Self::Locked(_)
            | Self::Aborted
            | Self::Committed
            | Self::Closed => Protocol::OLDEST,
            Self::Refused { refusal, .. } => refusal.needs(),
            Self::NameSpent { .. } => Capability::NamedSessions.protocol(),
            Self::Concluded(_) => Capability::CommitPoints.protocol(),
            Self::Forgotten => Capability::SharedLocks.protocol(),
            Self::Evaluated(evaluated) => match evaluated.evaluation {
                Evaluation::Complete | Evaluation::Refused | Evaluation::TooLarge => {
                    Capability::SharedLocks.protocol()
                }
            },
            Self::Edited(result) => result.needs(),
        }
    }
}

impl Wire for ChangeRefusal {
    fn needs(&self) -> Protocol {
        match self {
            Self::NotFound
            | Self::Exists
            | Self::VersionDiffers
            | Self::ValueDiffers
            | Self::WrongType { .. }
            | Self::TooLarge { .. }
            | Self::Locked => Protocol::OLDEST,
            Self::Patch(error) => error.reason.needs(),
            Self::NotFinite => Capability::SafeUpdates.protocol(),
        }
    }
}

impl Wire for PatchReason {
    fn needs(&self) -> Protocol {
        match self {
            Self::NotOperations
            | Self::UnknownOp
            | Self::InvalidPath
            | Self::InvalidFrom
            | Self::NoValue
            | Self::MovedIntoItself
            | Self::RootRemoved
            | Self::PathNotFound
            | Self::FromNotFound
            | Self::TestFailed
            | Self::TooManyOperations
            | Self::TooMuchCopied
            | Self::TooMuchWork
            | Self::TooDeep => Capability::Patches.protocol(),
        }
    }
}

impl Wire for EditResult {
    fn needs(&self) -> Protocol {
        all(self.txn.iter().flat_map(|txn| &txn.results))
    }
}

impl Wire for TxnOpResult {
    fn needs(&self) -> Protocol {
        match self {
            Self::Range(_) | Self::Put { .. } | Self::Deleted { .. } => Protocol::OLDEST,
            Self::Txn(txn) => all(&txn.results),
            Self::Updated { .. } => Capability::CollectionUpdates.protocol(),
        }
    }
}

impl Wire for StoreError {
    fn needs(&self) -> Protocol {
        match self {
            Self::Compacted(_)
            | Self::FutureRevision(_)
            | Self::LeaseNotFound
            | Self::LeaseExists
            | Self::KeyNotFound
            | Self::TooLarge => Protocol::OLDEST,
            Self::Refused { refusal, .. } => Capability::CollectionUpdates.protocol().and(refusal.needs()),
            Self::TooMuchUpdated => Capability::CollectionUpdates.protocol(),
        }
    }
}

impl Wire for Query {
    fn needs(&self) -> Protocol {
        match self {
            Self::Page(range, _) => range.level_min().protocol_min(),
            Self::Changes { .. } | Self::Leases | Self::Lease(_) | Self::Renew(_) => Protocol::OLDEST,
            Self::Summary => Capability::CollectionSummaries.protocol(),
            Self::LeaseOutside(..) => Capability::LeaseFilters.protocol(),
            Self::Txn(_) => Capability::ReadOnlyTxns.protocol(),
            Self::LeasesAfter(_) | Self::LeaseKeysAfter(..) => Capability::LeasePages.protocol(),
            Self::Versions(..) => Capability::Documents.protocol(),
            Self::JointRevisions(_) => Capability::JointRevisions.protocol(),
        }
    }
}

impl Wire for QueryResult {
    fn needs(&self) -> Protocol {
        match self.data {
            QueryData::Page(_)
            | QueryData::Changes { .. }
            | QueryData::Leases(_)
            | QueryData::Lease(_)
            | QueryData::Renewed(_) => Protocol::OLDEST,
            QueryData::Summary(_) => Capability::CollectionSummaries.protocol(),
            QueryData::LeasePage { .. } | QueryData::LeaseKeyPage { .. } => Capability::LeasePages.protocol(),
            QueryData::Txn(_) => Capability::ReadOnlyTxns.protocol(),
            QueryData::Versions(_) => Capability::Documents.protocol(),
            QueryData::JointRevisions(_) => Capability::JointRevisions.protocol(),
        }
    }
}

impl Wire for KeyQuery {
    fn needs(&self) -> Protocol {
        self.capability().protocol()
    }
}

impl Wire for FindScope {
    fn needs(&self) -> Protocol {
        match self {
            Self::Plain(_) | Self::Collection { .. } => Capability::Documents.protocol(),
        }
    }
}

impl Wire for BackupOp {
    fn needs(&self) -> Protocol {
        match self {
            Self::Pin { .. } | Self::Confirm(_) | Self::Inspect | Self::KeepAlive(_) | Self::Release(_) => {
                Capability::Backups.protocol()
            }
            Self::Page { after, .. } => Capability::Backups.protocol().and(all(after)),
            Self::Progress | Self::Changes(_) => Capability::Deltas.protocol(),
        }
    }
}

impl Wire for BackupOpResult {
    fn needs(&self) -> Protocol {
        match self {
            Self::Pinned(..) | Self::Confirmed(_) | Self::Done | Self::Restoring | Self::Lost => {
                Capability::Backups.protocol()
            }
            Self::Inspected { restore, .. } => restore.needs(),
            Self::Progress { .. } | Self::Changes(_) => Capability::Deltas.protocol(),
            Self::ExpiringPage(..) | Self::ExpiringChanges(..) => Capability::BackupExpiry.protocol(),
            Self::Page(page) => Capability::Backups
                .protocol()
                .and(page.entries.level_min().protocol_min())
                .and(all(&page.next)),
        }
    }
}

impl Wire for BackupPosition {
    fn needs(&self) -> Protocol {
        match self {
            Self::Lease(..) | Self::Key(_) | Self::Item(..) => Capability::Backups.protocol(),
            Self::Quota(_) => Capability::CollectionAdmin.protocol(),
        }
    }
}

impl Wire for RestoreState {
    fn needs(&self) -> Protocol {
        match self {
            Self::None | Self::Loading(_) | Self::Finished(_) => Capability::Backups.protocol(),
        }
    }
}

impl Wire for StaleTarget {
    fn needs(&self) -> Protocol {
        match self {
            Self::Key(_) | Self::Leases(_) => Capability::StaleReads.protocol(),
            Self::LeasesAfter(..) => Capability::LeasePages.protocol(),
            Self::Page(_, range, _) => {
                Capability::StaleReads.protocol().and(range.level_min().protocol_min())
            }
            Self::Keys(query) => query.needs(),
        }
    }
}

impl Wire for StaleAnswer {
    fn needs(&self) -> Protocol {
        match self {
            Self::Data(StaleData::Key(_), _) | Self::Behind(_) | Self::NoReplica => {
                Capability::StaleReads.protocol()
            }
            Self::Data(StaleData::Queried(result), _) => {
                Capability::StaleReads.protocol().and(result.needs())
            }
            Self::Data(StaleData::Keys(_), _) => Capability::KeyQueries.protocol(),
        }
    }
}

impl Wire for PaxosBody<Command> {
    fn needs(&self) -> Protocol {
        match self {
            Self::Prepare { .. }
            | Self::Nack { .. }
            | Self::Accepted { .. }
            | Self::CatchUpRequest { .. }
            | Self::CatchUpHint { .. }
            | Self::Removed { .. }
            | Self::TransferLeadership => Protocol::OLDEST,
            Self::Accept { entries, .. } | Self::Decided { entries, .. } => {
                all(entries.iter().map(|entry| &**entry))
            }
            Self::Promise { entries, .. } => all(entries.iter().map(|(_, entry)| &**entry)),
            Self::PartialPromise { entries, .. } => {
                Capability::PartialPromises.protocol().and(all(entries.iter().map(|(_, entry)| &**entry)))
            }
            Self::Synced { .. } => Capability::SyncAnnouncements.protocol(),
        }
    }
}

impl Wire for Entry<Command> {
    fn needs(&self) -> Protocol {
        match &self.command {
            EntryPayload::NewLeader | EntryPayload::Reconfigure(_) => Protocol::OLDEST,
            EntryPayload::Apply(command) => command.level_min().protocol_min(),
        }
    }
}

impl Wire for BalanceMessage {
    fn needs(&self) -> Protocol {
        match self {
            Self::OfferReplica { .. }
            | Self::MoveReplica { .. }
            | Self::OfferLeadership { .. }
            | Self::MoveLeadership { .. }
            | Self::Overrides(_) => Capability::BalancedPlacement.protocol(),
            Self::OfferCollections { .. } => Capability::BalanceBySize.protocol(),
        }
    }
}

impl Wire for ReplicaKeyState {
    fn needs(&self) -> Protocol {
        match self {
            Self::NoResponse | Self::NotMember | Self::Absent | Self::Record { .. } => Protocol::OLDEST,
        }
    }
}

impl Wire for JoinRefusal {
    fn needs(&self) -> Protocol {
        match self {
            Self::NotReady | Self::FormerRing | Self::ReplicationFactor { .. } | Self::IdTaken => {
                Protocol::OLDEST
            }
            Self::UpgradeNotFinished => Capability::DurableNodes.protocol(),
        }
    }
}

impl Wire for ChordMessage {
    fn needs(&self) -> Protocol {
        match self {
            Self::FindSuccessor { .. }
            | Self::Found { .. }
            | Self::Closer { .. }
            | Self::GetNeighbours { .. }
            | Self::Neighbours { .. }
            | Self::Introduce { .. }
            | Self::Leave { .. } => Protocol::OLDEST,
        }
    }
}

impl Wire for Gossip {
    fn needs(&self) -> Protocol {
        match self {
            Self::Ping { .. }
            | Self::Ack { .. }
            | Self::PingRequest { .. }
            | Self::IndirectAck { .. }
            | Self::Table { .. } => all(self.members()),
            Self::Digest { entries, .. } => all(entries.iter().map(|(_, _, state)| state)),
        }
    }
}

impl Wire for MemberInfo {
    fn needs(&self) -> Protocol {
        let profile = self.profile.as_ref().map(|_| Capability::Profiles.protocol());
        let health = self.health.as_ref().map(|health| match health.impairment {
            None | Some(Impairment::DiskStalled | Impairment::DiskFull | Impairment::DiskGone) => {
                Capability::HealthReports.protocol()
            }
        });
        let leadership = self.leadership.as_ref().map(|leadership| match leadership.fitness.standing.zone {
            ZonePreference::Inside | ZonePreference::Unset | ZonePreference::Outside => {
                Capability::LeadershipReports.protocol()
            }
        });
        let layout = self.layout.map(|_| Capability::Layouts.protocol());
        [profile, health, leadership, layout].into_iter().flatten().fold(self.state.needs(), Protocol::and)
    }
}

impl Wire for MemberState {
    fn needs(&self) -> Protocol {
        match self {
            Self::Alive | Self::Leaving | Self::Left | Self::Dead => Protocol::OLDEST,
        }
    }
}
