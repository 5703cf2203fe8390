//! The response to a [`FastPathCall`].
//!
//! Invariant: it is byte-for-byte identical to that of [`Server::answer_calls`].

use super::Server;
use crate::envelope::{self, Error, RpcResponses};
use crate::error::unrepresentable_error;
use crate::fast_path::FastPathCall;
use crate::node::Node;
use crate::outcome::Outcome;
use core::time::Duration;
use messages::Reply;
use store::ChangeRefusal;

impl<N: Node> Server<N> {
    /// Returns the JSON response for the core's `reply`, and records `took` as the latency.
    pub(crate) fn answer_fast_path(&self, call: FastPathCall, reply: Reply, took: Duration) -> String {
        let key = String::from_utf8_lossy(call.key.as_bytes());
        let outcome = if call.is_read { self.read(&key, reply) } else { self.write_outcome(&key, reply) };
        let result = outcome
            .inspect(|_| self.shared.latencies.record(self.node.seconds(), took))
            .and_then(|o| o.json().map_err(unrepresentable_error));
        envelope::body_of(&RpcResponses::One(Some(envelope::answer(call.id, result))))
    }

    fn write_outcome(&self, key: &str, reply: Reply) -> Result<Outcome, Error> {
        if let Reply::Changed { .. } = reply {
            Ok(Outcome::Ok)
        } else if let Reply::Refused { refusal: ChangeRefusal::Locked, .. } = reply {
            Ok(Outcome::Abort(vec![key.to_owned()]))
        } else if let Reply::Failed(failure) = reply {
            self.change_failed(failure, key)
        } else {
            Err(self.node.explain(key, &reply))
        }
    }
}
