//! Keeps two copies of one data directory, as from a machine image, from both serving. A *duplicate* is
//! another process with this node's id.
//!
//! In a ring, the other members detect a duplicate node id. If the directory lists no other members, the
//! process checks for a duplicate itself: at its join addresses before it starts, and in every handshake
//! afterwards.
//!
//! Invariant: only a directory without data and without other members is emptied.

use crate::listen::Sockets;
use crate::run_error::RunError;
use crate::seeds::{StartMode, StartRequest};
use crate::setup::Setup;
use config::Settings;
use core::time::Duration;
use dht::Replay;
use errors::text::shell_path;
use errors::{Diagnostic, NODE_ID_IN_USE};
use messages::api::Phase;
use messages::compat::Level;
use messages::{Reply, Request};
use ring::{NodeId, NodeRef};
use runtime::handle::NodeHandle;
use runtime::peer::{Duplicate, Peers, find_duplicate};
use std::net::SocketAddr;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::info;

/// A duplicate that started later and still serves after this time will not give way.
const LATER_DUPLICATE_WAIT: Duration = Duration::from_secs(3);
/// Handshakes that are further apart than this may be with different processes.
const DUPLICATE_FORGOTTEN_AFTER: Duration = Duration::from_secs(2);

/// Whether the directory of the node `id` is to be emptied, so that the process starts as a new node. Fails
/// if it has data and a duplicate serves.
pub(super) async fn needs_new_id(
    id: NodeId,
    replay: &Replay,
    Setup { settings, peers, .. }: &Setup,
    sockets: &Sockets,
) -> Result<bool, RunError> {
    // Nothing has been written to the directory yet.
    let Some(node) = replay.node() else { return Ok(false) };
    let is_refused =
        node.is_outdated || node.retired.contains(&id) || !Level::NEWEST.includes(node.feature_level);
    // `load` handles a directory that is refused or has left, and a ring with other members finds duplicates.
    if is_refused || node.has_left || node.ring.as_ref().is_some_and(|ring| !ring.members.is_empty()) {
        return Ok(false);
    }
    let (has_ring, has_data) = (node.ring.is_some(), replay.may_have_data());
    let (hosts, own) = (settings.join.clone(), (sockets.bound, sockets.addr));
    let start =
        StartRequest { hosts, mode: StartMode::JoinOnly, replication_factor: None, own, is_throwaway: false };
    let (others, unresolved) = start.resolve().await;
    let joins_others = !others.is_empty() || !unresolved.is_empty();
    if has_ring && !has_data && joins_others && !settings.create {
        // If the node kept its empty ring, it would accept writes there while the ring at the join addresses
        // is down.
        info!(former = %id, "the data directory has only an empty ring of its own: joining as a new node");
        return Ok(true);
    }
    let peers = Peers::new(NodeRef { id, addr: sockets.addr }, peers.clone());
    match find_duplicate(&sockets.overlay, &peers, &others).await {
        None => Ok(false),
        Some(duplicate) if has_data => Err(id_in_use(id, duplicate.addr, settings)),
        Some(duplicate) => {
            info!(former = %id, at = %duplicate.addr, "another process has the id in this empty data directory: starting as a new node");
            Ok(true)
        }
    }
}

/// Completes with a duplicate's address when this process has to stop for it. If the node stops for another
/// reason first, this never completes.
pub(super) async fn superseded(
    mut duplicates: watch::Receiver<Option<Duplicate>>,
    handle: NodeHandle,
) -> SocketAddr {
    // When the serving duplicate was first and last seen.
    let mut seen: Option<(Instant, Instant)> = None;
    while duplicates.changed().await.is_ok() {
        // One that does not serve yet gives way by itself.
        let Some(duplicate) = duplicates.borrow_and_update().filter(|duplicate| duplicate.is_serving) else {
            continue;
        };
        let first =
            seen.filter(|(_, last)| last.elapsed() < DUPLICATE_FORGOTTEN_AFTER).map(|(first, _)| first);
        let first = first.unwrap_or_else(Instant::now);
        seen = Some((first, Instant::now()));
        let Ok(Reply::Status(status)) = handle.request(Request::Status).await else { break };
        // Among other members, the ring decides. Of two lone copies, the later one or the one that does not
        // serve stops. The earlier one also stops if the later one has not given way in time.
        let is_alone = status.members_alive <= 1 && status.members_lost == 0;
        if is_alone
            && (duplicate.is_earlier
                || status.phase != Phase::Member
                || first.elapsed() > LATER_DUPLICATE_WAIT)
        {
            return duplicate.addr;
        }
    }
    core::future::pending().await
}

/// The error of a node that stops for its duplicate at `addr`.
pub(super) fn id_in_use(id: NodeId, addr: SocketAddr, settings: &Settings) -> RunError {
    let dir = settings.data_dir.as_ref().map_or("the data directory".into(), |dir| dir.to_string_lossy());
    let cause =
        format!("the node at {addr} is also {id}, so {dir} is a copy of its directory, or the original");
    let dir = settings.data_dir.as_deref().map_or("the data directory".into(), shell_path);
    let fix = format!(
        "to add this machine as a new node, move {dir} away and start it again; to keep this copy instead, stop the other node"
    );
    Diagnostic::new(NODE_ID_IN_USE, "another process has this node's id", cause, fix).into()
}
