//! The fast path for common client requests: parses them straight from the wire bytes into core types,
//! without building a protobuf message.
//!
//! Invariants:
//! 1. Whatever the fast path accepts, it decodes exactly as the generated code would. Everything else falls
//!    back to the generated code.
//!
//! Source: the Protocol Buffers encoding; `proto/kvnode/v1/kv.proto` and `value.proto` for field numbers.

use core::str::from_utf8;
use store::Value;

/// The wire type of length-delimited fields.
const LENGTH_DELIMITED: u64 = 2;

/// An operation that the fast path can decode.
#[derive(Clone, Debug, PartialEq)]
pub enum FastPathOp<'a> {
    /// A `GetRequest`.
    Get {
        /// The key.
        key: &'a str,
    },
    /// An unconditional `PutRequest` with a string or bytes value.
    Put {
        /// The key.
        key: &'a str,
        /// The new value.
        value: Value,
    },
}

fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    // Five bytes are enough for every tag and length; longer forms are left to the general decoder.
    for shift in [0, 7, 14, 21, 28] {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// The number and content of the next field, if it is length-delimited.
fn field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let tag = varint(bytes)?;
    if tag & 7 != LENGTH_DELIMITED {
        return None;
    }
    let size = usize::try_from(varint(bytes)?).ok()?;
    let (content, rest) = bytes.split_at_checked(size)?;
    *bytes = rest;
    Some((tag >> 3, content))
}

/// Decodes a `GetRequest`, or returns `None` if it needs the general decoder.
pub fn get(mut message: &[u8]) -> Option<FastPathOp<'_>> {
    let (1, key) = field(&mut message)? else { return None };
    if !message.is_empty() {
        return None;
    }
    Some(FastPathOp::Get { key: from_utf8(key).ok()? })
}

/// Decodes a `PutRequest`, or returns `None` if it needs the general decoder.
pub fn put(mut message: &[u8]) -> Option<FastPathOp<'_>> {
    let (1, key) = field(&mut message)? else { return None };
    let (2, mut wrapped) = field(&mut message)? else { return None };
    let (kind, content) = field(&mut wrapped)?;
    if !message.is_empty() || !wrapped.is_empty() {
        return None;
    }
    let value = match kind {
        1 => Value::string(from_utf8(content).ok()?),
        2 => Value::bytes(content),
        _ => return None,
    };
    Some(FastPathOp::Put { key: from_utf8(key).ok()?, value })
}

/// Decodes an `Operation` of a batch, or returns `None` if it needs the general decoder.
pub fn operation(mut message: &[u8]) -> Option<FastPathOp<'_>> {
    let (kind, content) = field(&mut message)?;
    match kind {
        1 if message.is_empty() => get(content),
        2 if message.is_empty() => put(content),
        _ => None,
    }
}

/// Splits a `BatchRequest` into its encoded operations. `None` if it contains any other field.
pub fn batch(mut message: &[u8]) -> Option<Vec<&[u8]>> {
    let mut operations = Vec::new();
    while !message.is_empty() {
        let (1, operation) = field(&mut message)? else { return None };
        operations.push(operation);
    }
    Some(operations)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client_api::{value_from_wire, value_to_wire};
    use crate::v1;
    use crate::v1::operation::Kind;
    use proptest::prelude::*;
    use prost::Message;

    fn fast_path_value() -> impl Strategy<Value = Value> {
        let text = ".{0,300}".prop_map(|s| Value::string(&s));
        prop_oneof![text, proptest::collection::vec(any::<u8>(), 0..300).prop_map(|b| Value::bytes(&b))]
    }

    /// Decodes an operation with the generated code.
    fn general(bytes: &[u8]) -> Option<(String, Option<Value>)> {
        match v1::Operation::decode(bytes).ok()?.kind? {
            Kind::Get(r) => Some((r.key, None)),
            Kind::Put(r) if r.condition.is_none() => Some((r.key, Some(value_from_wire(r.value).ok()?))),
            Kind::Put(_)
            | Kind::Delete(_)
            | Kind::TestAndSet(_)
            | Kind::AddOnNumber(_)
            | Kind::AddDelOnList(_) => None,
        }
    }

    fn key_and_value(op: FastPathOp<'_>) -> (String, Option<Value>) {
        match op {
            FastPathOp::Get { key } => (key.to_owned(), None),
            FastPathOp::Put { key, value } => (key.to_owned(), Some(value)),
        }
    }

    proptest! {
        #[test]
        fn common_operations_take_the_fast_path(key in ".{1,40}", value in proptest::option::of(fast_path_value())) {
            let kind = match &value {
                None => Kind::Get(v1::GetRequest { key: key.clone() }),
                Some(v) => Kind::Put(v1::PutRequest { key: key.clone(), value: Some(value_to_wire(v)), ..Default::default() }),
            };
            let bytes = v1::Operation { kind: Some(kind) }.encode_to_vec();
            prop_assert_eq!(operation(&bytes).map(key_and_value), Some((key, value)));
        }

        #[test]
        fn the_fast_path_agrees_with_the_general_decoder(
            key in ".{0,5}", value in fast_path_value(), at: prop::sample::Index, with: u8, cut: prop::sample::Index,
        ) {
            let put = v1::PutRequest { key, value: Some(value_to_wire(&value)), ..Default::default() };
            let mut bytes = v1::Operation { kind: Some(Kind::Put(put)) }.encode_to_vec();
            let i = at.index(bytes.len());
            bytes[i] = with;
            bytes.truncate(cut.index(bytes.len()) + 1);
            if let Some(read) = operation(&bytes) {
                prop_assert_eq!(Some(key_and_value(read)), general(&bytes));
            }
        }

        #[test]
        fn any_bytes_are_read_alike_or_not_at_all(bytes: Vec<u8>) {
            if let Some(read) = operation(&bytes) {
                prop_assert_eq!(Some(key_and_value(read)), general(&bytes));
            }
        }
    }

    #[test]
    fn a_batch_splits_into_its_encoded_operations() {
        let get = |key: &str| v1::Operation { kind: Some(Kind::Get(v1::GetRequest { key: key.into() })) };
        let request = v1::BatchRequest { operations: vec![get("a"), get("b")] }.encode_to_vec();
        let keys: Vec<_> =
            batch(&request).expect("a batch").into_iter().map(|b| operation(b).map(key_and_value)).collect();
        assert_eq!(keys, [Some(("a".to_owned(), None)), Some(("b".to_owned(), None))]);
        assert_eq!(batch(&[]), Some(Vec::new()));
        assert_eq!(batch(&[0x12, 0]), None);
    }
}
