use super::test_ring::{RING, TestRing, Turn, points};
use super::*;
use crate::directory::Directory;
use crate::name::is_delta;
use crate::points::{Points, Reach};
use crate::save::Occasion;
use crate::storage::{Storage, partial, receipt};
use crate::test_bucket::{Fate, Objects, TestBucket};
use crate::{manual, origin};
use age::secrecy::ExposeSecret;
use core::cell::{Cell, RefCell};
use std::assert_matches;
use std::io::Write;

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;

#[expect(deprecated, reason = "a secret has an X25519 key")]
fn new_key() -> String {
    age::x25519::Identity::generate().to_string().expose_secret().to_owned()
}

fn with_keys(ring: TestRing, keys: &[&String]) -> TestRing {
    let mut ring = ring;
    ring.keys = BackupKeys::parse(keys).unwrap();
    ring
}

/// Saves a base and some deltas, and returns the names of all of them.
fn save_chain(ring: &TestRing, storage: &dyn Storage, deltas: u8) -> Vec<String> {
    let base = ring.save_base(storage);
    assert_eq!(base.untidy, None);
    let delta = |key| {
        assert_matches!(ring.put_and_save(storage, key), Turn::Saved);
        ring.recorded().unwrap().file()
    };
    [base.saved.name.to_string()].into_iter().chain((0..deltas).map(delta)).collect()
}

/// Saves a chain of two deltas in each of so many periods.
fn live(ring: &TestRing, storage: &dyn Storage, periods: u64, period_s: u64) {
    for _ in 0..periods {
        ring.wait(period_s - 3);
        save_chain(ring, storage, 2);
    }
}

fn exists(storage: &dyn Storage, name: &str) -> bool {
    storage.list(name).unwrap().contains_key(name)
}

fn why_broken(ring: &TestRing, storage: &dyn Storage) -> String {
    ring.take_over();
    let Turn::NeedsBase(Some(why)) = ring.save_delta(storage) else { panic!("the chain goes on") };
    why.to_string()
}

#[test]
fn every_point_of_a_chain_is_restored_from_a_bucket_and_from_a_directory() {
    let (folder, objects) = (tempfile::tempdir().unwrap(), Objects::default());
    let storages: [&dyn Storage; 2] = [&TestBucket::reliable(&objects), &Directory(folder.path().into())];
    for storage in storages {
        let (ring, mut expected) = (with_keys(TestRing::new(), &[&new_key()]), Vec::new());
        for step in 0..24 {
            ring.put([step, step + 1]);
            ring.delete(|key| key == step / 2);
            match step % 4 {
                0 => drop(ring.save_base(storage)),
                2 => drop((ring.take_over(), ring.save_delta(storage))),
                _ => drop(ring.save_delta(storage)),
            }
            expected.push((ring.now_s(), ring.state()));
            ring.wait(9);
        }
        for (time_s, state) in &expected {
            assert_eq!(&ring.restore_at(storage, Some(time_s + 5)).unwrap(), state);
        }
        let ranges = points(storage, None, Reach::Ranges)
            .chains()
            .into_iter()
            .map(|c| (c.range_s, c.deltas, c.missing));
        assert!(ranges.eq(expected.chunks(4).map(|chain| (Some((chain[0].0, chain[3].0)), 3, None))));
        assert!(
            points(storage, None, Reach::Point).has_older()
                && !points(storage, None, Reach::Ranges).has_older()
        );
        let seen_by_0_7 = storage.list("kvnode-").unwrap();
        assert!(seen_by_0_7.keys().all(|name| name.contains(".backup.age")), "{seen_by_0_7:?}");
        let mut deltas = storage.list("delta-").unwrap().into_keys().filter(|name| is_delta(name));
        assert!(deltas.all(|name| BackupKeys::default().decrypt(storage.read(&name).unwrap()).is_err()));
    }
}

#[test]
fn a_delta_takes_four_requests_and_an_idle_ring_writes_nothing() {
    let (objects, ring, requests) = (Objects::default(), TestRing::new(), RefCell::new(Vec::new()));
    let fate = |method: &str| {
        requests.borrow_mut().push(method.to_owned());
        Fate::Served
    };
    let bucket = &TestBucket { objects: &objects, fate: &fate };
    save_chain(&ring, bucket, 1);
    requests.take();
    ring.put_and_save(bucket, 7);
    assert_eq!(requests.take(), ["put", "get", "put", "get"]);
    ring.take_over();
    assert_matches!(ring.save_delta(bucket), Turn::Idle);
    assert_eq!(ring.with_job(bucket, |job| job.find_damage(ring.recorded().unwrap())), Ok(None));
    assert!(requests.take().iter().all(|method| ["list", "get"].contains(&method.as_str())));
}

#[test]
fn a_delta_counts_only_after_it_was_read_back() {
    for (failing, fate, files_left) in [("put", Fate::Garbled, 0), ("get", Fate::Refused, 1)] {
        let (objects, ring) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        save_chain(&ring, bucket, 1);
        let (before, fate) =
            (ring.state(), |method: &str| if method == failing { fate } else { Fate::Served });
        ring.put([9]);
        for _ in 0..3 {
            ring.turn(&TestBucket { objects: &objects, fate: &fate }, &Cell::new(false)).unwrap_err();
        }
        assert_eq!(
            (ring.restore_at(bucket, None), bucket.list("delta-").unwrap().len()),
            (Ok(before), 2 + files_left)
        );
        ring.save_delta(bucket);
        assert_eq!(ring.restore_at(bucket, None), Ok(ring.state()));
    }
}

#[test]
fn a_delta_that_fails_halfway_leaves_no_file_in_a_directory() {
    struct Failing(Diagnostic);
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            Err(std::io::Error::other(self.0.clone()))
        }
    }
    let (folder, mut ring) = (tempfile::tempdir().unwrap(), TestRing::new());
    let directory = &Directory(folder.path().into());
    ring.value_bytes = 100_000;
    save_chain(&ring, directory, 1);
    let (before, tip) = (directory.list("").unwrap(), ring.tip.borrow().clone().unwrap());
    ring.put(0..4);
    let delta = ring.delta(&tip).unwrap();
    let lost = Diagnostic::new(errors::BACKUP_INTERRUPTED, "a pin was lost", "", "");
    let mut content = Read::chain(&delta[..delta.len() / 2], Failing(lost));
    let error = ring.with_job(directory, |job| job.append(&tip, 0, &mut content)).unwrap_err();
    assert_eq!((error.code, directory.list("").unwrap()), (errors::BACKUP_INTERRUPTED, before));
}

#[test]
fn the_marker_of_an_interrupted_upload_is_removed_by_the_next_node() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let marker = partial(&save_chain(&ring, bucket, 1)[1].replace("-00001-", "-00002-"));
    bucket.write_empty(&marker).unwrap();
    ring.take_over();
    assert!(matches!(ring.put_and_save(bucket, 1), Turn::Saved) && !exists(bucket, &marker));
}

#[test]
fn a_missing_link_is_named_and_never_skipped() {
    for (lost, loses_receipt) in [(0, true), (1, true), (2, false), (2, true), (4, false)] {
        let (objects, ring) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        save_chain(&ring, bucket, 1);
        let names = save_chain(&ring, bucket, 4);
        bucket.delete(&names[lost]).unwrap();
        if loses_receipt {
            bucket.delete(&receipt(&names[lost])).unwrap();
        }
        let named = match (lost, loses_receipt) {
            (0, _) => "kvnode-r-0000000000000001-0000000002-*.backup".to_owned(),
            (_, true) => format!("delta {lost} of {}", names[0]),
            (_, false) => names[lost].clone(),
        };
        let chain = points(bucket, None, Reach::Ranges).chains().pop().unwrap();
        assert_eq!((chain.missing.as_ref(), chain.range_s.is_some()), (Some(&named), lost > 0));
        assert_eq!(usize::try_from(chain.deltas), Ok(lost.saturating_sub(1)));
        assert!(ring.restore_at(bucket, None).unwrap_err().message.contains(&named));
        assert!(why_broken(&ring, bucket).contains(&named));
        ring.save_base(bucket);
        assert_eq!(ring.restore_at(bucket, None), Ok(ring.state()));
    }
}

#[test]
fn the_first_delta_into_an_emptied_destination_ends_the_chain() {
    for deltas in [0, 2] {
        let (objects, ring) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        save_chain(&ring, bucket, deltas);
        assert_matches!(ring.save_delta(bucket), Turn::Idle);
        objects.current.borrow_mut().clear();
        ring.put([9]);
        ring.turn(bucket, &Cell::new(false)).unwrap_err();
        assert_matches!(ring.save_delta(bucket), Turn::NeedsBase(Some(_)));
    }
}

#[test]
fn rot_in_any_link_is_found_and_an_unreachable_bucket_is_not_taken_for_it() {
    for rotten in 0..3 {
        let (objects, ring) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        let (names, id) = (save_chain(&ring, bucket, 2), ring.recorded().unwrap());
        let fate = |method: &str| if method == "get" { Fate::Refused } else { Fate::Served };
        ring.with_job(&TestBucket { objects: &objects, fate: &fate }, |job| {
            assert!(job.find_damage(id).is_err() && job.open(id, &|| Ok(())).is_err());
        });
        *objects.current.borrow_mut().get_mut(&names[rotten]).unwrap().last_mut().unwrap() ^= 1;
        let damage = ring.with_job(bucket, |job| job.find_damage(id)).unwrap().unwrap();
        assert!(damage.message.contains(&names[rotten]), "{damage}");
    }
}

fn gap(ring: &TestRing, storage: &dyn Storage) -> Option<String> {
    ring.with_job(storage, |job| job.find_gap(ring.recorded().unwrap(), ring.now_s()))
        .unwrap()
        .map(|gap| gap.cause)
}

#[test]
fn a_link_that_a_restore_would_not_find_is_a_gap() {
    for (index, is_hidden) in (0..3).flat_map(|index| [(index, false), (index, true)]) {
        let (objects, ring) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        save_chain(&ring, bucket, 1);
        let names = save_chain(&ring, bucket, 2);
        assert_eq!(gap(&ring, bucket), None);
        if is_hidden {
            objects.walls.borrow_mut().push(names[index].clone());
        } else {
            objects.current.borrow_mut().retain(|name, _| !name.starts_with(&names[index]));
        }
        assert_ne!(ring.restore_at(bucket, None), Ok(ring.state()));
        assert!(gap(&ring, bucket).is_some(), "{index} {is_hidden}");
    }
}

#[test]
fn a_later_point_is_no_gap_unless_only_its_clock_makes_it_later() {
    let (objects, elsewhere, ring) = (Objects::default(), Objects::default(), TestRing::new());
    let (bucket, other) = (&TestBucket::reliable(&objects), &TestBucket::reliable(&elsewhere));
    save_chain(&ring, bucket, 1);
    ring.put([2]);
    ring.turn(bucket, &Cell::new(true)).unwrap_err();
    assert_eq!(gap(&ring, bucket), None, "a delta was not recorded");
    ring.attempt(bucket, Occasion::Schedule, true, &Cell::new(true)).unwrap_err();
    assert_eq!(gap(&ring, bucket), None, "a base was not recorded");
    let file = ring.clone().save_base(other).saved.name.to_string();
    let (manual, _) = manual::save(bucket, &ring.keys, &mut other.read(&file).unwrap()).unwrap();
    assert_eq!(gap(&ring, bucket), None);
    let earlier = ring.with_job(bucket, |job| job.find_gap(ring.recorded().unwrap(), ring.now_s() - HOUR_S));
    assert!(earlier.unwrap_err().cause.contains(&manual));
}

#[test]
fn the_delete_markers_of_old_chains_hide_no_point_and_cost_no_base() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let first = save_chain(&ring, bucket, 1);
    objects.current.borrow_mut().retain(|name, _| !name.starts_with(&first[1]));
    objects.walls.borrow_mut().push(first[1].clone());
    save_chain(&ring, bucket, 2);
    assert_eq!((ring.restore_at(bucket, None), gap(&ring, bucket)), (Ok(ring.state()), None));
    let base = ring.recorded().unwrap().sequence() + 1;
    for key in 0..16 {
        ring.save_base(bucket);
        ring.put_and_save(bucket, key);
    }
    assert!(ring.save_base(bucket).untidy.unwrap().cause.contains("a listing omits"));
    assert_eq!(Listing::bases(bucket, RING, base).unwrap().len(), 1);
}

#[test]
fn a_full_backup_that_the_listing_omits_is_not_saved() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let first = ring.save_base(bucket).saved.name;
    objects.walls.borrow_mut().push(format!("{first}~"));
    for is_base in [true, false] {
        ring.put([1]);
        let error = ring.attempt(bucket, Occasion::Schedule, is_base, &Cell::new(false)).unwrap_err();
        assert!(error.cause.contains("a listing omits"), "{error}");
    }
}

#[test]
fn a_link_that_is_listed_but_not_served_is_damage() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let names = save_chain(&ring, bucket, 2);
    bucket.write_empty(&crate::name::marker(RING)).unwrap();
    objects.archived.borrow_mut().push(names[1].clone());
    let damage = ring.with_job(bucket, |job| job.find_damage(ring.recorded().unwrap())).unwrap().unwrap();
    assert!(damage.cause.contains(&names[1]) && is_damage(&damage), "{damage}");
}

#[test]
fn a_link_whose_reads_are_throttled_is_no_damage() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let names = save_chain(&ring, bucket, 2);
    bucket.write_empty(&crate::name::marker(RING)).unwrap();
    let check = || ring.with_job(bucket, |job| job.find_damage(ring.recorded().unwrap()));
    objects.throttled.borrow_mut().push(names[1].clone());
    assert!(!is_damage(&check().unwrap_err()));
    objects.throttled.take();
    assert_eq!(check(), Ok(None));
}

#[test]
fn the_checks_of_an_idle_ring_have_a_bounded_cost() {
    let (objects, ring, requests) = (Objects::default(), TestRing::new(), RefCell::new(Vec::new()));
    let fate = |method: &str| {
        requests.borrow_mut().push(method.to_owned());
        Fate::Served
    };
    let bucket = &TestBucket { objects: &objects, fate: &fate };
    // The newest chains have no deltas, and later the one before the last has some.
    for (deltas, listings) in [(0, 4), (2, 3)] {
        (0..9).for_each(|_| drop(save_chain(&ring, bucket, deltas)));
        ring.save_base(bucket);
        requests.take();
        assert_eq!((gap(&ring, bucket), requests.take()), (None, vec!["list".to_owned(); listings]));
    }
    ring.save_delta(bucket);
    let tip = ring.tip.take().unwrap();
    let periods =
        [1, 4 << 20, 1 << 30].map(|base_bytes| Tip { base_bytes, ..tip.clone() }.periods_per_reread());
    assert_eq!(periods, [1, 1, 256]);
}

#[test]
fn a_link_that_was_replaced_by_a_valid_file_is_not_continued() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    save_chain(&ring, bucket, 1);
    let (copy, tip) = (ring.clone(), ring.tip.borrow().clone().unwrap());
    ring.put_and_save(bucket, 5);
    copy.put([6]);
    objects.current.borrow_mut().insert(ring.recorded().unwrap().file(), copy.delta(&tip).unwrap());
    assert!(why_broken(&ring, bucket).contains("is not the file that the ring has written"));
    assert!(ring.with_job(bucket, |job| job.find_damage(ring.recorded().unwrap())).unwrap().is_some());
}

#[test]
fn a_base_that_was_replaced_by_another_is_not_continued() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let [first, second] = [(); 2].map(|()| ring.save_base(bucket).saved.name.to_string());
    let content = objects.current.borrow()[&first].clone();
    objects.current.borrow_mut().insert(second, content);
    assert!(why_broken(&ring, bucket).contains("is not the file that the ring has written"));
}

#[test]
fn the_newest_point_is_found_behind_many_bases_that_the_ring_has_not_recorded() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    ring.save_base(bucket);
    for _ in 0..10 {
        ring.attempt(bucket, Occasion::Schedule, true, &Cell::new(true)).unwrap_err();
    }
    ring.put_and_save(bucket, 7);
    assert_eq!((ring.recorded().unwrap().sequence(), ring.restore_at(bucket, None)), (1, Ok(ring.state())));
}

#[test]
fn a_base_is_due_when_large_or_many_deltas_follow_it() {
    let (objects, mut ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    save_chain(&ring, bucket, 5);
    let small = ring.tip.borrow().clone().unwrap();
    assert!(small.delta_bytes > small.base_bytes && !small.is_base_due(&ring.keys));
    ring.value_bytes = 600 << 10;
    ring.delete(|_| true);
    ring.put(0..2);
    ring.save_base(bucket);
    let is_due = [0, 0, 0].map(|key| {
        // Another node must find the same sums.
        ring.take_over();
        ring.put_and_save(bucket, key);
        ring.tip.borrow().as_ref().unwrap().is_base_due(&ring.keys)
    });
    assert_eq!((is_due[0], is_due[2]), (false, true));

    let ChainLinkName::Delta(name) = small.id.name else { panic!("it is a base") };
    let after = |number| Tip {
        id: ChainLinkId { name: ChainLinkName::Delta(DeltaName { number, ..name }), ..small.id },
        ..small.clone()
    };
    assert!(after(DELTAS_DUE).is_base_due(&ring.keys) && !after(DELTAS_DUE).is_base_urgent());
    let refused = ring.with_job(bucket, |job| job.append(&after(DELTAS_MAX), 0, &mut &[][..])).unwrap_err();
    assert!(after(DELTAS_URGENT).is_base_urgent() && refused.cause.contains("10000 deltas"));
}

#[test]
fn the_old_chain_goes_on_while_a_base_is_written() {
    let (objects, ring, has_paused) = (Objects::default(), TestRing::new(), Cell::new(false));
    let bucket = &TestBucket::reliable(&objects);
    save_chain(&ring, bucket, 1);
    let fate = |method: &str| {
        if method == "put" && !has_paused.replace(true) {
            ring.put_and_save(bucket, 8);
        }
        Fate::Served
    };
    ring.save_base(&TestBucket { objects: &objects, fate: &fate });
    let kinds = || Vec::from_iter(points(bucket, None, Reach::Point).all().iter().map(|p| is_delta(&p.name)));
    assert_eq!((kinds(), ring.restore_at(bucket, None)), (vec![false, true, false, true], Ok(ring.state())));
    assert_matches!(ring.save_delta(bucket), Turn::Saved);
    assert_eq!((ring.recorded().unwrap().sequence(), ring.restore_at(bucket, None)), (2, Ok(ring.state())));
}

#[test]
fn a_full_backup_is_not_hidden_by_the_deltas_before_it() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    ring.save_base(bucket);
    ring.wait(1000 * DAY_S);
    ring.put_and_save(bucket, 1);
    ring.clock_ms.set(ring.clock_ms.get() - 1000 * DAY_S * 1000);
    ring.put([2]);
    ring.save_base(bucket);
    assert_eq!(ring.restore_at(bucket, None), Ok(ring.state()), "a clock was ahead");

    ring.put_and_save(bucket, 3);
    ring.delete(|key| key == 3);
    let plain = ring.attempt(bucket, Occasion::Schedule, false, &Cell::new(false)).unwrap().saved;
    assert_eq!(ring.restore_at(bucket, None), Ok(ring.state()), "the content is that of the base again");
    assert!(!plain.is_unchanged && !ring.save_base(bucket).saved.is_unchanged);
}

#[test]
fn a_chain_that_goes_on_past_many_ordinary_backups_is_kept_and_has_the_newest_point() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    save_chain(&ring, bucket, 1);
    for key in 1..30 {
        ring.wait(HOUR_S);
        ring.put([key]);
        ring.attempt(bucket, Occasion::Schedule, false, &Cell::new(false)).unwrap();
        assert_matches!(ring.put_and_save(bucket, 100 + key), Turn::Saved);
        assert_eq!(ring.restore_at(bucket, None), Ok(ring.state()), "after {key} hours");
    }
    assert_eq!(ring.recorded().unwrap().sequence(), 1);
}

#[test]
fn a_manual_backup_stands_among_the_deltas_by_its_time() {
    let (objects, elsewhere, ring) = (Objects::default(), Objects::default(), TestRing::new());
    let (bucket, other) = (&TestBucket::reliable(&objects), &TestBucket::reliable(&elsewhere));
    let mut names = save_chain(&ring, bucket, 1);
    let file = ring.clone().save_base(other).saved.name.to_string();
    names.push(manual::save(bucket, &ring.keys, &mut other.read(&file).unwrap()).unwrap().0);
    ring.put_and_save(bucket, 2);
    names.push(ring.recorded().unwrap().file());
    assert_eq!(
        Vec::from_iter(points(bucket, None, Reach::Point).all().iter().map(|p| p.name.clone())),
        names
    );
}

#[test]
fn the_late_delta_of_a_superseded_node_is_a_dead_end() {
    let (objects, ring, has_paused) = (Objects::default(), TestRing::new(), Cell::new(false));
    let bucket = &TestBucket::reliable(&objects);
    save_chain(&ring, bucket, 1);
    let fate = |_: &str| {
        if !has_paused.replace(true) {
            // The successor's clock is behind.
            ring.clock_ms.set(ring.clock_ms.get() - 60_000);
            ring.take_over();
            ring.put_and_save(bucket, 3);
        }
        Fate::Served
    };
    ring.put([2]);
    ring.turn(&TestBucket { objects: &objects, fate: &fate }, &Cell::new(false)).unwrap_err();
    assert_eq!(bucket.list("delta-").unwrap().len(), 6);
    for count in [3, 4] {
        let found = points(bucket, None, Reach::Point).all().len();
        assert_eq!((found, ring.restore_at(bucket, None)), (count, Ok(ring.state())));
        ring.take_over();
        assert_matches!(ring.put_and_save(bucket, 4), Turn::Saved);
    }
}

#[test]
fn two_copies_of_a_ring_keep_their_own_branches_until_one_takes_over() {
    // The original goes on for a while before the copy starts, and may begin another chain.
    for (head_start, has_new_base) in [(0, false), (1, false), (3, false), (3, true)] {
        let (objects, original) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        live(&original, bucket, 2, HOUR_S);
        let (copy, shared) = (original.clone(), (original.now_s(), original.state()));
        if has_new_base {
            original.save_base(bucket);
        }
        (0..head_start).for_each(|key| drop(original.put_and_save(bucket, 10 + key)));
        copy.take_over();
        (0..9).for_each(|key| copy.put([20 + key]));
        assert_eq!(matches!(copy.save_delta(bucket), Turn::Forked(_)), head_start > 1);
        for ring in [&original, &copy, &original, &copy] {
            ring.put_and_save(bucket, 30);
        }
        assert_eq!(copy.restore_at(bucket, None).unwrap_err().code, errors::BACKUP_AMBIGUOUS);
        assert_eq!(copy.restore_at(bucket, Some(shared.0)), Ok(shared.1));
        for ring in [&original, &copy] {
            let name = ring.recorded().unwrap().file();
            let (all, chain) =
                (points(bucket, None, Reach::Ranges), Points::of_delta(bucket, &name).unwrap().unwrap());
            let point = all.all().iter().find(|point| point.name == name).unwrap();
            assert_eq!(ring.restore(bucket, &chain, point).unwrap().1, ring.state());
        }

        copy.tip.take();
        let Turn::Forked(warning) = copy.save_delta(bucket) else { panic!("the fork was not found") };
        assert!(warning.fix.contains("--take-over"));
        let before = bucket.list("").unwrap();
        for _ in 0..u8::from(has_new_base) * 14 {
            original.wait(DAY_S);
            assert!(original.save_base(bucket).untidy.is_some());
        }
        assert!(before.keys().all(|name| exists(bucket, name)));

        // The other copy has made more attempts, and has the later delta.
        original.sequence.set(original.sequence.get() + 50);
        original.put_and_save(bucket, 31);
        let old = copy.recorded().unwrap();
        assert_eq!(copy.attempt(bucket, Occasion::TakeOver, true, &Cell::new(false)).unwrap().untidy, None);
        let reopened = copy.with_job(bucket, |job| job.open(old, &|| Ok(()))).unwrap();
        assert!(!matches!(reopened, Opened::Whole { fork: Some(_), .. }));
        assert_eq!(copy.restore_at(bucket, None), Ok(copy.state()));
        assert_matches!(copy.put_and_save(bucket, 32), Turn::Saved);
        assert_eq!(copy.restore_at(bucket, None), Ok(copy.state()));
    }
}

#[test]
fn the_last_sequence_number_counts_the_attempts_that_only_deltas_show() {
    let (objects, ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    let last = || crate::save::last_sequence(bucket, RING).unwrap();
    assert_eq!(last(), 0);
    save_chain(&ring, bucket, 1);
    assert_eq!(last(), ring.sequence.get());
    ring.sequence.set(50);
    ring.put_and_save(bucket, 2);
    assert_eq!(last(), 50);
}

#[test]
fn an_idle_original_notices_the_first_delta_of_its_copy() {
    let (objects, original) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    save_chain(&original, bucket, 1);
    let copy = original.clone();
    copy.take_over();
    copy.put_and_save(bucket, 2);
    original.tip.take();
    assert_matches!(original.save_delta(bucket), Turn::Forked(_));
    assert_eq!(original.restore_at(bucket, None).unwrap_err().code, errors::BACKUP_AMBIGUOUS);
    assert!(points(bucket, None, Reach::Ranges).chains()[0].forked_from_s.is_some());
}

#[test]
fn a_chain_goes_on_with_a_new_key_but_not_back_to_a_retired_one() {
    let (objects, [first, second, third]) = (Objects::default(), [(); 3].map(|()| new_key()));
    let (bucket, ring) = (&TestBucket::reliable(&objects), with_keys(TestRing::new(), &[&first]));
    save_chain(&ring, bucket, 1);
    assert!(!ring.tip.borrow().as_ref().unwrap().is_base_due(&ring.keys));
    let ring = with_keys(ring, &[&second, &first]);
    for key in [1, 2] {
        assert_matches!(ring.put_and_save(bucket, key), Turn::Saved);
        assert!(ring.tip.take().unwrap().is_base_due(&ring.keys));
    }
    assert_eq!(ring.restore_at(bucket, None), Ok(ring.state()));
    assert!(why_broken(&with_keys(ring.clone(), &[]), bucket).contains("no secret"));
    assert!(why_broken(&with_keys(ring.clone(), &[&second]), bucket).contains("cannot be decrypted"));

    let last = ring.recorded().unwrap().file();
    let stale = with_keys(ring.clone(), &[&first, &second]);
    stale.put_and_save(bucket, 3);
    let listed = points(bucket, None, Reach::Point);
    let check =
        |index: usize| origin::check(bucket, &ring.keys, 1, &listed.all()[index], &listed.all()[..index]);
    assert_eq!([0, 1, 2, 3, 4].map(|index| check(index).is_ok()), [true, true, true, true, false]);
    assert!(check(4).is_err_and(|error| error.cause.contains(&last)));

    // Only the deltas need the second key.
    objects.current.borrow_mut().retain(|name, _| !name.starts_with(&listed.all()[4].name));
    let counts = [vec![&third, &first], vec![&third, &second, &first]]
        .map(|keys| with_keys(ring.clone(), &keys).save_base(bucket).saved.key_check.undecryptable);
    assert_eq!(counts, [1, 0]);
}

#[test]
fn the_points_of_the_last_day_stay_and_older_bases_lose_their_deltas() {
    let (objects, mut ring) = (Objects::default(), TestRing::new());
    let bucket = &TestBucket::reliable(&objects);
    ring.value_bytes = 200;
    ring.put(0..8);
    live(&ring, bucket, 100, HOUR_S / 2);
    let listed = points(bucket, None, Reach::Ranges);
    let chains = listed.chains();
    assert!(chains.len() == 49 && chains.iter().all(|chain| chain.deltas == 2), "{chains:?}");
    assert_eq!(chains[48].range_s.unwrap().0 - chains[0].range_s.unwrap().0, DAY_S);
    assert!(listed.all()[0].time_s < ring.now_s() - 2 * DAY_S);
    listed.all().iter().for_each(|point| drop(ring.restore(bucket, &listed, point).unwrap()));

    live(&ring, bucket, 1, 9000 * DAY_S);
    assert_eq!(points(bucket, None, Reach::Ranges).chains().len(), 38, "a jump of the clock costs six hours");
}

#[test]
fn the_requests_of_a_base_do_not_grow_with_the_chains_of_the_last_day() {
    let (objects, ring, requests) = (Objects::default(), TestRing::new(), Cell::new(0));
    let fate = |_: &str| {
        requests.set(requests.get() + 1);
        Fate::Served
    };
    let counts = [20, 30].map(|chains| {
        live(&ring, &TestBucket::reliable(&objects), chains, 60);
        save_chain(&ring, &TestBucket { objects: &objects, fate: &fate }, 1);
        requests.take()
    });
    assert_eq!(counts[0], counts[1]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_point_before_a_wipe_stays_as_long_as_the_weekly_backups() {
    // The ring is refilled before the next base or not, and the wipe is the first delta of a chain or not.
    for (is_refilled, is_first) in [(false, false), (true, false), (true, true)] {
        let (objects, mut ring) = (Objects::default(), TestRing::new());
        let bucket = &TestBucket::reliable(&objects);
        ring.value_bytes = 50;
        ring.put(0..20);
        live(&ring, bucket, 3, DAY_S);
        ring.put_and_save(bucket, 21);
        if is_first {
            ring.put([22]);
            ring.save_base(bucket);
        }
        let before = (ring.now_s(), Ok(ring.state()));
        ring.delete(|key| key > 1);
        ring.save_delta(bucket);
        if is_refilled {
            ring.put(0..23);
            ring.save_delta(bucket);
        }
        // A queue fills and drains in the next chains.
        for _ in 0..12 {
            live(&ring, bucket, 1, HOUR_S);
            ring.put(100..110);
            ring.save_delta(bucket);
            ring.delete(|key| key >= 100);
            ring.save_delta(bucket);
        }
        live(&ring, bucket, 42, DAY_S);
        assert_eq!(ring.restore_at(bucket, Some(before.0)), before.1);
        live(&ring, bucket, 24, DAY_S);
        assert!(points(bucket, None, Reach::Ranges).all()[0].time_s > before.0);
        assert!(!bucket.list("kvnode-").unwrap().keys().any(|name| name.ends_with(".shrunk")));
    }
}

#[test]
fn thinning_removes_orphans_and_spares_a_chain_that_it_cannot_decrypt() {
    let (objects, [lost, current]) = (Objects::default(), [(); 2].map(|()| new_key()));
    let (bucket, mut ring) = (&TestBucket::reliable(&objects), with_keys(TestRing::new(), &[&lost]));
    // The header of age has a random length, which must not look like a loss of data.
    ring.value_bytes = 2000;
    ring.put(0..2);
    let spared = save_chain(&ring, bucket, 2);
    let ring = with_keys(ring, &[&current]);
    let orphans = save_chain(&ring, bucket, 2);
    bucket.delete(&orphans[0]).unwrap();
    let renamed = format!("{}.keep", orphans[1]);
    let mut upload = bucket.create_unmarked(&renamed, 0).unwrap();
    upload.write_all(b"a copy").unwrap();
    upload.finish().unwrap();
    live(&ring, bucket, 6, DAY_S);
    assert!(spared.iter().all(|name| exists(bucket, name)) && exists(bucket, &renamed));
    assert!(deltas::of_chain(bucket, RING, 2).unwrap().files.is_empty());
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_write_once_bucket_keeps_whole_chains_and_costs_a_bounded_number_of_requests() {
    let (objects, ring, requests) = (Objects::default(), TestRing::new(), Cell::new(0));
    let fate = |_: &str| {
        requests.set(requests.get() + 1);
        Fate::Served
    };
    let bucket = &TestBucket { objects: &objects, fate: &fate };
    objects.is_write_once.set(true);
    ring.put(0..2);
    let requests_after = |days: u64| {
        for _ in 0..days {
            ring.wait(DAY_S);
            requests.set(0);
            ring.save_base(bucket);
            ring.put_and_save(bucket, 0);
            ring.restore_at(bucket, None).unwrap();
        }
        requests.get()
    };
    assert!(requests_after(40) < 150 && requests_after(40) < 200);
    assert_eq!(points(bucket, None, Reach::Ranges).chains().len(), 80);
    objects.is_write_once.set(false);
    assert_eq!(ring.save_base(bucket).untidy, None);
    let listed = points(bucket, None, Reach::Ranges);
    assert!(listed.chains().len() <= 5 && listed.all().len() < 40);
}
