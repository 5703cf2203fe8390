//! Reads the links of a chain ahead of their use, so that thousands of small deltas do not cost a round trip
//! each.
//!
//! Invariants:
//! 1. It holds at most `KEPT_BYTES_MAX` and one batch, as the files are stored. So nothing decrypted is kept.
//! 2. A link that could not be read ahead is opened when it is needed, so every error belongs to the link
//!    that was asked for.

use crate::points::StoredChainLink;
use crate::storage::Storage;
use bytes::{Buf, Bytes};
use errors::Diagnostic;
use std::collections::BTreeMap;
use std::io::Read;

/// The largest file that is read ahead. For a larger one, the round trip is a small part of the download.
const FILE_BYTES_MAX: u64 = 2 << 20;
const BATCH_BYTES_MAX: u64 = 16 << 20;
const BATCH_FILES_MAX: usize = 256;
/// A chain is read several times, for example to verify and then to load it. This much stays for those
/// passes.
const KEPT_BYTES_MAX: usize = 64 << 20;

/// The files of one chain that were downloaded, by name.
#[derive(Debug, Default)]
pub struct ReadAhead {
    /// The files that stay for all passes.
    kept: BTreeMap<String, Bytes>,
    kept_bytes: usize,
    /// The part of the last batch for which `kept` had no room.
    passing: BTreeMap<String, Bytes>,
    /// The link that was asked for last, which shows the direction of the pass.
    last_index: Option<usize>,
}

impl ReadAhead {
    /// Opens `links[index]`, which must exist.
    pub fn read(
        &mut self,
        storage: &dyn Storage,
        links: &[StoredChainLink],
        index: usize,
    ) -> Result<Box<dyn Read>, Diagnostic> {
        let (link, last_index) = (&links[index], self.last_index.replace(index));
        if self.get(link).is_none() && small_size(link).is_some() {
            // A merge goes from the last link to the base, and the search for a broken link the other way.
            if last_index.is_some_and(|last| last + 1 == index) {
                self.fetch(storage, links[index..].iter());
            } else {
                self.fetch(storage, links[..=index].iter().rev());
            }
        }
        match self.get(link) {
            Some(content) => Ok(Box::new(content.clone().reader())),
            None => storage.read(&link.name),
        }
    }

    fn get(&self, link: &StoredChainLink) -> Option<&Bytes> {
        self.kept.get(&link.name).or_else(|| self.passing.get(&link.name))
    }

    fn fetch<'a>(&mut self, storage: &dyn Storage, upcoming: impl Iterator<Item = &'a StoredChainLink>) {
        self.passing.clear();
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
        for link in upcoming.take(BATCH_FILES_MAX).filter(|link| !self.kept.contains_key(&link.name)) {
            let Some(bytes) = small_size(link) else { continue };
            batch_bytes += bytes;
            if batch_bytes > BATCH_BYTES_MAX {
                break;
            }
            batch.push((link.name.as_str(), bytes));
        }
        for (name, content) in storage.read_together(&batch) {
            if self.kept_bytes + content.len() <= KEPT_BYTES_MAX {
                self.kept_bytes += content.len();
                self.kept.insert(name, content.into());
            } else {
                self.passing.insert(name, content.into());
            }
        }
    }
}

/// The size of a link that is to be read ahead. `None` if it is large, or its size is unknown.
fn small_size(link: &StoredChainLink) -> Option<u64> {
    link.bytes.filter(|bytes| *bytes <= FILE_BYTES_MAX)
}
