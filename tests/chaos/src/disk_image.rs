//! An ext4 file system on a loop device: a disk that can fill up or lose power.
//!
//! Invariants:
//! 1. After a power cut, the file system has only what had reached the block device. The page cache is lost.
//! 2. Nothing outlives the run. The image is in the run's private tmpfs, the mount is in its mount namespace,
//!    and the kernel detaches the loop device when it is unmounted.

use harness::Res;
use harness::daemon::output;
use harness::poll::{ensure, until};
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// A script that checks for what an image needs, once `/run` is private.
pub(crate) const PROBE: &str = "truncate -s 8M /run/image && mkfs.ext4 -q /run/image && mkdir /run/disk && mount -o loop /run/image /run/disk";

/// A file that shows whether a power cut has dropped unsynced data.
const CANARY: &str = "canary";
const SYNCED: &[u8] = b"synced  ";
const UNSYNCED: &[u8] = b"unsynced";
const BALLAST: &str = "ballast";
const IDLE_WITHIN: Duration = Duration::from_secs(10);

/// A mounted image.
#[derive(Debug)]
pub(crate) struct DiskImage {
    mount_point: PathBuf,
    /// The number of power cuts so far. Each one makes a new image file.
    generation: u32,
}

impl DiskImage {
    pub(crate) fn create(name: &str, size_bytes: u64) -> Res<DiskImage> {
        let disk = DiskImage { mount_point: Path::new("/run").join(name), generation: 0 };
        std::fs::create_dir(&disk.mount_point)
            .and_then(|()| File::create(disk.file(0))?.set_len(size_bytes))
            .map_err(|e| format!("cannot create the image {name}: {e}"))?;
        let options = ["-q", "-b", "4096", "-m", "0", "-N", "2048", "-E", "lazy_itable_init=0"];
        output(Command::new("mkfs.ext4").args(options).arg(disk.file(0)))?;
        disk.mount()?;
        disk.reset_canary()?;
        Ok(disk)
    }

    pub(crate) fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    fn file(&self, generation: u32) -> PathBuf {
        self.mount_point.with_extension(format!("{generation}.img"))
    }

    fn mount(&self) -> Res<()> {
        // Without periodic journal commits, metadata also reaches the device only when a program syncs.
        let image = self.file(self.generation);
        output(Command::new("mount").args(["-o", "loop,commit=600"]).arg(image).arg(&self.mount_point))
            .map(drop)
    }

    fn reset_canary(&self) -> Res<()> {
        self.write_canary(SYNCED)?.sync_all().map_err(|e| format!("cannot sync the canary: {e}"))
    }

    fn write_canary(&self, content: &[u8]) -> Res<File> {
        let path = self.mount_point.join(CANARY);
        let file = File::options().write(true).create(true).truncate(false).open(&path);
        file.and_then(|mut file| file.write_all(content).map(|()| file))
            .map_err(|e| format!("cannot write {}: {e}", path.display()))
    }

    /// Copies the block device as it is now. The processes that use it must be paused.
    pub(crate) fn copy_device(&self) -> Res<()> {
        self.write_canary(UNSYNCED)?;
        let device = output(Command::new("mountpoint").arg("--fs-devno").arg(&self.mount_point))?;
        let files = [self.file(self.generation), self.file(self.generation + 1)];
        // A copy that overlaps the kernel's writeback could be a state that the device never had.
        until("a copy of an idle device", IDLE_WITHIN, || {
            let before = completed_writes(&device)?;
            output(Command::new("cp").args(&files))?;
            ensure(completed_writes(&device)? == before, || "it was written during the copy".to_owned())
        })
    }

    /// Replaces the file system with the last copy, once no process uses it. Returns whether unsynced data
    /// was lost.
    pub(crate) fn mount_copy(&mut self) -> Res<bool> {
        output(Command::new("umount").arg(&self.mount_point))?;
        let failed = |e| format!("{}: {e}", self.mount_point.display());
        std::fs::remove_file(self.file(self.generation)).map_err(failed)?;
        self.generation += 1;
        self.mount()?;
        let canary = std::fs::read(self.mount_point.join(CANARY)).map_err(failed)?;
        self.reset_canary()?;
        Ok(canary == SYNCED)
    }

    /// Takes all free space, as another program might.
    pub(crate) fn add_ballast(&self) -> Res<()> {
        let path = self.mount_point.join(BALLAST);
        let written = File::create(&path).and_then(|mut file| io::copy(&mut io::repeat(1), &mut file));
        match written {
            Err(e) if e.kind() == io::ErrorKind::StorageFull => Ok(()),
            other => Err(format!("cannot fill {}: {other:?}", path.display())),
        }
    }

    pub(crate) fn remove_ballast(&self) -> Res<()> {
        let path = self.mount_point.join(BALLAST);
        std::fs::remove_file(&path).map_err(|e| format!("cannot remove {}: {e}", path.display()))
    }
}

/// The number of writes that the block device `MAJOR:MINOR` has completed. Fails while a request is in
/// flight.
fn completed_writes(device: &str) -> Res<String> {
    let path = format!("/sys/dev/block/{device}/stat");
    let text = std::fs::read_to_string(&path).map_err(|e| format!("cannot read {path}: {e}"))?;
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, _, _, writes, _, _, _, "0", ..] => Ok(writes.to_owned()),
        _ => Err(format!("the device is busy: {text}")),
    }
}
