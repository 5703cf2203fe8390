//! Converts the JSON of a request to protobuf. This module walks the nested messages itself, so that an error
//! names the path of its field. `prost_reflect` converts the other fields.

use crate::transcoder::parse::{Parsed, Values, field_named};
use crate::transcoder::{Transcoder, VALUE};
use bytes::{Bytes, BytesMut};
use core::fmt;
use errors::abbreviate;
use prost::Message;
use prost::encoding::bytes::encode as encode_bytes;
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use proto::framing::put_prefix;
use proto::v1;
use serde_json::Value as Json;
use serde_value::Value as Plain;
use std::collections::BTreeMap;

/// Why some JSON is not the expected message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidField {
    /// Where it is, as in `then[0].put.lease`. Empty for the message itself.
    path: String,
    reason: String,
}

impl InvalidField {
    fn new(reason: impl Into<String>) -> InvalidField {
        InvalidField { path: String::new(), reason: reason.into() }
    }

    fn inside(self, outer: &str) -> InvalidField {
        let dot = if self.path.is_empty() || self.path.starts_with('[') { "" } else { "." };
        InvalidField { path: format!("{outer}{dot}{}", self.path), ..self }
    }
}

impl fmt::Display for InvalidField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path.as_str() {
            "" => f.write_str(&self.reason),
            path => write!(f, "{path}: {}", self.reason),
        }
    }
}

impl std::error::Error for InvalidField {}

impl Transcoder {
    /// Appends `json` to `messages` as a message of this kind, with gRPC's prefix.
    pub fn read(
        &self,
        kind: &MessageDescriptor,
        json: impl Into<Parsed>,
        messages: &mut BytesMut,
    ) -> Result<(), InvalidField> {
        let Parsed { json, values } = json.into();
        let message = self.read_message(kind, json, &values)?;
        put_prefix(messages, message.len());
        messages.extend_from_slice(&message);
        Ok(())
    }

    fn read_message(
        &self,
        kind: &MessageDescriptor,
        json: Json,
        values: &Values,
    ) -> Result<Vec<u8>, InvalidField> {
        // The parser has already encoded each `kvnode.v1.Value`, and has left its position in `values` in the
        // JSON.
        if kind.full_name() == VALUE {
            let value = json.as_u64().and_then(|position| values.get(usize::try_from(position).ok()?));
            let value = value.ok_or_else(|| InvalidField::new("expected a value"))?;
            let value = value.as_ref().map_err(|e| InvalidField::new(abbreviate(e)))?;
            let encoded = v1::value::Kind::EncodedValue(Bytes::copy_from_slice(value.as_bytes()));
            return Ok(v1::Value { kind: Some(encoded) }.encode_to_vec());
        }
        let Json::Object(members) = json else {
            return Err(InvalidField::new(format!("expected an object with {}", field_names(kind))));
        };
        let (mut message, mut given) = (Vec::new(), Vec::<FieldDescriptor>::new());
        for (name, json) in members {
            let Some(field) = field_named(kind, &name) else {
                if self.options.ignores_unknown_fields {
                    continue;
                }
                let reason = format!("unknown field; {} has {}", kind.name(), field_names(kind));
                return Err(InvalidField::new(reason).inside(&abbreviate(&name)));
            };
            // As in ProtoJSON, `null` is the same as an omitted field.
            if json.is_null() {
                continue;
            }
            if let Some(other) = given.iter().find(|other| excludes(other, &field)) {
                return Err(InvalidField::new(format!("{} is already set", other.name())).inside(&name));
            }
            self.read_field(&field, json, values, &mut message).map_err(|e| e.inside(&name))?;
            given.push(field);
        }
        for field in kind.fields().filter(|field| !given.contains(field)) {
            self.check_optional(&field).map_err(|e| e.inside(field.name()))?;
        }
        Ok(message)
    }

    /// Fails if a request must not omit this field.
    fn check_optional(&self, field: &FieldDescriptor) -> Result<(), InvalidField> {
        self.options.requirement(field).map_or(Ok(()), |reason| Err(InvalidField::new(reason)))
    }

    /// Appends the encoding of one field to `message`.
    fn read_field(
        &self,
        field: &FieldDescriptor,
        json: Json,
        values: &Values,
        message: &mut Vec<u8>,
    ) -> Result<(), InvalidField> {
        let kind = field.kind();
        // Protobuf encodes a map as a list of messages with a `key` and a `value`. A map counts as nested
        // only if its values are messages too.
        let has_messages =
            |entry: &MessageDescriptor| entry.map_entry_value_field().kind().as_message().is_some();
        let Some(nested) = kind.as_message().filter(|nested| !field.is_map() || has_messages(nested)) else {
            return self.read_scalars(field, json, message);
        };
        let mut add = |json| {
            let encoded = self.read_message(nested, json, values)?;
            // An empty message does not satisfy a required field.
            if encoded.is_empty() {
                self.check_optional(field)?;
            }
            encode_bytes(field.number(), &encoded, message);
            Ok(())
        };
        if field.is_map() {
            let Json::Object(members) = json else { return Err(InvalidField::new("expected an object")) };
            let entry = |(key, value)| Json::from_iter([("key", Json::String(key)), ("value", value)]);
            return members.into_iter().map(entry).try_for_each(add);
        } else if !field.is_list() {
            return add(json);
        }
        let Json::Array(elements) = json else { return Err(InvalidField::new("expected a list")) };
        (0..).zip(elements).try_for_each(|(i, json): (u64, _)| {
            add(json).map_err(|e: InvalidField| e.inside(&format!("[{i}]")))
        })
    }

    /// Like `read_field`, for a field without nested messages. The library converts it as a message that has
    /// only this field.
    fn read_scalars(
        &self,
        field: &FieldDescriptor,
        json: Json,
        message: &mut Vec<u8>,
    ) -> Result<(), InvalidField> {
        let takes_uuid = self.options.uuid_fields.contains(&field.full_name());
        if let Some(uuid) = json.as_str().filter(|_| takes_uuid).and_then(parse_uuid) {
            encode_bytes(field.number(), &uuid.to_be_bytes().to_vec(), message);
            return Ok(());
        }
        // A single string needs no conversion. An empty one is left to the library, which knows whether the
        // field's default is encoded.
        if let (Json::String(text), Kind::String, false) = (&json, field.kind(), field.is_list())
            && !text.is_empty()
        {
            prost::encoding::string::encode(field.number(), text, message);
            return Ok(());
        }
        let member = BTreeMap::from([(Plain::String(field.name().to_owned()), with_native_numbers(json))]);
        let options = DeserializeOptions::new().deny_unknown_fields(!self.options.ignores_unknown_fields);
        let parent = field.parent_message().clone();
        // The library's error would quote the whole input.
        let alternative = if takes_uuid { ", or a UUID" } else { "" };
        let read = DynamicMessage::deserialize_with_options(parent, Plain::Map(member), &options)
            .map_err(|_| InvalidField::new(format!("expected {}{alternative}", expectation(field))))?;
        message.extend_from_slice(&read.encode_to_vec());
        Ok(())
    }
}

/// The number of a UUID in its usual form, with five groups of hexadecimal digits.
fn parse_uuid(text: &str) -> Option<u128> {
    let is_hexadecimal = text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    let is_grouped = text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    (is_hexadecimal && is_grouped).then(|| u128::from_str_radix(&text.replace('-', ""), 16).ok())?
}

/// Whether two fields cannot both be set: they are the same, under its two names, or belong to one `oneof`.
fn excludes(a: &FieldDescriptor, b: &FieldDescriptor) -> bool {
    a == b || a.containing_oneof().is_some_and(|oneof| Some(oneof) == b.containing_oneof())
}

fn field_names(kind: &MessageDescriptor) -> String {
    let names: Vec<String> = kind.fields().map(|field| field.name().to_owned()).collect();
    match names.as_slice() {
        [] => "no fields".to_owned(),
        [name] => format!("the field {name}"),
        _ => format!("the fields {}", names.join(", ")),
    }
}

fn expectation(field: &FieldDescriptor) -> String {
    let one = match field.kind() {
        Kind::Double | Kind::Float => "a number".to_owned(),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => "an integer of 32 bits".to_owned(),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => "an integer of 64 bits".to_owned(),
        Kind::Uint32 | Kind::Fixed32 => "an unsigned integer of 32 bits".to_owned(),
        Kind::Uint64 | Kind::Fixed64 => "an unsigned integer of 64 bits".to_owned(),
        Kind::Bool => "true or false".to_owned(),
        Kind::String => "a string".to_owned(),
        Kind::Bytes => "a string in base64".to_owned(),
        Kind::Message(_) => "an object".to_owned(),
        Kind::Enum(kind) => {
            let names: Vec<String> = kind.values().map(|value| value.name().to_owned()).collect();
            format!("one of {}", names.join(", "))
        }
    };
    if field.is_list() { format!("a list, with each element {one}") } else { one }
}

/// Converts JSON to a tree with native numbers. This build of `serde_json` keeps numbers as text to avoid
/// rounding.
fn with_native_numbers(json: Json) -> Plain {
    match json {
        Json::Null => Plain::Unit,
        Json::Bool(b) => Plain::Bool(b),
        Json::Number(n) => match (n.as_i64(), n.as_u64()) {
            (Some(n), _) => Plain::I64(n),
            (None, Some(n)) => Plain::U64(n),
            (None, None) => Plain::F64(n.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(s) => Plain::String(s),
        Json::Array(all) => Plain::Seq(all.into_iter().map(with_native_numbers).collect()),
        Json::Object(all) => {
            Plain::Map(all.into_iter().map(|(k, v)| (Plain::String(k), with_native_numbers(v))).collect())
        }
    }
}
