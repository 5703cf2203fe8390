//! Blocking queries of keys and sessions: reads that wait until their result has changed since the client's
//! *index*, the `X-Consul-Index` of its last response. They wait at the node's watch hub, so any number of
//! them costs the ring one long poll.
//!
//! Invariants:
//! 1. A waiting query holds no data, and counts towards the node's memory.
//! 2. A query that needs a quorum ends soon after the quorum is lost, so that the holder of a lock notices.

use super::Keyspace;
use super::key_changes::is_visible;
use super::reader::Reader;
use crate::params::{Consistency, Params, RECHECK_INTERVAL};
use crate::response::Error;
use core::time::Duration;
use errors::Diagnostic;
use service::collections::{CollectionError, Watch, WatchBatch};
use store::StoreError;
use store::collection::KeyRange;
use tokio::time::{Instant, sleep, sleep_until};

/// A leader answers the hub's poll every three seconds. After this silence, it may have been lost.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// How a wait has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Woken {
    /// The records have changed at this revision.
    Changed(u64),
    /// The time is over, the node shuts down, or it cannot tell whether they have changed.
    Otherwise,
}

impl Keyspace<'_> {
    /// Waits until a record of `span` changes after `revision`, which the caller has just read. `authorize`
    /// is checked throughout.
    pub(crate) async fn wait(
        &self,
        span: &KeyRange,
        revision: u64,
        params: &Params,
        authorize: impl Fn() -> Result<(), Diagnostic>,
    ) -> Result<Woken, Error> {
        let _waiter = self.api.account().reserve_waiter(span.wire_bytes())?;
        let deadline = Instant::now() + params.wait;
        let recheck = async {
            loop {
                sleep(RECHECK_INTERVAL).await;
                authorize()?;
            }
        };
        let woken = tokio::select! {
            woken = self.next_change(span, revision, params) => woken,
            () = sleep_until(deadline) => Ok(Woken::Otherwise),
            () = self.api.info().shutdown.cancelled() => Ok(Woken::Otherwise),
            refused = recheck => refused,
        };
        authorize()?;
        woken
    }

    async fn next_change(&self, span: &KeyRange, revision: u64, params: &Params) -> Result<Woken, Error> {
        // Only a query that accepts data of any age keeps waiting without a quorum (invariant 2).
        let needs_quorum = params.consistency != Consistency::Stale(Duration::MAX);
        let mut watch: Watch = loop {
            // With `false`, the events have no previous values. If the history does not cover the revision,
            // here or below, the node cannot tell what has changed, and the caller reads again.
            match self.collections().watch(&self.name, span.clone(), Some(revision + 1), false).await {
                Ok(watch) => break watch,
                Err(CollectionError::Failure(_)) if !needs_quorum => sleep(RECHECK_INTERVAL).await,
                Err(CollectionError::Store(StoreError::FutureRevision(_))) => return Ok(Woken::Otherwise),
                Err(error) => return Err(self.error(error)),
            }
        };
        // The replica that was read may lag behind the client, so changes up to the client's index are no
        // news. But an index that the ring has not reached is from an earlier ring, and then every change is.
        let seen = if params.index <= watch.created_at() { params.index } else { 0 };
        loop {
            tokio::select! {
                batch = watch.next() => match batch {
                    Ok(batch) if has_news(&batch, seen) => return Ok(Woken::Changed(batch.up_to)),
                    Ok(_) => {}
                    Err(CollectionError::Store(StoreError::Compacted(_))) => return Ok(Woken::Otherwise),
                    Err(error) => return Err(self.error(error)),
                },
                () = sleep(RECHECK_INTERVAL) => {
                    if needs_quorum && watch.since_last_response() > SILENCE_MAX {
                        return Ok(Woken::Otherwise);
                    }
                }
            }
        }
    }

    /// The reader for the answer to a query that has waited. A stale reader is set to the revision of the
    /// change that has ended the wait, so that a lagging replica cannot hide that change.
    pub(crate) fn reader_after(&self, woken: Woken, params: &Params) -> Reader<'_> {
        match (woken, params.consistency) {
            (Woken::Changed(revision), Consistency::Stale(_)) => {
                Reader::new(self, params.consistency).at(revision)
            }
            _ => Reader::new(self, params.consistency),
        }
    }

    /// For a query of many records: waits if they have not changed since the client's index. With the index
    /// 0, a query does not block. Returns the reader for the answer. If the records are still unchanged, it
    /// also returns the client's index, which the answer repeats.
    pub(crate) async fn wait_for_range(
        &self,
        span: &KeyRange,
        params: &Params,
        authorize: impl Fn() -> Result<(), Diagnostic>,
    ) -> Result<(Reader<'_>, Option<u64>), Error> {
        let mut reader = Reader::new(self, params.consistency);
        if params.index == 0 {
            return Ok((reader, None));
        }
        if reader.has_changed(span, params.index).await? {
            // One change ends many queries. *Slots* limit how many of them hold a large result at once.
            return Ok((reader.keeping_slot(), None));
        }
        let woken = self.wait(span, reader.revision(), params, authorize).await?;
        let mut reader = self.reader_after(woken, params);
        let is_same = woken == Woken::Otherwise
            && !reader.has_changed(span, params.index).await?
            && params.index <= reader.revision();
        Ok((reader.keeping_slot(), is_same.then_some(params.index)))
    }
}

/// Whether a batch changes the response for a client that knows the revisions up to `seen`.
fn has_news(batch: &WatchBatch, seen: u64) -> bool {
    let unseen = batch.revisions.iter().filter(|events| events.revision > seen);
    unseen.flat_map(|revision| &revision.events).any(|event| is_visible(&event.current.key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::collection::{CollectionItem, KeyEvent, RevisionEvents};
    use store::{Key, LeaseId};

    #[test]
    fn a_change_that_the_client_has_seen_ends_no_wait_even_if_its_batch_reaches_further() {
        let deletion = |(revision, key): (u64, &str)| {
            let current = CollectionItem {
                key: Key::new(key.as_bytes()),
                value: None,
                create_revision: 0,
                mod_revision: revision,
                version: 0,
                lease: LeaseId::NONE,
            };
            RevisionEvents { revision, events: vec![KeyEvent { current, previous: None }] }
        };
        let batch = WatchBatch { revisions: [(12, "a"), (14, "a\0delay")].map(deletion).into(), up_to: 15 };
        assert_eq!([11, 12].map(|seen| has_news(&batch, seen)), [true, false]);
    }
}
