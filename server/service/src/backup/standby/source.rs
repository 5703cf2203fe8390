//! The destination as a standby reads it. All calls block.

use crate::Api;
use backup::chain::ChainFiles;
use backup::{FileError, Header, Reader};
use config::backup::StandbySettings;
use core::cell::{Cell, RefCell};
use destination::decryption::Decryption;
use destination::encryption::BackupKeys;
use destination::listing::StoredBackup;
use destination::name::{BackupName, is_delta};
use destination::pace::Supervision;
use destination::points::{Points, StoredLink};
use destination::read_ahead::ReadAhead;
use destination::storage::Storage;
use destination::transfer::Transfer;
use errors::Diagnostic;
use ring::RingId;
use std::io::{self, Read};
use std::rc::Rc;

/// An error names the most recent rings, up to this many.
const RINGS_SHOWN: usize = 5;
const UNENCRYPTED_FIX: &str = "give the source and its standby the same secret";

pub(super) struct Source {
    pub(super) storage: Rc<dyn Storage>,
    keys: BackupKeys,
    decryption: Decryption,
}

/// The newest point of one ring.
pub(super) struct Newest {
    pub(super) ring: RingId,
    /// The files that it needs, of which there is at least one. The base comes first.
    pub(super) links: Vec<StoredLink>,
    /// All listed points of the ring, with this one last.
    history: Vec<StoredBackup>,
    /// Another ring whose backups here are newer.
    pub(super) newer_ring: Option<RingId>,
}

impl Source {
    pub(super) fn open(api: &Api, settings: &StandbySettings) -> Result<Source, Diagnostic> {
        let texts = api.info.backup_keys();
        let trusted = api.info.access.secrets().map_or(0, |secrets| secrets.current().secrets().count());
        Ok(Source {
            storage: destination::open(&settings.location, &config::environment()?)?.into(),
            keys: BackupKeys::parse(&texts)?,
            decryption: Decryption::new(&texts, trusted, true)?,
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.storage.location().file(name)
    }

    /// Finds the newest point of a ring, or of the only one that has saved here.
    pub(super) fn list(&self, ring: Option<RingId>) -> Result<Newest, Diagnostic> {
        let ((points, _), location) =
            (Points::for_restore(&*self.storage, ring, None)?, self.storage.location());
        let mut rings: Vec<_> = points.all().chunk_by(|a, b| a.ring == b.ring).collect();
        rings.sort_by_key(|of_ring| core::cmp::Reverse(of_ring.last().map(|point| point.time_s)));
        let ids: Vec<RingId> = rings.iter().filter_map(|of_ring| Some(of_ring.first()?.ring)).collect();
        if ring.is_none() && ids.len() > 1 {
            let names: Vec<String> = ids.iter().take(RINGS_SHOWN).map(RingId::to_string).collect();
            return Err(Diagnostic::new(
                errors::BACKUP_AMBIGUOUS,
                format!("{location} has backups of {} rings", ids.len()),
                format!("the most recent are of {}", names.join(", ")),
                "select one with --standby-ring ID",
            ));
        }
        let ring = ring.or(ids.first().copied());
        let mut history: Vec<_> =
            points.all().iter().filter(|point| Some(point.ring) == ring).cloned().collect();
        // The deltas never follow a manual backup, so one would only cost two comparisons of all data.
        let is_scheduled =
            |point: &StoredBackup| is_delta(&point.name) || BackupName::parse(&point.name).is_some();
        if history.iter().any(is_scheduled) {
            history.retain(is_scheduled);
        }
        let Some(last) = history.last() else {
            let cause = ring.map_or("it holds no backup of a whole ring".to_owned(), |id| {
                format!("it holds none of {id}")
            });
            let fix =
                "pass the source's --backup-to as --standby-of, and wait until the source has saved data";
            return Err(Diagnostic::new(
                errors::BACKUP_NOT_FOUND,
                format!("no backup was found in {location}"),
                cause,
                fix,
            ));
        };
        if last.is_forked {
            return Err(Diagnostic::new(
                errors::BACKUP_AMBIGUOUS,
                format!("two copies of the ring {} have saved to {location}", last.ring),
                format!("{} may be of either, as after a start from a disk snapshot", last.name),
                "stop one of them, and run 'kvnode status' at the other to learn how to end the fork",
            ));
        }
        let (ring, links) = (last.ring, points.links_of(last));
        Ok(Newest { ring, links, history, newer_ring: ids.first().copied().filter(|id| *id != ring) })
    }

    fn content(&self, name: &str, decryption: &Decryption) -> Result<Box<dyn Read>, Diagnostic> {
        let path = self.path(name);
        decryption
            .open(self.storage.read(name)?, &path, UNENCRYPTED_FIX)
            .map_err(|error| error.diagnose(&path))
    }

    /// The header of a link. It is not verified, because the checksum is at the file's end.
    pub(super) fn header(&self, name: &str) -> Result<Header, Diagnostic> {
        let mut content = self.content(name, &self.decryption)?;
        let header = Reader::open_link(&mut content).and_then(|reader| whole_header(&reader));
        header.map_err(|error| error.diagnose(&self.path(name)))
    }

    /// The keys that may open a link which is the last of its point.
    fn decryption_of_last(&self, newest: &Newest, name: &str) -> Result<Decryption, Diagnostic> {
        let Some(index) = newest.history.iter().position(|point| point.name == name) else {
            return Err(FileError::Missing.diagnose(&self.path(name)));
        };
        self.decryption.of_last(&*self.storage, &newest.history[..=index])
    }

    /// The content of a delta, after a check of its origin.
    pub(super) fn delta(&self, newest: &Newest, name: &str) -> Result<Box<dyn Read>, Diagnostic> {
        self.content(name, &self.decryption_of_last(newest, name)?)
    }

    /// The files up to the link with this number, after a check of its origin.
    pub(super) fn files(&self, newest: &Newest, last: usize) -> Result<Rc<PointFiles>, Diagnostic> {
        Ok(Rc::new(PointFiles {
            storage: Rc::clone(&self.storage),
            links: newest.links[..=last].to_vec(),
            of_last: self.decryption_of_last(newest, &newest.links[last].name)?,
            of_earlier: self.decryption.clone(),
            ahead: RefCell::default(),
            whole_links: Cell::new(None),
        }))
    }

    pub(super) fn verify(&self, names: &[String], supervision: &Supervision) -> Result<(), Diagnostic> {
        let transfer = Transfer { storage: &*self.storage, keys: &self.keys, supervision };
        names.iter().try_for_each(|name| transfer.verify_stored(name).map(drop))
    }
}

/// The header of a file that holds all partitions of a ring.
pub(super) fn whole_header(reader: &Reader<'_>) -> Result<Header, FileError> {
    match reader.header() {
        Some(header) if header.is_partial() => Err(FileError::Partial(header.missing().count())),
        Some(header) if header.collection.is_none() => Ok(header.clone()),
        Some(_) | None => Err(FileError::Unlinked("it is not a backup of a whole ring".to_owned())),
    }
}

/// The files of one point.
pub(super) struct PointFiles {
    storage: Rc<dyn Storage>,
    links: Vec<StoredLink>,
    of_last: Decryption,
    of_earlier: Decryption,
    ahead: RefCell<ReadAhead>,
    /// After a pass has found a broken link, how many before it are whole.
    pub(super) whole_links: Cell<Option<usize>>,
}

impl ChainFiles for PointFiles {
    fn name(&self, number: u32) -> String {
        let link = usize::try_from(number).ok().and_then(|index| self.links.get(index));
        link.map_or_else(|| format!("delta {number}"), |link| self.storage.location().file(&link.name))
    }

    fn open(&self, number: u32) -> Result<Box<dyn Read>, FileError> {
        let index = usize::try_from(number)
            .ok()
            .filter(|index| *index < self.links.len())
            .ok_or(FileError::Missing)?;
        let file =
            self.ahead.borrow_mut().read(&*self.storage, &self.links, index).map_err(io::Error::other)?;
        let decryption = if index + 1 == self.links.len() { &self.of_last } else { &self.of_earlier };
        decryption.open(file, &self.name(number), UNENCRYPTED_FIX)
    }

    fn advice(&self, whole: Option<u32>) -> String {
        self.whole_links
            .set(Some(whole.and_then(|number| usize::try_from(number).ok()).map_or(0, |last| last + 1)));
        "wait for the source's next full backup".to_owned()
    }
}
