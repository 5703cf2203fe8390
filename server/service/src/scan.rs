//! Reads one page of many keys, of either kind. Every call that lists, finds or counts is an adapter of this.
//!
//! A page is filled in rounds, with *entries*: keys and folders. It has *passed* the keys that it has dealt
//! with, whether they matched or not, and the rest are *unread*. Each round reads the first unread matches of
//! all partitions (`rounds`), and the keys that their replicas have left unresolved are then read one by one
//! (`resolve`).
//!
//! Invariants:
//! 1. Consecutive pages have each key that matches throughout exactly once, or its folder, and no key that
//!    never does. A partial scan may instead name its partition as missing, or the key as undecided.
//! 2. The ring is asked only for keys that the caller may read, so neither a token nor a plan reveals
//!    another.
//! 3. The memory of a page does not depend on the number of keys in the ring.
//!
//! Source: `docs/design/reads.md`, "Scans".

mod order;
mod previous;
mod query;
mod resolve;
mod rounds;

pub use query::{Fill, ScanQuery};

use crate::Api;
use crate::error::{closed, collection_error};
use crate::plain_keys::{PAGE_BYTES_MAX, page_keys};
use auth::Permission;
use core::time::Duration;
use futures_util::stream::{self, StreamExt};
use messages::find::Found;
use messages::partition_set::PartitionSet;
use messages::scan::{At, Scan, ScanPlan, ScanSpace, Shows, folder_entry_bytes};
use messages::stale::older;
use messages::tx::listed::ReadPoints;
use proto::error::ApiError;
use proto::tokens::PageToken;
use ring::{PartitionId, to_u64};
use runtime::budget::{Class, Grant, Slot, Work};
use std::collections::{BTreeMap, BTreeSet};
use store::Key;
use store::collection::{KeyRange, PageBudget};
use store::transaction::commit_id::ReadPoint;
use store::usage::Usage;
use tokio::time::Instant;

/// A page ends after this time, so that a long scan stays within its client's deadline.
const PAGE_TIME_MAX: Duration = Duration::from_secs(1);
/// A page of this size gets no further round, which would cost as much as the next page.
const PAGE_BYTES_ENOUGH: usize = PAGE_BYTES_MAX / 4 * 3;
/// How many unresolved keys of a page are read at once. Each read returns a value.
const UNRESOLVED_READS_MAX: usize = 8;

/// One page of keys and folders, or a part of their number.
#[derive(Debug)]
pub struct Page {
    /// The keys that are in no folder, in order. None is unresolved.
    pub found: Vec<Found>,
    /// The folders, in order.
    pub folders: Vec<Key>,
    /// The keys and folders that a count has passed.
    pub count: u64,
    /// For [`Shows::Usage`], the folders. The next page may have a further part of the last one.
    pub usage: BTreeMap<Key, Usage>,
    /// The same for the keys that are in no folder.
    pub loose: Usage,
    /// Where the next page starts, if there is one.
    pub next: Option<PageToken>,
    /// The revision at which the collection was read.
    pub revision: u64,
    /// How the keys were found.
    pub plan: ScanPlan,
    /// The age of the oldest replica that was read, if it is known. It is zero unless the scan is stale.
    pub age: Option<Duration>,
    /// The partitions that a partial scan has left out.
    pub missing: PartitionSet,
    /// The locked keys that a partial scan has left out, because it could not learn the outcome of their
    /// transactions.
    pub undecided: Vec<Key>,
    /// For a transaction's listing, where each partition was first read.
    pub(crate) read_points: Vec<(PartitionId, ReadPoint)>,
    pub(crate) memory: Grant,
}

impl Page {
    fn entries(&self) -> usize {
        self.found.len() + self.folders.len() + self.usage.len()
    }
}

/// A page between its rounds.
struct Filling<'a> {
    api: &'a Api,
    query: &'a ScanQuery,
    /// The scan of all that the page has not passed.
    unread: Scan,
    page: Page,
    /// What the entries have taken from [`PAGE_BYTES_MAX`].
    bytes: usize,
    /// When its time is up. It is set by the first round, which therefore always runs.
    deadline: Option<Instant>,
    /// In the order of a field, the keys in the page. One whose field changes can be met again.
    ordered_keys: BTreeSet<Key>,
}

impl Filling<'_> {
    /// Whether the page needs no further round. `is_repeated` says that the last one has not read its whole
    /// span.
    ///
    /// Any page ends when it is large, and when its time is up unless it is `NotEmpty` and has no entry yet.
    /// `Quick`, `NotEmpty` and pages of usage also end at their limit. A `Full` page goes on until an entry
    /// does not fit, which shows that another page follows.
    fn is_enough(&self, is_repeated: bool) -> bool {
        let (entries, limit) = (self.page.entries(), page_keys(self.query.limit));
        let is_late = self.deadline.is_some_and(|deadline| Instant::now() >= deadline);
        // Another round over all partitions costs as much as the next page.
        let has_some = entries >= limit || (entries > 0 && is_repeated && self.query.collection.is_none());
        self.bytes >= PAGE_BYTES_ENOUGH
            || match self.query.fill {
                Fill::Full if self.query.shows != Shows::Usage => is_late,
                Fill::Full | Fill::Quick => is_late || has_some,
                Fill::NotEmpty => (is_late && entries > 0) || has_some,
            }
    }

    /// What the next round may return. A count, and usage without folders, list no entries and need no limit
    /// on keys.
    fn budget(&self) -> PageBudget {
        let keys_max = match (self.query.shows, self.query.fill) {
            (Shows::Count, _) => usize::MAX,
            (Shows::Usage, _) if self.unread.folders.is_none() => usize::MAX,
            // One further entry shows whether another page follows.
            (Shows::Keys | Shows::Values, Fill::Full) => {
                page_keys(self.query.limit) + 1 - self.page.entries()
            }
            (Shows::Keys | Shows::Values, Fill::Quick | Fill::NotEmpty) | (Shows::Usage, _) => {
                page_keys(self.query.limit) - self.page.entries()
            }
        };
        PageBudget { keys_max: to_u64(keys_max), bytes_max: to_u64(PAGE_BYTES_MAX - self.bytes) }
    }

    /// Reads the unread keys in one range that the caller may read. Returns the bound at which the page has
    /// ended, unless it can go on beyond that range.
    async fn read(&mut self, readable: &KeyRange) -> Result<Option<Key>, ApiError> {
        // `exact_end` is set if a round's sums have overshot its end, so that it is read again up to that
        // bound.
        let (mut is_repeated, mut exact_end) = (false, None);
        loop {
            let mut scan = self.unread.clone();
            scan.span.start_at(&readable.from);
            readable.end().iter().for_each(|end| scan.span.end_before(end));
            if scan.span.is_empty() || scan.unread().is_empty() {
                return Ok(None);
            } else if self.is_enough(is_repeated) {
                return Ok(scan.start());
            }
            scan.budget = self.budget();
            let began = Instant::now();
            // Sums over partitions add up only if all stop at one bound, which `end_of_count` chooses for a
            // round that needs one.
            let end = if exact_end.is_some() { exact_end } else { self.api.end_of_count(&scan).await };
            end.iter().for_each(|end| scan.end_at(end));
            let round = self.api.read_round(self.query, &scan, &mut self.page).await?;
            exact_end = round.bound_for_exact_usage(&scan);
            self.page.plan.add(round.plan);
            self.page.read_points.extend(round.read_points);
            ReadPoints::keep_earliest(&mut self.page.read_points);
            if exact_end.is_some() {
                continue;
            }
            if round.count > 0 && round.next.is_some() && scan.space == ScanSpace::Plain {
                // Some partitions have counted beyond the end of the others, so the keys have to be listed.
                self.unread.shows = Shows::Keys;
                continue;
            }
            self.deadline.get_or_insert(began + PAGE_TIME_MAX);
            self.page.count += round.count;
            self.page.loose.add(round.loose);
            for (folder, usage) in round.folders {
                self.add_usage(folder, usage)?;
            }
            self.set_revision(round.revision);
            if self.add_all(round.found).await? {
                return Ok(self.unread.start());
            }
            let Some(next) = round.next.or(end) else { return Ok(None) };
            self.unread.advance_to(&next);
            is_repeated = true;
        }
    }

    fn set_revision(&mut self, read_at: u64) {
        if let ScanSpace::Collection { revision, .. } = &mut self.unread.space {
            (*revision, self.page.revision) = (read_at, read_at);
        }
    }

    /// Adds those of the keys that do match. Returns whether the page had no room for one of them.
    async fn add_all(&mut self, mut found: Vec<Found>) -> Result<bool, ApiError> {
        if self.unread.order.is_none() {
            // Some keys are hidden from clients, such as plain keys that are not UTF-8.
            found.retain(|found| !self.unread.hides(&found.item.key));
        }
        let (api, query, revision) = (self.api, self.query, self.page.revision);
        // The outcome of a transaction may be recorded in a missing partition.
        let may_be_undecided = self.unread.at == At::Current && !self.page.missing.is_empty();
        let deadline = may_be_undecided.then(|| api.partial_deadline());
        let unresolved: Vec<Found> = found.iter().filter(|found| found.is_unresolved).cloned().collect();
        let resolve = |found: Found| rounds::until(deadline, Box::pin(api.resolve(query, revision, found)));
        let mut reads = stream::iter(unresolved).map(resolve).buffered(UNRESOLVED_READS_MAX);
        for mut found in found {
            // The page does not wait for the read of a key that would not fit.
            if found.is_unresolved && !self.query.shows.has_sums() && self.bytes_with(&found).is_none() {
                return Ok(true);
            }
            // For an unresolved key, `None` means that its read has missed the deadline, so it is undecided.
            let read = if found.is_unresolved { reads.next().await.flatten() } else { None };
            if !self.unread.unread().contains(&found.item.key) {
                // An earlier key stands for its folder.
                continue;
            } else if let Some(read) = read.transpose()? {
                self.page.age = older(self.page.age, read.age);
                // Without a result, the key is gone or does not match.
                let Some(resolved) = read.value else { continue };
                found = resolved;
            } else if found.is_unresolved {
                let bound = self.unread.bound_after(&found.item.key);
                self.unread.advance_to(&bound);
                self.page.undecided.push(self.unread.key_of(found.item.key));
                continue;
            }
            if !self.add(found)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The size of the page with a further entry, unless that is too large. The first entry always fits.
    fn bytes_with(&self, found: &Found) -> Option<usize> {
        let bytes =
            self.bytes.saturating_add(usize::try_from(self.unread.entry_bytes(found)).unwrap_or(usize::MAX));
        (bytes <= PAGE_BYTES_MAX || self.page.entries() == 0).then_some(bytes)
    }

    fn add_usage(&mut self, folder: Key, usage: Usage) -> Result<(), ApiError> {
        self.bytes += usize::try_from(folder_entry_bytes(&folder)).unwrap_or(0);
        self.page.usage.entry(folder).or_default().add(usage);
        self.page.memory.resize(self.bytes + self.page.entries() * size_of::<(Key, Usage)>())?;
        Ok(())
    }

    /// Adds a match or its folder, and passes it. Returns false if the page has no room for it.
    fn add(&mut self, mut found: Found) -> Result<bool, ApiError> {
        if self.query.shows == Shows::Usage {
            let usage = Usage::of_key(&found.item.key, found.value_bytes);
            match self.unread.folder_of(&found.item.key) {
                Some(folder) => self.add_usage(Key::new(folder), usage)?,
                None => self.page.loose.add(usage),
            }
            return Ok(true);
        } else if self.query.shows == Shows::Count {
            self.page.count += 1;
            self.unread.pass(&found.item.key);
            return Ok(true);
        }
        let entries = self.page.entries();
        let Some(bytes) = self.bytes_with(&found) else { return Ok(false) };
        if entries >= page_keys(self.query.limit) {
            return Ok(false);
        }
        self.page.memory.resize(bytes + (entries + 1) * size_of::<Found>())?;
        self.bytes = bytes;
        self.unread.pass(&found.item.key);
        found.item.key = self.unread.key_of(found.item.key);
        if self.unread.order.is_some() && !self.ordered_keys.insert(found.item.key.clone()) {
            return Ok(true);
        }
        match self.unread.folder_of(&found.item.key) {
            Some(folder) => self.page.folders.push(Key::new(folder)),
            None => self.page.found.push(found),
        }
        Ok(true)
    }
}

impl Api {
    /// Returns one page of the keys that match and of their folders, or counts them for as long as a page may
    /// take.
    pub async fn scan(&self, query: &ScanQuery) -> Result<Page, ApiError> {
        query.check()?;
        let mut unread = query.first_scan(self);
        let (readable, _slot) = self.admit_scan(query, &unread).await?;
        if let Some(field) = &query.order_by {
            self.check_index(query, field).await?;
        }
        query.page.iter().for_each(|token| unread.advance_to(&token.from));
        let page = Page {
            found: Vec::new(),
            folders: Vec::new(),
            count: 0,
            usage: BTreeMap::new(),
            loose: Usage::default(),
            next: None,
            revision: 0,
            plan: ScanPlan::default(),
            age: Some(Duration::ZERO),
            missing: PartitionSet::default(),
            undecided: Vec::new(),
            read_points: Vec::new(),
            memory: self.account().grant(Class::Responses),
        };
        let mut filling = Filling {
            api: self,
            query,
            unread,
            page,
            bytes: 0,
            deadline: None,
            ordered_keys: BTreeSet::new(),
        };
        filling.set_revision(query.page.as_ref().map_or(query.revision, |token| token.revision));
        // A collection is read in a snapshot by reading it at the revision that it had then.
        if let (Some(name), Some(id), 0) = (&query.collection, query.snapshot, filling.page.revision) {
            // A collection that was empty then has no such revision, and gives an empty page.
            let Some(revision) = self.revision_in_snapshot(id, name).await? else { return Ok(filling.page) };
            filling.set_revision(revision);
        }
        for range in &readable {
            if let Some(from) = filling.read(range).await? {
                let Page { revision, missing, .. } = &filling.page;
                let skipped = if query.partial.is_some() { missing.clone() } else { PartitionSet::default() };
                filling.page.next = Some(PageToken { revision: *revision, from, skipped });
                break;
            }
        }
        Ok(filling.page)
    }

    /// The first plain keys. The call succeeds only if every partition has a quorum.
    pub(crate) async fn first_keys(&self, limit: usize) -> Result<Page, ApiError> {
        self.scan(&ScanQuery { limit, fill: Fill::NotEmpty, ..ScanQuery::default() }).await
    }

    /// The ranges that the caller may read, in the order of the scan, and the slot in which to read them.
    async fn admit_scan(
        &self,
        query: &ScanQuery,
        scan: &Scan,
    ) -> Result<(Vec<KeyRange>, Option<Slot>), ApiError> {
        let is_stale = query.staleness.is_some();
        let Some(name) = &query.collection else {
            if query.order_by.is_some() {
                // The ranges of several prefixes would each have an order of their own.
                self.handle.caller().authorize(Permission::Read(query.prefix.as_bytes()))?;
            }
            let prefixes = self.readable_prefixes(&query.prefix)?;
            let mut readable: Vec<_> =
                prefixes.iter().map(|prefix| KeyRange::prefix(prefix.as_bytes())).collect();
            if query.is_reversed {
                readable.reverse();
            }
            return Ok((readable, Some(self.begin_listing(&query.prefix, is_stale).await?)));
        };
        let span =
            if scan.span.is_empty() { KeyRange::prefix(query.prefix.as_bytes()) } else { scan.span.clone() };
        self.collections().check_range_permission(name, &span).map_err(closed)?;
        // Only a search may take long. Any other round is short, and takes the slot of a page when it is
        // read.
        if !scan.is_search() {
            return Ok((vec![span], None));
        }
        let slot = self.collections().enter_for(Work::Scan, name, is_stale).await;
        Ok((vec![span], Some(slot.map_err(|error| collection_error(name, error))?)))
    }
}
