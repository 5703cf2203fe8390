//! The simulated disk really injects its faults. Without them, the other tests would prove little.

use std::collections::BTreeSet;
use std::path::Path;
use storage::memory_disk::{Loss, MemoryDisk};
use storage::{Access, Disk, DiskFile};

/// A durable file of two sectors of ones, overwritten with twos that are not synced.
fn overwritten(disk: &MemoryDisk) -> std::io::Result<Box<dyn DiskFile>> {
    let file = disk.open(Path::new("/a"), Access::Create)?;
    file.write_at(0, &[1; 1024])?;
    file.sync()?;
    disk.sync_dir(Path::new("/"))?;
    file.write_at(0, &[2; 1024])?;
    Ok(file)
}

fn sectors(disk: &MemoryDisk) -> [u8; 2] {
    let bytes = disk.contents(Path::new("/a")).expect("the file");
    [bytes[0], bytes[512]]
}

#[test]
fn a_power_cut_keeps_any_subset_of_the_unsynced_sectors() {
    let after = |seed, loss| {
        let disk = MemoryDisk::new(seed);
        overwritten(&disk).unwrap();
        disk.power_cut(loss);
        sectors(&disk)
    };
    assert_eq!((after(0, Loss::All), after(0, Loss::Nothing)), ([1, 1], [2, 2]));
    let random = || (0..50).map(|seed| after(seed, Loss::Random)).collect::<Vec<_>>();
    assert_eq!(random(), random());
    assert_eq!(BTreeSet::from_iter(random()).len(), 4);
}

#[test]
fn a_power_cut_keeps_any_subset_of_the_unsynced_names() {
    let after = |seed| {
        let disk = MemoryDisk::new(seed);
        for path in ["/a", "/b"] {
            disk.open(Path::new(path), Access::Create).unwrap().sync().unwrap();
        }
        disk.power_cut(Loss::Random);
        disk.files()
    };
    assert_eq!((0..50).map(after).collect::<BTreeSet<_>>().len(), 4);
}

#[test]
fn a_kill_keeps_the_page_cache_unsynced() {
    let disk = MemoryDisk::new(0);
    let file = overwritten(&disk).unwrap();
    disk.kill();
    assert!(file.sync().is_err());
    let copy = disk.fork();
    assert_eq!(sectors(&disk), [2, 2]);
    disk.power_cut(Loss::All);
    assert_eq!((sectors(&disk), sectors(&copy)), ([1, 1], [2, 2]));
}

#[test]
fn a_second_sync_does_not_write_what_a_failed_one_left() {
    let after = |seed| {
        let disk = MemoryDisk::new(seed);
        let file = overwritten(&disk).unwrap();
        disk.fail_sync_after(0);
        assert!(file.sync().is_err() && file.sync().is_ok());
        assert_eq!(sectors(&disk), [2, 2]);
        disk.power_cut(Loss::Nothing);
        sectors(&disk)
    };
    assert_eq!((0..50).map(after).collect::<BTreeSet<_>>().len(), 4);
}
