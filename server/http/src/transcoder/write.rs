//! From protobuf to JSON text.

use crate::text::{Pieces, Reserve, Text};
use crate::transcoder::{Transcoder, VALUE};
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use errors::Diagnostic;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value as Field};
use proto::client_api::value_from_wire;
use proto::scan::Schema;
use proto::v1;
use std::io::{self, Write};

/// A member of a message's object.
enum Member {
    Field(FieldDescriptor),
    Extra((&'static str, serde_json::Value)),
}

impl Transcoder {
    /// Converts an encoded message to JSON without line breaks, between two other texts.
    ///
    /// # Errors
    ///
    /// The error of `reserve`, which is called before memory is used.
    pub fn write(
        &self,
        kind: &MessageDescriptor,
        message: Bytes,
        [before, after]: [&str; 2],
        reserve: Reserve<'_>,
    ) -> Result<Pieces, Diagnostic> {
        let tally = Schema::get().scan_type(kind.full_name(), &message).unwrap_or_default();
        reserve(message.len() + tally.decoded_bytes)?;
        Text::build(reserve, |text| {
            text.write_all(before.as_bytes())?;
            self.write_message(kind, message, text)?;
            text.write_all(after.as_bytes())
        })
    }

    fn decode_shallow(&self, kind: &MessageDescriptor, message: Bytes) -> io::Result<DynamicMessage> {
        let shallow = self.shallow.get_message_by_name(kind.full_name()).ok_or(io::ErrorKind::NotFound)?;
        Ok(DynamicMessage::decode(shallow, message)?)
    }

    fn write_message(&self, kind: &MessageDescriptor, message: Bytes, text: &mut Text<'_>) -> io::Result<()> {
        if kind.full_name() == VALUE {
            let value = value_from_wire(Some(v1::Value::decode(message)?)).map_err(io::Error::other)?;
            return formats::json::write(&value, text);
        }
        let extension = self.options.extended_messages.iter().find(|(name, _)| *name == kind.full_name());
        let extra_members = extension.map(|(_, members)| members(&message)).unwrap_or_default();
        let message = self.decode_shallow(kind, message)?;
        let fields = kind.fields().filter(|field| {
            message.has_field_by_number(field.number())
                || self.options.writes_defaults && !field.supports_presence()
        });
        let members = fields.map(Member::Field).chain(extra_members.into_iter().map(Member::Extra));
        write_all(text, b"{}", members, |member, text| match member {
            Member::Field(field) => {
                write!(text, "\"{}\":", field.name())?;
                let content = message.get_field_by_number(field.number()).ok_or(io::ErrorKind::NotFound)?;
                self.write_field(&field.kind(), &content, text)
            }
            Member::Extra((name, json)) => write!(text, "\"{name}\":{json}"),
        })
    }

    fn write_map_entry(&self, kind: &MessageDescriptor, entry: Bytes, text: &mut Text<'_>) -> io::Result<()> {
        let entry = self.decode_shallow(kind, entry)?;
        let part = |number| entry.get_field_by_number(number).ok_or(io::ErrorKind::NotFound);
        // The keys of all maps are strings.
        serde_json::to_writer(&mut *text, part(1)?.as_str().ok_or(io::ErrorKind::Unsupported)?)?;
        text.write_all(b":")?;
        self.write_field(&kind.map_entry_value_field().kind(), part(2)?.as_ref(), text)
    }

    /// `content` is from a shallow message, and `kind` is its real type.
    fn write_field(&self, kind: &Kind, content: &Field, text: &mut Text<'_>) -> io::Result<()> {
        match content {
            Field::Bool(b) => write!(text, "{b}"),
            Field::I32(n) => write!(text, "{n}"),
            Field::U32(n) => write!(text, "{n}"),
            Field::I64(n) => write!(text, "\"{n}\""),
            Field::U64(n) => write!(text, "\"{n}\""),
            Field::F32(n) => write_float(f64::from(*n), text),
            Field::F64(n) => write_float(*n, text),
            Field::String(s) => Ok(serde_json::to_writer(text, s)?),
            Field::EnumNumber(n) => match kind.as_enum().and_then(|kind| kind.get_value(*n)) {
                Some(value) => write!(text, "\"{}\"", value.name()),
                None => write!(text, "{n}"),
            },
            Field::Bytes(bytes) => match kind.as_message() {
                Some(nested) if nested.is_map_entry() => self.write_map_entry(nested, bytes.clone(), text),
                Some(nested) => self.write_message(nested, bytes.clone(), text),
                None => write!(text, "\"{}\"", Base64Display::new(bytes, &STANDARD)),
            },
            Field::List(elements) => {
                let is_map = kind.as_message().is_some_and(MessageDescriptor::is_map_entry);
                let brackets = if is_map { b"{}" } else { b"[]" };
                write_all(text, brackets, elements, |element, text| self.write_field(kind, element, text))
            }
            // A shallow message has neither.
            Field::Message(_) | Field::Map(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// Writes items between two brackets, separated by commas.
fn write_all<T>(
    text: &mut Text<'_>,
    brackets: &[u8; 2],
    items: impl IntoIterator<Item = T>,
    write: impl Fn(T, &mut Text<'_>) -> io::Result<()>,
) -> io::Result<()> {
    text.write_all(&brackets[..1])?;
    for (i, item) in items.into_iter().enumerate() {
        if i > 0 {
            text.write_all(b",")?;
        }
        write(item, text)?;
    }
    text.write_all(&brackets[1..])
}

fn write_float(n: f64, text: &mut Text<'_>) -> io::Result<()> {
    match n {
        f64::INFINITY => text.write_all(b"\"Infinity\""),
        f64::NEG_INFINITY => text.write_all(b"\"-Infinity\""),
        _ if n.is_nan() => text.write_all(b"\"NaN\""),
        _ => Ok(serde_json::to_writer(text, &n)?),
    }
}
