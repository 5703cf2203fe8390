//! Lists the plain keys of a ring in byte order, a bounded number at a time.
//!
//! Invariant: a key that exists during the whole listing is listed exactly once, or the listing fails.

use super::listing::{Expiry, ListedKey, Listing};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::outage;
use client::Client;
use errors::{Diagnostic, Exit};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The most keys that a node returns in a page.
const PAGE_KEYS: u32 = 10_000;
/// How long a page is retried, as a multiple of `--timeout`, and the pause between attempts. Without a
/// quorum, it is retried for one timeout.
const RETRY_TIMEOUTS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);

/// One page of a listing, also called a range.
pub(crate) type ListedRange = Vec<(String, ListedKey)>;

/// Fails unless the user may read all keys with the prefix, because the ring would silently leave out the
/// others. Permissions go by prefix, so a user who may read the prefix itself as a key may read them all.
pub(crate) async fn check_permission(client: &Client, prefix: &str) -> Result<(), Diagnostic> {
    let Err(e) = client.get(prefix).await else { return Ok(()) };
    let report = diagnose(e);
    // No key has a prefix that is too long to be one.
    if report.code == errors::KEY_TOO_LONG { Ok(()) } else { Err(report) }
}

/// The attempts to read one page.
pub(crate) struct Retries {
    timeout: Duration,
    failing_since: Option<Instant>,
}

impl Retries {
    pub(crate) fn new(timeout: Duration) -> Retries {
        Retries { timeout, failing_since: None }
    }

    /// Waits for the next attempt after this error, or returns the error if there is to be none. A refused
    /// login or permission is never retried. `outage::warning` is set if the ring reports an outage, which
    /// ends the retries early.
    pub(crate) async fn wait(&mut self, client: &Client, report: Diagnostic) -> Result<(), Diagnostic> {
        let failing_for = self.failing_since.get_or_insert_with(Instant::now).elapsed();
        if report.code.exit == Exit::Auth
            || failing_for >= self.timeout.saturating_mul(RETRY_TIMEOUTS)
            || failing_for >= self.timeout && outage::warning(client).await.is_some()
        {
            return Err(report);
        }
        sleep(PAUSE).await;
        Ok(())
    }
}

/// Where a listing continues.
enum Position {
    Start,
    After(String),
    End,
}

pub(crate) struct Lister {
    client: Client,
    timeout: Duration,
    prefix: String,
    position: Position,
}

impl Lister {
    pub(crate) fn new(client: &Client, target: &ClientOptions, prefix: &str) -> Lister {
        Lister {
            client: client.clone(),
            timeout: target.timeout(),
            prefix: prefix.to_owned(),
            position: Position::Start,
        }
    }

    /// The keys of all ranges.
    pub(crate) async fn all(mut self) -> Result<Listing, Diagnostic> {
        let mut listing = Listing::default();
        while let Some(range) = self.next_range().await? {
            listing.keys.extend(range);
        }
        Ok(listing)
    }

    /// Like [`Lister::all`], but it fails at the first error.
    pub(crate) async fn all_without_retries(mut self) -> Result<Listing, Diagnostic> {
        let mut listing = Listing::default();
        while let Some(range) = self.try_next_range().await? {
            listing.keys.extend(range);
        }
        Ok(listing)
    }

    /// The next range, or `None` at the end.
    pub(crate) async fn next_range(&mut self) -> Result<Option<ListedRange>, Diagnostic> {
        let mut retries = Retries::new(self.timeout);
        loop {
            match self.try_next_range().await {
                Ok(range) => return Ok(range),
                Err(report) => retries.wait(&self.client, report).await?,
            }
        }
    }

    async fn try_next_range(&mut self) -> Result<Option<ListedRange>, Diagnostic> {
        let after = match &self.position {
            Position::Start => {
                check_permission(&self.client, &self.prefix).await?;
                None
            }
            Position::After(key) => Some(key.as_str()),
            Position::End => return Ok(None),
        };
        let page = self.client.list_keys(&self.prefix, after, PAGE_KEYS).await.map_err(diagnose)?;
        self.position = match page.keys.last() {
            Some(last) if page.is_more => Position::After(last.key.clone()),
            Some(_) | None => Position::End,
        };
        let listed = |key: client::ListedKey| {
            (key.key, ListedKey { version: key.version, bytes: key.value_bytes, expiry: Expiry::of(key.ttl) })
        };
        Ok(Some(page.keys.into_iter().map(listed).collect()))
    }
}
