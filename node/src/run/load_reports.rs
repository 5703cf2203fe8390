//! Tells the other members that this node is reading its data directory, so that they do not replace it meanwhile.
//!
//! This node opens the connections, because it may have restarted at an address that the others do not know.

use crate::seeds;
use crate::setup::Setup;
use core::convert::Infallible;
use core::time::Duration;
use messages::storage::{WalRecord, WriteBatch};
use parking_lot::Mutex;
use ring::{NodeId, NodeRef};
use runtime::peer::report_loading;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The number of reports within `--replace-after`, so that most of them may be lost.
const REPORTS_PER_GRACE_PERIOD: u32 = 10;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const INTERVAL_MAX: Duration = Duration::from_secs(2);

/// What has been read of a data directory so far.
#[derive(Clone, Debug, Default)]
pub(super) struct LoadState {
    pub(super) node: Option<NodeId>,
    /// The sum over both passes.
    pub(super) loaded_bytes: u64,
    members: BTreeSet<SocketAddr>,
}

impl LoadState {
    /// Takes the addresses of the members from a batch that has them.
    pub(super) fn note_members(&mut self, batch: &WriteBatch) {
        for record in &batch.records {
            if let WalRecord::Node(node) = record {
                self.members = node.ring.iter().flat_map(|ring| &ring.members).map(|m| m.node.addr).collect();
            }
        }
    }
}

/// Reports the progress to the stored members and the join addresses, until the future is dropped.
pub(super) async fn send(state: &Mutex<LoadState>, setup: &Setup, own: SocketAddr) -> Infallible {
    let interval =
        (setup.settings.core.replace_after / REPORTS_PER_GRACE_PERIOD).clamp(INTERVAL_MIN, INTERVAL_MAX);
    let mut reports = JoinSet::new();
    loop {
        sleep(interval).await;
        while reports.try_join_next().is_some() {}
        let (seeds, _) = seeds::resolve(&setup.settings.join).await;
        let LoadState { node, loaded_bytes, mut members } = state.lock().clone();
        let Some(id) = node.filter(|_| loaded_bytes > 0) else { continue };
        members.extend(seeds);
        for addr in members.into_iter().filter(|addr| *addr != own) {
            reports.spawn(report_loading(NodeRef { id, addr: own }, setup.peers.clone(), addr, loaded_bytes));
        }
    }
}
