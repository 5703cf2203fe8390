//! Decides whether the node is ready, from its phase, its replicas, and its *probe*: a periodic linearizable
//! read of one key. A node is *filled* once it has received its replicas. It *drains* when it moves its
//! clients to other nodes before it leaves, and is unready from then on.
//!
//! Invariants:
//! 1. Ready implies that the last probe succeeded and is at most a few probe intervals old.
//! 2. A member is unready only if it serves nothing, or if another node serves partitions that it cannot. A
//!    fault that all nodes share does not matter, and neither do its own disk and memory, because it can
//!    serve through other members.
//! 3. The exception is a node that has just started, so that a rolling restart can wait on readiness: it must
//!    first have received its replicas, or caught up in them. [`NodeStatus::is_excused_from_filling`] lifts
//!    that rule if a lasting fault keeps the replicas away.
//! 4. A node probes every fifth interval while the ring is healthy, otherwise every interval, and ten times a
//!    second while it is not ready. It also probes immediately after a ring event.

use crate::availability::{ROOM_FIX, missing_members, named};
use crate::info::ServerInfo;
use crate::{closure, probe_key};
use errors::count_text;
use futures_util::future::select_ok;
use messages::api::{AvailabilityStatus, NodeStatus, Phase};
use messages::{Failure, Reply, Request};
use runtime::event_loop::PROBE_KEY;
use runtime::handle::NodeHandle;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use store::Key;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The time between probes of a node that is not ready.
const NOT_READY_INTERVAL: Duration = Duration::from_millis(100);
/// Probe intervals between two probes while no member is suspected and the ring has no lasting fault.
const HEALTHY_INTERVALS: u32 = 5;
/// Probe intervals after which a probe has failed.
const PROBE_INTERVALS: u32 = 3;
/// How long the event loop may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// One condition of being ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The name shown by `/readyz`.
    pub name: &'static str,
    /// Whether it holds.
    pub is_ok: bool,
    /// Why, or why not.
    pub reason: String,
}

impl Check {
    /// Whether the node serves the partitions that have a quorum, even if it is not ready for another reason.
    pub(crate) fn is_serving(checks: &[Check]) -> bool {
        ["quorum", "serving"].iter().all(|name| checks.iter().any(|check| check.name == *name && check.is_ok))
    }
}

fn serving_check(status: &NodeStatus) -> Check {
    let with_quorum = status.partitions.saturating_sub(status.partitions_without_quorum);
    let reason = match status.availability.partitions_unserved {
        _ if matches!(status.phase, Phase::Idle | Phase::Joining | Phase::Probation) => {
            "the node is in no ring yet".to_owned()
        }
        _ if status.phase == Phase::LevelWait => "the node serves nothing while it is held".to_owned(),
        _ if let Some(why) = status.availability.closure => {
            format!("the node is closed to clients, because {}", closure::cause(why))
        }
        _ if with_quorum == 0 => "no partition has a quorum".to_owned(),
        0 => format!(
            "{with_quorum} of {} partitions have a quorum, and the node serves them",
            status.partitions
        ),
        unserved => format!(
            "the node cannot serve {} with a quorum: it finds no leader",
            count_text(unserved, "partition")
        ),
    };
    Check { name: "serving", is_ok: status.is_serving(), reason }
}

/// What a node that is not filled waits for.
fn awaited_text(status: &NodeStatus) -> String {
    let waiting =
        format!("waiting for replicas of {} of {} partitions", status.partitions_awaited, status.partitions);
    let obstacle = match status.availability.awaited_without_room {
        0 if status.partitions_without_quorum > 0 => {
            "some partitions have no quorum: 'kvnode status' says what to do".to_owned()
        }
        0 if status.availability.replicas_refused.is_empty() => return waiting,
        0 => format!("members have no room for some replicas: {ROOM_FIX}"),
        refused => format!(
            "the node has no room for {}, so restarting another node could lose data: {ROOM_FIX}",
            count_text(refused, "under-replicated partition")
        ),
    };
    format!("{waiting}; {obstacle}")
}

/// The result of the last probe.
#[derive(Clone, Debug)]
struct Probe {
    at: Instant,
    is_ok: bool,
    reason: String,
}

/// What health checks report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Keys can be read and written.
    pub is_ready: bool,
    /// The event loop responds.
    pub is_live: bool,
}

/// Cloneable view of the node's readiness.
#[derive(Clone, Debug)]
pub struct Readiness {
    handle: NodeHandle,
    info: Arc<ServerInfo>,
    last: Arc<watch::Sender<Option<Probe>>>,
    health: watch::Sender<Health>,
    /// Whether the node has had all its replicas at some point since it joined.
    has_replicas: Arc<AtomicBool>,
}

impl Readiness {
    /// Creates the state without probing; `Readiness::run` probes.
    pub fn new(handle: NodeHandle, info: Arc<ServerInfo>) -> Readiness {
        Readiness {
            handle,
            info,
            last: Arc::default(),
            health: watch::Sender::default(),
            has_replicas: Arc::default(),
        }
    }

    /// Subscribes to changes of the node's health.
    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.subscribe()
    }

    /// The node's status; `None` if the event loop does not respond.
    pub async fn status(&self) -> Option<NodeStatus> {
        match tokio::time::timeout(STATUS_TIMEOUT, self.handle.request(Request::Status)).await {
            Ok(Ok(Reply::Status(s))) => Some(*s),
            _ => None,
        }
    }

    /// Every condition with its reason; ready if all hold.
    pub async fn checks(&self) -> Vec<Check> {
        let status = self.status().await;
        let mut checks = self.checks_of(status.as_ref());
        let Some(status) = status else { return checks };
        let missing = missing_members(&self.handle, &status).await;
        if let Some(serving) = checks.iter_mut().find(|check| check.name == "serving")
            && let Some(names) = named(&missing, |member| member.addr.to_string())
        {
            serving.reason.push_str(&format!("; missing: {names}; 'kvnode status' says what to do"));
        }
        checks
    }

    fn checks_of(&self, status: Option<&NodeStatus>) -> Vec<Check> {
        let Some(s) = status else {
            let reason = format!("the event loop did not respond within {STATUS_TIMEOUT:?}");
            return vec![Check { name: "loop", is_ok: false, reason }];
        };
        // The drain begins before the core's phase changes.
        let phase =
            if s.phase == Phase::Member && self.info.drain.has_started() { Phase::Leaving } else { s.phase };
        let joined = match (phase, s.ring) {
            (Phase::Member, Some(ring)) => format!("member of ring {ring}"),
            _ => self.info.phase_sentence(phase),
        };
        let members = format!("{} alive, {} lost", s.members_alive, s.members_lost);
        if s.phase != Phase::Member {
            self.has_replicas.store(false, Ordering::Relaxed);
        } else if s.is_filled() {
            self.has_replicas.store(true, Ordering::Relaxed);
        }
        let has_replicas = self.has_replicas.load(Ordering::Relaxed);
        let filled = match has_replicas {
            true => "the node has received its replicas".to_owned(),
            false if s.partitions_awaited == 0 => {
                "the node waits for no replicas while it is not a member".to_owned()
            }
            false => awaited_text(s),
        };
        let (probe_ok, probe) = match &*self.last.borrow() {
            None => (false, "no quorum read has been attempted yet".to_owned()),
            Some(p) if !p.is_ok => (false, format!("the last read failed: {}", p.reason)),
            Some(p) if p.at.elapsed() > (HEALTHY_INTERVALS + PROBE_INTERVALS) * self.info.probe_interval => {
                (false, format!("the last successful read was {:?} ago", p.at.elapsed()))
            }
            Some(_) if s.availability.closure.is_some() => (true, "a closed node reads nothing".to_owned()),
            Some(_) if s.availability.awaits_restore && self.info.settings.standby.is_some() => {
                (true, "the ring is a standby".to_owned())
            }
            Some(_) if s.availability.awaits_restore => (true, "the ring awaits a restore".to_owned()),
            Some(p) => (true, format!("a read succeeded {} ms ago", p.at.elapsed().as_millis())),
        };
        let mut checks = vec![
            Check { name: "joined", is_ok: phase == Phase::Member, reason: joined },
            // This line only informs: by invariant 2, lost members matter only through `quorum` and
            // `serving`.
            Check { name: "members", is_ok: true, reason: members },
            Check { name: "filled", is_ok: has_replicas || s.is_excused_from_filling(), reason: filled },
            Check { name: "quorum", is_ok: probe_ok, reason: probe },
            serving_check(s),
        ];
        checks.extend(self.storage_check(s));
        checks.extend(self.users_check(s));
        // `lockout` is set if the node is alone because of its release or its security settings.
        checks.extend(self.info.lockout(s).map(|reason| Check { name: "peers", is_ok: false, reason }));
        checks
    }

    /// A node that requires a login must have loaded the ring's users. It is excused while a partition has no
    /// quorum or the ring awaits a restore, because other nodes may then be unable to load them too.
    fn users_check(&self, status: &NodeStatus) -> Option<Check> {
        let is_loaded = self.info.access.has_ring_users();
        let reason = format!("the node has {}loaded the ring's users", if is_loaded { "" } else { "not " });
        let is_ok = is_loaded || status.partitions_without_quorum > 0 || status.availability.awaits_restore;
        self.info.access.has_users().then_some(Check { name: "users", is_ok, reason })
    }

    /// The condition that only a process with a data directory has.
    fn storage_check(&self, status: &NodeStatus) -> Option<Check> {
        // The data directory is damaged or outdated, and `repair` says why the node has not replaced it yet.
        if let Some(repair) = &self.info.repair {
            return Some(Check { name: "loaded", is_ok: false, reason: repair.borrow().clone() });
        }
        self.info.disk.as_ref()?;
        let (behind, replicas) = (status.durability.partitions_recovering, status.replicas);
        let reason = match behind {
            0 => "every replica has caught up since the start".to_owned(),
            _ => format!("{behind} of {} replicas have not caught up since the start", replicas.max(behind)),
        };
        Some(Check { name: "recovered", is_ok: status.is_recovered(), reason })
    }

    /// Whether the data directory has damage that the node has found and not yet repaired. That makes no node
    /// unready.
    pub fn is_disk_damaged(&self) -> bool {
        self.info.disk.as_ref().is_some_and(|disk| disk.scrub().is_damaged)
    }

    /// Waits until a probe has succeeded.
    pub async fn first_read(self) {
        let mut last = self.last.subscribe();
        // It cannot fail: `self` holds the sender.
        let _ = last.wait_for(|probe| probe.as_ref().is_some_and(|p| p.is_ok)).await;
    }

    async fn read(&self, key: Key) -> Result<(), String> {
        match self.handle.request(Request::Get { key }).await {
            // A ring that awaits a restore or a promotion counts as ready, because an orchestrator has to
            // start all its nodes, and route that call to them.
            Ok(
                Reply::Value { .. } | Reply::Failed(Failure::AwaitingRestore | Failure::AwaitingPromotion),
            ) => Ok(()),
            // The check `serving` reports this.
            Ok(Reply::Failed(Failure::Closed(_))) => Ok(()),
            Ok(Reply::Failed(f)) => Err(crate::error::failure(&f, "").diagnostic().cause.clone()),
            Ok(other) => Err(format!("{other:?}").chars().take(100).collect()),
            Err(closed) => Err(closed.to_string()),
        }
    }

    /// Whether a read succeeds in any of a few partitions that have a quorum.
    async fn can_read_elsewhere(&self, status: &NodeStatus) -> bool {
        let Ok(Reply::Ring(views)) = self.handle.request(Request::Ring).await else { return false };
        let keys = probe_key::with_quorum(status, &views);
        !keys.is_empty() && select_ok(keys.into_iter().map(|key| Box::pin(self.read(key)))).await.is_ok()
    }

    /// Reads the probe key. All nodes read the same one, so its partition could make them all unready at
    /// once. If that read fails or is slow, a read in another partition counts too.
    async fn read_any(&self, status: &NodeStatus) -> Result<(), String> {
        // How long the probe key is read alone. During an outage, the other reads begin at once.
        let patience =
            if status.partitions_without_quorum > 0 { Duration::ZERO } else { self.info.probe_interval / 2 };
        let mut usual = pin!(self.read(Key::new(PROBE_KEY)));
        let early = tokio::time::timeout(patience, &mut usual).await;
        let mut elsewhere = pin!(self.can_read_elsewhere(status));
        let result = match early {
            Ok(result) => result,
            Err(_) => tokio::select! {
                result = &mut usual => result,
                is_ok = &mut elsewhere => return if is_ok { Ok(()) } else { usual.await },
            },
        };
        if result.is_err() && elsewhere.await { Ok(()) } else { result }
    }

    async fn probe(&self, status: &NodeStatus) {
        let result =
            tokio::time::timeout(PROBE_INTERVALS * self.info.probe_interval, self.read_any(status)).await;
        let failure = result.unwrap_or_else(|_| Err("timed out".to_owned())).err();
        self.last.send_replace(Some(Probe {
            at: Instant::now(),
            is_ok: failure.is_none(),
            reason: failure.unwrap_or_default(),
        }));
    }

    /// Probes and updates the health until `shutdown`, then reports the node as not serving.
    pub async fn run(self, shutdown: CancellationToken) {
        let mut events = self.info.feed.watch();
        loop {
            let status = self.status().await;
            if let Some(status) = status.as_ref().filter(|s| s.phase == Phase::Member) {
                self.probe(status).await;
            }
            let drain = &self.info.drain;
            if drain.has_started() && status.as_ref().is_some_and(|s| s.phase == Phase::Member) {
                // If the core has given up leaving, this ends the drain.
                drain.end_if_staying(&self.handle).await;
            }
            let is_draining = drain.has_started();
            if is_draining && status.as_ref().is_some_and(|s| s.phase == Phase::Left) {
                // Streams would get no more events here, so their clients must resume elsewhere.
                self.info.shutdown.cancel();
            }
            let is_ready = self.checks_of(status.as_ref()).iter().all(|c| c.is_ok);
            let now = Health { is_ready, is_live: status.is_some() };
            self.health.send_if_modified(|health| core::mem::replace(health, now) != now);
            let is_healthy = |s: &NodeStatus| {
                s.members_suspected == 0
                    && s.partitions_without_quorum == 0
                    && s.availability == AvailabilityStatus::default()
            };
            let pause = match is_ready {
                false => NOT_READY_INTERVAL,
                true if status.as_ref().is_some_and(is_healthy) => {
                    HEALTHY_INTERVALS * self.info.probe_interval
                }
                true => self.info.probe_interval,
            };
            events.mark_unchanged();
            tokio::select! {
                () = shutdown.cancelled() => break,
                () = drain.started(), if !is_draining => {}
                Ok(()) = events.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
        self.health.send_replace(Health::default());
    }
}
