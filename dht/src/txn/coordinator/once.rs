//! The steps of a transaction's coordinator that are specific to a commit which is applied at most once,
//! however often it is sent.
//!
//! All sendings of a commit have the same id and the same point, which names the decision partition. That
//! partition records the id with its outcome. It forgets old ids, but can tell from the point whether it may
//! have forgotten this one.
//!
//! For example, one sending finds a conflict while another is still on its way. The coordinator logs a fence
//! before it reports the conflict, so the other sending cannot commit afterwards. If that one has committed
//! first, the client gets that outcome instead. Commits without a point need timers and second reads for this
//! (`resolving`).
//!
//! Besides plain keys, such a commit may edit one collection. The conclusion carries that edit.
//!
//! Invariants:
//! 1. The point alone names the decision partition, so it is the same for all sendings.
//! 2. A reply other than a failure has been decided there, by the conclusion or by a fence. The exception is
//!    a commit without any key, which only gives up the keys that its client has reserved
//!    (`txn::reservations`).
//!
//! Source: `docs/design/commits.md`.

use super::{Coordinator, CoordinatorOutput};
use crate::txn::inquiry::{Inquiry, Question};
use messages::api::{Denial, Failure, Reply, TxOutcome, TxResponse};
use store::transaction::once::{CollectionPart, Concluded, OnceTicket};

impl Coordinator {
    /// The bytes that the conclusion carries besides the plain keys.
    pub(super) fn collection_bytes(&self) -> usize {
        self.call.request.collection().map_or(0, CollectionPart::wire_bytes)
    }

    /// Handles the result of a conclusion that also had a part in a collection.
    pub(super) fn on_concluded_with_collection(&mut self, concluded: Concluded) -> Result<(), Failure> {
        match concluded.collection {
            Ok(edited) => {
                self.edited = Some(edited);
                self.on_concluded(&concluded.evaluated)
            }
            Err(denial) => {
                // The conclusion has recorded this denial itself, so no fence is needed. The client can use
                // the entry's position as the point of its next commit.
                self.is_fenced = true;
                self.next_position = Some(concluded.evaluated.point);
                self.end(TxOutcome::Denied(Denial::Collection(denial)));
                Ok(())
            }
        }
    }

    /// Replies with a denial once the decision partition has made it final for all sendings. `ticket`
    /// identifies the commit there.
    pub(super) fn deny_once(&mut self, ticket: OnceTicket, denial: Reply) {
        // A failure speaks only for one sending, and the client would repeat the request. This denial is
        // final, so it is reported as an outcome.
        let reply = if let Reply::Failed(failure) = denial {
            TxResponse::ended(TxOutcome::Denied(Denial::Failure(failure))).into()
        } else {
            denial
        };
        if self.is_fenced {
            return self.outputs.push_back(CoordinatorOutput::Reply(reply));
        }
        // The inquiry logs the fence before it replies. If an earlier sending has committed, it reports that
        // instead.
        let inquiry = Inquiry {
            question: Question::FenceOnce(ticket),
            deciders: [self.decider].into(),
            reply,
            results: Vec::new(),
        };
        self.outputs.push_back(CoordinatorOutput::Inquire(Box::new(inquiry)));
    }
}
