//! Reports when this node's view of the members changes, which is when a key space may have lost its quorum.
//!
//! It reads the failure detector's state, and so costs no message however many key spaces listen.

use core::time::Duration;
use messages::{Reply, Request};
use runtime::handle::NodeHandle;
use tokio::sync::watch;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Signals each change of a member's state or of this node's suspicion of it. Ends when the last receiver is
/// gone.
pub(super) async fn report_changes(node: NodeHandle, changes: watch::Sender<()>) {
    let mut last = None;
    while !changes.is_closed() {
        let members = match node.request(Request::Members).await {
            Ok(Reply::Members(members)) => members,
            _ => Vec::new(),
        };
        let view: Vec<_> = members.iter().map(|m| (m.info.node.id, m.info.state, m.is_suspected)).collect();
        if last.as_ref().is_some_and(|last| *last != view) {
            changes.send_replace(());
        }
        last = Some(view);
        sleep(POLL_INTERVAL).await;
    }
}
