//! Opens and releases clients' snapshots, and reads named keys and the names of the collections in them.
//!
//! Source: `docs/design/cuts.md`, "Snapshots for clients".

use crate::Api;
use crate::error::{closed, failure, unexpected};
use crate::plain_keys::PAGE_BYTES_MAX;
use auth::{Caller, Permission, Scope};
use core::time::Duration;
use errors::Diagnostic;
use messages::cut::{
    CLIENT_SNAPSHOT_TTL_MAX, CUTS_MAX, ClientSnapshotId, ClientSnapshotReply, ClientSnapshotRequest,
    ClientSnapshotTerms, CutObstacle,
};
use messages::scan::{At, NAMED_KEYS_MAX, Scan, ScanPage, ScanSpace, Shows};
use messages::{Reply, Request};
use proto::error::ApiError;
use ring::to_u64;
use store::Key;
use store::collection::{KeyRange, PageBudget};

fn postponed(obstacle: CutObstacle) -> ApiError {
    let too_many = format!("the ring keeps snapshots of {CUTS_MAX} instants already");
    let (code, cause, fix) = match obstacle {
        CutObstacle::Pause => (
            errors::NODE_BUSY,
            "snapshots may hold back writes for only 5 % of the time, and the last one has used that up",
            "retry with a longer timeout, or let several reads share one snapshot",
        ),
        CutObstacle::TooMany => (
            errors::NODE_BUSY,
            too_many.as_str(),
            "release each snapshot after its last read, or wait until one expires",
        ),
        CutObstacle::ShareUsed => (
            errors::NODE_BUSY,
            "this user's snapshots keep as many instants as the ring has left for other users",
            "release each snapshot after its last read, or wait until one expires",
        ),
        CutObstacle::Restoring => (
            errors::NODE_BUSY,
            "a restore is in progress, or was interrupted",
            "retry when the restore has finished",
        ),
        CutObstacle::Changed => (
            errors::NODE_BUSY,
            "the partitions were never all unchanged at once, because leaders changed or nodes were slow",
            "retry; 'kvnode status' shows slow nodes and moving replicas",
        ),
        CutObstacle::NoLeader => (
            errors::NO_QUORUM,
            "a snapshot needs a quorum of every partition, and too few replicas responded",
            errors::UNAVAILABLE_FIX,
        ),
    };
    let reason = if code == errors::NO_QUORUM { "no quorum: " } else { "" };
    Diagnostic::new(code, format!("{reason}no snapshot could be taken in time"), cause, fix).into()
}

fn refusal(reply: &Reply) -> ApiError {
    if let Reply::ClientSnapshot(ClientSnapshotReply::Postponed(obstacle)) = reply {
        postponed(*obstacle)
    } else if let Reply::Failed(f) = reply {
        failure(f, "")
    } else {
        unexpected(reply)
    }
}

impl Api {
    /// Opens a snapshot that ends after `ttl`.
    pub async fn open_snapshot(&self, ttl: Duration) -> Result<ClientSnapshotId, ApiError> {
        if ttl > CLIENT_SNAPSHOT_TTL_MAX {
            let cause = format!(
                "it is {} s, and the limit is {} s",
                ttl.as_secs(),
                CLIENT_SNAPSHOT_TTL_MAX.as_secs()
            );
            let fix = "ask for a shorter one; 'kvnode backup' keeps an instant for longer";
            return Err(Diagnostic::new(
                errors::REQUEST_MALFORMED,
                "the snapshot's TTL is too long",
                cause,
                fix,
            )
            .into());
        }
        let terms = ClientSnapshotTerms { ttl, user: self.handle.caller().user_id() };
        let reply = self
            .handle
            .request(Request::ClientSnapshot(ClientSnapshotRequest::Open(terms)))
            .await
            .map_err(closed)?;
        if let Reply::ClientSnapshot(ClientSnapshotReply::Opened(id)) = reply {
            Ok(id)
        } else {
            Err(refusal(&reply))
        }
    }

    /// Ends a snapshot, unless it has ended already.
    pub async fn release_snapshot(&self, id: ClientSnapshotId) -> Result<(), ApiError> {
        let reply = self
            .handle
            .request(Request::ClientSnapshot(ClientSnapshotRequest::Release(id)))
            .await
            .map_err(closed)?;
        if reply == Reply::Ok { Ok(()) } else { Err(refusal(&reply)) }
    }

    /// Reads those of the keys that existed in a snapshot, up to the end of the page.
    pub async fn snapshot_get(&self, id: ClientSnapshotId, keys: Vec<Key>) -> Result<ScanPage, ApiError> {
        if keys.len() > NAMED_KEYS_MAX {
            let cause = format!("it has {} keys, the limit is {NAMED_KEYS_MAX}", keys.len());
            let (message, fix) = ("the request has too many keys", "read them in several calls");
            return Err(Diagnostic::new(errors::TOO_MANY_OPERATIONS, message, cause, fix).into());
        }
        // `begin_listing` waits for one of the slots that limit how many reads of all partitions run at once.
        // A single key takes none, because a scan that fetches an unresolved key holds one already.
        let _slot = if keys.len() > 1 { Some(self.begin_listing("", false).await?) } else { None };
        self.snapshot_page(id, ScanSpace::Named(keys), KeyRange::all()).await
    }

    /// Lists the collections that the caller may read as a whole, from the name `from` on, as in
    /// [`ScanSpace::Collections`].
    pub async fn snapshot_collections(
        &self,
        id: ClientSnapshotId,
        mut from: Key,
    ) -> Result<ScanPage, ApiError> {
        let _slot = self.begin_listing("", false).await?;
        // The node lists all names with its own permissions, and they are filtered for the caller below.
        let (caller, node) = (self.handle.caller(), self.on_behalf_of(Caller::default()));
        if !caller.may_read_whole_collections() {
            // This caller can read nothing that it could ask for, so this yields the usual refusal.
            caller.authorize(Permission::Read(&[]))?;
        }
        loop {
            let mut page =
                node.snapshot_page(id, ScanSpace::Collections, KeyRange { from, ..KeyRange::all() }).await?;
            page.found.retain(|found| caller.may(Permission::ReadIn(&found.item.key, Scope::All)));
            let Some(next) = page.next.take() else { return Ok(page) };
            if let Some(last) = page.found.last() {
                // The next name may be one that the caller must not learn.
                page.next = Some(last.item.key.successor());
                return Ok(page);
            }
            // The caller may see nothing on this page, so there is no name to continue from.
            from = next;
        }
    }

    /// The revision that shows a collection at the instant of a snapshot, or `None` if it was empty.
    pub(crate) async fn revision_in_snapshot(
        &self,
        id: ClientSnapshotId,
        name: &Key,
    ) -> Result<Option<u64>, ApiError> {
        let node = self.on_behalf_of(Caller::default());
        let page = node.snapshot_page(id, ScanSpace::Collections, KeyRange::one(name.clone())).await?;
        Ok(page.found.first().map(|found| found.item.mod_revision))
    }

    async fn snapshot_page(
        &self,
        id: ClientSnapshotId,
        space: ScanSpace,
        span: KeyRange,
    ) -> Result<ScanPage, ApiError> {
        let budget = PageBudget { keys_max: to_u64(NAMED_KEYS_MAX), bytes_max: to_u64(PAGE_BYTES_MAX) };
        let scan = Scan { shows: Shows::Values, at: At::Snapshot(id), ..Scan::new(space, span, budget) };
        Ok(self.sweep(scan, "").await?.page)
    }
}
