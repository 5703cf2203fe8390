//! Opening, setting aside, resetting and replacing a directory.

use crate::samples::{BATCHES, NODE};
use crate::support::{CRASHES, PATH, SEGMENT_BYTES, crash, disk_with, image, open, replay, segment, stored};
use ring::NodeId;
use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::memory_disk::{Loss, MemoryDisk};
use storage::{DataDir, Error};

const OLD_BATCHES: usize = 4;

/// The files of a folder, by name.
fn files_in(disk: &MemoryDisk, folder: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let inside = image(disk).into_iter().filter(|(path, _)| path.parent() == Some(folder));
    inside.map(|(path, bytes)| (path.file_name().expect("a name").into(), bytes)).collect()
}

/// Interrupts `operation` at every step and in every way, and again at each step of the next start. Then
/// either the old log must be unchanged, or `check_done` must pass.
fn interrupt(operation: impl Fn(&DataDir) -> Result<(), Error>, check_done: impl Fn(&MemoryDisk)) {
    let old = files_in(&disk_with(&BATCHES[..OLD_BATCHES], SEGMENT_BYTES), Path::new(PATH));
    for step in 0.. {
        let mut has_finished = false;
        for (second_step, loss) in (0..12).chain([100]).flat_map(|step| CRASHES.map(|loss| (step, loss))) {
            let disk = MemoryDisk::new(step * 1000 + second_step);
            let dir = open(&disk).expect("a new directory");
            let mut wal = dir.create(NODE, SEGMENT_BYTES).expect("a new log");
            BATCHES[..OLD_BATCHES].iter().try_for_each(|batch| wal.append(batch).map(drop)).expect("appends");
            drop(wal);
            disk.crash_after(step);
            has_finished = operation(&dir).is_ok();
            crash(&disk, loss);
            disk.crash_after(second_step);
            open(&disk).ok();
            disk.power_cut(Loss::Random);
            open(&disk).expect("a start after the crash");
            if has_finished || files_in(&disk, Path::new(PATH)) != old {
                check_done(&disk);
            }
        }
        if has_finished {
            return;
        }
    }
}

fn check_old_log_is_set_aside(disk: &MemoryDisk) {
    let old = files_in(&disk_with(&BATCHES[..OLD_BATCHES], SEGMENT_BYTES), Path::new(PATH));
    assert!(files_in(disk, &Path::new(PATH).join("set-aside-1")) == old);
}

fn check_is_usable_as_new(disk: &MemoryDisk) {
    let dir = open(disk).expect("a directory");
    assert_eq!(dir.node_id().expect("no damage"), None);
    dir.create(NodeId(2), SEGMENT_BYTES).expect("a new log");
    assert_eq!(replay(&dir).expect("an empty log").0, []);
}

#[test]
fn setting_aside_is_atomic_and_deletes_nothing() {
    interrupt(
        |dir| dir.set_aside().map(drop),
        |disk| {
            check_old_log_is_set_aside(disk);
            check_is_usable_as_new(disk);
        },
    );
}

#[test]
fn a_reset_is_atomic() {
    interrupt(DataDir::reset, check_is_usable_as_new);
}

#[test]
fn installing_a_recovered_log_is_atomic() {
    interrupt(
        |dir| dir.install(NODE, BATCHES[..3].to_vec(), SEGMENT_BYTES).map(drop),
        |disk| {
            check_old_log_is_set_aside(disk);
            assert!(stored(disk).unwrap() == BATCHES[..3]);
        },
    );
}

#[test]
fn an_installation_that_does_not_fit_changes_nothing_and_can_be_repeated() {
    let disk = disk_with(&BATCHES[..2], SEGMENT_BYTES);
    let before = image(&disk);
    disk.set_capacity(Some(disk.used_bytes() + 4000));
    let dir = open(&disk).unwrap();
    assert_matches!(dir.install(NODE, BATCHES.clone(), SEGMENT_BYTES), Err(Error::Full { .. }));
    assert_eq!(image(&disk), before);
    disk.set_capacity(None);
    dir.install(NODE, BATCHES.clone(), SEGMENT_BYTES).unwrap();
    assert!(replay(&dir).unwrap().0 == *BATCHES);
}

#[test]
fn each_damaged_log_is_set_aside_in_a_folder_of_its_own() {
    let disk = MemoryDisk::new(0);
    let dir = open(&disk).unwrap();
    for name in ["set-aside-1", "set-aside-2"] {
        assert_eq!(dir.set_aside().unwrap(), None);
        dir.create(NODE, SEGMENT_BYTES).unwrap();
        disk.delete(&Path::new(PATH).join("identity"));
        assert_matches!(dir.create(NODE, SEGMENT_BYTES), Err(Error::Damaged(_)));
        assert_matches!(dir.reset(), Err(Error::Damaged(_)));
        assert_eq!(dir.set_aside().unwrap(), Some(Path::new(PATH).join(name)));
    }
    assert_eq!(disk.files().len(), 2);
}

#[test]
fn a_safeguard_outlasts_a_power_cut_and_every_replacement_of_the_log() {
    type Replacement = fn(&DataDir) -> Result<(), Error>;
    let disk = disk_with(&BATCHES[..1], SEGMENT_BYTES);
    open(&disk).unwrap().add_safeguard("login").unwrap();
    let operations: [Replacement; 3] = [
        |dir| dir.set_aside().map(drop),
        |dir| dir.install(NODE, BATCHES[..1].to_vec(), SEGMENT_BYTES).map(drop),
        DataDir::reset,
    ];
    for operation in operations {
        disk.power_cut(Loss::Random);
        operation(&open(&disk).unwrap()).unwrap();
        let dir = open(&disk).unwrap();
        assert!(dir.has_safeguard("login").unwrap() && !dir.has_safeguard("tls").unwrap());
    }
    check_is_usable_as_new(&disk);
    let dir = open(&disk).unwrap();
    let remove = || DataDir::remove_safeguard(Arc::new(disk.clone()), Path::new(PATH), "login").unwrap();
    assert!(remove() && !dir.has_safeguard("login").unwrap() && !remove());
}

#[test]
fn a_log_is_never_created_over_another() {
    let disk = disk_with(&BATCHES[..1], SEGMENT_BYTES);
    assert_matches!(open(&disk).unwrap().create(NodeId(2), SEGMENT_BYTES), Err(Error::Io { .. }));
    assert_eq!(stored(&disk).unwrap(), BATCHES[..1]);
}

#[test]
fn a_read_only_disk_can_be_checked_but_not_opened_for_writing() {
    let disk = disk_with(&BATCHES[..1], SEGMENT_BYTES);
    disk.set_read_only(true);
    assert_matches!(open(&disk), Err(Error::ReadOnly { .. }));
    assert_matches!(DataDir::open(Arc::new(disk.clone()), Path::new("/new")), Err(Error::ReadOnly { .. }));
    let dir = DataDir::open_read_only(Arc::new(disk.clone()), Path::new(PATH)).unwrap();
    disk.set_read_only(false);
    let (batches, replayed) = replay(&dir).unwrap();
    assert_eq!(batches, BATCHES[..1]);
    assert_matches!(replayed.into_wal(SEGMENT_BYTES), Err(Error::ReadOnly { .. }));
    assert_matches!(dir.set_aside(), Err(Error::ReadOnly { .. }));
}

#[test]
fn a_check_does_not_finish_an_interrupted_move() {
    let disk = disk_with(&BATCHES[..1], SEGMENT_BYTES);
    disk.crash_after(3);
    open(&disk).unwrap().set_aside().unwrap_err();
    disk.kill();
    let result = DataDir::open_read_only(Arc::new(disk), Path::new(PATH));
    assert_matches!(result, Err(Error::Interrupted { .. }));
}

#[test]
fn an_error_of_the_caller_ends_the_replay_and_names_the_batch() {
    let dir = open(&disk_with(&BATCHES[..2], SEGMENT_BYTES)).unwrap();
    let error = dir.replay(|_, _, _| Err("cancelled")).unwrap_err();
    assert_eq!(error.to_string(), format!("{} at offset 512: cancelled", segment(1).display()));
}
