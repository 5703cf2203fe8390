//! Reads the source and the destination side by side, in key order, a page at a time.

use super::connection::Connection;
use super::diagnostics::key_text;
use super::pager::Pager;
use crate::bulk::reader::take_lowest;
use errors::Diagnostic;
use proto::etcd::etcdserverpb::RangeRequest;
use proto::etcd::mvccpb::KeyValue;
use std::collections::VecDeque;

/// The most keys in a page of etcd, which has no limit in bytes. With its default settings, they cannot
/// exceed 96 MiB.
const SOURCE_PAGE_KEYS_MAX: usize = 64;
/// A ring ends a page early if it would be too large.
const DESTINATION_PAGE_KEYS_MAX: usize = 1000;

/// A cursor over all keys of one end.
struct Scan {
    connection: Connection,
    /// 0 reads each page at the current revision.
    revision: i64,
    page: VecDeque<KeyValue>,
    pager: Pager,
}

impl Scan {
    fn new(connection: &Connection, revision: i64, page_keys_max: usize) -> Scan {
        Scan {
            connection: connection.clone(),
            revision,
            page: VecDeque::new(),
            pager: Pager::new(page_keys_max),
        }
    }

    async fn peek(&mut self) -> Result<Option<&[u8]>, Diagnostic> {
        while self.page.is_empty()
            && let Some(request) = self.pager.request()
        {
            let page = self.connection.range(RangeRequest { revision: self.revision, ..request }).await?;
            self.pager.advance(&page);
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
        Comparison {
            source: Scan::new(source, revision, SOURCE_PAGE_KEYS_MAX),
            destination: Scan::new(destination, 0, DESTINATION_PAGE_KEYS_MAX),
        }
    }

    /// Whether the destination has no more keys, so that all further pairs are only at the source.
    pub(super) async fn is_past_destination(&mut self) -> Result<bool, Diagnostic> {
        Ok(self.destination.peek().await?.is_none())
    }

    pub(super) async fn next(&mut self) -> Result<Option<Pair>, Diagnostic> {
        self.source.peek().await?;
        self.destination.peek().await?;
        Ok(match take_lowest(&mut self.source.page, &mut self.destination.page, |kv| &kv.key[..]) {
            (Some(a), Some(b)) if a.value == b.value && a.lease == b.lease => Some(Pair::Equal(a)),
            (Some(a), Some(_)) => Some(Pair::Different(a)),
            (Some(a), None) => Some(Pair::OnlyAtSource(a)),
            (None, b) => b.map(Pair::OnlyAtDestination),
        })
    }
}
