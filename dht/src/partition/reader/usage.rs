//! Measures the keys and bytes in each folder of one replica. A `Meter` adds up whole subtrees of the
//! records, so a folder takes only a few steps however many keys it has. Keys in no folder are *loose*.
//!
//! Invariant: a key that a transaction is writing is not measured, but left unresolved, except in a stale
//! read.

use super::Reader;
use crate::partition::Partition;
use crate::partition::candidates::STEP_WORK_BYTES;
use messages::find::Found;
use messages::scan::{At, folder_entry_bytes};
use ring::to_u64;
use store::collection::KeyRange;
use store::key::RESERVED;
use store::usage::{Meter, Usage};
use store::{Collection, Intent, Key};

/// The work of adding the size of a key or of a subtree.
const METER_STEP_WORK_BYTES: usize = 16;

impl Reader {
    /// Measures further keys, until the page is full or the work is used up.
    pub(super) fn measure(
        &mut self,
        replica: &Partition,
        collection: Option<&Collection>,
        work_left: &mut usize,
    ) {
        let mut span = self.scan.span.clone();
        self.has_read_all = if let Some(collection) = collection {
            self.measure_with(collection.meter(&span, self.page.revision), core::iter::empty(), work_left)
        } else {
            // Internal keys, which begin with this byte, are not measured.
            span.end_before(&Key::new(&[RESERVED]));
            // Only a read of the current state heeds locks. One with `Intent::Keep` does not change its key.
            let locks = (self.scan.at == At::Current).then(|| replica.records.locks_in(&span));
            let written = locks.into_iter().flatten().filter(|(_, lock)| lock.intent != Intent::Keep);
            let meter = replica.records.meter(&span.from, span.end().as_ref());
            self.measure_with(meter, written.map(|(key, _)| key), work_left)
        };
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
    }

    /// Merges the meter's keys with the `locked` ones, which are sorted too. Returns whether it has passed
    /// them all. Otherwise the scan is moved to the next key.
    fn measure_with<'a>(
        &mut self,
        mut meter: impl Meter<'a>,
        locked: impl Iterator<Item = &'a Key>,
        work_left: &mut usize,
    ) -> bool {
        let (mut locked, mut has_moved) = (locked.peekable(), false);
        loop {
            let (stored, next_locked) = (meter.next_key(), locked.peek().copied());
            let Some(key) = stored.into_iter().chain(next_locked).min() else { return true };
            // Each call passes at least one key, so that the scan advances.
            if has_moved && (*work_left == 0 || self.is_full()) {
                self.scan.advance_to(key);
                return false;
            }
            has_moved = true;
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES + key.as_bytes().len());
            if locked.next_if_eq(&key).is_some() {
                if stored == Some(key) {
                    meter.pass_key();
                }
                let found = Found::unresolved(key.clone());
                self.page_bytes += self.scan.entry_bytes(&found);
                self.page.found.push(found);
                continue;
            }
            let folder = self.scan.folder_of(key);
            // A loose key is passed alone, because the next key may begin a folder.
            if folder.is_none() && self.scan.folders.is_some() {
                self.page.loose.add(meter.pass_key());
                continue;
            }
            // This passes the rest of the folder, or of the span if there are no folders, but stops at the
            // next locked key.
            let end = folder.and_then(|folder| KeyRange::prefix(folder).end());
            let steps_max = (*work_left / METER_STEP_WORK_BYTES).max(1);
            let mut steps = steps_max;
            let usage = meter.pass_before(end.iter().chain(next_locked).min(), &mut steps);
            *work_left = work_left.saturating_sub((steps_max - steps) * METER_STEP_WORK_BYTES);
            self.add_usage(folder, usage);
        }
    }

    /// Adds keys that follow all those in the page.
    pub(super) fn add_usage(&mut self, folder: Option<&[u8]>, usage: Usage) {
        match (folder, self.page.folders.last_mut()) {
            (None, _) => self.page.loose.add(usage),
            (Some(_), _) if usage.keys == 0 => {}
            (Some(folder), Some((last, sum))) if last.as_bytes() == folder => sum.add(usage),
            (Some(folder), _) => {
                let folder = Key::new(folder);
                self.page_bytes += folder_entry_bytes(&folder);
                self.page.folders.push((folder, usage));
            }
        }
    }

    /// Whether the last folder exceeds the budget. A page is full only once it has begun that folder, which
    /// `finish` then drops, so that the page ends between two folders.
    pub(super) fn has_excess_folder(&self) -> bool {
        let (folders, budget) = (to_u64(self.page.folders.len()), self.scan.budget);
        folders > 1 && (folders > budget.keys_max || self.page_bytes > budget.bytes_max)
    }
}
