//! A standby: a closed ring that follows the backups of another one, until it is promoted. A demotion makes
//! it one again.
//!
//! A *point* here is the source's state at one chain link. One node, the *follower*, has the turn to load new
//! points. It stages each link in the partitions, commits it with one record of the ring's own collection
//! (`StandbyRecord`), and has the partitions apply it.
//!
//! Invariants:
//! 1. Only that record decides which point the standby holds. The turn merely keeps two nodes from doing the
//!    same work.
//! 2. A stage begins only when the point before it is applied in every partition.
//! 3. Nothing is written to the source's destination.
//!
//! Source: `docs/design/standby.md`.

mod catch_up;
mod demotion;
mod errand;
mod fingerprints;
mod follower;
mod own_backups;
mod plan;
mod promotion;
mod record;
pub(crate) mod report;
mod source;
mod stage;
mod succession;

use super::ring_records::last_backup_deletion;
use super::role::{DemotionStep, Promotion, StandbyRecord};
use super::schedule::claim::{self, Claim, RENEW_INTERVAL};
use super::schedule::tenure;
use super::schedule::worker::Worker;
use super::{diagnostic, mismatch};
use crate::Api;
use crate::ring_collection::RingRecords;
use config::backup::StandbySettings;
use core::time::Duration;
use destination::line::Tenure;
use destination::pace::Supervision;
use errors::{Code, Diagnostic};
use follower::Follower;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::api::standby::{StandbyReply, StandbyRequest};
use messages::api::{Closure, NodeStatus, Phase};
use proto::error::ApiError;
use record::{Progress, Turn};
use report::sentence;
use ring::RingId;
use source::{Choice, Source};
use store::standby::StandbyStep;
use telemetry::moment::Moment;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Another node takes the turn when the turn's record has not changed for this long.
const TAKEOVER_AFTER: Duration = Duration::from_secs(8);
/// Another node finishes a promotion when the `StandbyRecord` has not changed for this long.
const PROMOTION_TAKEOVER_AFTER: Duration = Duration::from_secs(2);
/// A node that has failed leaves the turn to the others for this long.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);
const STEP_ATTEMPTS_MAX: u32 = 4;
/// A node that has just joined a standby takes it for open at first, so it warns only after so many polls.
const OPEN_POLLS_BEFORE_WARNING: u64 = 8;
/// The transient errors of a ring that is electing leaders, or is overloaded.
const PASSING: [&Code; 4] =
    [errors::NO_QUORUM, errors::OUTCOME_UNKNOWN, errors::NODE_BUSY, errors::NODE_NOT_READY];

fn now_ms() -> u64 {
    Moment::now().unix_ms()
}

impl RingRecords {
    /// Refuses a change of users, indexes or history rules in a standby, whose promotion must give exactly a
    /// saved point.
    pub(crate) fn check_not_following(&self) -> Result<(), ApiError> {
        let record = StandbyRecord::stored(self);
        if record.as_ref().is_some_and(|record| record.demotion.is_some()) {
            return Err(crate::closure::refusal(Closure::Demoted).into());
        }
        match record.map(|record| record.promotion) {
            Some(Promotion::NotAsked | Promotion::Stopping) => Err(Diagnostic::new(
                errors::RING_IS_STANDBY,
                "the ring is a standby; nothing was changed",
                "it takes its users, indexes and history rules from its source",
                "make the change at the source, or after 'kvnode promote'",
            )
            .into()),
            Some(Promotion::Opening | Promotion::Done) | None => Ok(()),
        }
    }
}

/// Since when this node has seen the same revision of a record.
struct Unchanged {
    revision: Option<u64>,
    since: Instant,
}

impl Unchanged {
    fn new() -> Unchanged {
        Unchanged { revision: None, since: Instant::now() }
    }

    fn age(&mut self, records: &RingRecords, key: &[u8]) -> Duration {
        let revision = records.get(key).map(|record| record.revision);
        if revision != self.revision {
            *self = Unchanged { revision, since: Instant::now() };
        }
        self.since.elapsed()
    }
}

/// Takes this node's part in a standby, a promotion or a demotion, until the node stops.
///
/// A member whose `--standby-of` is new to it passes `new_setting`, and is notified when that value has
/// proved to fit its ring.
pub async fn run(api: Api, new_setting: Option<oneshot::Sender<()>>) {
    let settings = &api.info.settings;
    if settings.standby.is_none() && settings.backup.is_none() {
        return;
    }
    let follow = async {
        let Some(settings) = &settings.standby else { return };
        let node =
            StandbyNode { api: &api, settings, worker: Worker::default(), verifier: Worker::default() };
        tokio::join!(node.take_part(), succession::watch(&api, settings, new_setting));
    };
    let both = async { tokio::join!(follow, demotion::finish_abandoned(&api)) };
    api.info.shutdown.run_until_cancelled(both).await;
}

struct StandbyNode<'a> {
    api: &'a Api,
    settings: &'a StandbySettings,
    /// The thread that reads from the source.
    worker: Worker,
    /// A second thread, for `verify_skipped`.
    verifier: Worker,
}

impl StandbyNode<'_> {
    /// Polls the ring's role, and does this node's share of what that calls for. It never returns.
    async fn take_part(mut self) {
        let (mut turn_seen, mut record_seen) = (Unchanged::new(), Unchanged::new());
        let (mut open_polls, mut was_promoted) = (0_u64, false);
        loop {
            sleep(POLL_INTERVAL).await;
            let Some((records, _)) = self.api.ring_collection.last_known() else { continue };
            let record = StandbyRecord::stored(&records);
            let is_promoted = record.as_ref().is_some_and(|record| record.promotion == Promotion::Done);
            if !core::mem::replace(&mut was_promoted, is_promoted) && is_promoted {
                self.api.administration.standby.update(|progress| *progress = Progress::default());
                if record.as_ref().is_some_and(|record| record.demotion.is_none()) {
                    info!(
                        "the ring was promoted, so --standby-of now only shows whether another ring replaces it"
                    );
                }
            }
            let step = record.as_ref().and_then(|record| Some(record.demotion.as_ref()?.step));
            // A promoted ring has nothing to follow until it has been demoted.
            if is_promoted && step != Some(DemotionStep::Done) {
                continue;
            }
            let Ok(status) = self.api.node_status().await else { continue };
            let (Phase::Member, Some(ring)) = (status.phase, status.ring) else { continue };
            let result = match record.as_ref().map(|record| record.promotion) {
                // After the check above, this is a ring whose demotion is done.
                Some(Promotion::Done) => self.follow_successor(ring, &records).await,
                Some(Promotion::Stopping | Promotion::Opening) => {
                    if record_seen.age(&records, StandbyRecord::KEY) < PROMOTION_TAKEOVER_AFTER {
                        continue;
                    }
                    // The promotion has stalled. With `None`, this only takes its remaining steps.
                    self.api.complete_promotion(None).await.map(drop)
                }
                // Without a record, the ring is an ordinary open one, or is new and still closed.
                None if !status.availability.awaits_restore => {
                    if self.api.has_joined_by_mistake(&status, &records) {
                        open_polls += 1;
                        if open_polls == OPEN_POLLS_BEFORE_WARNING {
                            warn!("{}", report::NOT_A_STANDBY);
                        }
                    }
                    continue;
                }
                None if !status.availability.is_restore_begun => self.close_partitions().await,
                // An operator is restoring the ring: unlike a standby's loading, that has recorded a tenure.
                None if tenure::of(ring, &records) != Tenure::first(ring) => continue,
                None | Some(Promotion::NotAsked) => self.try_turn(&status, &records, &mut turn_seen).await,
            };
            if let Err(error) = result {
                self.api.administration.standby.set_problem(Some(&error));
                sleep(PAUSE_AFTER_FAILURE).await;
            }
        }
    }

    /// The ring that this site is to follow, once that has a backup which this node can read. `own` is the
    /// tenure of a demoted ring.
    async fn find_source(&mut self, own: Option<Tenure>) -> Result<RingId, Diagnostic> {
        let (api, settings) = (self.api.clone(), self.settings.clone());
        let look = move |_: &Supervision| {
            let source = Source::open(&api, &settings)?;
            let newest = match source.list(&Choice::of(&settings, own.map(|own| own.ring))) {
                // No ring there is marked as related to the demoted one, and release 0.9 marks no promotion.
                Err(error) if error.code == errors::BACKUP_NOT_FOUND && own.is_some() => {
                    source.list(&Choice::of(&settings, None))?
                }
                Err(error) if own.is_none() => return Err(own_backups::mention(&api, error)),
                listed => listed?,
            };
            // Two copies of the source have saved there, and the newest backup may be of either.
            newest.fork.clone().map_or(Ok(()), Err)?;
            own_backups::check(&api, &settings, (&source, &newest), own)?;
            source.header(&newest.links[0].name).map(|_| newest.ring)
        };
        self.worker.run(&self.settings.location, look).await
    }

    /// Makes a new ring a standby. It then counts as one with data, so this waits until there is something to
    /// follow.
    async fn close_partitions(&mut self) -> Result<(), Diagnostic> {
        self.find_source(None).await?;
        // An operator may have begun a restore meanwhile.
        let availability = self.api.node_status().await.map_err(diagnostic)?.availability;
        if availability.awaits_restore && !availability.is_restore_begun {
            // An empty stage 0 marks the partitions as those of a standby. It has no versions to exceed.
            self.api.take_standby_step(0, StandbyStep::Reset { first_version: 0 }).await?;
        }
        self.api.administration.standby.set_problem(None);
        Ok(())
    }

    /// Makes a demoted ring a standby without a point. Its first stage then discards the ring's data.
    async fn follow_successor(&mut self, ring: RingId, read: &RingRecords) -> Result<(), Diagnostic> {
        let source = self.find_source(Some(tenure::of(ring, read))).await?;
        let stage = StandbyRecord::stored(read).unwrap_or_default().stage;
        let record = StandbyRecord { source: Some(source.0), stage, ..StandbyRecord::default() };
        let destination = self.settings.location.to_string();
        let turn = Turn { term: Turn::read(read).term.saturating_add(1), destination, ..Turn::default() };
        // This is false if the record has changed since it was read. The next poll then looks again.
        if record.replace(self.api, read, vec![turn.to_write(), last_backup_deletion()]).await? {
            info!(%source, "the demoted ring has become a standby");
        }
        self.api.administration.standby.set_problem(None);
        Ok(())
    }

    /// Takes the turn if it is free, was abandoned or was this node's. Then follows the source, until the
    /// follower ends or the turn cannot be renewed. `seen` measures how long the turn's record has been
    /// unchanged.
    async fn try_turn(
        &mut self,
        status: &NodeStatus,
        records: &RingRecords,
        seen: &mut Unchanged,
    ) -> Result<(), Diagnostic> {
        let (last, node) = (Turn::read(records), status.node.addr.to_string());
        let is_free = seen.age(records, Turn::KEY) >= TAKEOVER_AFTER || !last.is_held || last.node == node;
        let destination = self.settings.location.to_string();
        let turn = Turn { term: last.term.saturating_add(1), node, is_held: true, destination, ..last };
        if !is_free || !claim::take(self.api, records, &turn).await {
            return Ok(());
        }
        debug!(term = turn.term, "this node follows the source");
        let view = &self.api.administration.standby;
        view.update(|progress| progress.clone_from(&turn.progress));
        let (api, settings, runtime) = (self.api.clone(), self.settings.clone(), Handle::current());
        let follow =
            move |supervision: &Supervision| Follower::new(api, settings, runtime, supervision).run();
        let result = tokio::select! {
            result = self.worker.run(&self.settings.location, follow) => result,
            () = renew(self.api, &turn) => return Ok(()),
            () = verify_skipped(self.api, self.settings, &mut self.verifier) => return Ok(()),
        };
        if let Err(error) = &result {
            view.set_problem(Some(error));
        }
        let released = || vec![Turn { is_held: false, progress: view.progress(), ..turn.clone() }.to_write()];
        claim::record(self.api, &turn, released).await;
        result
    }
}

/// Keeps the turn, and with it tells all nodes how far the standby is. Returns when that is no longer
/// possible.
async fn renew(api: &Api, turn: &Turn) {
    let (view, mut written, mut due) = (&api.administration.standby, turn.progress.clone(), Instant::now());
    loop {
        sleep(POLL_INTERVAL).await;
        let progress: Progress = view.progress();
        if progress == written && Instant::now() < due {
            continue;
        }
        let renewed = Turn { progress, ..turn.clone() };
        if !claim::record(api, turn, || vec![renewed.to_write()]).await {
            return;
        }
        (written, due) = (renewed.progress, Instant::now() + RENEW_INTERVAL);
    }
}

/// Reads the links that the standby did not need, because a restore would need them. It never returns.
async fn verify_skipped(api: &Api, settings: &StandbySettings, worker: &mut Worker) {
    let view = &api.administration.standby;
    loop {
        sleep(POLL_INTERVAL).await;
        let names = view.take_skipped();
        if names.is_empty() {
            continue;
        }
        let (node, own) = (api.clone(), settings.clone());
        let verify = move |supervision: &Supervision| -> Result<(), Diagnostic> {
            Source::open(&node, &own)?.verify(&names, supervision)
        };
        match worker.run(&settings.location, verify).await {
            Err(error) if destination::chain::is_damage(&error) => {
                warn!(
                    code = error.code.code,
                    "the source's backups cannot be restored: {}",
                    sentence(&error)
                );
                view.update(|progress| progress.damage = sentence(&error));
            }
            Err(error) => debug!(cause = error.cause, "cannot verify the links that the standby has skipped"),
            Ok(()) => view.update(|progress| progress.damage.clear()),
        }
    }
}

impl Api {
    /// Repeats the request through a change of leaders. Every `StandbyRequest` is safe to repeat.
    async fn ask_standby(&self, request: StandbyRequest) -> Result<StandbyReply, Diagnostic> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match self.backup_step(BackupRequest::Standby(request.clone())).await {
                Ok(BackupReply::Standby(reply)) => return Ok(reply),
                Ok(other) => mismatch(other).diagnostic().clone(),
                Err(error) => error.diagnostic().clone(),
            };
            if attempts == STEP_ATTEMPTS_MAX || !PASSING.contains(&error.code) {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The recovery ID of the partition with the ring's own collection. It changes whenever a salvage may
    /// have set that collection back.
    pub(in crate::backup) async fn recovery_id(&self) -> Result<u64, Diagnostic> {
        let reply = self.ask_standby(StandbyRequest::RecoveryId).await?;
        if let StandbyReply::RecoveryId(id) = reply { Ok(id) } else { Err(unexpected_reply(reply)) }
    }

    /// Returns the number of partitions that have refused the step.
    async fn take_standby_step(&self, stage: u64, step: StandbyStep) -> Result<usize, Diagnostic> {
        let reply = self.ask_standby(StandbyRequest::Step { stage, step }).await?;
        Ok(if let StandbyReply::Refused(partitions) = reply { partitions.len() } else { 0 })
    }
}

fn unexpected_reply(reply: StandbyReply) -> Diagnostic {
    mismatch(BackupReply::Standby(reply)).diagnostic().clone()
}
