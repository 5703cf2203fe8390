//! Lists the plain keys of a ring, a bounded number at a time.
//!
//! The ring lists them itself, in byte order and wherever the replicas are. A ring with a member before release 0.4 cannot do
//! that, and is listed by [`HeldLister`].
//!
//! Invariant: a key that exists during the whole listing is listed exactly once, or the listing fails.

use super::held_lister::{HeldLister, HeldRange, Replicas};
use super::listing::{Expiry, ListedKey, Listing};
use super::nodes::Nodes;
use crate::client_error::{diagnose, diagnose_new_call};
use crate::outage;
use client::{Client, Error};
use errors::{Diagnostic, Exit};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The most keys that a node returns in a page.
const PAGE_KEYS: u32 = 10_000;
/// How long a page is retried, as a multiple of `--timeout`, and the pause between attempts. Without a quorum, it is retried for
/// one timeout.
const RETRY_TIMEOUTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);

/// The next keys of a listing.
pub(crate) struct ListedRange {
    pub(crate) keys: Vec<(String, ListedKey)>,
    /// The nodes to ask for a key's TTL, if the ring is too old to report it with the value.
    pub(crate) replicas: Option<Arc<Replicas>>,
}

impl From<HeldRange> for ListedRange {
    fn from(range: HeldRange) -> ListedRange {
        ListedRange { keys: range.keys, replicas: Some(range.replicas) }
    }
}

/// Fails unless the user may read all keys with the prefix, because the ring would silently leave out the others.
/// Permissions go by prefix, so a user who may read the prefix itself as a key may read them all.
pub(crate) async fn check_permission(client: &Client, prefix: &str) -> Result<(), Diagnostic> {
    let Err(e) = client.get(prefix).await else { return Ok(()) };
    let report = diagnose(e);
    // No key has a prefix that is too long to be one.
    if report.code == errors::KEY_TOO_LONG { Ok(()) } else { Err(report) }
}

/// Where a listing continues.
enum Position {
    Start,
    After(String),
    Held(Box<HeldLister>),
    End,
}

pub(crate) struct Lister {
    nodes: Nodes,
    prefix: String,
    position: Position,
}

impl Lister {
    pub(crate) fn new(nodes: Nodes, prefix: &str) -> Lister {
        Lister { nodes, prefix: prefix.to_owned(), position: Position::Start }
    }

    /// The keys of all ranges.
    pub(crate) async fn all(mut self) -> Result<Listing, Diagnostic> {
        let mut listing = Listing::default();
        while let Some(range) = self.next_range().await? {
            listing.extend(range.keys);
        }
        Ok(listing)
    }

    /// Like [`Lister::all`], but it fails at the first error.
    pub(crate) async fn all_without_retries(mut self) -> Result<Listing, Diagnostic> {
        let mut listing = Listing::default();
        while let Some(range) = self.try_next_range().await? {
            listing.extend(range.keys);
        }
        Ok(listing)
    }

    /// The next range, or `None` at the end.
    pub(crate) async fn next_range(&mut self) -> Result<Option<ListedRange>, Diagnostic> {
        let (timeout, mut failing_since) = (self.nodes.target.timeout(), None);
        loop {
            let e = match self.try_next_range().await {
                Ok(range) => return Ok(range),
                Err(e) => e,
            };
            let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
            if e.code.exit == Exit::Auth
                || failing_for >= timeout.saturating_mul(RETRY_TIMEOUTS)
                || failing_for >= timeout && outage::warning(&self.nodes.client).await.is_some()
            {
                return Err(e);
            }
            sleep(PAUSE).await;
        }
    }

    async fn try_next_range(&mut self) -> Result<Option<ListedRange>, Diagnostic> {
        match &mut self.position {
            Position::Start => self.first_range().await,
            Position::After(key) => {
                let after = key.clone();
                self.read_page(Some(&after)).await.map(Some).map_err(diagnose)
            }
            Position::Held(lister) => Ok(lister.next_range(&self.nodes, &self.prefix).await?.map(Into::into)),
            Position::End => Ok(None),
        }
    }

    async fn first_range(&mut self) -> Result<Option<ListedRange>, Diagnostic> {
        check_permission(&self.nodes.client, &self.prefix).await?;
        match self.read_page(None).await.map_err(diagnose_new_call) {
            Err(e) if [errors::NOT_IMPLEMENTED, errors::UPGRADE_UNFINISHED].contains(&e.code) => {
                let mut lister = Box::new(HeldLister::new());
                let range = lister.next_range(&self.nodes, &self.prefix).await?;
                self.position = Position::Held(lister);
                Ok(range.map(Into::into))
            }
            range => range.map(Some),
        }
    }

    async fn read_page(&mut self, after: Option<&str>) -> Result<ListedRange, Error> {
        let page = self.nodes.client.list_keys(&self.prefix, after, PAGE_KEYS).await?;
        self.position = match page.keys.last() {
            Some(last) if page.is_more => Position::After(last.key.clone()),
            Some(_) | None => Position::End,
        };
        let listed = |key: client::ListedKey| {
            (key.key, ListedKey { version: key.version, bytes: key.value_bytes, expiry: Expiry::of(key.ttl) })
        };
        Ok(ListedRange { keys: page.keys.into_iter().map(listed).collect(), replicas: None })
    }
}
