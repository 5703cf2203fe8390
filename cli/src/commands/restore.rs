//! `restore`, `open` and `raise-revision`.
//!
//! A backup of a whole ring goes into an empty ring (`ring`), and one collection into a serving ring
//! (`collection`). A *snapshot* here is a file of `etcdctl snapshot save`, which has no header and can be
//! restored in either way. A *rehearsal* restores into a private node on this machine instead.
//!
//! Invariants:
//! 1. The ring is not changed before the whole file is verified.
//! 2. Clients see the result only if the bytes that were loaded are the bytes that were verified.

mod collection;
mod load;
pub(super) mod open;
mod pace;
mod prefixes;
mod rehearsal;
mod ring;
mod ring_records;

use crate::Serve;
use crate::backups::source::BackupSource;
use crate::backups::stored::BackupChoice;
use crate::backups::ttls::TtlChoice;
use crate::backups::{file, report};
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::options::ClientOptions;
use crate::output::{Format, Output, print, rows};
use crate::partial::{self, Missing};
use crate::ring_name::ring_name;
use backup::{FileError, Summary};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::Client;
use errors::{Diagnostic, Exit, key_text};
use rehearsal::Rehearsal;
use serde_json::json;
use std::path::PathBuf;
use std::time::Instant;

/// Load a backup into an empty ring, or one collection into a serving ring.
#[derive(Debug, Args)]
#[command(
    long_about = "Load a backup into an empty ring, or one collection into a serving ring.\n\nThe whole file is verified \
    first. Plain keys keep their time of expiry, and leases start again with their full time. This also reads what 'etcdctl snapshot save' wrote from kvnode. \
    The user needs to administer the ring and to write all keys, or the whole collection.\n\nAn empty ring may have any size \
    and replication factor. It serves no client until everything is loaded; if the restore is interrupted, run it again. Keys \
    keep their versions.\n\nWith --collection, or from a backup of one collection, the ring keeps serving. The collection is \
    replaced at one instant and gets a new revision, so its watchers list again.",
    after_help = "Examples:\n  kvnode restore ring.backup --endpoint 10.2.1.3,10.2.1.4\n  \
    kvnode restore s3://backups/ring --at 2026-12-26T03:00Z --secret-file ring.secret\n  \
    kvnode restore s3://backups/ring --rehearse --secret-file ring.secret\n  \
    kvnode restore ring.backup --collection jobs --as jobs-yesterday\n  kvnode restore jobs.backup --overwrite\n  \
    kvnode restore snapshot.db --collection etcd\n  gpg --decrypt ring.backup.gpg | kvnode restore -"
)]
pub(crate) struct Restore {
    /// The file, - for standard input, or a destination (s3://BUCKET/PATH or a
    /// directory) for its newest point
    file: PathBuf,
    #[command(flatten)]
    choice: BackupChoice,
    /// Issue only versions above this; needed if the source ring was salvaged
    /// after the backup, or if this machine's clock is wrong
    #[arg(long, value_name = "VERSION")]
    above: Option<u64>,
    /// Restore only this collection of the backup. For an etcdctl snapshot, the
    /// collection to restore into [default: etcd]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Restore the collection under this name
    #[arg(long = "as", value_name = "OTHER", value_parser = NonEmptyStringValueParser::new())]
    new_name: Option<String>,
    /// Replace the collection even if it has keys or leases
    #[arg(long)]
    overwrite: bool,
    /// Accept a backup of 'kvnode backup --partial', which lacks some keys and
    /// collections
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    ttls: TtlChoice,
    /// Restore the users and roles after the keys. Tokens that were revoked after the backup then work
    /// again. This is the default for a destination, an encrypted file, and a ring that awaits its restore
    #[arg(long, conflicts_with_all = ["collection", "new_name", "overwrite"])]
    with_users: bool,
    /// Do not restore the users and roles
    #[arg(long, conflicts_with_all = ["with_users", "only_users"])]
    without_users: bool,
    /// Restore only the users and roles, into a ring that may be serving
    #[arg(long, conflicts_with_all = ["with_users", "above", "collection", "new_name", "overwrite"])]
    only_users: bool,
    /// With --overwrite or --only-users: do not ask on a terminal
    #[arg(long)]
    yes: bool,
    /// Restore into a private node on this machine, and show the backup's age and
    /// the time taken. No ring is contacted, and nothing is written
    #[arg(long, conflicts_with_all = ["only_users", "overwrite", "above"])]
    rehearse: bool,
    /// With --rehearse: keep that node running until Ctrl-C, to look at the data
    #[arg(long, requires = "rehearse")]
    keep_running: bool,
}

/// A verified file, and the ring to restore it into.
struct Job<'a> {
    flags: &'a Restore,
    file: BackupSource,
    /// The summary of only the entries that are to be restored.
    summary: Summary,
    client: Client,
    target: &'a ClientOptions,
    format: Format,
}

impl Restore {
    pub(super) async fn run(
        mut self,
        target: &ClientOptions,
        format: Format,
        serve: Serve,
    ) -> Result<Exit, Diagnostic> {
        let began = Instant::now();
        let (file, summary, selected) = self.verify(target, format)?;
        if !self.rehearse {
            let job = Job { flags: &self, file, summary, client: target.connect().await?, target, format };
            return print(&job.restore(selected.as_deref()).await?, format);
        }
        // `end` completes when the private node stops, with `Ok` if a signal has stopped it.
        let (node, mut end) = Rehearsal::start(serve, target, &summary)?;
        let rehearse = async {
            let job = Job {
                flags: &self,
                file,
                summary,
                client: node.connect().await?,
                target: &node.target,
                format,
            };
            job.restore(selected.as_deref()).await?;
            let mut output = node.output(&self.file, &job.summary, began.elapsed(), self.keep_running);
            job.file.describe(&mut output);
            Ok::<_, Diagnostic>(output)
        };
        let output = tokio::select! {
            output = rehearse => output?,
            ended = end.wait() => return ended.and(Err(interrupted_rehearsal())),
        };
        let exit = print(&output, format)?;
        if self.keep_running {
            end.wait().await?;
        }
        Ok(exit)
    }

    /// Returns the backup, the summary of what is to be restored, and the collection if that is only one.
    fn verify(
        &mut self,
        target: &ClientOptions,
        format: Format,
    ) -> Result<(BackupSource, Summary, Option<String>), Diagnostic> {
        // `true` asks for a source that can be read again, for the load.
        let source = file::source(&self.file, &self.choice, target, true)?;
        self.file.clone_from(&source.path);
        let header = file::header(&source).map_err(|e| self.unreadable(&e))?;
        partial::check_whole(header.as_ref(), self.partial).map_err(|e| self.unreadable(&e))?;
        // `only` is set if the file is a backup of one collection, and `selected` if one collection is to be
        // restored. A snapshot has neither.
        let only = header.as_ref().and_then(|header| header.collection.as_deref());
        let selected = header.as_ref().and(self.collection.as_deref().or(only));
        if header.is_none() && self.new_name.is_some() {
            let cause = "an etcdctl snapshot has one key space, without a name";
            return Err(usage(
                "--as is not for snapshots",
                cause,
                "name the collection with --collection NAME",
            ));
        } else if header.is_some() && selected.is_none() && (self.overwrite || self.new_name.is_some()) {
            let cause = "the file holds a whole ring, which is only restored into an empty one";
            return Err(usage("--as and --overwrite need a collection", cause, "add --collection NAME"));
        }
        let summary = match selected {
            Some(name) => file::verify_collection(&source, name, format),
            None => file::verify(&source, self.etcd_collection(), format),
        };
        let summary = summary.map_err(|e| self.unreadable(&e))?;
        // The backup of just this collection may be empty. In any other file, no entries mean a wrong name.
        if let Some(name) = selected.filter(|_| selected != only && summary.counts.total() == 0) {
            return Err(self.not_in_backup(name, only));
        }
        let has_users = selected.is_none() && summary.ring_records(auth::ring_users::PREFIX.as_bytes()) > 0;
        let selected = selected.map(str::to_owned);
        // Users are restored by default, except from an unencrypted file that the user has named.
        self.with_users |= has_users && (self.rehearse || !source.is_plain_file()) && !self.without_users;
        Ok((source, summary, selected))
    }

    fn etcd_collection(&self) -> &str {
        self.collection.as_deref().unwrap_or(file::ETCD_COLLECTION)
    }

    fn unreadable(&self, error: &FileError) -> Diagnostic {
        error.diagnose(&file::name(&self.file))
    }

    fn not_in_backup(&self, name: &str, only: Option<&str>) -> Diagnostic {
        let cause = match only {
            Some(only) => format!("the file holds only the collection \"{}\"", key_text(only)),
            None => "the file has no key, lease or quota of it".to_owned(),
        };
        Diagnostic::new(
            errors::COLLECTION_NOT_FOUND,
            format!(
                "collection \"{}\" is not in {}; nothing was changed",
                key_text(name),
                file::name(&self.file)
            ),
            cause,
            "pass a name that 'kvnode backup verify FILE' shows; --as OTHER restores it under another one",
        )
    }
}

fn interrupted_rehearsal() -> Diagnostic {
    Diagnostic::new(
        errors::BACKUP_INTERRUPTED,
        "the rehearsal was interrupted",
        "the command got a signal",
        "start it again",
    )
}

impl Job<'_> {
    async fn restore(&self, collection: Option<&str>) -> Result<Output, Diagnostic> {
        self.check_users().await?;
        match collection {
            _ if self.flags.only_users => self.restore_only_users().await,
            Some(name) => self.restore_collection(name, self.flags.new_name.as_deref().unwrap_or(name)).await,
            None if self.summary.header.is_none() => self.restore_snapshot().await,
            None => self.restore_ring().await,
        }
    }

    /// Restores a snapshot as a whole ring if possible, and otherwise as a collection. As a whole ring, its
    /// keys keep their revisions, and an interrupted restore is taken over.
    async fn restore_snapshot(&self) -> Result<Output, Diagnostic> {
        let name = self.flags.etcd_collection();
        if self.flags.overwrite {
            return self.restore_collection(name, name).await;
        }
        match self.begin_ring().await {
            Ok(begun) => self.complete_ring(begun).await,
            // The ring serves, or the user may write only the collection.
            Err(refused) if [errors::RING_NOT_EMPTY, errors::PERMISSION_DENIED].contains(&refused.code) => {
                self.restore_collection(name, name).await
            }
            Err(refused) => Err(refused),
        }
    }

    /// A version above all that the backup's ring or etcd can have issued, also since the backup.
    fn version_above_source(&self) -> u64 {
        let floor = self.summary.version_max.max(self.flags.above.unwrap_or(0));
        match self.summary.header {
            Some(_) => store::first_version::first_version(floor, platform::unix_ms()),
            None => store::first_version::first_version_of_foreign(floor, platform::unix_ms()),
        }
    }

    /// The longest key and the largest value, in bytes.
    fn sizes_max(&self) -> (u64, u64) {
        let size = |bytes: usize| u64::try_from(bytes).unwrap_or(u64::MAX);
        (size(self.summary.key_bytes_max), size(self.summary.value_bytes_max))
    }

    async fn output(&self, headline: &str) -> Output {
        let ring = ring_name(&self.client, self.target).await;
        let mut output =
            Output { has_changed: true, ..report::output(headline, &self.flags.file, &self.summary) };
        self.file.describe(&mut output);
        output.plain.extend(format!("{}\n", report::line("target", &ring)).bytes());
        output.table.push(vec!["target".to_owned(), ring.clone()]);
        output.json["target"] = json!(ring);
        let missing = Missing::of_backup(self.summary.header.as_ref());
        missing.describe(&mut output);
        output.warnings.extend(missing.sentences());
        output
    }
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
    /// Raise the collection's revision above this number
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
        let revision = client.raise_revision(&self.collection, self.above).await.map_err(diagnose)?;
        let plain = format!("collection \"{name}\" is at revision {revision}");
        let table = rows(&["COLLECTION", "REVISION"], vec![vec![name, revision.to_string()]]);
        let json = json!({ "collection": self.collection, "revision": revision });
        Ok(Output { has_changed: true, ..Output::new(plain, json, table) })
    }
}
