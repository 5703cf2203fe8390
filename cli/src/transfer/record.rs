//! What all file formats share: the record, its limits, and the error for a record that cannot be read.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::Value;
use std::time::Duration;

/// The longest record in a file. The largest value that a node can accept has 40 MiB in base64.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 20;

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// `None` for a plain key.
    pub(crate) collection: Option<String>,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Value,
    /// The time until the key expires.
    pub(crate) ttl: Option<Duration>,
    /// The flags of a record of Consul.
    pub(crate) flags: Option<u64>,
}

impl Record {
    pub(super) fn ttl_ms(&self) -> Option<u128> {
        self.ttl.map(|ttl| ttl.as_millis().max(1))
    }
}

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum FileFormat {
    /// JSON Lines: one object per key
    Jsonl,
    /// A header, and one row per key
    Csv,
    /// The output of 'consul kv export'
    Consul,
}

/// Why a file cannot be imported.
#[derive(Debug)]
pub(crate) struct ReadError {
    /// The line number, starting at 1.
    pub(crate) line: u64,
    pub(crate) cause: String,
    pub(crate) fix: &'static str,
}

impl ReadError {
    pub(super) fn new(line: u64, cause: impl Into<String>, fix: &'static str) -> ReadError {
        ReadError { line, cause: cause.into(), fix }
    }

    pub(super) fn too_long(line: u64) -> ReadError {
        let cause = format!("the record that starts here is longer than {} MiB", RECORD_BYTES_MAX >> 20);
        ReadError::new(line, cause, "check it for a missing closing quote or bracket")
    }
}

pub(super) fn from_base64(what: &str, text: &str) -> Result<Vec<u8>, String> {
    STANDARD.decode(text.trim()).map_err(|e| format!("{what} is not base64: {e}"))
}

pub(super) fn ttl_from_ms(ms: u64) -> Result<Duration, String> {
    /// The longest TTL of a lease.
    const TTL_MAX: Duration = Duration::from_secs(0xffff_ffff);
    Some(Duration::from_millis(ms))
        .filter(|ttl| !ttl.is_zero() && *ttl <= TTL_MAX)
        .ok_or_else(|| format!("ttl_ms is {ms}, but must be between 1 and {}", TTL_MAX.as_millis()))
}
