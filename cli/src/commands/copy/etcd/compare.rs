//! Reads the source and the destination side by side, in key order, a page at a time.

use super::connection::{ALL, Connection};
use super::diagnostics::key_text;
use errors::Diagnostic;
use proto::etcd::etcdserverpb::RangeRequest;
use proto::etcd::mvccpb::KeyValue;
use std::cmp::Ordering;
use std::collections::VecDeque;

/// The first page is short. Later ones grow to these limits. etcd counts all remaining keys for each page, so pages are long.
const FIRST_PAGE_KEYS: usize = 16;
const PAGE_KEYS_MAX: usize = 5000;
const PAGE_BYTES: usize = 4 << 20;

/// A cursor over all keys of one end.
struct Scan {
    connection: Connection,
    /// 0 reads each page at the current revision.
    revision: i64,
    page: VecDeque<KeyValue>,
    /// Where the next page starts; none after the last page.
    next: Option<Vec<u8>>,
    page_keys: usize,
}

impl Scan {
    fn new(connection: &Connection, revision: i64) -> Scan {
        let (page, next) = (VecDeque::new(), Some(ALL.to_vec()));
        Scan { connection: connection.clone(), revision, page, next, page_keys: FIRST_PAGE_KEYS }
    }

    async fn peek(&mut self) -> Result<Option<&[u8]>, Diagnostic> {
        if self.page.is_empty()
            && let Some(from) = self.next.take()
        {
            let request = RangeRequest {
                key: from.into(),
                range_end: ALL.into(),
                limit: i64::try_from(self.page_keys).unwrap_or(1),
                revision: self.revision,
                ..RangeRequest::default()
            };
            let page = self.connection.range(request).await?;
            self.next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], b"\0"].concat());
            let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
            let fitting = PAGE_BYTES * page.kvs.len() / bytes.max(1);
            self.page_keys = fitting.clamp(1, PAGE_KEYS_MAX.min(self.page_keys * 4));
            self.page = page.kvs.into();
        }
        Ok(self.page.front().map(|kv| &kv.key[..]))
    }
}

/// A key as both ends have it.
pub(super) enum Pair {
    /// The same value and lease.
    Equal(KeyValue),
    /// Another value or lease at the destination. Holds the source's.
    Different(KeyValue),
    OnlyAtSource(KeyValue),
    OnlyAtDestination(KeyValue),
}

impl Pair {
    /// Says how the ends differ, if they do.
    pub(super) fn difference(&self) -> Option<String> {
        let (kv, how) = match self {
            Pair::Equal(_) => return None,
            Pair::Different(kv) => (kv, "has another value or lease at the destination"),
            Pair::OnlyAtSource(kv) => (kv, "is missing at the destination"),
            Pair::OnlyAtDestination(kv) => (kv, "exists only at the destination"),
        };
        Some(format!("the key {} {how}", key_text(&kv.key)))
    }
}

/// The source at one revision, beside the destination as it is.
pub(super) struct Comparison {
    source: Scan,
    destination: Scan,
}

impl Comparison {
    pub(super) fn new(source: &Connection, revision: i64, destination: &Connection) -> Comparison {
        Comparison { source: Scan::new(source, revision), destination: Scan::new(destination, 0) }
    }

    pub(super) async fn is_past_destination(&mut self) -> Result<bool, Diagnostic> {
        Ok(self.destination.peek().await?.is_none())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Pair>, Diagnostic> {
        let order = match (self.source.peek().await?, self.destination.peek().await?) {
            (Some(a), Some(b)) => a.cmp(b),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let source = self.source.page.pop_front_if(|_| order.is_le());
        Ok(match (source, self.destination.page.pop_front_if(|_| order.is_ge())) {
            (Some(a), Some(b)) if a.value == b.value && a.lease == b.lease => Some(Pair::Equal(a)),
            (Some(a), Some(_)) => Some(Pair::Different(a)),
            (Some(a), None) => Some(Pair::OnlyAtSource(a)),
            (None, b) => b.map(Pair::OnlyAtDestination),
        })
    }
}
