//! Replaces a node whose data directory is damaged or an old copy.
//!
//! Such a node may have forgotten votes, so it must never vote under its id again. The process joins the ring
//! as a gateway instead. Once the ring has shown that it can do without the directory, the old id is retired,
//! the directory is set aside, and the process starts over as a new durable node.
//!
//! Invariants:
//! 1. The directory is set aside only after a linearizable read in every partition of its own ring has
//!    succeeded without it.
//! 2. Nothing is deleted, and the gateway creates no ring.

use crate::run_error::RunError;
use config::Host;
use core::time::Duration;
use errors::text::shell_path;
use errors::{DATA_OUTDATED, Diagnostic};
use futures_util::{StreamExt, stream};
use messages::api::{NodeStatus, Phase, RemoveOutcome};
use messages::storage::{NodeRecord, WalRecord};
use messages::{Reply, Request};
use ring::{NodeId, Partitions, RingId};
use runtime::handle::NodeHandle;
use runtime::wal::diagnose;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use storage::{DataDir, Found};
use store::Key;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How often the log says why the node is still waiting.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The first report comes after this time, which joining a healthy ring does not take.
const FIRST_REPORT_AFTER: Duration = Duration::from_secs(3);
const READS_IN_FLIGHT_MAX: usize = 256;
/// Time for the other members to learn that the old id is retired, before the gateway leaves.
const ANNOUNCE_TIME: Duration = Duration::from_millis(500);

/// A data directory that must not be used, and what can still be read from it.
#[derive(Clone, Debug)]
pub(super) struct Repair {
    /// The error with which the process exits if it has no node to ask.
    problem: Diagnostic,
    path: PathBuf,
    id: NodeId,
    /// The directory's ring, or `None` if no intact record names one.
    ring: Option<RingId>,
    members: Vec<SocketAddr>,
    /// Whether this is a copy, whose original may be running.
    is_copy: bool,
}

impl Repair {
    /// Reads what is left of a damaged directory. Fails if that does not even identify the node.
    pub(super) fn damaged(dir: &DataDir, damage: &storage::Error) -> Result<Repair, RunError> {
        let mut stored = None;
        dir.scan(|found| {
            let Found::Batch { batch, .. } = found else { return };
            for record in batch.records {
                if let WalRecord::Node(node) = record {
                    stored = Some(*node);
                }
            }
        })?;
        let id = dir.node_id().ok().flatten().or(stored.as_ref().map(|node| node.id));
        let problem = Diagnostic { fix: offline_fix(dir), ..diagnose(damage) };
        match id {
            Some(id) => Ok(Repair::new(dir, id, stored, problem)),
            None => Err(diagnose(damage).into()),
        }
    }

    /// For a directory that a peer has shown to be an old copy.
    pub(super) fn outdated(dir: &DataDir, id: NodeId, stored: Option<NodeRecord>) -> Repair {
        let cause = format!("{} lacks writes that node {id} has reported to its peers", dir.path().display());
        let problem =
            Diagnostic::new(DATA_OUTDATED, "the data directory is an old copy", cause, offline_fix(dir));
        Repair { is_copy: true, ..Repair::new(dir, id, stored, problem) }
    }

    fn new(dir: &DataDir, id: NodeId, stored: Option<NodeRecord>, problem: Diagnostic) -> Repair {
        let ring = stored.and_then(|node| node.ring);
        Repair {
            problem,
            path: dir.path().to_owned(),
            id,
            members: ring.iter().flat_map(|ring| &ring.members).map(|m| m.node.addr).collect(),
            ring: ring.map(|ring| ring.info.ring),
            is_copy: false,
        }
    }

    /// The configured join addresses, and those of the stored members.
    pub(super) fn join_hosts(&self, configured: &[Host]) -> Vec<Host> {
        let stored = self.members.iter().copied().map(Host::from).filter(|h| !configured.contains(h));
        configured.iter().cloned().chain(stored).collect()
    }

    /// Logs the problem, or returns it if there is no other node to ask.
    pub(super) fn announce(&self, has_peers: bool) -> Result<(), RunError> {
        if !has_peers {
            return Err(self.problem.clone().into());
        }
        let Diagnostic { code, message, cause, .. } = &self.problem;
        error!(code = code.code, node = %self.id, "{message}: {cause}");
        info!(
            "serving as a gateway until the ring confirms a quorum without this directory in every partition"
        );
        Ok(())
    }

    /// Completes when the directory may be set aside. Until then, `waiting_for` gives the reason.
    pub(super) async fn run(
        self,
        handle: NodeHandle,
        dead_after: Duration,
        waiting_for: watch::Sender<String>,
    ) {
        let mut next_report = Instant::now() + FIRST_REPORT_AFTER;
        let mut live_since = None;
        loop {
            let reason = match self.try_retire(&handle).await {
                Ok(RemoveOutcome::Removed(_) | RemoveOutcome::AlreadyGone) => {
                    info!(node = %self.id, "retired the node that owned the data directory");
                    return sleep(ANNOUNCE_TIME).await;
                }
                // `try_retire` has checked that this is the directory's ring, so the id is already gone.
                Ok(RemoveOutcome::Unknown) if self.ring.is_some() => return,
                Ok(RemoveOutcome::Unknown) => {
                    format!("the ring does not know node {}, so it may be another ring", self.id)
                }
                Ok(RemoveOutcome::IsLive(node)) => {
                    // Until the failure detector has had its time, the live node may be this process before
                    // its restart. If it stays alive for longer, it is the original of this copy, and keeps
                    // the id.
                    if self.is_copy && live_since.get_or_insert_with(Instant::now).elapsed() > 3 * dead_after
                    {
                        return info!(%node, "the node that this directory was copied from is running, and stays a member");
                    }
                    format!("node {node} is still in contact with the ring")
                }
                // A removal is not final while the members that this node cannot reach could still be
                // serving.
                Ok(RemoveOutcome::Pending(_)) => "the unreachable members may be a quorum".to_owned(),
                Ok(RemoveOutcome::NotReady) => "this node is not in a ring".to_owned(),
                Err(reason) => reason,
            };
            if Instant::now() >= next_report {
                next_report = Instant::now() + REPORT_INTERVAL;
                let fix = format!(
                    "start the other nodes; if their data is lost too, stop this node and {}",
                    self.problem.fix
                );
                warn!(dir = %self.path.display(), fix, "cannot replace the data directory yet: {reason}");
            }
            waiting_for.send_replace(format!("{}, and {reason}", self.problem.message));
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks the ring to remove the old id, if every partition has a quorum. Otherwise returns why not.
    async fn try_retire(&self, handle: &NodeHandle) -> Result<RemoveOutcome, String> {
        let Ok(Reply::Status(status)) = handle.request(Request::Status).await else {
            return Ok(RemoveOutcome::NotReady);
        };
        let Some(ring) = status.ring.filter(|_| status.phase == Phase::Member) else {
            return Err("no other node has admitted this one to a ring".to_owned());
        };
        if let Some(own) = self.ring.filter(|own| *own != ring) {
            return Err(format!(
                "the directory is of ring {own}, but the nodes that answer are in ring {ring}"
            ));
        }
        let keys = probe_keys(&status).ok_or("the ring's parameters are invalid")?;
        let reads = stream::iter(keys).map(|key| handle.request(Request::Get { key }));
        let mut replies = reads.buffer_unordered(READS_IN_FLIGHT_MAX);
        while let Some(reply) = replies.next().await {
            if !matches!(reply, Ok(Reply::Value { .. })) {
                return Err("some partitions have no quorum without it".to_owned());
            }
        }
        match handle.request(Request::Remove { node: self.id }).await {
            Ok(Reply::Removed(outcome)) => Ok(outcome),
            _ => Ok(RemoveOutcome::NotReady),
        }
    }
}

fn offline_fix(dir: &DataDir) -> String {
    let path = shell_path(dir.path());
    format!(
        "see what is left with 'kvnode data check {path}', and keep that with 'kvnode data recover {path}'"
    )
}

/// One key in each partition.
fn probe_keys(status: &NodeStatus) -> Option<Vec<Key>> {
    let partitions = Partitions::new(status.space, u32::try_from(status.partitions).ok()?)?;
    let mut keys = BTreeMap::new();
    for name in (0u64..).map(|n| format!("kvnode/self-probe/{n}")) {
        keys.entry(partitions.locate(name.as_bytes()).0).or_insert_with(|| Key::new(name.as_bytes()));
        if keys.len() == status.partitions {
            break;
        }
    }
    Some(keys.into_values().collect())
}
