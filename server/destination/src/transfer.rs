//! Writes a backup into a destination, and reads it back.
//!
//! A full backup `NAME` has an entry `NAME.partial` while it is being uploaded, and is *published* by its
//! receipt. An upload that was not published may still be a good backup. Its writer may have died at the last
//! step, and a bucket of 0.6 that was replicated or undeleted has the `.partial` objects of all its backups.
//!
//! Invariants:
//! 1. A file is published only after it was read and verified.
//! 2. The complete upload of a full backup is deleted only if it was read and found damaged.

use crate::encryption::BackupKeys;
use crate::name::is_delta;
use crate::pace::Supervision;
use crate::storage::{Storage, receipt};
use backup::{FileError, Header, Reader, Summary};
use base64::prelude::{BASE64_STANDARD, Engine};
use config::backup::Location;
use errors::{Code, Diagnostic};
use sha2::{Digest, Sha256};
use std::io::{self, Cursor, Read, Write};

/// The errors that are the file's own, and not those of the network, a key or this release.
const DAMAGE: [&Code; 4] =
    [errors::BACKUP_DAMAGED, errors::BACKUP_TRUNCATED, errors::BACKUP_TRAILING, errors::NOT_A_BACKUP];

/// Only a file that is named like a delta may be one.
fn open<'a>(name: &str, content: &'a mut dyn Read) -> Result<Reader<'a>, FileError> {
    if is_delta(name) { Reader::open_link(content) } else { Reader::open(content, "") }
}

/// A destination, and the means to read and write its backups.
#[derive(Clone, Copy)]
pub struct Transfer<'a> {
    /// The destination.
    pub storage: &'a dyn Storage,
    /// The keys of the secret, if there is one.
    pub keys: &'a BackupKeys,
    /// Paces and cancels the work.
    pub supervision: &'a Supervision,
}

/// A backup that was published.
pub(crate) struct Published {
    pub(crate) bytes: u64,
    pub(crate) digest: String,
    pub(crate) summary: Summary,
}

/// Why `settle` has left an upload unfinished.
pub(crate) enum Unsettled {
    Unreadable(Diagnostic),
    /// It was not possible to publish or remove it.
    Unchangeable(Diagnostic),
}

impl Transfer<'_> {
    /// Stores, verifies and publishes a backup. Returns `None`, and leaves nothing, if it has the digest
    /// `unwanted`. That is the digest of the previous backup, so that unchanged data is not stored again.
    pub(crate) fn store(
        self,
        name: &str,
        source: &mut dyn Read,
        bytes_estimate: u64,
        unwanted: Option<&str>,
    ) -> Result<Option<Published>, Diagnostic> {
        let uploaded = self.upload(name, source, bytes_estimate, unwanted);
        // If cleaning up fails, the ring's next attempt finds the upload.
        match &uploaded {
            Ok(Some(_)) => self.storage.publish(name)?,
            Ok(None) => _ = self.storage.discard(name),
            // `true` marks the upload as obsolete, because its writer is this call, which has given up.
            Err(_) => _ = self.settle(name, true),
        }
        uploaded
    }

    /// Stores, verifies and publishes a delta. One that is left without a receipt is deleted with its chain.
    pub(crate) fn store_delta(
        self,
        name: &str,
        source: &mut dyn Read,
        bytes_estimate: u64,
    ) -> Result<Published, Diagnostic> {
        let uploaded = self.upload(name, source, bytes_estimate, None).inspect_err(|error| {
            // A directory keeps what was written, so the attempts at a large delta would use up its file
            // system.
            if DAMAGE.contains(&error.code) || matches!(self.storage.location(), Location::Directory(_)) {
                _ = self.storage.delete(name);
            }
        })?;
        self.storage.touch(&receipt(name))?;
        Ok(uploaded.expect("no digest is unwanted"))
    }

    fn upload(
        self,
        name: &str,
        source: &mut dyn Read,
        bytes_estimate: u64,
        unwanted: Option<&str>,
    ) -> Result<Option<Published>, Diagnostic> {
        let failed = |e: FileError| Diagnostic {
            fix: e.carried().map_or("check the destination's storage", |d| &d.fix).to_owned(),
            ..e.diagnose("the new backup")
        };
        // A delta needs no entry `NAME.partial`, because it never counts without its receipt.
        let upload = if is_delta(name) {
            self.storage.create_unmarked(name, bytes_estimate)?
        } else {
            self.storage.create(name, bytes_estimate)?
        };
        let mut output = self.keys.encrypt(upload).map_err(|e| failed(e.into()))?;
        let (digest, sha256) = self.copy(name, source, &mut output).map_err(failed)?;
        if unwanted == Some(&digest) {
            return Ok(None);
        }
        let (bytes, stored) = output.finish().map_err(|e| failed(e.into()))?.finish()?;
        let summary = self.verify(name, stored).map_err(failed)?;
        if Some(summary.sha256) != sha256 {
            return Err(failed(FileError::Damaged {
                offset: 0,
                what: "it is not the file that was written",
            }));
        }
        Ok(Some(Published { bytes, digest, summary }))
    }

    fn verify(self, name: &str, file: Box<dyn Read>) -> Result<Summary, FileError> {
        let mut content = self.supervision.pace(self.keys.decrypt(file)?);
        backup::verify(open(name, &mut content)?)
    }

    /// Reads and verifies a stored file.
    pub fn verify_stored(self, file: &str) -> Result<Summary, Diagnostic> {
        let verify = || self.verify(file, self.storage.read(file)?).map_err(|e| e.diagnose(file));
        // The damage may have happened on the way here.
        verify().or_else(|e| if DAMAGE.contains(&e.code) { verify() } else { Err(e) })
    }

    /// Publishes an upload that verifies, and removes one that is damaged or incomplete. Any other is left as
    /// it is.
    ///
    /// If the file does not exist, `NAME.partial` is removed only if the upload `is_obsolete`. Otherwise its
    /// writer may still complete the file, which without that entry would count as verified.
    pub(crate) fn settle(self, name: &str, is_obsolete: bool) -> Result<(), Unsettled> {
        let (storage, file) = (self.storage, &self.storage.upload_file(name));
        if !storage.list(file).map_err(Unsettled::Unreadable)?.contains_key(file) {
            return if is_obsolete { storage.discard(name) } else { storage.abort(name) }
                .map_err(Unsettled::Unchangeable);
        }
        let settled = match self.verify_stored(file) {
            Ok(_) => storage.publish(name),
            Err(e) if DAMAGE.contains(&e.code) => storage.delete(file).and_then(|()| storage.discard(name)),
            // The file may be intact, but this node cannot verify it.
            Err(e) if [errors::BACKUP_KEY_MISSING, errors::BACKUP_NEWER].contains(&e.code) => Ok(()),
            Err(e) => return Err(Unsettled::Unreadable(e)),
        };
        settled.map_err(Unsettled::Unchangeable)
    }

    /// The header of a stored backup. The outer error is the destination's, and the inner one the file's.
    pub(crate) fn header(self, name: &str) -> Result<Result<Option<Header>, FileError>, Diagnostic> {
        let content = self.keys.decrypt(self.supervision.pace(self.storage.read(name)?));
        let header = content.and_then(|mut content| Ok(open(name, &mut content)?.header().cloned()));
        match header.as_ref().err().and_then(FileError::carried) {
            Some(of_destination) => Err(of_destination.clone()),
            None => Ok(header),
        }
    }

    /// A digest of a backup's entries, its users and the key for which new backups are encrypted.
    pub(crate) fn digest(self, content: &mut dyn Read) -> Result<String, FileError> {
        Ok(self.copy("", content, &mut io::sink())?.0)
    }

    /// Copies a backup. Returns its digest, and the SHA-256 of all its bytes.
    fn copy(
        self,
        name: &str,
        source: &mut dyn Read,
        output: &mut dyn Write,
    ) -> Result<(String, Option<[u8; 32]>), FileError> {
        let mut tee = Tee { source: &mut self.supervision.pace(Box::new(source)), output };
        let mut reader = open(name, &mut tee)?;
        let mut digest = Sha256::new_with_prefix(self.keys.recipient().unwrap_or_default());
        reader.header().into_iter().for_each(|header| digest.update(&header.ring_records));
        let is_delta = reader.header().is_some_and(Header::is_delta);
        while let Some(block) = reader.next_block()? {
            // Each backup measures the times of expiry again, so they differ a little even in an idle ring.
            // The digest therefore covers the full TTLs instead.
            let block = if is_delta {
                block
            } else {
                block.with_ttls(backup::TtlRule::Full, &backup::ExpiredLeases::default())?.0
            };
            digest.update(block.bytes());
        }
        Ok((BASE64_STANDARD.encode(digest.finalize()), reader.sha256()))
    }
}

/// The header of a new file, and all of its content.
pub(crate) fn peek_header<R: Read>(mut source: R) -> Result<(Header, impl Read), Diagnostic> {
    let mut start = Vec::new();
    let header = Reader::open_link(&mut Tee { source: &mut source, output: &mut start })
        .and_then(|reader| reader.header().cloned().ok_or(FileError::Foreign))
        .map_err(|e| e.diagnose("the backup"))?;
    Ok((header, Cursor::new(start).chain(source)))
}

/// Writes what is read.
struct Tee<'a> {
    source: &'a mut dyn Read,
    output: &'a mut dyn Write,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        self.output.write_all(&buffer[..read]).map(|()| read)
    }
}
