//! Conversion between stored values and JSON.
//!
//! A value is sent as `{"type":"as_is","value":J}`, and bytes as `{"type":"as_bin","value":"BASE64"}`. Nested
//! data that JSON cannot represent (bytes and non-finite doubles) is sent as a tagged object with the same
//! two members. A real object that looks like a tagged one is escaped by wrapping it in `as_is`.
//!
//! Invariants:
//! 1. Every value within the limits round-trips through JSON, unless a string contains U+0000, which Scalaris
//!    rejects. Nothing is lost between this interface and gRPC.
//! 2. A client's JSON has the same meaning after it is stored and serialized again.
//!
//! Differences from Scalaris: a list and a string are always distinct, and arrays inside objects are lists
//! too.

use crate::call_error::CallError;
use crate::json::Json;
use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::display::Base64Display;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use formats::json::{INTEGER_DIGITS_MAX, write_string};
use num_bigint::BigInt;
use std::fmt::NumBuffer;
use std::io::{self, Write};
use store::value::{Builder, DEPTH_MAX, ObjectMembers, RawView, View};
use store::{Data, Value};

/// The bit length of the largest integer of `INTEGER_DIGITS_MAX` digits, so that every value that can be
/// written can also be read.
const INTEGER_BITS_MAX: u64 = 217_706;

/// The JSON prefix of a value of type `as_is`.
const AS_IS: &str = r#"{"type":"as_is","value":"#;
/// Capacity for that prefix, quotation marks and the closing brace.
const TYPE_BYTES: usize = 32;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// A stored value that this interface cannot represent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an integer of more than {INTEGER_DIGITS_MAX} digits")]
pub struct Unrepresentable;

/// Decodes base64. Whitespace is skipped, because Ruby's encoder inserts line breaks.
pub fn bytes_of_base64(text: &str) -> Option<Vec<u8>> {
    let text: Vec<u8> = text.bytes().filter(|b| !b.is_ascii_whitespace()).collect();
    BASE64.decode(text).ok()
}

/// Base64 with padding and without line breaks.
pub fn base64_of_bytes(bytes: &[u8]) -> String {
    BASE64.encode(bytes)
}

/// Whether `json` has the shape of a typed value, valid or not.
pub(crate) fn is_typed(json: &Json) -> bool {
    matches!(json, Json::Object(members) if pair(members).is_some())
}

/// Parses a typed value: `{"type": ..., "value": ...}`.
pub fn value_of_typed(json: &Json) -> Result<Value, CallError> {
    let Json::Object(members) = json else {
        return Err(CallError::wrong_shape(format!(
            "a value is {{\"type\":\"as_is\",\"value\":...}} or {{\"type\":\"as_bin\",\"value\":\"BASE64\"}}, not {}",
            kind(json)
        )));
    };
    let Some((name, inner)) = pair(members) else {
        return Err(CallError::invalid("a value must have exactly the two members \"type\" and \"value\""));
    };
    match (name, inner) {
        ("as_is", inner) => value_of_json(inner),
        ("as_bin", Json::String(text)) => bytes_of_base64(text)
            .map(|b| Value::bytes(&b))
            .ok_or_else(|| CallError::wrong_shape("the value of type \"as_bin\" is not base64")),
        ("as_bin", other) => Err(CallError::wrong_shape(format!(
            "the value of type \"as_bin\" is a string, not {}",
            kind(other)
        ))),
        (other, _) => Err(CallError::wrong_shape(format!(
            "the type of a value is \"as_is\" or \"as_bin\", not \"{}\"",
            other.chars().take(40).collect::<String>()
        ))),
    }
}

/// Parses an untyped value.
pub fn value_of_json(json: &Json) -> Result<Value, CallError> {
    // The builder would hold one more copy of a long string.
    if let Json::String(text) = json {
        return Ok(Value::string(text));
    }
    let mut builder = Builder::default();
    build(&mut builder, json, 0)?;
    builder.finish().map_err(|error| CallError::invalid(error.to_string()))
}

/// Serializes a stored value as a typed value.
pub fn typed_of_value(value: &Value) -> Result<Json, Unrepresentable> {
    let mut out = Vec::with_capacity(value.as_bytes().len() + TYPE_BYTES);
    let view = value.raw_view();
    let [before, after] = if let RawView::Bytes(_) = view { ["", ""] } else { [AS_IS, "}"] };
    out.extend_from_slice(before.as_bytes());
    write_view(&mut out, view, true).map_err(|_| Unrepresentable)?;
    out.extend_from_slice(after.as_bytes());
    Ok(Json::Serialized(String::from_utf8(out).unwrap_or_default().into()))
}

/// The approximate size of a value as JSON. A control character takes six bytes, which also covers the tags
/// inside lists and objects.
pub(crate) fn json_bytes(value: &Value) -> usize {
    if let Some(bytes) = value.as_binary() {
        return bytes.len().div_ceil(3) * 4;
    }
    // Without branches, and with a sum that fits into a byte, the compiler can vectorize a chunk.
    let escape_bytes = |&byte: &u8| {
        let (is, control) = (|other: u8| u8::from(byte == other), u8::from(byte < 0x20));
        is(b'"') + is(b'\\') + 5 * control - 4 * (is(b'\n') + is(b'\r') + is(b'\t'))
    };
    let of_chunk = |chunk: &[u8]| usize::from(chunk.iter().map(escape_bytes).sum::<u8>());
    let (chunks, rest) = value.as_bytes().as_chunks::<32>();
    value.as_bytes().len()
        + chunks.iter().map(|chunk| of_chunk(chunk.as_slice())).sum::<usize>()
        + of_chunk(rest)
}

fn typed(name: &str, value: Json) -> Json {
    Json::object([("type", Json::string(name)), ("value", value)])
}

/// Names the type of a JSON value, for error messages.
pub fn kind(json: &Json) -> &'static str {
    match json {
        Json::Null => "null",
        Json::Bool(_) => "a boolean",
        Json::Number(_) => "a number",
        Json::String(_) => "a string",
        Json::Array(_) => "an array",
        Json::Object(_) | Json::Serialized(_) => "an object",
    }
}

/// The type and the value of an object that has these two members, in any order.
fn pair(members: &[(String, Json)]) -> Option<(&str, &Json)> {
    match members {
        [(t, Json::String(name)), (v, inner)] | [(v, inner), (t, Json::String(name))]
            if t == "type" && v == "value" =>
        {
            Some((name, inner))
        }
        _ => None,
    }
}

/// Encodes JSON that is inside `level` lists and objects.
fn build(builder: &mut Builder, json: &Json, level: usize) -> Result<(), CallError> {
    if level > DEPTH_MAX {
        return Err(CallError::invalid(format!("a value is nested deeper than {DEPTH_MAX} levels")));
    }
    match json {
        Json::Null => builder.data(&Data::Null),
        Json::Bool(b) => builder.data(&Data::Bool(*b)),
        Json::Number(text) => match text.parse::<i64>() {
            Ok(i) => builder.int(i.into()),
            Err(_) => builder.data(&number(text)?),
        },
        Json::String(text) => builder.string(text),
        Json::Serialized(_) => return Err(CallError::invalid("a value that was not parsed")),
        Json::Array(items) => {
            builder.begin_list();
            for item in items {
                let child = builder.begin_child();
                build(builder, item, level + 1)?;
                builder.end_child(child);
            }
        }
        Json::Object(members) => match parse_tagged(members, level == 0) {
            Some(Tagged::Data(data)) => builder.data(&data),
            Some(Tagged::Wrapped(inner)) => build_object(builder, inner, level)?,
            None => build_object(builder, members, level)?,
        },
    }
    Ok(())
}

fn build_object(builder: &mut Builder, members: &[(String, Json)], level: usize) -> Result<(), CallError> {
    let object = builder.begin_object();
    for (name, member) in members {
        builder.name(name);
        let child = builder.begin_child();
        build(builder, member, level + 1)?;
        builder.end_child(child);
    }
    builder.end_object(object);
    Ok(())
}

fn number(text: &str) -> Result<Data, CallError> {
    if text.contains(['.', 'e', 'E']) {
        return text.parse().map(Data::Double).map_err(|_| CallError::invalid("invalid number"));
    }
    let count = text.len();
    if count > INTEGER_DIGITS_MAX {
        return Err(CallError::invalid(format!(
            "an integer of {count} digits, the limit is {INTEGER_DIGITS_MAX}"
        )));
    }
    text.parse::<BigInt>().map(Data::Int).map_err(|_| CallError::invalid("invalid number"))
}

/// The meaning of a tagged object.
enum Tagged<'a> {
    /// Data that JSON cannot represent.
    Data(Data),
    /// An escaped object that looks like a tagged one.
    Wrapped(&'a [(String, Json)]),
}

/// Recognizes a tagged object. At the top level, bytes have their own type and need no tag.
fn parse_tagged(members: &[(String, Json)], is_outermost: bool) -> Option<Tagged<'_>> {
    let (name, inner) = pair(members)?;
    match (name, inner) {
        ("as_bin", Json::String(text)) if !is_outermost => {
            // Accept only the canonical encoding, so that the value round-trips.
            let bytes = bytes_of_base64(text)?;
            (base64_of_bytes(&bytes) == *text).then_some(Tagged::Data(Data::Bytes(bytes)))
        }
        ("as_double", Json::String(text)) => {
            let d = match text.as_str() {
                "NaN" => f64::NAN,
                "Infinity" => f64::INFINITY,
                "-Infinity" => f64::NEG_INFINITY,
                _ => return None,
            };
            Some(Tagged::Data(Data::Double(d)))
        }
        ("as_is", Json::Object(inner)) if parse_tagged(inner, is_outermost).is_some() => {
            Some(Tagged::Wrapped(inner))
        }
        _ => None,
    }
}

/// Appends a value without building a tree of it. It fails only for an integer that is too large.
fn write_view(out: &mut Vec<u8>, view: RawView<'_>, is_outermost: bool) -> io::Result<()> {
    match view {
        RawView::Null => out.write_all(b"null"),
        RawView::Bool(true) => out.write_all(b"true"),
        RawView::Bool(false) => out.write_all(b"false"),
        RawView::Int(i) => out.write_all(i.format_into(&mut NumBuffer::new()).as_bytes()),
        RawView::LargeInt(bytes) => {
            let i = BigInt::from_signed_bytes_be(bytes);
            if i.bits() > INTEGER_BITS_MAX {
                Err(io::Error::other(Unrepresentable))
            } else {
                write!(out, "{i}")
            }
        }
        RawView::Double(d) => out.write_all(double(d).write().as_bytes()),
        RawView::String(text) => write_string(text, out),
        RawView::Bytes(bytes) => {
            write!(out, r#"{{"type":"as_bin","value":"{}"}}"#, Base64Display::new(bytes, &BASE64))
        }
        RawView::List(mut elements) => {
            out.push(b'[');
            let mut is_first = true;
            while let Some(element) = elements.next_raw() {
                if !core::mem::take(&mut is_first) {
                    out.push(b',');
                }
                write_view(out, element, false)?;
            }
            out.write_all(b"]")
        }
        RawView::Object(members) if looks_tagged(members.clone(), is_outermost) => {
            out.extend_from_slice(AS_IS.as_bytes());
            write_object(out, members)?;
            out.write_all(b"}")
        }
        RawView::Object(members) => write_object(out, members),
    }
}

fn write_object(out: &mut Vec<u8>, mut members: ObjectMembers<'_>) -> io::Result<()> {
    out.push(b'{');
    let mut is_first = true;
    while let Some((name, member)) = members.next_raw() {
        if !core::mem::take(&mut is_first) {
            out.push(b',');
        }
        write_string(name, out)?;
        out.push(b':');
        write_view(out, member, false)?;
    }
    out.write_all(b"}")
}

/// Whether the JSON of these members would be parsed as a tagged object.
fn looks_tagged(mut members: ObjectMembers<'_>, is_outermost: bool) -> bool {
    // Most objects can be recognised by their first name, without decoding a member.
    if members.clone().next_raw().is_none_or(|(name, _)| name != b"type") {
        return false;
    }
    let (Some(("type", View::String(name))), Some(("value", inner)), None) =
        (members.next(), members.next(), members.next())
    else {
        return false;
    };
    match (name, inner) {
        ("as_is", View::Object(inner)) => looks_tagged(inner, is_outermost),
        // These two are serialized as tagged objects themselves.
        ("as_is", View::Bytes(_)) => !is_outermost,
        ("as_is", View::Double(d)) => !d.is_finite(),
        ("as_bin" | "as_double", View::String(text)) => {
            let members = [("type", name), ("value", text)].map(|(n, v)| (n.to_owned(), Json::string(v)));
            parse_tagged(&members, is_outermost).is_some()
        }
        _ => false,
    }
}

/// Formats a double as Erlang does.
fn double(d: f64) -> Json {
    if !d.is_finite() {
        let text = match (d.is_nan(), d.is_sign_negative()) {
            (true, _) => "NaN",
            (false, false) => "Infinity",
            (false, true) => "-Infinity",
        };
        return typed("as_double", Json::string(text));
    }
    let text = format!("{d:.20e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |e| ('-', e));
    Json::Number(format!("{digits}e{sign}{exponent:0>2}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::parse;
    use proptest::prelude::*;

    fn any_data() -> impl Strategy<Value = Data> {
        let name = || prop_oneof![Just("type".to_owned()), Just("value".to_owned()), "[^\u{0}]{0,4}"];
        let leaf = prop_oneof![
            Just(Data::Null),
            any::<bool>().prop_map(Data::Bool),
            any::<i128>().prop_map(|i| Data::Int(i.into())),
            any::<f64>().prop_map(Data::Double),
            prop_oneof![Just("as_is"), Just("as_bin"), Just("as_double"), Just("NaN"), Just("AAA=")]
                .prop_map(|s: &str| Data::String(s.to_owned())),
            "[^\u{0}]{0,12}".prop_map(Data::String),
            proptest::collection::vec(any::<u8>(), 0..12).prop_map(Data::Bytes),
        ];
        leaf.prop_recursive(5, 48, 5, move |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..5).prop_map(Data::List),
                proptest::collection::btree_map(name(), inner, 0..4).prop_map(Data::Object),
            ]
        })
    }

    fn through(text: &str) -> String {
        let value = value_of_typed(&parse(text).expect("JSON")).expect("a value");
        typed_of_value(&value).expect("is shown").write()
    }

    proptest! {
        #[test]
        fn no_value_is_lost(d in any_data()) {
            let value = Value::encode(&d);
            let text = typed_of_value(&value).expect("is shown").write();
            prop_assert_eq!(value_of_typed(&parse(&text).expect("JSON")).expect("a value"), value);
        }
    }

    #[test]
    fn values_come_back_as_scalaris_sends_them() {
        for (sent, expected) in [
            (r#""hello""#, r#""hello""#),
            (
                r#"["a",[65,66],null,true,1.5,{"x":[1,"y"]}]"#,
                r#"["a",[65,66],null,true,1.50000000000000000000e+00,{"x":[1,"y"]}]"#,
            ),
            ("-1e-7", "-9.99999999999999954748e-08"),
            ("4.9e-324", "4.94065645841246544177e-324"),
            ("1.7976931348623157e308", "1.79769313486231570815e+308"),
            ("-0.0", "-0.00000000000000000000e+00"),
            ("1e0", "1.00000000000000000000e+00"),
            ("-0", "0"),
            (
                "1606938044258990275541962092341162602522202993782792835301376",
                "1606938044258990275541962092341162602522202993782792835301376",
            ),
            ("[-1]", "[-1]"),
            ("[]", "[]"),
            (r#""\u00e4\u00f6""#, r#""äö""#),
            (r#"{"b":1,"a":{"":[]}}"#, r#"{"a":{"":[]},"b":1}"#),
        ] {
            let typed = format!(r#"{{"type":"as_is","value":{sent}}}"#);
            assert_eq!(through(&typed), format!(r#"{{"type":"as_is","value":{expected}}}"#), "{sent}");
        }
        assert_eq!(
            through(r#"{"value":"AAEC/w==","type":"as_bin"}"#),
            r#"{"type":"as_bin","value":"AAEC/w=="}"#
        );
        assert_eq!(
            through(r#"{"type":"as_bin","value":"AAEC\n/w\n"}"#),
            r#"{"type":"as_bin","value":"AAEC/w=="}"#
        );
        let big = format!(r#"{{"type":"as_is","value":{}}}"#, "9".repeat(INTEGER_DIGITS_MAX - 300));
        assert_eq!(through(&big), big);
    }

    #[test]
    fn an_object_that_looks_like_a_tagged_one_round_trips() {
        for inner in [
            r#"{"type":"as_bin","value":"AAE="}"#,
            r#"{"type":"as_bin","value":"not base64!"}"#,
            r#"{"type":"as_is","value":{"type":"as_bin","value":"AAE="}}"#,
            r#"{"type":"as_is","value":{"type":"as_is","value":{"type":"as_bin","value":"AAE="}}}"#,
            r#"{"type":"as_is","value":1}"#,
            r#"{"type":"as_double","value":"NaN"}"#,
        ] {
            let typed = format!(r#"{{"type":"as_is","value":[{inner}]}}"#);
            assert_eq!(through(&typed), typed);
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for text in [
            "\"plain\"",
            "1",
            r#"{"type":"as_is"}"#,
            r#"{"type":"as_is","value":1,"more":2}"#,
            r#"{"type":"as_is","type":"as_is"}"#,
            r#"{"type":"as_text","value":"x"}"#,
            r#"{"type":"as_bin","value":"*"}"#,
            r#"{"type":"as_bin","value":5}"#,
            r#"{"type":5,"value":5}"#,
        ] {
            assert!(value_of_typed(&parse(text).expect("JSON")).is_err(), "{text}");
        }
        let long = Json::Number("9".repeat(INTEGER_DIGITS_MAX + 1).into());
        assert!(value_of_json(&long).is_err());
        let huge = Value::encode(&Data::List(vec![Data::Int(BigInt::from(1) << 218_000)]));
        assert_eq!(typed_of_value(&huge), Err(Unrepresentable));
    }

    #[test]
    fn the_estimate_of_the_text_counts_each_escape() {
        for (unit, escape_bytes) in [("a", 0), ("\"", 1), ("\\", 1), ("\n", 1), ("\t", 1), ("\u{1}", 5)] {
            // The string's tag counts as a control character.
            assert_eq!(json_bytes(&Value::string(&unit.repeat(100))), 6 + 100 * (1 + escape_bytes));
        }
    }

    #[test]
    fn nesting_is_that_of_the_store() {
        let nested = |n: usize| parse(&format!("{}1{}", "[".repeat(n), "]".repeat(n))).expect("JSON");
        assert!(value_of_json(&nested(DEPTH_MAX)).is_ok());
        assert!(value_of_json(&nested(DEPTH_MAX + 1)).is_err());
    }
}
