//! A backup that a command writes into a destination. It has no sequence number, and no ring deletes it.

use crate::encryption::BackupKeys;
use crate::listing::Listing;
use crate::name::ManualName;
use crate::pace::Supervision;
use crate::storage::{Storage, partial};
use crate::transfer::{Transfer, peek_header};
use backup::Summary;
use errors::Diagnostic;
use ring::RingId;
use std::io::Read;

/// A command does not know the backup's size. This estimate gives parts of about 20 MiB in S3.
const BYTES_ESTIMATE: u64 = 100 << 30;

/// The name under which a destination lists an encrypted backup, whose header it cannot read.
pub fn encrypted_name(ring: RingId, time_s: u64) -> String {
    ManualName { ring, time_s, is_encrypted: true }.to_string()
}

/// Whether this is such a name.
pub fn is_encrypted_name(name: &str) -> bool {
    ManualName::parse(name).is_some_and(|name| name.is_encrypted)
}

/// Stores, verifies and publishes the backup of a whole ring. Returns the file's name, and what it holds.
pub fn save(
    storage: &dyn Storage,
    keys: &BackupKeys,
    source: &mut dyn Read,
) -> Result<(String, Summary), Diagnostic> {
    let (header, mut content) = peek_header(source)?;
    let (ring, is_encrypted) = (RingId(header.ring), keys.recipient().is_some());
    let listing = Listing::read(storage, Some(ring))?;
    let mut name = ManualName { ring, time_s: header.time_ms / 1000, is_encrypted };
    // No file is overwritten, so a name that is taken moves on by a second.
    while listing.contains(&name.to_string()) || listing.contains(&partial(&name.to_string())) {
        name.time_s += 1;
    }
    // A node rests during a backup for the sake of its clients, which a command need not do.
    let transfer = Transfer { storage, keys, supervision: &Supervision::without_rests() };
    // `store` publishes nothing if the backup has a given unwanted digest. None is given here.
    let published = transfer.store(&name.to_string(), &mut content, BYTES_ESTIMATE, None)?;
    Ok((name.to_string(), published.expect("no digest is unwanted").summary))
}
