//! A locked data directory, and the operations on its WAL as a whole: create, replay, set aside and replace.
//! *Log* means the WAL here.
//!
//! A *safeguard* is an empty file which records that the node once had a protection, such as TLS, so that a
//! later start without that protection can be refused.

use crate::codec;
use crate::disk::{Access, Disk, DiskLock};
use crate::error::{Damage, DamageKind, Error, IoContext};
use crate::header::FileHeader;
use crate::layout::Folder;
use crate::names::{IDENTITY, IDENTITY_PENDING, LOCK, RECOVERED_PENDING, SAFEGUARD_PREFIX, segment_name};
use crate::needed_streams::NeededStreams;
use crate::recent;
use crate::relocate;
use crate::scan::{BatchDecoder, Found, LogState, Progress, Report, Scanner};
use crate::wal::{Wal, usable_segment_bytes};
use messages::storage::{NodeRecord, WriteBatch};
use ring::NodeId;
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A locked data directory. The lock is held until all clones, and everything made from them, are dropped.
///
/// At most one [`Wal`] of a directory may exist, and none during [`DataDir::set_aside`], [`DataDir::reset`]
/// or [`DataDir::install`].
#[derive(Clone, Debug)]
pub struct DataDir {
    folder: Folder,
    is_writable: bool,
    lock: Arc<DiskLock>,
}

impl DataDir {
    /// Opens a directory for writing, and creates it if it is missing. Finishes an interrupted
    /// [`DataDir::set_aside`] or [`DataDir::install`], creates the lock file, and modifies nothing else.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<DataDir, Error> {
        let folder = Folder { disk, path: path.to_owned() };
        folder.create().map_err(|error| error.or_read_only(path))?;
        let dir = DataDir::lock(folder, true)?;
        let folder = &dir.folder;
        // This only checks the permissions, so that a read-only segment is reported before anything is
        // modified.
        for name in folder.list()?.segments().into_iter().map(segment_name) {
            folder.open(&name, Access::Write).map_err(|error| error.or_read_only(&path.join(&name)))?;
        }
        relocate::finish_interrupted(folder)?;
        Ok(dir)
    }

    /// Opens an existing directory for reading.
    pub fn open_read_only(disk: Arc<dyn Disk>, path: &Path) -> Result<DataDir, Error> {
        let dir = DataDir::lock(Folder { disk, path: path.to_owned() }, false)?;
        if relocate::is_interrupted(&dir.folder.list()?) {
            return Err(Error::Interrupted { path: path.to_owned() });
        }
        Ok(dir)
    }

    /// Takes two locks: one on the directory, and one on the file `lock`, because on NFS the first holds only
    /// on this machine. The second is taken last, so that a directory which is refused does not get that
    /// file.
    fn lock(folder: Folder, is_writable: bool) -> Result<DataDir, Error> {
        let path = folder.path.clone();
        let local_lock = match folder.disk.lock(&path) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(Error::Locked { path }),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Error::NotFound { path }),
            result => result.context("lock", &path)?,
        };
        let listing = folder.list()?;
        // A directory without segments that has unknown files belongs to another program, unless it has our
        // `identity`. Other programs use that name too, so the file's header must be valid.
        let read_identity = || FileHeader::read(&folder.open(IDENTITY, Access::Read)?);
        if let Some(entry) = listing.foreign_entry()
            && (!listing.has(IDENTITY) || matches!(read_identity(), Err(Error::Damaged(_))))
        {
            return Err(Error::Foreign { path, entry: entry.to_string_lossy().into_owned() });
        }
        if is_writable {
            folder.disk.check_writable(&path).context("access", &path).map_err(|e| e.or_read_only(&path))?;
        }
        let file = path.join(LOCK);
        let shared_lock = match folder.disk.lock_file(&file, is_writable) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(Error::Locked { path }),
            result if is_writable => {
                result.context("lock", &file).map_err(|error| error.or_read_only(&file))?
            }
            result => result.context("lock", &file)?,
        };
        Ok(DataDir { folder, is_writable, lock: Arc::new(Box::new([local_lock, shared_lock])) })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.folder.path
    }

    /// The space that is left on the file system.
    pub fn free_bytes(&self) -> Result<u64, Error> {
        self.folder.free_bytes()
    }

    /// Whether the directory remembers that its node had the protection with this name.
    pub fn has_safeguard(&self, name: &str) -> Result<bool, Error> {
        Ok(self.folder.list()?.has(&format!("{SAFEGUARD_PREFIX}{name}")))
    }

    /// Records durably that the node has a protection.
    pub fn add_safeguard(&self, name: &str) -> Result<(), Error> {
        self.check_writable()?;
        if !self.has_safeguard(name)? {
            self.folder.open(&format!("{SAFEGUARD_PREFIX}{name}"), Access::Create)?.sync()?;
        }
        // Also if the file exists, because the process that created it may have been killed before its sync.
        self.folder.sync()
    }

    /// Durably removes the record of a protection from the directory at `path`, and returns whether it had
    /// one. It takes no lock, because a running node uses these records only when it starts.
    pub fn remove_safeguard(disk: Arc<dyn Disk>, path: &Path, name: &str) -> Result<bool, Error> {
        let (folder, file) = (Folder { disk, path: path.to_owned() }, format!("{SAFEGUARD_PREFIX}{name}"));
        let listing = folder.list()?;
        if !listing.has(&file) {
            let is_data_dir = listing.has(IDENTITY) || listing.has(LOCK);
            return if is_data_dir { Ok(false) } else { Err(Error::NotFound { path: folder.path }) };
        }
        folder.remove(&file)?;
        folder.sync().map(|()| true)
    }

    /// The node that owns the directory, or `None` if it has no log. Reads only the identity file.
    pub fn node_id(&self) -> Result<Option<NodeId>, Error> {
        let listing = self.folder.list()?;
        if listing.has(IDENTITY) {
            Ok(Some(FileHeader::read(&self.folder.open(IDENTITY, Access::Read)?)?.node))
        } else if listing.has(IDENTITY_PENDING) || listing.segments().is_empty() {
            // A pending identity shows that the log was being created or deleted, so any segments hold
            // nothing of value.
            Ok(None)
        } else {
            Err(Damage::new(&self.path().join(IDENTITY), 0, DamageKind::MissingFile).into())
        }
    }

    /// Creates an empty log for `node`. Fails if the directory has a log.
    pub fn create(&self, node: NodeId, segment_bytes: u64) -> Result<Wal, Error> {
        self.check_writable()?;
        if self.node_id()?.is_some() {
            return Err(ErrorKind::AlreadyExists.into()).context("create a log in", self.path());
        }
        let segment_bytes = usable_segment_bytes(segment_bytes);
        relocate::create_log(&self.folder, node, segment_bytes)?;
        Wal::new(self.folder.clone(), self.lock.clone(), node, LogState::empty(segment_bytes), segment_bytes)
    }

    /// Passes every batch to `apply` in order, with its end position, which counts the bytes of all batches
    /// up to it. Stops at the first damage, and modifies nothing. Only one batch is in memory at a time.
    pub fn replay<E: Display>(
        &self,
        mut apply: impl FnMut(WriteBatch, u64, Progress) -> Result<(), E>,
    ) -> Result<Replayed, Error> {
        let node = self.node_id()?.ok_or_else(|| self.not_found())?;
        let (report, state) =
            Scanner::run(&self.folder, Some(node), codec::decode, &mut |found, location| match found {
                Found::Batch { batch, end_position, progress } => apply(batch, end_position, progress)
                    .map_err(|error| Error::Rejected { location: location(), reason: error.to_string() }),
                Found::Damage(damage) => Err(damage.into()),
            })?;
        Ok(Replayed { dir: self.clone(), node, report, state, is_repaired: false })
    }

    /// Like [`DataDir::replay`], but reports damage to `visit` and continues at the next intact batch.
    pub fn scan(&self, visit: impl FnMut(Found)) -> Result<Report, Error> {
        self.scan_with(codec::decode, visit)
    }

    /// Reads the log once to find the streams that a replay or a scan has to load. It ignores damage, which
    /// that replay or scan will report.
    pub fn needed_streams(&self, mut on_progress: impl FnMut(Progress)) -> Result<NeededStreams, Error> {
        let mut needed = NeededStreams::default();
        self.scan_with(codec::decode_outline, |found| {
            if let Found::Batch { batch, progress, .. } = found {
                batch.records.iter().for_each(|record| needed.note(record));
                on_progress(progress);
            }
        })?;
        Ok(needed)
    }

    /// The node's latest state, if the last segments have it. This is a hint that takes little time and
    /// ignores damage.
    pub fn recent_node_record(&self) -> Option<NodeRecord> {
        recent::node_record(&self.folder)
    }

    fn scan_with(&self, decode: BatchDecoder, mut visit: impl FnMut(Found)) -> Result<Report, Error> {
        // A scan goes on after a damaged identity file, without knowing which node the segments must belong
        // to.
        let node = match self.node_id() {
            Err(Error::Damaged(damage)) => {
                visit(Found::Damage(damage));
                None
            }
            result => Some(result?.ok_or_else(|| self.not_found())?),
        };
        let (report, _) = Scanner::run(&self.folder, node, decode, &mut |found, _| {
            visit(found);
            Ok(())
        })?;
        Ok(report)
    }

    /// Moves the contents into a new subfolder, and returns its path, or `None` if there were no contents.
    pub fn set_aside(&self) -> Result<Option<PathBuf>, Error> {
        self.check_replaceable()?;
        relocate::set_aside(&self.folder)
    }

    /// Deletes the identity and the log. Fails if the identity is damaged.
    pub fn reset(&self) -> Result<(), Error> {
        self.check_writable()?;
        self.node_id()?;
        relocate::delete_log(&self.folder)
    }

    /// Writes `batches`, numbered from 1, as a new log of `node`, and then replaces the contents of the
    /// directory by it. Returns where the old contents were set aside.
    pub fn install(
        &self,
        node: NodeId,
        batches: impl IntoIterator<Item = WriteBatch>,
        segment_bytes: u64,
    ) -> Result<Option<PathBuf>, Error> {
        self.check_replaceable()?;
        let folder = self.folder.child(RECOVERED_PENDING);
        folder.create()?;
        let staging = DataDir { folder, is_writable: true, lock: self.lock.clone() };
        relocate::delete_log(&staging.folder)?;
        let written = staging
            .create(node, segment_bytes)
            .and_then(|mut wal| batches.into_iter().try_for_each(|batch| wal.append(&batch).map(drop)));
        // An incomplete copy is useless, and would keep the disk full.
        if written.as_ref().is_err_and(Error::is_out_of_space) {
            relocate::delete_log(&staging.folder)?;
        }
        written?;
        relocate::install_recovered(&self.folder)
    }

    fn not_found(&self) -> Error {
        Error::NotFound { path: self.path().to_owned() }
    }

    fn check_writable(&self) -> Result<(), Error> {
        if self.is_writable { Ok(()) } else { Err(Error::ReadOnly { path: self.path().to_owned() }) }
    }

    /// A damaged log may be replaced, but one of a newer format may not.
    fn check_replaceable(&self) -> Result<(), Error> {
        self.check_writable()?;
        match self.node_id() {
            Ok(_) | Err(Error::Damaged(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// A log that was read to its end without damage.
#[derive(Debug)]
pub struct Replayed {
    dir: DataDir,
    node: NodeId,
    report: Report,
    state: LogState,
    is_repaired: bool,
}

impl Replayed {
    /// What was read.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Cuts off a torn tail, and makes everything that was replayed durable. That overwrites parts of the
    /// log, for which a copy-on-write file system needs space. It may be called again only after
    /// [`Error::Full`].
    pub fn repair(&mut self) -> Result<(), Error> {
        self.dir.check_writable()?;
        if !self.is_repaired {
            crate::wal::repair_tail(&self.dir.folder, &self.state)?;
            self.is_repaired = true;
        }
        Ok(())
    }

    /// Opens the log for appending, after [`Replayed::repair`].
    pub fn into_wal(mut self, segment_bytes: u64) -> Result<Wal, Error> {
        self.repair()?;
        Wal::new(self.dir.folder, self.dir.lock, self.node, self.state, usable_segment_bytes(segment_bytes))
    }
}
