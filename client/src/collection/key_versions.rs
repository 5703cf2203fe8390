//! The history of a key, and the undo of revisions.

use super::{Collection, Item};
use crate::attempts::Effect;
use crate::error::Error;
use proto::methods::documents;
use proto::v1;
use std::ops::RangeInclusive;

/// One page of a key's history.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct History {
    /// The versions, newest first. A deletion has no value.
    pub versions: Vec<Item>,
    /// Whether older versions follow.
    pub is_more: bool,
    /// The versions that were replaced before this revision are no longer retained; 0 if all are.
    pub compacted: u64,
}

/// The options of [`Collection::undo_with`].
#[derive(Clone, Copy, Debug, Default)]
pub struct UndoOptions {
    dry_run: bool,
    skip_changed: bool,
    partial: bool,
}

impl UndoOptions {
    /// Only reports what would be done.
    #[must_use]
    pub fn dry_run(self, dry_run: bool) -> UndoOptions {
        UndoOptions { dry_run, ..self }
    }

    /// Leaves the keys that have changed since as they are, and undoes the others.
    #[must_use]
    pub fn skip_changed(self, skip_changed: bool) -> UndoOptions {
        UndoOptions { skip_changed, ..self }
    }

    /// Also undoes revisions whose transactions wrote plain keys too. Those keys stay as they are.
    #[must_use]
    pub fn partial(self, partial: bool) -> UndoOptions {
        UndoOptions { partial, ..self }
    }
}

impl Collection {
    /// Returns the retained versions of a key. To paginate, pass the `changed` of the last version as
    /// `before`. A page has at most `limit` versions, where 0 means 1000.
    pub async fn history(&self, key: &str, before: Option<u64>, limit: u32) -> Result<History, Error> {
        let (collection, key, before) = (self.name.to_string(), key.to_owned(), before.unwrap_or(0));
        let request = &v1::KeyHistoryRequest { collection, key, before, limit };
        let (answer, node) = self.call(documents::HISTORY, request).await?;
        let v1::KeyHistoryResponse { versions, is_more, compacted, .. } = answer;
        Ok(History { versions: Item::all(versions, &node.address)?, is_more, compacted })
    }

    /// Puts back what a revision replaced, in one new revision. Fails with [`Error::Conflict`] if any of
    /// those keys has changed since. Locks, sessions and the keys of ended leases are left as they are. An
    /// undo that exceeds the size of one edit takes several revisions. A revision whose transaction also
    /// wrote plain keys is refused, see [`UndoOptions::partial`].
    pub async fn undo(&self, revision: u64) -> Result<v1::UndoResponse, Error> {
        self.undo_with(revision, UndoOptions::default()).await
    }

    /// Reports what [`Collection::undo`] would do, and changes nothing.
    pub async fn preview_undo(&self, revision: u64) -> Result<v1::UndoResponse, Error> {
        self.undo_with(revision, UndoOptions::default().dry_run(true)).await
    }

    /// Like [`Collection::undo`], with options.
    pub async fn undo_with(&self, revision: u64, options: UndoOptions) -> Result<v1::UndoResponse, Error> {
        self.send_undo(v1::UndoRequest { revision, ..Default::default() }, options).await
    }

    /// Undoes what the revisions in these ranges did to the keys with a prefix, as one change. Each key gets
    /// the value that it had before the first of them that changed it. It counts as changed if any other
    /// revision has changed it after that.
    pub async fn undo_ranges(
        &self,
        ranges: &[RangeInclusive<u64>],
        prefix: &str,
        options: UndoOptions,
    ) -> Result<v1::UndoResponse, Error> {
        match ranges {
            [] => return Err(Error::misuse("nothing to undo", "no revision was given", "pass at least one")),
            [only] if only.start() == only.end() && prefix.is_empty() => {
                return self.undo_with(*only.start(), options).await;
            }
            _ => {}
        }
        let ranges =
            ranges.iter().map(|range| v1::RevisionRange { first: *range.start(), last: *range.end() });
        let request =
            v1::UndoRequest { ranges: ranges.collect(), prefix: prefix.to_owned(), ..Default::default() };
        self.send_undo(request, options).await
    }

    async fn send_undo(
        &self,
        request: v1::UndoRequest,
        options: UndoOptions,
    ) -> Result<v1::UndoResponse, Error> {
        let UndoOptions { dry_run, skip_changed, partial } = options;
        let request =
            &v1::UndoRequest { collection: self.name.to_string(), dry_run, skip_changed, partial, ..request };
        let effect = if dry_run { Effect::Read } else { Effect::Write };
        Ok(self.call_as(documents::UNDO, request, effect).await?.0)
    }
}
