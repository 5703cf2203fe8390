//! Chooses where a call runs.
//!
//! A plain read or write is one request to the core, and is answered from the core's callback. Any other call is a future, which
//! starts on the connection's thread and moves away if it is expensive.

use super::Connection;
use super::outbox::PendingCall;
use crate::api::executor::{read_outcome, write_outcome};
use crate::api::operation::{Edit, Operation, Outcome};
use crate::erlang::call::{Call, CallLimits, Encoding, KeyCall, Shape};
use crate::erlang::envelope::{Envelope, Responder};
use crate::erlang::execute::{ResultFormat, respond};
use bytes::Bytes;
use messages::{Reply, Request};
use proto::error::ApiError;
use runtime::memory_budget::Reservation;
use runtime::offload::{self, INLINE_PARSE_BYTES_MAX, LARGE_BYTES};
use runtime::{request_budget, task};
use std::rc::Rc;
use std::sync::Arc;
use store::{Change, Condition, Key};

/// Longer frames and values count towards the memory budget.
const UNCOUNTED_BYTES_MAX: usize = 1 << 10;

/// A read or write that waits for the core.
struct DirectCall {
    responder: Responder,
    key: String,
    is_read: bool,
    encoding: Encoding,
    shape: Shape,
}

impl Connection {
    /// Starts the call in a frame that may be parsed on this thread.
    pub(super) fn dispatch_small(self: &Rc<Self>, frame: &[u8]) {
        let Some((responder, offset)) =
            self.acknowledge(Envelope::parse(frame, &self.node).unwrap_or_default())
        else {
            return;
        };
        let held = (frame.len() > UNCOUNTED_BYTES_MAX).then(|| self.quota.new_reservation());
        if let Some(Err(full)) = held.as_ref().map(|held| held.grow(frame.len())) {
            return self.refuse(responder, full.into());
        }
        let limits = CallLimits { inflated_bytes_max: INLINE_PARSE_BYTES_MAX, ..self.server.limits() };
        let call = Call::parse(&frame[offset..], limits);
        if let Ok(Call::Keys(KeyCall::Single { key, operation, encoding, shape })) = &call
            && let Some(request) = self.direct_request(key, operation)
        {
            let is_read = *operation == Operation::Read;
            return self.submit(
                request,
                DirectCall { responder, key: key.clone(), is_read, encoding: *encoding, shape: *shape },
                held,
            );
        }
        let reservation = held.unwrap_or_else(|| self.quota.new_reservation());
        // Refresh the clock, so that parsing time counts against the iteration's budget.
        self.core.now();
        if call.is_err() {
            // Its values may only be too large to decompress here.
            return self.parse_elsewhere(responder, frame[offset..].to_vec(), 0, reservation);
        }
        let (server, name, bytes) = (Arc::clone(&self.server), Arc::clone(&self.node.name), frame.len());
        self.spawn(self.outbox.begin_call(), reservation, async move {
            offload::charge(bytes).await;
            respond(server, name, responder, call).await
        });
    }

    /// Starts the call in a large frame, or answers it with the reason why it was not read.
    pub(super) fn dispatch_large(
        self: &Rc<Self>,
        envelope: Envelope,
        frame: Result<Vec<u8>, ApiError>,
        reservation: Reservation,
    ) {
        let Some((responder, offset)) = self.acknowledge(envelope) else { return };
        match frame {
            Ok(frame) => self.parse_elsewhere(responder, frame, offset, reservation),
            Err(error) => self.refuse(responder, error),
        }
    }

    fn refuse(&self, responder: Responder, error: ApiError) {
        self.outbox.begin_call().finish(responder.fail(&error.into()).map(Bytes::from));
    }

    fn acknowledge(&self, envelope: Envelope) -> Option<(Responder, usize)> {
        if let Some(frame) = envelope.acknowledgement {
            self.outbox.send(frame.into());
        }
        envelope.call
    }

    /// The core's request for a plain read or write that the caller may make.
    fn direct_request(&self, key: &str, operation: &Operation) -> Option<Request> {
        let key = Key::new(key.as_bytes());
        let request = match operation {
            Operation::Read => Request::Get { key },
            Operation::Edit(Edit::Write(value)) => Request::Change {
                key,
                change: Change::Put { value: value.clone(), condition: Condition::Always },
            },
            Operation::ReadPart(_) | Operation::Edit(_) => return None,
        };
        self.server.caller().ok()?.authorize_request(&request).ok().map(|()| request)
    }

    fn submit(self: &Rc<Self>, request: Request, call: DirectCall, held: Option<Reservation>) {
        let (this, pending) = (Rc::clone(self), self.outbox.begin_call());
        self.core.submit_timed(request, move |reply, began, now| {
            drop(held);
            this.server.record_latency(now.since(began));
            let outcome = call.outcome(reply);
            let bytes = outcome.as_ref().map_or(0, Outcome::value_bytes);
            if bytes <= UNCOUNTED_BYTES_MAX {
                return pending.finish(call.response(outcome).map(Bytes::from));
            }
            this.spawn(pending, this.quota.new_reservation(), async move {
                offload::charge(bytes).await;
                call.response(outcome)
            });
        });
    }

    /// Parses the call at `offset` off this thread, and executes it.
    fn parse_elsewhere(&self, responder: Responder, frame: Vec<u8>, offset: usize, reservation: Reservation) {
        let (server, name) = (Arc::clone(&self.server), Arc::clone(&self.node.name));
        self.spawn(self.outbox.begin_call(), reservation, async move {
            // A short frame may decompress to any size.
            offload::charge(frame.len().max(LARGE_BYTES + 1)).await;
            let call = Call::parse(&frame[offset..], server.limits());
            drop(frame);
            respond(server, name, responder, call).await
        });
    }

    /// Runs `call` under the memory budget. Its reservation lasts until the response is sent.
    fn spawn(
        &self,
        pending: PendingCall,
        reservation: Reservation,
        call: impl Future<Output = Option<Vec<u8>>> + Send + 'static,
    ) {
        let (runtime, call) =
            (self.server.runtime.clone(), Box::pin(request_budget::scope(reservation.clone(), false, call)));
        task::spawn_local(async move {
            let response = offload::run_inline_first(&runtime, call).await;
            pending.finish(response.map(|frame| reservation.attach_to(frame.into())));
        });
    }
}

impl DirectCall {
    fn outcome(&self, reply: Reply) -> Result<Outcome, ApiError> {
        if self.is_read { read_outcome(&self.key, reply) } else { write_outcome(&self.key, reply) }
    }

    fn response(self, outcome: Result<Outcome, ApiError>) -> Option<Vec<u8>> {
        let format = ResultFormat { encoding: self.encoding, non_finite: self.responder.non_finite() };
        match format.single(outcome, self.shape) {
            Ok(write) => self.responder.succeed(write),
            Err(error) => self.responder.fail(&error.into()),
        }
    }
}
