//! Streams the plain keys of a ring with their values, which are read from a quorum.
//!
//! The reads run ahead of the caller. They are a task of their own, so that a caller that is blocked by a
//! full pipe does not make them miss their deadlines.
//!
//! Invariants:
//! 1. Records are returned in the order of their keys.
//! 2. At most three pages are held: the caller's, one in the channel, and one at the task that reads.

use crate::backups::ttls::now_ms;
use crate::bulk::lister::{Retries, check_permission};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::transfer::Record;
use client::{Client, Listed, Listing, Ttl};
use errors::Diagnostic;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Keys with their values, and when they were received.
type Page = (Vec<Listed>, Instant);

pub(super) struct PlainKeys {
    pages: mpsc::Receiver<Page>,
    reader: JoinHandle<Result<(), Diagnostic>>,
}

impl PlainKeys {
    pub(super) fn new(client: &Client, target: &ClientOptions, prefix: &str) -> PlainKeys {
        let (sender, pages) = mpsc::channel(1);
        let reader = tokio::spawn(read_pages(client.clone(), target.timeout(), prefix.to_owned(), sender));
        PlainKeys { pages, reader }
    }

    /// The next keys with their values. It must not be called again after an error, or after `None` at the
    /// end.
    pub(super) async fn next_batch(&mut self) -> Result<Option<Vec<Record>>, Diagnostic> {
        let Some((page, received_at)) = self.pages.recv().await else {
            let failed = |e: tokio::task::JoinError| {
                Diagnostic::new(
                    errors::INTERNAL,
                    "an export task failed",
                    e.to_string(),
                    "report this as a bug",
                )
            };
            return (&mut self.reader).await.map_err(failed)?.map(|()| None);
        };
        let age = received_at.elapsed();
        Ok(Some(page.into_iter().filter_map(|listed| record(listed, age)).collect()))
    }
}

/// The record of a plain key that was read with its value, `age` ago.
pub(super) fn record(listed: Listed, age: Duration) -> Option<Record> {
    let Listed::Plain(listed, Some(value)) = listed else { return None };
    let ttl = if let Ttl::Remaining(ttl) = listed.ttl { Some(ttl.saturating_sub(age)) } else { None };
    Some(
        Record {
            collection: None,
            key: listed.key.into_bytes(),
            value,
            ttl,
            expires_at_ms: None,
            flags: None,
        }
        .timed(now_ms()),
    )
}

async fn read_pages(
    client: Client,
    timeout: Duration,
    prefix: String,
    sender: mpsc::Sender<Page>,
) -> Result<(), Diagnostic> {
    let mut retries = Retries::new(timeout);
    // A listing would silently leave out the keys that the user may not read.
    while let Err(report) = check_permission(&client, &prefix).await {
        retries.wait(&client, report).await?;
    }
    let mut listing = Listing::prefix(&prefix);
    listing.has_values = true;
    let mut pages = client.keys(None).pages(listing);
    loop {
        match pages.next().await {
            Ok(None) => return Ok(()),
            Ok(Some(page)) => {
                // This fails only if the caller has stopped.
                if sender.send((page, Instant::now())).await.is_err() {
                    return Ok(());
                }
                retries = Retries::new(timeout);
            }
            Err(e) => retries.wait(&client, diagnose(e)).await?,
        }
    }
}
