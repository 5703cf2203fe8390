//! The same faults for a ring that saves chains, and also links that are lost or rot.

use super::{Fault, fate_of, fault};
use crate::chain::test_ring::{RING, TestRing, Turn, points};
use crate::listing::Listing;
use crate::points::Reach;
use crate::save::Occasion;
use crate::storage::receipt;
use crate::test_bucket::{Fate, Objects, TestBucket};
use core::cell::{Cell, RefCell};
use proptest::prelude::*;
use proptest::sample::Index;
use std::assert_matches;

#[derive(Clone, Copy, Debug)]
enum Harm {
    Flip(Index),
    Truncate(Index),
    Delete {
        with_receipt: bool,
    },
    /// It gets the content of another link.
    Replace(Index),
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8),
    /// Deletes the keys from this one on.
    Delete(u8),
    Save {
        is_base: bool,
        garbles: bool,
        at: usize,
        fault: Fault,
    },
    /// A delta is saved at one request of a base.
    Overlap {
        at: usize,
    },
    TakeOver,
    ToggleLock,
    Undelete,
    Wait {
        hours: u64,
    },
    Harm(Index, Harm),
}

struct World {
    objects: Objects,
    ring: TestRing,
    /// For each file that was harmed, the texts that would name it.
    harmed: RefCell<Vec<String>>,
}

impl World {
    fn new() -> World {
        World { objects: Objects::default(), ring: TestRing::new(), harmed: RefCell::default() }
    }

    /// Returns the number of requests.
    fn save(&self, is_base: bool, garbles: bool, at: usize, fault: &Fault) -> usize {
        let (requests, is_dead) = (Cell::new(0), Cell::new(false));
        let take_over = |crash_at| {
            if !is_base {
                self.ring.take_over();
            }
            self.ring.put([0]);
            self.save(is_base, false, crash_at, &Fault::Crash { is_served: true });
        };
        let fate = |_: &str| {
            fate_of(requests.replace(requests.get() + 1) == at, fault, garbles, &is_dead, &take_over)
        };
        let bucket = &TestBucket { objects: &self.objects, fate: &fate };
        if is_base {
            _ = self.ring.attempt(bucket, Occasion::Schedule, true, &is_dead);
        } else {
            let turn = self.ring.turn(bucket, &is_dead);
            assert!(!matches!(turn, Ok(Turn::Forked(_))), "one ring takes itself for two");
            if is_dead.get() {
                self.ring.take_over();
            }
        }
        requests.get()
    }

    fn overlap(&self, at: usize) {
        let requests = Cell::new(0);
        let fate = |_: &str| {
            if requests.replace(requests.get() + 1) == at {
                self.ring.put_and_save(&TestBucket::reliable(&self.objects), 1);
            }
            Fate::Served
        };
        self.ring.save_base(&TestBucket { objects: &self.objects, fate: &fate });
    }

    fn harm(&self, which: Index, harm: Harm) {
        let listed = points(&TestBucket::reliable(&self.objects), None, Reach::Ranges);
        let mut objects = self.objects.current.borrow_mut();
        let names: Vec<&String> =
            listed.all().iter().filter(|point| point.bytes > 0).map(|point| &point.name).collect();
        if names.is_empty() {
            return;
        }
        let name = *which.get(&names);
        let mut bytes = objects.remove(name).unwrap();
        let length = bytes.len();
        match harm {
            Harm::Flip(offset) => bytes[offset.index(length)] ^= 1,
            Harm::Truncate(end) => bytes.truncate(end.index(length).max(1)),
            Harm::Replace(other) => bytes = objects.get(*other.get(&names)).cloned().unwrap_or(bytes),
            Harm::Delete { with_receipt } => {
                bytes.clear();
                objects.retain(|other, _| !with_receipt || *other != receipt(name));
            }
        }
        objects.extend((!bytes.is_empty()).then(|| (name.clone(), bytes)));
        // Its sequence number and its place are known even if its name is lost.
        let (parts, mut harmed) = (Vec::from_iter(name.split('-')), self.harmed.borrow_mut());
        harmed.push(name.clone());
        harmed.push(match parts[4].parse::<u32>() {
            Ok(number) => format!("delta {number} of kvnode-r-{}-{}", parts[2], parts[3]),
            Err(_) => format!("{}-*.backup", parts[3]),
        });
    }

    fn apply(&self, step: &Step) {
        match step {
            Step::Put(key) => self.ring.put(*key..key + 3),
            Step::Delete(first) => self.ring.delete(|key| key >= *first),
            Step::Save { is_base, garbles, at, fault } => {
                self.ring.put([0]);
                self.save(*is_base, *garbles, *at, fault);
            }
            Step::Overlap { at } => self.overlap(*at),
            Step::TakeOver => self.ring.take_over(),
            Step::ToggleLock => self.objects.is_write_once.set(!self.objects.is_write_once.get()),
            Step::Undelete => self.objects.current.borrow_mut().clone_from(&self.objects.replica.borrow()),
            Step::Wait { hours } => self.ring.wait(hours * 3600),
            Step::Harm(which, harm) => self.harm(*which, *harm),
        }
        self.check(false);
    }

    /// Checks the newest point or all, in the bucket and in its replica. `TestRing::restore` checks that the
    /// data is right.
    fn check(&self, checks_all: bool) {
        for harmed in [&self.harmed.borrow()[..], &[]] {
            let bucket = &TestBucket::reliable(&self.objects);
            let listed = points(bucket, None, if checks_all { Reach::Ranges } else { Reach::Point });
            assert_eq!(Listing::read(bucket, None).unwrap().last_fork_mark(RING, u64::MAX), None);
            assert!(listed.all().iter().all(|point| !point.is_forked), "{listed:?}");
            let missing = listed.chains().into_iter().find_map(|chain| chain.missing);
            assert!(missing.is_none() || !harmed.is_empty(), "a chain has lost {missing:?}");
            let mut newest = None;
            for point in listed.all().iter().rev().take(if checks_all { usize::MAX } else { 1 }) {
                match self.ring.restore(bucket, &listed, point) {
                    Ok((state, _)) => newest = newest.or(Some(state)),
                    Err(error) => {
                        let text = error.to_string();
                        assert!(
                            harmed.iter().any(|name| text.contains(name)),
                            "{text} names none of {harmed:?}"
                        );
                    }
                }
            }
            assert!(
                newest >= self.ring.saved_state.get() || !harmed.is_empty(),
                "a restore would go back: {listed:?}"
            );
            self.objects.current.swap(&self.objects.replica);
        }
    }

    /// The ring finds out what has happened to its chain, and saves itself again.
    fn recover(&self) {
        let bucket = &TestBucket::reliable(&self.objects);
        let find_damage = |id| self.ring.with_job(bucket, |job| job.find_damage(id)).unwrap();
        self.ring.take_over();
        if self.ring.recorded().is_none_or(|id| find_damage(id).is_some()) {
            self.ring.save_base(bucket);
        }
        assert_matches!(self.ring.put_and_save(bucket, 0), Turn::Saved, "earlier faults prevent a delta");
        assert_eq!(self.ring.restore_at(bucket, None), Ok(self.ring.state()));
    }
}

fn step() -> impl Strategy<Value = Step> {
    let save =
        |is_base, requests: usize| {
            (prop::bool::weighted(0.05), 0..requests, fault())
                .prop_map(move |(garbles, at, fault)| Step::Save { is_base, garbles, at, fault })
        };
    prop_oneof![
        4 => (0..12_u8).prop_map(Step::Put),
        2 => (0..12_u8).prop_map(Step::Delete),
        16 => save(false, 14),
        6 => save(true, 40),
        2 => (0..12_usize).prop_map(|at| Step::Overlap { at }),
        2 => Just(Step::TakeOver),
        1 => Just(Step::ToggleLock),
        1 => Just(Step::Undelete),
        8 => (0..30_u64).prop_map(|hours| Step::Wait { hours }),
    ]
}

fn harm() -> impl Strategy<Value = Step> {
    let harm = prop_oneof![
        any::<Index>().prop_map(Harm::Flip),
        any::<Index>().prop_map(Harm::Truncate),
        any::<bool>().prop_map(|with_receipt| Harm::Delete { with_receipt }),
        any::<Index>().prop_map(Harm::Replace),
    ];
    (any::<Index>(), harm).prop_map(|(which, harm)| Step::Harm(which, harm))
}

fn run(steps: &[Step]) {
    let world = World::new();
    steps.iter().for_each(|step| world.apply(step));
    world.recover();
    world.check(true);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 16, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow, but in the gate"]
    fn every_point_is_whole_and_the_newest_has_all_that_was_recorded(steps in prop::collection::vec(step(), 0..120)) {
        run(&steps);
    }

    #[test]
    #[ignore = "slow, but in the gate"]
    fn a_missing_or_damaged_link_is_named_and_never_gives_wrong_data(
        steps in prop::collection::vec(prop_oneof![12 => step(), 1 => harm()], 0..80),
    ) {
        run(&steps);
    }
}

#[test]
fn a_crash_or_a_takeover_at_any_request_breaks_no_chain() {
    for fault in [
        Fault::Crash { is_served: false },
        Fault::Crash { is_served: true },
        Fault::Pause { crash_at: usize::MAX },
    ] {
        for is_base in [false, true] {
            let world = World::new();
            let bucket = &TestBucket::reliable(&world.objects);
            world.ring.put(0..3);
            // With so many chains, each base also deletes one.
            let save = |at| {
                world.ring.wait(7 * 3600);
                world.ring.save_base(bucket);
                (0..2).for_each(|key| drop(world.ring.put_and_save(bucket, key)));
                world.ring.wait(7 * 3600);
                world.ring.put([2]);
                world.ring.take_over();
                let requests = world.save(is_base, false, at, &fault);
                let listed = points(bucket, None, Reach::Ranges);
                assert!(listed.chains().iter().all(|chain| chain.missing.is_none()), "{listed:?}");
                assert!(
                    world
                        .ring
                        .restore(bucket, &listed, listed.all().last().unwrap())
                        .ok()
                        .map(|(state, _)| state)
                        >= world.ring.saved_state.get()
                );
                world.recover();
                requests
            };
            let requests = (0..7).map(|_| save(usize::MAX)).max().unwrap();
            (0..requests).for_each(|at| _ = save(at));
            assert!(points(bucket, None, Reach::Ranges).chains().len() < 8, "no chain was deleted");
        }
    }
}
