//! Finds the fields of an encoded message in place.
//!
//! Source: the Protocol Buffers encoding.

use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::Kind;
use std::io;

/// One occurrence of a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content<'a> {
    /// The bits of a varint, or of a number of fixed size.
    Bits(u64),
    Delimited(&'a [u8]),
}

impl<'a> Content<'a> {
    /// What stands for a missing field of this kind.
    pub(super) fn default_of(kind: &Kind) -> Content<'a> {
        if wire_type(kind) == WireType::LengthDelimited { Content::Delimited(&[]) } else { Content::Bits(0) }
    }
}

fn wire_type(kind: &Kind) -> WireType {
    match kind {
        Kind::String | Kind::Bytes | Kind::Message(_) => WireType::LengthDelimited,
        Kind::Double | Kind::Fixed64 | Kind::Sfixed64 => WireType::SixtyFourBit,
        Kind::Float | Kind::Fixed32 | Kind::Sfixed32 => WireType::ThirtyTwoBit,
        Kind::Int32
        | Kind::Int64
        | Kind::Uint32
        | Kind::Uint64
        | Kind::Sint32
        | Kind::Sint64
        | Kind::Bool
        | Kind::Enum(_) => WireType::Varint,
    }
}

fn take<'a>(rest: &mut &'a [u8], wire_type: WireType) -> io::Result<Content<'a>> {
    let length = match wire_type {
        WireType::Varint => return Ok(Content::Bits(decode_varint(rest)?)),
        WireType::LengthDelimited => usize::try_from(decode_varint(rest)?).unwrap_or(usize::MAX),
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return Err(io::ErrorKind::Unsupported.into()),
    };
    let all = *rest;
    let (bytes, tail) = all.split_at_checked(length).ok_or(io::ErrorKind::UnexpectedEof)?;
    *rest = tail;
    if wire_type == WireType::LengthDelimited {
        return Ok(Content::Delimited(bytes));
    }
    Ok(Content::Bits(bytes.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte))))
}

/// Visits each occurrence of a field, and each number of one that is packed.
pub(super) fn for_each<'a>(
    mut message: &'a [u8],
    number: u32,
    kind: &Kind,
    mut visit: impl FnMut(Content<'a>) -> io::Result<()>,
) -> io::Result<()> {
    let expected = wire_type(kind);
    while !message.is_empty() {
        let (found, found_type) = decode_key(&mut message)?;
        match take(&mut message, found_type)? {
            _ if found != number => {}
            Content::Delimited(mut packed) if expected != WireType::LengthDelimited => {
                while !packed.is_empty() {
                    visit(take(&mut packed, expected)?)?;
                }
            }
            content @ (Content::Bits(_) | Content::Delimited(_)) => visit(content)?,
        }
    }
    Ok(())
}

/// The last occurrence of a field.
pub(super) fn last<'a>(message: &'a [u8], number: u32, kind: &Kind) -> io::Result<Option<Content<'a>>> {
    let mut last = None;
    for_each(message, number, kind, |content| {
        last = Some(content);
        Ok(())
    })?;
    Ok(last)
}
