//! Continues a chain of backups with deltas.
//!
//! A delta starts from the position in the link before it. A position from another copy of the ring would
//! give wrong data without any error, so the newest link in the destination is never taken on trust. The ring
//! records each link's [`ChainLinkId`] instead. The node that has the turn for backups first *opens* the
//! chain, which checks its files and looks for a fork, and then appends to its *tip*, the last link.
//!
//! Invariants:
//! 1. The caller records a link in the ring before it appends to it, and continues only from
//!    [`ChainLinkId::to_continue`].
//! 2. Appending lists nothing, and overwrites nothing.
//! 3. Either all links of a chain are encrypted, or none.

mod proof;
#[cfg(test)]
pub(crate) mod test_ring;
#[cfg(test)]
mod tests;

use crate::deltas::{self, ListedChain};
use crate::encryption::BackupKeys;
use crate::fork;
use crate::listing::Listing;
use crate::name::{BackupName, DeltaName, tag};
use crate::points::{self, StoredChainLink};
use crate::storage::receipt;
use crate::transfer::{Transfer, peek_header};
use backup::ChainEnd;
use base64::prelude::{BASE64_STANDARD, Engine};
use core::fmt;
use errors::Diagnostic;
use ring::RingId;
use std::collections::BTreeMap;
use std::io::Read;

/// A chain needs a new base after so many deltas, which are six hours' worth, because a restore downloads
/// each of them. At the second number the base is urgent, and at the third the chain takes no more deltas.
const DELTAS_DUE: u32 = 2160;
const DELTAS_URGENT: u32 = 9000;
const DELTAS_MAX: u32 = 10_000;
/// Smaller deltas never make a base due. A tiny ring would otherwise displace its recent backups within
/// minutes.
const DELTA_BYTES_MIN: u64 = 1 << 20;
/// The most files that are listed to open a chain. The longest chain has half as many. The rest is for dead
/// ends, and for the chains of another copy of the ring.
const FILES_LISTED_MAX: usize = 40_000;
/// The interrupted uploads whose parts are removed at a time.
const DISCARDS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChainLinkName {
    Base(BackupName),
    Delta(DeltaName),
}

/// Identifies a base or a delta, and its content. A ring stores it as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChainLinkId {
    name: ChainLinkName,
    sha256: [u8; 32],
}

impl ChainLinkId {
    pub(crate) fn of_base(name: BackupName, sha256: [u8; 32]) -> ChainLinkId {
        ChainLinkId { name: ChainLinkName::Base(name), sha256 }
    }

    /// The inverse of `to_string`.
    pub fn parse(text: &str) -> Option<ChainLinkId> {
        let (file, sha256) = text.split_once(' ')?;
        let name = BackupName::parse(file)
            .map(ChainLinkName::Base)
            .or(DeltaName::parse(file).map(ChainLinkName::Delta))?;
        Some(ChainLinkId { name, sha256: BASE64_STANDARD.decode(sha256).ok()?.try_into().ok()? })
    }

    /// The name of its file.
    pub fn file(&self) -> String {
        match self.name {
            ChainLinkName::Base(name) => name.to_string(),
            ChainLinkName::Delta(name) => name.to_string(),
        }
    }

    /// The sequence number of its chain's base.
    pub fn sequence(&self) -> u64 {
        match self.name {
            ChainLinkName::Base(name) => name.sequence,
            ChainLinkName::Delta(name) => name.sequence,
        }
    }

    /// Its place in the chain, which is 0 for the base.
    pub fn number(&self) -> u32 {
        match self.name {
            ChainLinkName::Base(_) => 0,
            ChainLinkName::Delta(name) => name.number,
        }
    }

    fn is_encrypted(&self) -> bool {
        match self.name {
            ChainLinkName::Base(name) => name.is_encrypted,
            ChainLinkName::Delta(name) => name.is_encrypted,
        }
    }

    /// The link that the next delta follows, given the last base and the last link that a ring has recorded.
    /// That is `link`, unless `base` begins a later chain.
    pub fn to_continue(base: Option<ChainLinkId>, link: Option<ChainLinkId>) -> Option<ChainLinkId> {
        base.filter(|base| link.is_none_or(|link| base.sequence() > link.sequence())).or(link)
    }
}

impl fmt::Display for ChainLinkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.file(), BASE64_STANDARD.encode(self.sha256))
    }
}

/// The last link of a chain.
#[derive(Clone, Debug)]
pub struct Tip {
    /// What the ring records.
    pub id: ChainLinkId,
    /// What the next delta's header is made from.
    pub end: ChainEnd,
    /// The Unix time of the base.
    pub base_time_s: u64,
    /// The size of the base.
    pub base_bytes: u64,
    /// The size of all deltas.
    pub delta_bytes: u64,
    /// The public key for which the base is encrypted. `None` if it is not encrypted, or if new backups
    /// already had another key when the chain was opened.
    base_recipient: Option<String>,
}

impl Tip {
    /// Whether the deltas outweigh the base, or are many, or the base has another key than a new backup
    /// would.
    pub fn is_base_due(&self, keys: &BackupKeys) -> bool {
        self.delta_bytes > self.base_bytes.max(DELTA_BYTES_MIN)
            || self.id.number() >= DELTAS_DUE
            || self.base_recipient != keys.recipient()
    }

    /// Whether the chain will soon take no more deltas.
    pub fn is_base_urgent(&self) -> bool {
        self.id.number() >= DELTAS_URGENT
    }
}

/// The state of a chain.
#[derive(Debug)]
pub enum Opened {
    /// It can be continued.
    Whole {
        /// Its last link.
        tip: Box<Tip>,
        /// The warning to show if another copy of the ring writes deltas too.
        fork: Option<Diagnostic>,
    },
    /// It may be intact, but this node cannot read it or must not add to it. The ring needs a new base.
    Ended(Diagnostic),
    /// A link is missing or damaged, so its last point cannot be restored. The ring needs a new base.
    Broken(Diagnostic),
}

/// The work of the node that writes a ring's deltas.
pub struct ChainJob<'a> {
    /// The destination.
    pub transfer: Transfer<'a>,
    /// The ring's id.
    pub ring: RingId,
    /// It rises whenever another node takes this work over.
    pub term: u64,
    /// The sequence number of the ring's latest attempt at a full backup, as seen before the delta's cut.
    pub sequence: u64,
}

/// Whether an error says nothing about the file, so that the work should be repeated.
fn is_transient(error: &Diagnostic) -> bool {
    [errors::DESTINATION_UNUSABLE, errors::BACKUP_INTERRUPTED].contains(&error.code)
}

/// Whether an error shows that a restore would fail too, even with another secret or release.
pub fn is_damage(error: &Diagnostic) -> bool {
    !is_transient(error) && ![errors::BACKUP_KEY_MISSING, errors::BACKUP_NEWER].contains(&error.code)
}

impl ChainJob<'_> {
    /// Prepares to append to a link that the ring has recorded. It checks that all links exist, and looks for
    /// a fork.
    ///
    /// `confirm_claim` fails if another node has taken over the turn for backups.
    pub fn open(
        &self,
        id: ChainLinkId,
        confirm_claim: &dyn Fn() -> Result<(), Diagnostic>,
    ) -> Result<Opened, Diagnostic> {
        let storage = self.transfer.storage;
        let (chains, has_more) =
            deltas::list_some(storage, self.ring, id.sequence()..u64::MAX, FILES_LISTED_MAX)?;
        let none = ListedChain::default();
        let own = chains.get(&id.sequence()).unwrap_or(&none);
        let fork = self.find_fork(id, &chains, confirm_claim)?;
        self.discard_interrupted(own);
        // The listing may have stopped at its limit. It has all files of this chain only if it has reached a
        // later one.
        if has_more && chains.len() <= 1 {
            return Ok(Opened::Ended(self.broken(format!("it has more than {FILES_LISTED_MAX} files"))));
        }
        if let Err(error) = self.check_encryption(id) {
            return Ok(Opened::Ended(error));
        }
        match self.links(id, own).and_then(|links| self.read_tip(id, &links)) {
            Ok(tip) => Ok(Opened::Whole { tip: Box::new(tip), fork }),
            Err(error) if is_transient(&error) => Err(error),
            Err(error) if !is_damage(&error) => Ok(Opened::Ended(error)),
            Err(error) => Ok(Opened::Broken(error)),
        }
    }

    /// Stores, verifies and publishes the next delta, and fails if the link before it is gone.
    ///
    /// `ring_size` lets the retention see that the ring has shrunk.
    pub fn append(&self, tip: &Tip, ring_size: u64, content: &mut dyn Read) -> Result<Tip, Diagnostic> {
        self.check_encryption(tip.id)?;
        if tip.id.number() >= DELTAS_MAX {
            return Err(self.broken(format!("it has {DELTAS_MAX} deltas")));
        }
        let (header, mut content) = peek_header(content)?;
        if !tip.end.is_followed_by(&header) {
            return Err(self.broken(format!("the new delta does not follow {}", tip.id.file())));
        }
        let name = DeltaName {
            ring: self.ring,
            sequence: tip.id.sequence(),
            number: tip.id.number() + 1,
            term: self.term,
            attempt: self.sequence,
            time_ms: header.time_ms,
            ring_size,
            parent: tag(&tip.id.file()),
            is_encrypted: tip.id.is_encrypted(),
        };
        let new = self.transfer.store_delta(&name.to_string(), &mut content, tip.base_bytes)?;
        // The previous link must still be there. In a destination that was emptied, or has lost its mount,
        // deltas would otherwise count as saved until the chain is opened again.
        let previous = if tip.id.number() == 0 { tip.id.file() } else { receipt(&tip.id.file()) };
        drop(self.transfer.storage.read(&previous)?);
        Ok(Tip {
            id: ChainLinkId { name: ChainLinkName::Delta(name), sha256: new.summary.sha256 },
            end: ChainEnd::of(&new.summary).ok_or_else(|| self.replaced(&name.to_string()))?,
            delta_bytes: tip.delta_bytes + new.bytes,
            ..tip.clone()
        })
    }

    fn broken(&self, cause: String) -> Diagnostic {
        let message =
            format!("the chain of backups in {} cannot be continued", self.transfer.storage.location());
        let fix = "wait for the next full backup, or start it with 'kvnode backup --now'";
        Diagnostic::new(errors::BACKUP_CHAIN_BROKEN, message, cause, fix)
    }

    fn replaced(&self, file: &str) -> Diagnostic {
        self.broken(format!("{file} is not the file that the ring has written"))
    }

    fn check_encryption(&self, id: ChainLinkId) -> Result<(), Diagnostic> {
        match (id.is_encrypted(), self.transfer.keys.recipient()) {
            (true, None) => Err(self.broken("it is encrypted, and this node has no secret".to_owned())),
            (false, Some(_)) => {
                Err(self.broken("it is not encrypted, and this node has a secret".to_owned()))
            }
            (true, Some(_)) | (false, None) => Ok(()),
        }
    }

    /// The files up to a link. It fails if one is missing.
    fn links(&self, id: ChainLinkId, chain: &ListedChain) -> Result<Vec<StoredChainLink>, Diagnostic> {
        let bases = Listing::bases(self.transfer.storage, self.ring, id.sequence())?;
        let links = match id.name {
            ChainLinkName::Delta(name) => {
                if !chain.files.get(&name).is_some_and(|files| files.has_receipt) {
                    // A restore would end before it.
                    return Err(self.broken(format!("{name} or its receipt is missing")));
                }
                points::links(chain, &bases, name)
            }
            ChainLinkName::Base(name) => {
                let bytes = bases.iter().find(|(found, _)| *found == name).map(|(_, bytes)| *bytes);
                vec![StoredChainLink { name: name.to_string(), time_s: Some(name.time_s), bytes }]
            }
        };
        match links.iter().find(|link| link.bytes.is_none()) {
            Some(link) => Err(self.broken(format!("{} is missing", link.name))),
            None => Ok(links),
        }
    }

    /// Reads the header of the base and all of the last delta, and checks that they are what the ring wrote.
    fn read_tip(&self, id: ChainLinkId, links: &[StoredChainLink]) -> Result<Tip, Diagnostic> {
        let (Transfer { storage, keys, .. }, base) = (self.transfer, &links[0]);
        let mut header = self.transfer.header(&base.name)?.map_err(|e| e.diagnose(&base.name))?;
        // A base is too large to be read here, so only its time shows that it was replaced.
        if header.as_ref().map(|header| header.time_ms / 1000) != base.time_s {
            return Err(self.replaced(&base.name));
        }
        if id.number() > 0 {
            let summary = self.transfer.verify_stored(&id.file())?;
            header = summary.header.filter(|_| summary.sha256 == id.sha256);
        }
        let end = header.and_then(|header| ChainEnd::new(&header, id.sha256));
        let end = end.filter(|end| (end.ring(), end.number()) == (self.ring.0, id.number()));
        // The first of the node's keys is the one for which new backups are encrypted.
        let has_first_key = id.is_encrypted()
            && keys.position_for(&mut storage.read(&base.name)?).map_err(|e| e.diagnose(&base.name))?
                == Some(0);
        Ok(Tip {
            id,
            end: end.ok_or_else(|| self.replaced(&id.file()))?,
            base_time_s: base.time_s.unwrap_or(0),
            base_bytes: base.bytes.unwrap_or(0),
            delta_bytes: links[1..].iter().filter_map(|link| link.bytes).sum(),
            base_recipient: keys.recipient().filter(|_| has_first_key),
        })
    }

    /// Looks for deltas of another copy of the ring, and returns the warning if there is a fork. Beyond the
    /// recorded link `id`, this ring can have left only dead ends. A delta there that is continued, or any
    /// delta of a later term, is therefore another copy's.
    fn find_fork(
        &self,
        id: ChainLinkId,
        chains: &BTreeMap<u64, ListedChain>,
        confirm_claim: &dyn Fn() -> Result<(), Diagnostic>,
    ) -> Result<Option<Diagnostic>, Diagnostic> {
        let is_foreign = |delta: &deltas::Delta| {
            let place = (delta.name.sequence, delta.name.number);
            let is_beyond =
                place >= (id.sequence(), id.number()) && ChainLinkName::Delta(delta.name) != id.name;
            delta.name.term > self.term || is_beyond && delta.is_continued
        };
        let is_forked =
            |chain: &ListedChain| chain.forked_from().is_some() || chain.published.iter().any(is_foreign);
        let Some((&newest, _)) = chains.iter().rfind(|(_, chain)| is_forked(chain)) else { return Ok(None) };
        // The deltas that look foreign may be those of a node that has taken over from this one.
        confirm_claim()?;
        let (storage, next) = (self.transfer.storage, self.sequence.max(id.sequence()).saturating_add(1));
        let listing = Listing::read(storage, Some(self.ring))?;
        // A *mark* is a file that records the start or the end of a fork. One after the forked chain shows
        // that this fork was recorded before, and it must not begin again. The ring that has taken over still
        // opens its old chain until it has recorded the new base.
        let is_settled =
            listing.last_fork_mark(self.ring, u64::MAX).is_some_and(|mark| mark.sequence > newest);
        let start = fork::record(storage, &listing, self.ring, (!is_settled).then_some(next))?;
        Ok(start.map(|sequence| fork::error(storage, sequence)))
    }

    /// Removes the parts of interrupted uploads, which are billed and would otherwise stay for as long as the
    /// chain. After a failure, the next opening of the chain tries again.
    fn discard_interrupted(&self, chain: &ListedChain) {
        // A marker without a file shows an upload that has not ended. One of a later term may still be
        // running.
        let interrupted = chain
            .files
            .iter()
            .rev()
            .filter(|(name, files)| files.has_marker && files.bytes.is_none() && name.term <= self.term);
        _ = interrupted
            .take(DISCARDS_MAX)
            .try_for_each(|(name, _)| self.transfer.storage.discard(&name.to_string()));
    }
}
