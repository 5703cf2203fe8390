//! A read or a write that is all of its body. It is one request to the core and one reply, so whoever has the core at hand can ask it
//! without a future in between.
//!
//! Keeps: the answer is, byte for byte, that of [`Server::answer_calls`].

use super::Server;
use crate::call::{Call, Edit, Operation};
use crate::envelope::{self, Answers, Calls, Error, Item};
use crate::error::not_shown;
use crate::json::Json;
use crate::node::Node;
use crate::outcome::Outcome;
use dht::{Reply, Request};
use store::{Change, Condition, Key, Refusal};
use tokio::time::Instant;

/// Such a call, while the core is asked.
#[derive(Debug)]
pub struct Simple {
    id: Json,
    key: String,
    is_read: bool,
    began: Instant,
}

impl Simple {
    /// The call, and what the core is to be asked for it; none if the body asks anything else.
    pub fn of(calls: &Calls) -> Option<(Simple, Request)> {
        let Calls::One(Item::Call { id, call: Call::Single(name, operation) }) = calls else { return None };
        let key = Key::new(name.as_bytes());
        let request = match operation {
            Operation::Read => Request::Get { key },
            Operation::Edit(Edit::Write(value)) => Request::Change {
                key,
                change: Change::Put { value: value.clone(), condition: Condition::Always },
            },
            Operation::Edit(_) => return None,
        };
        let is_read = matches!(operation, Operation::Read);
        Some((Simple { id: id.clone(), key: name.clone(), is_read, began: Instant::now() }, request))
    }
}

impl<N: Node> Server<N> {
    /// The JSON that answers the call, by the core's reply.
    pub fn answer_simple(&self, call: Simple, reply: Result<Reply, Error>) -> String {
        let outcome = reply.and_then(|reply| {
            if call.is_read { self.read(&call.key, reply) } else { self.written(&call.key, reply) }
        });
        if outcome.is_ok() {
            self.took(call.began);
        }
        if let Some(body) = outcome.as_ref().ok().and_then(|o| envelope::body_of_success(&call.id, o)) {
            return body;
        }
        let result = outcome.and_then(|o| o.json().map_err(not_shown));
        envelope::body_of(&Answers::One(Some(envelope::answer(call.id, result))))
    }

    fn written(&self, key: &str, reply: Reply) -> Result<Outcome, Error> {
        if let Reply::Changed { .. } = reply {
            Ok(Outcome::Ok)
        } else if let Reply::Refused { refusal: Refusal::Locked, .. } = reply {
            Ok(Outcome::Abort(vec![key.to_owned()]))
        } else if let Reply::Failed(failure) = reply {
            self.change_failed(failure, key)
        } else {
            Err(self.node.explain(key, &reply))
        }
    }
}
