//! The text form that secrets and credentials share: `KIND-VERSION.FIELD.….CHECKSUM`.
//!
//! It needs no quotes in a shell, YAML or an HTTP header. The checksum detects a line that was cut or
//! mistyped.
//!
//! Invariant: no error repeats any part of a line.
//!
//! Source: `docs/design/secret-format.md`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

/// The start of a ring's secret.
pub const SECRET: &str = "kvnode-secret-";
/// The start of a user's credential.
pub const CREDENTIAL: &str = "kvnode-credential-";
const VERSION: &str = "1";

/// Why a line cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LineError {
    /// The checksum or a field is wrong.
    #[error("is incomplete or was changed")]
    Damaged,
    /// The line has an unknown version.
    #[error("was written by a newer version of kvnode")]
    Newer,
}

/// Whether the text starts like a line of this kind. A file name or a token that merely starts with the same
/// words does not.
pub fn is_of_kind(text: &str, kind: &str) -> bool {
    const FIELDS_CHARS_MIN: usize = 40;
    text.strip_prefix(kind)
        .and_then(|rest| rest.split_once('.'))
        .is_some_and(|(version, fields)| version.parse::<u8>().is_ok() && fields.len() >= FIELDS_CHARS_MIN)
}

/// Whether a line of this kind is anywhere in the text.
pub(crate) fn contains(text: &str, kind: &str) -> bool {
    text.match_indices(kind).any(|(start, _)| is_of_kind(&text[start..], kind))
}

/// Whether a ring's secret is anywhere in the text.
pub fn contains_secret(text: &str) -> bool {
    contains(text, SECRET)
}

fn checksum(body: &str) -> String {
    format!("{:08x}", crc32fast::hash(body.as_bytes()))
}

/// Joins fields, which must not contain a dot.
pub fn join(kind: &str, fields: &[String]) -> String {
    let body = format!("{kind}{VERSION}.{}", fields.join("."));
    format!("{body}.{}", checksum(&body))
}

/// The fields of a line of this kind.
pub fn split<'a>(kind: &str, line: &'a str) -> Result<Vec<&'a str>, LineError> {
    let (body, _) =
        line.rsplit_once('.').filter(|(body, sum)| checksum(body) == *sum).ok_or(LineError::Damaged)?;
    let mut fields = body.strip_prefix(kind).ok_or(LineError::Damaged)?.split('.');
    if fields.next() == Some(VERSION) { Ok(fields.collect()) } else { Err(LineError::Newer) }
}

/// A field that holds bytes.
pub fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The bytes of a field.
pub fn decode(field: &str) -> Result<Vec<u8>, LineError> {
    URL_SAFE_NO_PAD.decode(field).map_err(|_| LineError::Damaged)
}
