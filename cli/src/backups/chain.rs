//! The files of a restore point in a destination: a base and its deltas, or one full backup. A point is
//! *whole* if none of its files is missing or damaged. If the selected one is not, the error suggests one
//! that is.
//!
//! Invariants:
//! 1. The files are fixed when the point is selected, so a chain that grows meanwhile gives the same data in
//!    every pass.
//! 2. A broken link ends the command. An earlier point is only suggested, and only after it was verified.

use super::stored::{self, Found};
use backup::FileError;
use backup::chain::{self, BrokenChainLink, Chain, ChainFiles};
use core::cell::RefCell;
use destination::decryption::Decryption;
use destination::listing::{Listing, StoredBackup};
use destination::points::{Points, Reach, StoredChainLink};
use destination::read_ahead::ReadAhead;
use destination::storage::Storage;
use errors::Diagnostic;
use std::collections::BTreeSet;
use std::io::{self, Read};
use std::rc::Rc;

/// The search for a whole point gives up after so many broken ones, since each can cost the download of a
/// chain.
const CANDIDATES_MAX: usize = 8;

/// How a user can accept a full backup that is not encrypted.
pub(super) const TRUST_FILE: &str = "if you trust the file, pass its own path, which must not end in .age; otherwise select another backup with --at TIME";

pub(super) struct StoredChain {
    storage: Rc<dyn Storage>,
    /// The base comes first.
    links: Vec<StoredChainLink>,
    /// The point that the command has selected. `None` if the user has named its file.
    selected: Option<StoredBackup>,
    /// The keys that may open the last link. A retired key is not among them if an earlier backup had a newer
    /// one. The earlier links need no such check, because the last one names their SHA-256.
    of_last: Decryption,
    of_earlier: Decryption,
    /// Downloads the next links in advance.
    ahead: Rc<RefCell<ReadAhead>>,
}

impl StoredChain {
    /// Fails if a link is missing, which shows as an unknown size, or if no key may open the last one.
    /// `found.history` has the ring's points up to the selected one.
    pub(super) fn new(found: Found, decryption: Decryption) -> Result<Rc<StoredChain>, Diagnostic> {
        let Found { storage, links, history } = found;
        let (selected, of_last) = (history.last().cloned(), decryption.clone());
        let (storage, ahead) = (storage.into(), Rc::default());
        let files = StoredChain { storage, links, selected, of_last, of_earlier: decryption, ahead };
        let broken = match (0..).zip(&files.links).find(|(_, link)| link.bytes.is_none()) {
            Some((number, _)) => {
                BrokenChainLink { number, error: FileError::Missing.diagnose(&files.name(number)) }
            }
            None => match files.of_earlier.of_last(&*files.storage, &history) {
                Ok(of_last) => return Ok(Rc::new(StoredChain { of_last, ..files })),
                Err(error) => BrokenChainLink { number: files.deltas(), error },
            },
        };
        Err(Rc::new(files).explain(broken))
    }

    /// A reader of the point. Its passes all give the same bytes.
    pub(super) fn chain(self: &Rc<Self>) -> Chain {
        Chain::new(Rc::<Self>::clone(self), self.deltas())
    }

    pub(super) fn deltas(&self) -> u32 {
        u32::try_from(self.links.len().saturating_sub(1)).unwrap_or(u32::MAX)
    }

    /// The size of all files.
    pub(super) fn bytes(&self) -> u64 {
        self.links.iter().filter_map(|link| link.bytes).sum()
    }

    /// Suggests the latest whole point in an error, if the ring saves deltas. This is for errors that are
    /// found outside a merge of the chain, which adds that advice itself.
    pub(super) fn explain(self: &Rc<Self>, broken: BrokenChainLink) -> Diagnostic {
        let has_deltas = |last| self.points_up_to(last).is_ok_and(|points| !points.chains().is_empty());
        // Another point helps only if the file itself is at fault (`is_lasting`). A missing secret is left
        // out, because every point would look broken without it.
        if broken.is_lasting()
            && broken.error.code != errors::BACKUP_KEY_MISSING
            && (self.deltas() > 0 || self.selected.as_ref().is_some_and(has_deltas))
        {
            self.chain().explain(broken)
        } else {
            broken.error
        }
    }

    fn link(&self, number: u32) -> Option<&StoredChainLink> {
        self.links.get(usize::try_from(number).ok()?)
    }

    fn points_up_to(&self, last: &StoredBackup) -> Result<Points, Diagnostic> {
        let (storage, listing) = (&*self.storage, Listing::read(&*self.storage, None)?);
        let backups = listing.restorable(storage)?;
        Points::read(storage, &listing, backups, Some(last.ring), Some(last.latest_time_ms), Reach::Ranges)
    }

    /// The value of `--at` for the latest whole point before `last`. It may be in another chain, since chains
    /// overlap in time.
    ///
    /// The first `whole_links` of this chain were verified, and the others cannot be used.
    fn find_whole_point(&self, last: &StoredBackup, whole_links: usize) -> Option<String> {
        let points = self.points_up_to(last).ok()?;
        let of_ring =
            points.all().iter().filter(|point| point.ring == last.ring && point.time_s <= last.time_s);
        let earlier: Vec<_> = of_ring.take_while(|point| point.name != last.name).cloned().collect();
        let (whole, rest) = self.links.split_at(whole_links);
        let mut unusable: BTreeSet<_> = rest.iter().map(|link| link.name.clone()).collect();
        let mut end = earlier.len();
        for _ in 0..CANDIDATES_MAX {
            end = earlier[..end].iter().rposition(|point| !unusable.contains(&point.name))?;
            let point = &earlier[end];
            let Ok(of_last) = self.of_earlier.of_last(&*self.storage, &earlier[..=end]) else { continue };
            let (storage, of_earlier) = (Rc::clone(&self.storage), self.of_earlier.clone());
            let (links, ahead) = (points.links_of(point), Rc::clone(&self.ahead));
            let other = StoredChain { storage, links, selected: None, of_last, of_earlier, ahead };
            let is_verified = whole.iter().any(|link| link.name == point.name);
            // A broken link also spoils all later links of its chain, so those points are not tried.
            match if is_verified { Ok(()) } else { chain::check(&other, other.deltas()) } {
                Ok(()) => return Some(stored::at_text(point, points.all(), &self.storage.location())),
                Err(broken) if broken.is_lasting() => {
                    let later = (0..).zip(other.links).filter(|(number, _)| *number >= broken.number);
                    unusable.extend(later.map(|(_, link): (u32, _)| link.name));
                }
                // The destination could not be read, so it is unknown whether this point is whole.
                Err(_) => return None,
            }
        }
        None
    }
}

impl ChainFiles for StoredChain {
    fn name(&self, number: u32) -> String {
        match self.link(number) {
            // Not even its name is known.
            Some(StoredChainLink { name: description, time_s: None, bytes: None }) => description.clone(),
            Some(link) => self.storage.location().file(&link.name),
            None => format!("delta {number}"),
        }
    }

    fn open(&self, number: u32) -> Result<Box<dyn Read>, FileError> {
        let name = &self.link(number).filter(|link| link.bytes.is_some()).ok_or(FileError::Missing)?.name;
        let index = usize::try_from(number).map_err(|_| FileError::Missing)?;
        let file = self.ahead.borrow_mut().read(&*self.storage, &self.links, index).map_err(|error| {
            // Retention may have deleted the chain since it was listed.
            let is_gone =
                self.deltas() > 0 && self.storage.list(name).is_ok_and(|all| !all.contains_key(name));
            if is_gone { FileError::Missing } else { io::Error::other(error).into() }
        })?;
        let fix = match self.links.as_slice() {
            [_, .., last] => &format!("if you trust the chain, name its last file with --at {}", last.name),
            _ => TRUST_FILE,
        };
        let decryption = if number == self.deltas() { &self.of_last } else { &self.of_earlier };
        decryption.open(file, &self.name(number), fix)
    }

    /// `whole` is the number of the last intact link, if there is one. For a file that the user has named,
    /// only its own chain is considered.
    fn advice(&self, whole: Option<u32>) -> String {
        let at = match &self.selected {
            Some(last) => {
                let whole_links = whole.and_then(|number| usize::try_from(number + 1).ok()).unwrap_or(0);
                self.find_whole_point(last, whole_links)
            }
            None => whole.and_then(|number| self.link(number)).map(|link| link.name.clone()),
        };
        match at {
            Some(at) => format!("use the latest point that is whole: --at {at}"),
            None => "look for another point with 'kvnode backup list'; no earlier one was found to be whole"
                .to_owned(),
        }
    }
}
