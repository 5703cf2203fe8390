//! Writes the JSON text of a value straight from its encoding, without checking its strings again or
//! allocating for its integers.
//!
//! Invariant: the text is the one that serde_json writes for [`to_json`].

use super::{BYTES_KEY, to_json};
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use num_bigint::BigInt;
use std::fmt::NumBuffer;
use std::io::{self, Write};
use store::Data;
use store::value::RawView;

pub(super) fn write_view(view: RawView<'_>, out: &mut impl Write) -> io::Result<()> {
    match view {
        RawView::Null => out.write_all(b"null"),
        RawView::Bool(true) => out.write_all(b"true"),
        RawView::Bool(false) => out.write_all(b"false"),
        RawView::Int(i) => out.write_all(i.format_into(&mut NumBuffer::new()).as_bytes()),
        RawView::LargeInt(bytes) => {
            write!(out, "{}", to_json(&Data::Int(BigInt::from_signed_bytes_be(bytes))))
        }
        RawView::Double(d) if d.is_finite() => Ok(serde_json::to_writer(out, &d)?),
        RawView::Double(d) => write!(out, "{}", to_json(&Data::Double(d))),
        RawView::String(text) => write_string(text, out),
        RawView::Bytes(bytes) => {
            write!(out, "{{\"{BYTES_KEY}\":\"{}\"}}", Base64Display::new(bytes, &STANDARD))
        }
        RawView::List(mut elements) => {
            out.write_all(b"[")?;
            let mut is_first = true;
            while let Some(element) = elements.next_raw() {
                if !core::mem::take(&mut is_first) {
                    out.write_all(b",")?;
                }
                write_view(element, out)?;
            }
            out.write_all(b"]")
        }
        RawView::Object(mut members) => {
            out.write_all(b"{")?;
            let mut is_first = true;
            while let Some((name, member)) = members.next_raw() {
                if !core::mem::take(&mut is_first) {
                    out.write_all(b",")?;
                }
                write_string(name, out)?;
                out.write_all(b":")?;
                write_view(member, out)?;
            }
            out.write_all(b"}")
        }
    }
}

/// The number of bytes before the first one that needs an escape in a JSON string.
#[inline]
pub fn plain_len(text: &[u8]) -> usize {
    let is_special = |b: &u8| *b < 0x20 || *b == b'"' || *b == b'\\';
    // Without an early exit, the compiler can vectorize the check of a chunk.
    let is_plain = |chunk: &&[u8; 16]| !chunk.iter().fold(false, |any, b| any | is_special(b));
    let whole = 16 * text.as_chunks().0.iter().take_while(is_plain).count();
    whole + text[whole..].iter().take_while(|b| !is_special(b)).count()
}

/// Writes UTF-8 as a JSON string.
#[inline]
pub fn write_string(mut text: &[u8], out: &mut impl Write) -> io::Result<()> {
    out.write_all(b"\"")?;
    loop {
        let (plain, rest) = text.split_at(plain_len(text));
        out.write_all(plain)?;
        let Some((&special, rest)) = rest.split_first() else { return out.write_all(b"\"") };
        write_escape(special, out)?;
        text = rest;
    }
}

fn write_escape(byte: u8, out: &mut impl Write) -> io::Result<()> {
    let letter = match byte {
        b'"' | b'\\' => byte,
        0x08 => b'b',
        0x0c => b'f',
        b'\n' => b'n',
        b'\r' => b'r',
        b'\t' => b't',
        _ => {
            let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
            return out.write_all(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 0xf)]);
        }
    };
    out.write_all(&[b'\\', letter])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use store::Value;

    fn assert_same_text(data: &Data) {
        let mut text = Vec::new();
        write_view(Value::encode(data).raw_view(), &mut text).expect("a vector takes everything");
        assert_eq!(String::from_utf8(text), Ok(to_json(data).to_string()));
    }

    fn any_data() -> impl Strategy<Value = Data> {
        let leaf = prop_oneof![
            Just(Data::Null),
            any::<bool>().prop_map(Data::Bool),
            (any::<i128>(), 0..128u32).prop_map(|(i, shift)| Data::Int((i >> shift).into())),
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
        fn the_text_is_that_of_the_tree(data in any_data()) {
            assert_same_text(&data);
        }
    }

    #[test]
    fn every_escape_and_the_extreme_numbers_are_written_as_in_the_tree() {
        assert_same_text(&Data::String(('\0'..='\u{100}').collect()));
        for limit in [i64::MIN, 0, i64::MAX] {
            for step in -1..=1i128 {
                assert_same_text(&Data::Int((i128::from(limit) + step).into()));
            }
        }
        for d in [f64::NAN, f64::NEG_INFINITY, f64::MAX, -0.0] {
            assert_same_text(&Data::Double(d));
        }
    }
}
