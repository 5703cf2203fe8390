//! Encodes the response to a get without building a protobuf tree. Large strings, bytes and encoded values
//! are sent without a copy, and all other values are encoded directly from their stored form.
//!
//! Source: the Protocol Buffers encoding, and `proto/kvnode/v1/kv.proto` and `value.proto` for field numbers.

use bytes::{Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use proto::client_api::{ValueForm, encoding_of, view_to_wire};
use proto::framing::{PREFIX_BYTES, framed, put_prefix};
use proto::v1::GetResponse;
use store::Value;
use store::value::{Elements, ObjectMembers, View};

/// The length of the type tag at the start of a stored value.
const TYPE_BYTES: usize = 1;

/// A framed `GetResponse` in three buffers, of which the second is the stored value. `tail` has its other
/// fields. Returns `None` if the value has to be converted.
pub(super) fn encode_shared(value: &Value, form: ValueForm, tail: &GetResponse) -> Option<[Bytes; 3]> {
    // `kind` is the number of the field of `Value`: `string_value`, `bytes_value` or `encoded_value`.
    let (kind, start) = match value.type_name() {
        "string" => (1, TYPE_BYTES),
        "bytes" => (2, TYPE_BYTES),
        _ if form == ValueForm::Stored => (10, 0),
        _ => return None,
    };
    let content = encoding_of(value).slice(start..);
    let length = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    let (mut wrapped, mut head, tail) = (BytesMut::new(), BytesMut::new(), tail.encode_to_vec());
    encode_key(kind, WireType::LengthDelimited, &mut wrapped);
    encode_varint(length(content.len()), &mut wrapped);
    let value_bytes = wrapped.len() + content.len();
    let size = 1 + encoded_len_varint(length(value_bytes)) + value_bytes + tail.len();
    put_prefix(&mut head, size);
    encode_key(1, WireType::LengthDelimited, &mut head);
    encode_varint(length(value_bytes), &mut head);
    head.extend_from_slice(&wrapped);
    Some([head.freeze(), content, tail.into()])
}

/// A framed `GetResponse` with a copy of any value. `reserve` gets its length before it is allocated, and may
/// refuse it.
pub(super) fn encode_copied<E>(
    value: &Value,
    form: ValueForm,
    tail: GetResponse,
    reserve: impl FnOnce(usize) -> Result<(), E>,
) -> Result<Bytes, E> {
    if form.encodes(value) {
        reserve(value.as_bytes().len())?;
        return Ok(framed(&GetResponse { value: Some(ValueForm::Stored.convert(value)), ..tail }));
    }
    let (mut counted, view) = (Count(0), value.view());
    counted.put_delimited(1, &view);
    let size = counted.0 + tail.encoded_len();
    reserve(size)?;
    let mut message = Vec::with_capacity(PREFIX_BYTES + size);
    put_prefix(&mut message, size);
    message.put_delimited(1, &view);
    message.put_message(&tail);
    Ok(message.into())
}

/// Where a message is written, or only measured.
trait Sink: Sized {
    fn put_bytes_of(&mut self, bytes: &[u8]);
    fn put_message(&mut self, message: &impl Message);
    /// Writes a length-delimited field whose number is below 16.
    fn put_delimited(&mut self, number: u32, content: &impl Content);
}

/// The content of a length-delimited field.
trait Content {
    fn write(&self, to: &mut impl Sink);

    fn length(&self) -> usize {
        let mut counted = Count(0);
        self.write(&mut counted);
        counted.0
    }
}

struct Count(usize);

impl Sink for Count {
    fn put_bytes_of(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    fn put_message(&mut self, message: &impl Message) {
        self.0 += message.encoded_len();
    }

    fn put_delimited(&mut self, _: u32, content: &impl Content) {
        let length = content.length();
        self.0 += 1 + prost::length_delimiter_len(length) + length;
    }
}

impl Sink for Vec<u8> {
    fn put_bytes_of(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }

    fn put_message(&mut self, message: &impl Message) {
        // A `Vec` grows as needed.
        let _ = message.encode(self);
    }

    fn put_delimited(&mut self, number: u32, content: &impl Content) {
        encode_key(number, WireType::LengthDelimited, self);
        encode_varint(u64::try_from(content.length()).unwrap_or(u64::MAX), self);
        content.write(self);
    }
}

impl Content for &[u8] {
    fn write(&self, to: &mut impl Sink) {
        to.put_bytes_of(self);
    }
}

/// A `Value`.
impl Content for View<'_> {
    fn write(&self, to: &mut impl Sink) {
        match self {
            View::String(text) => to.put_delimited(1, &text.as_bytes()),
            View::Bytes(bytes) => to.put_delimited(2, bytes),
            View::List(elements) => to.put_delimited(8, elements),
            View::Object(members) => to.put_delimited(9, members),
            View::Null | View::Bool(_) | View::Int(_) | View::Double(_) => {
                to.put_message(&view_to_wire(self.clone()));
            }
        }
    }
}

/// A `ListValue`.
impl Content for Elements<'_> {
    fn write(&self, to: &mut impl Sink) {
        self.clone().for_each(|element| to.put_delimited(1, &element));
    }
}

/// An `ObjectValue`.
impl Content for ObjectMembers<'_> {
    fn write(&self, to: &mut impl Sink) {
        self.clone().for_each(|member| to.put_delimited(1, &member));
    }
}

/// An entry of its map.
impl Content for (&str, View<'_>) {
    fn write(&self, to: &mut impl Sink) {
        if !self.0.is_empty() {
            to.put_delimited(1, &self.0.as_bytes());
        }
        to.put_delimited(2, &self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use store::Data;

    fn any_data() -> impl Strategy<Value = Data> {
        let leaf = prop_oneof![
            Just(Data::Null),
            any::<bool>().prop_map(Data::Bool),
            any::<i128>().prop_map(|i| Data::Int(i.into())),
            any::<i8>().prop_map(|i| Data::Int(i.into())),
            any::<f64>().prop_map(Data::Double),
            ".{0,60}".prop_map(Data::String),
            proptest::collection::vec(any::<u8>(), 0..12).prop_map(Data::Bytes),
        ];
        leaf.prop_recursive(5, 48, 5, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..5).prop_map(Data::List),
                proptest::collection::btree_map(".{0,2}", inner, 0..5).prop_map(Data::Object),
            ]
        })
    }

    proptest! {
        #[test]
        fn copied_values_are_encoded_as_prost_encodes_them(data in any_data(), version in 0u64..300) {
            let value = Value::encode(&data);
            let tail = GetResponse { version, ..GetResponse::default() };
            for form in [ValueForm::Tree, ValueForm::Stored] {
                let message = encode_copied(&value, form, tail.clone(), |_| Ok::<_, ()>(())).expect("there is room");
                prop_assert_eq!(message, framed(&GetResponse { value: Some(form.convert(&value)), version, stale: None }));
            }
        }

        #[test]
        fn strings_and_bytes_are_encoded_as_prost_encodes_them(text in ".{0,300}", bytes: Vec<u8>, version: u64) {
            for (value, version) in [(Value::string(&text), version), (Value::bytes(&bytes), 0)] {
                let stale = (version % 2 == 1).then_some(proto::v1::Staleness { age_milliseconds: Some(version) });
                let tail = GetResponse { value: None, version, stale };
                let parts = encode_shared(&value, ValueForm::Tree, &tail).expect("a string or bytes");
                let answer = GetResponse { value: Some(ValueForm::Tree.convert(&value)), ..tail };
                prop_assert_eq!(parts.concat(), framed(&answer));
            }
            let (five, tail) = (Value::int(5), GetResponse::default());
            prop_assert!(encode_shared(&five, ValueForm::Tree, &tail).is_none());
            let parts = encode_shared(&five, ValueForm::Stored, &tail).expect("any value can be shared");
            prop_assert_eq!(parts.concat(), framed(&GetResponse { value: Some(ValueForm::Stored.convert(&five)), ..tail }));
        }
    }
}
