//! Sends the blocks of a backup file to the ring, several at once and with retries. An earlier pass has
//! verified the file, and left its counts and its checksum in `Job::summary`. A *load* is the task that sends
//! one block.

use super::Job;
use crate::backups::report;
use crate::backups::retry::{is_transient, retried};
use crate::client_error::diagnose;
use crate::output::Format;
use backup::{Block, ExpiredLeases, FileError, Reader, TtlRule};
use client::Client;
use errors::Diagnostic;
use std::sync::Arc;
use store::Key;
use store::backup::BackupEntry;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

/// Blocks that are being loaded at once.
const LOADS_MAX: usize = 4;
/// The limit on their content. A larger block is loaded alone.
const LOADING_BYTES_MAX: usize = 4 << 20;
/// The least that an entry counts towards that limit. A replica may apply all blocks in one step, whose time
/// depends on their entries.
const ENTRY_BYTES_MIN: usize = LOADING_BYTES_MAX / backup::ENTRIES_MAX;

impl Job<'_> {
    /// The TTL leases that have expired since the backup, whose keys are left out. A lease and its keys can
    /// be in different blocks, so this takes a pass over the file. Under `TtlRule::Full`, TTLs restart and
    /// none expires.
    fn expired_leases(&self) -> Result<ExpiredLeases, FileError> {
        let rule = self.flags.ttls.rule();
        if self.summary.ttl_leases == 0 || rule == TtlRule::Full {
            return Ok(ExpiredLeases::default());
        }
        let mut source = self.file.read()?;
        ExpiredLeases::read(&mut Reader::open(&mut source, self.flags.etcd_collection())?, rule)
    }

    /// Calls `send` for each block, or with `only` for each that has an entry of that collection. Returns the
    /// number of keys that it has left out because they have expired.
    pub(super) async fn load<F, A>(&self, only: Option<&str>, send: F) -> Result<u64, Diagnostic>
    where
        F: Fn(Client, Block) -> A + Clone + Send + Sync + 'static,
        A: Future<Output = Result<(), client::Error>> + Send,
    {
        let unreadable = |e: FileError| self.flags.unreadable(&e);
        let expired_leases = self.expired_leases().map_err(unreadable)?;
        let (mut source, format) = (self.file.read().map_err(unreadable)?, self.format);
        let mut reader = Reader::open(&mut source, self.flags.etcd_collection()).map_err(unreadable)?;
        let bar = report::bar("restoring", self.summary.file_bytes, format);
        let (mut loads, mut loading_bytes, mut expired) = (JoinSet::new(), 0, 0);
        let (retry_lock, only) = (Arc::new(RwLock::new(())), only.map(|name| Key::new(name.as_bytes())));
        while let Some(block) = reader.next_block().map_err(unreadable)? {
            bar.set_position(reader.offset());
            // This sets the TTLs that the keys get in the ring, and takes out the expired keys.
            let (block, left_out) =
                block.with_ttls(self.flags.ttls.rule(), &expired_leases).map_err(unreadable)?;
            let is_wanted =
                |entry: &BackupEntry| only.as_ref().is_none_or(|name| backup::is_of_collection(entry, name));
            expired += ring::to_u64(left_out.into_iter().filter(is_wanted).count());
            let entries = block.entries().map_err(unreadable)?;
            if !entries.iter().any(is_wanted) {
                // Skipping blocks awaits nothing else, so this lets the caller notice a signal.
                tokio::task::yield_now().await;
                continue;
            }
            let bytes = block.content_bytes().max(ENTRY_BYTES_MIN * entries.len());
            drop(entries);
            while loads.len() >= LOADS_MAX || (!loads.is_empty() && loading_bytes + bytes > LOADING_BYTES_MAX)
            {
                loading_bytes -= join_next(&mut loads).await?;
            }
            loading_bytes += bytes;
            let (client, send, retry_lock) = (self.client.clone(), send.clone(), Arc::clone(&retry_lock));
            let attempt = move || send(client.clone(), block.clone());
            loads.spawn(async move { load_block(attempt, &retry_lock, format).await.map(|()| bytes) });
        }
        while !loads.is_empty() {
            join_next(&mut loads).await?;
        }
        if reader.sha256() != Some(self.summary.sha256) {
            return Err(unreadable(FileError::Damaged {
                offset: 0,
                what: "the file has changed since it was verified",
            }));
        }
        Ok(expired)
    }
}

/// First attempts run concurrently. A retry runs alone, because the ring may have failed from overload.
async fn load_block<A>(
    attempt: impl Fn() -> A,
    retry_lock: &RwLock<()>,
    format: Format,
) -> Result<(), Diagnostic>
where
    A: Future<Output = Result<(), client::Error>>,
{
    let shared = retry_lock.read().await;
    let Err(error) = attempt().await else { return Ok(()) };
    drop(shared);
    let report = diagnose(error);
    if !is_transient(&report) {
        return Err(report);
    }
    let _alone = retry_lock.write().await;
    retried(format, attempt).await
}

/// Waits for one load, and returns the size of its block.
async fn join_next(loads: &mut JoinSet<Result<usize, Diagnostic>>) -> Result<usize, Diagnostic> {
    loads.join_next().await.unwrap_or(Ok(Ok(0))).unwrap_or_else(|e| {
        Err(Diagnostic::new(errors::INTERNAL, "a block was not loaded", e.to_string(), "please report this"))
    })
}
