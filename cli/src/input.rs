//! Reads files and parses JSON, within the memory that this process may use.
//!
//! Parsed JSON can take hundreds of times the size of its text, if it consists of tiny objects. Its size is
//! therefore estimated before it is parsed.

use client::Value;
use config::{Layers, Settings};
use errors::text::{decode, json_mistake};
use errors::{Diagnostic, size_text};
use formats::json;
use runtime::json_scan::tree_bytes;
use serde::de::IgnoredAny;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;

/// The lowest value of `bytes_max`.
const BYTES_MAX_MIN: u64 = 256 << 20;

/// The most memory that one input may take: half of what a node would use by default.
fn bytes_max() -> u64 {
    let defaults = Layers::resolve(&BTreeMap::new(), &BTreeMap::new(), None);
    let defaults = defaults.and_then(|layers| Settings::from_layers(&layers));
    let bytes = defaults.map_or(0, |settings| settings.core.memory_bytes_max / 2);
    u64::try_from(bytes).unwrap_or(u64::MAX).max(BYTES_MAX_MIN)
}

fn check_size(text: &str) -> Result<(), String> {
    let bytes = u64::try_from(tree_bytes(text.as_bytes(), |_| ())).unwrap_or(u64::MAX);
    // The first comparison spares ordinary inputs the work of `bytes_max`.
    if bytes <= BYTES_MAX_MIN || bytes <= bytes_max() {
        return Ok(());
    }
    let (bytes, bytes_max) = (size_text(bytes), size_text(bytes_max()));
    Err(format!("its lists and objects would take {bytes} of memory, and the limit here is {bytes_max}"))
}

/// Adds to a syntax error what is at its position, if that is a common mistake.
fn with_reason(error: String, text: &str) -> String {
    if text.trim().is_empty() {
        return "it is empty".to_owned();
    }
    let Err(syntax) = serde_json::from_str::<IgnoredAny>(text) else { return error };
    let line = text.lines().nth(syntax.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(syntax.column().saturating_sub(1)..)).unwrap_or_default();
    match json_mistake(rest) {
        Some(mistake) => format!("{error}; {mistake}"),
        None => error,
    }
}

/// Parses JSON text into a value.
pub(crate) fn parse_json(text: &str) -> Result<Value, String> {
    check_size(text).and_then(|()| json::parse(text).map_err(|e| with_reason(e, text)))
}

/// Parses JSON text into a tree.
pub(crate) fn read_json(text: &str) -> Result<Json, String> {
    check_size(text).and_then(|()| json::read(text).map_err(|e| with_reason(e, text)))
}

/// Reads a file, or stdin if the path is `-`.
pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, Diagnostic> {
    let mut bytes = Vec::new();
    // The limit is halved, because the buffer grows by doubling, and its contents are copied once more.
    let bytes_max = bytes_max() / 2;
    let read = match path.as_os_str().to_str() {
        Some("-") => std::io::stdin().lock().take(bytes_max + 1).read_to_end(&mut bytes),
        _ => std::fs::File::open(path).and_then(|f| f.take(bytes_max + 1).read_to_end(&mut bytes)),
    };
    let read = read.and_then(|length| match u64::try_from(length).is_ok_and(|length| length <= bytes_max) {
        true => Ok(()),
        false => Err(std::io::Error::other(format!("it is longer than {}", size_text(bytes_max)))),
    });
    read.map(|()| bytes).map_err(|e| {
        let message = format!("cannot read {}", path.display());
        Diagnostic::new(
            errors::FILE_UNREADABLE,
            message,
            e.to_string(),
            "pass a readable file, or '-' for stdin",
        )
    })
}

/// Reads a file or stdin as text, without lossy decoding.
pub(crate) fn read_text(path: &Path) -> Result<String, Diagnostic> {
    decode_text(path, &read_file(path)?)
}

/// Decodes the bytes that were read from `path`.
pub(crate) fn decode_text(path: &Path, bytes: &[u8]) -> Result<String, Diagnostic> {
    decode(bytes).map_err(|e| {
        let message = format!("{} is not UTF-8 text", path.display());
        Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), e.fix())
    })
}

/// An error in how a command was called.
pub(super) fn usage(
    message: impl Into<String>,
    cause: impl Into<String>,
    fix: impl Into<String>,
) -> Diagnostic {
    Diagnostic::new(errors::USAGE, message, cause, fix)
}
