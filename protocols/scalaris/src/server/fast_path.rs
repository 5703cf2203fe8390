//! The response to a [`FastPathCall`].
//!
//! Invariant: it is byte-for-byte identical to that of [`Server::answer_calls`].

use super::Server;
use crate::api::executor::{read_outcome, write_outcome};
use crate::envelope::{self, Error, RpcResponses};
use crate::error::unrepresentable_error;
use crate::fast_path::FastPathCall;
use crate::node::Node;
use crate::outcome::outcome_json;
use core::time::Duration;
use messages::Reply;

impl<N: Node> Server<N> {
    /// Returns the JSON response for the core's `reply`, and records `took` as the latency.
    pub(crate) fn answer_fast_path(&self, call: FastPathCall, reply: Reply, took: Duration) -> String {
        let key = String::from_utf8_lossy(call.key.as_bytes());
        let outcome = if call.is_read { read_outcome(&key, reply) } else { write_outcome(&key, reply) };
        let result = outcome
            .map_err(Error::from)
            .inspect(|_| self.latencies.record(self.node.seconds(), took))
            .and_then(|o| outcome_json(&o).map_err(unrepresentable_error));
        envelope::body_of(&RpcResponses::One(Some(envelope::answer(call.id, result))))
    }
}
