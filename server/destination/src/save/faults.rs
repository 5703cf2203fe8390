//! Drives a bucket through crashes at every request, refused deletions, undeleted objects, two writers and
//! clock jumps.

mod chains;

use super::tests::file;
use super::*;
use crate::encryption::BackupKeys;
use crate::pace::Supervision;
use crate::storage::{RECEIPT_SUFFIX, Storage};
use crate::test_bucket::{Fate, Objects, TestBucket};
use backup::Reader;
use core::cell::{Cell, RefCell};
use proptest::prelude::*;
use std::io::Cursor;

const RING: RingId = RingId(1);

/// What happens at one request of an attempt.
#[derive(Clone, Debug)]
enum Fault {
    /// The node dies just before or just after it.
    Crash {
        is_served: bool,
    },
    Once(Fate),
    /// The node pauses, and another takes over. That one may crash at a request of its own.
    Pause {
        crash_at: usize,
    },
}

/// The fate of a request. The fault strikes at the one that `is_due`.
fn fate_of(
    is_due: bool,
    fault: &Fault,
    garbles: bool,
    is_dead: &Cell<bool>,
    take_over: &dyn Fn(usize),
) -> Fate {
    match (is_due, fault) {
        _ if is_dead.get() => Fate::Refused,
        (true, Fault::Once(fate)) => *fate,
        (true, Fault::Crash { is_served }) => {
            is_dead.set(true);
            if *is_served { Fate::Unanswered } else { Fate::Refused }
        }
        (is_due, _) => {
            if let (true, Fault::Pause { crash_at }) = (is_due, fault) {
                take_over(*crash_at);
            }
            if garbles { Fate::Garbled } else { Fate::Served }
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Attempt { has_changed: bool, garbles: bool, at: usize, fault: Fault },
    ToggleLock,
    Undelete,
    SetClock(u64),
}

/// A ring, its record of the schedule, and its bucket.
#[derive(Default)]
struct World {
    objects: Objects,
    version: Cell<u64>,
    clock_s: Cell<u64>,
    sequence: Cell<u64>,
    is_running: Cell<bool>,
    failures: Cell<u32>,
    last: RefCell<Option<Saved>>,
    /// The newest backup that any attempt has reported, and the version in it.
    newest: Cell<Option<(BackupName, u64)>>,
}

struct Claim<'a> {
    world: &'a World,
    sequence: u64,
    taken: Cell<u64>,
}

impl SavedRing for Claim<'_> {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        self.taken.set(self.world.version.get());
        Ok((self.world.clock_s.get(), Box::new(Cursor::new(file(RING.0, self.taken.get())))))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        let superseded = || Diagnostic::new(errors::BACKUP_INTERRUPTED, "superseded", "", "");
        (self.world.sequence.get() == self.sequence).then_some(()).ok_or_else(superseded)
    }
}

impl World {
    /// Returns the number of requests, and whether the attempt has recorded a success.
    fn attempt(&self, garbles: bool, at: usize, fault: &Fault) -> (usize, bool) {
        let (requests, is_dead) = (Cell::new(0), Cell::new(false));
        let take_over = |crash_at| _ = self.attempt(false, crash_at, &Fault::Crash { is_served: true });
        let fate = |_: &str| {
            fate_of(requests.replace(requests.get() + 1) == at, fault, garbles, &is_dead, &take_over)
        };
        self.failures.set(self.failures.get() + u32::from(self.is_running.replace(true)));
        self.sequence.set(self.sequence.get() + 1);
        let (claim, previous) = (
            Claim { world: self, sequence: self.sequence.get(), taken: Cell::new(0) },
            self.last.borrow().clone(),
        );
        let job = SaveJob {
            transfer: Transfer {
                storage: &TestBucket { objects: &self.objects, fate: &fate },
                keys: &BackupKeys::default(),
                supervision: &Supervision::without_rests(),
            },
            ring: RING,
            sequence: claim.sequence,
            failures: self.failures.get(),
            previous: previous.as_ref(),
            occasion: Occasion::Schedule,
            bytes_estimate: 0,
        };
        let saved = job.run(&claim).ok().map(|end| end.saved);
        self.newest.set(self.newest.get().max(saved.as_ref().map(|saved| (saved.name, claim.taken.get()))));
        let is_recorded = !is_dead.get() && claim.confirm_claim().is_ok();
        if is_recorded {
            self.is_running.set(false);
            self.failures.set(if saved.is_some() { 0 } else { self.failures.get() + 1 });
            self.last.replace(saved.clone().or(previous));
        }
        self.check();
        (requests.get(), is_recorded && saved.is_some())
    }

    fn apply(&self, step: &Step) {
        match step {
            Step::Attempt { has_changed, garbles, at, fault } => {
                self.version.set(self.version.get() + u64::from(*has_changed));
                self.attempt(*garbles, *at, fault);
            }
            Step::ToggleLock => self.objects.is_write_once.set(!self.objects.is_write_once.get()),
            Step::Undelete => self.objects.current.borrow_mut().clone_from(&self.objects.replica.borrow()),
            Step::SetClock(time_s) => self.clock_s.set(*time_s),
        }
        self.check();
    }

    fn save_reliably(&self) -> usize {
        self.version.set(self.version.get() + 1);
        let (requests, has_succeeded) = self.attempt(false, usize::MAX, &Fault::Once(Fate::Served));
        assert!(has_succeeded, "earlier faults prevent a backup");
        requests
    }

    /// Checks the bucket, and its replica.
    fn check(&self) {
        for _ in 0..2 {
            self.check_current();
            self.objects.current.swap(&self.objects.replica);
        }
    }

    fn check_current(&self) {
        let bucket = &TestBucket::reliable(&self.objects);
        let listing = Listing::read(bucket, None).unwrap();
        assert_eq!(listing.last_fork_mark(RING, u64::MAX), None, "one ring takes itself for two");
        let version_in = |name: BackupName| {
            let mut content = bucket.read(&name.to_string()).unwrap();
            Reader::open(&mut content, "").and_then(backup::verify).unwrap().entry_version_max
        };
        let listed: Vec<BackupName> = listing.published().map(|(name, _)| name).collect();
        let selected = listed.last().map(|name| (*name, version_in(*name)));
        let Some((name, version)) = self.newest.get() else { return };
        assert!(listed.contains(&name) && version_in(name) == version, "{name} is lost: {listing:?}");
        assert!(
            selected.is_some_and(|(_, selected)| selected >= version),
            "a restore would go back: {listing:?}"
        );
        // A backup that was verified but never reported counts too.
        let confirmed = self
            .objects
            .replica
            .borrow()
            .keys()
            .rev()
            .find_map(|name| BackupName::parse(name.strip_suffix(RECEIPT_SUFFIX)?));
        assert!(listed.last().copied() >= confirmed, "{confirmed:?} is lost: {listing:?}");
    }
}

fn fault() -> impl Strategy<Value = Fault> {
    prop_oneof![
        any::<bool>().prop_map(|is_served| Fault::Crash { is_served }),
        prop_oneof![Just(Fate::Refused), Just(Fate::Unanswered)].prop_map(Fault::Once),
        (0..20_usize).prop_map(|crash_at| Fault::Pause { crash_at }),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let attempt = (prop::bool::weighted(0.8), prop::bool::weighted(0.1), 0..24_usize, fault());
    prop_oneof![
        12 => attempt.prop_map(|(has_changed, garbles, at, fault)| Step::Attempt { has_changed, garbles, at, fault }),
        1 => Just(Step::ToggleLock),
        1 => Just(Step::Undelete),
        1 => (0..200_000_000_u64).prop_map(Step::SetClock),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 16, ..ProptestConfig::default() })]

    #[test]
    fn the_newest_verified_backup_is_always_listed_and_restorable(steps in prop::collection::vec(step(), 0..40)) {
        let world = World::default();
        steps.iter().for_each(|step| world.apply(step));
        world.save_reliably();
    }
}

#[test]
fn a_crash_or_a_takeover_at_any_request_loses_nothing() {
    for fault in [
        Fault::Crash { is_served: false },
        Fault::Crash { is_served: true },
        Fault::Pause { crash_at: usize::MAX },
    ] {
        for is_write_once in [false, true] {
            let world = World::default();
            world.objects.is_write_once.set(is_write_once);
            // With so many, each attempt also thins out.
            let requests = (0..14).map(|_| world.save_reliably()).last().unwrap();
            for at in 0..requests {
                world.apply(&Step::Attempt { has_changed: true, garbles: false, at, fault: fault.clone() });
                world.save_reliably();
            }
        }
    }
}
