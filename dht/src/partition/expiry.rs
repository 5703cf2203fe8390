//! A partition leader's timers for the TTLs of keys, for leases, and for the compaction of history. When one
//! fires, the leader proposes the expiry or the compaction as a log entry. `store::expiry` has the timers
//! themselves. This file starts them as entries are applied, and decides when to propose.
//!
//! Revisions have no timestamps, so the leader *samples* which revision each collection has as time passes. A
//! sample that is older than `history_retention` says how far to compact.
//!
//! Only the leader has timers. They use running time, and a new leader starts them anew. In this file, a
//! *checkpoint* is an entry that logs the remaining times, so that the next leader need not restart them in
//! full. One is logged periodically, and one before a handover. Expiries and checkpoints are proposed in
//! *rounds* of bounded size. A key or lease is *overdue* if its time had run out before this leader's term.
//!
//! For example, a lease runs out. `expire_due` begins a leadership check. A renewal that is already queued is
//! answered first, and restarts the timer. `on_expiry_confirmed` then proposes the expiry only if the lease
//! is still due.
//!
//! Nothing expires during a hold for a backup's cut (see `backup`). A client's snapshot has a cut too, and
//! compactions keep the revisions that it reads.
//!
//! Invariants:
//! 1. An expiry or a periodic checkpoint is proposed only after a leadership check that began when it was
//!    due. So a leader without a quorum proposes none, and a renewal that arrived before the check is handled
//!    first.
//! 2. One round of expiries is in the log at a time, because that check also waits for the entries before it.
//!
//! Source: `docs/design/collections.md`, "Leases and TTLs".

use super::held::own_limits;
use super::{AttemptCaller, Partition, ReadTarget};
use crate::config::Config;
use crate::context::Context;
use crate::context::timing::Timing;
use core::time::Duration;
use messages::compat::Capability;
use messages::message::Rejection;
use paxos::Index;
use ring::Time;
use ring::members::Vote;
use store::admin::AdminStep;
use store::expiry::starts::{TtlEvent, event_time_ms};
use store::expiry::{EarlierSamples, Expiring, ExpiryTimers, RESTORE_IDLE_MAX, lease_checkpoints};
use store::garbage::Garbage;
use store::ttl::LeaseCheckpoint;
use store::{Action, Command, Key, LeaseId, Records};

/// The size of one round of expiries, and of one checkpoint entry. All partitions may propose one at the same
/// time.
const ROUND_BYTES_MAX: usize = 64 << 10;
/// While a leadership check is pending, the timers are looked at this often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A handover needs no new checkpoint while the last one is younger than this.
const HANDOVER_AGE_MIN: Duration = Duration::from_millis(250);
/// A handover waits this long for a checkpoint that takes many rounds.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(2);

/// What a leader knows about expiry during one term. All times are running times.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// Whether this term's timers have been started. `timers` can still be `None`, if there is nothing to
    /// time.
    is_started: bool,
    timers: Option<Box<ExpiryTimers>>,
    /// Whether a leadership check for due expiries or checkpoints is under way.
    is_checking: bool,
    /// When the last leadership check ended, if it was slow.
    slow_check_at: Option<Time>,
    /// No leadership check begins before this.
    paused_until: Time,
    handover: Option<Handover>,
    /// A large checkpoint takes several rounds, and `settle_timers` proposes all but the first. This is the
    /// last entry of the latest such round. The next round waits until it is decided.
    checkpoint_index: Index,
    /// The last entry that expires an overdue key or lease. Until it is decided, some of those still exist.
    overdue_index: Index,
    /// The samples of revisions from this node's earlier terms, kept while it does not lead. Otherwise no
    /// sample would get old enough if terms are shorter than `history_retention`.
    earlier_samples: EarlierSamples,
}

/// The checkpoints for a planned end of the term. A handover can take a while or fail, so its checkpoint is
/// repeated whenever it has become too old.
#[derive(Clone, Copy, Debug)]
struct Handover {
    /// When the first and the latest checkpoint were proposed.
    first_checkpoint_at: Time,
    last_checkpoint_at: Time,
    /// The last entry of the checkpoint that was proposed at `last_checkpoint_at`.
    index: Index,
}

impl Handover {
    /// The age at which its latest checkpoint is repeated. It grows with the handover's duration, so that one
    /// which keeps failing logs less and less often: after 8 s, every 2 s.
    fn checkpoint_age_max(&self, config: &Config) -> Duration {
        HANDOVER_AGE_MIN
            .max(self.last_checkpoint_at.since(self.first_checkpoint_at) / 4)
            .min(config.ttl_checkpoint_interval)
    }

    /// Whether this handover was apparently given up, because no checkpoint has followed for far longer than
    /// `checkpoint_age_max`. The next checkpoint then begins a new handover.
    fn has_lapsed(&self, now: Time) -> bool {
        now.since(self.last_checkpoint_at)
            > self.last_checkpoint_at.since(self.first_checkpoint_at) + 4 * HANDOVER_AGE_MIN
    }
}

impl Expiry {
    /// Drops the state of a term. `garbage` frees the timers in the background.
    pub(super) fn reset(&mut self, garbage: &mut Garbage) {
        let Expiry { timers, earlier_samples, .. } = core::mem::take(self);
        self.earlier_samples = timers.map_or(earlier_samples, |timers| timers.discard(garbage));
    }

    fn timers(&mut self, config: &Config) -> &mut ExpiryTimers {
        self.timers.get_or_insert_with(|| Box::new(ExpiryTimers::new(config.ttl_checkpoint_interval)))
    }

    fn remaining(&self, ctx: &Context, records: &Records, expiring: &Expiring) -> Option<Duration> {
        self.timers.as_ref()?.remaining(ctx.running_time, records, expiring)
    }

    /// Records the end of the leadership check that began at `began`. Returns for how long expiries should
    /// pause, if at all.
    ///
    /// A slow check suggests that the quorum was briefly out of reach, so renewals may have been lost. In the
    /// pause, the clients' nodes can repeat them.
    fn end_check(&mut self, ctx: &Context, began: Time) -> Option<Duration> {
        self.is_checking = false;
        let is_slow = ctx.running_time.since(began) > ctx.timeout(Timing::ExpiryCheck);
        let pause = ctx.timeout(Timing::Renewal);
        // Slow checks in direct succession mean a slow network. A pause for each would prevent all expiries.
        let follows_slow_check =
            self.slow_check_at.is_some_and(|at| began.since(at) <= pause + ctx.config.ping_interval);
        self.slow_check_at = is_slow.then_some(ctx.running_time);
        if is_slow && !follows_slow_check { Some(pause) } else { None }
    }
}

fn round_bytes_max(config: &Config) -> usize {
    ROUND_BYTES_MAX.min(config.batch_bytes_max)
}

/// The compactions of the revisions that are older than `history_retention`, apart from those that a snapshot
/// or a rule needs.
fn due_compactions(ctx: &Context, timers: &mut ExpiryTimers, records: &Records) -> Vec<Command> {
    let (now, retention) = (ctx.running_time, ctx.config.history_retention);
    let mut compactions = timers.compactions(now, records, retention);
    compactions.retain_mut(|command| {
        // `first` is the first revision that the compaction keeps.
        if let Command::Compact { collection: name, first } = command
            && let Some(needed) = records.oldest_needed_revision(name).filter(|needed| *needed < *first)
        {
            // The compaction stops there. The sample that made it due is used up, so a new one is taken,
            // which brings another compaction one retention period later.
            let collection = records.collections().get(name);
            timers.sample_revision(now, name, collection.revision(), retention);
            *first = needed.max(collection.compacted());
            return *first > collection.compacted() || collection.needs_purge();
        }
        true
    });
    compactions
}

impl Partition {
    /// Begins a term of this node as the leader.
    pub(crate) fn start_expiry(&mut self, ctx: &mut Context) {
        self.expiry.reset(&mut ctx.garbage);
        self.start_timers(ctx);
    }

    /// Starts the timers once a new leader has applied what its predecessors logged, checkpoints and renewals
    /// included.
    pub(super) fn start_timers(&mut self, ctx: &Context) {
        if self.expiry.is_started || !self.log.is_serving() || self.records.is_restoring() {
            return;
        }
        let applied = self.records.version_at(self.log.chosen());
        if !ctx.ring_has(Capability::ExpiringLeases) {
            // A leader of release 0.9 may have renewed a TTL lease without logging it.
            self.records.note_ttl_event(
                TtlEvent::Renewal,
                self.log.chosen(),
                event_time_ms(ctx.running_time),
            );
        }
        let interval = ctx.config.ttl_checkpoint_interval;
        let mut timers = ExpiryTimers::start(ctx.running_time, &self.records, applied, interval);
        timers.continue_samples(core::mem::take(&mut self.expiry.earlier_samples));
        self.expiry.is_started = true;
        self.expiry.timers = if timers.is_empty() { None } else { Some(Box::new(timers)) };
    }

    /// Whether a key or lease may have expired before this term, and still exist.
    pub(super) fn may_have_overdue(&self) -> bool {
        if !self.expiry.is_started {
            return !self.records.is_restoring();
        }
        self.expiry.overdue_index > self.log.chosen()
            || self.expiry.timers.as_ref().is_some_and(|timers| timers.may_have_overdue())
    }

    /// The remaining TTL of a plain key, if it has one. Only the leader counts it down; other replicas report
    /// what was last logged.
    pub(crate) fn ttl(&self, ctx: &Context, key: &Key) -> Option<Duration> {
        let (version, _) = self.records.expiring().get(key)?;
        if self.expiry.is_started && self.log.is_serving() {
            // A key has no timer once its expiry is proposed, and then no time left.
            let expiring = Expiring::Key(key.clone(), *version);
            Some(self.expiry.remaining(ctx, &self.records, &expiring).unwrap_or(Duration::ZERO))
        } else {
            self.records.logged_ttl_ms(key).map(Duration::from_millis)
        }
    }

    /// The remaining TTL to store in a backup, for a key that had `version` and a TTL of `ttl_ms` at the
    /// backup's cut. It is what is left now, when the key is read. The result may be too high, but is never
    /// too low.
    pub(crate) fn pinned_ttl_ms(&self, ctx: &Context, key: &Key, version: Index, ttl_ms: u64) -> u64 {
        // The version that started the TTL. It is older than `version` if that write has kept the key's TTL.
        let started = self.records.pinned_ttl_start(key, version);
        let is_running = self.records.expiring().get(key).is_some_and(|(current, _)| *current == started);
        if is_running && let Some(left) = self.ttl(ctx, key) {
            return u64::try_from(left.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        }
        // That TTL has no timer: it has ended since the cut, or the transaction that writes the key still has
        // it locked. Its age is then estimated from the version that started it. The timers and the records
        // each give a lower bound for that age, and the larger one is closer.
        let age_ms =
            self.expiry.timers.as_ref().map_or(0, |timers| timers.key_age_ms(ctx.running_time, started));
        ttl_ms.saturating_sub(age_ms.max(self.records.key_age_ms(ctx.running_time, started)))
    }

    /// The remaining time of a TTL lease by its timer, if it has one.
    pub(crate) fn lease_timer_ms(&self, ctx: &Context, name: &Key, id: LeaseId) -> Option<u64> {
        let has_timer = self.expiry.is_started
            && self.log.is_serving()
            && self.records.collections().get(name).lease(id).is_some();
        let left = || self.lease_remaining(ctx, name, id).unwrap_or_default();
        has_timer.then(|| u64::try_from(left().as_micros().div_ceil(1000)).unwrap_or(u64::MAX))
    }

    /// The remaining time of a lease, which is zero if it does not exist. `None` while its expiry is
    /// proposed.
    pub(super) fn lease_remaining(&self, ctx: &Context, name: &Key, id: LeaseId) -> Option<Duration> {
        match self.records.collections().get(name).lease(id) {
            Some(lease) => {
                self.expiry.remaining(ctx, &self.records, &Expiring::Lease(name.clone(), id, lease.granted))
            }
            None => Some(Duration::ZERO),
        }
    }

    /// Restarts the timers of leases. Returns the index that must be applied before the renewal is
    /// acknowledged, which is 0 if there is nothing to wait for. The caller calls this again after that wait,
    /// with `is_logged` set, so that the renewal of a TTL lease is not logged twice.
    pub(super) fn renew(
        &mut self,
        ctx: &Context,
        name: &Key,
        ids: &[LeaseId],
        is_logged: bool,
    ) -> Result<Index, Rejection> {
        let collection = self.records.collections().get(name);
        let mut renewals_to_log = Vec::new();
        // The latest entry that has logged an earlier renewal of these leases. It may be undecided.
        let mut awaited_index = 0;
        for (id, lease) in ids.iter().filter_map(|id| Some((*id, collection.lease(*id)?))) {
            let timers = self.expiry.timers(&ctx.config);
            let expiring = Expiring::Lease(name.clone(), id, lease.granted);
            // A new leader starts its timers gradually. If this one is missing, `resume` starts it from the
            // log's state.
            timers.resume(ctx.running_time, &self.records, &expiring);
            awaited_index = awaited_index.max(timers.renewal_index(&expiring));
            // A renewal is logged only if a checkpoint has a remaining time for its lease, in order to clear
            // that time. For example, a checkpoint says that 2 s of 60 s are left. After a renewal, the next
            // leader must not continue from 2 s. Every renewal of a TTL lease is logged, because all replicas
            // and the backups know its time of expiry.
            if timers.is_checkpointed(&expiring) || (id.is_for_ttl() && !is_logged) {
                renewals_to_log.push(LeaseCheckpoint {
                    lease: id,
                    granted: lease.granted,
                    remaining_ms: None,
                });
            }
            timers.schedule(ctx.running_time, &self.records, expiring, Duration::from_secs(lease.ttl_s));
        }
        if renewals_to_log.is_empty() {
            return Ok(awaited_index);
        }
        let commands = lease_checkpoints(name, &renewals_to_log, round_bytes_max(&ctx.config));
        if self.pending.holds.is_active() || !self.propose_all(commands) {
            return Err(Rejection::Busy);
        }
        for LeaseCheckpoint { lease, granted, .. } in renewals_to_log {
            let expiring = Expiring::Lease(name.clone(), lease, granted);
            self.expiry.timers(&ctx.config).on_renewal_proposed(&expiring, self.log.last());
        }
        Ok(self.log.last())
    }

    /// Proposes commands until the log refuses one. Returns whether it has accepted all.
    fn propose_all(&mut self, commands: impl IntoIterator<Item = Command>) -> bool {
        commands.into_iter().all(|command| self.propose_internal(command))
    }

    /// The plain keys to which a command may give a TTL, with their new versions. The caller passes them to
    /// `start_ttls` after it has applied the command. They are collected before that, because applying
    /// `FinishTx` removes the locks that name them.
    pub(super) fn ttl_writes(&self, index: Index, command: &Command) -> Vec<(Key, Index)> {
        if !self.expiry.is_started {
            return Vec::new();
        }
        match command {
            // A transaction's writes wait in its locks, as *intents*, until this command applies them.
            Command::FinishTx { tx, commits: true } | Command::FinishPlaced { tx, .. } => {
                let locks =
                    self.records.locks().filter(|(_, lock)| lock.tx == *tx && lock.intent.ttl_ms().is_some());
                locks.map(|(key, lock)| (key.clone(), lock.version)).collect()
            }
            Command::Execute { action, .. } if action.may_start_ttl() => {
                // `locks` names all plain keys that the action touches.
                action.locks().map(|(key, _)| (key.clone(), self.records.version_at(index))).collect()
            }
            Command::Joint(part) => {
                part.keys_with_ttls().map(|key| (key.clone(), self.records.version_at(index))).collect()
            }
            Command::Execute { .. }
            | Command::FinishTx { commits: false, .. }
            | Command::ExpireLease { .. }
            | Command::Compact { .. }
            | Command::OpenSession { .. }
            | Command::OpenNamedSession { .. }
            | Command::CloseSession { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::OverridePlacement { .. }
            | Command::CheckpointKeyAges { .. }
            | Command::CheckpointLeases { .. }
            | Command::ExpireRestore { .. }
            | Command::KeepFirstRevision
            | Command::RaiseVersions { .. }
            | Command::History(_)
            | Command::Expire { .. } => Vec::new(),
        }
    }

    /// Starts the timers of the keys from `ttl_writes` that the command, which is now applied, has really
    /// written with a TTL.
    pub(super) fn start_ttls(&mut self, ctx: &Context, writes: Vec<(Key, Index)>) {
        for (key, version) in writes {
            if let Some((_, ttl_ms)) = self.records.expiring().get(&key).filter(|(v, _)| *v == version) {
                let (expiring, ttl) = (Expiring::Key(key, version), Duration::from_millis(*ttl_ms));
                self.expiry.timers(&ctx.config).schedule(ctx.running_time, &self.records, expiring, ttl);
            }
        }
    }

    /// Follows up on an applied command that concerns a collection: starts the timers of new leases and
    /// restores, and compacts a history that has grown too large.
    pub(super) fn track_expiry(&mut self, ctx: &Context, index: Index, command: &Command) {
        if !self.expiry.is_started {
            return;
        }
        match command {
            Command::Execute { action, .. } => self.track_action(ctx, index, action),
            Command::Compact { collection, .. } | Command::ExpireLease { collection, .. } => {
                self.track_history(ctx, index, collection);
            }
            Command::FinishTx { .. }
            | Command::FinishPlaced { .. }
            | Command::Joint(_)
            | Command::OpenSession { .. }
            | Command::OpenNamedSession { .. }
            | Command::CloseSession { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::ForgetCommits { .. }
            | Command::OverridePlacement { .. }
            | Command::CheckpointKeyAges { .. }
            | Command::CheckpointLeases { .. }
            | Command::ExpireRestore { .. }
            | Command::KeepFirstRevision
            | Command::RaiseVersions { .. }
            | Command::History(_)
            | Command::Expire { .. } => {}
        }
    }

    fn track_action(&mut self, ctx: &Context, index: Index, action: &Action) {
        if let Some((collection, edit)) = action.edit() {
            for (lease, ttl_s) in edit.granted_leases() {
                self.track_lease(ctx, index, collection, lease, Duration::from_secs(ttl_s));
            }
        } else if let Some((collection, step)) = action.admin_step() {
            self.track_restore(ctx, index, collection, step);
        } else if action.restores_partition() && self.records.is_restoring() {
            // A partition that is being restored is closed to clients, and has no timers. `start_timers`
            // starts them when it opens.
            self.expiry = Expiry::default();
        } else if matches!(action, Action::Restore { step: store::restore::RestoreStep::Reopen, .. }) {
            // The demotion has refused the expiries that were due, so their timers have to start again.
            self.expiry = Expiry::default();
        }
        if let Some(collection) = action.collection() {
            self.track_history(ctx, index, collection);
        }
    }

    /// Starts the timer of a lease, unless the entry at `index` was refused or has repeated an earlier grant.
    fn track_lease(&mut self, ctx: &Context, index: Index, name: &Key, lease: LeaseId, ttl: Duration) {
        if self.records.collections().get(name).lease(lease).is_some_and(|l| l.granted == index) {
            let expiring = Expiring::Lease(name.clone(), lease, index);
            self.expiry.timers(&ctx.config).schedule(ctx.running_time, &self.records, expiring, ttl);
        }
    }

    /// Handles a step of restoring one collection from a backup, which loads a hidden (*staged*) copy and
    /// then swaps it in. Each step of the loading restarts the timer that discards an abandoned copy. The
    /// last step starts the timers of the restored leases.
    fn track_restore(&mut self, ctx: &Context, index: Index, name: &Key, step: &AdminStep) {
        let (records, timers) = (&self.records, self.expiry.timers(&ctx.config));
        // A restore is identified by the index of its first step, which each `Load` repeats.
        let restore = if let AdminStep::Load { restore, .. } = step { *restore } else { index };
        if records.collections().is_staged(name, restore) {
            timers.schedule(
                ctx.running_time,
                records,
                Expiring::Restore(name.clone(), restore),
                RESTORE_IDLE_MAX,
            );
        }
        let collection = records.collections().get(name);
        // The revision shows whether this entry has really replaced the collection, or was refused.
        if matches!(step, AdminStep::FinishRestore { .. } | AdminStep::FinishKeepingLocks { .. })
            && collection.revision() == index
        {
            timers.start_missing();
        }
    }

    /// Checks the limits of a collection's history again after background work, such as storing the
    /// tombstones of a large deletion, has added to it. Does nothing until that work is done, that is, until
    /// the collection is *settled*.
    pub(super) fn limit_history(&mut self, ctx: &Context, name: &Key) {
        if self.expiry.is_started
            && self.log.is_serving()
            && self.records.collections().get(name).is_settled()
        {
            // No entry has the index 0, so no revision is sampled.
            let no_entry = 0;
            self.track_history(ctx, no_entry, name);
        }
    }

    /// Whether `settle_timers` has nothing to do.
    #[inline]
    pub(super) fn are_timers_settled(&self) -> bool {
        self.expiry
            .timers
            .as_ref()
            .is_none_or(|timers| timers.is_settled(&self.records) && !self.is_checkpoint_round_due())
    }

    fn is_checkpointing(&self) -> bool {
        self.expiry.timers.as_ref().is_some_and(|timers| timers.is_checkpointing())
    }

    fn is_checkpoint_round_due(&self) -> bool {
        self.is_checkpointing()
            && self.expiry.checkpoint_index <= self.log.chosen()
            && !self.pending.holds.is_active()
    }

    /// Background work, bounded by `steps`: starts missing timers and removes stale ones, and proposes the
    /// next round of a checkpoint once the last one is decided.
    pub(super) fn settle_timers(&mut self, ctx: &Context, steps: &mut usize) {
        let is_round_due = self.is_checkpoint_round_due();
        let Some(timers) = &mut self.expiry.timers else { return };
        timers.settle(ctx.running_time, &self.records, steps);
        if is_round_due {
            for command in timers.more_checkpoints(&self.records, round_bytes_max(&ctx.config)) {
                self.propose_internal(command);
            }
            self.expiry.checkpoint_index = self.log.last();
            // A round is expensive, so it uses up the remaining steps.
            *steps = 0;
        }
    }

    /// The number of timers that [`Partition::expire_due`] would have to look at now, with which the caller
    /// limits its work. The "checks" in the name are these looks, and not leadership checks.
    pub(crate) fn due_checks(&self, ctx: &Context) -> usize {
        if self.expiry.is_checking {
            return 0;
        }
        self.expiry.timers.as_ref().map_or(0, |timers| timers.due_checks(ctx.running_time))
    }

    /// Samples a collection's revision if the entry at `index` has changed it. Proposes a compaction if the
    /// history exceeds its limits, but keeps the revisions that a snapshot or a rule needs.
    fn track_history(&mut self, ctx: &Context, index: Index, name: &Key) {
        let (collection, config) = (self.records.collections().get(name), &ctx.config);
        // Such a collection has neither keys nor history.
        if collection.is_droppable() {
            return;
        }
        if collection.revision() == index {
            self.expiry.timers(config).sample_revision(
                ctx.running_time,
                name,
                index,
                config.history_retention,
            );
        }
        let needed = self.records.oldest_needed_revision(name).unwrap_or(Index::MAX);
        if collection.needs_purge() {
            // A compaction only marks old versions as gone, and a *purge* then frees them batch by batch.
            // Until then they count towards the limits, so the purge comes before any further compaction.
            self.expiry.timers(config).schedule_purge(ctx.running_time, name, collection.compacted());
        } else if needed > collection.compacted()
            && let Some(first_within_limits) =
                collection.retention_compaction_point(own_limits(config, &collection))
        {
            let first = first_within_limits.min(needed);
            // The compaction also waits for a watcher that is still getting a large revision.
            if !self.delays_compaction(name) {
                self.propose_internal(Command::Compact { collection: name.clone(), first });
            }
        }
    }

    /// When the node has to wake this partition next: for an expiry, a compaction, or the timeout of a
    /// waiting watch or of a hold. `expire_due` handles all but the last.
    #[inline]
    pub(crate) fn next_expiry(&self, ctx: &Context) -> Option<Time> {
        let timer_due = self.expiry.timers.as_ref().and_then(|timers| {
            let not_before = if self.expiry.is_checking {
                ctx.running_time + POLL_INTERVAL
            } else {
                self.expiry.paused_until
            };
            let deadline = timers.next_deadline().map(|at| at.max(not_before));
            deadline.into_iter().chain(timers.next_compaction(ctx.config.history_retention)).min()
        });
        // The timers use running time, and the result is by the node's clock.
        let timer_due = timer_due.map(|at| ctx.now + at.since(ctx.running_time));
        timer_due.into_iter().chain(self.next_watch_timeout()).chain(self.pending.holds.next_deadline()).min()
    }

    /// Proposes the compactions that are due, begins a leadership check for the expiries, and answers the
    /// watches that have waited too long for a change.
    pub(crate) fn expire_due(&mut self, ctx: &mut Context) {
        if !self.log.is_serving() {
            self.expiry.reset(&mut ctx.garbage);
        }
        self.time_out_watches(ctx.now);
        let (now, expiry) = (ctx.running_time, &mut self.expiry);
        let Some(timers) = &mut expiry.timers else { return };
        let compactions = due_compactions(ctx, timers, &self.records);
        let is_due = !expiry.is_checking && expiry.paused_until <= now && timers.is_due(now, &self.records);
        // Empty timers are dropped, unless a backup may still ask for the ages of the keys that have expired
        // since its cut.
        expiry.timers.take_if(|timers| timers.is_empty() && !self.records.has_backup_pins());
        if is_due {
            expiry.is_checking = true;
            // The check is queued like a read. If it succeeds, `on_expiry_confirmed` is called.
            self.queue_read_after(AttemptCaller::internal(ctx.me), ReadTarget::Expiry(now), self.log.last());
        }
        for command in compactions {
            self.propose_internal(command);
        }
    }

    /// Proposes what was due at `began`, when the leadership check that began then has succeeded.
    pub(super) fn on_expiry_confirmed(&mut self, ctx: &Context, began: Time) {
        if let Some(pause) = self.expiry.end_check(ctx, began) {
            self.expiry.paused_until = ctx.running_time + pause;
            return;
        }
        if self.pending.holds.is_active() || self.has_deletion_backlog() {
            // Expiries would only queue behind the hold, or add to the backlog of deletions, so they are
            // checked again later.
            self.expiry.paused_until = ctx.running_time + POLL_INTERVAL;
            return;
        }
        let config = &ctx.config;
        let Some(timers) = &mut self.expiry.timers else { return };
        let has_overdue = timers.may_have_overdue();
        let mut commands = timers.expiries(began, &self.records, round_bytes_max(config));
        if timers.take_checkpoint_due(began, &self.records) {
            // A periodic checkpoint has only the TTLs that are longer than its interval.
            let only_long = true;
            commands.extend(timers.checkpoints(began, &self.records, only_long, round_bytes_max(config)));
        }
        for command in commands {
            self.propose_internal(command);
        }
        if has_overdue {
            self.expiry.overdue_index = self.log.last();
            self.extend_catch_up(ctx);
        }
    }

    /// Whether a collection still has many deletions to carry out in the background.
    fn has_deletion_backlog(&self) -> bool {
        let collections = self.records.collections();
        collections.unsettled().any(|name| collections.get(name).has_many_deletions())
    }

    /// Logs the remaining times of all TTLs before a leadership transfer or a reconfiguration, either of
    /// which restarts the timers. Returns whether the handover may go ahead. The caller repeats the call
    /// until then: usually the first call proposes a checkpoint and returns false, and a later one finds it
    /// decided and returns true.
    pub(crate) fn checkpoint_for_handover(&mut self, ctx: &Context) -> bool {
        let now = ctx.running_time;
        let Some(handover) = self.expiry.handover else { return self.propose_handover_checkpoint(ctx) };
        let checkpoint_age = now.since(handover.last_checkpoint_at);
        // The checkpoint has further rounds to propose. The handover waits for them, but only for a limited
        // time.
        if self.is_checkpointing() {
            return now.since(handover.first_checkpoint_at) >= HANDOVER_WAIT_MAX;
        }
        let is_undecided = handover.index.max(self.expiry.checkpoint_index) > self.log.chosen();
        // It waits briefly for the checkpoint to be decided, too.
        if is_undecided {
            return checkpoint_age >= HANDOVER_AGE_MIN;
        }
        // The checkpoint is decided. It is repeated only if it has become too old.
        if checkpoint_age < handover.checkpoint_age_max(&ctx.config) {
            return true;
        }
        self.propose_handover_checkpoint(ctx)
    }

    /// Proposes a checkpoint of all TTLs, if it can. Returns whether the handover may go ahead without
    /// waiting for it.
    fn propose_handover_checkpoint(&mut self, ctx: &Context) -> bool {
        let now = ctx.running_time;
        // A checkpoint would not be decided soon, so the handover does not wait for one.
        if self.pending.holds.is_active() || !ctx.has_quorum(&self.log, Vote::Presumably) {
            return true;
        }
        let Some(timers) = &mut self.expiry.timers else { return true };
        let only_long = false;
        let commands = timers.checkpoints(now, &self.records, only_long, round_bytes_max(&ctx.config));
        if commands.is_empty() || !self.propose_all(commands) {
            return true;
        }
        let ongoing = self.expiry.handover.filter(|handover| !handover.has_lapsed(now));
        self.expiry.handover = Some(Handover {
            first_checkpoint_at: ongoing.map_or(now, |handover| handover.first_checkpoint_at),
            last_checkpoint_at: now,
            index: self.log.last(),
        });
        // A handover waits only for its first checkpoint. With a slow log, each one would be too old by the
        // time it is decided.
        ongoing.is_some()
    }
}
