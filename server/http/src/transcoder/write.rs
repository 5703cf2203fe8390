//! Converts an encoded protobuf response to JSON text, by the rules of protobuf's "ProtoJSON Format". The
//! message is not decoded first: each field of its descriptor is looked up in the encoding.

use crate::text::{Pieces, Reserve, Text};
use crate::transcoder::wire::{self, Content};
use crate::transcoder::{Transcoder, VALUE};
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use errors::Diagnostic;
use prost::Message;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use proto::client_api::value_from_wire;
use proto::scan::Schema;
use proto::v1;
use std::io::{self, Write};
use store::value::ValueRef;

/// The number of `encoded_value` in a `kvnode.v1.Value`.
const ENCODED_VALUE: u32 = 10;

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
        // Memory is reserved for the message, and for the trees into which `write_value` may decode its
        // values. A message that cannot be measured is not valid protobuf, and gets no reservation for trees.
        let tally = Schema::get().scan_type(kind.full_name(), &message).unwrap_or_default();
        reserve(message.len() + tally.decoded_bytes)?;
        Text::build(reserve, |text| {
            text.write_all(before.as_bytes())?;
            self.write_message(kind, &message, text)?;
            text.write_all(after.as_bytes())
        })
    }

    fn write_message(&self, kind: &MessageDescriptor, message: &[u8], text: &mut Text<'_>) -> io::Result<()> {
        if kind.full_name() == VALUE {
            return write_value(message, text);
        }
        let mut is_first = true;
        let mut write_name = |name: &str, text: &mut Text<'_>| {
            let start = if core::mem::take(&mut is_first) { "\"" } else { ",\"" };
            text.write_all(start.as_bytes())?;
            text.write_all(name.as_bytes())?;
            text.write_all(b"\":")
        };
        text.write_all(b"{")?;
        for field in kind.fields() {
            let (field_kind, is_repeated) = (field.kind(), field.is_list() || field.is_map());
            let default = Content::default_of(&field_kind);
            let content = wire::last(message, field.number(), &field_kind)?;
            // An optional field is written if it is set. Any other field is left out while it has its default
            // value, unless the options ask for defaults. A repeated field's default is to have no element.
            let is_written = if field.supports_presence() {
                content.is_some()
            } else {
                self.options.writes_defaults
                    || content.is_some_and(|content| is_repeated || content != default)
            };
            if !is_written {
                continue;
            }
            write_name(field.name(), text)?;
            if is_repeated {
                self.write_repeated(&field, message, text)?;
            } else {
                self.write_content(&field_kind, content.unwrap_or(default), text)?;
            }
        }
        // The options can give a type of message further JSON members, which are computed from its encoding.
        let extension = self.options.extended_messages.iter().find(|(name, _)| *name == kind.full_name());
        for (name, json) in extension.map(|(_, members)| members(message)).unwrap_or_default() {
            write_name(name, text)?;
            write!(text, "{json}")?;
        }
        text.write_all(b"}")
    }

    fn write_repeated(&self, field: &FieldDescriptor, message: &[u8], text: &mut Text<'_>) -> io::Result<()> {
        let (kind, mut is_first) = (field.kind(), true);
        let brackets = if field.is_map() { b"{}" } else { b"[]" };
        text.write_all(&brackets[..1])?;
        wire::for_each(message, field.number(), &kind, |content| {
            if !core::mem::take(&mut is_first) {
                text.write_all(b",")?;
            }
            self.write_content(&kind, content, text)
        })?;
        text.write_all(&brackets[1..])
    }

    /// The keys of all maps are strings.
    fn write_map_entry(&self, kind: &MessageDescriptor, entry: &[u8], text: &mut Text<'_>) -> io::Result<()> {
        for (field, separator) in [(kind.map_entry_key_field(), ":"), (kind.map_entry_value_field(), "")] {
            let kind = field.kind();
            let content = wire::last(entry, field.number(), &kind)?.unwrap_or(Content::default_of(&kind));
            self.write_content(&kind, content, text)?;
            text.write_all(separator.as_bytes())?;
        }
        Ok(())
    }

    fn write_content(&self, kind: &Kind, content: Content<'_>, text: &mut Text<'_>) -> io::Result<()> {
        let bytes = match content {
            Content::Bits(bits) => return write_number(kind, bits, text),
            Content::Delimited(bytes) => bytes,
        };
        match kind.as_message() {
            Some(nested) if nested.is_map_entry() => self.write_map_entry(nested, bytes, text),
            Some(nested) => self.write_message(nested, bytes, text),
            None if matches!(kind, Kind::String) => {
                Ok(serde_json::to_writer(text, str::from_utf8(bytes).map_err(io::Error::other)?)?)
            }
            None => write!(text, "\"{}\"", Base64Display::new(bytes, &STANDARD)),
        }
    }
}

/// Writes a `kvnode.v1.Value` as the JSON that it stands for. It holds either the store's encoding, which is
/// read in place, or a tree of protobuf messages, which has to be decoded.
fn write_value(message: &[u8], text: &mut Text<'_>) -> io::Result<()> {
    if let Some(Content::Delimited(stored)) = wire::last(message, ENCODED_VALUE, &Kind::Bytes)? {
        return formats::json::write(ValueRef::try_from_bytes(stored).map_err(io::Error::other)?, text);
    }
    let value = value_from_wire(Some(v1::Value::decode(message)?)).map_err(io::Error::other)?;
    formats::json::write(ValueRef::from(&value), text)
}

/// Writes a varint or a field of fixed width. 64-bit integers are quoted, because a double cannot hold them.
fn write_number(kind: &Kind, bits: u64, text: &mut Text<'_>) -> io::Result<()> {
    let low = u32::try_from(bits & u64::from(u32::MAX)).unwrap_or(0);
    let zigzag = (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed();
    match kind {
        Kind::Bool => write!(text, "{}", bits != 0),
        Kind::Int32 | Kind::Sfixed32 => write!(text, "{}", low.cast_signed()),
        Kind::Sint32 => write!(text, "{zigzag}"),
        Kind::Uint32 | Kind::Fixed32 => write!(text, "{low}"),
        Kind::Int64 | Kind::Sfixed64 => write!(text, "\"{}\"", bits.cast_signed()),
        Kind::Sint64 => write!(text, "\"{zigzag}\""),
        Kind::Uint64 | Kind::Fixed64 => write!(text, "\"{bits}\""),
        Kind::Float => write_float(f64::from(f32::from_bits(low)), text),
        Kind::Double => write_float(f64::from_bits(bits), text),
        Kind::Enum(values) => match values.get_value(low.cast_signed()) {
            Some(value) => write!(text, "\"{}\"", value.name()),
            None => write!(text, "{}", low.cast_signed()),
        },
        Kind::String | Kind::Bytes | Kind::Message(_) => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn write_float(n: f64, text: &mut Text<'_>) -> io::Result<()> {
    match n {
        f64::INFINITY => text.write_all(b"\"Infinity\""),
        f64::NEG_INFINITY => text.write_all(b"\"-Infinity\""),
        _ if n.is_nan() => text.write_all(b"\"NaN\""),
        _ => Ok(serde_json::to_writer(text, &n)?),
    }
}
