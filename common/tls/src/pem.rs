//! Reads PEM files as editors, Windows and `cat` leave them, and writes certificates as PEM.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// A DER certificate as PEM.
pub fn certificate_pem(der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
}

/// The text of a PEM file, with one marker or line of base64 on each line.
///
/// PEM is ASCII, so whatever is not is a byte order mark, the padding of UTF-16, or part of a comment.
/// Dropping that also reads a bundle of files that each have their own mark and encoding.
pub fn pem_text(bytes: &[u8]) -> String {
    let ascii: String = bytes.iter().filter(|b| matches!(b, 1..=0x7f)).map(|b| char::from(*b)).collect();
    // A file without a final line break was joined to the next one.
    let ascii = ascii.replace("----------BEGIN ", "-----\n-----BEGIN ");
    ascii
        .split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// How many certificates the text seems to hold. A parser skips those whose first line is damaged.
pub(crate) fn certificate_count(text: &str) -> usize {
    text.lines().filter(|line| line.trim_matches(['-', ' ']) == "END CERTIFICATE").count()
}
