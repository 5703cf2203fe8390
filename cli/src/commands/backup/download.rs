//! The bytes of a backup on their way from a node.

use crate::backups::report;
use crate::client_error::diagnose;
use crate::output::Format;
use crate::partial;
use client::Client;
use core::pin::Pin;
use errors::Diagnostic;
use indicatif::ProgressBar;
use std::io::{self, Read, Write};
use tokio::runtime::Handle;

pub(super) fn interrupted() -> Diagnostic {
    let (message, fix) = ("the backup was interrupted; no file was changed", "start it again");
    Diagnostic::new(errors::BACKUP_INTERRUPTED, message, "the command got a signal", fix)
}

/// The error of a call that streams for as long as a backup takes.
pub(super) fn diagnose_stream(error: client::Error) -> Diagnostic {
    match diagnose(error) {
        lost if [errors::CONNECTION_LOST, errors::OUTCOME_UNKNOWN].contains(&lost.code) => {
            let fix = "start it again; pass several nodes with --endpoint";
            Diagnostic::new(errors::BACKUP_INTERRUPTED, "the backup was interrupted", lost.cause, fix)
        }
        other => other,
    }
}

/// What a backup is to hold.
#[derive(Clone, Copy, Debug)]
pub(super) enum Extent<'a> {
    Ring,
    /// The partitions that have a quorum.
    Available,
    Collection(&'a str),
}

/// A backup's chunks, with a progress bar.
pub(super) struct Download {
    backup: client::Backup,
    bar: ProgressBar,
}

impl Download {
    pub(super) async fn start(
        client: &Client,
        extent: Extent<'_>,
        format: Format,
    ) -> Result<Download, Diagnostic> {
        let backup = match extent {
            Extent::Ring => client.backup().await.map_err(|e| partial::suggest(diagnose(e))),
            Extent::Available => client.backup_partial().await.map_err(diagnose),
            Extent::Collection(name) => client.backup_collection(name).await.map_err(diagnose),
        }?;
        Ok(Download { backup, bar: report::bar("saving", 0, format) })
    }

    pub(super) async fn next(&mut self) -> Result<Option<client::v1::BackupChunk>, Diagnostic> {
        let chunk = self.backup.next().await.map_err(diagnose_stream)?;
        if let Some(chunk) = &chunk {
            self.bar.set_length(chunk.entries_estimate.max(chunk.entries));
            self.bar.set_position(chunk.entries);
        }
        Ok(chunk)
    }

    /// A blocking reader that also writes each chunk to `copy`, and fails when `stop` completes.
    pub(super) fn into_reader<'a>(
        self,
        copy: &'a mut dyn Write,
        stop: Pin<&'a mut dyn Future<Output = ()>>,
    ) -> impl Read + 'a {
        ChunkReader { download: self, unread: io::Cursor::default(), copy, stop, runtime: Handle::current() }
    }
}

struct ChunkReader<'a> {
    download: Download,
    unread: io::Cursor<Vec<u8>>,
    copy: &'a mut dyn Write,
    stop: Pin<&'a mut dyn Future<Output = ()>>,
    runtime: Handle,
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.unread.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            let next = async {
                tokio::select! {
                    biased;
                    () = self.stop.as_mut() => Err(interrupted()),
                    chunk = self.download.next() => chunk,
                }
            };
            let Some(chunk) = self.runtime.block_on(next).map_err(io::Error::other)? else { return Ok(0) };
            self.copy.write_all(&chunk.data)?;
            self.unread = io::Cursor::new(chunk.data.into());
        }
    }
}
