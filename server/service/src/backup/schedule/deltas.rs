//! Takes the deltas of a continuous backup. One node, the *holder*, has the turn, and keeps it until it stops
//! or fails. In each interval it checks whether the ring has changed, and if so appends a delta to the chain.
//! To *open* the chain is to connect to the destination and check the chain's end there.
//!
//! This turn is separate from that of the full backups, so deltas go on while a base is written, at this node
//! or at another.
//!
//! The `ChainRecord` in the ring's own collection has the chain's last link, and is also the holder's claim
//! on the turn (`claim`). A stopping node can write a *request* for an immediate delta (`stop`). In the
//! background, `proof` checks that the chain can still be restored.
//!
//! Invariants:
//! 1. A delta is recorded in the ring before another follows it. One that was not recorded stays in the
//!    destination as a dead end.
//! 2. While nothing changes, no cut is taken and no file is written.

use super::chain_record::ChainRecord;
use super::claim::{self, Claim, Vacancy};
use super::open_chain::{ChainTask, Discontinued, OpenChain};
use super::record::{ScheduleRecord, sentence};
use super::worker::{ChunkReader, Worker};
use super::{Schedule, stop};
use crate::backup::delta::Delta;
use crate::backup::role::is_saving;
use crate::backup::{CHAIN_ENDED, backup_error, diagnostic};
use core::time::Duration;
use destination::chain::ChainLinkId;
use destination::encryption::BackupKeys;
use destination::pace::Supervision;
use errors::Diagnostic;
use messages::api::backup::BackupError;
use proto::error::ApiError;
use ring::RingId;
use telemetry::moment::Moment;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

/// A holder whose requests hang must soon let another node try. A part of an upload takes 20 s on the slowest
/// link.
const STUCK_AFTER: Duration = Duration::from_mins(1);
/// After so many intervals, the holder looks for missing links and for a copy of the ring, and reads its
/// credentials again.
const INTERVALS_PER_OPENING: u32 = 90;
/// The same while the node's check of the destination fails. Deltas would otherwise go on into a directory
/// that has lost its mount.
const INTERVALS_PER_DOUBTFUL_OPENING: u32 = 3;

/// Why a delta was not saved.
enum Unsaved {
    /// The ring waits for a base, or has been closed.
    NoChain,
    /// This node is about to exit, and leaves the turn to the others.
    Stopping,
    /// The chain cannot be continued from this link, so the ring needs a new base.
    Broken(ChainLinkId, Discontinued),
    /// A later attempt may succeed.
    Failed(Diagnostic),
}

impl From<Diagnostic> for Unsaved {
    fn from(error: Diagnostic) -> Unsaved {
        Unsaved::Failed(error)
    }
}

impl From<ApiError> for Unsaved {
    fn from(error: ApiError) -> Unsaved {
        Unsaved::Failed(error.diagnostic().clone())
    }
}

impl Schedule<'_> {
    /// Runs for the life of the node. It claims the turn whenever that is free, and saves deltas while it has
    /// it.
    pub(super) async fn save_continuously(&self) {
        let (mut worker, view) = (Worker::new(STUCK_AFTER), &self.api.administration.backups);
        let (location, mut vacancy) = (&self.settings.location, Vacancy::default());
        loop {
            let (status, ring, records) = self.next_poll().await;
            let (node, record) = (status.node.addr.to_string(), ChainRecord::read(&records));
            // The turn is free if the ring takes backups and has a chain to continue, and its record has not
            // been written for so long that no holder is at work. `has_problem` means that this node's check
            // of the destination fails, which makes it let the others go first.
            let is_free = !view.stopping.is_cancelled()
                && is_saving(&status, &records)
                && record.link_to_continue(&ScheduleRecord::read(&records), location).is_some()
                && view.chain.record_age() >= record.wait(&node, self.settings, view.has_problem());
            if !vacancy.may_claim(is_free, view.has_problem(), Instant::now()) {
                continue;
            }
            let claim = record.claimed(node, location);
            view.is_holding.send_replace(true);
            if claim::take(self.api, &records, &claim).await {
                Holder { schedule: self, worker: &mut worker, ring, chain: None }.hold(claim).await;
            }
            view.proof.stop();
            view.is_holding.send_replace(false);
        }
    }
}

/// A node during its turn.
struct Holder<'a> {
    schedule: &'a Schedule<'a>,
    worker: &'a mut Worker,
    ring: RingId,
    /// `None` at first, and after an error of the destination.
    chain: Option<OpenChain>,
}

impl Holder<'_> {
    /// Saves and records one delta per interval, until this node gives up the turn or loses it.
    async fn hold(mut self, mut record: ChainRecord) {
        let Schedule { api, settings } = *self.schedule;
        let stopping = &api.administration.backups.stopping;
        if record.failures == 0 {
            info!(term = record.term, "this node saves the ring's changes");
        }
        loop {
            // A stopping node's request is read before the cut, so the delta has every write from before that
            // request.
            let (began, request, claim) = (Instant::now(), stop::last_request(api), record.clone());
            let result = tokio::select! {
                biased;
                () = stopping.cancelled() => Err(Unsaved::Stopping),
                result = self.save(&mut record) => result,
                // `renew` keeps the claim alive during a long save, and returns only if the turn is lost.
                () = claim::renew(api, &claim) => return info!("another node has taken over the deltas"),
            };
            let saved_at = result.map_err(|unsaved| conclude(&mut record, unsaved)).ok();
            if saved_at.is_some() {
                record.answered = request;
            }
            let writes = || {
                let mut written = record.clone();
                written.lag_ms = saved_at.map_or(record.lag_ms, |at| at.until(Moment::now()));
                vec![written.to_write()]
            };
            // Invariant 1: the turn ends unless the result is known to be recorded. It also ends if
            // `conclude` has given it up.
            if !claim::record(api, &record, writes).await || !record.is_held {
                return;
            }
            let next = match saved_at {
                Some(at) => {
                    record.lag_ms = at.until(Moment::now());
                    began + settings.delta_interval()
                }
                None => Instant::now() + record.retry_pause(settings),
            };
            tokio::select! {
                () = sleep_until(next) => {}
                () = stop::request_after(api, request) => {}
                () = stopping.cancelled() => {}
            }
        }
    }

    /// Brings the chain up to date, and notes that in `record`. Returns the moment up to which all writes are
    /// saved.
    #[expect(clippy::result_large_err, reason = "it returns once for each delta")]
    async fn save(&mut self, record: &mut ChainRecord) -> Result<Moment, Unsaved> {
        let Schedule { api, settings } = *self.schedule;
        let records = api.ring_collection.sync().await?;
        if !is_saving(&api.node_status().await?, &records) {
            return Err(Unsaved::NoChain);
        }
        let schedule = ScheduleRecord::read(&records);
        let link = record.link_to_continue(&schedule, &settings.location).ok_or(Unsaved::NoChain)?;
        let proof = &api.administration.backups.proof;
        if let Some(why) = proof.damage(link) {
            return Err(Unsaved::Broken(link, Discontinued::Damaged(why)));
        }
        let keys = BackupKeys::parse(api.info.backup_keys())?;
        let task = || ChainTask {
            api: api.clone(),
            runtime: Handle::current(),
            location: settings.location.clone(),
            ring: self.ring,
            claim: record.clone(),
            sequence: schedule.sequence,
        };
        let (opening, appending) = (task(), task());
        let is_doubtful = api.administration.backups.has_problem();
        let open_for = settings.delta_interval()
            * if is_doubtful { INTERVALS_PER_DOUBTFUL_OPENING } else { INTERVALS_PER_OPENING };
        // The open chain is reused if it ends at the recorded link, and is not due to be checked again.
        let chain = match self.chain.take() {
            Some(chain) if chain.tip.id == link && chain.opened_at.elapsed() < open_for => chain,
            before => {
                // A salvage may have set the ring's record of the chain back. Later deltas in the destination
                // may then be this ring's own, so the chain ends here without reporting them as a fork.
                if schedule.is_from_before_salvage(api.recovery_id().await?) {
                    let why = diagnostic(backup_error(&BackupError::PositionInvalid));
                    return Err(Unsaved::Broken(link, Discontinued::Ended(why)));
                }
                let open = move |supervision: &Supervision| opening.open(link, supervision);
                let opened = self.worker.run(&settings.location, open).await?;
                let mut chain = opened.map_err(|why| Unsaved::Broken(link, why))?;
                // The same link is still known to equal the ring at that position.
                if let Some(before) = before.filter(|before| before.tip.id == link) {
                    chain.unchanged_at = before.unchanged_at;
                }
                chain
            }
        };
        let began = Moment::now();
        let chain = match self.extend(chain, appending).await {
            Ok(chain) => self.chain.insert(chain),
            // The ring can no longer tell what has changed since this link.
            Err(Unsaved::Failed(why)) if why.details.contains_key(CHAIN_ENDED) => {
                return Err(Unsaved::Broken(link, Discontinued::Ended(why)));
            }
            Err(unsaved) => return Err(unsaved),
        };
        let fork = chain.fork.as_ref().map(sentence).unwrap_or_default();
        record.succeed(chain.tip.id, chain.base_need(&keys), began.unix_ms(), fork);
        record.note_checks(proof.doubt(), settings);
        proof.follow(self.ring, record.term, &chain.tip);
        Ok(began)
    }

    /// Adds a delta if anything has changed, and returns the chain. After an error of the ring, the chain
    /// stays open in `self.chain` for the next attempt. After one of the destination, it has to be opened
    /// again.
    #[expect(clippy::result_large_err, reason = "it returns once for each delta")]
    async fn extend(&mut self, mut chain: OpenChain, task: ChainTask) -> Result<OpenChain, Unsaved> {
        let Schedule { api, settings } = *self.schedule;
        let (end, unchanged_at) = (chain.tip.end.clone(), chain.unchanged_at.clone());
        let take = async {
            match api.may_have_changed(&end, unchanged_at.clone()).await? {
                true => api.take_delta(&end).await,
                false => Ok(Delta::Empty(unchanged_at)),
            }
        };
        match take.await {
            Ok(Delta::Empty(position)) => {
                chain.unchanged_at = position;
                Ok(chain)
            }
            Ok(Delta::Changed { file, ring_entries }) => {
                let delta = ChunkReader::new(file, Handle::current());
                let append =
                    move |supervision: &Supervision| task.append(chain, delta, ring_entries, supervision);
                let chain = self.worker.run(&settings.location, append).await?;
                debug!(file = settings.location.file(&chain.tip.id.file()), "saved a delta");
                Ok(chain)
            }
            Err(error) => {
                self.chain = Some(chain);
                Err(error.into())
            }
        }
    }
}

/// Logs why no delta was saved, and notes it in `record`.
fn conclude(record: &mut ChainRecord, unsaved: Unsaved) {
    match unsaved {
        Unsaved::NoChain | Unsaved::Stopping => record.is_held = false,
        Unsaved::Broken(link, Discontinued::Damaged(why)) => {
            warn!(
                code = why.code.code,
                "the newest backups cannot be restored: {}: {}", why.message, why.cause
            );
            record.lose(link, &why, Moment::now().unix_ms());
        }
        Unsaved::Broken(link, Discontinued::Ended(why)) => {
            warn!(code = why.code.code, "a new full backup is needed: {}: {}", why.message, why.cause);
            record.break_at(link, sentence(&why));
        }
        Unsaved::Failed(error) => {
            // An outage would otherwise fill the log.
            if record.failures.saturating_add(1).is_power_of_two() {
                warn!(code = error.code.code, "the delta failed: {}", sentence(&error));
            }
            record.fail(sentence(&error));
        }
    }
}
