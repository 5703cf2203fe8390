//! The fuzz target: every decoder of the Erlang interface, on the same bytes. A decoder may reject them, so
//! most results are dropped.

use crate::erlang::call::{Call, CallLimits};
use crate::erlang::envelope::Envelope;
use crate::erlang::handshake::{LocalNode, NameMessage};
use crate::erlang::term::{Reader, Term, Writer};
use crate::erlang::value::{Decoder, NonFinite, encoded_bytes_max, write_value};
use runtime::budget::Account;
use store::Value;

const LIMITS: CallLimits = CallLimits { inflated_bytes_max: 64 << 20, operations_max: 1000 };

/// Decodes `bytes` as a handshake, a frame, the arguments of a transaction, and a value. Panics only if a
/// decoder violates its contract.
#[doc(hidden)]
pub fn fuzz(account: &Account, bytes: &[u8]) {
    NameMessage::parse(bytes);
    // The node's name and its creation number are arbitrary.
    let envelope = Envelope::parse(bytes, &LocalNode::new("node1@localhost", 4));
    if let Some((responder, offset)) = envelope.and_then(|envelope| envelope.call)
        && let Err(error) = Call::parse(account, &bytes[offset..], LIMITS)
    {
        responder.fail(&error);
    }
    // Random bytes rarely name a function, so they get the name of the one that runs a transaction.
    let mut call = Writer::default();
    drop(Call::parse(account, &call.atom("api_txc").atom("req_list").raw(bytes).0, LIMITS));
    drop(call);
    let Some(term) = Reader(bytes).term() else { return };
    let mut decoder = Decoder::new(account.clone(), LIMITS.inflated_bytes_max);
    if let Ok(value) = decoder.unpack(term, Decoder::value) {
        assert_eq!(Value::try_from_bytes(value.as_bytes()).as_ref(), Ok(&value));
        let mut encoded = Writer::default();
        write_value(&mut encoded, &value, NonFinite::Floats);
        assert!(encoded.0.len() <= encoded_bytes_max(&value), "{value:?} exceeds its bound");
        assert!(Term::parse(&encoded.0).is_some(), "{value:?} is not sent as a term");
    }
}
