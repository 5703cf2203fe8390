//! Closes a ring when its `--standby-of` shows that another ring has replaced it.
//!
//! A *successor* is a ring that has marked a later tenure in that destination (`destination::line`). Every
//! node looks for one itself, so it needs no quorum to close. The first that finds a successor also has the
//! partitions fenced (`demotion`), which keeps the ring closed even when the destination cannot be read.
//!
//! A member with `--standby-of` starts closed as `Closure::Unconfirmed`, and opens once it has found no
//! successor. The setting is *new* while the member's data directory has not recorded its value. A *doubt* is
//! the reported reason why a new setting cannot be confirmed.
//!
//! Invariants:
//! 1. A member that restarts serves no client until it has listed that destination. A destination that cannot
//!    be read keeps it closed only if the setting is new, because a ring must survive the loss of the other
//!    site.
//! 2. A ring is closed as replaced only after a linearizable read of its own tenure.
//!
//! Source: `docs/design/standby.md`, "An old site".

use super::report::sentence;
use crate::Api;
use crate::backup::role::{Demotion, DemotionStep, Promotion, StandbyRecord};
use crate::backup::schedule::tenure;
use crate::backup::schedule::worker::Worker;
use config::backup::{BackupSettings, Location, StandbySettings};
use core::pin::pin;
use core::time::Duration;
use destination::line::{Lines, Tenure};
use destination::listing::Listing;
use destination::pace::Supervision;
use errors::Diagnostic;
use messages::Request;
use messages::api::{Closure, Phase};
use ring::RingId;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

/// How long a silent destination keeps a restarted member closed.
const LOOK_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between two looks at the destination, if this ring takes no backups of its own.
const LOOK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The interval while this node is unconfirmed, and while its ring is closed and so needs no look.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const JOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What a destination shows.
struct Found {
    /// The tenures that are marked there.
    lines: Lines,
    /// The ring with the newest full backup, if that was asked for.
    newest: Option<RingId>,
}

/// Lists a destination on the worker's thread.
async fn read(worker: &mut Worker, location: &Location, wants_newest: bool) -> Result<Found, Diagnostic> {
    let own = location.clone();
    let list = move |_: &Supervision| {
        let storage = destination::open(&own, &config::environment()?)?;
        if !wants_newest {
            return Ok(Found { lines: Lines::read(&*storage)?, newest: None });
        }
        let listing = Listing::read(&*storage, None)?;
        let newest = listing.published().map(|(name, _)| name).max_by_key(|name| name.time_s);
        Ok(Found { lines: listing.lines(), newest: newest.map(|name| name.ring) })
    };
    worker.run(location, list).await
}

/// Whether the ring of this record should serve, as far as the record says.
fn is_open(record: Option<&StandbyRecord>) -> bool {
    record.is_none_or(|record| record.promotion == Promotion::Done && record.demotion.is_none())
}

/// Looks for a successor regularly while the ring is open. It never returns. `new_setting` is given if
/// `--standby-of` is new, and is notified once that value may be recorded.
pub(super) async fn watch(api: &Api, settings: &StandbySettings, new_setting: Option<oneshot::Sender<()>>) {
    let closure = api.info.settings.core.closure;
    let mut guard = Guard { api, closure, new_setting, own_worker: Worker::default() };
    let (mut worker, mut changes) = (Worker::default(), api.ring_collection.subscribe(StandbyRecord::KEY));
    let interval =
        api.info.settings.backup.as_ref().map_or(LOOK_INTERVAL_MAX, BackupSettings::delta_interval);
    let mut was_open = true;
    loop {
        let member = api.node_status().await.ok().filter(|status| status.phase == Phase::Member);
        let Some((ring, status)) = member.and_then(|status| Some((status.ring?, status))) else {
            sleep(if guard.closure.is_some() { JOIN_POLL_INTERVAL } else { RETRY_INTERVAL }).await;
            continue;
        };
        let record = api.ring_collection.copy().and_then(|records| StandbyRecord::stored(&records));
        // "Open" refers to the ring as a whole, whereas `guard.closure` closes only this node.
        let is_open_now = is_open(record.as_ref()) && !status.availability.awaits_restore;
        if !core::mem::replace(&mut was_open, is_open_now) || !is_open_now {
            // The ring is closed, or has just reopened. Its partitions enforce that, so this node's closure
            // only tells clients the reason: it names the successor until the demotion is done or undone.
            let demotion = record.and_then(|record| record.demotion);
            let replaced = demotion
                .filter(|demotion| !matches!(demotion.step, DemotionStep::Done | DemotionStep::Undoing));
            guard.confirm(replaced.as_ref().and_then(Demotion::successor)).await;
        }
        if is_open_now {
            let mut look = pin!(read(&mut worker, &settings.location, guard.new_setting.is_some()));
            let found = if let Ok(found) = timeout(LOOK_TIMEOUT, &mut look).await {
                found
            } else {
                // This may open the node. The late answer is still awaited and judged.
                guard.do_without(&format!("{} does not answer", settings.location)).await;
                look.await
            };
            match found {
                Ok(found) => guard.judge(ring, found, &settings.location).await,
                Err(error) => guard.do_without(&sentence(&error)).await,
            }
        }
        // A change of the ring's role ends the pause early.
        let is_closed = !is_open_now || guard.closure == Some(Closure::Unconfirmed);
        _ = timeout(if is_closed { RETRY_INTERVAL } else { interval }, changes.next()).await;
    }
}

impl Api {
    /// The tenure that has replaced `own` according to `--standby-of`, if that answers in time.
    pub(in crate::backup) async fn successor_elsewhere(&self, own: Tenure) -> Option<Tenure> {
        let (settings, mut worker) = (&self.info.settings, Worker::default());
        let other = read(&mut worker, &settings.standby.as_ref()?.location, false);
        let successor = timeout(LOOK_TIMEOUT, other).await.ok()?.ok()?.lines.with(own).successor(own.ring)?;
        // This ring's own destination may show that it has served again since that successor.
        if let Some(backup) = &settings.backup
            && let Ok(Ok(found)) = timeout(LOOK_TIMEOUT, read(&mut worker, &backup.location, false)).await
            && found.lines.latest(own.ring) > successor
        {
            return None;
        }
        Some(successor)
    }
}

/// Closes and opens this node, according to what the destination shows.
struct Guard<'a> {
    api: &'a Api,
    /// What this module has told the core.
    closure: Option<Closure>,
    /// Set while `--standby-of` is new to this member.
    new_setting: Option<oneshot::Sender<()>>,
    /// The worker for this ring's own destination, as opposed to that of `--standby-of`.
    own_worker: Worker,
}

impl Guard<'_> {
    /// Closes this node as replaced if there is a successor, and otherwise opens it. Either ends any doubt,
    /// and confirms a new setting.
    async fn confirm(&mut self, successor: Option<Tenure>) {
        let closure = successor.map(|tenure| Closure::Replaced { by: tenure.ring });
        if core::mem::replace(&mut self.closure, closure) != closure {
            _ = self.api.call_core(Request::SetClosure(closure)).await;
            if let Some(Closure::Replaced { by }) = closure {
                warn!(%by, fix = "run 'kvnode demote'", "another ring has replaced this one, so this node serves no client");
            }
        }
        self.api.administration.standby.set_doubt(None);
        if let Some(new_setting) = self.new_setting.take() {
            _ = new_setting.send(());
        }
    }

    /// Handles a destination that cannot be read. With a new setting this node stays closed, and otherwise an
    /// unconfirmed node opens (invariant 1).
    async fn do_without(&mut self, why: &str) {
        debug!("cannot look for a ring that has replaced this one: {why}");
        if self.new_setting.is_some() {
            self.api.administration.standby.set_doubt(Some(why.to_owned()));
        } else if self.closure == Some(Closure::Unconfirmed) {
            warn!("serving without knowing whether another ring has replaced this one: {why}");
            self.confirm(None).await;
        }
    }

    /// Decides from a listing of `--standby-of` whether `ring` has a successor, and closes or opens this
    /// node.
    async fn judge(&mut self, ring: RingId, Found { mut lines, newest }: Found, location: &Location) {
        let api = self.api;
        if let Some(records) = api.ring_collection.copy() {
            lines = lines.with(tenure::of(ring, &records));
        }
        // The ring's own marks make up for a record that has no quorum, or that a salvage has lost.
        if lines.successor(ring).is_some()
            && let Some(own) = &api.info.settings.backup
            && let Ok(Ok(found)) =
                timeout(LOOK_TIMEOUT, read(&mut self.own_worker, &own.location, false)).await
        {
            lines = lines.merged(&found.lines);
        }
        if lines.successor(ring).is_none() {
            // `newest` is set only for a new setting, which a backup of an unrelated ring keeps in doubt.
            let Some(other) = newest.filter(|other| !lines.related(ring).contains(other)) else {
                return self.confirm(None).await;
            };
            // Release 0.9 marks no promotion, so that ring may still have replaced this one.
            return api.administration.standby.set_doubt(Some(format!(
                "{location} has the backups of {other}, which is not known to be of this ring's line; to follow that ring, \
                 run 'kvnode demote'; to serve this ring's data, remove --standby-of"
            )));
        }
        // There seems to be a successor, which invariant 2 requires to check against the current records. If
        // that read fails, the next look tries again. If the ring is closed already, nothing is left to do.
        let Ok((record, read)) = StandbyRecord::sync(api).await else { return };
        if !is_open(record.as_ref()) {
            return;
        }
        let successor = lines.with(tenure::of(ring, &read)).successor(ring);
        self.confirm(successor).await;
        if successor.is_some() {
            let fence = async {
                api.begin_demotion(record, &read, successor).await?;
                api.complete_demotion(&mut self.own_worker).await
            };
            // An operator's demotion may have come first, and may wait long for its destination.
            if let Ok(Err(error)) = timeout(LOOK_INTERVAL_MAX, fence).await {
                debug!("cannot fence the replaced ring: {}", sentence(&error));
            }
        }
    }
}
