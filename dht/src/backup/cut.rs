//! Takes the cut with which a backup begins.
//!
//! The node that coordinates the backup tries in rounds of two phases. The parent module sends the operations
//! of each phase:
//!
//! 1. `pin`: by a linearizable read, each leader makes a pin. It also begins a short hold.
//! 2. `on_pinned`: when all have answered, a second read asks each leader to confirm that it is still at the
//!    pinned log index.
//! 3. `on_confirmed`: if all are, no partition has changed between the phases, and the pins can be streamed
//!    to the client. Otherwise the next round begins, usually with a longer hold.
//!
//! A cut may fall into the middle of a two-phase commit. Such a transaction has its new values in locks on
//! its keys, and they count only if its *commit decision* is recorded, which may be in another partition. A
//! *partial* backup leaves out the partitions that have no quorum.
//!
//! Invariant: a commit decision stays until all of its locks are released, so the cut has the decision of
//! every committed transaction that still has a lock in it. A partial cut lacks the decisions of the
//! partitions that it leaves out.

use super::stream::{Pinned, Streams};
use super::{Holders, Next, Operations, Phase, Results, backup_answer, on_all_leaders};
use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp};
use messages::api::Failure;
use messages::api::backup::BackupError;
use messages::backup::{BackupOp, BackupOpResult};
use messages::partition_set::PartitionSet;
use rand_core::Rng;
use ring::{NodeRef, PartitionId};
use std::collections::BTreeMap;
use store::Key;
use store::backup::{PinId, PinSummary};

/// How long each round may hold back writes. The second read ends the hold, so the longer ones matter only
/// where nodes are slow or far apart.
const HOLDS_MS: [u32; 8] = [80, 80, 160, 320, 640, 1280, 2560, 2560];

#[derive(Debug)]
pub(super) struct Cut {
    pub(super) id: PinId,
    /// The only collection to back up, if it is not the whole ring.
    collection: Option<Key>,
    /// In a partial backup, the partitions that are left out.
    missing: Option<PartitionSet>,
    /// Each partition's pin, with the node that keeps it.
    pub(super) pins: BTreeMap<PartitionId, (NodeRef, PinSummary)>,
    /// The nodes that have made a pin in any round, and so have to release it.
    pub(super) holders: Holders,
}

impl Cut {
    pub(super) fn new(ctx: &mut Context, collection: Option<Key>) -> Cut {
        let id = PinId { backup: ctx.rng.next_u64(), round: 0 };
        Cut { id, collection, missing: None, pins: BTreeMap::new(), holders: Holders::default() }
    }

    /// The cut of a partial backup, which does not even try the `skipped` partitions.
    pub(super) fn partial(ctx: &mut Context, skipped: PartitionSet) -> Cut {
        Cut { missing: Some(skipped), ..Cut::new(ctx, None) }
    }

    /// Leaves a partition out of a partial backup if the error says that it has no quorum. Returns the error
    /// if it is fatal instead, and `None` if the backup can go on.
    fn leave_out(&mut self, partition: PartitionId, error: BackupError) -> Option<BackupError> {
        let (Some(missing), BackupError::Failed(Failure::Unavailable { .. })) = (&mut self.missing, &error)
        else {
            return Some(error);
        };
        missing.insert(partition);
        self.pins.remove(&partition);
        None
    }

    /// One copy of `op` for the leader of each partition that this backup covers.
    fn for_each_leader(&self, ctx: &Context, op: BackupOp) -> Operations {
        match &self.collection {
            // `None` sends the operation to the leader, and not to a given node.
            Some(name) => vec![(ctx.partition(name), GatewayOp::Backup(None, Box::new(op)))],
            None => {
                let mut operations = on_all_leaders(ctx, &op);
                operations
                    .retain(|(id, _)| self.missing.as_ref().is_none_or(|missing| !missing.contains(*id)));
                operations
            }
        }
    }

    /// The limit on this round's hold, or `None` if all rounds are used up.
    fn hold_ms(&self) -> Option<u32> {
        HOLDS_MS.get(usize::try_from(self.id.round).ok()?).copied()
    }

    /// Begins the first phase of a round.
    pub(super) fn pin(self, ctx: &Context) -> Next {
        let op = BackupOp::Pin { id: self.id, hold_ms: self.hold_ms().unwrap_or(0) };
        let operations = self.for_each_leader(ctx, op);
        Next::Run(Phase::Pin(self), operations)
    }

    /// Records the pins, and begins the second phase unless a partition has failed.
    pub(super) fn on_pinned(mut self, ctx: &mut Context, gateway: &mut Gateway, results: Results) -> Next {
        let mut error = None;
        for (partition, result) in results {
            match backup_answer(result) {
                Ok(BackupOpResult::Pinned(node, summary)) => {
                    self.holders.0.insert(node, partition);
                    self.pins.insert(partition, (node, summary));
                }
                Ok(BackupOpResult::Restoring) => error = Some(BackupError::Restoring),
                other => {
                    // Any other answer means that the pin is gone, so that the backup has to start again.
                    let cause = other.err().unwrap_or(BackupError::Lost);
                    let fatal = self.leave_out(partition, cause);
                    error = error.or(fatal);
                }
            }
        }
        if let Some(error) = error {
            return self.fail(ctx, gateway, error);
        }
        if self.pins.is_empty() {
            // Every partition was left out.
            let failure = Failure::Unavailable { waited: ctx.config.operation_deadline };
            return self.fail(ctx, gateway, BackupError::Failed(failure));
        }
        let operations = self.for_each_leader(ctx, BackupOp::Confirm(self.id));
        Next::Run(Phase::Confirm(self), operations)
    }

    /// Opens the backup's stream if no partition has changed. Otherwise it begins the next round, if one is
    /// left.
    pub(super) fn on_confirmed(
        mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        streams: &mut Streams,
        results: Results,
    ) -> Next {
        let mut is_unchanged = true;
        for (partition, result) in results {
            let expected = self.pins.get(&partition).map(|(_, pin)| BackupOpResult::Confirmed(pin.index));
            match backup_answer(result) {
                Ok(answer) => is_unchanged &= Some(answer) == expected,
                Err(error) => match self.leave_out(partition, error) {
                    Some(error) => return self.fail(ctx, gateway, error),
                    // The partition has just been left out, so the round is repeated without it.
                    None => is_unchanged = false,
                },
            }
        }
        if is_unchanged {
            let Cut { id, collection, missing, pins, holders } = self;
            let pinned = Pinned { pins, missing: missing.unwrap_or_default() };
            return Next::Reply(Ok(streams.open(ctx, id, collection, pinned, holders)));
        }
        self.id.round += 1;
        if self.hold_ms().is_some() {
            self.pin(ctx)
        } else {
            self.fail(ctx, gateway, BackupError::NoConsistentCut)
        }
    }

    /// Ends the backup with an error, and tells the nodes to release its pins.
    fn fail(self, ctx: &mut Context, gateway: &mut Gateway, error: BackupError) -> Next {
        self.holders.notify(ctx, gateway, &BackupOp::Release(self.id.backup));
        Next::Reply(Err(error))
    }
}
