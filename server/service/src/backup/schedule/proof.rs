//! Checks, at the node that saves the deltas, that the chain can still be restored.
//!
//! One check lists the destination to find missing links, and the other reads the chain again to find damage.
//! They have their own threads, so a slow one delays neither a delta nor the other check. They leave their
//! results for the holder of the turn, which alone writes the chain's record.
//!
//! Invariant: a result counts only for the chain that was checked, and for the term, which numbers the turns.

use super::Schedule;
use super::record::sentence;
use super::worker::Worker;
use destination::chain::{ChainJob, ChainLinkId, Tip, is_damage};
use destination::encryption::BackupKeys;
use destination::pace::Supervision;
use destination::save::memory_bytes;
use destination::transfer::Transfer;
use errors::Diagnostic;
use parking_lot::Mutex;
use ring::RingId;
use runtime::budget::Class;
use tokio::time::sleep;
use tracing::{debug, warn};

/// The checks have a period of so many intervals between deltas, which is five minutes by default.
const INTERVALS_PER_PERIOD: u32 = 30;
/// A listing that has failed is repeated sooner.
const INTERVALS_PER_RETRY: u32 = 6;

/// The end of the chain that this node extends.
#[derive(Clone, Debug)]
struct Subject {
    ring: RingId,
    term: u64,
    tip: Tip,
}

impl Subject {
    /// All links of a chain have the sequence number of its base.
    fn is_same_chain(&self, other: &Subject) -> bool {
        (self.term, self.tip.id.sequence()) == (other.term, other.tip.id.sequence())
    }
}

#[derive(Debug, Default)]
struct State {
    subject: Option<Subject>,
    /// Why the subject's chain cannot be restored, if a check has found that.
    damage: Option<Diagnostic>,
    /// Why the destination could not be listed, twice in a row.
    doubt: String,
}

/// What the holder of the turn and the checks tell each other.
#[derive(Debug, Default)]
pub(super) struct Proof(Mutex<State>);

impl Proof {
    /// Names the link that the next checks are about.
    pub(super) fn follow(&self, ring: RingId, term: u64, tip: &Tip) {
        let (subject, mut state) = (Subject { ring, term, tip: tip.clone() }, self.0.lock());
        if !state.subject.as_ref().is_some_and(|before| before.is_same_chain(&subject)) {
            state.damage = None;
        }
        state.subject = Some(subject);
    }

    /// Ends the checks with the turn.
    pub(super) fn stop(&self) {
        *self.0.lock() = State::default();
    }

    /// Why the chain of this link cannot be restored, if a check has found that.
    pub(super) fn damage(&self, link: ChainLinkId) -> Option<Diagnostic> {
        let state = self.0.lock();
        let is_checked = state.subject.as_ref()?.tip.id.sequence() == link.sequence();
        state.damage.clone().filter(|_| is_checked)
    }

    /// Why it is not known whether a restore would find the chain; empty if the listings succeed.
    pub(super) fn doubt(&self) -> String {
        self.0.lock().doubt.clone()
    }

    fn subject(&self) -> Option<Subject> {
        self.0.lock().subject.clone()
    }

    fn report(&self, checked: &Subject, damage: Diagnostic) {
        let mut state = self.0.lock();
        if state.subject.as_ref().is_some_and(|subject| subject.is_same_chain(checked)) {
            state.damage = Some(damage);
        } else {
            warn!(
                code = damage.code.code,
                "an earlier chain is damaged: {}: {}", damage.message, damage.cause
            );
        }
    }
}

/// Returns the fault that it finds in the chain of a link, if any.
type Check = fn(&ChainJob<'_>, ChainLinkId) -> Result<Option<Diagnostic>, Diagnostic>;

impl Schedule<'_> {
    /// Runs both checks for ever. They pause while there is no subject, as at a node without the turn.
    pub(super) async fn prove_continuously(&self) {
        tokio::join!(self.list_periodically(), self.reread_periodically());
    }

    async fn list_periodically(&self) {
        let (mut worker, proof) = (Worker::default(), &self.api.administration.backups.proof);
        let mut has_failed = false;
        loop {
            let intervals = if has_failed { INTERVALS_PER_RETRY } else { INTERVALS_PER_PERIOD };
            sleep(self.settings.delta_interval() * intervals).await;
            let Some(subject) = proof.subject() else { continue };
            let error =
                self.prove(&mut worker, &subject, |job, id| job.find_gap(id, auth::now_s())).await.err();
            let has_failed_before = core::mem::replace(&mut has_failed, error.is_some());
            proof.0.lock().doubt =
                error.as_ref().filter(|_| has_failed_before).map(sentence).unwrap_or_default();
        }
    }

    /// Reads the chain again, the less often the larger it is. The wait needs no upper limit: within a day,
    /// the schedule replaces the chain or reads its base again.
    async fn reread_periodically(&self) {
        let (mut worker, proof) = (Worker::default(), &self.api.administration.backups.proof);
        let mut periods = 0_u64;
        loop {
            sleep(self.settings.delta_interval() * INTERVALS_PER_PERIOD).await;
            periods += 1;
            let Some(subject) = proof.subject().filter(|subject| periods >= subject.tip.periods_per_reread())
            else {
                continue;
            };
            periods = 0;
            if let Err(error) = self.prove(&mut worker, &subject, |job, id| job.find_damage(id)).await {
                warn!(code = error.code.code, "the backups could not be read again: {}", sentence(&error));
            }
        }
    }

    /// Runs a check, and reports the damage that it finds. It fails if the check could not tell.
    async fn prove(&self, worker: &mut Worker, subject: &Subject, check: Check) -> Result<(), Diagnostic> {
        let (api, location) = (self.api.clone(), self.settings.location.clone());
        let (ring, term, id) = (subject.ring, subject.term, subject.tip.id);
        let work = move |supervision: &Supervision| {
            // The check's buffers count as the node's memory, even if that is full.
            let _memory = api.account().force(Class::Backups, memory_bytes(&location, 0));
            let storage = destination::open(&location, &config::environment()?)?;
            let keys = BackupKeys::parse(api.info.backup_keys())?;
            let transfer = Transfer { storage: &*storage, keys: &keys, supervision };
            check(&ChainJob { transfer, ring, term, sequence: id.sequence() }, id)
        };
        match worker.run(&self.settings.location, work).await? {
            Some(damage) if is_damage(&damage) => {
                self.api.administration.backups.proof.report(subject, damage)
            }
            // A passing fault, a missing secret or a newer format says nothing about the chain.
            Some(unreadable) => return Err(unreadable),
            None => debug!(link = id.file(), "the chain has passed a check"),
        }
        Ok(())
    }
}
