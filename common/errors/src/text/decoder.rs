//! Turns a file's bytes into text: UTF-8, or UTF-16 if it has that byte order mark. The mark is removed.
//!
//! Invariant: decoding is never lossy, and no encoding is guessed. Invalid input is rejected with its line
//! and the reason.

use encoding_rs::{DecoderResult, UTF_8, WINDOWS_1252, mem};

/// What is at the place where text cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    /// An invalid UTF-8 byte.
    #[error("the byte {} is not UTF-8", byte_text(*.0))]
    Byte(u8),
    /// An incomplete or invalid character of the named encoding.
    #[error("the {0} text is truncated or invalid")]
    Character(&'static str),
    /// A NUL character, which no text has.
    #[error("there is a NUL character, as in UTF-16 without a byte order mark, UTF-32 or binary data")]
    Nul,
}

impl Undecodable {
    /// The suggested fix.
    pub fn fix(self) -> &'static str {
        match self {
            Undecodable::Byte(_) | Undecodable::Character(_) => {
                "save it as UTF-8, or convert it: iconv -f WINDOWS-1252 -t UTF-8 FILE (substitute its actual encoding)"
            }
            Undecodable::Nul => {
                "save it as UTF-8, or convert it: iconv -f UTF-16LE -t UTF-8 FILE (substitute its actual encoding)"
            }
        }
    }
}

/// A byte, with its meaning in Latin-1.
fn byte_text(byte: u8) -> String {
    let c = char::from(byte);
    if c.is_alphanumeric() { format!("0x{byte:02X} ({c} in Latin-1)") } else { format!("0x{byte:02X}") }
}

/// Why a file could not be decoded as text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {found}")]
pub struct EncodingError {
    line: usize,
    found: Undecodable,
}

impl EncodingError {
    /// The suggested fix.
    pub fn fix(&self) -> &'static str {
        self.found.fix()
    }
}

/// Decodes a file in chunks, which may end inside a character.
pub struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Decoder {
        Decoder(UTF_8.new_decoder())
    }
}

impl Decoder {
    /// Decodes the next chunk into `text`, which it clears first. After an error, `text` has what precedes
    /// the flaw, and no chunk may follow.
    pub fn decode(&mut self, chunk: &[u8], is_last: bool, text: &mut String) -> Result<(), Undecodable> {
        let room = self.0.max_utf8_buffer_length_without_replacement(chunk.len());
        text.clear();
        text.reserve(room.expect("the chunk is in memory"));
        let (result, read) = self.0.decode_to_string_without_replacement(chunk, text, is_last);
        if let Some(at) = text.find('\0') {
            text.truncate(at);
            return Err(Undecodable::Nul);
        }
        let DecoderResult::Malformed(invalid_bytes, bytes_after) = result else { return Ok(()) };
        // The invalid bytes may have begun in the previous chunk.
        match read.checked_sub(usize::from(invalid_bytes + bytes_after)).and_then(|at| chunk.get(at)) {
            Some(&byte) if self.0.encoding() == UTF_8 => Err(Undecodable::Byte(byte)),
            Some(_) | None => Err(Undecodable::Character(self.0.encoding().name())),
        }
    }
}

/// Decodes a whole file.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let mut text = String::new();
    let result = Decoder::default().decode(bytes, true, &mut text);
    // Some programs end lines with a carriage return alone.
    if !text.contains('\n') {
        text = text.replace('\r', "\n");
    }
    match result {
        Ok(()) => Ok(text),
        Err(found) => Err(EncodingError { line: 1 + text.matches('\n').count(), found }),
    }
}

/// Whether text is UTF-8 that a program has decoded as Windows-1252 or Latin-1, such as `KÃ¶ln`.
pub fn is_misdecoded(text: &str) -> bool {
    if text.is_ascii() {
        return false;
    }
    if mem::is_str_latin1(text) {
        return str::from_utf8(&mem::encode_latin1_lossy(text)).is_ok();
    }
    let (bytes, _, has_other_characters) = WINDOWS_1252.encode(text);
    !has_other_characters && str::from_utf8(&bytes).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"ort\": \"Köln 😀\"}\r\n";

    fn utf_16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn the_byte_order_mark_selects_the_encoding_wherever_the_chunks_end() {
        let marked = format!("\u{feff}{TEXT}");
        let (le, be) = (utf_16(&marked, u16::to_le_bytes), utf_16(&marked, u16::to_be_bytes));
        for bytes in [TEXT.as_bytes(), marked.as_bytes(), &le, &be] {
            assert_eq!(decode(bytes).as_deref(), Ok(TEXT));
            for (start, end) in (0..=bytes.len()).map(|at| bytes.split_at(at)) {
                let (mut decoder, mut first, mut second) = (Decoder::default(), String::new(), String::new());
                decoder.decode(start, false, &mut first).unwrap();
                decoder.decode(end, true, &mut second).unwrap();
                assert_eq!(first + &second, TEXT);
            }
        }
        assert_eq!(decode(b""), Ok(String::new()));
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
    }

    #[test]
    fn encoding_errors_report_their_line_and_cause() {
        let (le, be) = (utf_16(TEXT, u16::to_le_bytes), utf_16(TEXT, u16::to_be_bytes));
        let files: [(&[u8], &str); 9] = [
            (b"a = 1\nort = \"K\xf6ln\"\n", "line 2: the byte 0xF6 (ö in Latin-1) is not UTF-8"),
            (b"\xef\xbb\xbfa\rcaf\xe9 ", "line 2: the byte 0xE9"),
            (b"a\xff\xfe", "line 1: the byte 0xFF"),
            (b"K\xc3", "line 1: the byte 0xC3"),
            (b"abc\ndef\0", "line 2: there is a NUL character"),
            (b"\xff\xfea", "line 1: the UTF-16LE text is truncated"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
            (&le, "UTF-16 without a byte order mark"),
            (&be, "UTF-16 without a byte order mark"),
        ];
        for (bytes, cause) in files {
            let error = decode(bytes).expect_err(cause).to_string();
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn text_that_was_opened_in_the_wrong_encoding_is_recognised() {
        assert!(["KÃ¶ln", "â‚¬", "â\u{82}¬"].into_iter().all(is_misdecoded));
        assert!(!["plain", "Köln", "€", "東京"].into_iter().any(is_misdecoded));
    }
}
