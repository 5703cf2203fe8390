//! Decoding, trimming and escaping of external text: settings, arguments and files.
//!
//! Invariant: decoding is never lossy. Invalid input is rejected with its position and the reason.

mod shell;
mod toml;

pub use shell::{shell_path, shell_word};
pub use toml::decode_toml;

use core::fmt;

/// Quote pairs that remain around a value when no shell has processed it.
const QUOTES: &[(char, char)] = &[('"', '"'), ('\'', '\''), ('“', '”'), ('‘', '’')];

/// Strips surrounding whitespace, invisible characters and one pair of quotes, which `docker --env-file` and
/// similar tools leave in place.
pub fn trimmed(text: &str) -> &str {
    let is_nothing = |c: char| {
        c.is_whitespace() || c.is_control() || matches!(c, '\u{feff}' | '\u{200b}'..='\u{200f}' | '\u{2060}')
    };
    let text = text.trim_matches(is_nothing);
    // In `"a","b"` the first and last quotes are not a pair.
    let inner = |(open, close): &(char, char)| {
        text.strip_prefix(*open)?.strip_suffix(*close).filter(|t| !t.contains([*open, *close]))
    };
    QUOTES.iter().find_map(inner).map_or(text, |t| t.trim_matches(is_nothing))
}

/// Escapes invalid UTF-8 (`\xFF`) and control characters (`\u{1b}`) other than newline and tab.
pub fn escape_for_terminal(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if c.is_control() && !matches!(c, '\n' | '\t') {
                out.extend(c.escape_debug());
            } else {
                out.push(c);
            }
        }
        out.extend(chunk.invalid().iter().map(|b| format!("\\x{b:02X}")));
    }
    out
}

/// Why bytes could not be decoded as text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodingError {
    /// An invalid UTF-8 byte.
    #[error("line {line}: the byte 0x{byte:02X}{} is not UTF-8", latin(*byte))]
    Byte {
        /// The line number, starting at 1.
        line: usize,
        /// The invalid byte.
        byte: u8,
    },
    /// The input appears to be UTF-16 but has no byte order mark.
    #[error("it looks like {0} without a byte order mark")]
    MissingBom(&'static str),
    /// The encoding is unsupported or malformed.
    #[error("it is {0}")]
    Encoding(&'static str),
    /// The input contains a NUL character.
    #[error("line {line}: unexpected NUL character")]
    Nul {
        /// The line number, starting at 1.
        line: usize,
    },
}

impl EncodingError {
    /// The suggested fix.
    pub fn fix(&self) -> &'static str {
        match self {
            EncodingError::Byte { .. } => {
                "save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8 FILE (substitute its actual encoding)"
            }
            EncodingError::MissingBom(_) | EncodingError::Encoding(_) | EncodingError::Nul { .. } => {
                "save it as UTF-8, or convert it: iconv -f UTF-16LE -t UTF-8 FILE (substitute its actual encoding)"
            }
        }
    }
}

/// The byte's meaning in Latin-1, for error messages.
fn latin(byte: u8) -> impl fmt::Display {
    let c = char::from(byte);
    if c.is_alphanumeric() { format!(" ({c} in Latin-1)") } else { String::new() }
}

/// Decodes a file as UTF-8, or as UTF-16 if it has that byte order mark. The mark is removed.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    if bytes.starts_with(b"\xff\xfe\0\0") || bytes.starts_with(b"\0\0\xfe\xff") {
        return Err(EncodingError::Encoding("UTF-32"));
    }
    if let Some(rest) = bytes.strip_prefix(b"\xff\xfe") {
        return utf_16(rest, u16::from_le_bytes);
    }
    if let Some(rest) = bytes.strip_prefix(b"\xfe\xff") {
        return utf_16(rest, u16::from_be_bytes);
    }
    let bytes = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    if let Some(name) = detect_utf_16(bytes) {
        return Err(EncodingError::MissingBom(name));
    }
    let text = core::str::from_utf8(bytes).map_err(|e| {
        let at = e.valid_up_to();
        EncodingError::Byte { line: line_at(bytes, at), byte: bytes.get(at).copied().unwrap_or_default() }
    })?;
    match text.find('\0') {
        Some(at) => Err(EncodingError::Nul { line: line_at(bytes, at) }),
        None => Ok(normalize_line_endings(text.to_owned())),
    }
}

/// Some programs end lines with a carriage return alone.
fn normalize_line_endings(text: String) -> String {
    if text.contains('\n') { text } else { text.replace('\r', "\n") }
}

/// A suffix for a parse error at byte offset `at`, if the character there is not ASCII but may look like it.
pub fn look_alike_hint(text: &str, at: usize) -> String {
    match text.get(at..).and_then(|rest| rest.chars().next()) {
        Some(c) if !c.is_ascii() => {
            let shown = if c.is_whitespace() || c.is_control() { String::new() } else { format!("{c}, ") };
            format!(
                "; found {shown}U+{:04X}, which is not an ASCII quote, space, letter or digit",
                u32::from(c)
            )
        }
        _ => String::new(),
    }
}

fn line_at(bytes: &[u8], at: usize) -> usize {
    1 + bytes.iter().take(at).filter(|b| **b == b'\n').count()
}

fn utf_16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().map(|p| unit(*p))).collect();
    match text {
        Ok(text) if rest.is_empty() => Ok(normalize_line_endings(text)),
        _ => Err(EncodingError::Encoding("truncated or invalid UTF-16")),
    }
}

/// Recognizes `UTF-16LE` or `UTF-16BE` without a byte order mark: Western text has a zero in every other byte.
pub fn detect_utf_16(bytes: &[u8]) -> Option<&'static str> {
    let (pairs, _) = bytes.get(..bytes.len().min(512))?.as_chunks::<2>();
    let half = pairs.len() / 2;
    let zeros = |at: usize| pairs.iter().filter(|p| p.get(at) == Some(&0)).count();
    match (zeros(0), zeros(1)) {
        (_, low) if low > half && half > 0 => Some("UTF-16LE"),
        (high, _) if high > half && half > 0 => Some("UTF-16BE"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn surrounding_whitespace_and_quotes_are_trimmed() {
        for text in [
            "10.2.1.3",
            " 10.2.1.3 ",
            "10.2.1.3\r",
            "10.2.1.3\r\n",
            "\"10.2.1.3\"",
            "'10.2.1.3'",
            " \" 10.2.1.3 \"\r",
            "\u{feff}10.2.1.3",
            "10.2.1.3\u{a0}",
            "10.2.1.3\u{200b}",
            "“10.2.1.3”",
            "\t10.2.1.3",
        ] {
            assert_eq!(trimmed(text), "10.2.1.3", "{text:?}");
        }
        for nothing in ["", " ", "\"\"", "''", "\" \"", "\r\n"] {
            assert_eq!(trimmed(nothing), "", "{nothing:?}");
        }
        assert_eq!(trimmed("\"a"), "\"a", "an unpaired quote stays");
        assert_eq!(trimmed("\""), "\"");
        assert_eq!(trimmed("\"a\",\"b\""), "\"a\",\"b\"", "a list of two");
    }

    #[test]
    fn terminal_escape_sequences_are_escaped() {
        assert_eq!(escape_for_terminal(b"K\xc3\xb6ln\t1\n"), "Köln\t1\n");
        assert_eq!(escape_for_terminal(b"\x1b]0;title\x07\r\n\xff"), "\\u{1b}]0;title\\u{7}\\r\n\\xFF");
    }

    #[test]
    fn the_byte_order_mark_selects_the_encoding() {
        let text = "{\"ort\": \"Köln 😀\"}\r\n";
        let le: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let be: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", le.as_slice()].concat(),
            [b"\xfe\xff", be.as_slice()].concat(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(&le), Err(EncodingError::MissingBom("UTF-16LE")));
        assert_eq!(decode(&be), Err(EncodingError::MissingBom("UTF-16BE")));
        assert_eq!(decode(b""), Ok(String::new()));
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
    }

    #[test]
    fn a_look_alike_character_is_named() {
        assert!(look_alike_hint("{“a”: 1}", 1).contains("“, U+201C"));
        assert!(look_alike_hint("a\u{a0}= 1", 1).contains("found U+00A0"));
        assert_eq!(
            (look_alike_hint("ab", 1), look_alike_hint("ab", 2), look_alike_hint("ä", 1)),
            Default::default()
        );
    }

    #[test]
    fn encoding_errors_report_their_line() {
        let latin = decode(b"a = 1\nort = \"K\xf6ln\"\n").expect_err("Latin-1");
        assert_eq!(latin, EncodingError::Byte { line: 2, byte: 0xf6 });
        assert!(latin.to_string().contains("line 2") && latin.to_string().contains('ö'), "{latin}");
        assert!(matches!(decode(b"a\xff\xfe"), Err(EncodingError::Byte { line: 1, byte: 0xff })));
        assert!(matches!(decode(b"abc\ndef\0"), Err(EncodingError::Nul { line: 2 })));
        assert!(matches!(decode(b"\xff\xfea"), Err(EncodingError::Encoding(_))));
        assert!(matches!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(EncodingError::Encoding("UTF-32"))));
    }
}
