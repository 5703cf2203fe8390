//! Saves the last writes before a node stops.
//!
//! A node cannot tell whether the others are about to stop too, and a cut needs them. So each stopping node
//! writes a *request* to the ring, and stays until the holder of the turn for deltas has answered it. A ring
//! that takes only full backups (`is_continuous` is false) takes one of those instead.
//!
//! A memory-only node also writes a *mark*, which says that it stops. When all members have one, the ring's
//! data is about to end. These *last nodes* then close to clients, and keep trying to save until
//! `--stop-timeout`.
//!
//! Invariants:
//! 1. An answer means that every write that was acknowledged before the request is saved.
//! 2. While a member stays, a destination delays a stop only for a few seconds.
//! 3. Of the nodes that stop together, the last to write its mark sees all marks.

use super::chain_record::ChainRecord;
use super::claim::Claim;
use super::record::ScheduleRecord;
use crate::Api;
use crate::backup::role;
use crate::ring_collection::{RecordWrite, RingRecord, RingRecords};
use config::backup::BackupSettings;
use core::future::pending;
use core::time::Duration;
use destination::save::Occasion;
use jiff::Timestamp;
use messages::api::{Closure, MemberView, NodeStatus, Phase};
use messages::{Reply, Request};
use proto::error::ApiError;
use ring::members::Life;
use ring::{NodeId, NodeKind};
use store::Key;
use telemetry::moment::Moment;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

/// The key of the latest request. Only its revision matters, which orders the requests.
pub(super) const REQUEST_KEY: &[u8] = b"backup/stop";
/// A mark's key ends with the id of its node. Its value is empty, or `CLOSED` once the node acknowledges no
/// more writes.
const MARK_PREFIX: &str = "backup/stopping/";
const CLOSED: &[u8] = b"closed";
/// How long saving may delay a stop that loses no data. Docker allows ten seconds, of which a node with peers
/// needs most for its handover. A node without peers has the longer limit.
const SAVE_TIMEOUT: Duration = Duration::from_secs(4);
const LONE_SAVE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the last nodes wait for those that stopped just before them, and have yet to close.
const OTHERS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long they wait for a quorum that they lose meanwhile.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// After this long, the others take the turn over as they do from a node that has died.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a stop leaves of the ring's last writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastWrites {
    /// They are saved, a disk or another member has them, or the ring takes no backups.
    Settled,
    /// The backups may lack them, so they are lost unless a member stays.
    Unsaved,
    /// The same, because the ring was replaced, and saves them only when it is demoted.
    Replaced,
}

/// How an attempt to save them has ended.
#[derive(Debug)]
enum Attempt {
    /// All writes from before this moment are saved.
    Saved(Moment),
    /// The ring has never had any data.
    Needless,
    /// Other members stay, and can save them. `save_briefly` also ends with this when the node turns out to
    /// be among the last, which then continues with `save_finally`.
    LeftToOthers,
    Failed(String),
}

fn mark_key(node: NodeId) -> Key {
    Key::new(format!("{MARK_PREFIX}{node}").as_bytes())
}

/// Whether the ring's data would end with this node and others like it.
fn is_volatile(status: &NodeStatus) -> bool {
    !status.node.id.is_durable() && status.durability.partitions_volatile > 0
}

fn request_in(records: &RingRecords) -> Option<u64> {
    records.get(REQUEST_KEY).map(|record| record.revision)
}

/// The revision of the latest request that this node has seen.
pub(super) fn last_request(api: &Api) -> Option<u64> {
    request_in(&*api.ring_collection.copy()?)
}

/// Completes when this node sees a later request.
pub(super) async fn request_after(api: &Api, seen: Option<u64>) {
    until(api, |records| request_in(records) > seen).await;
}

async fn until(api: &Api, is_done: impl Fn(&RingRecords) -> bool) {
    // It cannot fail: `api` holds the sender.
    _ = api.ring_collection.copies().wait_for(|copy| copy.as_deref().is_some_and(&is_done)).await;
}

/// Whether a full backup has begun and succeeded since `before` was read. A success without a `lag` does not
/// count, because it has only read an existing base again.
fn has_new_backup(before: &ScheduleRecord, now: &ScheduleRecord) -> bool {
    let is_new =
        now.success != before.success && now.success.as_ref().is_some_and(|last| last.lag().is_some());
    is_new && now.sequence > before.sequence && !now.is_running && now.failures == 0
}

impl Api {
    /// Has the ring save its writes, logs how far that got, and leaves the turn for deltas to the other nodes
    /// for good.
    pub async fn save_before_stop(&self) -> LastWrites {
        let Some(settings) = &self.info.settings.backup else { return LastWrites::Settled };
        let (view, mut last_writes) = (&self.administration.backups, LastWrites::Settled);
        // An overloaded node answers late. If it is memory-only, it may still be the last that can save.
        let is_memory_only = self.info.settings.data_dir.is_none();
        let limit = if is_memory_only { self.info.settings.core.stop_timeout } else { RELEASE_TIMEOUT };
        let status = timeout(limit, self.node_status()).await;
        if is_memory_only && status.is_err() {
            last_writes = LastWrites::Unsaved;
        } else if let Ok(Ok(status)) = status
            && status.phase == Phase::Member
            && !matches!(status.availability.closure, Some(Closure::Yielded { .. }))
        {
            let records = self.ring_collection.copy().unwrap_or_default();
            if role::is_saving(&status, &records) {
                last_writes = self.save_and_log(settings, &status).await;
            } else if is_volatile(&status) && role::is_replaced(&status, &records) {
                last_writes = LastWrites::Replaced;
            }
        }
        // Asks the task that takes the deltas to give up its turn, and waits briefly for that.
        view.stopping.cancel();
        _ = timeout(RELEASE_TIMEOUT, view.is_holding.subscribe().wait_for(|is_holding| !is_holding)).await;
        last_writes
    }

    /// Makes a brief attempt to save, and if this node is among the last, goes on until `--stop-timeout`.
    async fn save_and_log(&self, settings: &BackupSettings, status: &NodeStatus) -> LastWrites {
        let (is_continuous, stop_timeout) = (settings.is_continuous, self.info.settings.core.stop_timeout);
        let deadline = Instant::now() + stop_timeout;
        // If the ring is closed already, as by a demotion, that step has also decided what it saves.
        let may_be_last = is_volatile(status) && status.availability.closure.is_none();
        let limit = if status.members_alive <= 1 { LONE_SAVE_TIMEOUT } else { SAVE_TIMEOUT };
        let first =
            timeout(limit.min(stop_timeout / 2), self.save_briefly(status, is_continuous, may_be_last));
        let mut attempt = first.await.unwrap_or_else(|_| too_slow());
        let is_last =
            may_be_last && !matches!(attempt, Attempt::Needless) && self.is_last(status.node.id).await;
        if is_last {
            info!("no member stays: saving the last writes, until --stop-timeout at most");
            attempt = tokio::select! {
                biased;
                ended = self.end_of_trying(status) => ended,
                saved = timeout_at(deadline, self.save_finally(status.node.id, is_continuous)) => saved.unwrap_or_else(|_| too_slow()),
            };
        }
        match attempt {
            Attempt::Saved(at) => {
                info!(saved_until = time_text(at), "the backups have every write from before the stop");
            }
            Attempt::Needless => {}
            Attempt::LeftToOthers => {
                info!(saved_until = self.saved_until(), "the backups are left to the other nodes")
            }
            Attempt::Failed(cause) => {
                let fix = "before you stop all nodes, run 'kvnode backup --now'";
                warn!(saved_until = self.saved_until(), fix, "the backups may lack the last writes: {cause}");
                let has_data =
                    status.keys > 0 || self.ring_collection.copy().is_some_and(|records| records.has_data());
                if is_volatile(status) && has_data {
                    return LastWrites::Unsaved;
                }
            }
        }
        LastWrites::Settled
    }

    /// The attempt that every stopping node makes. It ends early if the node turns out to be among the last.
    async fn save_briefly(&self, status: &NodeStatus, is_continuous: bool, may_be_last: bool) -> Attempt {
        // A partition that only changes its leader must not keep a last node from writing its mark. So such a
        // node counts only the partitions with too many members down.
        let lacking =
            if may_be_last { status.partitions_without_voters() } else { status.partitions_without_quorum };
        if lacking > 0 {
            return no_quorum();
        }
        let own = status.node.id;
        let attempt = async {
            let records = self.ring_collection.sync().await?;
            if !self.has_held_data(&records).await? && !self.has_contents().await {
                return Ok(Attempt::Needless);
            }
            if may_be_last {
                self.write_mark(own, b"").await?;
            }
            // Otherwise a rolling restart would begin a full backup at every node.
            if !is_continuous && status.members_alive > 1 {
                return Ok(Attempt::LeftToOthers);
            }
            let turns_out_last = async {
                while !self.is_last(own).await {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = turns_out_last, if may_be_last => Ok(Attempt::LeftToOthers),
                saved = self.save_writes(is_continuous) => saved.map(Attempt::Saved),
            }
        };
        attempt.await.unwrap_or_else(|error: ApiError| Attempt::Failed(error.diagnostic().message.clone()))
    }

    /// Closes this node, and returns when all writes that the ring has acknowledged are saved.
    async fn save_finally(&self, own: NodeId, is_continuous: bool) -> Attempt {
        let attempt = async || {
            // A ring's first backup begins only while it is open.
            if ScheduleRecord::read(&*self.ring_collection.sync().await?).success.is_none() {
                self.save_writes(is_continuous).await?;
            }
            self.close_for_stop(own).await?;
            let others = async {
                while self.is_any_other(own, |_, mark| mark != Some(CLOSED)).await {
                    sleep(CHECK_INTERVAL).await;
                }
            };
            // The platform may kill this node before that wait ends, so a delta is saved in the meantime.
            let meanwhile = async {
                _ = self.save_writes(true).await;
                pending::<()>().await;
            };
            tokio::select! {
                biased;
                _ = timeout(OTHERS_TIMEOUT, others) => {}
                () = meanwhile, if is_continuous => {}
            }
            self.save_writes(is_continuous).await
        };
        loop {
            if let Ok(at) = attempt().await {
                return Attempt::Saved(at);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Refuses clients, and tells the others once this node acknowledges no more writes.
    async fn close_for_stop(&self, own: NodeId) -> Result<(), ApiError> {
        self.call_core(Request::SetClosure(Some(Closure::Stopping))).await?;
        while self.node_status().await?.availability.is_closing {
            sleep(CHECK_INTERVAL).await;
        }
        self.write_mark(own, CLOSED).await
    }

    /// Runs beside the handover. If all others stop after this node has written its mark, it closes too, so
    /// that their last backup has the writes that it has acknowledged.
    pub async fn close_when_last(&self) {
        let Ok(own) = self.node_status().await.map(|status| status.node.id) else { return };
        let records = self.ring_collection.copy().unwrap_or_default();
        if records.get(mark_key(own).as_bytes()).is_none_or(|mark| mark.bytes() == CLOSED) {
            return;
        }
        while !self.is_last(own).await {
            sleep(CHECK_INTERVAL).await;
        }
        // Without the mark, the others go on after `OTHERS_TIMEOUT`.
        _ = self.close_for_stop(own).await;
    }

    /// Completes when further attempts are in vain, or a node has joined that takes the data over.
    async fn end_of_trying(&self, at_signal: &NodeStatus) -> Attempt {
        if at_signal.partitions_without_voters() > 0 {
            return no_quorum();
        }
        let mut had_quorum_at = Instant::now();
        loop {
            if self.node_status().await.is_ok_and(|status| status.partitions_without_voters() == 0) {
                had_quorum_at = Instant::now();
            }
            if had_quorum_at.elapsed() > QUORUM_TIMEOUT {
                return no_quorum();
            } else if !self.is_last(at_signal.node.id).await {
                return Attempt::LeftToOthers;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Writes this node's mark, deletes those of former members, and waits until this node's copy has both.
    async fn write_mark(&self, own: NodeId, mark: &[u8]) -> Result<(), ApiError> {
        let (records, views) = (self.ring_collection.sync().await?, self.member_views().await);
        let is_current = |key: &Key| {
            *key == mark_key(own)
                || views.iter().any(|view| !view.condition.is_gone() && mark_key(view.info.node.id) == *key)
        };
        let former = records.with_prefix(MARK_PREFIX.as_bytes()).filter(|(key, _)| !is_current(key));
        let mut writes: Vec<_> =
            former.map(|(key, _)| RecordWrite { key: key.clone(), bytes: None }).collect();
        writes.push(RecordWrite { key: mark_key(own), bytes: Some(mark.to_vec()) });
        self.ring_collection.write(&self.collections, writes).await?;
        self.ring_collection.sync().await.map(drop)
    }

    async fn member_views(&self) -> Vec<MemberView> {
        if let Ok(Reply::Members(views)) = self.call_core(Request::Members).await {
            views
        } else {
            Vec::new()
        }
    }

    /// Whether the condition holds for another live member that can hold replicas, and its mark.
    async fn is_any_other(&self, own: NodeId, condition: impl Fn(Life, Option<&[u8]>) -> bool) -> bool {
        let (views, records) = (self.member_views().await, self.ring_collection.copy().unwrap_or_default());
        views.iter().any(|view| {
            let id = view.info.node.id;
            let mark = records.get(mark_key(id).as_bytes()).map(RingRecord::bytes);
            id != own
                && id.kind() != NodeKind::Gateway
                && view.condition.is_live()
                && condition(view.condition.life, mark)
        })
    }

    /// Whether no other member is known to stay.
    async fn is_last(&self, own: NodeId) -> bool {
        !self.is_any_other(own, |life, mark| life != Life::Leaving && mark.is_none()).await
    }

    /// The time up to which the destination has all writes.
    fn saved_until(&self) -> String {
        let Some(unsaved) = self.administration.backups.unsaved() else { return "never".to_owned() };
        time_text(Moment::now().before(u64::try_from(unsaved.as_millis()).unwrap_or(u64::MAX)))
    }

    /// Returns when all earlier writes are saved, with the moment at which it was called.
    async fn save_writes(&self, is_continuous: bool) -> Result<Moment, ApiError> {
        let (began, records) = (Moment::now(), self.ring_collection.sync().await?);
        let before = ScheduleRecord::read(&records);
        if !is_continuous {
            let answer = self.administration.backups.requests.add(Occasion::Request)?;
            // Nodes that stop together share a backup.
            tokio::select! {
                answer = answer => {
                    answer.map_err(|_| super::claim::superseded())??;
                }
                () = until(self, |records| has_new_backup(&before, &ScheduleRecord::read(records))) => {}
            }
            return Ok(began);
        }
        let write = RecordWrite { key: Key::new(REQUEST_KEY), bytes: Some(Vec::new()) };
        let own = self.ring_collection.write(&self.collections, vec![write]).await?;
        until(self, |records| {
            // This node also waits for later requests. They are of nodes that stop at the same time, and the
            // cut for them needs this node.
            ChainRecord::read(records).answered >= request_in(records).max(Some(own))
                || has_new_backup(&before, &ScheduleRecord::read(records))
        })
        .await;
        Ok(began)
    }
}

fn too_slow() -> Attempt {
    Attempt::Failed("saving them takes too long".to_owned())
}

fn no_quorum() -> Attempt {
    Attempt::Failed("the ring has no quorum".to_owned())
}

fn time_text(moment: Moment) -> String {
    let time = i64::try_from(moment.unix_ms()).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or_default().to_string()
}
