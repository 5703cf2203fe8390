//! The thread of the standby's node that has the turn. It takes the standby from point to point, where a
//! *point* is the source's state at one chain link. All calls block.
//!
//! Each *round* checks that every partition holds the recorded point, reads the source's sign of life
//! (`destination::sign_of_life`), and lists the destination if that shows something new. It then loads the
//! next point as `plan` chooses, in one stage: `begin`, the staging of the changes, and `commit`. A promotion
//! that waits for a point asks for it with the record `Wanted`.
//!
//! `StandbyRecord::replace` returns false if the record has changed since it was read, and `RingAccess::step`
//! returns how many partitions have refused a step. During a stage, either means that another stage or a
//! promotion has *superseded* it.

use super::plan::{self, Plan};
use super::record::{Progress, Wanted};
use super::source::{Choice, Newest, PointFiles, Source, silence_max, whole_header};
use super::stage::{RingAccess, Stage, superseded};
use super::{Unchanged, unexpected_reply};
use crate::Api;
use crate::backup::diagnostic;
use crate::backup::role::{Point, Promotion, StandbyRecord};
use crate::ring_collection::{HISTORY_PREFIX, INDEX_PREFIX, RecordWrite, RingRecords};
use auth::name_prefixes::BACKUP_MARK;
use auth::ring_users;
use backup::chain::{BrokenChainLink, Chain};
use backup::{ChainEnd, ChainLink, FileError, Header, Reader, ring_records};
use bytes::Bytes;
use config::backup::StandbySettings;
use core::time::Duration;
use destination::pace::Supervision;
use destination::sign_of_life::SignOfLife;
use errors::Diagnostic;
use messages::api::standby::{StandbyReply, StandbyRequest};
use ring::{Partitions, RingId};
use runtime::budget::Class;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;
use store::Key;
use store::restore::RestoreState;
use store::standby::StandbyStep;
use tokio::runtime::Handle;
use tracing::{debug, info, warn};

/// The records that each point replaces.
const REPLACED_PREFIXES: [&[u8]; 3] = [ring_users::PREFIX.as_bytes(), INDEX_PREFIX, HISTORY_PREFIX];
/// The standby looks for a new link so many times in each interval between the source's deltas, and at least
/// every `POLL_PAUSE_MAX`.
const POLLS_PER_INTERVAL: u32 = 2;
const POLL_PAUSE_MAX: Duration = Duration::from_secs(4);
const SLEEP_SLICE: Duration = Duration::from_millis(100);
/// The longest pause while a promotion waits.
const URGENT_PAUSE: Duration = Duration::from_millis(500);
/// A promotion that has not renewed its request for this long has ended.
const WANTED_TTL: Duration = Duration::from_secs(10);
/// While the sign of life shows nothing new, the destination is listed this rarely. A listing costs as much
/// as a dozen reads.
const LISTING_INTERVAL: Duration = Duration::from_hours(1);
/// How often an idle standby checks that no partition was lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// After so many failures in a row, another node tries.
const FAILURES_PER_TURN: u32 = 3;
const FAILURE_PAUSE_MAX: Duration = Duration::from_mins(5);
/// How many earlier points of a broken chain one round tries.
const FALLBACKS_MAX: usize = 2;
/// A block as it is stored, decompressed and decoded, and the links that are read ahead.
const BUFFER_BYTES: usize = 8 << 20;

/// What the follower knows of the partitions.
struct Checked {
    /// The stage of the record's point at the time.
    stage: Option<u64>,
    /// Whether every partition holds that point.
    is_whole: bool,
    /// No partition has begun a later stage.
    stage_max: u64,
    partitions: Partitions,
    at: Instant,
}

/// What one round works with.
struct Round {
    record: StandbyRecord,
    records: Arc<RingRecords>,
    /// The record's point, if every partition holds it.
    held: Option<Point>,
    stage_max: u64,
    partitions: Partitions,
}

pub(super) struct Follower<'a> {
    ring: RingAccess<'a>,
    settings: StandbySettings,
    /// The destination, and when it was opened. `None` at first, and after an error.
    source: Option<(Rc<Source>, Instant)>,
    checked: Option<Checked>,
    /// The name and the header of a link that the standby has held.
    header: Option<(String, Header)>,
    /// The last sign of life, and when this node saw it change.
    sign: Option<(SignOfLife, Instant)>,
    /// The newest link when the standby last had nothing to do, and when that was listed.
    settled: Option<(String, Instant)>,
    /// The request of a promotion that waits.
    wanted: Option<Wanted>,
    wanted_seen: Unchanged,
    /// The source's tenure at the point that is being loaded.
    tenure: String,
}

impl<'a> Follower<'a> {
    pub(super) fn new(
        api: Api,
        settings: StandbySettings,
        runtime: Handle,
        supervision: &'a Supervision,
    ) -> Follower<'a> {
        let ring = RingAccess { api, runtime, supervision };
        Follower {
            ring,
            settings,
            source: None,
            checked: None,
            header: None,
            sign: None,
            settled: None,
            wanted: None,
            wanted_seen: Unchanged::new(),
            tenure: String::new(),
        }
    }

    /// Follows the source until a promotion begins, or until it has failed too often.
    pub(super) fn run(mut self) -> Result<(), Diagnostic> {
        let (api, mut failures) = (self.ring.api.clone(), 0);
        let view = &api.administration.standby;
        loop {
            let began = Instant::now();
            let result = self.take_round();
            self.ring.supervision.step()?;
            view.update(|progress| progress.reading.clear());
            match result {
                Ok(None) => return Ok(()),
                Ok(Some(pause)) => {
                    failures = 0;
                    view.set_problem(None);
                    self.sleep(pause)?;
                }
                Err(error) => {
                    (self.source, self.checked, self.settled, failures) = (None, None, None, failures + 1);
                    let error = with_memory_advice(error);
                    // One superseded stage is not reported as a problem, because a promotion causes that too.
                    if error.code != errors::RESTORE_SUPERSEDED || failures > 1 {
                        view.set_problem(Some(&error));
                    }
                    // A repetition may cost the download of a whole chain, so the pause grows with the time
                    // that the failed round took.
                    self.sleep(
                        self.poll_pause().max(began.elapsed() * (failures - 1)).min(FAILURE_PAUSE_MAX),
                    )?;
                    if failures == FAILURES_PER_TURN {
                        return Err(error);
                    }
                }
            }
        }
    }

    /// Waits for `pause`, or less if a promotion waits or makes a new request. Fails if the follower is
    /// cancelled.
    fn sleep(&self, pause: Duration) -> Result<(), Diagnostic> {
        let end = Instant::now() + if self.wanted.is_some() { pause.min(URGENT_PAUSE) } else { pause };
        let is_asked = || {
            let copy = self.ring.api.ring_collection.copy();
            copy.and_then(|records| Wanted::stored(&records)).is_some_and(|new| Some(new) != self.wanted)
        };
        while let Some(left) = end.checked_duration_since(Instant::now())
            && !is_asked()
        {
            std::thread::sleep(left.min(SLEEP_SLICE));
            self.ring.supervision.step()?;
        }
        Ok(())
    }

    fn poll_pause(&self) -> Duration {
        let pause = self.sign.as_ref().map_or(POLL_PAUSE_MAX, |(sign, _)| sign.interval / POLLS_PER_INTERVAL);
        pause.clamp(SLEEP_SLICE, POLL_PAUSE_MAX)
    }

    /// Moves on by one point, if there is one. Returns the pause before the next round, or `None` once a
    /// promotion has begun.
    fn take_round(&mut self) -> Result<Option<Duration>, Diagnostic> {
        let (record, records) = self.ring.call(|api| async move { StandbyRecord::sync(&api).await })?;
        let record = record.unwrap_or_default();
        if record.promotion != Promotion::NotAsked {
            return Ok(None);
        }
        self.note_wanted(&records)?;
        let round = self.check_partitions(record, records)?;
        if round.held.is_none() && round.record.point.is_some() {
            // The status must not show a point that is lost, even if the destination is gone too. The next
            // may be older.
            self.note(|progress| progress.current_ms = 0);
            let (record, read) = (StandbyRecord { point: None, ..round.record }, round.records);
            self.ring.call(move |api| async move { record.replace(&api, &read, Vec::new()).await })?;
            return Ok(Some(Duration::ZERO));
        }
        let (source, opened) = match self.source.take() {
            Some((source, opened)) if opened.elapsed() < LISTING_INTERVAL => (source, opened),
            // Credentials and secrets are read again from time to time.
            Some(_) | None => (Rc::new(Source::open(&self.ring.api, &self.settings)?), Instant::now()),
        };
        self.source = Some((Rc::clone(&source), opened));
        let choice = Choice {
            file: self.wanted.as_ref().and_then(|wanted| wanted.file.clone()),
            is_urgent: self.wanted.is_some(),
            ..Choice::of(&self.settings, round.record.source.map(RingId))
        };
        // `ring` is the operator's choice, and `line` the ring that the standby has followed so far.
        if let Some(ring) = choice.ring.or(choice.line) {
            self.read_sign(&source, ring);
        }
        if round.held.is_none() || self.is_listing_due() {
            let newest = source.list(&choice)?;
            let last = newest.links.last().map(|link| (link.name.clone(), link.time_s.unwrap_or(0)));
            let (last, time_s) = last.unwrap_or_default();
            self.note(|progress| progress.alive_ms = progress.alive_ms.max(time_s.saturating_mul(1000)));
            self.settled = None;
            self.stop_at_fork(&source, &newest, &round)?;
            let reached = self.advance(&source, &newest, &round)?;
            // More links follow, so the next round begins at once.
            if reached.as_ref().is_some_and(|file| *file != last) {
                return Ok(Some(Duration::ZERO));
            }
            if let Some(wanted) = &self.wanted {
                self.note(|progress| progress.answered_ms = wanted.asked_ms);
            }
            // The source is silent, another ring has newer backups, and the operator has chosen no ring.
            if let (None, None, false, Some(other)) =
                (&reached, self.settings.ring, self.is_alive(), newest.newer_ring)
            {
                return Err(succeeded_by(newest.ring, other));
            }
            self.settled = Some((last, Instant::now()));
        }
        // The sign says up to when the standby's link has all writes, which keeps an idle source's lag low.
        if let (Some((sign, _)), Some((link, _))) = (&self.sign, &self.settled)
            && sign.link == *link
        {
            self.note(|progress| progress.current_ms = sign.time_ms);
        }
        Ok(Some(self.poll_pause()))
    }

    /// Takes up a promotion's request, and deletes one that was abandoned.
    fn note_wanted(&mut self, records: &RingRecords) -> Result<(), Diagnostic> {
        let mut wanted = Wanted::stored(records);
        if self.wanted_seen.age(records, Wanted::KEY) > WANTED_TTL && wanted.take().is_some() {
            self.ring.call(|api| async move {
                api.ring_collection
                    .write(&api.collections, vec![Wanted::deletion()])
                    .await
                    .map_err(diagnostic)
            })?;
        }
        if wanted != self.wanted {
            // The promotion must not take an earlier problem for the answer.
            self.note(|progress| progress.problem.clear());
            (self.wanted, self.settled) = (wanted, None);
        }
        Ok(())
    }

    /// Whether a promotion waits for a point that the operator has named.
    fn is_named(&self) -> bool {
        self.wanted.as_ref().is_some_and(|wanted| wanted.file.is_some())
    }

    /// Fails during a fork, and until a new base has ended it. The record remembers it for a promotion
    /// without the destination.
    fn stop_at_fork(&self, source: &Source, newest: &Newest, round: &Round) -> Result<(), Diagnostic> {
        let base = &newest.links[0].name;
        let Some(held) = &round.held else { return newest.fork.clone().map_or(Ok(()), Err) };
        // `held.fork` names the base that was the newest when the fork was found. While it still is, only a
        // point that the operator has named is loaded.
        if held.fork.as_ref() == Some(base) && !self.is_named() {
            return Err(newest.fork.clone().unwrap_or_else(|| source.fork(newest.ring, &held.file)));
        }
        let Some(fork) = &newest.fork else { return Ok(()) };
        let point = Some(Point { fork: Some(base.clone()), ..held.clone() });
        let (record, read) = (StandbyRecord { point, ..round.record.clone() }, Arc::clone(&round.records));
        self.ring.call(move |api| async move { record.replace(&api, &read, Vec::new()).await })?;
        Err(fork.clone())
    }

    fn note(&self, change: impl FnOnce(&mut Progress)) {
        self.ring.api.administration.standby.update(change);
    }

    fn read_sign(&mut self, source: &Source, ring: RingId) {
        let Some(sign) = SignOfLife::read(&*source.storage, ring) else { return };
        self.note(|progress| progress.alive_ms = progress.alive_ms.max(sign.time_ms));
        if self.sign.as_ref().is_none_or(|(last, _)| *last != sign) {
            self.sign = Some((sign, Instant::now()));
        }
    }

    /// Whether the sign of life is being renewed.
    fn is_alive(&self) -> bool {
        let is_fresh =
            |(sign, seen): &(SignOfLife, Instant)| seen.elapsed() < silence_max(sign).min(LISTING_INTERVAL);
        self.sign.as_ref().is_some_and(is_fresh)
    }

    fn is_listing_due(&self) -> bool {
        let (Some((sign, _)), Some((link, listed))) = (&self.sign, &self.settled) else { return true };
        sign.link != *link || !self.is_alive() || listed.elapsed() >= LISTING_INTERVAL
    }

    /// Finishes the record's point in the partitions, and finds out whether they all hold it.
    fn check_partitions(
        &mut self,
        record: StandbyRecord,
        records: Arc<RingRecords>,
    ) -> Result<Round, Diagnostic> {
        let stage = record.point.as_ref().map(|point| point.stage);
        let known =
            self.checked.take().filter(|known| known.stage == stage && known.at.elapsed() < CHECK_INTERVAL);
        let checked = known.map_or_else(|| self.inspect(stage), Ok)?;
        let held = if checked.is_whole { record.point.clone() } else { None };
        let (stage_max, partitions) = (checked.stage_max.max(record.stage), checked.partitions);
        self.checked = Some(checked);
        Ok(Round { record, records, held, stage_max, partitions })
    }

    fn inspect(&self, stage: Option<u64>) -> Result<Checked, Diagnostic> {
        let reply = self.ring.call(|api| async move { api.ask_standby(StandbyRequest::Inspect).await })?;
        let StandbyReply::States { partitions, states } = reply else { return Err(unexpected_reply(reply)) };
        let (mut stage_max, mut is_whole) = (0, true);
        for state in states {
            match state {
                RestoreState::Standby(state) => {
                    stage_max = stage_max.max(state.stage);
                    is_whole &= Some(state.point) == stage;
                }
                RestoreState::None | RestoreState::Demoted { .. } => is_whole = false,
                RestoreState::Loading(_) | RestoreState::Finished(_) => return Err(not_a_standby()),
            }
        }
        // The point may be committed but not yet applied. Only a partition that refuses to apply it has lost
        // it.
        if let (Some(stage), false) = (stage, is_whole) {
            let lost = self.ring.step(stage, StandbyStep::Apply)?;
            is_whole = lost == 0;
            if !is_whole {
                warn!(
                    partitions = lost,
                    "the standby has lost a part of its point, and has to be loaded again"
                );
            }
        }
        Ok(Checked { stage, is_whole, stage_max, partitions, at: Instant::now() })
    }

    /// The header of the standby's link, if it can still be read.
    fn held_header(&mut self, source: &Source, point: &Point) -> Option<Header> {
        if self.header.as_ref().is_none_or(|(file, _)| *file != point.file) {
            let header = source.header(&point.file).ok().filter(|header| header.time_ms == point.time_ms);
            self.header =
                header.map(|header| (point.file.clone(), Header { ring_records: Bytes::new(), ..header }));
        }
        self.header.as_ref().map(|(_, header)| header.clone())
    }

    /// Loads the next point towards the newest. Returns the name of the link that it has reached, or `None`
    /// if there was nothing to do.
    fn advance(
        &mut self,
        source: &Source,
        newest: &Newest,
        round: &Round,
    ) -> Result<Option<String>, Diagnostic> {
        let header = round.held.as_ref().and_then(|point| self.held_header(source, point));
        let held = round.held.as_ref().map(|point| (point, header.as_ref()));
        let last = newest.links.len() - 1;
        let plan = match &round.held {
            Some(point) if self.is_named() && point.file == newest.links[last].name => Plan::Stay,
            // The standby may hold another branch, to which no delta fits.
            Some(point) if self.is_named() || point.fork.is_some() => Plan::Full(last),
            Some(_) | None => plan::choose(&newest.links, held, |name| source.header(name))?,
        };
        self.tenure = newest.tenure.to_string();
        let _memory = self.ring.api.account().force(Class::Backups, BUFFER_BYTES);
        // A delta that cannot be applied leads to the same point by a comparison of all data.
        let last = match (&plan, &header) {
            (Plan::Stay, _) => return Ok(None),
            (Plan::Next(number) | Plan::Across(number), Some(header)) => {
                if self.apply_delta(source, newest, round, (*number, header), plan == Plan::Next(*number))? {
                    return Ok(Some(newest.links[*number].name.clone()));
                }
                *number
            }
            (Plan::Next(number) | Plan::Across(number) | Plan::Full(number), _) => *number,
        };
        self.load_newest_whole(source, newest, last)?;
        Ok(Some(newest.links[last].name.clone()))
    }

    /// Loads the point of this link. If its chain is broken, the standby takes the last whole point before it
    /// returns the error.
    fn load_newest_whole(
        &mut self,
        source: &Source,
        newest: &Newest,
        mut last: usize,
    ) -> Result<(), Diagnostic> {
        let mut first_error = None;
        for _ in 0..=FALLBACKS_MAX {
            // An abandoned stage has changed the record.
            let (record, records) = self.ring.call(|api| async move { StandbyRecord::sync(&api).await })?;
            let round = self.check_partitions(record.unwrap_or_default(), records)?;
            let mut whole_links = last;
            let Err(error) = self.load(source, newest, &round, last, &mut whole_links) else { break };
            // This only classifies the error, so the number is unused. An earlier point is tried if the link
            // itself is at fault, unless the operator has named this point.
            let broken = BrokenChainLink { number: 0, error };
            let is_lasting = broken.is_lasting() && !self.is_named();
            first_error.get_or_insert(broken.error);
            let Some(earlier) = whole_links.min(last).checked_sub(1).filter(|_| is_lasting) else { break };
            last = earlier;
        }
        first_error.map_or(Ok(()), Err)
    }

    /// If it finds a broken link, it sets `whole_links` to the number of those before it.
    fn load(
        &mut self,
        source: &Source,
        newest: &Newest,
        round: &Round,
        last: usize,
        whole_links: &mut usize,
    ) -> Result<(), Diagnostic> {
        let (name, files) = (&newest.links[last].name, source.files(newest, last)?);
        let chain = Chain::new(Rc::<PointFiles>::clone(&files), u32::try_from(last).unwrap_or(u32::MAX));
        let result = self.load_chain(&chain, round, (name, &source.path(name)));
        *whole_links = files.whole_links.get().unwrap_or(last);
        result
    }

    fn load_chain(
        &mut self,
        chain: &Chain,
        round: &Round,
        (name, path): (&str, &str),
    ) -> Result<(), Diagnostic> {
        let unreadable = |error: FileError| error.diagnose(path);
        let mut content = chain.read().map_err(unreadable)?;
        let mut reader = Reader::open(&mut content, "").map_err(unreadable)?;
        let header = whole_header(&reader).map_err(unreadable)?;
        let is_older =
            |point: &Point| header.time_ms < point.time_ms && point.fork.is_none() && !self.is_named();
        if round.held.as_ref().is_some_and(|point| is_older(point) || point.file == name) {
            return Err(plan::older_than_held());
        }
        // A standby that holds a point compares the backup with its data, instead of loading it from nothing.
        let is_compared = round.held.is_some();
        info!(file = path, is_compared, "the standby reads a full backup");
        self.note(|progress| path.clone_into(&mut progress.reading));
        let number = self.begin(round, &header)?;
        Stage::new(&self.ring, number, round.partitions, path, &header).add_full(&mut reader, is_compared)?;
        let sha256 = chain.last_sha256().or(reader.sha256()).unwrap_or_default();
        self.commit(number, (name, sha256), &header, Some(header.ring_records.clone()))?;
        self.note(|progress| progress.damage.clear());
        Ok(())
    }

    /// Applies the delta with this number to the point that has this header. `is_next` says that the delta
    /// directly follows that point, as opposed to `Plan::Across`, where it begins before the point. Returns
    /// false if the standby's data does not fit it.
    fn apply_delta(
        &mut self,
        source: &Source,
        newest: &Newest,
        round: &Round,
        (number, held): (usize, &Header),
        is_next: bool,
    ) -> Result<bool, Diagnostic> {
        let name = &newest.links[number].name;
        let (path, mut content) = (source.path(name), source.delta(newest, name)?);
        let mut reader = Reader::open_link(&mut content).map_err(|error| error.diagnose(&path))?;
        let header = whole_header(&reader).map_err(|error| error.diagnose(&path))?;
        let unlinked = |cause: &str| FileError::Unlinked(cause.to_owned()).diagnose(&path);
        let link = header
            .link
            .as_ref()
            .filter(|link| link.number > 0)
            .ok_or_else(|| unlinked("it is not a delta"))?;
        let partitions = link.partitioning().ok_or_else(|| unlinked("it names no partitions"))?;
        let end = round.held.as_ref().and_then(|point| ChainEnd::new(held, point.sha256));
        if is_next && !end.is_some_and(|end| end.is_followed_by(&header)) {
            return Err(unlinked("it was not written after the link that the standby holds"));
        } else if !is_next && !follows_across(source, newest, number, held, &header)? {
            return Ok(false);
        }
        let records = changed_records(source, newest, held.link.as_ref(), &header)?;
        let stage = self.begin(round, &header)?;
        if !Stage::new(&self.ring, stage, round.partitions, &path, &header)
            .add_delta(&mut reader, partitions)?
        {
            warn!(file = path, "a delta keeps an entry that the standby lacks, so all data is compared");
            return Ok(false);
        }
        self.commit(stage, (name, reader.sha256().unwrap_or_default()), &header, records)?;
        self.header = Some((name.clone(), Header { ring_records: Bytes::new(), ..header }));
        if !is_next {
            info!(file = path, "the standby has moved on to another chain without reading its full backup");
            let skipped = newest.links[..number].iter().map(|link| link.name.clone());
            self.ring.api.administration.standby.set_skipped(skipped.collect());
        }
        Ok(true)
    }

    /// Logs a step, and pauses if a test has asked for that.
    fn announce(&self, stage: u64, step: &str) {
        debug!(stage, "the standby {step}");
        if let Some(pause) = self.settings.step_pause {
            std::thread::sleep(pause);
        }
    }

    /// Takes the next stage's number, which ends every earlier stage, and begins it in all partitions.
    fn begin(&self, round: &Round, header: &Header) -> Result<u64, Diagnostic> {
        let stage = round.stage_max + 1;
        let record = StandbyRecord {
            source: Some(header.ring),
            stage,
            point: round.held.clone(),
            ..round.record.clone()
        };
        let (read, is_allowed) = (Arc::clone(&round.records), record.promotion == Promotion::NotAsked);
        if !is_allowed
            || !self.ring.call(move |api| async move { record.replace(&api, &read, Vec::new()).await })?
        {
            return Err(superseded());
        }
        self.announce(stage, "begins a stage");
        let first_version = header.version_max.saturating_add(1);
        let step = match &round.held {
            Some(point) => StandbyStep::Begin { point: point.stage, first_version },
            None => StandbyStep::Reset { first_version },
        };
        if self.ring.step(stage, step)? > 0 {
            return Err(superseded());
        }
        self.announce(stage, "stages a link");
        Ok(stage)
    }

    /// Makes a stage the standby's point, together with the source's records if they have changed, and
    /// applies it.
    fn commit(
        &mut self,
        stage: u64,
        (file, sha256): (&str, [u8; 32]),
        header: &Header,
        saved: Option<Bytes>,
    ) -> Result<(), Diagnostic> {
        self.announce(stage, "commits a link");
        let (record, read) = self.ring.call(|api| async move { StandbyRecord::sync(&api).await })?;
        let is_open =
            |record: &StandbyRecord| record.stage == stage && record.promotion == Promotion::NotAsked;
        let record = record.filter(is_open).ok_or_else(superseded)?;
        let (writes, has_former_prefixes) = match saved {
            Some(saved) => replacing_writes(&read, saved).map_err(|error| error.diagnose(file))?,
            None => (Vec::new(), record.point.as_ref().is_some_and(|point| point.has_former_prefixes)),
        };
        let (time_ms, version_max) = (header.time_ms, header.version_max);
        let (file, tenure) = (file.to_owned(), self.tenure.clone());
        let point =
            Point { stage, file, sha256, time_ms, version_max, has_former_prefixes, tenure, fork: None };
        let record = StandbyRecord { point: Some(point), ..record };
        if !self.ring.call(move |api| async move { record.replace(&api, &read, writes).await })? {
            return Err(superseded());
        }
        self.announce(stage, "applies a link");
        if self.ring.step(stage, StandbyStep::Apply)? > 0 {
            return Err(superseded());
        }
        self.announce(stage, "has applied a link");
        if let Some(checked) = &mut self.checked {
            (checked.stage, checked.is_whole, checked.at) = (Some(stage), true, Instant::now());
        }
        Ok(())
    }
}

/// Whether a delta really begins at the link that is listed before it, and ends after the standby's point.
fn follows_across(
    source: &Source,
    newest: &Newest,
    number: usize,
    held: &Header,
    delta: &Header,
) -> Result<bool, Diagnostic> {
    let start = source.header(&newest.links[number - 1].name)?;
    let sha256 = delta.link.as_ref().and_then(|link| <[u8; 32]>::try_from(&link.previous_sha256[..]).ok());
    let end = sha256.and_then(|sha256| ChainEnd::new(&start, sha256));
    Ok(end.is_some_and(|end| end.is_followed_by(delta))
        && plan::precedes(&start, held)
        && plan::precedes(held, delta))
}

/// The source's records at a delta, unless they are those of the standby's link.
fn changed_records(
    source: &Source,
    newest: &Newest,
    held: Option<&ChainLink>,
    delta: &Header,
) -> Result<Option<Bytes>, Diagnostic> {
    let Some(link) = &delta.link else { return Ok(None) };
    if held.is_some_and(|held| held.ring_records_sha256 == link.ring_records_sha256) {
        return Ok(None);
    }
    // A delta whose records have not changed only names the link that has them.
    let holder = usize::try_from(link.ring_records_number).ok().and_then(|number| newest.links.get(number));
    let name = holder.map(|holder| holder.name.as_str()).unwrap_or_default();
    let records = if link.ring_records_number == link.number {
        delta.ring_records.clone()
    } else {
        source.header(name)?.ring_records
    };
    // Only the hash of the records is compared, so zeros stand in for the hash of the file.
    if !ChainEnd::new(delta, [0; 32]).is_some_and(|end| end.has_ring_records(&records)) {
        let cause = "it does not hold the users and indexes that its chain names".to_owned();
        return Err(FileError::Unlinked(cause).diagnose(&source.path(name)));
    }
    Ok(Some(records))
}

/// The writes that give the standby exactly the saved users, roles, indexes and rules. Also returns whether
/// those users lack the mark of feature level 7.
fn replacing_writes(current: &RingRecords, field: Bytes) -> Result<(Vec<RecordWrite>, bool), FileError> {
    let saved =
        ring_records::decode(field).map(|record| record.map(|record| (Key::new(&record.key), record.value)));
    let mut saved = saved.collect::<Result<BTreeMap<Key, Bytes>, FileError>>()?;
    let has_users = saved.keys().any(|key| key.as_bytes().starts_with(ring_users::PREFIX.as_bytes()));
    let has_former_prefixes = has_users && !saved.contains_key(&Key::new(BACKUP_MARK));
    saved.retain(|key, _| REPLACED_PREFIXES.iter().any(|prefix| key.as_bytes().starts_with(prefix)));
    let own = REPLACED_PREFIXES.into_iter().flat_map(|prefix| current.with_prefix(prefix));
    let removed = own.filter(|(key, _)| !saved.contains_key(*key));
    let mut writes: Vec<_> = removed.map(|(key, _)| RecordWrite { key: key.clone(), bytes: None }).collect();
    for (key, value) in saved {
        if current.get(key.as_bytes()).is_none_or(|record| record.bytes() != &value[..]) {
            writes.push(RecordWrite { key, bytes: Some(value.into()) });
        }
    }
    Ok((writes, has_former_prefixes))
}

fn with_memory_advice(error: Diagnostic) -> Diagnostic {
    if error.code != errors::MEMORY_FULL && error.code != errors::REQUEST_MEMORY_EXHAUSTED {
        return error;
    }
    Diagnostic::new(
        error.code,
        "the standby has too little memory or disk space for the next link",
        "it holds a link beside its data until the link is complete",
        "add nodes, raise --max-memory (KVNODE_MAX_MEMORY) or free disk space",
    )
}

fn not_a_standby() -> Diagnostic {
    Diagnostic::new(
        errors::RING_NOT_EMPTY,
        "this ring cannot be a standby",
        "a restore has begun in it",
        "start the nodes with empty data directories, or remove --standby-of",
    )
}

fn succeeded_by(ring: RingId, other: RingId) -> Diagnostic {
    Diagnostic::new(
        errors::BACKUP_AMBIGUOUS,
        format!("the source {ring} is silent"),
        format!("another ring, {other}, has newer backups in the destination"),
        format!("if that has taken the source's place, follow it with --standby-ring {other}"),
    )
}
