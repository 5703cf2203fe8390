//! What all file formats share: the record, its limits, and the error for a record that cannot be read.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::Value;
use jiff::Timestamp;
use std::time::Duration;

/// The longest record in a file. The largest value that a node can accept has 40 MiB in base64.
pub(super) const RECORD_BYTES_MAX: usize = 64 << 20;

/// The longest TTL of a lease.
pub(crate) const TTL_MS_MAX: u64 = 0xffff_ffff * 1000;

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// `None` for a plain key.
    pub(crate) collection: Option<String>,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Value,
    /// The time until the key expires.
    pub(crate) ttl: Option<Duration>,
    /// In a file, the Unix time in milliseconds at which it expires. `ttl` is then what was left when the
    /// file was written.
    pub(crate) expires_at_ms: Option<u64>,
    /// The flags of a record of Consul.
    pub(crate) flags: Option<u64>,
}

impl Record {
    pub(super) fn ttl_ms(&self) -> Option<u128> {
        self.ttl.map(|ttl| ttl.as_millis().max(1))
    }

    pub(super) fn expires_at(&self) -> Option<String> {
        let time = Timestamp::from_millisecond(self.expires_at_ms?.try_into().ok()?).ok()?;
        Some(format!("{time:.3}"))
    }

    /// Gives the record of an export its time of expiry. Its TTL was read at the Unix time `read_at_ms`.
    pub(crate) fn timed(self, read_at_ms: u64) -> Record {
        let left_ms = self.ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok());
        Record { expires_at_ms: left_ms.map(|ms| read_at_ms.saturating_add(ms)), ..self }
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
    if (1..=TTL_MS_MAX).contains(&ms) {
        Ok(Duration::from_millis(ms))
    } else {
        Err(format!("ttl_ms is {ms}, but must be between 1 and {TTL_MS_MAX}"))
    }
}

/// Parses `expires_at`. Data frames convert a column with that name to dates, and save them as Unix times in
/// milliseconds.
pub(super) fn parse_expiry(text: &str) -> Result<u64, String> {
    /// The years from 2001 to 2286. A time in another unit is far outside them.
    const UNIX_MS: std::ops::Range<u64> = 1_000_000_000_000..10_000_000_000_000;
    let as_number = text.strip_suffix(".0").unwrap_or(text).parse().ok().filter(|ms| UNIX_MS.contains(ms));
    let as_time = || text.parse::<Timestamp>().ok().map(|time| time.as_millisecond().try_into().unwrap_or(0));
    as_number.or_else(as_time).ok_or_else(|| {
        let text = errors::abbreviate(text);
        format!("expires_at is {text}, not a time with a zone such as 2030-01-31T12:00:00Z")
    })
}
