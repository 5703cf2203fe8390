//! The history of a key, and the undo of a revision.

use super::{Collection, Item};
use crate::error::Error;
use crate::find::documents;
use proto::v1;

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

impl Collection {
    /// Returns the retained versions of a key. To paginate, pass the `changed` of the last version as `before`. A page has at
    /// most `limit` versions, where 0 means 1000.
    pub async fn history(&self, key: &str, before: Option<u64>, limit: u32) -> Result<History, Error> {
        let (collection, key, before) = (self.name.to_string(), key.to_owned(), before.unwrap_or(0));
        let request = &v1::KeyHistoryRequest { collection, key, before, limit };
        let call = |channel| async move { documents(channel).history(request.clone()).await };
        let (answer, node) = self.run_as(crate::attempts::Effect::Read, call).await?;
        let v1::KeyHistoryResponse { versions, is_more, compacted, .. } = answer.into_inner();
        Ok(History { versions: Item::all(versions, &node.address)?, is_more, compacted })
    }

    /// Puts back what a revision replaced, in one new revision. Fails with [`Error::Conflict`] if any of those keys has changed
    /// since. Locks, sessions and the keys of ended leases are left as they are.
    pub async fn undo(&self, revision: u64) -> Result<v1::UndoResponse, Error> {
        self.call_undo(revision, false).await
    }

    /// Reports what [`Collection::undo`] would do, and changes nothing.
    pub async fn preview_undo(&self, revision: u64) -> Result<v1::UndoResponse, Error> {
        self.call_undo(revision, true).await
    }

    async fn call_undo(&self, revision: u64, dry_run: bool) -> Result<v1::UndoResponse, Error> {
        let request = &v1::UndoRequest { collection: self.name.to_string(), revision, dry_run };
        let call = |channel| async move { documents(channel).undo(request.clone()).await };
        Ok(self.client.run(Some(&self.name), dry_run, call).await?.0.into_inner())
    }
}
