//! Conversion between values and JSON.
//!
//! JSON has no byte strings, so they are written as `{"$bytes": "<base64>"}`, at any depth. Integers of more
//! than 60 000 digits are written as `{"$hex": "<digits>"}`.

mod encoder;
mod writer;

pub use encoder::ValueSeed;
pub use writer::{plain_len, write_string};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use core::marker::PhantomData;
use errors::text::look_alike_hint;
use num_bigint::BigInt;
use serde::de::DeserializeSeed;
use serde_json::{Map, Number, Value as Json};
use store::value::ValueRef;
use store::{Data, Value};

/// The maximum number of digits of an integer, because decimal conversion takes quadratic time.
pub const INTEGER_DIGITS_MAX: usize = 1 << 16;

const BYTES_KEY: &str = "$bytes";
/// Very large integers are written in hexadecimal, because decimal conversion takes quadratic time.
const HEX_KEY: &str = "$hex";
/// serde_json takes an object whose first member has such a name for its own representation of a number.
const RESERVED_PREFIX: &str = "$serde_json::private::";
/// serde_json passes a number that is no integer of 64 bits as an object with this member.
pub const NUMBER_KEY: &str = "$serde_json::private::Number";
/// The size of the largest integer that is written in decimal.
pub const INTEGER_BITS_MAX: u64 = 200_000;

/// A value as JSON.
pub fn to_json(data: &Data) -> Json {
    match data {
        Data::Null => Json::Null,
        Data::Bool(b) => Json::Bool(*b),
        Data::Int(i) if i.bits() > INTEGER_BITS_MAX => {
            Json::Object(Map::from_iter([(HEX_KEY.to_owned(), Json::String(i.to_str_radix(16)))]))
        }
        Data::Int(i) => i.to_string().parse::<Number>().map_or(Json::Null, Json::Number),
        Data::Double(d) => Number::from_f64(*d).map_or_else(|| Json::String(d.to_string()), Json::Number),
        Data::String(s) => Json::String(s.clone()),
        Data::Bytes(b) => {
            Json::Object(Map::from_iter([(BYTES_KEY.to_owned(), Json::String(STANDARD.encode(b)))]))
        }
        Data::List(l) => Json::Array(l.iter().map(to_json).collect()),
        Data::Object(m) => Json::Object(m.iter().map(|(k, v)| (k.clone(), to_json(v))).collect()),
    }
}

/// Serializes a value like [`to_json`], without building an intermediate tree.
pub fn to_text(value: &Value) -> String {
    let mut text = Vec::with_capacity(value.as_bytes().len() + 2);
    // Writing to a vector cannot fail.
    _ = write(value.into(), &mut text);
    String::from_utf8(text).unwrap_or_default()
}

/// Writes the text of [`to_text`].
pub fn write(value: ValueRef<'_>, out: &mut impl std::io::Write) -> std::io::Result<()> {
    writer::write_view(value.raw_view(), out)
}

/// Parses JSON text into a value.
pub fn parse(text: &str) -> Result<Value, String> {
    read_with(text, ValueSeed)?
}

/// Parses JSON text. The error points out look-alike characters such as typographic quotes.
pub fn read(text: &str) -> Result<Json, String> {
    read_with(text, PhantomData::<Json>)
}

/// Like [`read`], into what a seed makes of the text.
pub fn read_with<'a, S: DeserializeSeed<'a>>(text: &'a str, seed: S) -> Result<S::Value, String> {
    check_member_names(text)?;
    let mut parser = serde_json::Deserializer::from_str(text);
    seed.deserialize(&mut parser).and_then(|read| parser.end().map(|()| read)).map_err(|e| {
        let lines = text.split_inclusive('\n').take(e.line().saturating_sub(1));
        let at = lines.map(str::len).sum::<usize>() + e.column().saturating_sub(1);
        format!("{e}{}", look_alike_hint(text, at))
    })
}

/// Refuses JSON text with an object that serde_json would silently turn into another value.
pub fn check_member_names(text: &str) -> Result<(), String> {
    // An escape may spell the name differently.
    if !text.contains(RESERVED_PREFIX) && !text.contains("\\u00") {
        return Ok(());
    }
    let mut rest = text;
    while let Some(start) = rest.find('"') {
        let mut strings = serde_json::Deserializer::from_str(&rest[start..]).into_iter::<String>();
        // The caller's parser reports malformed text.
        let Some(Ok(string)) = strings.next() else { break };
        if string.starts_with(RESERVED_PREFIX) && rest[..start].trim_end().ends_with('{') {
            return Err(format!(
                "the name of an object's first member must not start with {RESERVED_PREFIX}"
            ));
        }
        rest = &rest[start + strings.byte_offset()..];
    }
    Ok(())
}

/// An integer of any size, or a double.
pub fn number(text: &str) -> Result<Data, String> {
    if text.len() > INTEGER_DIGITS_MAX {
        return Err(format!("the number has {} digits; the limit is {INTEGER_DIGITS_MAX}", text.len()));
    }
    if let Ok(i) = text.parse::<BigInt>() {
        return Ok(Data::Int(i));
    }
    match text.parse::<f64>() {
        Ok(d) if d.is_finite() => Ok(Data::Double(d)),
        _ => Err(format!("\"{text}\" is not a number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_never_becomes_a_number() {
        for text in [
            r#"{"$serde_json::private::Number": "12"}"#,
            r#"["\"", {"a": { "\u0024serde_json::private::Number":"12"}}]"#,
        ] {
            assert!(parse(text).is_err_and(|cause| cause.contains("first member")), "{text}");
        }
        let harmless = r#"["{","$serde_json::private::Number",{"$":1,"$serde_json::private::Number":"12"}]"#;
        assert_eq!(to_text(&parse(harmless).expect("valid")), harmless);
    }

    #[test]
    fn members_are_sorted_and_only_a_lone_tag_makes_bytes_or_an_integer() {
        for (text, canonical) in [
            (
                r#"{"b":1,"a":{"z":[-0,1e2],"y":18446744073709551615},"b":2}"#,
                r#"{"a":{"y":18446744073709551615,"z":[0,100.0]},"b":2}"#,
            ),
            (
                r#"[{"$hex":"-ff"},{"a":1,"$hex":"ff"},{"$hex":1}]"#,
                r#"[-255,{"$hex":"ff","a":1},{"$hex":1}]"#,
            ),
        ] {
            assert_eq!(to_text(&parse(text).expect("valid")), canonical);
        }
        assert_eq!(parse(r#"{"$bytes":"AP8="}"#), Ok(Value::bytes(&[0, 255])));
        assert!(parse("[1e999]").is_err() && parse("1 2").is_err());
    }

    #[test]
    fn json_round_trips() {
        for text in [
            "null",
            "true",
            "-3",
            "123456789012345678901234567890",
            "1.5",
            "\"text\"",
            "[1,[],{\"a\":null}]",
            "{\"$bytes\":\"AAH/\"}",
        ] {
            assert_eq!(to_json(&parse(text).expect("valid").decode()).to_string(), text);
        }
        assert!(parse("{").is_err());
        let quotes = parse("{\n “a”: 1}").expect_err("typographic quotes");
        assert!(quotes.contains("line 2") && quotes.contains("U+201C"), "{quotes}");
        assert!(parse("{\"$bytes\":\"*\"}").is_err());
    }
}
