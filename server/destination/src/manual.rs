//! A backup that a command writes into a destination. It has no sequence number, and no ring deletes it.

use crate::encryption::BackupKeys;
use crate::listing::Listing;
use crate::name::ManualName;
use crate::pace::Supervision;
use crate::storage::{Storage, partial};
use crate::transfer::{Tee, Transfer};
use backup::{FileError, Reader, Summary};
use errors::Diagnostic;
use ring::RingId;
use std::io::{Cursor, Read};

/// A command does not know the size. This gives parts of about 20 MiB in S3.
const BYTES_ESTIMATE: u64 = 100 << 30;

/// Stores, verifies and publishes the backup of a whole ring. Returns the file's name, and what it holds.
pub fn save(
    storage: &dyn Storage,
    keys: &BackupKeys,
    source: &mut dyn Read,
) -> Result<(String, Summary), Diagnostic> {
    let mut start = Vec::new();
    let header = Reader::open(&mut Tee { source: &mut *source, output: &mut start }, "")
        .and_then(|reader| reader.header().cloned().ok_or(FileError::Foreign))
        .map_err(|e| e.diagnose("the backup"))?;
    let (ring, is_encrypted) = (RingId(header.ring), keys.recipient().is_some());
    let listing = Listing::read(storage, Some(ring))?;
    let mut name = ManualName { ring, time_s: header.time_ms / 1000, is_encrypted };
    while listing.contains(&name.to_string()) || listing.contains(&partial(&name.to_string())) {
        name.time_s += 1;
    }
    let transfer = Transfer { storage, keys, supervision: &Supervision::without_rests() };
    let published =
        transfer.store(&name.to_string(), &mut Cursor::new(start).chain(source), BYTES_ESTIMATE, None)?;
    Ok((name.to_string(), published.expect("no digest is unwanted").summary))
}
