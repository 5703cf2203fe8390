use super::*;
use crate::text::{GROWING_BYTES_MAX, Pieces};
use bytes::BytesMut;
use core::cell::Cell;
use errors::Diagnostic;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, SerializeOptions, Value as Field};
use proto::framing::take_message;
use serde_json::{Value as Json, json};

const STRICT: Options = Options {
    ignores_unknown_fields: false,
    writes_defaults: false,
    required_fields: &[],
    uuid_fields: &[],
    extended_messages: &[],
};

fn native() -> Transcoder {
    Transcoder::new(proto::v1::FILE_DESCRIPTOR_SET, STRICT).unwrap()
}

fn kind(transcoder: &Transcoder, name: &str) -> MessageDescriptor {
    transcoder.descriptors().get_message_by_name(&format!("kvnode.v1.{name}")).unwrap()
}

fn read(transcoder: &Transcoder, kind: &MessageDescriptor, json: Json) -> Result<bytes::Bytes, String> {
    let mut messages = BytesMut::new();
    transcoder.read(kind, Parsed::of(kind, &json.to_string())?, &mut messages).map_err(|e| e.to_string())?;
    Ok(take_message(&mut messages).unwrap())
}

fn write(transcoder: &Transcoder, kind: &MessageDescriptor, message: bytes::Bytes) -> Json {
    serde_json::from_slice(&transcoder.write(kind, message, ["", ""], &|_| Ok(())).unwrap().concat()).unwrap()
}

/// A message in which every field is set, except for values, and for messages below `depth`.
fn filled(kind: &MessageDescriptor, depth: usize) -> DynamicMessage {
    let mut message = DynamicMessage::new(kind.clone());
    for field in kind.fields() {
        let one = match field.kind() {
            Kind::Message(nested) if depth == 0 || nested.full_name() == VALUE => continue,
            Kind::Message(entry)
                if field.is_map() && entry.map_entry_value_field().kind() != Kind::String =>
            {
                continue;
            }
            Kind::Message(_) if field.is_map() => {
                let entry = (prost_reflect::MapKey::String("\"k\"".into()), Field::String("v".into()));
                message.set_field(&field, Field::Map([entry].into()));
                continue;
            }
            Kind::Message(nested) => Field::Message(filled(&nested, depth - 1)),
            Kind::Enum(values) => Field::EnumNumber(values.values().last().unwrap().number()),
            Kind::Double => Field::F64(0.5),
            Kind::Float => Field::F32(0.5),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Field::I32(i32::MIN),
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Field::I64(i64::MIN),
            Kind::Uint32 | Kind::Fixed32 => Field::U32(u32::MAX),
            Kind::Uint64 | Kind::Fixed64 => Field::U64(u64::MAX),
            Kind::Bool => Field::Bool(true),
            Kind::String => Field::String("\"ü\n".into()),
            Kind::Bytes => Field::Bytes(vec![0, 255].into()),
        };
        message.set_field(&field, if field.is_list() { Field::List(vec![one.clone(), one]) } else { one });
    }
    message
}

fn with_empty_messages(kind: &MessageDescriptor) -> DynamicMessage {
    let mut message = DynamicMessage::new(kind.clone());
    for field in kind.fields().filter(|field| field.supports_presence()) {
        if let Some(nested) = field.kind().as_message().filter(|nested| nested.full_name() != VALUE) {
            message.set_field(&field, Field::Message(DynamicMessage::new(nested.clone())));
        }
    }
    message
}

#[test]
fn every_message_has_the_json_that_the_protobuf_library_gives_it() {
    for descriptors in [proto::v1::FILE_DESCRIPTOR_SET, proto::etcd::FILE_DESCRIPTOR_SET] {
        for writes_defaults in [false, true] {
            let transcoder = Transcoder::new(descriptors, Options { writes_defaults, ..STRICT }).unwrap();
            let options =
                SerializeOptions::new().use_proto_field_name(true).skip_default_fields(!writes_defaults);
            let services = transcoder.descriptors().services();
            let methods: Vec<_> = services.flat_map(|s| s.methods().collect::<Vec<_>>()).collect();
            assert!(methods.len() > 30);
            for kind in methods.iter().flat_map(|method| [method.input(), method.output()]) {
                for message in
                    [DynamicMessage::new(kind.clone()), with_empty_messages(&kind), filled(&kind, 4)]
                {
                    let expected =
                        message.serialize_with_options(serde_json::value::Serializer, &options).unwrap();
                    assert_eq!(write(&transcoder, &kind, message.encode_to_vec().into()), expected);
                    let encoded = read(&transcoder, &kind, expected.clone()).unwrap();
                    assert_eq!(write(&transcoder, &kind, encoded), expected);
                }
            }
        }
    }
}

#[test]
fn values_are_plain_json() {
    let transcoder = native();
    let put = kind(&transcoder, "PutRequest");
    let values =
        r#"[null, "7", 7, 7.0, 123456789012345678901234567890, {"$bytes":"AP8="}, {"a":[{}, null]}]"#;
    for value in serde_json::from_str::<Vec<Json>>(values).unwrap() {
        let request = json!({ "key": "k", "value": value });
        assert_eq!(write(&transcoder, &put, read(&transcoder, &put, request.clone()).unwrap()), request);
    }
}

#[test]
fn an_error_names_the_field_and_what_it_takes() {
    let transcoder = native();
    let edit = kind(&transcoder, "EditRequest");
    for (json, error) in [
        (
            json!({ "then": [{}, { "put": { "lease": "x" } }] }),
            "then[1].put.lease: expected an integer of 64 bits",
        ),
        (json!({ "then": {} }), "then: expected a list"),
        (json!({ "then": 1.5 }), "then: expected a list"),
        (
            json!({ "then": [{ "put": { "value": [{ "$hex": "x" }] } }] }),
            "then[0].put.value: $hex: not a hexadecimal number",
        ),
        (json!({ "conditions": [{ "puts": 1, "lease": 1 }] }), "conditions[0].puts: lease is already set"),
        (
            json!({ "then": [{ "delete": { "span": "k" } }] }),
            "then[0].delete.span: expected an object with the fields key, prefix, from_to",
        ),
        (
            json!({ "else": [] }),
            "else: unknown field; EditRequest has the fields collection, conditions, then, otherwise",
        ),
    ] {
        assert_eq!(read(&transcoder, &edit, json), Err(error.to_owned()));
    }
}

#[test]
fn text_is_reserved_before_it_is_written() {
    let transcoder = native();
    let put = kind(&transcoder, "PutRequest");
    // Each of these characters takes six bytes as JSON.
    let message = read(&transcoder, &put, json!({ "value": "\u{1}".repeat(100_000) })).unwrap();
    let with_limit = |limit| {
        let reserved = Cell::new(0);
        transcoder.write(&put, message.clone(), ["", ""], &|bytes| match reserved
            .replace(reserved.get() + bytes)
            + bytes
        {
            total if total > limit => Err(Diagnostic::new(errors::INTERNAL, "over the limit", "", "")),
            _ => Ok(()),
        })
    };
    assert_eq!(with_limit(600_000).unwrap_err().message, "over the limit");
    assert!(with_limit(1_000_000).unwrap().concat().len() > 600_000);
}

#[test]
fn a_long_text_is_complete_and_takes_no_more_memory_than_was_reserved() {
    let transcoder = native();
    let batch = kind(&transcoder, "BatchRequest");
    let put = json!({ "put": { "value": "\u{1}".repeat(10_000) } });
    let request = json!({ "operations": vec![put; 100] });
    let message = read(&transcoder, &batch, request.clone()).unwrap();
    let reserved = Cell::new(0);
    let reserve = |bytes| {
        reserved.set(reserved.get() + u64::try_from(bytes).unwrap());
        Ok(())
    };
    // The schema is built on first use, and belongs to no response.
    proto::scan::Schema::get();
    let mut text = Pieces::default();
    let peak = allocation_counter::measure(|| {
        text = transcoder.write(&batch, message, ["[", "]"], &reserve).unwrap();
    });
    assert_eq!(serde_json::from_slice::<Json>(&text.concat()).unwrap(), json!([request]));
    assert!(peak.bytes_max <= reserved.get(), "{} bytes allocated, {reserved:?} reserved", peak.bytes_max);
}

#[test]
fn a_text_is_complete_on_both_sides_of_the_length_from_which_it_has_several_pieces() {
    let transcoder = native();
    let put = kind(&transcoder, "PutRequest");
    for quarters in 2..=5 {
        let request = json!({ "key": "k".repeat(GROWING_BYTES_MAX / 4 * quarters), "value": "v" });
        assert_eq!(write(&transcoder, &put, read(&transcoder, &put, request.clone()).unwrap()), request);
    }
}
