//! Delays a first node's clients until its probation is over.
//!
//! A node without join addresses, or with `--create`, usually starts a new ring, and scripts use it as soon
//! as its port is open. It may also be a restarted member, so it must not answer before its old ring has had
//! time to reclaim it. Its ports are bound at once, and early clients wait in the listen backlog instead of
//! being refused.

use core::time::Duration;
use runtime::task;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A node that cannot serve after this time accepts clients anyway, so that probes and `status` can tell why.
const CLOSED_MAX: Duration = Duration::from_secs(5);

/// Returns a token that is cancelled when clients are to be accepted. That is at once, or with
/// `wait_until_serving` when `serving` completes, the node shuts down or [`CLOSED_MAX`] has passed.
pub(super) fn open(
    wait_until_serving: bool,
    serving: impl Future<Output = ()> + Send + 'static,
    shutdown: &CancellationToken,
) -> CancellationToken {
    let opened = shutdown.child_token();
    // Dropping the guard cancels the token. Without a wait, that happens when this function returns.
    let open_on_drop = opened.clone().drop_guard();
    if wait_until_serving {
        task::spawn(async move {
            let _ = timeout(CLOSED_MAX, serving).await;
            drop(open_on_drop);
        });
    }
    opened
}
