use super::*;
use crate::directory::Directory;
use crate::encryption::BackupKeys;
use crate::pace::Supervision;
use crate::storage::{Storage, partial, receipt};
use crate::test_bucket::{Fate, Objects, TestBucket};
use crate::{manual, origin};
use age::secrecy::ExposeSecret;
use backup::{Header, Reader, Writer};
use std::fs;
use std::io::{Cursor, Write};
use store::backup::BackupEntry;
use store::{Key, Value};
use tempfile::TempDir;

#[expect(deprecated, reason = "a secret has an X25519 key")]
fn new_key() -> String {
    age::x25519::Identity::generate().to_string().expose_secret().to_owned()
}

pub(super) fn file(ring: u64, version: u64) -> Vec<u8> {
    file_with(ring, version, Value::int(1))
}

fn file_with(ring: u64, version: u64, value: Value) -> Vec<u8> {
    let mut writer = Writer::new(&Header { ring, ..Header::default() }, 1);
    writer.write(&[BackupEntry::Key { key: Key::new(b"k"), value, version, ttl_ms: None }]).unwrap();
    writer.finish().concat()
}

impl SavedRing for &[u8] {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        Ok((0, Box::new(Cursor::new(self.to_vec()))))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        Ok(())
    }
}

/// What a ring remembers between its attempts.
#[derive(Clone, Default)]
struct Schedule {
    keys: BackupKeys,
    sequence: u64,
    failures: u32,
    last: Option<Saved>,
    occasion: Occasion,
}

impl Schedule {
    fn attempt(&mut self, storage: &dyn Storage, ring: u64, bytes: &[u8]) -> Result<AttemptEnd, Diagnostic> {
        self.sequence += 1;
        let job = SaveJob {
            transfer: Transfer { storage, keys: &self.keys, supervision: &Supervision::without_rests() },
            ring: RingId(ring),
            sequence: self.sequence,
            failures: self.failures,
            previous: self.last.as_ref().filter(|last| last.name.ring.0 == ring),
            occasion: core::mem::take(&mut self.occasion),
            bytes_estimate: 0,
        };
        let end = job.run(&bytes).inspect_err(|_| self.failures += 1)?;
        (self.sequence, self.failures) = (self.sequence.max(end.saved.name.sequence), 0);
        self.last = Some(end.saved.clone());
        Ok(end)
    }

    /// Saves versions of ring 1, and returns the complaint of the last attempt.
    fn save_all(&mut self, storage: &dyn Storage, versions: impl Iterator<Item = u64>) -> Option<Diagnostic> {
        versions.fold(None, |_, version| self.attempt(storage, 1, &file(1, version)).unwrap().untidy)
    }
}

fn listed(storage: &dyn Storage) -> Vec<u64> {
    Listing::read(storage, None).unwrap().published().map(|(name, _)| name.sequence).collect()
}

fn upload(storage: &dyn Storage, name: BackupName, keys: &BackupKeys, bytes: &[u8]) {
    let mut output = keys.encrypt(storage.create(&name.to_string(), 0).unwrap()).unwrap();
    output.write_all(bytes).unwrap();
    output.finish().unwrap().finish().unwrap();
}

struct Fixture {
    folder: TempDir,
    schedule: Schedule,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { folder: tempfile::tempdir().unwrap(), schedule: Schedule::default() }
    }

    fn save(&mut self, ring: u64, bytes: &[u8]) -> Result<Saved, Diagnostic> {
        let end = self.schedule.attempt(&Directory(self.folder.path().into()), ring, bytes)?;
        end.untidy.map_or(Ok(end.saved), Err)
    }

    /// The sequence numbers of all files, finished or not.
    fn sequences(&self) -> Vec<u64> {
        let names = Directory(self.folder.path().into()).list("").unwrap().into_keys();
        names.map(|name| BackupName::parse(name.trim_end_matches(".partial")).unwrap().sequence).collect()
    }
}

#[test]
fn the_same_content_is_stored_again_only_for_a_new_key_or_a_lost_file() {
    let mut f = Fixture::new();
    assert_eq!(
        [1, 1, 1, 2].map(|version| f.save(1, &file(1, version)).unwrap().is_unchanged),
        [false, true, true, false]
    );
    f.schedule.keys = BackupKeys::parse([new_key()]).unwrap();
    let encrypted = f.save(1, &file(1, 2)).unwrap();
    assert_eq!(f.sequences(), [1, 4, 5]);
    fs::remove_file(f.folder.path().join(encrypted.name.to_string())).unwrap();
    f.save(1, &file(1, 2)).unwrap();
    f.schedule.keys = BackupKeys::default();
    assert!(f.save(1, &file(1, 3)).unwrap_err().cause.contains("no secret"));
    assert_eq!(f.sequences(), [1, 4, 6]);
}

#[test]
fn an_idle_ring_replaces_a_backup_that_has_rotted() {
    let mut f = Fixture::new();
    let path = f.folder.path().to_owned().join(f.save(1, &file(1, 1)).unwrap().name.to_string());
    let mut files_after_a_day = || {
        (0..ATTEMPTS_PER_CHECK).for_each(|_| drop(f.save(1, &file(1, 1)).unwrap()));
        f.sequences().len()
    };
    assert_eq!(files_after_a_day(), 1);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(files_after_a_day(), 2);
}

#[test]
fn a_requested_backup_relies_on_no_file_that_it_has_not_read() {
    let mut f = Fixture::new();
    let path = f.folder.path().to_owned().join(f.save(1, &file(1, 1)).unwrap().name.to_string());
    let mut is_unchanged = || {
        f.schedule.occasion = Occasion::Request;
        f.save(1, &file(1, 1)).unwrap().is_unchanged
    };
    assert!(is_unchanged());
    fs::write(path, vec![0; file(1, 1).len()]).unwrap();
    assert!(!is_unchanged());
}

#[test]
fn thinning_spares_other_rings_and_what_it_cannot_decrypt() {
    let (mut f, [lost, retired, current]) = (Fixture::new(), [(); 3].map(|()| new_key()));
    // The header of age has a random length. In a tiny file, that could look like a loss of data, whose
    // backup would stay.
    let padding: Vec<u8> = (0..1000_u16).flat_map(u16::to_le_bytes).collect();
    let file = |ring, version| file_with(ring, version, Value::bytes(&padding));
    for sequence in 1..=18 {
        let keys = match sequence {
            1..=4 => vec![],
            5 => vec![&lost],
            6 => vec![&retired],
            _ => vec![&current, &retired],
        };
        let ring = if sequence <= 2 { 1 } else { 2 };
        f.schedule.keys = BackupKeys::parse(keys).unwrap();
        f.save(ring, &file(ring, sequence)).unwrap();
    }
    assert_eq!(f.sequences(), [1, 2, 3, 5].into_iter().chain(7..=18).collect::<Vec<_>>());
    assert_eq!(f.save(2, &file(2, 18)).unwrap().key_check.undecryptable, 1);
    f.schedule.keys = BackupKeys::parse([&current, &lost]).unwrap();
    assert_eq!(f.save(2, &file(2, 18)).unwrap().key_check.undecryptable, 0);
}

#[test]
fn a_failed_attempt_leaves_nothing_and_spares_the_upload_of_its_successor() {
    let mut f = Fixture::new();
    let first = f.save(1, &file(1, 1)).unwrap().name;
    for sequence in [0, 9] {
        fs::write(f.folder.path().join(format!("{}.partial", BackupName { sequence, ..first })), "x")
            .unwrap();
    }
    assert_eq!(f.save(1, &file(1, 2)[..60]).unwrap_err().code, errors::BACKUP_TRUNCATED);
    assert_eq!(f.sequences(), [1, 9]);
}

#[test]
fn an_upload_that_looks_unfinished_is_discarded_only_if_it_is_damaged() {
    let (folder, objects) = (tempfile::tempdir().unwrap(), Objects::default());
    let [keys, lost] = [(); 2].map(|()| BackupKeys::parse([new_key()]).unwrap());
    let name = |sequence| BackupName { ring: RingId(1), sequence, time_s: 0, is_encrypted: true };
    let storages: [&dyn Storage; 2] = [&TestBucket::reliable(&objects), &Directory(folder.path().into())];
    for storage in storages {
        upload(storage, name(1), &keys, &file(1, 1));
        upload(storage, name(2), &keys, &file(1, 1)[..60]);
        upload(storage, name(3), &lost, &file(1, 1));
        let mut schedule = Schedule { keys: keys.clone(), sequence: 3, ..Schedule::default() };
        assert_eq!(schedule.save_all(storage, 2..3), None);
        assert_eq!(listed(storage), [1, 4]);
        assert!(storage.list(&name(2).to_string()).unwrap().is_empty());
        let undecided = storage.list(&name(3).to_string()).unwrap();
        assert!(
            undecided.contains_key(&partial(&name(3).to_string()))
                && undecided.values().any(|bytes| *bytes > 0)
        );
    }
}

#[test]
fn a_bucket_is_shared_with_release_0_6() {
    let (objects, mut schedule) = (Objects::default(), Schedule { sequence: 1, ..Schedule::default() });
    let (bucket, old) = (
        TestBucket::reliable(&objects),
        BackupName { ring: RingId(1), sequence: 1, time_s: 0, is_encrypted: false },
    );
    upload(&bucket, old, &BackupKeys::default(), &file(1, 1));
    bucket.delete(&partial(&old.to_string())).unwrap();
    assert_eq!(listed(&bucket), [1]);
    schedule.save_all(&bucket, 2..3);
    let names =
        [old, BackupName { sequence: 2, ..old }].map(|name| [name.to_string(), receipt(&name.to_string())]);
    assert_eq!(
        Vec::from_iter(bucket.list("").unwrap().into_keys()),
        names.concat(),
        "0.6 finds nothing unfinished"
    );
    objects.current.swap(&objects.replica);
    assert_eq!(listed(&bucket), [1, 2]);
}

#[test]
fn uploads_that_cannot_be_read_back_do_not_pile_up() {
    let (objects, mut schedule) = (Objects::default(), Schedule::default());
    let blind = TestBucket {
        objects: &objects,
        fate: &|method| if method == "get" { Fate::Refused } else { Fate::Served },
    };
    (1..=6).for_each(|version| _ = schedule.attempt(&blind, 1, &file(1, version)).unwrap_err());
    assert_eq!(objects.current.borrow().len(), 2 * UNREADABLE_UPLOADS_MAX);
    schedule.save_all(&TestBucket::reliable(&objects), 7..8);
    assert_eq!(listed(&blind), [1, 2, 3, 7]);
}

#[test]
fn a_copy_of_the_ring_deletes_nothing_until_one_of_them_takes_over() {
    for is_copy_first in [false, true] {
        let (objects, mut original) = (Objects::default(), Schedule::default());
        let bucket = &TestBucket::reliable(&objects);
        let forked = || {
            Vec::from_iter(
                Listing::read(bucket, None).unwrap().restorable(bucket).unwrap().iter().map(|b| b.is_forked),
            )
        };
        original.save_all(bucket, 1..3);
        let mut copy = original.clone();
        let (first, second) =
            if is_copy_first { (&mut copy, &mut original) } else { (&mut original, &mut copy) };
        assert_eq!(first.save_all(bucket, 3..6), None);
        // An idle ring counts its attempts too, so its number may be the higher one.
        second.sequence += 9 * u64::from(is_copy_first);
        for ring in [second, first] {
            assert!(
                ring.save_all(bucket, 10..24).unwrap().cause.contains("from number 3 on are of two copies")
            );
        }
        assert_eq!(forked(), [vec![false; 2], vec![true; 31]].concat());

        original.occasion = Occasion::TakeOver;
        assert_eq!(original.save_all(bucket, 23..25), None);
        assert_eq!(forked(), [vec![false], vec![true; 10], vec![false; 2]].concat());
        assert!(
            copy.save_all(bucket, 30..31).is_some() && forked().ends_with(&[true, true]),
            "the copy still runs"
        );
    }
}

#[test]
fn a_counter_that_went_back_does_not_hide_the_newest_backup() {
    let objects = Objects::default();
    let bucket = &TestBucket::reliable(&objects);
    Schedule { sequence: 40, ..Schedule::default() }.save_all(bucket, 1..2);
    assert!(Schedule::default().save_all(bucket, 2..3).is_some());
    assert_eq!(listed(bucket), [41, 42]);
}

#[test]
fn manual_backups_replace_nothing_and_outlast_the_retention() {
    let (objects, mut schedule) = (Objects::default(), Schedule::default());
    let (bucket, keys) = (&TestBucket::reliable(&objects), &BackupKeys::parse([new_key()]).unwrap());
    let names = [(); 2].map(|()| manual::save(bucket, keys, &mut &file(1, 1)[..]).unwrap().0);
    manual::save(bucket, keys, &mut &file(1, 1)[..60]).unwrap_err();
    assert_eq!(schedule.save_all(bucket, 1..20), None);
    let listing = Listing::read(bucket, None).unwrap();
    let all: Vec<_> = listing.restorable(bucket).unwrap().into_iter().map(|backup| backup.name).collect();
    assert!(
        all.len() == 15 && all.ends_with(&names) && listing.unfinished_files().next().is_none(),
        "{all:?}"
    );
}

#[test]
fn a_backup_is_not_selected_if_it_returns_to_a_retired_key_or_holds_another_ring() {
    let (objects, [current, retired]) = (Objects::default(), [(); 2].map(|()| new_key()));
    let bucket = &TestBucket::reliable(&objects);
    for (sequence, (key, ring)) in
        (1..).zip([(&retired, 1), (&current, 1), (&retired, 1), (&current, 2), (&current, 1)])
    {
        let name = BackupName { ring: RingId(1), sequence, time_s: 0, is_encrypted: true };
        upload(bucket, name, &BackupKeys::parse([key]).unwrap(), &file(ring, 1));
        bucket.publish(&name.to_string()).unwrap();
    }
    let all = Listing::read(bucket, None).unwrap().restorable(bucket).unwrap();
    let keys = BackupKeys::parse([&current, &retired]).unwrap();
    let check = |trusted, index: usize| origin::check(bucket, &keys, trusted, &all[index], &all[..index]);
    assert_eq!([0, 1, 2, 3, 4].map(|index| check(1, index).is_ok()), [true, true, false, false, true]);
    assert!(check(2, 2).is_ok(), "during a rotation, nodes use either key");
    assert!(check(1, 4).unwrap().decrypt(bucket.read(&all[2].name).unwrap()).is_err());
}

/// The program `age` 1.1 wrote the file. Never regenerate it.
#[test]
fn an_encrypted_file_is_read_only_with_its_key_and_only_if_it_is_whole() {
    let (golden, key) =
        (include_bytes!("golden/format-1.backup.age"), include_str!("golden/test-key.txt").trim());
    let error = |keys: &[&str], bytes: &[u8]| {
        let content = BackupKeys::parse(keys).unwrap().decrypt(Box::new(bytes));
        content
            .and_then(|mut c| backup::verify(Reader::open(&mut c, "")?))
            .err()
            .map(|e| e.diagnose("it").code)
    };
    assert_eq!(error(&[&new_key(), key], golden), None);
    assert_eq!([error(&[], golden), error(&[&new_key()], golden)], [Some(errors::BACKUP_KEY_MISSING); 2]);
    let endless = [&golden[..22], &b"-> x\n\n".repeat(100_000)].concat();
    for damaged in
        [&golden[..30], &golden[..175], &golden[..golden.len() - 1], &[golden, &b"x"[..]].concat(), &endless]
    {
        assert_eq!(error(&[key], damaged), Some(errors::BACKUP_DAMAGED), "{} bytes", damaged.len());
    }
}
