//! Raises the revisions that the destination will issue.
//!
//! A collection's revision is the index of the log entry that last changed it. A request that changes nothing still takes an
//! entry, so N deletions of a key that does not exist raise the next revision by at least N, and leave no history.

use super::connection::{Connection, kv};
use errors::Diagnostic;
use futures_util::{TryStreamExt, stream};
use indicatif::ProgressBar;
use proto::etcd::etcdserverpb::DeleteRangeRequest;

const IN_FLIGHT_MAX: usize = 512;

/// Appends at least `entries` entries to the log of the destination's collection.
pub(super) async fn pad(
    destination: &Connection,
    absent_key: &[u8],
    entries: i64,
    progress: &ProgressBar,
) -> Result<(), Diagnostic> {
    let request = &DeleteRangeRequest { key: absent_key.to_vec().into(), ..DeleteRangeRequest::default() };
    let append = |_| async move {
        destination.call(request.clone(), |c, r| async move { kv(c).delete_range(r).await }).await?;
        progress.inc(1);
        Ok(())
    };
    stream::iter((0..entries).map(Ok)).try_for_each_concurrent(IN_FLIGHT_MAX, append).await
}
