//! Where a durable node has its data directory.

use crate::disk_image::DiskImage;
use harness::Res;
use harness::daemon::output;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

/// One node's data directory, on the host's file system or on an image of its own.
#[derive(Debug)]
pub(crate) struct Volume {
    pub(crate) data_dir: PathBuf,
    pub(crate) image: Option<DiskImage>,
    /// Where [`Volume::save`] copies the directory.
    saved: PathBuf,
}

impl Volume {
    /// Creates an empty volume below `logs`, or on an image if that has a size.
    pub(crate) fn new(logs: &Path, number: usize, image_bytes: Option<u64>) -> Res<Volume> {
        let name = format!("data-{number}");
        let image = image_bytes.map(|size| DiskImage::create(&name, size)).transpose()?;
        let data_dir = image.as_ref().map_or(logs, DiskImage::mount_point).join(&name);
        let volume = Volume { data_dir, image, saved: logs.join(format!("saved-{name}")) };
        volume.wipe()?;
        Ok(volume)
    }

    pub(crate) fn wipe(&self) -> Res<()> {
        remove(&self.data_dir)
    }

    /// Copies the directory, if there is one, to beside the logs.
    pub(crate) fn save(&self) -> Res<()> {
        if self.data_dir.exists() { replace(&self.data_dir, &self.saved) } else { Ok(()) }
    }

    /// Replaces the directory with the saved copy.
    pub(crate) fn restore(&self) -> Res<()> {
        replace(&self.saved, &self.data_dir)
    }
}

/// Removes a directory with its contents, if it exists.
pub(crate) fn remove(directory: &Path) -> Res<()> {
    match std::fs::remove_dir_all(directory) {
        Err(e) if e.kind() != ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {e}", directory.display()))
        }
        _ => Ok(()),
    }
}

fn replace(from: &Path, to: &Path) -> Res<()> {
    remove(to)?;
    output(Command::new("cp").arg("--archive").args([from, to])).map(drop)
}
