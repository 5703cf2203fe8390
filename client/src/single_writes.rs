//! Writes that go in a request of their own instead of a stream of calls, so that a proxy may repeat them.
//! Each has a ticket, by which the ring runs at most one of its sendings. A commit needs none, because it has
//! its own ID.
//!
//! Invariants:
//! 1. A ticket is replaced only after a response says that its sending has used the ticket. Such a response
//!    holds for all sendings.
//! 2. Any other refusal because of a node's state, its load or the login speaks for only one sending, so it
//!    leaves the outcome unknown.
//!
//! Source: `docs/design/commits.md`.

use crate::Client;
use crate::attempts::Effect;
use crate::channel::Channel;
use crate::error::{Error, Outcome, is_from_node};
use crate::pool::Node;
use crate::transaction::Decider;
use crate::unary::{Write, Written};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use proto::error::ApiError;
use proto::{TICKET_HEADER, TICKET_USED_HEADER};
use std::sync::Arc;
use tokio::time::Instant;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

/// What the sendings of a write have in common.
struct Sendings {
    /// The random part of the ticket.
    id: [u8; 16],
    /// Whether the write may be applied although it was refused, because the refusal may have answered a
    /// proxy's repetition of an earlier sending.
    may_be_applied: bool,
}

impl Sendings {
    fn new() -> Sendings {
        Sendings { id: rand::random(), may_be_applied: false }
    }

    /// Notes a failed sending. A used ticket is replaced (invariant 1), and a node's refusal that another
    /// sending need not have met leaves the outcome unknown (invariant 2).
    fn record(&mut self, failure: &Status, has_ticket: bool) {
        if failure.metadata().contains_key(TICKET_USED_HEADER) {
            *self = Sendings::new();
        } else if failure.code() == Code::Unauthenticated {
            // With a ticket, the login was valid when the point was read. So it may still have been valid for
            // an earlier sending.
            self.may_be_applied |= has_ticket && is_from_node(failure);
        } else if matches!(failure.code(), Code::Unavailable | Code::ResourceExhausted) {
            self.may_be_applied |= ApiError::from_status(failure)
                .is_some_and(|error| !is_too_large(error.diagnostic().code.code));
        }
    }
}

impl Client {
    /// Makes a write without a stream, and repeats it while it is refused. Its deadline counts from `begin`.
    pub(crate) fn write_singly<'a>(
        &'a self,
        write: Write<'a>,
        begin: Instant,
    ) -> BoxFuture<'a, Result<(Bytes, Arc<Node>), Error>> {
        Box::pin(async move {
            let Write { path, request, target, attempt_max, .. } = write;
            let (point, sendings) = (&self.ticket_point(write, begin).await?, &Mutex::new(Sendings::new()));
            let call = |channel: Channel| async move {
                let mut metadata = MetadataMap::new();
                if let Some(point) = point {
                    let ticket = [&sendings.lock().id[..], &point[..]].concat();
                    metadata.insert_bin(TICKET_HEADER, MetadataValue::from_bytes(&ticket));
                }
                let result = channel.call_singly(path, request, metadata).await;
                if let Err(failure) = &result
                    && self.0.config.expects_proxies
                {
                    sendings.lock().record(failure, point.is_some());
                }
                result
            };
            let result = self.run_since(begin, attempt_max, target, Effect::Write, call).await;
            result.map_err(|error| {
                // A restored ring would refuse the other cached points too. After a login has ended, the next
                // write has to read a point, and so fails before it is sent, as "not applied".
                if error.has_code(errors::COMMIT_UNKNOWN) || error.is_unauthenticated() {
                    self.0.points.clear();
                }
                let is_doubtful = error.outcome() == Outcome::NotDone && sendings.lock().may_be_applied;
                if is_doubtful { error.of_one_sending() } else { error }
            })
        })
    }

    /// The point for the ticket of a write, if it gets one.
    async fn ticket_point(&self, write: Write<'_>, begin: Instant) -> Result<Option<Bytes>, Error> {
        if !self.0.config.expects_proxies {
            return Ok(None);
        }
        // The decider is the key or collection whose partition records the ticket. A commit has none.
        let decider = match write.decider {
            Some(Written::Key(name)) => Decider { client: self, name, is_collection: false },
            Some(Written::Collection(name)) => Decider { client: self, name, is_collection: true },
            None => return Ok(None),
        };
        match decider.point(write.request.wire_bytes(), begin).await {
            Ok(point) => Ok(Some(point)),
            // The write goes without a ticket if the key or the caller is refused, because its own error
            // explains that best, or if a proxy allows only some methods. Only a refusal for lack of
            // resources fails the write here, unless it is about the request's size.
            Err(Error::Rejected(detail))
                if detail.status != Code::ResourceExhausted || is_too_large(&detail.code) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether an error is about the size of the request, so that every sending meets it.
fn is_too_large(code: &str) -> bool {
    [errors::KEY_TOO_LONG, errors::VALUE_TOO_LONG, errors::TOO_MANY_OPERATIONS]
        .iter()
        .any(|entry| entry.code == code)
}
