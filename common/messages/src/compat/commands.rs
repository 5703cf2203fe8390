//! The feature level of each logged command. No match here has a wildcard arm, so a new variant must be classified.

use super::{Capability, Level};
use store::admin::AdminStep;
use store::backup::BackupEntry;
use store::collection::{
    Compare, CompareOperand, KeyRange, Op, OrderBy, Projection, RangeEnd, RangeQuery, Relation, Txn,
};
use store::patch::Patch;
use store::restore::RestoreStep;
use store::transaction::access::{Access, Accesses, KeyAccess};
use store::{Action, Change, CollectionEdit, Command, Condition, Intent, Key, ObservedState};

/// A command, or a part of one.
pub trait LevelMin {
    /// The lowest feature level at which it may be proposed.
    fn level_min(&self) -> Level;
}

impl<T: LevelMin> LevelMin for [T] {
    fn level_min(&self) -> Level {
        self.iter().map(T::level_min).fold(Level::L0, Level::and)
    }
}

impl LevelMin for Command {
    fn level_min(&self) -> Level {
        match self {
            Self::Execute { action, .. } => action.level_min(),
            Self::OpenSession { .. }
            | Self::CloseSession { .. }
            | Self::FinishTx { .. }
            | Self::ForgetDecision { .. }
            | Self::ForgetCommits { .. }
            | Self::Expire { .. }
            | Self::ExpireLease { .. }
            | Self::Compact { .. } => Level::L0,
            Self::OverridePlacement { .. } => Capability::BalancedPlacement.level(),
            Self::CheckpointKeyAges { .. } | Self::CheckpointLeases { .. } => Capability::LoggedTimes.level(),
            Self::ExpireRestore { .. } => Capability::CollectionAdmin.level(),
            Self::KeepFirstRevision => Capability::FirstRevisionKept.level(),
            Self::RaiseVersions { .. } => Capability::ClockVersions.level(),
            Self::OpenNamedSession { .. } => Capability::NamedSessions.level(),
        }
    }
}

impl LevelMin for Action {
    fn level_min(&self) -> Level {
        match self {
            Self::Change { change, .. } => change.level_min(),
            Self::Edit { edit, .. } if self.edits_ring_collection() => {
                Capability::RingCollection.level().and(edit.level_min())
            }
            Self::Edit { edit, .. } => edit.level_min(),
            Self::Commit { keys, .. } | Self::Lock { keys, .. } => keys.level_min(),
            Self::Decide { .. } | Self::Abort { .. } | Self::Resolve { .. } => Level::L0,
            Self::Prepare { accesses, .. } => accesses.level_min(),
            Self::Conclude(conclusion) => conclusion.accesses.level_min(),
            Self::Fence { .. } => Capability::SharedLocks.level(),
            Self::ConcludeOnce(conclusion) => {
                let of_edit = self.edit().map_or(Level::L0, |(_, edit)| edit.level_min());
                Capability::CommitPoints.level().and(conclusion.accesses.level_min()).and(of_edit)
            }
            Self::FenceOnce(_) => Capability::CommitPoints.level(),
            Self::Restore { step, .. } => step.level_min(),
            Self::RaiseRevision { .. } => Capability::Backups.level(),
            Self::Administer { step, .. } => step.level_min(),
        }
    }
}

impl LevelMin for (Key, ObservedState, Intent) {
    fn level_min(&self) -> Level {
        let (_, seen, intent) = self;
        seen.level_min().and(intent.level_min())
    }
}

impl LevelMin for Accesses {
    fn level_min(&self) -> Level {
        Capability::SharedLocks.level().and(self.keys.level_min())
    }
}

impl LevelMin for KeyAccess {
    fn level_min(&self) -> Level {
        self.seen.level_min().and(match &self.access {
            Access::Read | Access::Reserve | Access::Rewrite(_) => Capability::SharedLocks.level(),
            Access::Write(intent) => intent.level_min(),
            Access::Update(change) => change.level_min(),
        })
    }
}

impl LevelMin for ObservedState {
    fn level_min(&self) -> Level {
        match self {
            Self::Absent(_) | Self::Version(_) | Self::Any => Level::L0,
        }
    }
}

impl LevelMin for Intent {
    fn level_min(&self) -> Level {
        match self {
            Self::Keep | Self::Delete | Self::Put(_) => Level::L0,
            Self::PutFor(..) => Capability::SharedLocks.level(),
            Self::PutKeepingTtl(_) => Capability::TtlChanges.level(),
        }
    }
}

impl LevelMin for Change {
    fn level_min(&self) -> Level {
        match self {
            Self::Put { condition, .. } | Self::PutFor { condition, .. } | Self::Delete { condition } => {
                condition.level_min()
            }
            Self::TestAndSet { .. } | Self::AddOnNumber { .. } | Self::AddDelOnList { .. } => Level::L0,
            Self::AddOnNumberFor { .. } => Capability::ExpiringCounters.level(),
            Self::Increment { .. } => Capability::SafeUpdates.level(),
            Self::SetTtl { condition, .. } => Capability::TtlChanges.level().and(condition.level_min()),
            Self::KeepingTtl(change) => Capability::TtlChanges.level().and(change.to_change().level_min()),
            Self::Patch { patch, condition } => patch.level_min().and(condition.level_min()),
        }
    }
}

impl LevelMin for Condition {
    fn level_min(&self) -> Level {
        match self {
            Self::Always | Self::Absent | Self::Version(_) => Level::L0,
        }
    }
}

impl LevelMin for Patch {
    fn level_min(&self) -> Level {
        match self {
            Self::Merge(_) | Self::Operations(_) => Capability::Patches.level(),
        }
    }
}

impl LevelMin for CollectionEdit {
    fn level_min(&self) -> Level {
        match self {
            Self::Txn(txn) => txn.level_min(),
            Self::LiveTxn(txn) => Capability::LiveKeyLimits.level().and(txn.level_min()),
            Self::JointTxn(txn) => Capability::JointRevisions.level().and(txn.level_min()),
            Self::GrantForKeys { .. } => Capability::LeasesForKeys.level(),
            Self::Grant { .. } | Self::Revoke { .. } | Self::Compact { .. } => Level::L0,
        }
    }
}

impl LevelMin for Txn {
    fn level_min(&self) -> Level {
        self.compares.level_min().and(self.success.level_min()).and(self.failure.level_min())
    }
}

impl LevelMin for Compare {
    fn level_min(&self) -> Level {
        self.span.level_min().and(self.relation.level_min()).and(self.target.level_min())
    }
}

impl LevelMin for Relation {
    fn level_min(&self) -> Level {
        match self {
            Self::Equal | Self::NotEqual | Self::Greater | Self::Less => Level::L0,
        }
    }
}

impl LevelMin for CompareOperand {
    fn level_min(&self) -> Level {
        match self {
            Self::Version(_)
            | Self::CreateRevision(_)
            | Self::ModRevision(_)
            | Self::Lease(_)
            | Self::Value(_) => Level::L0,
            Self::Note(_) => Capability::CompareNotes.level(),
            Self::Text { .. } => Capability::CollectionUpdates.level(),
        }
    }
}

impl LevelMin for Op {
    fn level_min(&self) -> Level {
        match self {
            Self::Range(query) => query.level_min(),
            Self::Put(_) => Level::L0,
            Self::Delete { span, .. } => span.level_min(),
            Self::Txn(txn) => txn.level_min(),
            Self::Update(update) => Capability::CollectionUpdates.level().and(update.change.level_min()),
        }
    }
}

impl LevelMin for RangeQuery {
    fn level_min(&self) -> Level {
        self.span.level_min().and(self.order.by.level_min()).and(self.projection.level_min())
    }
}

impl LevelMin for KeyRange {
    fn level_min(&self) -> Level {
        match self.until {
            RangeEnd::SingleKey | RangeEnd::Before(_) | RangeEnd::Unbounded => Level::L0,
        }
    }
}

impl LevelMin for OrderBy {
    fn level_min(&self) -> Level {
        match self {
            Self::Key | Self::Version | Self::CreateRevision | Self::ModRevision | Self::Value => Level::L0,
        }
    }
}

impl LevelMin for Projection {
    fn level_min(&self) -> Level {
        match self {
            Self::All | Self::Keys | Self::Count => Level::L0,
        }
    }
}

impl LevelMin for RestoreStep {
    fn level_min(&self) -> Level {
        match self {
            Self::Begin { .. } | Self::Finish | Self::Cancel => Capability::Backups.level(),
            Self::Load(entries) => Capability::Backups.level().and(entries.level_min()),
            Self::BeginHigh { .. } => Capability::HighVersions.level(),
        }
    }
}

impl LevelMin for AdminStep {
    fn level_min(&self) -> Level {
        match self {
            Self::SetQuota { .. }
            | Self::Delete
            | Self::BeginRestore { .. }
            | Self::FinishRestore { .. }
            | Self::CancelRestore { .. } => Capability::CollectionAdmin.level(),
            Self::FinishKeepingLocks { .. } => Capability::RestoresKeepLocks.level(),
            Self::Load { entries, .. } => Capability::CollectionAdmin.level().and(entries.level_min()),
        }
    }
}

impl LevelMin for BackupEntry {
    fn level_min(&self) -> Level {
        match self {
            Self::Lease { .. } | Self::Key { .. } | Self::Item { .. } => Capability::Backups.level(),
            Self::Quota { .. } => Capability::CollectionAdmin.level(),
        }
    }
}
