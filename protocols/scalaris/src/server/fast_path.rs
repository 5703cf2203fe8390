//! The response to a call on the fast path.
//!
//! Invariant: it is byte-for-byte identical to that of [`Server::answer_calls`].

use super::Server;
use crate::api::executor::{read_outcome, write_outcome};
use crate::api::latencies::unix_seconds;
use crate::envelope::{self, Error};
use crate::error::unrepresentable_error;
use crate::outcome::outcome_json;
use crate::server::endpoint::CompletedCall;

impl Server {
    /// Returns the JSON response for the core's `reply`, and records `took` as the latency.
    pub(crate) fn render(&self, CompletedCall { call, reply, took }: CompletedCall) -> String {
        let key = String::from_utf8_lossy(call.key.as_bytes());
        let outcome = if call.is_read { read_outcome(&key, reply) } else { write_outcome(&key, reply) };
        let result = outcome
            .map_err(Error::from)
            .inspect(|_| self.latencies.record(unix_seconds(), took))
            .and_then(|o| outcome_json(&o).map_err(unrepresentable_error));
        envelope::body_of(Some(envelope::answer(call.id, result)))
    }
}
