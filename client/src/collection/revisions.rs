//! Lists the latest revisions of a collection.
//!
//! The leader summarizes the revisions. Until the ring is at feature level 8, the client does that itself,
//! with watches. A watch replays the history only forwards, so the client reads it in windows of revisions,
//! newest window first, each wider than the last. For 10 revisions up to 1000, the windows are 990 to 1000,
//! 902 to 989, and so on.
//!
//! Invariant: memory depends on the limit and on the largest revision, but not on the length of the history.

use super::{Collection, Range, Revision, Span, Watch};
use crate::error::Error;
use crate::route::Target;
use proto::methods::documents::REVISIONS;
use proto::v1;
use std::collections::VecDeque;
use tonic::Code;

const SAMPLE_KEYS: usize = 3;
const WINDOW_GROWTH: u64 = 8;

/// What one revision has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevisionSummary {
    /// The revision.
    pub revision: u64,
    /// The number of keys that it wrote.
    pub puts: u64,
    /// The number of keys that it deleted.
    pub deletes: u64,
    /// The first three of those keys.
    pub keys: Vec<String>,
}

/// The result of [`Collection::revisions`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Revisions {
    /// The revisions, newest first.
    pub revisions: Vec<RevisionSummary>,
    /// Whether older ones follow.
    pub is_more: bool,
    /// If the listing has ended because older revisions are compacted, the revision at which the history
    /// starts. Otherwise 0.
    pub compacted: u64,
}

fn summarize(revision: Revision, prefix: &str) -> Option<RevisionSummary> {
    let mut summary = RevisionSummary { revision: revision.revision, puts: 0, deletes: 0, keys: Vec::new() };
    for item in
        revision.events.into_iter().map(|event| event.item).filter(|item| item.key.starts_with(prefix))
    {
        *if item.value.is_some() { &mut summary.puts } else { &mut summary.deletes } += 1;
        if summary.keys.len() < SAMPLE_KEYS {
            summary.keys.push(item.key);
        }
    }
    (!summary.keys.is_empty()).then_some(summary)
}

/// The revision at which the history starts, if the error says that an earlier one was requested.
fn history_start(e: &Error) -> Option<u64> {
    e.detail().filter(|d| d.is_any_of(&[errors::REVISION_COMPACTED]))?.metadata.get("first")?.parse().ok()
}

impl Collection {
    /// Lists the latest revisions that have changed keys with a prefix, up to `limit` of them. To paginate,
    /// pass the last one as `before`.
    pub async fn revisions(
        &self,
        prefix: &str,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Revisions, Error> {
        let is_too_old = |e: &Error| {
            e.has_code(errors::UPGRADE_UNFINISHED)
                || e.detail().is_some_and(|d| d.status == Code::Unimplemented)
        };
        let mut found = match self.summarize_at_leader(prefix, before, limit).await {
            Err(e) if is_too_old(&e) => self.summarize_watches(prefix, before, limit).await?,
            found => found?,
        };
        if found.revisions.len() > limit {
            found.revisions.truncate(limit);
            found.is_more = true;
        }
        // Revision 1 is the empty collection, so a history that starts at 2 lacks nothing.
        if found.is_more || found.compacted <= 2 {
            found.compacted = 0;
        } else {
            // A new ring starts its collections at a high revision, below which everything counts as
            // compacted although nothing was lost. Only then does a watch from revision 2 succeed.
            let from_start = Watch::new(self.clone(), Span::prefix(prefix), 2);
            if read_window(from_start, found.compacted - 1, prefix, 0).await.is_ok() {
                found.compacted = 0;
            }
        }
        Ok(found)
    }

    /// Asks the leader page by page. In a request, a `before` or a `limit` of 0 stands for the default, so
    /// both are raised to 1.
    async fn summarize_at_leader(
        &self,
        prefix: &str,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Revisions, Error> {
        let mut found = Revisions::default();
        loop {
            let request = &v1::RevisionsRequest {
                collection: self.name().to_owned(),
                prefix: prefix.to_owned(),
                before: found
                    .revisions
                    .last()
                    .map(|last| last.revision)
                    .or(before)
                    .map_or(0, |before| before.max(1)),
                limit: u32::try_from(limit - found.revisions.len()).unwrap_or(u32::MAX).max(1),
            };
            let (page, _) = self
                .client
                .call_at::<v1::RevisionsResponse>(Target::Leader(self.name()), REVISIONS, request)
                .await?;
            let summary = |v1::RevisionSummary { revision, puts, deletes, keys }| RevisionSummary {
                revision,
                puts,
                deletes,
                keys,
            };
            found.revisions.extend(page.revisions.into_iter().map(summary));
            (found.is_more, found.compacted) = (page.is_more, page.compacted);
            if !page.is_more || found.revisions.len() >= limit {
                return Ok(found);
            }
        }
    }

    /// Finds one revision more than the limit, if there is one.
    async fn summarize_watches(
        &self,
        prefix: &str,
        before: Option<u64>,
        limit: usize,
    ) -> Result<Revisions, Error> {
        let wanted = limit.saturating_add(1);
        let first_key = |span| self.range(Range::of(span).keys_only().limit(1));
        // A watch of all keys learns from its next event that a window has ended. A user who may read only
        // the prefix has to watch that instead. Such a watch may have to wait for a progress notification, so
        // it reads the whole history as one window.
        let (span, now, mut width) = match first_key(Span::all()).await {
            Err(e) if e.detail().is_some_and(|d| d.status == Code::PermissionDenied) => {
                (Span::prefix(prefix), first_key(Span::prefix(prefix)).await?.revision, u64::MAX)
            }
            page => (Span::all(), page?.revision, ring::to_u64(wanted)),
        };
        let mut last = before.map_or(now, |before| now.min(before.saturating_sub(1)));
        let mut found = Revisions::default();
        // Revision 1 is the empty collection.
        while found.revisions.len() < wanted && last >= found.compacted.max(2) {
            let first = last.saturating_sub(width - 1).max(found.compacted).max(2);
            let watch = Watch::new(self.clone(), span.clone(), first);
            match read_window(watch, last, prefix, wanted - found.revisions.len()).await {
                Ok(window) => {
                    found.revisions.extend(window.into_iter().rev());
                    (last, width) = (first - 1, width.saturating_mul(WINDOW_GROWTH));
                }
                // The window begins in compacted history, so it is read again from where the history starts.
                Err(e) => found.compacted = history_start(&e).filter(|start| *start > first).ok_or(e)?,
            }
        }
        Ok(found)
    }
}

/// The last `count` revisions that the watch delivers up to `last`, oldest first.
async fn read_window(
    mut watch: Watch,
    last: u64,
    prefix: &str,
    count: usize,
) -> Result<VecDeque<RevisionSummary>, Error> {
    let mut window = VecDeque::new();
    while let Some(revision) = watch.next_up_to(last).await? {
        window.extend(summarize(revision, prefix));
        if window.len() > count {
            window.pop_front();
        }
    }
    Ok(window)
}
