//! Brings a standby to the point at which it is to be promoted: the newest in the destination, or the one
//! that was named.
//!
//! The promoting node *looks*, which is to list the destination itself, so it can tell a silent destination
//! from a long load. It leaves the loading to the *follower*, the node that has the turn to apply the
//! source's backups, and wakes that node with the record `Wanted`. If the follower does not reach the point,
//! the promotion may go on with the one that the standby holds.
//!
//! Invariant: a point is given up only if it was neither named nor the end of a demoted source.

use super::now_ms;
use super::record::{Turn, Wanted};
use super::report::sentence;
use super::source::{Choice, Newest, Source};
use crate::Api;
use crate::backup::diagnostic;
use crate::backup::role::{Point, StandbyRecord};
use crate::backup::schedule::claim::{Claim, RENEW_INTERVAL};
use crate::backup::schedule::worker::Worker;
use config::backup::StandbySettings;
use core::time::Duration;
use destination::line::{Lines, Tenure};
use destination::pace::Supervision;
use errors::Diagnostic;
use errors::text::shell_word;
use ring::RingId;
use tokio::time::{Instant, sleep, timeout};

/// A destination that takes longer for its first answer counts as silent. That leaves time to end the
/// promotion within one call.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// The limit once it has answered. A slow link needs it, the more so while the follower's download fills it.
const LOOK_TIMEOUT: Duration = Duration::from_secs(30);
const LOOK_ATTEMPTS_MAX: u32 = 3;
const LOOK_PAUSE: Duration = Duration::from_millis(200);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The promotion stops waiting for a follower that keeps failing for this long, in which it tries several
/// times.
const FAILING_MAX: Duration = Duration::from_secs(4);
/// The longest wait without progress. It covers the takeover of the turn, and a large delta. Reading a full
/// backup counts as progress, however long it takes.
const STANDSTILL_MAX: Duration = Duration::from_mins(1);

/// What the destination says about the point of a promotion.
#[derive(Default)]
pub(super) struct CaughtUp {
    /// The name of the point, if no other may be promoted.
    pub(super) required: Option<String>,
    /// Whether that point has the last writes of a demoted source.
    pub(super) is_complete: bool,
    /// Why the standby may lack a point of the destination; empty if it has caught up.
    pub(super) shortfall: String,
}

/// The point that a look has found.
struct Target {
    file: String,
    time_s: u64,
    tenure: Tenure,
    /// Whether it has the last writes of a demoted source.
    is_end: bool,
    /// Set if two copies of the source save to the destination, so that the operator has to choose.
    fork: Option<Diagnostic>,
}

impl Target {
    fn of(newest: Newest) -> Target {
        let last = newest.links.last();
        let (file, time_s) =
            last.map(|link| (link.name.clone(), link.time_s.unwrap_or(0))).unwrap_or_default();
        Target { file, time_s, tenure: newest.tenure, is_end: newest.is_end, fork: newest.fork }
    }
}

pub(super) fn refusal(cause: impl Into<String>, fix: &str) -> Diagnostic {
    Diagnostic::new(errors::NOT_PROMOTABLE, "the ring was not promoted", cause, fix)
}

/// Refuses to choose a point, and says how the operator can.
pub(super) fn undecided(cause: String, held: &Point) -> Diagnostic {
    let fix = format!(
        "name the point with --at FILE; 'kvnode backup list DESTINATION' shows the backups, and --at {} takes the one that \
         the standby holds",
        shell_word(&held.file)
    );
    refusal(cause, &fix)
}

/// Reads the destination within a limit, and tries again if it cannot be used.
async fn ask<T: Send + 'static>(
    (api, settings): (&Api, &StandbySettings),
    limit: Duration,
    read: impl Fn(&Source) -> Result<T, Diagnostic> + Clone + Send + 'static,
) -> Result<T, Diagnostic> {
    let attempts = async {
        let (mut worker, mut attempts) = (Worker::default(), 0);
        loop {
            let (node, own, read) = (api.clone(), settings.clone(), read.clone());
            let work = move |_: &Supervision| read(&Source::open(&node, &own)?);
            let result = worker.run(&settings.location, work).await;
            attempts += 1;
            let is_unusable = result.as_ref().is_err_and(|error| error.code == errors::DESTINATION_UNUSABLE);
            if !is_unusable || attempts == LOOK_ATTEMPTS_MAX {
                return result;
            }
            sleep(LOOK_PAUSE).await;
        }
    };
    timeout(limit, attempts).await.unwrap_or_else(|_| {
        let cause = format!("it has not answered for {} seconds", limit.as_secs());
        Err(destination::storage::unusable("list", &settings.location, cause, "check the link to it"))
    })
}

/// Checks with one small request that the destination answers.
async fn probe(site: (&Api, &StandbySettings), limit: Duration) -> Result<(), Diagnostic> {
    ask(site, limit, |source: &Source| Lines::read(&*source.storage).map(drop)).await
}

async fn look(site: (&Api, &StandbySettings), choice: Choice) -> Result<Target, Diagnostic> {
    probe(site, SILENCE_MAX).await?;
    ask(site, LOOK_TIMEOUT, move |source: &Source| source.list(&choice).map(Target::of)).await
}

impl Api {
    /// Waits until the standby has the point to be promoted, or cannot get it. `held` is its present point,
    /// and `at` is the name of the wanted one, or empty for the newest.
    pub(super) async fn catch_up(
        &self,
        record: &StandbyRecord,
        held: &Point,
        at: &str,
    ) -> Result<CaughtUp, Diagnostic> {
        let named = (!at.is_empty()).then(|| at.to_owned());
        let Some(settings) = &self.info.settings.standby else {
            if held.file == at {
                return Ok(CaughtUp { required: named, ..CaughtUp::default() });
            }
            let fix = "pass a node that was started with --standby-of to --endpoint";
            return Err(refusal("this node cannot look for a newer point", fix));
        };
        let choice = Choice {
            file: named.clone(),
            // If another ring has succeeded the source, its backups count at once.
            is_urgent: true,
            ..Choice::of(settings, record.source.map(RingId))
        };
        let target = match look((self, settings), choice).await {
            Ok(target) => target,
            // Without the destination, the held point is promoted unless another was named or it is in doubt.
            Err(_) if held.file == at => return Ok(CaughtUp { required: named, ..CaughtUp::default() }),
            Err(error) if named.is_some() => return Err(error),
            Err(error) if error.code == errors::BACKUP_AMBIGUOUS => {
                return Err(undecided(format!("{}: {}", error.message, error.cause), held));
            }
            Err(error) => return Ok(CaughtUp { shortfall: sentence(&error), ..CaughtUp::default() }),
        };
        if let Some(fork) = &target.fork {
            return Err(undecided(format!("{}: {}", fork.message, fork.cause), held));
        }
        let required = (named.is_some() || target.is_end).then(|| target.file.clone());
        let mut caught_up = CaughtUp { required, is_complete: target.is_end, shortfall: String::new() };
        if held.file == target.file {
            return Ok(caught_up);
        }
        let wanted = Wanted { asked_ms: now_ms(), file: named };
        // This ends with the reason if the destination stops answering while the follower loads.
        let silence = async {
            loop {
                sleep(SILENCE_MAX).await;
                if let Err(error) = probe((self, settings), LOOK_TIMEOUT).await {
                    return sentence(&error);
                }
            }
        };
        let shortfall = tokio::select! {
            reached = self.await_follower(&wanted, &target, caught_up.required.is_some()) => reached?,
            why = silence => Some(why),
        };
        match shortfall {
            Some(why) if caught_up.required.is_some() => {
                return Err(undecided(format!("it has not loaded {}: {why}", target.file), held));
            }
            Some(why) => caught_up.shortfall = why,
            None => {}
        }
        Ok(caught_up)
    }

    /// Returns why the standby does not reach the target, or `None` when it has. Unless that `is_required`, a
    /// later point will do.
    async fn await_follower(
        &self,
        wanted: &Wanted,
        target: &Target,
        is_required: bool,
    ) -> Result<Option<String>, Diagnostic> {
        let (mut renewal, mut stage) = (Instant::now(), None);
        // When the follower last made progress, and when it last reported no problem.
        let (mut moved_at, mut working_at) = (Instant::now(), Instant::now());
        loop {
            if Instant::now() >= renewal {
                let write = vec![wanted.to_write()];
                self.ring_collection.write(&self.collections, write).await.map_err(diagnostic)?;
                renewal = Instant::now() + RENEW_INTERVAL;
            }
            sleep(POLL_INTERVAL).await;
            let Some(records) = self.ring_collection.copy() else { continue };
            let (record, progress) =
                (StandbyRecord::stored(&records).unwrap_or_default(), Turn::read(&records).progress);
            // The next step reports a lost point, or finishes another node's promotion.
            let (true, Some(point)) = (record.is_following(), record.point) else { return Ok(None) };
            let is_later = point.time_ms / 1000 > target.time_s && point.tenure() == Some(target.tenure);
            // The follower may also report that it has reached what it listed in answer to this request.
            let will_do = is_later || progress.answered_ms == wanted.asked_ms;
            if point.file == target.file || !is_required && point.fork.is_none() && will_do {
                return Ok(None);
            }
            // Progress is a new point, or the reading of a full backup, whose name is in `reading`.
            if stage.replace(point.stage) != Some(point.stage) || !progress.reading.is_empty() {
                moved_at = Instant::now();
            }
            if progress.problem.is_empty() {
                working_at = Instant::now();
            }
            if progress.reading.is_empty() && working_at.elapsed() > FAILING_MAX {
                return Ok(Some(progress.problem));
            } else if moved_at.elapsed() > STANDSTILL_MAX {
                return Ok(Some("no node has loaded it for a minute".to_owned()));
            }
        }
    }
}
