//! The feature level of each logged command.
//!
//! Only the variants that this release adds are named, and those that can contain one. The module
//! `message::protocol::tests` fails for a new variant until it is listed there.
//!
//! A command needs the highest level among its contents, which `Level::and` computes. Some arms can only
//! yield `Level::OLDEST` today, because this release adds nothing that they can contain.

#![allow(clippy::wildcard_enum_match_arm, reason = "the other variants are those of the previous release")]

use super::{Capability, Level};
use store::admin::AdminStep;
use store::backup::BackupEntry;
use store::collection::{Op, Txn};
use store::key::LISTING_FLAG;
use store::restore::RestoreStep;
use store::transaction::access::{Access, KeyAccess};
use store::transaction::places::Participants;
use store::{Action, Change, CollectionEdit, Command};

/// A command, or a part of one.
pub trait LevelMin {
    /// The lowest feature level at which it may be proposed.
    fn level_min(&self) -> Level;
}

impl<T: LevelMin> LevelMin for [T] {
    fn level_min(&self) -> Level {
        self.iter().map(T::level_min).fold(Level::OLDEST, Level::and)
    }
}

impl LevelMin for Command {
    fn level_min(&self) -> Level {
        match self {
            Self::Execute { action, .. } => action.level_min(),
            Self::Joint(_) => Capability::JointEntries.level(),
            Self::Abort { .. } => Capability::ListingTransactions.level(),
            Self::FinishPlaced { .. } => Capability::WholeTransactions.level(),
            _ => Level::OLDEST,
        }
    }
}

impl LevelMin for Action {
    fn level_min(&self) -> Level {
        match self {
            Self::Change { change, .. } => change.level_min(),
            Self::Edit { edit, .. } => edit.level_min(),
            Self::Prepare { accesses, .. } => accesses.keys.level_min(),
            Self::Conclude(conclusion) => {
                conclusion.accesses.keys.level_min().and(conclusion.participants.level_min())
            }
            Self::ConcludeOnce(conclusion) => {
                let of_edit = self.edit().map_or(Level::OLDEST, |(_, edit)| edit.level_min());
                conclusion.accesses.keys.level_min().and(conclusion.participants.level_min()).and(of_edit)
            }
            Self::ConcludeJointly(_) => Capability::JointEntries.level(),
            Self::Administer { step, .. } => step.level_min(),
            Self::Restore { step: RestoreStep::Load(entries), .. } => entries.level_min(),
            Self::Restore { step: RestoreStep::Demote | RestoreStep::Reopen, .. } => {
                Capability::Demotion.level()
            }
            _ => Level::OLDEST,
        }
    }
}

impl LevelMin for Participants {
    fn level_min(&self) -> Level {
        if self.places().is_some() { Capability::WholeTransactions.level() } else { Level::OLDEST }
    }
}

impl LevelMin for AdminStep {
    fn level_min(&self) -> Level {
        match self {
            Self::Load { entries, .. } => entries.level_min(),
            _ => Level::OLDEST,
        }
    }
}

impl LevelMin for BackupEntry {
    fn level_min(&self) -> Level {
        Level::OLDEST
    }
}

impl LevelMin for KeyAccess {
    fn level_min(&self) -> Level {
        match &self.access {
            Access::Update(change) => change.level_min(),
            // A lock on this pseudo-key marks a transaction that has listed plain keys.
            _ if self.key.as_bytes() == LISTING_FLAG => Capability::ListingTransactions.level(),
            _ => Level::OLDEST,
        }
    }
}

impl LevelMin for Change {
    fn level_min(&self) -> Level {
        match self {
            Self::KeepingTtl(change) => change.to_change().level_min(),
            _ => Level::OLDEST,
        }
    }
}

impl LevelMin for CollectionEdit {
    fn level_min(&self) -> Level {
        match self {
            Self::Txn(txn) | Self::LiveTxn(txn) | Self::JointTxn(txn) => txn.level_min(),
            Self::GrantingTxn(granting) => granting.txn.level_min(),
            _ => Level::OLDEST,
        }
    }
}

impl LevelMin for Txn {
    fn level_min(&self) -> Level {
        self.success.level_min().and(self.failure.level_min())
    }
}

impl LevelMin for Op {
    fn level_min(&self) -> Level {
        match self {
            Self::Txn(txn) => txn.level_min(),
            Self::Update(update) => update.change.level_min(),
            _ => Level::OLDEST,
        }
    }
}
