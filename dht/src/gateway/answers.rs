//! Remembers which partitions have just shown that they have a quorum, by answering an operation of this
//! node.
//!
//! A transaction locks its keys, and then logs its decision to commit in one partition. If that partition has
//! no quorum, the locks stay for the whole outage, so the transaction first tests the partition with a read.
//! A recent answer only saves that read. No result depends on it.

use super::{Gateway, OperationResult};
use crate::context::Context;
use messages::message::AttemptResult;
use ring::{PartitionId, Time};
use store::CommandResult;

/// An answer counts for `ping_interval` divided by this. The time is short, because a transaction that begins
/// within it after the loss of a quorum keeps its locks for the whole outage.
const RECENT_DIVISOR: u32 = 5;

/// Until when the last answer of each partition counts, by the partition's index.
#[derive(Debug, Default)]
pub(super) struct RecentAnswers(Vec<Time>);

impl RecentAnswers {
    /// Notes the result of an operation that has ended.
    #[inline]
    pub(super) fn on_end(&mut self, ctx: &Context, partition: PartitionId, result: &OperationResult) {
        if !proves_quorum(result) {
            return;
        }
        if partition.index() >= self.0.len() {
            self.0.resize(partition.index() + 1, Time(0));
        }
        self.0[partition.index()] = ctx.now + ctx.config.ping_interval / RECENT_DIVISOR;
    }
}

/// Whether a result shows that its partition had a quorum just now. Conflicts do not, because a leader
/// reports some without asking its followers. Queries do not, because one may be a long poll, whose leader
/// checked its quorum only when it began.
fn proves_quorum(result: &OperationResult) -> bool {
    let OperationResult::Answered(answer) = result else { return false };
    if let AttemptResult::Applied(applied) = answer {
        return !matches!(applied, CommandResult::Conflict(_));
    }
    matches!(
        answer,
        AttemptResult::Read { .. }
            | AttemptResult::TxRead { .. }
            | AttemptResult::Point(_)
            | AttemptResult::TxStatus(_)
    )
}

impl Gateway {
    /// Whether a quorum of the partition has answered an operation a moment ago.
    pub(crate) fn has_just_answered(&self, ctx: &Context, partition: PartitionId) -> bool {
        self.answers.0.get(partition.index()).is_some_and(|until| ctx.now < *until)
    }
}
