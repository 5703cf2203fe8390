//! Reads a base and its deltas as one full backup. Each such reading is a *pass*, and a restore makes
//! several. Here a *point* is the ring's state after one link.
//!
//! Invariants:
//! 1. A pass ends with a valid checksum only if every link was undamaged, and was the one that its successor
//!    names.
//! 2. All passes over a [`Chain`] give the same bytes, or fail.
//! 3. One file is open at a time.
//!
//! Source: `docs/design/backup-format.md`, "Reading a chain".

mod merge;
mod name_table;
mod survivors;

use crate::{ChainEnd, FileError, Header, Reader, verify};
use core::cell::OnceCell;
use errors::{Code, Diagnostic};
use merge::Merge;
use std::io::{self, Read};
use std::rc::Rc;

/// The errors after which another copy of the file, or an earlier point, has to be used.
const DAMAGE: [&Code; 6] = [
    errors::BACKUP_CHAIN_BROKEN,
    errors::BACKUP_DAMAGED,
    errors::BACKUP_DELTA,
    errors::BACKUP_TRAILING,
    errors::BACKUP_TRUNCATED,
    errors::NOT_A_BACKUP,
];
/// The errors of a link that may be intact, but that this reader cannot or must not use.
const REFUSALS: [&Code; 3] = [errors::BACKUP_AMBIGUOUS, errors::BACKUP_KEY_MISSING, errors::BACKUP_NEWER];

/// The files of a chain. The base has the number 0.
pub trait ChainFiles {
    /// A link's name in messages.
    fn name(&self, number: u32) -> String;
    /// A link's decrypted content, or [`FileError::Missing`].
    fn open(&self, number: u32) -> Result<Box<dyn Read>, FileError>;
    /// What a user can do if the chain is whole only up to this link, or for `None` not at all.
    fn advice(&self, whole: Option<u32>) -> String;
}

/// A link that could not be read.
#[derive(Clone, Debug)]
pub struct BrokenChainLink {
    /// Its number.
    pub number: u32,
    /// The error, which names the file.
    pub error: Diagnostic,
}

impl BrokenChainLink {
    /// Whether the link itself is at fault, and not the way to it.
    pub fn is_lasting(&self) -> bool {
        DAMAGE.contains(&self.error.code) || REFUSALS.contains(&self.error.code)
    }

    /// The error with this advice. A refusal keeps its own fix before it.
    fn advise(self, advice: &str) -> Diagnostic {
        let fix = match DAMAGE.contains(&self.error.code) {
            true => format!("put an intact copy of that file in its place, or {advice}"),
            false => format!("{}; or {advice}", self.error.fix),
        };
        Diagnostic { fix, ..self.error }
    }
}

/// The state of a ring after one link of a chain.
#[derive(Clone)]
pub struct Chain(Rc<Point>);

struct Point {
    files: Rc<dyn ChainFiles>,
    last: u32,
    /// The header of the last link and the ring's records, as the first pass found them.
    start: OnceCell<(Header, bytes::Bytes)>,
    /// The SHA-256 of the last link, which determines all the others.
    sha256: OnceCell<[u8; 32]>,
}

impl Chain {
    /// The state after the link with the number `last`.
    pub fn new(files: Rc<dyn ChainFiles>, last: u32) -> Chain {
        Chain(Rc::new(Point { files, last, start: OnceCell::new(), sha256: OnceCell::new() }))
    }

    /// Begins a pass over the bytes of a full backup of that state. Without a delta, they are the base's own.
    ///
    /// A link's checksum is at its end, so entries can only be trusted once a pass has ended without an
    /// error.
    pub fn read(&self) -> Result<Box<dyn Read>, FileError> {
        if self.0.last == 0 {
            return self.0.files.open(0);
        }
        match Merge::start(Rc::clone(&self.0)) {
            Ok(merge) => Ok(Box::new(merge)),
            Err(broken) => Err(io::Error::other(self.0.explain(broken)).into()),
        }
    }

    /// The SHA-256 of the last link, if that is a delta and a pass has read it.
    pub fn last_sha256(&self) -> Option<[u8; 32]> {
        self.0.sha256.get().copied()
    }

    /// The error that a pass would give, for a fault that the caller has found.
    pub fn explain(&self, broken: BrokenChainLink) -> Diagnostic {
        self.0.explain(broken)
    }
}

impl Point {
    /// The error for a fault that a pass has `met`. A pass reads the newest link first, so older links may be
    /// broken too. They are checked, so that the advice can name the latest whole point.
    fn explain(&self, met: BrokenChainLink) -> Diagnostic {
        if !met.is_lasting() {
            return met.error;
        }
        let checked = if met.number == 0 { Ok(()) } else { check(&*self.files, met.number) };
        match checked.err().unwrap_or_else(|| met.clone()) {
            first if first.is_lasting() => {
                let advice = self.files.advice(first.number.checked_sub(1));
                first.advise(&advice)
            }
            unread => met.advise(&format!(
                "repeat the command to learn the latest whole point ({}: {})",
                unread.error.message, unread.error.cause
            )),
        }
    }
}

fn broken(files: &dyn ChainFiles, number: u32, error: &FileError) -> BrokenChainLink {
    BrokenChainLink { number, error: error.diagnose(&files.name(number)) }
}

/// The error of a delta that was not written after the file before it.
fn unlinked(files: &dyn ChainFiles, number: u32) -> BrokenChainLink {
    let cause = format!("it was not written after {}", files.name(number - 1));
    broken(files, number, &FileError::Unlinked(cause))
}

/// Opens a link, which must have that number.
fn open(files: &dyn ChainFiles, number: u32) -> Result<(Reader<'static>, Header), FileError> {
    let reader = Reader::open_owned(files.open(number)?)?;
    let cause = match reader.header().map(|header| (header, header.link.as_ref().map(|link| link.number))) {
        Some((header, Some(found))) if found == number && header.has_valid_link() => {
            let header = header.clone();
            return Ok((reader, header));
        }
        Some((_, Some(found))) if found != number => {
            format!("it is link {found} of a chain, in the place of link {number}")
        }
        _ => "it is a backup that no delta can follow".to_owned(),
    };
    Err(FileError::Unlinked(cause))
}

/// Verifies the links up to `last`, oldest first, and returns the first one that is broken. Without a delta,
/// any full backup will do.
pub fn check(files: &dyn ChainFiles, last: u32) -> Result<(), BrokenChainLink> {
    if last == 0 {
        let summary = files.open(0).and_then(|mut file| verify(Reader::open(&mut file, "")?));
        return summary.map(drop).map_err(|e| broken(files, 0, &e));
    }
    let mut end: Option<ChainEnd> = None;
    for number in 0..=last {
        let summary = open(files, number).and_then(|(reader, _)| verify(reader));
        let summary = summary.map_err(|e| broken(files, number, &e))?;
        if end.zip(summary.header.as_ref()).is_some_and(|(end, header)| !end.is_followed_by(header)) {
            return Err(unlinked(files, number));
        }
        end = ChainEnd::of(&summary);
    }
    Ok(())
}
