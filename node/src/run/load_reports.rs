//! Tells the other members that this node is reading its data directory, so that they do not replace it
//! meanwhile.
//!
//! This node opens the connections, because it may have restarted at an address that the others do not know.

use crate::seeds;
use crate::setup::Setup;
use core::future::pending;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use ring::NodeRef;
use runtime::peer::report_loading;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use storage::DataDir;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

/// The number of reports within `--replace-after`, so that most of them may be lost.
const REPORTS_PER_GRACE_PERIOD: u32 = 10;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Reports `loaded_bytes` to the stored members and the join addresses, until the future is dropped.
pub(super) async fn send(dir: DataDir, loaded_bytes: &AtomicU64, setup: &Setup, own: SocketAddr) -> ! {
    let interval =
        (setup.settings.core.replace_after / REPORTS_PER_GRACE_PERIOD).clamp(INTERVAL_MIN, INTERVAL_MAX);
    // A short start needs no report, and does not pay for the search.
    sleep(interval).await;
    let stored = spawn_blocking(move || (dir.node_id(), dir.recent_node_record())).await;
    // Without a stored id, no member waits for this node.
    let Ok((Ok(Some(id)), node)) = stored else { pending::<!>().await };
    let members = node.and_then(|node| node.ring).map_or(Vec::new(), |ring| ring.members);
    let mut reports = JoinSet::new();
    loop {
        let (seeds, _) = seeds::resolve(&setup.settings.join).await;
        let addresses: BTreeSet<SocketAddr> = members.iter().map(|m| m.node.addr).chain(seeds).collect();
        // In the handshake, 0 would mean that the node is not loading.
        let loaded_bytes = loaded_bytes.load(Ordering::Relaxed).max(1);
        for addr in addresses.into_iter().filter(|addr| *addr != own) {
            reports.spawn(report_loading(NodeRef { id, addr: own }, setup.peers.clone(), addr, loaded_bytes));
        }
        sleep(interval).await;
        while reports.try_join_next().is_some() {}
    }
}
