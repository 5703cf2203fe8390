//! A directory on the real file system.

use crate::samples::{BATCHES, NODE, log_record};
use crate::support::{SEGMENT_BYTES, replay};
use messages::storage::WriteBatch;
use std::assert_matches;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::{DataDir, Error, OsDisk};

/// An empty directory that is deleted after the test.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Scratch {
        let path = std::env::temp_dir().join(format!("kvnode-storage-{name}-{}", std::process::id()));
        fs::create_dir(&path).expect("a temporary directory");
        Scratch(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

fn open(path: &Path) -> Result<DataDir, Error> {
    DataDir::open(Arc::new(OsDisk::for_directory(path)), path)
}

#[test]
fn large_entries_are_written_without_a_copy() {
    let scratch = Scratch::new("copies");
    let dir = open(&scratch.0).unwrap();
    let mut wal = dir.create(NODE, SEGMENT_BYTES).unwrap();
    let records = [4 << 20, 10, 2 << 20].map(|bytes| log_record(vec![7; bytes])).into();
    let batch = WriteBatch { number: 1, retain_from: 1, records };
    let peak = allocation_counter::measure(|| _ = wal.append(&batch).unwrap()).bytes_max;
    assert!(peak < 1 << 20, "{peak} bytes");
    assert_eq!(replay(&dir).unwrap().0, [batch]);
}

#[test]
fn only_the_owner_can_access_the_directory_and_its_files() {
    let scratch = Scratch::new("modes");
    let path = scratch.0.join("parent/data");
    let dir = open(&path).unwrap();
    let mut wal = dir.create(NODE, SEGMENT_BYTES).unwrap();
    for batch in &BATCHES[..4] {
        wal.append(batch).unwrap();
    }
    wal.maintenance().run().unwrap();
    assert!(wal.free_bytes().unwrap() > 0);
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let modes: Vec<_> = fs::read_dir(&path).unwrap().map(|entry| mode(&entry.unwrap().path())).collect();
    assert_eq!((mode(&path), modes), (0o700, vec![0o600; 6]));
    drop(wal);
    assert_eq!(mode(&dir.install(NODE, BATCHES[..2].to_vec(), SEGMENT_BYTES).unwrap().unwrap()), 0o700);
    assert_eq!(replay(&dir).unwrap().0, BATCHES[..2]);
}

#[test]
fn the_lock_is_held_until_the_last_user_is_dropped() {
    let scratch = Scratch::new("lock");
    let maintenance = open(&scratch.0).unwrap().create(NODE, SEGMENT_BYTES).unwrap().maintenance();
    assert_matches!(open(&scratch.0), Err(Error::Locked { .. }));
    assert_matches!(
        DataDir::open_read_only(Arc::new(OsDisk::default()), &scratch.0),
        Err(Error::Locked { .. })
    );
    drop(maintenance);
    assert_eq!(open(&scratch.0).unwrap().node_id().unwrap(), Some(NODE));
}

/// On NFS, another machine sees only the lock on the file.
#[test]
fn the_lock_on_the_file_and_the_one_on_the_directory_each_exclude_in_both_directions() {
    let scratch = Scratch::new("two-locks");
    open(&scratch.0).unwrap().create(NODE, SEGMENT_BYTES).unwrap();
    let check = || DataDir::open_read_only(Arc::new(OsDisk::default()), &scratch.0);
    for path in [scratch.0.join("lock"), scratch.0.clone()] {
        let other = File::open(path).unwrap();
        other.try_lock().unwrap();
        assert_matches!(open(&scratch.0), Err(Error::Locked { .. }));
        assert_matches!(check(), Err(Error::Locked { .. }));
        other.unlock().unwrap();
        let dir = open(&scratch.0).unwrap();
        dir.install(NODE, BATCHES[..1].to_vec(), SEGMENT_BYTES).unwrap();
        assert!(other.try_lock().is_err());
    }
    fs::remove_file(scratch.0.join("lock")).unwrap();
    assert!(check().is_ok() && !scratch.0.join("lock").exists());
}

#[test]
fn a_link_in_place_of_the_lock_file_is_not_followed() {
    let scratch = Scratch::new("linked-lock");
    symlink("target", scratch.0.join("lock")).unwrap();
    assert_matches!(open(&scratch.0), Err(Error::Io { operation: "lock", .. }));
    assert!(!scratch.0.join("target").exists());
}

/// The user and group of everything in a directory, outside its subfolders.
fn owners(directory: &Path) -> Vec<(u32, u32)> {
    let entries = fs::read_dir(directory).expect("a directory").flatten();
    entries.flat_map(|entry| entry.metadata()).map(|entry| (entry.uid(), entry.gid())).collect()
}

#[test]
fn what_root_creates_belongs_to_the_owner_of_the_log_or_else_of_the_directory() {
    let scratch = Scratch::new("owner");
    // Only root can give a file away. Any other user keeps its own.
    let is_root = rustix::process::geteuid().is_root();
    let own = fs::metadata(&scratch.0).map(|entry| (entry.uid(), entry.gid())).unwrap();
    let node = if is_root { (61_234, 61_235) } else { own };
    let give = |(user, group)| chown(&scratch.0, Some(user), Some(group)).unwrap();
    give(node);
    let mut wal = open(&scratch.0).unwrap().create(NODE, SEGMENT_BYTES).unwrap();
    BATCHES[..4].iter().try_for_each(|batch| wal.append(batch).map(drop)).unwrap();
    wal.maintenance().run().unwrap();
    drop(wal);
    assert_eq!(owners(&scratch.0), [node; 6]);

    give(own);
    open(&scratch.0).unwrap().install(NODE, BATCHES[..1].to_vec(), SEGMENT_BYTES).unwrap();
    assert_eq!(owners(&scratch.0), [node; 4]);
}

#[test]
fn a_mount_point_is_empty_but_a_directory_with_other_files_is_foreign() {
    let scratch = Scratch::new("foreign");
    fs::create_dir(scratch.0.join("lost+found")).unwrap();
    fs::create_dir(scratch.0.join(".snapshot")).unwrap();
    fs::write(scratch.0.join("notes.txt"), "text").unwrap();
    assert_matches!(open(&scratch.0), Err(Error::Foreign { entry, .. }) if entry == "notes.txt");
    assert_eq!(fs::read_dir(&scratch.0).unwrap().count(), 3);
    fs::remove_file(scratch.0.join("notes.txt")).unwrap();
    for _ in 0..2 {
        assert_eq!(open(&scratch.0).unwrap().node_id().unwrap(), None);
    }

    let dir = open(&scratch.0).unwrap();
    dir.create(NODE, SEGMENT_BYTES).unwrap();
    dir.set_aside().unwrap();
    assert!(["lost+found", ".snapshot", "lock"].iter().all(|name| scratch.0.join(name).exists()));
}

#[test]
fn a_file_named_identity_of_another_program_is_foreign() {
    let scratch = Scratch::new("identity");
    fs::write(scratch.0.join("identity"), "a key or a certificate of another program").unwrap();
    assert_matches!(open(&scratch.0), Err(Error::Foreign { entry, .. }) if entry == "identity");
}

#[test]
fn a_check_creates_no_directory() {
    let scratch = Scratch::new("missing");
    let path = scratch.0.join("data");
    assert_matches!(DataDir::open_read_only(Arc::new(OsDisk::default()), &path), Err(Error::NotFound { .. }));
    assert!(!path.exists());
}

#[test]
fn a_directory_without_write_permission_is_refused_unless_the_user_is_root() {
    let scratch = Scratch::new("read-only");
    fs::set_permissions(&scratch.0, fs::Permissions::from_mode(0o500)).unwrap();
    let result = open(&scratch.0);
    if rustix::process::getuid().is_root() {
        result.unwrap().create(NODE, SEGMENT_BYTES).unwrap();
    } else {
        assert_matches!(result, Err(Error::ReadOnly { .. }));
    }
}

#[test]
fn maintenance_runs_beside_appends() {
    let scratch = Scratch::new("threads");
    let dir = open(&scratch.0).unwrap();
    let mut wal = dir.create(NODE, SEGMENT_BYTES).unwrap();
    let maintenance = wal.maintenance();
    let batch = |number: u64| WriteBatch {
        number,
        retain_from: number.saturating_sub(9),
        records: vec![log_record(vec![1; 100])],
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (1..=200).try_for_each(|number| wal.append(&batch(number)).map(drop)));
        while !writer.is_finished() {
            maintenance.run().unwrap();
            std::thread::yield_now();
        }
        writer.join().unwrap().unwrap();
    });
    maintenance.run().unwrap();
    assert_eq!(replay(&dir).unwrap().0, (189..=200).map(batch).collect::<Vec<_>>());
}
