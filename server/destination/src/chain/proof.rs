//! Proves that a chain can be restored: a restore would choose its last link, and all its links are intact.
//!
//! `find_gap` looks for missing files, and `find_damage` reads the files again. Both only read. They return
//! `Ok(None)` if they find no fault, `Ok(Some(_))` for a fault that a new chain fixes, and `Err(_)` if they
//! could not tell.

use super::{ChainJob, ChainLinkId, Tip, is_transient};
use crate::deltas;
use crate::name::{BackupName, DeltaName, marker};
use crate::points::Points;
use crate::storage::{THROTTLED, unusable};
use backup::{ChainEnd, Summary};
use errors::Diagnostic;

/// What a ring may read again on average in each *period*, which is the interval at which the caller
/// considers a check. This bounds what the provider bills.
const REREAD_BYTES_PER_PERIOD: u64 = 4 << 20;
const REREAD_FILES_PER_PERIOD: u64 = 100;
/// A manual backup has the time of another node's clock.
const CLOCK_SLACK_S: u64 = 60;

impl Tip {
    /// How many periods must pass between two calls of [`ChainJob::find_damage`] to stay within those bounds.
    pub fn periods_per_reread(&self) -> u64 {
        let (bytes, files) = (self.base_bytes + self.delta_bytes, u64::from(self.id.number()) + 1);
        bytes.div_ceil(REREAD_BYTES_PER_PERIOD).max(files.div_ceil(REREAD_FILES_PER_PERIOD))
    }
}

impl ChainJob<'_> {
    /// Lists the destination as a restore does. That must find this link, and choose it or a later point that
    /// lacks no file.
    pub fn find_gap(&self, id: ChainLinkId, now_s: u64) -> Result<Option<Diagnostic>, Diagnostic> {
        let Some(first) = self.list_for_gap(id, now_s)? else { return Ok(None) };
        // A fault counts only if a second listing shows it too. A listing is not one instant, and can have
        // the receipt of a delta that is being written, but lack the delta.
        Ok(self.list_for_gap(id, now_s)?.filter(|again| again.cause == first.cause))
    }

    /// One listing for `find_gap`. `chosen` is the ring's newest restore point, which a restore would take.
    fn list_for_gap(&self, id: ChainLinkId, now_s: u64) -> Result<Option<Diagnostic>, Diagnostic> {
        let (storage, own) = (self.transfer.storage, id.file());
        let (points, _) = Points::for_restore(storage, Some(self.ring), None)?;
        let Some(chosen) = points.all().iter().rfind(|point| point.ring == self.ring) else {
            return Ok(Some(self.broken("a restore would find no backup of this ring".to_owned())));
        };
        let delta = DeltaName::parse(&chosen.name);
        // The ring has begun another chain meanwhile, or a copy of it has. Opening the chain reports a copy.
        if chosen.is_forked || delta.is_some_and(|name| name.sequence > id.sequence()) {
            return Ok(None);
        }
        if !points.all().iter().any(|point| point.name == own) {
            return Ok(Some(self.broken(format!("a restore would not find {own}"))));
        }
        let mut links = [&own, &chosen.name].into_iter().filter_map(|name| points.links(name)).flatten();
        // A link without a size is one that the chain needs, but the destination lacks.
        if let Some(missing) = links.find(|link| link.bytes.is_none()) {
            return Ok(Some(self.broken(format!("{} is missing", missing.name))));
        }
        // A manual backup is ordered by its time. One from the future would hide a new chain too, so it gives
        // an error instead of a fault that a new chain fixes.
        let is_manual = delta.is_none() && BackupName::parse(&chosen.name).is_none();
        if is_manual && chosen.time_s > now_s.saturating_add(CLOCK_SLACK_S) {
            let cause = format!("a restore would take {}, whose time is in the future", chosen.name);
            return Err(unusable(
                "rely on",
                &storage.location(),
                cause,
                "move that file away, and check the nodes' clocks",
            ));
        }
        Ok(None)
    }

    /// Reads every link up to this one. Returns what is wrong, if anything.
    pub fn find_damage(&self, id: ChainLinkId) -> Result<Option<Diagnostic>, Diagnostic> {
        match self.verify_links(id) {
            Err(error) if is_transient(&error) => Err(error),
            verified => Ok(verified.err()),
        }
    }

    /// Checks that each link is intact and follows the one before, and that the last one has the hash in
    /// `id`. A file that is intact, but is no chain link or has another hash, has been `replaced` by someone
    /// else.
    fn verify_links(&self, id: ChainLinkId) -> Result<(), Diagnostic> {
        let chain = deltas::of_chain(self.transfer.storage, self.ring, id.sequence())?;
        let mut end = None::<ChainEnd>;
        for link in self.links(id, &chain)? {
            let summary = self.verify_link(&link.name)?;
            if let (Some(end), Some(header)) = (&end, &summary.header)
                && !end.is_followed_by(header)
            {
                return Err(self.broken(format!("{} does not follow the link before it", link.name)));
            }
            end = Some(ChainEnd::of(&summary).ok_or_else(|| self.replaced(&link.name))?);
        }
        if end.is_some_and(|end| end.sha256() == id.sha256) { Ok(()) } else { Err(self.replaced(&id.file())) }
    }

    /// Verifies one link. A file that is listed but twice not served, while the ring's marker file is, counts
    /// as lost. It may have been archived, for example. Throttling proves nothing, because S3 throttles each
    /// range of names on its own.
    fn verify_link(&self, name: &str) -> Result<Summary, Diagnostic> {
        let is_unserved = |result: &Result<Summary, Diagnostic>| {
            result.as_ref().is_err_and(|error| {
                error.code == errors::DESTINATION_UNUSABLE && !error.details.contains_key(THROTTLED)
            })
        };
        let serves_others = || self.transfer.storage.read(&marker(self.ring)).is_ok();
        let first = self.transfer.verify_stored(name);
        if !is_unserved(&first) || !serves_others() {
            return first;
        }
        let second = self.transfer.verify_stored(name);
        if !is_unserved(&second) || !serves_others() {
            return second;
        }
        second.map_err(|error| self.broken(format!("{name} cannot be read: {}", error.cause)))
    }
}
