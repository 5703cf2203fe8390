use super::*;
use crate::directory::Directory;
use crate::listing::Listing;

const A: RingId = RingId(0xa);
const B: RingId = RingId(0xb);
const C: RingId = RingId(0xc);

fn base(ring: RingId, sequence: u64, time_s: u64) -> StoredBackup {
    let name = BackupName { ring, sequence, time_s, is_encrypted: false }.to_string();
    StoredBackup { name, ring, time_s, latest_time_ms: (time_s + 1) * 1000, bytes: 1, is_forked: false }
}

fn heads(lines: &Lines, points: &[StoredBackup]) -> Vec<(RingId, u64)> {
    let heads = lines.heads(points.iter(), |point| point.time_s * 1000);
    heads.into_iter().map(|point| (point.ring, point.time_s)).collect()
}

#[test]
fn the_marks_keep_their_spelling_and_count_as_no_backup() {
    let folder = tempfile::tempdir().unwrap();
    let (storage, tenure) =
        (Directory(folder.path().to_owned()), Tenure::first(A).next(B, 7, 1).next(C, 3, 42));
    tenure.mark_end(&storage, "f", None).unwrap();
    Tenure::first(A).mark_beginning(&storage).unwrap();
    assert_eq!(
        Vec::from_iter(storage.list("").unwrap().into_keys()),
        [
            "kvnode-line-r-000000000000000c-8-0000000042-after-r-000000000000000b-of-r-000000000000000a.began",
            "kvnode-line-r-000000000000000c-8-252f10c8-0.ended",
        ]
    );
    let listing = Listing::read(&storage, None).unwrap();
    assert!(listing.restorable(&storage).unwrap().is_empty() && listing.unfinished_files().next().is_none());
    for lines in [listing.lines(), Lines::read(&storage).unwrap()] {
        assert_eq!((lines.latest(C), lines.has_ended(tenure)), (tenure, true));
    }
}

#[test]
fn only_the_last_ring_of_a_line_is_a_head() {
    let points = [base(A, 1, 10), base(B, 1, 30), base(C, 1, 50)];
    assert_eq!(heads(&Lines::default(), &points), [(C, 50), (B, 30), (A, 10)], "nothing relates them");
    let restored = Lines::default().with(Tenure::first(A).next(B, 20_000, 1));
    assert_eq!(heads(&restored, &points), [(C, 50), (B, 30)]);
    for predecessor in [A, B] {
        let again = restored.clone().with(Tenure::first(predecessor).next(C, 40_000, 1));
        assert_eq!((heads(&again, &points), again.origin(C)), (vec![(C, 50)], A));
        assert_eq!(heads(&again, &points[..2]), [(B, 30)], "the last has saved nothing");
        assert_eq!(again.continued_elsewhere(&points[1], &points[..2]), None);
    }
}

#[test]
fn a_ring_that_has_gone_on_beside_its_successor_stays_a_head_until_it_yields_to_that_one() {
    let points = [base(A, 1, 40), base(B, 1, 30)];
    let mut lines = Lines::default().with(Tenure::first(A).next(B, 20_000, 1));
    assert_eq!(heads(&lines, &points), [(A, 40), (B, 30)]);
    lines.ends.insert(Tenure::first(A).end_name(&points[0].name, None));
    assert_eq!(heads(&lines, &points), [(A, 40), (B, 30)], "a planned move hands nothing to a test ring");
    lines.ends.insert(Tenure::first(A).end_name(&points[0].name, Some(lines.latest(B))));
    assert_eq!(heads(&lines, &points), [(B, 30)]);
}

#[test]
fn a_ring_that_serves_again_is_replaced_no_more_and_its_earlier_backups_are_outdated() {
    let of_b = Tenure::first(A).next(B, 20_000, 1);
    let (again, lines) = (of_b.next(A, 0, 3), Lines::default().with(of_b));
    assert_eq!((lines.successor(A), lines.successor(B), lines.successor(C)), (Some(of_b), None, None));
    let both = lines.with(again);
    assert_eq!((both.successor(A), both.successor(B)), (None, Some(again)));

    let (own, points) = (Lines::default().with(again), [base(A, 2, 10), base(A, 3, 5)]);
    assert_eq!(points.each_ref().map(|point| own.tenure_of(point)), [Tenure::first(A), again]);
    assert_eq!(points.each_ref().map(|point| own.continued_elsewhere(point, &points)), [Some(again), None]);
}

#[test]
fn the_file_that_ends_a_tenure_is_its_newest_point() {
    let points = [base(A, 1, 10), base(A, 2, 10)];
    let mut lines = Lines::default();
    lines.ends.insert(Tenure::first(A).end_name(&points[0].name, None));
    assert_eq!(lines.newest(&points.each_ref()), Some(&points[0]));
    assert_eq!(lines.with(Tenure::first(A).next(A, 9, 2)).newest(&points.each_ref()), Some(&points[1]));
}
