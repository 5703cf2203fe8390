//! Stops a node, in order to exit or to start over.
//!
//! On a signal, a memory-only node leaves its ring and hands over its replicas. A durable node hands over
//! only its leadership, and stays a member. The core alone decides when the node may exit
//! (`dht::membership::stopping`).

mod report;

use super::{NodeProcess, RunOutcome, wal_failure};
use crate::notify;
use crate::run_error::RunError;
use core::future::pending;
use core::time::Duration;
use errors::Exit;
use messages::api::NodeStatus;
use messages::{Reply, Request};
use report::Loss;
use ring::members::MemberState;
use runtime::handle::{HandleError, NodeHandle};
use runtime::signals::{StopSignal, StopSignals};
use service::backup::schedule::stop::LastWrites;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, info, warn};

/// Timeout for the status request that precedes leaving.
const STATUS_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a node that has left still answers messages in flight, beyond the round trip that peers need to
/// learn of it.
const LINGER: Duration = Duration::from_millis(250);
/// The limit on the round trip that is added to `LINGER`. A longer one is that of a member that was paused.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// How long the last write of the members file may take.
const MEMBERS_FILE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the last messages to peers may take.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the handover before a restart may take.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(9);
/// The process ends within this time after the first signal, unless a partition needs the node for longer.
const PROMPT_EXIT: Duration = Duration::from_millis(9600);
/// Otherwise it ends within this time after the handover. A durable node's core gets as much time beyond
/// `--stop-timeout` to reply.
const LATE_EXIT: Duration = Duration::from_secs(2);
/// Client calls in flight get at least this long, even after those times.
const DRAIN_MIN: Duration = Duration::from_millis(100);
/// How long client calls in flight may take when the node starts over.
const DRAIN_BEFORE_RESTART: Duration = Duration::from_millis(500);
/// How often a durable node that waits for its last client calls checks whether its ring still has a quorum.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The core's reply to a stop, unless it came too late.
type StopOutcome = Result<Result<Reply, HandleError>, Elapsed>;

/// How a node starts over.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    /// A member of the ring to join. It replaces the join addresses, which may belong to an abandoned ring.
    pub(super) join_at: Option<SocketAddr>,
    pub(super) directory: Disposal,
}

/// What becomes of the data directory before a node starts over.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disposal {
    Keep,
    /// Its contents are moved to a subfolder.
    SetAside,
}

impl NodeProcess {
    /// Stops the node, and returns the settings with which it starts over.
    pub(super) async fn start_over(mut self, restart: Restart) -> Result<RunOutcome, RunError> {
        // A node that is or was in a ring first sends its last messages. Any other has at most a request to
        // join, which would only add a dead member to the ring.
        let has_news = restart.join_at.is_some() || *self.joined.borrow();
        if has_news && !self.peers.flushed(FLUSH_TIMEOUT).await && restart.join_at.is_some() {
            let messages = self.peers.waiting();
            warn!(messages, "not all members were notified; they may keep the old ring");
        }
        self.shutdown.cancel();
        let drained = async { while self.clients.join_next().await.is_some() {} };
        if timeout(DRAIN_BEFORE_RESTART, drained).await.is_err() {
            info!("aborted client calls in flight");
        }
        // The restarted node needs the ports and the directory's lock.
        self.running.stop().await;
        if let Some(threads) = &mut self.wal_threads
            && let Some(error) = threads.ended().await
        {
            return Err(error.into());
        }
        match (&self.dir, restart.directory) {
            (None, _) | (_, Disposal::Keep) => {}
            (Some(dir), Disposal::SetAside) => {
                if let Some(to) = dir.set_aside()? {
                    let fix = "delete that folder once it is no longer needed";
                    warn!(to = %to.display(), fix, "set the data directory's contents aside: continuing as a new node");
                }
            }
        }
        self.setup.is_changing_ring = restart.join_at.is_some();
        let settings = &mut self.setup.settings;
        if let Some(at) = restart.join_at {
            settings.join = vec![at.into()];
        }
        // `--create` holds only for the first start, or the node could create a second ring. For the same
        // reason, it now creates none while a node at a join address may be in one.
        (settings.create, settings.core.waits_for_seeds) = (false, true);
        Ok(RunOutcome::Restart(Box::new(self.setup)))
    }

    /// Starts over, so that `--listen auto` selects `address`. Only a durable node keeps its id.
    pub(super) async fn move_to(&mut self, address: IpAddr) {
        info!(%address, "another network now leads to the join address: starting over there");
        if *self.joined.borrow() && !self.node.id.is_durable() {
            self.leave_before_restart().await;
        }
        self.restart = Some(Restart { join_at: None, directory: Disposal::Keep });
    }

    /// Takes the process's nodes out of the ring, before it starts over with another id.
    pub(super) async fn leave_before_restart(&self) {
        let leaving = async {
            self.drain.before_exit().await;
            tokio::join!(self.handle.request(Request::Leave), self.virtual_nodes.leave_all())
        };
        // They are gateways or have only just joined, so a timeout loses nothing.
        let _ = timeout(LEAVE_TIMEOUT, leaving).await;
    }

    async fn status(&self) -> Option<Box<NodeStatus>> {
        let reply = timeout(STATUS_TIMEOUT, self.handle.request(Request::Status)).await;
        if let Ok(Ok(Reply::Status(status))) = reply { Some(status) } else { None }
    }

    /// The longest round trip to a live member.
    async fn round_trip(&self) -> Duration {
        let Ok(Ok(Reply::Members(members))) =
            timeout(STATUS_TIMEOUT, self.handle.request(Request::Members)).await
        else {
            return Duration::ZERO;
        };
        members
            .iter()
            .filter(|m| m.info.state == MemberState::Alive)
            .filter_map(|m| m.round_trip)
            .max()
            .unwrap_or_default()
            .min(ROUND_TRIP_MAX)
    }

    /// Hands over and returns the exit code. A second signal exits immediately.
    pub(super) async fn stop(mut self, signal: StopSignal, mut signals: StopSignals) -> Result<u8, RunError> {
        notify::send_state(notify::STOPPING);
        let began = Instant::now();
        let (handle, clients, api) = (self.handle.clone(), self.drain.clone(), self.api.clone());
        let virtual_nodes = Arc::clone(&self.virtual_nodes);
        let (was_joined, is_durable) = (*self.joined.borrow(), self.node.id.is_durable());
        let (status, round_trip) = tokio::join!(self.status(), self.round_trip());
        // Whether this is a memory-only node with no other member to hand over to.
        let is_last = self.dir.is_none()
            && status.as_ref().is_some_and(|s| s.members_alive <= 1 && s.members_lost == 0);
        let what = match (is_durable, is_last) {
            (true, _) => "shutting down: handing over leadership",
            (false, true) => "shutting down",
            (false, false) => "leaving the ring: handing over replicas",
        };
        info!(?signal, "{what}; a second signal exits immediately");
        // Whether the ring's backups have its last writes. It is set when the attempt to save them has ended.
        let last_writes = OnceLock::new();
        let is_handing_over = || last_writes.get().is_some_and(|last| *last != LastWrites::Unsaved);
        let hand_over = async {
            // The last writes are saved first, because draining the clients ends every backup.
            _ = last_writes.set(api.save_before_stop().await);
            let stopped = async {
                clients.before_exit().await;
                handle.request(Request::Stop).await
            };
            tokio::pin!(stopped);
            tokio::select! {
                left = &mut stopped => left,
                // If all other members stop too, this closes the node to clients, so that the ring's last
                // backup has every acknowledged write.
                () = api.close_when_last() => stopped.await,
            }
        };
        let stop_timeout = self.setup.settings.core.stop_timeout;
        // A memory-only node may hold last copies, which only a second signal or a kill takes from it.
        let limit = if is_durable { stop_timeout.saturating_add(LATE_EXIT) } else { Duration::MAX };
        let leaving = async {
            // The virtual nodes leave at the same time, but only the main node's outcome is reported.
            let first = timeout(limit, hand_over);
            let others = timeout(limit, virtual_nodes.leave_all());
            tokio::join!(first, others).0
        };
        // These two timers end nothing. Each logs once that the handover takes long.
        let (overdue, mut is_overdue) = (sleep(PROMPT_EXIT), false);
        let (expiry, mut has_expired) = (sleep(stop_timeout), false);
        tokio::pin!(leaving, overdue, expiry);
        let left = loop {
            tokio::select! {
                left = &mut leaving => break left,
                second = signals.next() => {
                    let left = self.interrupt(leaving).await;
                    self.log_end(left, was_joined, is_last);
                    return Ok(second.exit_code());
                }
                () = &mut overdue, if !is_overdue => {
                    is_overdue = true;
                    if is_handing_over() {
                        info!("still handing over: a partition needs this node for its quorum or its last copy");
                    }
                }
                () = &mut expiry, if !has_expired && !is_durable => {
                    has_expired = true;
                    if is_handing_over() {
                        report::log_overstay();
                    }
                }
                error = wal_failure(&mut self.wal_threads) => return Err(error),
                Some(event) = self.events.recv() => {
                    if let Err(e) = self.on_event(event) {
                        warn!("{e}");
                    }
                }
            }
        };
        let mut exit = Exit::Done;
        if was_joined && !is_durable {
            exit = report::memory_only_exit(&left, Loss::of(status.as_deref(), last_writes.get().copied()));
            self.finish_members_file(&left).await;
        }
        self.log_end(left, was_joined, is_last);
        // The node lingers to reject the requests that peers sent before they learned of the leave, so their
        // outcome is not unknown. That and the last client calls have to be over at `end`.
        let end = if is_overdue { Instant::now() + LATE_EXIT } else { began + PROMPT_EXIT };
        let spare = end.saturating_duration_since(Instant::now() + LINGER + FLUSH_TIMEOUT);
        tokio::select! {
            () = sleep(LINGER + round_trip.min(spare)) => {}
            second = signals.next() => return Ok(second.exit_code()),
        }
        // A member that stays has nothing that its peers must still learn.
        if was_joined && !is_durable && !self.peers.flushed(FLUSH_TIMEOUT).await {
            warn!(messages = self.peers.waiting(), "messages to peers were not sent");
        }
        self.shutdown.cancel();
        let drain = end.saturating_duration_since(Instant::now()).max(DRAIN_MIN);
        let drained = async { while self.clients.join_next().await.is_some() {} };
        tokio::select! {
            _ = timeout(drain, drained) => {}
            () = quorum_lost(&handle, is_durable) => {}
            second = signals.next() => return Ok(second.exit_code()),
        }
        Ok(exit.number())
    }

    /// Writes the members file for the last time, with whether the node has left every partition with a
    /// quorum.
    async fn finish_members_file(&self, left: &StopOutcome) {
        if let (Some(file), Ok(Ok(Reply::Stopped(left)))) = (&self.setup.members_file, left) {
            // The file stays as it is if the disk hangs, which only makes the next start more careful.
            _ = timeout(MEMBERS_FILE_TIMEOUT, file.finish(&self.handle, left.without_quorum == 0)).await;
        }
    }

    /// Makes the process's nodes give up at once, so that their partitions need not wait for them.
    async fn interrupt(&self, leaving: impl Future) -> StopOutcome {
        let end = Instant::now() + FLUSH_TIMEOUT;
        let mut requests = JoinSet::new();
        for handle in self.virtual_nodes.handles() {
            requests.spawn(async move { stop_at_once(&handle).await });
        }
        let left = timeout_at(end, stop_at_once(&self.handle)).await;
        // A durable node stays a member, so it has no announcement to send.
        if !self.node.id.is_durable() {
            let announced = async {
                while requests.join_next().await.is_some() {}
                self.peers.flushed(FLUSH_TIMEOUT).await
            };
            let _ = timeout_at(end, async { tokio::join!(leaving, announced) }).await;
        }
        left
    }

    fn log_end(&self, left: StopOutcome, was_joined: bool, is_last: bool) {
        match (left, &self.dir) {
            _ if !was_joined => info!("stopped before joining a ring"),
            (Ok(Ok(Reply::Stopped(left))), Some(dir)) => report::log_durable_end(left, dir.path()),
            (Ok(Ok(Reply::Stopped(left))), None) => report::log_memory_only_end(left, is_last),
            (Ok(Ok(reply)), _) => warn!(?reply, "left the ring with an unexpected reply"),
            (Ok(Err(e)), _) => error!("left without handing over: {e}"),
            (Err(_), Some(dir)) => {
                warn!(dir = %dir.path().display(), "handover timed out; the node's data is in its directory");
            }
            (Err(_), None) => error!(fix = "see 'kvnode status' at another node", "handover timed out"),
        }
    }
}

/// Requests a stop twice, which ends it at once. The first signal's request may not have been made yet.
async fn stop_at_once(handle: &NodeHandle) -> Result<Reply, HandleError> {
    tokio::join!(handle.request(Request::Stop), handle.request(Request::Stop)).0
}

/// Completes on a durable node when no partition has a quorum, as when the whole ring stops. Calls in flight
/// cannot finish then.
async fn quorum_lost(handle: &NodeHandle, is_durable: bool) {
    if !is_durable {
        return pending().await;
    }
    loop {
        sleep(QUORUM_CHECK_INTERVAL).await;
        let status = handle.request(Request::Status).await;
        if matches!(status, Ok(Reply::Status(s)) if s.partitions_without_quorum == s.partitions) {
            return;
        }
    }
}
