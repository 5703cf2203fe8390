//! Creates, deletes and moves a whole WAL, called *log* here. A log is its *segment* files and an *identity
//! file*, which names its node. Under the name `IDENTITY_PENDING`, that file says that the segments beside it
//! are worthless.
//!
//! `kvnode data recover` installs a new log by way of three folder names. The log is written in
//! `recovered.tmp`, which is renamed to `recovered.complete` to commit. After the old log is set aside, the
//! folder becomes `recovered.moving`, and its files move into the data directory.
//!
//! Invariants:
//! 1. Each operation commits by durably creating or changing one name. After a crash, the directory holds the
//!    old log, or a state from which the operation is finished. It never holds a part of a log under an
//!    identity file.
//! 2. A step that acts on such a name syncs the directory first, because a killed process may not have.

use crate::error::{Error, IoContext};
use crate::header::FileHeader;
use crate::layout::{Folder, Listing};
use crate::names::{
    IDENTITY, IDENTITY_PENDING, NEXT_SEGMENT, RECOVERED_COMPLETE, RECOVERED_MOVING, RECOVERED_PENDING,
    SET_ASIDE_PENDING, SET_ASIDE_PREFIX, SPARE_SEGMENT, segment_name,
};
use ring::NodeId;
use std::path::{Path, PathBuf};

/// Creates an identity file and an empty first segment in a folder that has no log.
pub(crate) fn create_log(folder: &Folder, node: NodeId, segment_bytes: u64) -> Result<(), Error> {
    delete_log(folder)?;
    folder.sync_ancestors()?;
    let create = |name: &str, header: FileHeader| {
        let file = folder.create_zeroed(name, header.file_bytes)?;
        file.write_at(0, &header.encode())?;
        file.sync()?;
        folder.sync()
    };
    create(IDENTITY_PENDING, FileHeader::identity(node))?;
    create(&segment_name(1), FileHeader { node, segment: 1, file_bytes: segment_bytes })?;
    folder.rename(IDENTITY_PENDING, IDENTITY)?;
    folder.sync()
}

/// Deletes the log, or what a crash has left of one. Renaming the identity file commits the deletion.
pub(crate) fn delete_log(folder: &Folder) -> Result<(), Error> {
    let listing = folder.list()?;
    if listing.has(IDENTITY) {
        folder.rename(IDENTITY, IDENTITY_PENDING)?;
    }
    folder.sync()?;
    if listing.contents().next().is_none() {
        return Ok(());
    }
    for number in listing.segments() {
        folder.remove(&segment_name(number))?;
    }
    folder.remove(SPARE_SEGMENT)?;
    folder.remove(NEXT_SEGMENT)?;
    folder.sync()?;
    folder.remove(IDENTITY_PENDING)?;
    folder.sync()
}

/// Moves the log and the other contents of a folder into a new subfolder, and returns its path, or `None` if
/// there is nothing to move. Creating `SET_ASIDE_PENDING` commits the operation, and a later call finishes
/// it.
pub(crate) fn set_aside(folder: &Folder) -> Result<Option<PathBuf>, Error> {
    let listing = folder.list()?;
    if !listing.has(SET_ASIDE_PENDING) && listing.contents().next().is_none() {
        return Ok(None);
    }
    let pending = folder.child(SET_ASIDE_PENDING);
    pending.create()?;
    folder.sync()?;
    for name in listing.contents() {
        folder.rename(name, Path::new(SET_ASIDE_PENDING).join(name))?;
    }
    pending.sync()?;
    folder.sync()?;
    let mut names = (1_u64..).map(|number| format!("{SET_ASIDE_PREFIX}{number}"));
    let name = names.find(|name| !listing.has(name)).unwrap_or_default();
    folder.rename(SET_ASIDE_PENDING, &name)?;
    folder.sync()?;
    Ok(Some(folder.path.join(name)))
}

/// Replaces the log by the one in [`RECOVERED_PENDING`]. Returns the path of the old one, if there was one.
pub(crate) fn install_recovered(folder: &Folder) -> Result<Option<PathBuf>, Error> {
    folder.rename(RECOVERED_PENDING, RECOVERED_COMPLETE)?;
    finish_interrupted(folder)
}

pub(crate) fn is_interrupted(listing: &Listing) -> bool {
    [SET_ASIDE_PENDING, RECOVERED_COMPLETE, RECOVERED_MOVING].iter().any(|name| listing.has(name))
}

/// Finishes a set-aside or an installation that has been committed. Returns the path of the old log, if this
/// call has set it aside.
pub(crate) fn finish_interrupted(folder: &Folder) -> Result<Option<PathBuf>, Error> {
    let listing = folder.list()?;
    if !is_interrupted(&listing) {
        return Ok(None);
    }
    folder.sync()?;
    // Once the recovered log is being moved, the old one is gone, and the files here belong to the new one.
    let old = if listing.has(RECOVERED_MOVING) { None } else { set_aside(folder)? };
    if listing.has(RECOVERED_COMPLETE) {
        folder.rename(RECOVERED_COMPLETE, RECOVERED_MOVING)?;
        folder.sync()?;
    } else if !listing.has(RECOVERED_MOVING) {
        // Only a set-aside was interrupted, and there is no log to install.
        return Ok(old);
    }
    let moving = folder.child(RECOVERED_MOVING);
    for name in moving.list()?.contents() {
        folder.rename(Path::new(RECOVERED_MOVING).join(name), name)?;
    }
    folder.sync()?;
    moving.sync()?;
    folder.disk.remove_dir(&moving.path).context("delete", &moving.path)?;
    folder.sync()?;
    Ok(old)
}
