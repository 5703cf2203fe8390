//! Decodes a stream of UTF-8 or UTF-16, and counts its lines.
//!
//! Invariant: decoding is never lossy. The text before an invalid byte is delivered, and then an error with
//! that byte's line.

use super::record::{RECORD_BYTES_MAX, ReadError};
use errors::text::{Decoder, Undecodable};
use std::io::Read;

const CHUNK_BYTES: u64 = 32 << 10;
/// The start of files that people mistake for text.
const SIGNATURES: [(&[u8], &str, &str); 5] = [
    (b"\x89KVBACK", "it is a backup", "omit --format, or load all of it with 'kvnode restore FILE'"),
    (b"PK\x03\x04", "it is a ZIP archive or a workbook", "unpack it, or save the sheet as CSV UTF-8"),
    (b"\xd0\xcf\x11\xe0", "it is a workbook", "save the sheet as CSV UTF-8"),
    (b"age-encryption.org/", "it is encrypted", "name the file instead of piping it, and pass --secret-file"),
    (b"\x1f\x8b", "it is compressed with gzip", "unpack it: gzip -dc FILE | kvnode import -"),
];

/// Decoded text, without a byte order mark.
pub(super) struct Text<R> {
    input: R,
    decoder: Decoder,
    /// The last chunk that was read.
    raw: Vec<u8>,
    /// What follows `decoded`, if that is not text.
    flaw: Option<Undecodable>,
    is_at_end: bool,
    decoded: String,
    /// How much of `decoded` has been consumed.
    position: usize,
    line: u64,
    is_after_cr: bool,
}

impl<R: Read> Text<R> {
    pub(super) fn new(input: R) -> Result<Text<R>, ReadError> {
        let mut text = Text {
            input,
            decoder: Decoder::default(),
            raw: Vec::new(),
            flaw: None,
            is_at_end: false,
            decoded: String::new(),
            position: 0,
            line: 1,
            is_after_cr: false,
        };
        text.read_chunk()?;
        if let Some((_, cause, fix)) = SIGNATURES.iter().find(|(start, ..)| text.raw.starts_with(start)) {
            return Err(ReadError::new(1, *cause, fix));
        }
        // A program that adds a byte order mark may have kept the one that was there.
        while text.peek()?.starts_with('\u{feff}') {
            text.consume('\u{feff}'.len_utf8());
        }
        Ok(text)
    }

    /// The number of the line that the next character is on.
    pub(super) fn line(&self) -> u64 {
        self.line
    }

    /// Some of the text that follows. It is empty only at the end.
    pub(super) fn peek(&mut self) -> Result<&str, ReadError> {
        while self.position == self.decoded.len() {
            if let Some(flaw) = self.flaw {
                return Err(ReadError::new(self.line, flaw.to_string(), flaw.fix()));
            }
            if self.is_at_end {
                break;
            }
            self.read_chunk()?;
        }
        Ok(&self.decoded[self.position..])
    }

    /// Moves past the first `bytes` of what [`Text::peek`] has shown.
    pub(super) fn consume(&mut self, bytes: usize) {
        let mut text = &self.decoded.as_bytes()[self.position..self.position + bytes];
        // A fast path: most text has no line end before its last byte, so only that byte is examined.
        if let Some((_, body @ [_, ..])) = text.split_last()
            && !body.contains(&b'\n')
            && !body.contains(&b'\r')
        {
            (text, self.is_after_cr) = (&text[body.len()..], false);
        }
        for &byte in text {
            self.line += u64::from(byte == b'\r' || byte == b'\n' && !self.is_after_cr);
            self.is_after_cr = byte == b'\r';
        }
        self.position += bytes;
    }

    /// Appends the text up to and including the next CR or LF. Returns false at the end of the input.
    /// `out` holds a record that starts on `first_line`.
    pub(super) fn append_line(&mut self, out: &mut String, first_line: u64) -> Result<bool, ReadError> {
        let before = out.len();
        loop {
            let rest = self.peek()?;
            let end = rest.find('\n');
            let end = rest[..end.unwrap_or(rest.len())].find('\r').or(end);
            let bytes = end.map_or(rest.len(), |at| at + 1);
            if out.len() + bytes > RECORD_BYTES_MAX {
                return Err(ReadError::too_long(first_line));
            }
            out.push_str(&rest[..bytes]);
            self.consume(bytes);
            if end.is_some() || bytes == 0 {
                return Ok(out.len() > before);
            }
        }
    }

    fn read_chunk(&mut self) -> Result<(), ReadError> {
        self.raw.clear();
        let read = self.input.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.raw);
        let bytes = read.map_err(|e| ReadError::new(self.line, e.to_string(), "pass a readable file"))?;
        self.is_at_end = u64::try_from(bytes).is_ok_and(|bytes| bytes < CHUNK_BYTES);
        self.flaw = self.decoder.decode(&self.raw, self.is_at_end, &mut self.decoded).err();
        self.position = 0;
        Ok(())
    }
}
