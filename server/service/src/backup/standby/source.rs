//! The destination as a standby reads it: chooses the point to follow, and opens its files. All calls block.
//!
//! A *point* here is one restorable state: a full backup, or a chain up to one of its deltas. A destination
//! can hold the points of several rings. Rings that have continued each other's data form a *line*, in which
//! each serves for a *tenure* (`destination::line`). A running ring also rewrites its *sign of life*, a small
//! file with the time and its newest link, even if it has nothing to save.
//!
//! Anyone who can write to the destination could add a file for a retired key. So a point's last link gets a
//! *check of its origin*: it must not be encrypted for a retired key after an earlier one had a newer key.

use super::now_ms;
use crate::Api;
use backup::chain::ChainFiles;
use backup::{FileError, Header, Reader};
use config::backup::StandbySettings;
use core::cell::{Cell, RefCell};
use core::time::Duration;
use destination::decryption::Decryption;
use destination::encryption::BackupKeys;
use destination::line::{Lines, Tenure, active_ms};
use destination::listing::{Listing, StoredBackup};
use destination::name::{BackupName, is_delta};
use destination::pace::Supervision;
use destination::points::{Points, Reach, StoredChainLink};
use destination::read_ahead::ReadAhead;
use destination::sign_of_life::{INTERVALS_PER_RENEWAL, SignOfLife};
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

/// Which point of a destination is meant.
#[derive(Clone, Debug)]
pub(super) struct Choice {
    /// The newest of this ring.
    pub(super) ring: Option<RingId>,
    /// Otherwise the newest of this ring's line, or of the only line there.
    pub(super) line: Option<RingId>,
    /// The one with this name, whatever the other fields say.
    pub(super) file: Option<String>,
    /// Whether a ring that has succeeded `line` is followed at once. Otherwise the standby waits until `line`
    /// has been silent for a while.
    pub(super) is_urgent: bool,
}

impl Choice {
    pub(super) fn of(settings: &StandbySettings, line: Option<RingId>) -> Choice {
        Choice { ring: settings.ring, line, file: None, is_urgent: false }
    }
}

/// The point that a standby is to reach.
pub(super) struct Newest {
    pub(super) ring: RingId,
    /// The files that it needs, of which there is at least one. The base comes first.
    pub(super) links: Vec<StoredChainLink>,
    /// All listed points of the ring, with this one last.
    history: Vec<StoredBackup>,
    /// Another ring whose backups here are newer.
    pub(super) newer_ring: Option<RingId>,
    pub(super) lines: Lines,
    pub(super) tenure: Tenure,
    /// Whether it has the last writes of a ring that was demoted, and has not been opened since.
    pub(super) is_end: bool,
    /// Why it may be of another copy of the ring.
    pub(super) fork: Option<Diagnostic>,
}

impl Newest {
    fn new(points: &Points, lines: Lines, of_ring: &[&StoredBackup], last: &StoredBackup) -> Newest {
        let earlier = of_ring.iter().copied().take_while(|point| *point != last);
        let tenure = lines.tenure_of(last);
        Newest {
            ring: last.ring,
            links: points.links_of(last),
            history: earlier.chain([last]).cloned().collect(),
            newer_ring: None,
            tenure: Tenure { origin: lines.origin(last.ring), ..tenure },
            is_end: lines.ends_with(last) && lines.latest(last.ring) == tenure,
            lines,
            fork: None,
        }
    }
}

/// The longest pause between two signs of life of a ring that runs.
pub(super) fn silence_max(sign: &SignOfLife) -> Duration {
    sign.interval.saturating_mul(INTERVALS_PER_RENEWAL + 2)
}

/// The points that a standby follows. The deltas never follow a manual backup, so one would only cost two
/// comparisons of all data.
fn followed(points: &Points) -> Vec<&StoredBackup> {
    let is_scheduled =
        |point: &StoredBackup| is_delta(&point.name) || BackupName::parse(&point.name).is_some();
    let rings = points.all().chunk_by(|a, b| a.ring == b.ring);
    let kept = rings.flat_map(|of_ring| {
        let has_schedule = of_ring.iter().any(is_scheduled);
        of_ring.iter().filter(move |point| !has_schedule || is_scheduled(point))
    });
    kept.collect()
}

fn of_ring<'a>(points: &[&'a StoredBackup], ring: RingId) -> Vec<&'a StoredBackup> {
    points.iter().copied().filter(|point| point.ring == ring).collect()
}

impl Source {
    pub(super) fn open(api: &Api, settings: &StandbySettings) -> Result<Source, Diagnostic> {
        let texts = api.info.backup_keys();
        let trusted = api.info.access.secrets().map_or(0, |secrets| secrets.current().secrets().count());
        Ok(Source {
            storage: destination::open(&settings.location, &config::environment()?)?.into(),
            keys: BackupKeys::parse(&texts)?,
            // The first `trusted` keys are not retired. `true` says that no user has named the files, so with
            // a secret they must be encrypted.
            decryption: Decryption::new(&texts, trusted, true)?,
        })
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.storage.location().file(name)
    }

    /// Finds the point that a standby is to reach, and notes a newer ring or a fork.
    pub(super) fn list(&self, choice: &Choice) -> Result<Newest, Diagnostic> {
        if let Some(file) = &choice.file {
            return self.named(file);
        }
        let (mut points, listing) = Points::for_restore(&*self.storage, choice.ring.or(choice.line), None)?;
        let lines = listing.lines();
        // Only one ring's points are listed so far. If it has a successor, those of all rings are needed.
        if choice.ring.is_none() && choice.line.is_some_and(|ring| lines.successor(ring).is_some()) {
            (points, _) = Points::for_restore(&*self.storage, None, None)?;
        }
        let all = followed(&points);
        let last = self.select(choice, &lines, &all)?;
        // A later tenure has begun with data that is not here, and has saved nothing yet.
        let later = lines.continued_elsewhere(last, points.all());
        if let Some(later) = later.filter(|later| choice.ring.is_none_or(|ring| ring == later.ring)) {
            return Err(Diagnostic::new(
                errors::BACKUP_AMBIGUOUS,
                format!("the backups in {} are outdated", self.storage.location()),
                format!(
                    "{} has served since, and {} has saved nothing after it",
                    later.predecessor, later.ring
                ),
                "wait for its first full backup",
            ));
        }
        // A newer point is worth reporting if it is of another line, or of a rival in this one.
        let related = lines.related(last.ring);
        let newer = all.iter().filter(|point| point.time_s > last.time_s && point.ring != last.ring);
        let newer =
            newer.filter(|point| !related.contains(&point.ring) || self.is_rival(&lines, last, point));
        let newer_ring = newer.max_by_key(|point| point.time_s).map(|point| point.ring);
        let mut newest =
            Newest { newer_ring, ..Newest::new(&points, lines, &of_ring(&all, last.ring), last) };
        if last.is_forked || self.has_quiet_original(&newest) {
            newest.fork = Some(self.fork(last.ring, &last.name));
        }
        Ok(newest)
    }

    /// Whether the ring of `other` began after the ring of `last`, which has nevertheless gone on serving.
    fn is_rival(&self, lines: &Lines, last: &StoredBackup, other: &StoredBackup) -> bool {
        let since_ms = lines.tenure_of(other).since_ms;
        since_ms > lines.tenure_of(last).since_ms && active_ms(&*self.storage, last) > since_ms
    }

    /// The point to follow. The candidates are the *heads*: the newest points of the rings that no other has
    /// replaced. The standby's `present` source is preferred while it is a head, or may still be running.
    fn select<'a>(
        &self,
        choice: &Choice,
        lines: &Lines,
        all: &[&'a StoredBackup],
    ) -> Result<&'a StoredBackup, Diagnostic> {
        let (location, related) = (self.storage.location(), choice.line.map(|ring| lines.related(ring)));
        let is_admitted = |point: &&StoredBackup| match choice.ring {
            Some(ring) => point.ring == ring,
            None => related.as_ref().is_none_or(|related| related.contains(&point.ring)),
        };
        let heads =
            lines.heads(all.iter().copied().filter(is_admitted), |point| active_ms(&*self.storage, point));
        let present = choice.line.and_then(|ring| lines.newest(&of_ring(all, ring))).filter(is_admitted);
        // A ring may have been restored for a test, beside a source that is idle. Only its next sign of life
        // would show that.
        let may_run = |point: &StoredBackup| {
            let sign = SignOfLife::read(&*self.storage, point.ring);
            let age = |sign: &SignOfLife| Duration::from_millis(now_ms().saturating_sub(sign.time_ms));
            !lines.has_ended(lines.tenure_of(point))
                && sign.is_none_or(|sign| age(&sign) < silence_max(&sign))
        };
        // Among several heads, the one whose tenure began first is the original. So `present` loses its
        // preference if it is a later head: the standby may have moved to a test ring when the original only
        // seemed replaced.
        let is_oldest = |point: &&StoredBackup| {
            heads.iter().all(|other| lines.tenure_of(other).since_ms >= lines.tenure_of(point).since_ms)
        };
        let present = present.filter(|point| !heads.contains(point) || is_oldest(point));
        match (present, &heads[..]) {
            (Some(present), _) if heads.contains(&present) || !choice.is_urgent && may_run(present) => {
                Ok(present)
            }
            (_, [only]) => Ok(only),
            (_, []) => {
                let cause = choice
                    .ring
                    .or(choice.line)
                    .map_or("it holds no backup of a whole ring".to_owned(), |id| {
                        format!("it holds none of {id}")
                    });
                let fix =
                    "pass the source's --backup-to as --standby-of, and wait until the source has saved data";
                Err(Diagnostic::new(
                    errors::BACKUP_NOT_FOUND,
                    format!("no backup was found in {location}"),
                    cause,
                    fix,
                ))
            }
            (_, several) => {
                let names =
                    Vec::from_iter(several.iter().take(RINGS_SHOWN).map(|point| point.ring.to_string()));
                Err(Diagnostic::new(
                    errors::BACKUP_AMBIGUOUS,
                    format!("{location} has backups of {} rings", several.len()),
                    format!("the most recent are of {}", names.join(", ")),
                    "select one with --standby-ring ID",
                ))
            }
        }
    }

    /// The point with this name, among those of all rings.
    fn named(&self, file: &str) -> Result<Newest, Diagnostic> {
        let (storage, listing) = (&*self.storage, Listing::read(&*self.storage, None)?);
        let points =
            Points::read(storage, &listing, listing.restorable(storage)?, None, None, Reach::Ranges)?;
        let all = Vec::from_iter(points.all());
        let Some(last) = all.iter().find(|point| point.name == file) else {
            let (message, cause) =
                (format!("no backup was found in {}", storage.location()), format!("it has no point {file}"));
            let fix = "'kvnode backup list DESTINATION' shows the backups";
            return Err(Diagnostic::new(errors::BACKUP_NOT_FOUND, message, cause, fix));
        };
        Ok(Newest::new(&points, listing.lines(), &of_ring(&all, last.ring), last))
    }

    /// Detects a fork in which only one copy writes: the sign of life says that the ring was still unchanged
    /// at a link, well after the time of the next link.
    fn has_quiet_original(&self, newest: &Newest) -> bool {
        let Some(sign) = SignOfLife::read(&*self.storage, newest.ring) else { return false };
        let next = newest.links.iter().skip_while(|link| link.name != sign.link).nth(1);
        // The two times may be from the clocks of two nodes.
        let is_earlier = |time_s: u64| {
            Duration::from_secs(time_s).saturating_add(sign.interval.saturating_mul(2))
                < Duration::from_millis(sign.time_ms)
        };
        next.and_then(|link| link.time_s).is_some_and(is_earlier)
    }

    /// The error of a point that may be of either copy of a ring.
    pub(super) fn fork(&self, ring: RingId, file: &str) -> Diagnostic {
        Diagnostic::new(
            errors::BACKUP_AMBIGUOUS,
            format!("two copies of the ring {ring} have saved to {}", self.storage.location()),
            format!("{file} may be of either, as after a start from a disk snapshot"),
            "stop one of them, and run 'kvnode backup --now --take-over' at the other",
        )
    }

    /// The last Unix time at which the ring of a point is known to have served.
    pub(super) fn active_ms(&self, newest: &Newest) -> u64 {
        newest.history.last().map_or(0, |last| active_ms(&*self.storage, last))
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

    /// Reads these files to their ends, and checks their checksums.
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
    links: Vec<StoredChainLink>,
    /// The keys that may open the last link, whose origin was checked, and those for the links before it.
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

    /// The chain's reader calls this for a broken link, with the number of the last whole one.
    fn advice(&self, whole: Option<u32>) -> String {
        self.whole_links
            .set(Some(whole.and_then(|number| usize::try_from(number).ok()).map_or(0, |last| last + 1)));
        "wait for the source's next full backup".to_owned()
    }
}
