//! A JSON parser and serializer for the strict grammar of RFC 8259.
//!
//! It exists for compatibility with Scalaris, not for speed. `serde_json::Value` differs from what clients
//! rely on:
//! - It sorts object members and merges duplicates. Responses keep Scalaris' member order.
//! - It rewrites the exponents of numbers. IDs are echoed unchanged, so numbers stay text here, and
//!   [`crate::value`] interprets them.
//! - It parses at most 128 levels. A stored value may have that many, and its envelope adds more.
//! - With integers of any size enabled, it reads an object with the member `$serde_json::private::Number` as
//!   a number.
//!
//! Invariants:
//! 1. No input causes a panic or nests deeper than [`DEPTH_MAX`]. Invalid JSON is a [`ParseError`].
//! 2. `parse(write(j))` is `j`. The output has no line feed and is valid UTF-8.
//!
//! Differences from Scalaris: text is always UTF-8, whereas Scalaris sends Latin-1 for some strings and drops
//! the connection for others. A lone surrogate is a parse error.

use runtime::json_scan::DEPTH_MAX;

/// A parsed JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, as its text.
    Number(Box<str>),
    /// A string.
    String(String),
    /// An array.
    Array(Vec<Json>),
    /// An object; a name may occur twice.
    Object(Vec<(String, Json)>),
    /// An object that is already written as text, which is far smaller than its tree. The parser never
    /// returns it.
    Serialized(Box<str>),
}

/// The text is not JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not JSON at byte {at}")]
pub struct ParseError {
    /// The byte offset of the error.
    pub at: usize,
}

impl Json {
    /// A string.
    pub fn string(text: impl Into<String>) -> Json {
        Json::String(text.into())
    }

    /// An integer.
    pub fn integer(i: impl ToString) -> Json {
        Json::Number(i.to_string().into())
    }

    /// An object with these members in this order.
    pub fn object<const N: usize>(members: [(&str, Json); N]) -> Json {
        Json::Object(members.into_iter().map(|(name, j)| (name.to_owned(), j)).collect())
    }

    /// The first member called `name`, if this is an object.
    pub(crate) fn member(&self, name: &str) -> Option<&Json> {
        let Json::Object(members) = self else { return None };
        members.iter().find(|(n, _)| n == name).map(|(_, json)| json)
    }

    /// Estimates the serialized length in bytes.
    pub fn size(&self) -> usize {
        match self {
            Json::Null | Json::Bool(_) => 4,
            Json::Number(text) | Json::Serialized(text) => text.len(),
            Json::String(text) => text.len() + 2,
            Json::Array(items) => items.iter().map(|j| j.size() + 1).sum::<usize>() + 2,
            Json::Object(members) => members.iter().map(|(n, j)| n.len() + j.size() + 4).sum::<usize>() + 2,
        }
    }

    /// Serializes the value.
    pub fn write(&self) -> String {
        let mut out = String::new();
        self.write_to(&mut out);
        out
    }

    /// Serializes the value, appending to `out`.
    pub fn write_to(&self, out: &mut String) {
        match self {
            Json::Null => out.push_str("null"),
            Json::Bool(b) => out.push_str(if *b { "true" } else { "false" }),
            Json::Number(text) | Json::Serialized(text) => out.push_str(text),
            Json::String(text) => write_string(out, text),
            Json::Array(items) => {
                out.push('[');
                for (i, item) in items.iter().enumerate() {
                    if i > 0 {
                        out.push(',');
                    }
                    item.write_to(out);
                }
                out.push(']');
            }
            Json::Object(members) => {
                out.push('{');
                for (i, (name, item)) in members.iter().enumerate() {
                    if i > 0 {
                        out.push(',');
                    }
                    write_string(out, name);
                    out.push(':');
                    item.write_to(out);
                }
                out.push('}');
            }
        }
    }
}

/// Splits `text` before the first character that needs an escape in a JSON string.
fn split_plain(text: &str) -> (&str, &str) {
    text.split_at(formats::json::plain_len(text.as_bytes()))
}

fn write_string(out: &mut String, mut text: &str) {
    out.push('"');
    loop {
        let (plain, rest) = split_plain(text);
        out.push_str(plain);
        let mut rest = rest.chars();
        match rest.next() {
            None => return out.push('"'),
            Some('"') => out.push_str("\\\""),
            Some('\\') => out.push_str("\\\\"),
            Some('\u{8}') => out.push_str("\\b"),
            Some('\u{c}') => out.push_str("\\f"),
            Some('\n') => out.push_str("\\n"),
            Some('\r') => out.push_str("\\r"),
            Some('\t') => out.push_str("\\t"),
            Some(c) => out.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
        text = rest.as_str();
    }
}

/// Parses a JSON text, ignoring surrounding whitespace.
pub fn parse(text: &str) -> Result<Json, ParseError> {
    let mut parser = Parser { text, at: 0 };
    let json = parser.value(0)?;
    parser.skip_whitespace();
    if parser.at == text.len() { Ok(json) } else { Err(parser.error()) }
}

/// A cursor in a JSON text.
struct Parser<'a> {
    text: &'a str,
    /// The byte offset, always on a character boundary.
    at: usize,
}

impl<'a> Parser<'a> {
    fn error(&self) -> ParseError {
        ParseError { at: self.at }
    }

    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn skip_whitespace(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.at += 1;
        }
    }

    /// Skips `token` if it is next.
    #[inline]
    fn take(&mut self, token: &str) -> bool {
        let is_next = self.text.as_bytes()[self.at..].starts_with(token.as_bytes());
        if is_next {
            self.at += token.len();
        }
        is_next
    }

    fn expect(&mut self, token: &str) -> Result<(), ParseError> {
        if self.take(token) { Ok(()) } else { Err(self.error()) }
    }

    /// Parses the next value, which is nested in `depth` arrays and objects.
    fn value(&mut self, depth: usize) -> Result<Json, ParseError> {
        self.skip_whitespace();
        match self.peek() {
            Some(b'{') => self.items("}", depth, Self::member).map(Json::Object),
            Some(b'[') => self.items("]", depth, Self::value).map(Json::Array),
            Some(b'"') => self.string().map(Json::String),
            Some(b'-' | b'0'..=b'9') => self.number(),
            Some(b't') => self.expect("true").map(|()| Json::Bool(true)),
            Some(b'f') => self.expect("false").map(|()| Json::Bool(false)),
            Some(b'n') => self.expect("null").map(|()| Json::Null),
            _ => Err(self.error()),
        }
    }

    /// Parses the comma-separated items of an array or an object, from its opening bracket to `end`.
    #[inline]
    fn items<T>(
        &mut self,
        end: &str,
        depth: usize,
        item: impl Fn(&mut Self, usize) -> Result<T, ParseError>,
    ) -> Result<Vec<T>, ParseError> {
        if depth >= DEPTH_MAX {
            return Err(self.error());
        }
        self.at += 1;
        let mut items = Vec::new();
        self.skip_whitespace();
        while !self.take(end) {
            if !items.is_empty() {
                self.expect(",")?;
            }
            items.push(item(self, depth + 1)?);
            self.skip_whitespace();
        }
        Ok(items)
    }

    fn member(&mut self, depth: usize) -> Result<(String, Json), ParseError> {
        self.skip_whitespace();
        if self.peek() != Some(b'"') {
            return Err(self.error());
        }
        let name = self.string()?;
        self.skip_whitespace();
        self.expect(":")?;
        Ok((name, self.value(depth)?))
    }

    fn digits(&mut self) -> Result<(), ParseError> {
        let start = self.at;
        while let Some(b'0'..=b'9') = self.peek() {
            self.at += 1;
        }
        if self.at > start { Ok(()) } else { Err(self.error()) }
    }

    fn number(&mut self) -> Result<Json, ParseError> {
        let start = self.at;
        self.take("-");
        if !self.take("0") {
            self.digits()?;
        }
        if self.take(".") {
            self.digits()?;
        }
        if self.take("e") || self.take("E") {
            let _ = self.take("+") || self.take("-");
            self.digits()?;
        }
        let text = self.text.get(start..self.at).unwrap_or_default();
        // Erlang has no number beyond the range of a double either.
        let is_double = text.contains(['.', 'e', 'E']);
        if is_double && !text.parse::<f64>().is_ok_and(f64::is_finite) {
            return Err(ParseError { at: start });
        }
        Ok(Json::Number(text.into()))
    }

    /// Consumes string contents up to the next quote, escape or control character.
    fn plain(&mut self) -> &'a str {
        let (plain, _) = split_plain(self.rest());
        self.at += plain.len();
        plain
    }

    fn string(&mut self) -> Result<String, ParseError> {
        self.at += 1;
        let mut out = self.plain().to_owned();
        loop {
            match self.peek() {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(out);
                }
                Some(b'\\') => {
                    self.at += 1;
                    out.push(self.escape()?);
                    out.push_str(self.plain());
                }
                _ => return Err(self.error()),
            }
        }
    }

    fn escape(&mut self) -> Result<char, ParseError> {
        let c = match self.peek() {
            Some(b'u') => {
                self.at += 1;
                return self.code_point();
            }
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b @ (b'"' | b'\\' | b'/')) => char::from(b),
            _ => return Err(self.error()),
        };
        self.at += 1;
        Ok(c)
    }

    fn code_point(&mut self) -> Result<char, ParseError> {
        let at = self.at;
        let first = self.hex4()?;
        let point = if (0xd800..0xdc00).contains(&first) && self.take("\\u") {
            let second = self.hex4()?;
            if !(0xdc00..0xe000).contains(&second) {
                return Err(ParseError { at });
            }
            0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00)
        } else {
            first
        };
        // Scalaris has no strings with U+0000.
        char::from_u32(point).filter(|c| *c != '\0').ok_or(ParseError { at })
    }

    fn hex4(&mut self) -> Result<u32, ParseError> {
        let digits = self.rest().get(..4).filter(|d| d.bytes().all(|b| b.is_ascii_hexdigit()));
        let value = digits.and_then(|d| u32::from_str_radix(d, 16).ok()).ok_or(self.error())?;
        self.at += 4;
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(crate) fn any_json() -> impl Strategy<Value = Json> {
        let leaf = prop_oneof![
            Just(Json::Null),
            any::<bool>().prop_map(Json::Bool),
            any::<i128>().prop_map(Json::integer),
            any::<f64>()
                .prop_filter("JSON has finite numbers", |d| d.is_finite())
                .prop_map(|d| Json::Number(format!("{d:e}").into())),
            "[^\u{0}]{0,12}".prop_map(Json::String),
        ];
        leaf.prop_recursive(5, 48, 5, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..5).prop_map(Json::Array),
                proptest::collection::vec(("[^\u{0}]{0,5}", inner), 0..5).prop_map(Json::Object),
            ]
        })
    }

    proptest! {
        #[test]
        fn serialized_values_round_trip(j in any_json()) {
            let text = j.write();
            prop_assert!(!text.contains('\n'));
            prop_assert_eq!(parse(&text), Ok(j));
        }

        #[test]
        fn serde_json_accepts_all_that_this_parser_accepts(text in "[\\[\\]{}\",:0-9eE.+\\-a-fnrtu\\\\ l]{0,24}") {
            if parse(&text).is_ok() {
                prop_assert!(serde_json::from_str::<serde_json::Value>(&text).is_ok());
            }
        }

        #[test]
        fn this_parser_accepts_what_serde_json_accepts(j in any_json(), cut in 0usize..40, with in "[\\[\\]{}\",:0e. ]{0,3}") {
            let mut text = j.write();
            let at = (0..=cut.min(text.len())).rev().find(|i| text.is_char_boundary(*i)).unwrap_or(0);
            text.insert_str(at, &with);
            let other = serde_json::from_str::<serde_json::Value>(&text);
            let differs = text.contains('e') || text.contains('.') || text.contains("\\u0000");
            prop_assert!(parse(&text).is_ok() == other.is_ok() || differs);
        }
    }

    #[test]
    fn escapes_and_pairs_of_surrogates_are_characters() {
        assert_eq!(parse(r#""\u00e4\ud834\udd1e\/\n""#), Ok(Json::string("ä𝄞/\n")));
        for broken in
            [r#""\ud834""#, r#""\ud834\u0041""#, r#""\udd1e""#, r#""\u00""#, r#""\u+123""#, r#""\x""#]
        {
            assert!(parse(broken).is_err(), "{broken}");
        }
    }

    #[test]
    fn texts_that_scalaris_rejects_are_rejected() {
        for text in
            ["", " ", "{", "{}x", "\"\\u0000\"", "\"\n\"", "01", "1.", "+1", "1e999", "[1,]", "nul", "{1:2}"]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn control_characters_are_written_as_scalaris_writes_them() {
        assert_eq!(Json::string("\u{1}\u{1f}\t\"/\\ä").write(), r#""\u0001\u001f\t\"/\\ä""#);
    }

    #[test]
    fn nesting_is_bounded() {
        let nested = |n: usize| format!("{}{}", "[".repeat(n), "]".repeat(n));
        assert!(parse(&nested(DEPTH_MAX)).is_ok());
        assert!(parse(&nested(DEPTH_MAX + 1)).is_err());
        assert!(parse(&"[".repeat(1 << 20)).is_err());
    }
}
