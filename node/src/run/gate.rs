//! Delays a first node's clients until its probation is over.
//!
//! A node without join addresses, or with `--create`, usually starts a new ring, and scripts use it as soon as its port is open. It may
//! also be a restarted member, so it must not answer before its old ring has had time to reclaim it. Its ports are bound at once, and
//! early clients wait in the listen backlog instead of being refused.

use core::time::Duration;
use runtime::task;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// A node that cannot serve after this time accepts clients anyway, so that probes and `status` can tell why.
const CLOSED_MAX: Duration = Duration::from_secs(5);

/// A token that is cancelled when clients are to be served: if it `waits`, once the node `serves` or shuts down, else at once.
pub(super) fn opens(
    waits: bool,
    serves: impl Future<Output = ()> + Send + 'static,
    shutdown: &CancellationToken,
) -> CancellationToken {
    let opened = shutdown.child_token();
    let open = opened.clone().drop_guard();
    if waits {
        task::spawn(async move {
            let _ = timeout(CLOSED_MAX, serves).await;
            drop(open);
        });
    }
    opened
}
