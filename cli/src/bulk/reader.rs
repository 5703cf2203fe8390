//! Reads a collection in key order, one page at a time.
//!
//! Invariant: keys are byte-exact. `kvnode.v1` replaces invalid UTF-8 with U+FFFD, so a collection with such
//! keys is read through etcd's API, which is also the only way to write them.

use crate::client_error::diagnose;
use crate::input::usage;
use client::{Client, Error, Page, Range, Span, Value};
use errors::Diagnostic;
use proto::etcd::etcdserverpb::{RangeRequest, RangeResponse};
use proto::etcd::mvccpb::KeyValue;
use std::cmp::Ordering;
use std::collections::VecDeque;
use store::collection::{KeyRange, RangeEnd};
use tonic::Code;

/// The first page is short. Later ones grow to these limits.
const FIRST_PAGE_KEYS: u64 = 16;
const PAGE_KEYS_MAX: u64 = 1000;
const PAGE_BYTES: usize = 4 << 20;

/// A key of a collection.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Value,
    /// 0 if the key has no lease.
    pub(crate) lease: i64,
    /// The revisions that created the key and last changed it.
    pub(crate) created: u64,
    pub(crate) changed: u64,
}

impl Item {
    fn native(item: client::Item) -> Option<Item> {
        let client::Item { key, value, lease, created, changed, .. } = item;
        Some(Item { key: key.into_bytes(), value: value?, lease, created, changed })
    }

    pub(crate) fn etcd(kv: &KeyValue) -> Item {
        Item {
            key: kv.key.to_vec(),
            value: str::from_utf8(&kv.value).map_or_else(|_| Value::bytes(&kv.value), Value::string),
            lease: kv.lease,
            created: kv.create_revision.unsigned_abs(),
            changed: kv.mod_revision.unsigned_abs(),
        }
    }

    /// The key, if it is UTF-8.
    pub(crate) fn text_key(&self) -> Option<&str> {
        str::from_utf8(&self.key).ok()
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.key.len() + self.value.as_bytes().len()
    }
}

/// A key as each of two sides has it.
pub(crate) type Sides<T> = (Option<T>, Option<T>);

/// Takes the lowest key from two sorted pages. A page may be empty only if its side has no more keys.
pub(crate) fn take_lowest<T>(a: &mut VecDeque<T>, b: &mut VecDeque<T>, key: fn(&T) -> &[u8]) -> Sides<T> {
    let order = a.front().zip(b.front()).map_or(Ordering::Equal, |(a, b)| key(a).cmp(key(b)));
    (a.pop_front_if(|_| order.is_le()), b.pop_front_if(|_| order.is_ge()))
}

/// A cursor over a collection. Unless it has a revision, each page shows the collection as it is when that
/// page is read.
pub(crate) struct Reader<'a> {
    client: &'a Client,
    name: &'a str,
    prefix: &'a str,
    page: VecDeque<Item>,
    /// Where the next page starts; none after the last page.
    next: Option<Vec<u8>>,
    page_keys: u64,
    has_binary_keys: bool,
    /// 0 is the latest.
    revision: u64,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(client: &'a Client, name: &'a str) -> Reader<'a> {
        Reader::with_prefix(client, name, "")
    }

    /// A cursor over the keys with a prefix. It needs no permission for others.
    pub(crate) fn with_prefix(client: &'a Client, name: &'a str, prefix: &'a str) -> Reader<'a> {
        let (page, next) = (VecDeque::new(), Some(prefix.as_bytes().to_vec()));
        Reader {
            client,
            name,
            prefix,
            page,
            next,
            page_keys: FIRST_PAGE_KEYS,
            has_binary_keys: false,
            revision: 0,
        }
    }

    /// Reads all pages at this revision, unless it is 0.
    pub(crate) fn at(self, revision: u64) -> Reader<'a> {
        Reader { revision, ..self }
    }

    /// The key of the next item, or `None` at the end. A page that is too large for a response is asked for
    /// again with fewer keys.
    pub(crate) async fn peek(&mut self) -> Result<Option<&[u8]>, Diagnostic> {
        while self.page.is_empty()
            && let Some(from) = self.next.clone()
        {
            match self.read(&from).await {
                Ok(Some((items, is_more))) => self.accept(items, is_more),
                Ok(None) => return Err(not_served_to_etcd(self.name)),
                Err(e) if is_too_large(&e) && self.page_keys > 1 => {
                    self.page_keys = self.page_keys.div_ceil(4)
                }
                Err(e) => return Err(diagnose(e)),
            }
        }
        Ok(self.page.front().map(|item| item.key.as_slice()))
    }

    /// The item that [`Reader::peek`] has shown.
    pub(crate) fn take(&mut self) -> Option<Item> {
        self.page.pop_front()
    }

    /// Takes the lowest key that is left in this reader or the other.
    pub(crate) async fn next_beside(&mut self, other: &mut Reader<'_>) -> Result<Sides<Item>, Diagnostic> {
        self.peek().await?;
        other.peek().await?;
        Ok(take_lowest(&mut self.page, &mut other.page, |item| &item.key[..]))
    }

    /// Makes `items` the current page. The next page starts right after the last key, which is that key with
    /// a zero byte appended. It gets as many keys as fit into `PAGE_BYTES` at this page's average size.
    fn accept(&mut self, items: Vec<Item>, is_more: bool) {
        self.next = items.last().filter(|_| is_more).map(|last| [&last.key[..], b"\0"].concat());
        let bytes: usize = items.iter().map(Item::data_bytes).sum();
        let fitting = u64::try_from(PAGE_BYTES * items.len() / bytes.max(1)).unwrap_or(u64::MAX);
        self.page_keys = fitting.clamp(1, PAGE_KEYS_MAX.min(self.page_keys * 8));
        self.page = items.into();
    }

    /// The page that starts at `from`, and whether more follow. `None` if it has *binary* keys, which are not
    /// UTF-8, and etcd's API serves another collection. After the first binary key, all pages come from that
    /// API.
    async fn read(&mut self, from: &[u8]) -> Result<Option<(Vec<Item>, bool)>, Error> {
        if !self.has_binary_keys {
            let start = String::from_utf8_lossy(from);
            // An empty end means no end. With a prefix, the request names that prefix, so that the permission
            // for it is enough, and continues after the last key of the previous page.
            let range = match start.strip_suffix('\0') {
                _ if self.prefix.is_empty() => Range::of(Span::from_to(&start, "")),
                Some(last) => Range::of(Span::prefix(self.prefix)).after(last),
                None => Range::of(Span::prefix(self.prefix)),
            };
            let range = range.at(self.revision).limit(self.page_keys);
            let page = self.client.collection(self.name).range(range).await?;
            if self.is_exact(&page).await? {
                return Ok(Some((page.items.into_iter().filter_map(Item::native).collect(), page.is_more)));
            }
            // etcd's API names no collection, so the same page is read there to see whether it serves this
            // one.
            let raw = self.etcd_range(from, page.revision).await?;
            if raw.kvs.is_empty() || !raw.kvs.iter().zip(&page.items).all(is_same) {
                return Ok(None);
            }
            self.has_binary_keys = true;
        }
        let raw = self.etcd_range(from, self.revision).await?;
        let mut items: Vec<Item> = raw.kvs.iter().map(Item::etcd).collect();
        let latest = raw.header.map_or(0, |h| h.revision.unsigned_abs());
        self.restore_types(&mut items, if self.revision == 0 { latest } else { self.revision }).await?;
        Ok(Some((items, raw.more)))
    }

    /// Whether every U+FFFD in the page's keys is really part of the key, and replaces no invalid bytes. That
    /// is so if reading the key by its text finds the same revision.
    async fn is_exact(&self, page: &Page) -> Result<bool, Error> {
        for item in page.items.iter().filter(|i| i.key.contains(char::REPLACEMENT_CHARACTER)) {
            let range = Range::of(Span::key(&item.key)).at(page.revision).keys_only();
            let found = self.client.collection(self.name).range(range).await?;
            if found.items.first().is_none_or(|f| f.changed != item.changed) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn etcd_range(&self, from: &[u8], revision: u64) -> Result<RangeResponse, Error> {
        // In etcd's API, a single zero byte means "from the first key" as a start, and "no end" as an end.
        let end = match KeyRange::prefix(self.prefix.as_bytes()).until {
            RangeEnd::Before(end) => end.as_bytes().to_vec(),
            RangeEnd::SingleKey | RangeEnd::Unbounded => vec![0],
        };
        let request = RangeRequest {
            key: if from.is_empty() { vec![0] } else { from.to_vec() }.into(),
            range_end: end.into(),
            limit: self.page_keys.cast_signed(),
            revision: revision.cast_signed(),
            ..RangeRequest::default()
        };
        self.client.etcd_range(request).await
    }

    /// Reads the values again through `kvnode.v1`, because etcd's API has lost their types, such as number or
    /// list. The read spans the first to the last UTF-8 key at the same revision, so its items match by
    /// position.
    async fn restore_types(&self, items: &mut [Item], revision: u64) -> Result<(), Error> {
        let mut texts = items.iter().filter_map(Item::text_key);
        let Some(first) = texts.next() else { return Ok(()) };
        let span = Span::from_to(first, &format!("{}\0", texts.next_back().unwrap_or(first)));
        let typed = self.client.collection(self.name).range(Range::of(span).at(revision)).await?.items;
        for (item, typed) in items.iter_mut().skip_while(|i| i.text_key().is_none()).zip(typed) {
            if let Some(value) = typed.value {
                item.value = value;
            }
        }
        Ok(())
    }
}

fn is_too_large(e: &Error) -> bool {
    e.detail().is_some_and(|d| d.status == Code::ResourceExhausted)
}

/// Whether etcd's API, which names no collection, shows the same as this one: the revision, the number of
/// keys, and the first keys. Unlike the probe of a `Writer`, this writes nothing, but it may not tell two
/// empty collections apart.
pub(crate) async fn is_shown_by_etcd(client: &Client, name: &str) -> Result<bool, Error> {
    let collection = client.collection(name);
    let earlier_revision = collection.range(Range::of(Span::key("\0")).count_only()).await?.revision;
    let request = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        limit: FIRST_PAGE_KEYS.cast_signed(),
        keys_only: true,
        ..RangeRequest::default()
    };
    let raw = client.etcd_range(request).await?;
    let revision = raw.header.map_or(0, |h| h.revision.unsigned_abs());
    if revision < earlier_revision {
        return Ok(false);
    }
    // etcd's API has no empty key.
    let all = || Range::of(Span::from_to("\0", "")).at(revision);
    let count = match collection.range(all().count_only()).await {
        Err(e) if e.detail().is_some_and(|d| d.code == errors::REVISION_FUTURE.code) => return Ok(false),
        counted => counted?.count,
    };
    let first = collection.range(all().keys_only().limit(FIRST_PAGE_KEYS)).await?.items;
    Ok(count == raw.count.unsigned_abs() && raw.kvs.iter().zip(&first).all(is_same))
}

/// Whether etcd's API and `kvnode.v1` show the same version of the same key.
fn is_same((kv, item): (&KeyValue, &client::Item)) -> bool {
    String::from_utf8_lossy(&kv.key) == item.key && kv.mod_revision.unsigned_abs() == item.changed
}

/// Binary keys in a collection that etcd's API does not reach.
pub(crate) fn not_served_to_etcd(name: &str) -> Diagnostic {
    usage(
        format!("the collection \"{}\" has keys that are not UTF-8", errors::key_text(name)),
        "only the etcd API supports such keys, and on one of the rings it serves a different collection",
        "start the nodes of each ring with this collection as --etcd-collection",
    )
}
