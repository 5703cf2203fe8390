//! Reads the keys with a prefix in order, page by page.
//!
//! Invariant: only one page is held, so memory does not depend on the number of keys.

use super::{Keys, Kind};
use crate::v1::{self, FindPlan};
use crate::{
    Client, Collection, Detail, Entry, Error, Filter, Find, Item, ListedKey, Range, Snapshot, Span, Stale,
    Value,
};
use errors::Diagnostic;
use futures_util::future::try_join_all;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// The page sizes. A page of plain keys costs a read of every partition, so it is larger.
const COLLECTION_PAGE_KEYS: u64 = 1000;
const PLAIN_PAGE_KEYS: u32 = 10_000;
/// The fewest keys that a page asks for after large values have filled the one before it.
const PAGE_KEYS_MIN: u64 = 64;
/// Limits on the values of plain keys that are read at once. The last value may exceed the limit on bytes.
const VALUES_MAX: usize = 128;
const VALUES_BYTES_MAX: u64 = 4 << 20;

/// The keys to read. The default is all keys without their values, by linearizable reads.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Listing<'a> {
    /// Only the keys with this prefix.
    pub prefix: &'a str,
    /// Only the keys after this one, unless it is empty.
    pub after: &'a str,
    /// If set, the keys that contain it after the prefix are replaced by their folders; see [`Pages::folders`]. A folder is a key
    /// up to and including that first delimiter. It makes the reads neither stale nor partial.
    pub delimiter: &'a str,
    /// Only the documents that match.
    pub filter: Option<&'a Filter>,
    /// Whether to read the values.
    pub has_values: bool,
    /// The most keys and folders in all pages together, at least 1.
    pub limit: Option<u64>,
    /// The revision at which a collection is read; 0 is the latest.
    pub revision: u64,
    /// The snapshot in which plain keys are read.
    pub snapshot: Option<&'a Snapshot>,
    /// Whether any replica may answer, as in [`Client::get_stale`]. It has no effect with a filter or a snapshot.
    pub is_stale: bool,
    /// The highest age of a stale read.
    pub age_max: Option<Duration>,
    /// Whether the order is descending. It is an error with a filter or a snapshot.
    pub is_reversed: bool,
    /// Whether a listing of plain keys leaves out the partitions that have no quorum, instead of failing. Check
    /// [`Pages::missing_partitions`] afterwards. It has no effect with a filter or a snapshot.
    pub is_partial: bool,
}

impl<'a> Listing<'a> {
    /// The keys with this prefix.
    pub fn prefix(prefix: &'a str) -> Listing<'a> {
        Listing { prefix, ..Listing::default() }
    }
}

/// The calls that read a listing, with where the next page starts. Each listing uses the oldest call that serves it well.
#[derive(Clone, Debug)]
enum Source {
    /// Those that list plain keys and ranges.
    Keys,
    Find(Box<Find>),
    Page(Option<Vec<u8>>),
}

impl Source {
    fn of(keys: &Keys, listing: &Listing<'_>) -> Source {
        // A find returns plain keys with their values, which would otherwise take further calls.
        let finds_values = matches!(keys.0, Kind::Plain(_))
            && listing.has_values
            && !(listing.is_stale || listing.is_partial || listing.is_reversed);
        let is_find = listing.filter.is_some() || listing.snapshot.is_some() || finds_values;
        if !listing.delimiter.is_empty() || is_find && !listing.after.is_empty() {
            return Source::Page(None);
        } else if !is_find {
            return Source::Keys;
        }
        let find = Find::prefix(listing.prefix).at(listing.revision);
        let find = listing.filter.cloned().into_iter().fold(find, Find::filter);
        Source::Find(Box::new(if listing.has_values { find } else { find.keys_only() }))
    }
}

/// A key of either kind.
#[derive(Clone, Debug, PartialEq)]
pub enum Listed {
    /// A plain key, and its value if that was read.
    Plain(ListedKey, Option<Value>),
    /// A key of a collection.
    Item(Item),
}

impl Listed {
    /// The key.
    pub fn key(&self) -> &str {
        match self {
            Listed::Plain(listed, _) => &listed.key,
            Listed::Item(item) => &item.key,
        }
    }

    /// Its value, if that was read.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Listed::Plain(_, value) => value.as_ref(),
            Listed::Item(item) => item.value.as_ref(),
        }
    }
}

/// A listing in progress; see [`Keys::pages`].
#[derive(Debug)]
pub struct Pages<'a> {
    keys: Keys,
    listing: Listing<'a>,
    after: Option<String>,
    source: Source,
    keys_left: u64,
    /// The most keys that the next page of a find asks for.
    page_keys: u64,
    /// With a delimiter, the folders of the page that [`Pages::next`] has returned last, in the requested order.
    pub folders: Vec<String>,
    /// Plain keys whose values have yet to be read.
    without_values: VecDeque<ListedKey>,
    /// With a filter, the sum of the plans of the pages so far.
    pub plan: FindPlan,
    /// The revision of the collection, which its first page fixes.
    pub revision: u64,
    /// After the last page, whether the limit may have left keys out.
    pub is_more: bool,
    /// The age of the oldest stale read.
    pub age: Option<Duration>,
    /// In a stale or partial read of plain keys, the number of partitions that could not be read. Their keys are missing.
    pub partitions_missing: u32,
    /// The numbers of those partitions.
    pub missing_partitions: BTreeSet<u32>,
    /// In a partial read, the keys that are left out because a transaction has locked them, and its outcome could not be learned.
    pub undecided_keys: BTreeSet<String>,
}

impl Keys {
    /// Lists keys in byte order. A collection is read at one revision, and plain keys at one instant only in a snapshot.
    pub fn pages<'a>(&self, listing: Listing<'a>) -> Pages<'a> {
        Pages {
            keys: self.clone(),
            listing,
            after: None,
            source: Source::of(self, &listing),
            page_keys: PLAIN_PAGE_KEYS.into(),
            folders: Vec::new(),
            keys_left: listing.limit.unwrap_or(u64::MAX).max(1),
            without_values: VecDeque::new(),
            plan: FindPlan::default(),
            revision: listing.revision,
            is_more: true,
            age: Some(Duration::ZERO),
            partitions_missing: 0,
            missing_partitions: BTreeSet::new(),
            undecided_keys: BTreeSet::new(),
        }
    }
}

impl Pages<'_> {
    /// The next keys, which may be none, or `None` at the end. After an error, the next call tries the same page again.
    pub async fn next(&mut self) -> Result<Option<Vec<Listed>>, Error> {
        if let (Kind::Plain(client), false) = (&self.keys.0, self.without_values.is_empty()) {
            let client = client.clone();
            return self.read_values(&client).await.map(Some);
        }
        if !self.is_more || self.keys_left == 0 {
            return Ok(None);
        }
        match self.source.clone() {
            Source::Find(find) => return self.read_matches(*find).await.map(Some),
            Source::Page(token) => return self.read_page(token.as_deref()).await.map(Some),
            Source::Keys => {}
        }
        Ok(Some(match self.keys.0.clone() {
            Kind::Collection(collection) => {
                self.read_items(&collection).await?.into_iter().map(Listed::Item).collect()
            }
            Kind::Plain(client) if self.listing.has_values => {
                self.without_values = self.read_plain_keys(&client).await?.into();
                self.read_values(&client).await?
            }
            Kind::Plain(client) => {
                self.read_plain_keys(&client).await?.into_iter().map(|key| Listed::Plain(key, None)).collect()
            }
        }))
    }

    /// Like [`Pages::next`], but a collection is read at its latest revision, so that no compaction can end the listing.
    pub(super) async fn next_at_latest(&mut self) -> Result<Option<Vec<Listed>>, Error> {
        self.revision = 0;
        self.next().await
    }

    fn record_age(&mut self, age: Option<Duration>) {
        self.age = self.age.zip(age).map(|(a, b)| a.max(b));
    }

    fn advance(&mut self, keys: usize, last: Option<&String>, is_more: bool) {
        self.keys_left = self.keys_left.saturating_sub(ring::to_u64(keys));
        (self.after, self.is_more) = (last.cloned(), is_more);
    }

    async fn read_matches(&mut self, find: Find) -> Result<Vec<Listed>, Error> {
        if self.listing.is_reversed {
            let (message, cause) = ("the listing cannot be reversed", "it has a filter or a snapshot");
            let report =
                Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, "list in ascending order");
            return Err(Error::Rejected(Detail::of(report, "the client")));
        }
        let find = find.limit(u32::try_from(self.keys_left.min(self.page_keys)).unwrap_or(u32::MAX));
        let page = match (&self.keys.0, self.listing.snapshot) {
            (Kind::Collection(collection), _) => collection.find(&find).await?,
            (Kind::Plain(_), Some(snapshot)) => snapshot.find(&find).await?,
            (Kind::Plain(client), None) => client.find(&find).await?,
        };
        self.advance(page.documents.len(), None, page.next.is_some());
        self.record_find(page.documents.len(), page.revision, page.plan);
        if let Some(next) = page.next {
            self.source = Source::Find(Box::new(next));
        }
        Ok(page.documents.into_iter().map(|document| self.keys.listed(document)).collect())
    }

    async fn read_page(&mut self, token: Option<&[u8]>) -> Result<Vec<Listed>, Error> {
        let listing = Listing { limit: Some(self.keys_left.min(self.page_keys)), ..self.listing };
        let page = self.keys.page(listing, token).await?;
        let entries = page.keys.len() + page.folders.len();
        self.advance(entries, None, page.next_token.is_some());
        self.record_find(entries, page.revision, page.plan);
        (self.source, self.folders) = (Source::Page(page.next_token), page.folders);
        Ok(page.keys)
    }

    fn record_find(&mut self, entries: usize, revision: u64, plan: FindPlan) {
        if self.listing.has_values && self.listing.filter.is_none() {
            // The replicas would otherwise send thousands of keys for each page that a few large values fill.
            self.page_keys = (4 * ring::to_u64(entries)).max(PAGE_KEYS_MIN);
        }
        self.revision = revision;
        let all = &mut self.plan;
        (all.keys_read, all.indexed_reads, all.scans) =
            (all.keys_read + plan.keys_read, all.indexed_reads + plan.indexed_reads, all.scans + plan.scans);
        all.indexes.extend(plan.indexes);
        all.indexes.sort();
        all.indexes.dedup();
    }

    async fn read_items(&mut self, collection: &Collection) -> Result<Vec<Item>, Error> {
        let Listing { prefix, has_values, is_stale, age_max, .. } = self.listing;
        let range =
            Range::of(Span::prefix(prefix)).at(self.revision).limit(self.keys_left.min(COLLECTION_PAGE_KEYS));
        let range = if has_values { range } else { range.keys_only() };
        let range = if self.listing.is_reversed { range.reverse() } else { range };
        let range = range.after(self.after.as_deref().unwrap_or(self.listing.after));
        let Stale { value: mut page, age } = match is_stale {
            true => collection.range_stale(range, age_max).await?,
            false => Stale { value: collection.range(range).await?, age: None },
        };
        if page.is_more && ring::to_u64(page.items.len()) < self.keys_left {
            // A key that is not UTF-8 arrives altered, and the next page would start after other keys.
            let exact = page.items.iter().rposition(|item| !item.key.contains(char::REPLACEMENT_CHARACTER));
            page.items.truncate(exact.map_or(0, |last| last + 1));
        }
        let last = page.items.last().map(|item| &item.key);
        if page.is_more && last.is_none() {
            let cause =
                "etcd's clients have written keys that are not UTF-8, and a page cannot start after one";
            let fix = "list them with 'etcdctl get --prefix', or with 'kvnode export'";
            let report = Diagnostic::new(errors::VALUE_MALFORMED, "the listing cannot continue", cause, fix);
            return Err(Error::Rejected(Detail::of(report, &collection.client.0.first.address)));
        }
        // The first page fixes the revision, and thereby the age.
        if self.after.is_none() {
            self.record_age(age);
        }
        self.revision = page.revision;
        self.advance(page.items.len(), last, page.is_more);
        Ok(page.items)
    }

    async fn read_plain_keys(&mut self, client: &Client) -> Result<Vec<ListedKey>, Error> {
        let Listing { prefix, after, is_stale, age_max, is_reversed, is_partial, .. } = self.listing;
        let request = v1::ListKeysRequest {
            prefix: prefix.to_owned(),
            after: self.after.clone().or_else(|| (!after.is_empty()).then(|| after.to_owned())),
            limit: u32::try_from(self.keys_left).unwrap_or(u32::MAX).min(PLAIN_PAGE_KEYS),
            stale: is_stale.then(|| v1::StaleRead::within(age_max)),
            reverse: is_reversed,
            partial: is_partial,
            skipped_partitions: self.missing_partitions.iter().copied().filter(|_| is_partial).collect(),
        };
        let Stale { value: page, age } = client.list_page(&request).await?;
        self.record_age(age.filter(|_| is_stale));
        self.missing_partitions.extend(page.missing_partitions);
        self.undecided_keys.extend(page.undecided_keys);
        let named = u32::try_from(self.missing_partitions.len()).unwrap_or(u32::MAX);
        self.partitions_missing = self.partitions_missing.max(page.partitions_missing).max(named);
        self.advance(page.keys.len(), page.keys.last().map(|last| &last.key), page.is_more);
        Ok(page.keys)
    }

    /// Reads the next values. A key that has been deleted since it was listed is left out.
    async fn read_values(&mut self, client: &Client) -> Result<Vec<Listed>, Error> {
        let Listing { is_stale, age_max, .. } = self.listing;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for listed in self.without_values.iter().take(VALUES_MAX) {
            keys.push(listed.key.as_str());
            bytes += listed.value_bytes;
            if bytes >= VALUES_BYTES_MAX {
                break;
            }
        }
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let stale = is_stale.then(|| v1::StaleRead::within(age_max));
        let mut entries = client.get_together(&keys, stale).await?.into_iter();
        let mut reads = Vec::new();
        for listed in self.without_values.iter().take(keys.len()) {
            reads.push(with_value(&self.keys, self.listing, listed.clone(), entries.next().flatten()));
        }
        let reads = try_join_all(reads).await?;
        self.without_values.drain(..reads.len());
        let mut page = Vec::new();
        for read in reads {
            self.record_age(read.age);
            page.extend(read.value);
        }
        Ok(page)
    }
}

/// Adds its value to a listed key. A batch returns no TTLs, so its `entry` is used only if it has the listed version.
async fn with_value(
    keys: &Keys,
    listing: Listing<'_>,
    mut listed: ListedKey,
    entry: Option<Stale<Entry>>,
) -> Result<Stale<Option<Listed>>, Error> {
    if let Some(read) = entry.filter(|read| read.value.version == listed.version) {
        return Ok(read.map(|entry| Some(Listed::Plain(listed, Some(entry.value)))));
    }
    let read = match listing.is_stale {
        true => keys.describe_stale(&listed.key, listing.age_max).await?,
        false => Stale { value: keys.describe(&listed.key).await?, age: None },
    };
    let Some(current) = read.value else { return Ok(Stale { value: None, age: read.age }) };
    (listed.version, listed.ttl) = (current.version, current.ttl);
    listed.value_bytes = ring::to_u64(current.value.as_bytes().len());
    Ok(Stale { value: Some(Listed::Plain(listed, Some(current.value))), age: read.age })
}
