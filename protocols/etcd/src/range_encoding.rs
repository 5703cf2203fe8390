//! Encodes a range's response straight from its items. A `RangeResponse` would cost four allocations for each
//! key.

use super::responses::to_i64;
use bytes::{BufMut, Bytes, BytesMut};
use formats::json::to_text;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};
use proto::client_api::encoding_of;
use proto::etcd::etcdserverpb::{RangeResponse, ResponseHeader};
use proto::framing::{PREFIX_BYTES, put_prefix};
use ring::to_u64;
use std::borrow::Cow;
use store::Value;
use store::collection::{CollectionItem, RangeResult};

/// The number of `RangeResponse.kvs`.
const KVS_FIELD: u32 = 2;
/// The number of `KeyValue.value`.
const VALUE_FIELD: u32 = 5;

/// The framed encoding of [`super::responses::range`].
pub(super) fn framed_range(header: ResponseHeader, ranged: &RangeResult) -> Bytes {
    encode(header, ranged, 0, BytesMut::extend_from_slice).freeze()
}

/// Like `framed_range`, in three buffers, of which the second is the stored value and not a copy. `None`
/// unless the range has exactly one item, with a string or bytes.
pub(super) fn framed_shared(header: ResponseHeader, ranged: &RangeResult) -> Option<[Bytes; 3]> {
    // A stored value starts with one byte for its type.
    let content = encoding_of(only_plain_value(&ranged.items)?).slice(1..);
    let mut head_bytes = 0;
    let mut rest = encode(header, ranged, content.len(), |buffer, _| head_bytes = buffer.len());
    let head = rest.split_to(head_bytes);
    Some([head.freeze(), content, rest.freeze()])
}

/// The value of the only item, if it is sent without a conversion.
pub(super) fn only_plain_value(items: &[CollectionItem]) -> Option<&Value> {
    let [CollectionItem { value: Some(value), .. }] = items else { return None };
    if matches!(value.type_name(), "string" | "bytes") { Some(value) } else { None }
}

/// Encodes the response. `put_value` is called at the place of each value, and leaves out `omitted_bytes` in
/// all.
fn encode(
    header: ResponseHeader,
    ranged: &RangeResult,
    omitted_bytes: usize,
    mut put_value: impl FnMut(&mut BytesMut, &[u8]),
) -> BytesMut {
    let head = RangeResponse { header: Some(header), ..RangeResponse::default() };
    let tail =
        RangeResponse { more: ranged.has_more, count: to_i64(ranged.count), ..RangeResponse::default() };
    let kvs: Vec<_> = ranged.items.iter().map(BorrowedKeyValue::new).collect();
    let kvs_bytes: usize = kvs.iter().map(|kv| field_bytes(to_u64(kv.wire_bytes), kv.wire_bytes)).sum();
    let message_bytes = head.encoded_len() + kvs_bytes + tail.encoded_len();
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + message_bytes - omitted_bytes);
    put_prefix(&mut buffer, message_bytes);
    head.encode_raw(&mut buffer);
    for kv in &kvs {
        encode_key(KVS_FIELD, WireType::LengthDelimited, &mut buffer);
        encode_varint(to_u64(kv.wire_bytes), &mut buffer);
        for (number, (varint, content)) in (1..).zip(kv.fields()).filter(|(_, (varint, _))| *varint != 0) {
            let wire_type = if content.is_empty() { WireType::Varint } else { WireType::LengthDelimited };
            encode_key(number, wire_type, &mut buffer);
            encode_varint(varint, &mut buffer);
            if number == VALUE_FIELD {
                put_value(&mut buffer, content);
            } else {
                buffer.put_slice(content);
            }
        }
    }
    tail.encode_raw(&mut buffer);
    buffer
}

/// The size of a field whose number is below 16.
fn field_bytes(varint: u64, content_bytes: usize) -> usize {
    1 + encoded_len_varint(varint) + content_bytes
}

struct BorrowedKeyValue<'a> {
    item: &'a CollectionItem,
    value: Cow<'a, [u8]>,
    wire_bytes: usize,
}

impl<'a> BorrowedKeyValue<'a> {
    fn new(item: &'a CollectionItem) -> BorrowedKeyValue<'a> {
        let value = item.value.as_ref().map_or_else(Cow::default, |value| match value.type_name() {
            "string" | "bytes" => value.as_bytes()[1..].into(),
            _ => to_text(value).into_bytes().into(),
        });
        let kv = BorrowedKeyValue { item, value, wire_bytes: 0 };
        let present = kv.fields().into_iter().filter(|(varint, _)| *varint != 0);
        let wire_bytes = present.map(|(varint, content)| field_bytes(varint, content.len())).sum();
        BorrowedKeyValue { wire_bytes, ..kv }
    }

    /// The fields of `mvccpb.KeyValue` in the order of their numbers, each as a varint and the bytes after
    /// it. For the key and the value, the varint is the length. A field whose varint is 0 is not sent.
    fn fields(&self) -> [(u64, &[u8]); 6] {
        let CollectionItem { key, create_revision, mod_revision, version, lease, .. } = self.item;
        [
            (to_u64(key.as_bytes().len()), key.as_bytes()),
            (to_i64(*create_revision).cast_unsigned(), &[]),
            (to_i64(*mod_revision).cast_unsigned(), &[]),
            (u64::from(*version), &[]),
            (to_u64(self.value.len()), &self.value),
            (lease.0.cast_unsigned(), &[]),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::responses;
    use proto::framing::framed;
    use store::Key;
    use store::collection::LeaseId;

    #[test]
    fn it_equals_the_encoding_of_the_generated_message() {
        let values = [Value::string(""), Value::string("é"), Value::bytes(&[7; 16_380]), Value::int(-5)];
        let mut items = Vec::new();
        for value in values.map(Some).into_iter().chain([None]) {
            for (key_bytes, mod_revision, version, lease) in
                [(0, 0, 0, 0), (3, 128, 2, 9), (200, u64::MAX, u32::MAX, -1)]
            {
                let (key, value, lease) = (Key::new(&vec![b'k'; key_bytes]), value.clone(), LeaseId(lease));
                items.push(CollectionItem {
                    key,
                    value,
                    create_revision: mod_revision / 3,
                    mod_revision,
                    version,
                    lease,
                });
            }
        }
        for len in 0..=items.len() {
            let header = ResponseHeader { revision: 7, ..ResponseHeader::default() };
            let ranged = RangeResult {
                items: items[..len].to_vec(),
                count: to_u64(len),
                has_more: len % 2 == 1,
                revision: 7,
            };
            assert_eq!(framed_range(header, &ranged), framed(&responses::range(Some(header), &ranged)));
        }
        for item in items {
            let is_plain = item.value.as_ref().is_some_and(|value| *value != Value::int(-5));
            let header = ResponseHeader { revision: 7, ..ResponseHeader::default() };
            let ranged = RangeResult { items: vec![item], count: 1, has_more: false, revision: 7 };
            let shared = framed_shared(header, &ranged).map(|parts| parts.concat());
            assert_eq!(shared, is_plain.then(|| framed_range(header, &ranged).to_vec()));
        }
    }
}
