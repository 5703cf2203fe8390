//! `restore` and `raise-revision`.
//!
//! Invariants:
//! 1. The ring is not changed before the whole file is verified.
//! 2. The ring is opened only if the bytes that were loaded are the bytes that were verified.

use crate::backups::retry::{Retry, is_transient};
use crate::backups::{file, report};
use crate::client_error::diagnose_new_call;
use crate::confirm::{confirm, has_terminal};
use crate::options::ClientOptions;
use crate::output::{Format, Output, rows};
use crate::ring_name::ring_name;
use backup::{FileError, Reader, Summary};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, v1};
use errors::{Diagnostic, key_text};
use serde_json::json;
use std::fs::File;
use std::io::Seek;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::RwLock;
use tokio::task::JoinSet;

/// Blocks that are being loaded at once.
const LOADS_MAX: usize = 4;
/// Their content, beyond the first. Large values are loaded one at a time.
const LOADING_BYTES_MAX: usize = 4 << 20;

/// Load a backup into an empty ring.
#[derive(Debug, Args)]
#[command(
    long_about = "Load a backup into an empty ring.\n\nThe ring may have any size and replication factor. The whole file \
    is verified first. The ring serves no client until everything is loaded; if the restore is interrupted, run it again. \
    Keys keep their versions, and TTLs and leases start again with their full time. This also reads what 'etcdctl snapshot \
    save' wrote from kvnode. The user needs to administer the ring and to write all keys.",
    after_help = "Examples:\n  kvnode restore ring.backup --endpoint 10.2.1.3,10.2.1.4\n  \
    kvnode restore snapshot.db --collection etcd\n  gpg --decrypt ring.backup.gpg | kvnode restore -"
)]
pub(crate) struct Restore {
    /// The file, or - for standard input
    file: PathBuf,
    /// Issue only versions above this; needed if the source ring was salvaged
    /// after the backup, or if this machine's clock is wrong
    #[arg(long, value_name = "VERSION")]
    above: Option<u64>,
    /// The collection for the keys of an etcdctl snapshot [default: etcd]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
}

async fn retried<T, A>(format: Format, step: impl Fn() -> A) -> Result<T, Diagnostic>
where
    A: Future<Output = Result<T, client::Error>>,
{
    let mut retry = Retry::new(format);
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(e) => retry.after(diagnose_new_call(e)).await?,
        }
    }
}

/// Adds to an error that the restore has begun.
fn unfinished(report: Diagnostic) -> Diagnostic {
    if report.code == errors::RESTORE_SUPERSEDED {
        return report;
    }
    let fix = match is_transient(&report) {
        true => "check 'kvnode status', and pass several endpoints or a longer --timeout",
        false => &report.fix,
    };
    Diagnostic {
        message: "the restore is unfinished, and the ring stays closed to clients".to_owned(),
        cause: format!("{}: {}", report.message, report.cause),
        fix: format!("{fix}; then run the restore again"),
        ..report
    }
}

impl Restore {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let (name, source) = (file::name(&self.file), file::open_seekable(&self.file)?);
        let summary = file::verify(&source, self.etcd_collection(), format).map_err(|e| e.diagnose(&name))?;
        if self.collection.is_some() && summary.header.is_some() {
            let (cause, fix) =
                ("a backup is restored as a whole, with the names that it has", "omit --collection");
            return Err(Diagnostic::new(
                errors::USAGE,
                "--collection is only for etcdctl snapshots",
                cause,
                fix,
            ));
        }
        let floor = summary.version_max.max(self.above.unwrap_or(0));
        let first_version = backup::first_version(floor, u64::try_from(tls::now()).unwrap_or(0));
        let size = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        let begin = v1::BeginRestoreRequest {
            fingerprint: summary.fingerprint(),
            first_version,
            key_bytes_max: size(summary.key_bytes_max),
            value_bytes_max: size(summary.value_bytes_max),
        };
        let client = target.connect().await?;
        let v1::BeginRestoreResponse { restore, is_loaded } =
            retried(format, || client.begin_restore(begin)).await?;
        if !is_loaded {
            self.load(&client, restore, (&source, &summary), format).await.map_err(unfinished)?;
        }
        retried(format, || client.finish_restore(v1::FinishRestoreRequest { restore }))
            .await
            .map_err(unfinished)?;

        // The interrupted run chose the first version of a restore that was only finished here.
        let first_version = (!is_loaded).then_some(first_version);
        let headline = match first_version {
            Some(first) => format!("restored {name}; new versions start at {first}"),
            None => format!("finished an interrupted restore of {name}"),
        };
        let ring = ring_name(&client, target).await;
        let headline = format!("{headline}\n{}", report::line("target", &ring));
        let mut output = Output { has_changed: true, ..report::output(&headline, &self.file, &summary) };
        output.table.push(vec!["target".to_owned(), ring.clone()]);
        output.json["target"] = json!(ring);
        output.json["first_version"] = json!(first_version);
        Ok(output)
    }

    fn etcd_collection(&self) -> &str {
        self.collection.as_deref().unwrap_or(file::ETCD_COLLECTION)
    }

    async fn load(
        &self,
        client: &Client,
        restore: Option<v1::RestoreRun>,
        (mut source, summary): (&File, &Summary),
        format: Format,
    ) -> Result<(), Diagnostic> {
        let unreadable = |e: FileError| e.diagnose(&file::name(&self.file));
        source.rewind().map_err(|e| unreadable(e.into()))?;
        let mut reader = Reader::open(&mut source, self.etcd_collection()).map_err(unreadable)?;
        let bar = report::bar("restoring", summary.file_bytes, format);
        let (mut loads, mut loading_bytes) = (JoinSet::new(), 0);
        let retry_lock = Arc::new(RwLock::new(()));
        while let Some(block) = reader.next_block().map_err(unreadable)? {
            let bytes = block.content_bytes();
            while loads.len() >= LOADS_MAX || (!loads.is_empty() && loading_bytes + bytes > LOADING_BYTES_MAX)
            {
                loading_bytes -= join_next(&mut loads).await?;
            }
            loading_bytes += bytes;
            let (client, request) =
                (client.clone(), v1::LoadBlockRequest { restore, block: block.bytes().clone() });
            let retry_lock = Arc::clone(&retry_lock);
            loads.spawn(
                async move { load_block(&client, request, &retry_lock, format).await.map(|()| bytes) },
            );
            bar.set_position(reader.offset());
        }
        while !loads.is_empty() {
            join_next(&mut loads).await?;
        }
        if reader.sha256() != Some(summary.sha256) {
            return Err(unreadable(FileError::Damaged {
                offset: 0,
                what: "the file has changed since it was verified",
            }));
        }
        Ok(())
    }
}

/// First attempts run concurrently. A retry runs alone, because the ring may have failed from overload.
async fn load_block(
    client: &Client,
    request: v1::LoadBlockRequest,
    retry_lock: &RwLock<()>,
    format: Format,
) -> Result<(), Diagnostic> {
    let shared = retry_lock.read().await;
    let Err(error) = client.load_block(request.clone()).await else { return Ok(()) };
    drop(shared);
    let report = diagnose_new_call(error);
    if !is_transient(&report) {
        return Err(report);
    }
    let _alone = retry_lock.write().await;
    retried(format, || client.load_block(request.clone())).await
}

/// Waits for one load, and returns the size of its block.
async fn join_next(loads: &mut JoinSet<Result<usize, Diagnostic>>) -> Result<usize, Diagnostic> {
    loads.join_next().await.unwrap_or(Ok(Ok(0))).unwrap_or_else(|e| {
        Err(Diagnostic::new(errors::INTERNAL, "a block was not loaded", e.to_string(), "please report this"))
    })
}

/// Move a collection to a higher revision.
#[derive(Debug, Args)]
#[command(
    long_about = "Move a collection to a higher revision.\n\nRun it after a copy from another store, before the clients \
    start, with that store's last revision. Clients then never see a revision twice. Keys are not changed. The history is \
    compacted, so watches from an earlier revision fail and their clients list again. The user needs to administer the ring \
    and to write the collection.",
    after_help = "Examples:\n  kvnode raise-revision etcd --above 48211907\n  kvnode raise-revision jobs --above 1000000 -o json"
)]
pub(crate) struct RaiseRevision {
    /// The collection
    collection: String,
    /// The new revision is higher than this
    #[arg(long, value_name = "REVISION")]
    above: u64,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

impl RaiseRevision {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let name = key_text(&self.collection);
        if !self.yes && has_terminal() {
            let ring = ring_name(&client, target).await;
            confirm(&format!(
                "This discards the history of the collection \"{name}\" in {ring}. Its revision cannot be lowered again."
            ))?;
        }
        let revision =
            client.raise_revision(&self.collection, self.above).await.map_err(diagnose_new_call)?;
        let plain = format!("collection \"{name}\" is at revision {revision}");
        let table = rows(&["COLLECTION", "REVISION"], vec![vec![name, revision.to_string()]]);
        let json = json!({ "collection": self.collection, "revision": revision });
        Ok(Output { has_changed: true, ..Output::new(plain, json, table) })
    }
}
