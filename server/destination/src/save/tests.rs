use super::*;
use crate::directory::Directory;
use crate::storage::partial;
use crate::test_bucket::TestBucket;
use age::secrecy::ExposeSecret;
use backup::{Header, Writer};
use std::fs;
use store::backup::BackupEntry;
use store::{Key, Value};
use tempfile::TempDir;

fn new_key() -> String {
    age::x25519::Identity::generate().to_string().expose_secret().to_owned()
}

fn file(ring: u64, version: u64) -> Vec<u8> {
    let mut writer = Writer::new(&Header { ring, ..Header::default() }, 1);
    writer
        .write(&[BackupEntry::Key { key: Key::new(b"k"), value: Value::int(1), version, ttl_ms: None }])
        .unwrap();
    writer.finish().concat()
}

struct Fixture {
    folder: TempDir,
    keys: BackupKeys,
    sequence: u64,
    last: Option<Saved>,
}

impl Fixture {
    fn new() -> Fixture {
        Fixture { folder: tempfile::tempdir().unwrap(), keys: BackupKeys::default(), sequence: 0, last: None }
    }

    fn save(&mut self, ring: u64, bytes: &[u8]) -> Result<Saved, Diagnostic> {
        let (storage, ring) = (&Directory(self.folder.path().into()), RingId(ring));
        let (listing, supervision) = (&Listing::read(storage, Some(ring))?, &Supervision::default());
        self.sequence += 1;
        let job = SaveJob {
            storage,
            listing,
            keys: &self.keys,
            ring,
            sequence: self.sequence,
            bytes_estimate: 0,
            supervision,
        };
        let saved = job.save(&|| Ok((0, Box::new(io::Cursor::new(bytes.to_vec())))), self.last.as_ref())?;
        job.tidy(&saved)?;
        Ok(self.last.insert(saved).clone())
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
    f.keys = BackupKeys::parse([new_key()]).unwrap();
    let encrypted = f.save(1, &file(1, 2)).unwrap();
    assert_eq!(f.sequences(), [1, 4, 5]);
    fs::remove_file(f.folder.path().join(encrypted.name.to_string())).unwrap();
    f.save(1, &file(1, 2)).unwrap();
    f.keys = BackupKeys::default();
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
fn thinning_spares_other_rings_and_what_it_cannot_decrypt() {
    let (mut f, [lost, retired, current]) = (Fixture::new(), [(); 3].map(|()| new_key()));
    for sequence in 1..=18 {
        let keys = match sequence {
            1..=4 => vec![],
            5 => vec![&lost],
            6 => vec![&retired],
            _ => vec![&current, &retired],
        };
        let ring = if sequence <= 2 { 1 } else { 2 };
        f.keys = BackupKeys::parse(keys).unwrap();
        f.save(ring, &file(ring, sequence)).unwrap();
    }
    assert_eq!(f.sequences(), [1, 2, 3, 5].into_iter().chain(7..=18).collect::<Vec<_>>());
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
    let folder = tempfile::tempdir().unwrap();
    let (keys, lost) = (&BackupKeys::parse([new_key()]).unwrap(), &BackupKeys::parse([new_key()]).unwrap());
    let (ring, whole, supervision) = (RingId(1), file(1, 1), &Supervision::default());
    let name = |sequence| BackupName { ring, sequence, time_s: 0, is_encrypted: true };
    let storages: [&dyn Storage; 2] = [&TestBucket::default(), &Directory(folder.path().into())];
    for storage in storages {
        for (sequence, keys, bytes) in [(1, keys, &whole[..]), (2, keys, &whole[..60]), (3, lost, &whole[..])]
        {
            let mut upload = storage.create(&name(sequence).to_string(), 0).unwrap();
            keys.encrypt(&mut upload, |output| Ok(output.write_all(bytes)?)).unwrap();
            upload.finish().unwrap();
        }
        let listing = &Listing::read(storage, Some(ring)).unwrap();
        let job = SaveJob { storage, listing, keys, ring, sequence: 4, bytes_estimate: 0, supervision };
        job.tidy(&job.save(&|| Ok((0, Box::new(io::Cursor::new(file(1, 2))))), None).unwrap()).unwrap();

        let listing = Listing::read(storage, Some(ring)).unwrap();
        assert_eq!(listing.published().map(|(name, _)| name.sequence).collect::<Vec<_>>(), [1, 4]);
        assert!(storage.list(&name(2).to_string()).unwrap().is_empty());
        let undecided = storage.list(&name(3).to_string()).unwrap();
        assert!(
            undecided.contains_key(&partial(&name(3).to_string()))
                && undecided.values().any(|bytes| *bytes > 0)
        );
    }
}

#[test]
fn a_counter_that_went_back_does_not_hide_the_newest_backup() {
    let mut f = Fixture { sequence: 40, ..Fixture::new() };
    f.save(1, &file(1, 1)).unwrap();
    f.sequence = 0;
    assert_eq!(f.save(1, &file(1, 2)).unwrap().name.sequence, 42);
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
