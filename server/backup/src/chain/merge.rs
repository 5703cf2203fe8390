//! Merges a chain into one full backup, which the caller reads as a stream of bytes.
//!
//! A *pass* reads the links from the last one back to the base, whose number is 0. `Survivors` decides which
//! entries still exist after the last link, and only those are written. The pass also checks that each link
//! is the one that its successor names. All passes over a chain share a `Point`, which remembers the last
//! link as the first pass found it.

use super::survivors::Survivors;
use super::{BrokenChainLink, Point, broken, open, unlinked};
use crate::reader::Trailer;
use crate::{
    Block, ChainEnd, ChangeCounts, Counts, ExpiryTimes, FULL_FORMAT, FileError, Header, Reader, Writer,
};
use bytes::{Buf, Bytes};
use errors::Diagnostic;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::rc::Rc;

/// The bytes of the merged backup.
pub(super) struct Merge {
    /// What the pass has written and the caller has not read.
    ready: VecDeque<Bytes>,
    /// `None` after the last byte. An error is kept, so that no further read looks like the end.
    pass: Result<Option<Pass>, Diagnostic>,
}

struct Pass {
    point: Rc<Point>,
    /// The link that is being read, or is to be opened next.
    number: u32,
    open: Option<OpenChainLink>,
    /// The header of the link after that one. While the last link is read, it is that link's own header.
    newer: Header,
    survivors: Survivors,
    writer: Writer,
}

struct OpenChainLink {
    reader: Reader<'static>,
    header: Header,
    /// The counts of what was read so far, which must equal the link's trailer in the end.
    counted: Trailer,
}

/// The header of the last link, and the records of the ring's own collection at that link. A delta does not
/// repeat unchanged records, but names the link whose header has them.
fn read_start(point: &Point) -> Result<(Header, Bytes), BrokenChainLink> {
    let files = &*point.files;
    let header_of = |n| open(files, n).map(|(_, header)| header).map_err(|e| broken(files, n, &e));
    let last = header_of(point.last)?;
    let number = last.link.as_ref().map_or(0, |link| link.ring_records_number);
    let records =
        if number == point.last { last.ring_records.clone() } else { header_of(number)?.ring_records };
    // Only the digest of the records is compared, so the file's own SHA-256 does not matter.
    if ChainEnd::new(&last, [0; 32]).is_some_and(|end| end.has_ring_records(&records)) {
        Ok((last, records))
    } else {
        Err(unlinked(files, point.last))
    }
}

impl Merge {
    pub(super) fn start(point: Rc<Point>) -> Result<Merge, BrokenChainLink> {
        let start = point.start.get().cloned().map_or_else(|| read_start(&point), Ok)?;
        let (last, ring_records) = point.start.get_or_init(|| start).clone();
        let partitions = last.link.as_ref().and_then(|link| link.partitioning());
        let survivors = Survivors::new(partitions.expect("a link is validated when it is opened"));
        // The format must allow quotas, because whether one survives is only known at the end.
        let mut writer = Writer::new(&Header { ring_records, link: None, ..last.clone() }, FULL_FORMAT);
        let ready = writer.take().into();
        let pass = Pass { number: point.last, point, open: None, newer: last, survivors, writer };
        Ok(Merge { ready, pass: Ok(Some(pass)) })
    }

    fn advance(&mut self, mut pass: Pass) -> Result<Option<Pass>, Diagnostic> {
        match pass.step() {
            Ok(false) => {
                self.ready.extend(pass.writer.take());
                Ok(Some(pass))
            }
            Ok(true) => {
                self.ready.extend(pass.writer.finish());
                Ok(None)
            }
            Err(broken) => {
                // `explain` reads the older links again, so the pass first gives up its memory and its file.
                let point = Rc::clone(&pass.point);
                drop(pass);
                Err(point.explain(broken))
            }
        }
    }
}

impl Read for Merge {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if let Some(part) = self.ready.front_mut() {
                let length = part.len().min(buffer.len());
                part.copy_to_slice(&mut buffer[..length]);
                if part.is_empty() {
                    self.ready.pop_front();
                }
                return Ok(length);
            }
            match self.pass.as_mut().map(Option::take) {
                Ok(Some(pass)) => self.pass = self.advance(pass),
                Ok(None) => return Ok(0),
                Err(error) => return Err(io::Error::other(error.clone())),
            }
        }
    }
}

impl Pass {
    /// Merges one block, or ends a link. Returns whether that was the end of the base.
    fn step(&mut self) -> Result<bool, BrokenChainLink> {
        let mut link = self.open.take().map_or_else(|| self.open_link(), Ok)?;
        if let Some(block) = link.reader.next_block().map_err(|e| self.broken(&e))? {
            self.merge_block(&block, &mut link).map_err(|e| self.broken(&e))?;
            self.open = Some(link);
            return Ok(false);
        }
        link.reader.check_trailer(link.counted).map_err(|e| self.broken(&e))?;
        self.check_place(&link.header, link.reader.sha256())?;
        if let Some(older) = self.number.checked_sub(1) {
            self.survivors.end_delta();
            (self.number, self.newer) = (older, link.header);
            return Ok(false);
        }
        // The base has ended. A delta that has listed an entry as unchanged needs an older link with that
        // entry.
        let Some(number) = self.survivors.first_unmatched_list() else { return Ok(true) };
        let cause = "it lists a key or lease that the links before it do not hold".to_owned();
        Err(broken(&*self.point.files, number, &FileError::Unlinked(cause)))
    }

    fn open_link(&self) -> Result<OpenChainLink, BrokenChainLink> {
        let (reader, header) = open(&*self.point.files, self.number).map_err(|e| self.broken(&e))?;
        self.check_place(&header, None)?;
        let counted = match header.is_delta() {
            true => Trailer::Changes(ChangeCounts::default()),
            false => Trailer::Entries(Counts::default()),
        };
        Ok(OpenChainLink { reader, header, counted })
    }

    /// Checks that the open link is the expected one. It is called without `sha256` when the link is opened,
    /// which finds most wrong files before any entry is used, and with it at the link's end.
    fn check_place(&self, header: &Header, sha256: Option<[u8; 32]>) -> Result<(), BrokenChainLink> {
        if self.number == self.point.last {
            let is_same = *header == self.newer
                && sha256.is_none_or(|found| *self.point.sha256.get_or_init(|| found) == found);
            let replaced = || FileError::Unlinked("it was replaced while the command was running".to_owned());
            return if is_same { Ok(()) } else { Err(self.broken(&replaced())) };
        }
        // Until the file's own SHA-256 is known, the expected one stands in, so that only the header is
        // compared.
        let expected = self.newer.link.as_ref().and_then(|link| link.previous_sha256[..].try_into().ok());
        let end = sha256.or(expected).and_then(|sha256| ChainEnd::new(header, sha256));
        match end.is_some_and(|end| end.is_followed_by(&self.newer)) {
            true => Ok(()),
            false => Err(unlinked(&*self.point.files, self.number + 1)),
        }
    }

    fn merge_block(&mut self, block: &Block, link: &mut OpenChainLink) -> Result<(), FileError> {
        let Pass { survivors, writer, number, .. } = self;
        match &mut link.counted {
            Trailer::Entries(counts) => block.for_each_encoded(&mut |entry, encoded| {
                counts.add(&entry);
                if survivors.admit_from_base(&entry) {
                    writer.copy(&entry, encoded);
                }
            }),
            Trailer::Changes(counts) => {
                let (mut entries, mut expiries) = (Vec::new(), ExpiryTimes::new());
                block.for_each_timed_change(survivors.partition_count(), &mut |change, expires_at_ms| {
                    counts.add(&change);
                    if let Some(entry) = survivors.apply(change, *number) {
                        expiries.extend(expires_at_ms.map(|at_ms| (entry.position(), at_ms)));
                        entries.push(entry);
                    }
                })?;
                writer.write_expiring(&entries, &expiries)
            }
        }
    }

    fn broken(&self, error: &FileError) -> BrokenChainLink {
        broken(&*self.point.files, self.number, error)
    }
}
