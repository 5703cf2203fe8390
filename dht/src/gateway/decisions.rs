//! Allocates the ids of the transactions that this node coordinates, and lets partitions forget their
//! outcomes afterwards.
//!
//! In a two-phase commit, one partition records the decision. The other partitions in which the transaction
//! has key locks may have to ask for that record, so it must stay until all those locks are gone.
//!
//! Decisions reuse the mechanism that deduplicates writes. A partition keeps each result until a later write
//! of the client session acknowledges its number. A transaction's id is such a number, in a session that is
//! used only for decisions. For example:
//!
//! 1. `allocate_tx_id` reserves number 7, and the decision is logged under it.
//! 2. When the transaction has no lock left, `release_decision` marks 7 as complete at this node.
//! 3. The session's next entry acknowledges 7, and the partition drops the decision. If the session stays
//!    idle, `acknowledge_decisions` sends an empty commit for that purpose.
//!
//! Numbers are acknowledged in order, so a transaction that cannot release a lock blocks the later decisions
//! of its session. If too many are blocked, new transactions move to another session.

use super::{Gateway, GatewayOp, OperationResult, SessionKey, Waiter};
use crate::context::Context;
use core::time::Duration;
use paxos::Index;
use ring::{PartitionId, Time};
use std::collections::BTreeMap;
use store::{Action, SessionSeq, TxId};

/// A session is idle after this time without a transaction. Idle ones are looked for at the same interval.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// Stands for the operation of a sequence number that is only reserved. No operation has this id.
const NO_OPERATION: u64 = 0;

/// The sessions whose latest released id is not acknowledged yet.
#[derive(Debug, Default)]
pub(super) struct UnackedDecisions {
    /// When each session last released an id, by partition and session ID.
    released_at: BTreeMap<(PartitionId, Index), Time>,
    /// When `acknowledge_decisions` next looks for idle sessions.
    pub(super) due: Option<Time>,
}

impl Gateway {
    /// Reserves the sequence number of a transaction's decision, if the session is open.
    pub(crate) fn allocate_tx_id(&mut self, partition: PartitionId) -> Option<TxId> {
        let SessionSeq { session, seq, .. } =
            self.sessions.get(SessionKey::decisions(partition)).next_seq(NO_OPERATION)?;
        Some(TxId { partition, session, seq })
    }

    /// Lets the session drop the decision of a transaction. Any lock that is left then counts as aborted.
    pub(crate) fn release_decision(&mut self, ctx: &Context, tx: &TxId) {
        self.sessions.find(SessionKey::decisions(tx.partition), tx.session).complete(tx.session, tx.seq);
        self.sessions.replace_if_blocked(SessionKey::decisions(tx.partition));
        self.decisions.released_at.insert((tx.partition, tx.session), ctx.now);
        self.decisions.due.get_or_insert(ctx.now + IDLE_AFTER);
    }

    /// Sends an empty commit in each idle session, which acknowledges its released ids.
    pub(super) fn acknowledge_decisions(&mut self, ctx: &mut Context) {
        if self.decisions.due.is_none_or(|at| at > ctx.now) {
            return;
        }
        let idle = self.decisions.released_at.iter().filter(|(_, at)| ctx.now.since(**at) >= IDLE_AFTER);
        let idle: Vec<(PartitionId, Index)> = idle.map(|(session, _)| *session).collect();
        for (partition, session_id) in idle {
            let Some(seq) =
                self.sessions.find(SessionKey::decisions(partition), session_id).next_seq(NO_OPERATION)
            else {
                // The session is closed, or may have been. It stays in `released_at`, so the next round tries
                // again.
                self.open_session(ctx, SessionKey::decisions(partition));
                continue;
            };
            self.decisions.released_at.remove(&(partition, session_id));
            let tx = TxId { partition, session: seq.session, seq: seq.seq };
            let empty = Action::Commit { keys: Vec::new(), op: None };
            self.begin(ctx, Waiter::DecisionAck(tx), partition, GatewayOp::ExecuteWithSeq(seq, empty));
        }
        self.decisions.due = (!self.decisions.released_at.is_empty()).then(|| ctx.now + IDLE_AFTER);
    }

    /// Handles the end of such an empty commit, which had the id `ack`.
    pub(crate) fn on_decisions_acknowledged(&mut self, ctx: &Context, ack: &TxId, result: &OperationResult) {
        if matches!(result, OperationResult::Answered(_)) {
            self.sessions
                .find(SessionKey::decisions(ack.partition), ack.session)
                .complete(ack.session, ack.seq);
        } else {
            // The acknowledgement may be lost. Releasing the empty commit's own id schedules another empty
            // commit.
            self.release_decision(ctx, ack);
        }
    }
}
