//! The decision of a commit with a point.
//!
//! Such a commit needs none of the timers and second reads of `resolving`, because the decision partition judges every
//! sending by its point. The coordinator only has to send each outcome through that partition.
//!
//! Invariants:
//! 1. The point alone names the decision partition, so it is the same for all sendings.
//! 2. A reply other than a failure has been decided there, by the conclusion or by a fence. The exception is a commit
//!    without any key, which only ends a reservation.
//!
//! Source: `docs/design/commits.md`.

use super::{Coordinator, CoordinatorOutput};
use crate::txn::inquiry::{Inquiry, Question};
use messages::api::{Denial, Failure, Reply, TxOutcome, TxResponse};
use store::transaction::once::{CollectionPart, Concluded, OnceTicket};

impl Coordinator {
    /// The bytes that the conclusion carries besides the plain keys.
    pub(super) fn collection_bytes(&self) -> usize {
        self.call.request.collection().map_or(0, CollectionPart::size_bytes)
    }

    pub(super) fn on_concluded_with_collection(&mut self, concluded: Concluded) -> Result<(), Failure> {
        match concluded.collection {
            Ok(edited) => {
                self.edited = Some(edited);
                self.on_concluded(&concluded.evaluated)
            }
            Err(denial) => {
                (self.is_fenced, self.next_position) = (true, Some(concluded.evaluated.point));
                self.end(TxOutcome::Denied(Denial::Collection(denial)));
                Ok(())
            }
        }
    }

    /// Replies with a denial once the decision partition has made it final for all sendings.
    pub(super) fn deny_once(&mut self, ticket: OnceTicket, denial: Reply) {
        let reply = if let Reply::Failed(failure) = denial {
            TxResponse::ended(TxOutcome::Denied(Denial::Failure(failure))).into()
        } else {
            denial
        };
        if self.is_fenced {
            return self.outputs.push_back(CoordinatorOutput::Reply(reply));
        }
        let (question, deciders) = (Question::FenceOnce(ticket), [self.decider].into());
        let inquiry = Inquiry { question, deciders, reply, results: Vec::new() };
        self.outputs.push_back(CoordinatorOutput::Inquire(Box::new(inquiry)));
    }
}
