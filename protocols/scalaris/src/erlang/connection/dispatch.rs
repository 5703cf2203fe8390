//! Chooses on which thread a call from an Erlang client is parsed and executed.
//!
//! A *frame* is one message of the client. It starts with an *envelope*, which says where the result goes,
//! and the call follows at an offset. A `Responder` builds the frame with the result.
//!
//! A read or an unconditional write of one key is one request to the core, and is answered from the core's
//! callback. Any other call is a future, which starts on the connection's thread. `offload::charge` moves it
//! to another thread once the bytes that it has charged are many.

use super::Connection;
use super::outbox::PendingCall;
use crate::api::executor::{direct_outcome, direct_request};
use crate::api::operation::{Operation, Outcome};
use crate::erlang::call::{Call, CallLimits, Encoding, KeyCall, Shape};
use crate::erlang::envelope::{Envelope, Responder};
use crate::erlang::execute::{ResultFormat, respond};
use messages::Request;
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use runtime::offload::{self, INLINE_PARSE_BYTES_MAX, LARGE_BYTES};
use runtime::task;
use std::rc::Rc;
use std::sync::Arc;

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
    pub(super) fn dispatch_small(self: &Rc<Self>, pending: PendingCall, frame: &[u8]) {
        let Some((responder, offset)) =
            acknowledge(&pending, Envelope::parse(frame, &self.node).unwrap_or_default())
        else {
            return;
        };
        if let Err(full) = pending.account.hold(Class::Requests, frame.len()) {
            return pending.finish(responder.fail(&ApiError::from(full).into()));
        }
        let limits = CallLimits { inflated_bytes_max: INLINE_PARSE_BYTES_MAX, ..self.server.limits() };
        let call = Call::parse(&pending.account, &frame[offset..], limits);
        // A call that the caller may not make takes the general way below, which reports the refusal.
        if let Ok(Call::Keys(KeyCall::Single { key, operation, encoding, shape })) = &call
            && let Some(request) = direct_request(key, operation)
            && self.server.caller().is_ok_and(|caller| pending.account.assign_to(caller).may_submit(&request))
        {
            let is_read = *operation == Operation::Read;
            let call =
                DirectCall { responder, key: key.clone(), is_read, encoding: *encoding, shape: *shape };
            return self.submit(pending, request, call);
        }
        // Refresh the clock, so that parsing time counts against the iteration's budget.
        self.core.now();
        if !matches!(call, Ok(Call::Keys(_))) {
            // An administrative call may take long. A call that has failed to parse may only have exceeded
            // this thread's limit on decompression.
            return self.parse_elsewhere(pending, responder, frame[offset..].to_vec(), 0);
        }
        let (server, name, bytes) = (Arc::clone(&self.server), Arc::clone(&self.node.name), frame.len());
        self.spawn(pending, |account| async move {
            offload::charge(bytes).await;
            respond(server, account, name, responder, call).await
        });
    }

    /// Starts the call in a large frame, or answers it with the reason why it was not read.
    pub(super) fn dispatch_large(
        &self,
        pending: PendingCall,
        envelope: Envelope,
        frame: Result<Vec<u8>, ApiError>,
    ) {
        let Some((responder, offset)) = acknowledge(&pending, envelope) else { return };
        match frame {
            Ok(frame) => self.parse_elsewhere(pending, responder, frame, offset),
            Err(error) => pending.finish(responder.fail(&error.into())),
        }
    }

    fn submit(self: &Rc<Self>, pending: PendingCall, request: Request, call: DirectCall) {
        let this = Rc::clone(self);
        self.core.submit_timed(&pending.account.clone(), request, move |reply, began, now| {
            this.server.record_latency(now.since(began));
            let outcome = direct_outcome(&call.key, call.is_read, reply);
            let bytes = outcome.as_ref().map_or(0, Outcome::value_bytes);
            // A large value is encoded on another thread, and holds its memory while it waits for that.
            let outcome = match (bytes > INLINE_PARSE_BYTES_MAX)
                .then(|| pending.account.reserve(Class::Responses, bytes))
            {
                None => outcome,
                Some(Err(full)) => Err(full.into()),
                Some(Ok(waiting)) => {
                    return this.spawn(pending, |account| async move {
                        offload::charge(bytes).await;
                        drop(waiting);
                        call.response(&account, outcome)
                    });
                }
            };
            let response = call.response(&pending.account, outcome);
            pending.finish(response);
        });
    }

    /// Parses the call at `offset` off this thread, and executes it.
    fn parse_elsewhere(&self, pending: PendingCall, responder: Responder, frame: Vec<u8>, offset: usize) {
        let (server, name) = (Arc::clone(&self.server), Arc::clone(&self.node.name));
        self.spawn(pending, |account| async move {
            // A short frame may decompress to any size, so enough is charged to move the call in any case.
            offload::charge(LARGE_BYTES).await;
            let call = Call::parse(&account, &frame[offset..], server.limits());
            drop(frame);
            // The frame would otherwise still be resident when the core copies the value for the other
            // replicas.
            account.trim_before_copying();
            respond(server, account, name, responder, call).await
        });
    }

    fn spawn<F: Future<Output = Option<Vec<u8>>> + Send + 'static>(
        &self,
        pending: PendingCall,
        call: impl FnOnce(Account) -> F,
    ) {
        let (account, runtime) = (pending.account.clone(), self.server.runtime.clone());
        let response =
            offload::run_call(account.clone(), runtime, INLINE_PARSE_BYTES_MAX, Box::pin(call(account)));
        task::spawn_local(async move { pending.finish(response.await) });
    }
}

/// Sends the frame that an envelope asks for at once. Returns its call's responder and offset, if it has a
/// call.
fn acknowledge(pending: &PendingCall, envelope: Envelope) -> Option<(Responder, usize)> {
    envelope.acknowledgement.into_iter().for_each(|frame| pending.send(frame));
    envelope.call
}

impl DirectCall {
    fn response(self, account: &Account, outcome: Result<Outcome, ApiError>) -> Option<Vec<u8>> {
        let format = ResultFormat { encoding: self.encoding, non_finite: self.responder.non_finite() };
        match format.single(account, outcome, self.shape) {
            Ok(write) => self.responder.succeed(write),
            Err(error) => self.responder.fail(&error.into()),
        }
    }
}
