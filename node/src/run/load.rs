//! Creates a node's core: a new one, or the one that its data directory holds.
//!
//! The WAL is read in two passes. The first finds each replica's last checkpoint, and the second replays what
//! is needed. The result is the stored node, a new node if the directory is empty or its node has left, or a
//! gateway if the directory is damaged or an old copy (`repair`).
//!
//! Invariant: a directory that cannot be used is not modified.

use super::repair::Repair;
use super::{copies, load_reports, random};
use crate::listen::Sockets;
use crate::notify;
use crate::run_error::RunError;
use crate::setup::Setup;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use dht::{Config, DhtNode, Replay, RestoreError};
use errors::text::shell_path;
use errors::{DATA_DAMAGED, DATA_NEWER, Diagnostic, NODE_REMOVED};
use messages::compat::Level;
use ring::{NodeId, NodeKind, NodeRef};
use runtime::event_loop::Clock;
use runtime::wal::{self, WalPort, WalSizes, WalThreads};
use service::backup::schedule::former::FormerBackups;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use storage::{DataDir, Error, OsDisk, Progress, Replayed, Report};
use telemetry::disk::DiskStats;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

/// Clients wait in the listen backlog for a load that takes less than this. After it, they get the progress.
const QUIET_TIME: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How often a start that has found no space tries again.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// The share of the reported progress that goes to finding the last checkpoints.
const FIRST_PASS_PERCENT: u64 = 20;

/// A core that has not been started.
pub(super) struct Loaded {
    pub(super) core: DhtNode,
    pub(super) node: NodeRef,
    pub(super) clock: Clock,
    /// Whether the node is back as a member of its ring.
    pub(super) is_restored: bool,
    pub(super) wal: Option<(WalPort, WalThreads)>,
    pub(super) disk: Option<Arc<DiskStats>>,
    /// Set if the directory is damaged or outdated. The core is then that of a gateway.
    pub(super) repair: Option<Repair>,
    /// What `--backup-to` held at the start. Unless that is `Absent`, a ring that the core creates awaits a
    /// restore.
    pub(super) former_backups: FormerBackups,
}

/// What was read from a data directory.
struct Stored {
    began: Instant,
    /// The core's state, as far as the WAL has rebuilt it.
    replay: Replay,
    /// The node and its log; `None` if the directory is empty.
    log: Result<Option<(NodeId, Replayed)>, Error>,
}

impl Stored {
    fn empty(replay: Replay) -> Stored {
        Stored { began: Instant::now(), replay, log: Ok(None) }
    }
}

/// Locks a data directory, which is created if it is missing.
pub(super) fn lock(path: &Path) -> Result<DataDir, RunError> {
    Ok(DataDir::open(Arc::new(OsDisk::for_directory(path)), path)?)
}

/// Creates the core, and answers probes on the client port for as long as that takes.
pub(super) async fn load(dir: Option<DataDir>, setup: &Setup, sockets: &Sockets) -> Result<Loaded, RunError> {
    let former_backups = look_for_backups(dir.as_ref(), setup).await;
    let awaits_restore = setup.settings.core.awaits_restore || former_backups != FormerBackups::Absent;
    let (percent, progress) = watch::channel(0);
    let loaded_bytes = Arc::new(AtomicU64::new(0));
    let loader = Loader {
        config: Config { awaits_restore, ..setup.settings.core.clone() },
        former_backups,
        addr: sockets.addr,
        client_addr: sockets.client_addr,
        percent,
        loaded_bytes: Arc::clone(&loaded_bytes),
    };
    let Some(dir) = dir else { return loader.without_wal(NodeKind::Memory) };
    let path = dir.path().to_owned();
    let pages = async {
        sleep(QUIET_TIME).await;
        http_server::loading::serve(&sockets.clients, setup.peers.secure.clone(), progress.clone()).await
    };
    let log = async {
        loop {
            sleep(PROGRESS_INTERVAL).await;
            let percent = *progress.borrow();
            info!(dir = %path.display(), percent, "reading the data directory");
            notify::send_state(&notify::loading(percent));
        }
    };
    let reports = load_reports::send(dir.clone(), &loaded_bytes, setup, sockets.addr);
    let loaded = async {
        let read = spawn_blocking(move || (loader.read(&dir), loader, dir));
        let (stored, loader, dir) = read.await.map_err(RunError::internal)?;
        // A directory without data starts as a new node if it is a copy of a running node's, or if it has
        // only an empty ring of its own and is to join another. A copy with data fails here.
        let needs_new_id = match &stored.log {
            Ok(Some((id, _))) => copies::needs_new_id(*id, &stored.replay, setup, sockets).await?,
            Ok(None) | Err(_) => false,
        };
        let open = spawn_blocking(move || {
            if needs_new_id { loader.start_anew(&dir, Replay::default()) } else { loader.open(&dir, stored) }
        });
        open.await.map_err(RunError::internal)?
    };
    // The three other futures only report the progress, and never complete.
    tokio::select! {
        loaded = loaded => loaded,
        never = pages => never,
        never = reports => never,
        never = log => never,
    }
}

/// Looks for the backups of an earlier ring at `--backup-to`. It looks only if that can decide whether a new
/// ring is closed, so that a silent destination delays no member's restart.
async fn look_for_backups(dir: Option<&DataDir>, setup: &Setup) -> FormerBackups {
    let Some(backup) = &setup.settings.backup else { return FormerBackups::Absent };
    let is_member =
        dir.and_then(DataDir::recent_node_record).is_some_and(|node| node.ring.is_some() && !node.has_left);
    if is_member || setup.settings.core.awaits_restore {
        return FormerBackups::Absent;
    }
    FormerBackups::look(&backup.location).await
}

struct Loader {
    config: Config,
    former_backups: FormerBackups,
    addr: SocketAddr,
    client_addr: SocketAddr,
    percent: watch::Sender<u64>,
    /// The bytes that both passes together have read. Other members see from its growth that the load
    /// advances.
    loaded_bytes: Arc<AtomicU64>,
}

impl Loader {
    fn config_with(&self, clock: Clock) -> Config {
        // A new ring derives its first version from the wall clock. A test can make it start at 1 instead.
        let clock_origin_ms = (!crate::test_hooks::has_small_versions()).then(|| clock.origin_unix_ms());
        Config { clock_origin_ms, ..self.config.clone() }
    }

    fn without_wal(&self, kind: NodeKind) -> Result<Loaded, RunError> {
        let (node, clock) = (NodeRef { id: NodeId::new(kind, random()?), addr: self.addr }, Clock::start());
        let core =
            DhtNode::new(self.config_with(clock), node, Some(self.client_addr), random()?, clock.now());
        Ok(Loaded {
            core,
            node,
            clock,
            is_restored: false,
            wal: None,
            disk: None,
            repair: None,
            former_backups: self.former_backups,
        })
    }

    fn gateway(&self, repair: Repair) -> Result<Loaded, RunError> {
        Ok(Loaded { repair: Some(repair), ..self.without_wal(NodeKind::Gateway)? })
    }

    /// Replays the directory's WAL, without modifying it. A directory without a node id is empty.
    fn read(&self, dir: &DataDir) -> Stored {
        let (began, mut replay) = (Instant::now(), Replay::within(&self.config));
        let log =
            dir.node_id().and_then(|id| id.map(|id| Ok((id, self.replay(dir, &mut replay)?))).transpose());
        if log.is_ok() {
            replay.apply_deferred();
        }
        Stored { began, replay, log }
    }

    fn replay(&self, dir: &DataDir, replay: &mut Replay) -> Result<Replayed, Error> {
        let report = |from: u64, to: u64, Progress { read_bytes, total_bytes }| {
            self.percent.send_replace(from + (to - from) * read_bytes / total_bytes.max(1));
            // `from` and `to` are the pass's range of percentages. The second pass counts on from the first.
            let earlier_bytes = if from == 0 { 0 } else { total_bytes };
            self.loaded_bytes.store(earlier_bytes + read_bytes, Ordering::Relaxed);
        };
        let needed = dir.needed_streams(|progress| report(0, FIRST_PASS_PERCENT, progress))?;
        dir.replay(|batch, end_position, progress| {
            report(FIRST_PASS_PERCENT, 100, progress);
            replay.apply(needed.filter(batch), end_position)
        })
    }

    /// Empties the directory, and creates a node with a new id in it.
    fn start_anew(&self, dir: &DataDir, replay: Replay) -> Result<Loaded, RunError> {
        dir.reset()?;
        self.open(dir, Stored::empty(replay))
    }

    /// Creates the core from what was read, and starts the WAL for it.
    fn open(&self, dir: &DataDir, Stored { began, mut replay, log }: Stored) -> Result<Loaded, RunError> {
        let (id, replayed) = match log {
            Ok(Some((id, replayed))) => (id, Some(replayed)),
            Ok(None) => (NodeId::new(NodeKind::Durable, random()?), None),
            Err(damage @ Error::Damaged(_)) => {
                drop(replay);
                return self.gateway(Repair::damaged(dir, &damage)?);
            }
            Err(e) => return Err(e.into()),
        };
        let used_bytes = replayed.as_ref().map_or(0, |r| r.report().bytes);
        let sizes = WalSizes::for_capacity(dir.free_bytes()?.saturating_add(used_bytes));
        let wal_slack_bytes = sizes.slack_bytes(self.config.wal_slack_bytes);
        let (node, clock, summary) = (NodeRef { id, addr: self.addr }, Clock::start(), replay.summary());
        let config = Config { wal_slack_bytes, ..self.config_with(clock) };
        let path = dir.path().display();
        let mut core = match DhtNode::durable(
            config,
            node,
            Some(self.client_addr),
            random()?,
            clock.now(),
            replay,
        ) {
            Ok(core) => core,
            Err(RestoreError::HasLeft) => {
                info!(dir = %path, former = %id, "the node of this data directory has left its ring: starting as a new node");
                // The ring may still wait for the former node, so the new one announces its retirement.
                return self.start_anew(dir, Replay::succeeding(id));
            }
            Err(RestoreError::Outdated) => return self.gateway(Repair::outdated(dir, id, summary.node)),
            Err(RestoreError::Removed) => return Err(removed(id, Some(dir.path()))),
            Err(RestoreError::FeatureLevel(level)) => return Err(unsupported_level(level)),
            Err(e @ (RestoreError::WrongNode(_) | RestoreError::Inconsistent)) => {
                let quoted = shell_path(dir.path());
                let fix = format!("see what is left with 'kvnode data check {quoted}'; nothing was modified");
                let cause = format!("{path}: {e}");
                return Err(Diagnostic::new(DATA_DAMAGED, "the data directory is damaged", cause, fix).into());
            }
        };
        let wal = if let Some(mut replayed) = replayed {
            log_findings(replayed.report());
            repair_when_there_is_space(&mut replayed)?;
            let wal = replayed.into_wal(sizes.segment_bytes)?;
            let (replicas, keys) = (summary.replicas, summary.keys);
            let took_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
            info!(dir = %path, replicas, keys, bytes = used_bytes, took_ms, "loaded the data directory");
            wal
        } else {
            dir.create(id, sizes.segment_bytes)?
        };
        // The first batch may be issued before the writer has reported.
        core.set_wal_space(wal.space(wal.free_bytes()?));
        let disk = Arc::new(DiskStats::new(dir.path().to_owned(), began.elapsed()));
        let wal = wal::start(wal, sizes, Arc::clone(&disk)).map_err(RunError::internal)?;
        let is_restored = summary.node.is_some_and(|node| node.ring.is_some());
        Ok(Loaded {
            core,
            node,
            clock,
            is_restored,
            wal: Some(wal),
            disk: Some(disk),
            repair: None,
            former_backups: self.former_backups,
        })
    }
}

/// Repairs the end of the log. On a full copy-on-write file system, that has to wait.
fn repair_when_there_is_space(replayed: &mut Replayed) -> Result<(), Error> {
    let mut result = replayed.repair();
    if let Err(full @ Error::Full { .. }) = &result {
        let Diagnostic { code, message, cause, fix, .. } = wal::diagnose(full);
        error!(code = code.code, fix, "{message}: {cause}; this node starts once there is space");
    }
    while matches!(result, Err(Error::Full { .. })) {
        std::thread::sleep(SPACE_INTERVAL);
        result = replayed.repair();
    }
    result
}

/// Logs the faults that the replay has tolerated.
fn log_findings(report: &Report) {
    if let Some(at) = &report.torn_tail {
        info!(%at, "discarded an incomplete last write, which was never acknowledged");
    }
    if let Some(first) = report.damaged_chunks.first() {
        let (chunks, first) = (report.damaged_chunks.len(), &first.location);
        warn!(chunks, %first, fix = "check the disk", "skipped damaged snapshot chunks");
    }
}

/// The error of a node that an operator has removed.
pub(super) fn removed(id: NodeId, dir: Option<&Path>) -> RunError {
    let fix = match dir {
        Some(dir) => {
            let dir = shell_path(dir);
            format!(
                "to add this machine as a new node, move {dir} away and start it with --join; if the removal was a mistake, \
                 see 'kvnode data recover --help'"
            )
        }
        None => "start the node again to add it as a new member".to_owned(),
    };
    let cause = format!("node {id} was retired for good, by 'kvnode remove' or by a node that replaced it");
    Diagnostic::new(NODE_REMOVED, "this node was removed from its ring", cause, fix).into()
}

/// The error of a node whose ring has finished an upgrade to a later release.
pub(super) fn unsupported_level(level: Level) -> RunError {
    let cause =
        format!("the ring is at feature level {level}, and this release supports up to {}", Level::NEWEST);
    let fix = "run the release that the other nodes run; there is no rollback after an upgrade is finished";
    Diagnostic::new(DATA_NEWER, "the ring needs a newer release", cause, fix).into()
}
