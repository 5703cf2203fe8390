//! Checks that no leader proposes a command before its ring has reached the command's feature level, and that
//! none proposes a step of the first commit protocol, which only stored logs may hold.
//!
//! A ring's level is the highest that any of its nodes has had, because a gateway may learn it before the
//! leader does.

use crate::invariants::{Violation, violated};
use dht::partition::Partition;
use messages::compat::Level;
use paxos::{Ballot, EntryPayload, Index};
use ring::{PartitionId, RingId};
use std::collections::BTreeMap;
use store::{Action, Command};

/// Whether a command is one that replicas only apply. A commit without keys and id is not: gateways use it to
/// acknowledge results.
fn is_retired(command: &Command) -> bool {
    let Command::Execute { action, .. } = command else { return false };
    if let Action::Commit { keys, op } = action {
        return !keys.is_empty() || op.is_some();
    }
    matches!(action, Action::Lock { .. } | Action::Decide { .. })
}

/// The level of each ring, and how far its logs have been checked.
#[derive(Debug, Default)]
pub struct LevelChecker {
    levels: BTreeMap<RingId, Level>,
    checked: BTreeMap<(RingId, PartitionId, Ballot), Index>,
}

impl LevelChecker {
    /// Checks the new proposals of a node that knows of this level.
    pub fn check<'a>(
        &mut self,
        ring: RingId,
        known: Level,
        partitions: impl Iterator<Item = &'a Partition>,
    ) -> Result<(), Violation> {
        let level = self.levels.entry(ring).or_default();
        if known.includes(*level) {
            *level = known;
        }
        for p in partitions.filter(|p| p.log.is_leader()) {
            // An election may recover such an entry. New proposals follow it, once the leader serves.
            for (index, entry) in p.log.undecided() {
                if let EntryPayload::Apply(command) = &entry.command
                    && is_retired(command)
                    && p.log.is_serving()
                {
                    return violated(
                        "feature level",
                        format!("entry {index} of {} is a retired command: {command:?}", p.id),
                    );
                }
            }
            if *level == Level::NEWEST {
                continue;
            }
            if self.checked.insert((ring, p.id, p.log.promised()), p.log.last()) == Some(p.log.last()) {
                continue;
            }
            for (index, entry) in p.log.retained() {
                if let EntryPayload::Apply(command) = &entry.command
                    && !level.allows(command)
                {
                    return violated(
                        "feature level",
                        format!("entry {index} of {} is too new for level {level}: {command:?}", p.id),
                    );
                }
            }
        }
        Ok(())
    }
}
