//! `backup`, `backup list` and `backup verify`.
//!
//! Invariant: success is reported, to the user and to the ring's metric, only for a backup that was verified.

mod download;
mod earlier;
mod list;
mod now;
mod output_file;
mod retention;
mod source;

use crate::backups::retry::Retry;
use crate::backups::signal::stop_signal;
use crate::backups::stored::{self, BackupChoice};
use crate::backups::{file, report};
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, print};
use crate::partial::{self, Missing};
use crate::process::block_on;
use backup::{Reader, Summary};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use client::Client;
use config::backup::Location;
use core::pin::pin;
use destination::listing::Listing;
use download::{Extent, interrupted};
use errors::{Diagnostic, Exit};
use futures_util::future::{FusedFuture, FutureExt};
use output_file::{OutputFile, usage};
use source::Source;
use std::io::{self, IsTerminal, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use store::Key;
use tokio::task::block_in_place;

/// Save one consistent instant of the whole ring, or of one collection.
#[derive(Debug, Args)]
#[command(
    long_about = "Save one consistent instant of the whole ring, or of one collection.\n\nWith --now, the ring saves to its \
    --backup-to, and the command waits until that backup is verified. Otherwise the command writes the backup itself. If the \
    ring has a secret, the command needs it, and encrypts the backup. A file replaces an existing one only once it is complete, \
    synced and verified. It never replaces another ring's data, or data with nothing.\n\nThe ring \
    keeps serving. A backup has all keys, collections, leases and quotas. The user needs to administer the ring and to read all \
    keys, or the whole collection.",
    after_help = "Examples:\n  kvnode backup --now\n  kvnode backup ring.backup\n  \
    kvnode backup ring.backup.age --secret-file ring.secret\n  kvnode backup s3://archive/ring --secret-file ring.secret\n  \
    kvnode backup /var/backups/kvnode --keep 14\n  kvnode backup jobs.backup --collection jobs",
    override_usage = "kvnode backup [OPTIONS] --now\n       kvnode backup [OPTIONS] <FILE>\n       kvnode backup list [OPTIONS] <DESTINATION>\n       kvnode backup verify [OPTIONS] <FILE>",
    subcommand_negates_reqs = true,
    disable_help_subcommand = true
)]
pub(crate) struct Backup {
    /// The file, a directory or s3://BUCKET/PATH for a file named by its time, or -
    /// for standard output
    #[arg(required_unless_present = "now")]
    file: Option<PathBuf>,
    /// Have the ring save to its --backup-to, and wait until that is verified
    #[arg(long, conflicts_with_all = ["file", "collection", "keep", "encrypt", "unencrypted"])]
    now: bool,
    /// With --now: if a copy of this ring has saved to the same destination, declare that this ring's
    /// backups are the ones to keep and restore
    #[arg(long, conflicts_with = "file")]
    take_over: bool,
    /// Fail if no secret is given, instead of saving a ring without a secret
    /// unencrypted
    #[arg(long)]
    encrypt: bool,
    /// Do not encrypt the backup although the ring has a secret, for a user or a
    /// reader who must not have that secret
    #[arg(long, conflicts_with = "encrypt")]
    unencrypted: bool,
    /// Save only this collection
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// With a directory: delete all but this many of the newest backups of the ring,
    /// or of the collection. Other backups stay, and a backup with data is never deleted
    /// to make room for an empty one
    #[arg(long, value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Leave out the partitions that have no quorum, name them, and exit with 8.
    /// The file must not exist, and only 'restore --partial' loads it
    #[arg(long, conflicts_with_all = ["now", "collection", "keep"])]
    partial: bool,
    #[command(subcommand)]
    what: Option<BackupCommand>,
}

#[derive(Debug, Subcommand)]
enum BackupCommand {
    /// List the backups in a bucket or a directory, and the times that can be restored
    #[command(
        after_help = "Examples:\n  kvnode backup list s3://backups/ring\n  kvnode backup list /mnt/backups --at 2d"
    )]
    List {
        /// s3://BUCKET/PATH or a directory, as in the nodes' --backup-to
        destination: PathBuf,
        #[command(flatten)]
        choice: BackupChoice,
    },
    /// Check a backup without a ring, and show what it holds
    #[command(
        after_help = "Examples:\n  kvnode backup verify ring.backup\n  kvnode backup verify - <ring.backup\n  \
        kvnode backup verify s3://backups/ring --secret-file ring.secret"
    )]
    Verify {
        /// The file, - for standard input, or a destination for its newest point
        file: PathBuf,
        #[command(flatten)]
        choice: BackupChoice,
    },
}

impl Backup {
    /// Checks the flags, and runs the command. The first argument of `block_on` says whether to use all
    /// cores.
    pub(super) fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        if self.what.is_some()
            && (self.now || self.take_over || self.encrypt || self.unencrypted || self.partial)
        {
            return Err(usage(
                "'list' and 'verify' take no backup",
                "omit --now, --take-over, --encrypt, --unencrypted and --partial",
            ));
        } else if self.now {
            return print(&block_on(false, now::run(target, self.take_over, format))??, format);
        }
        let collection = self.collection.as_deref();
        let path = match (self.file, self.what) {
            (None, Some(_)) if collection.is_some() => {
                return Err(usage("'list' and 'verify' are for whole files", "omit --collection"));
            }
            (Some(path), None) => path,
            (None, Some(BackupCommand::List { destination, choice })) => {
                return print(&list::run(&destination, &choice, format)?, format);
            }
            (None, Some(BackupCommand::Verify { file, choice })) => {
                // The backup is read only once (`false`).
                let source = file::source(&file, &choice, target, false)?;
                let name = file::name(&source.path);
                let summary =
                    file::verify(&source, file::ETCD_COLLECTION, format).map_err(|e| e.diagnose(&name))?;
                let missing = Missing::of_backup(summary.header.as_ref());
                let kind = if missing.is_empty() {
                    "a valid backup"
                } else {
                    "undamaged, but only a partial backup"
                };
                let mut output = report::output(&format!("{name} is {kind}"), &source.path, &summary);
                source.describe(&mut output);
                missing.report(&mut output);
                return print(&output, format);
            }
            _ => return Err(usage("both a file and a subcommand were given", "see 'kvnode backup --help'")),
        };
        let extent = collection
            .map_or(if self.partial { Extent::Available } else { Extent::Ring }, Extent::Collection);
        if self.partial {
            partial::check_new_file(&path)?;
        }
        if self.encrypt && target.backup_keys().is_empty() {
            return Err(usage(
                "--encrypt needs the ring's secret",
                "pass --secret-file FILE (KVNODE_SECRET_FILE)",
            ));
        } else if self.keep.is_some() && !path.is_dir() {
            return Err(usage("--keep needs an existing directory", "create it, or omit --keep"));
        }
        let source = Source::new(target, self.unencrypted)?;
        if file::is_standard(&path) {
            let output = block_on(true, to_stdout(&source, extent, format))??;
            output.print_to_stderr(format);
            return Ok(output.exit);
        } else if path.to_string_lossy().starts_with("s3://")
            && let Some(location) = stored::location(&path)?
        {
            if collection.is_some() {
                return Err(usage(
                    "a bucket holds only backups of whole rings",
                    "name a local file, or omit --collection",
                ));
            }
            return print(&block_on(true, to_destination(&source, &location, format))??, format);
        }
        let destination = OutputFile::new(&path, collection, source.is_encrypted)?;
        let mut output = block_on(true, to_file(&source, extent, &destination, self.keep, format))??;
        if collection.is_none() && !source.is_encrypted && has_encrypted_backups(&path) {
            let fix = "delete it, and use --now or the secret";
            output.warnings.push(format!(
                "this file is not encrypted, so a restore of its directory with the secret is refused: {fix}"
            ));
        }
        print(&output, format)
    }
}

/// Whether a path is a directory into which a ring with a secret saves.
fn has_encrypted_backups(path: &Path) -> bool {
    let listing = stored::open(&Location::Directory(path.to_owned()))
        .and_then(|storage| Listing::read(&*storage, None));
    listing.is_ok_and(|listing| listing.published().any(|(name, _)| name.is_encrypted))
}

/// Stores the backup as a ring would, with this process's access to the destination.
async fn to_destination(
    source: &Source<'_>,
    location: &Location,
    format: Format,
) -> Result<Output, Diagnostic> {
    let (storage, client) = (stored::open(location)?, source.target.connect().await?);
    let (target, keys) = (source.target, &source.encrypting_keys());
    let (mut retry, mut stop) = (Retry::new(format), pin!(stop_signal().fuse()));
    let (name, summary) = loop {
        let saved = source.download(&client, Extent::Ring, format).await.and_then(|download| {
            let mut no_copy = io::sink();
            let mut content = download.into_reader(&mut no_copy, stop.as_mut());
            block_in_place(|| destination::manual::save(&*storage, keys, &mut content))
        });
        match saved {
            Ok(saved) => break saved,
            // Another attempt is pointless after a signal, or while a node confirms an outage.
            Err(report) if stop.is_terminated() || outage::is_cause_of(&report, target).await => {
                return Err(report);
            }
            Err(report) => retry.after_backup(&client, report).await?,
        }
    };
    let path = location.file(&name);
    Ok(finish(&client, Path::new(&path), &summary, &format!("saved {path}")).await)
}

/// Saves to a local file, with retries, and then deletes older backups as `--keep` says.
async fn to_file(
    source: &Source<'_>,
    extent: Extent<'_>,
    destination: &OutputFile,
    keep: Option<NonZeroUsize>,
    format: Format,
) -> Result<Output, Diagnostic> {
    let (target, client) = (source.target, source.target.connect().await?);
    let abandoned = destination.remove_abandoned();
    let attempts = async {
        let mut retry = Retry::new(format);
        loop {
            match save(&client, extent, destination, source, format).await {
                Ok(saved) => return Ok(saved),
                // The client has already retried until its deadline.
                Err(report) if outage::is_cause_of(&report, target).await => return Err(report),
                Err(report) => retry.after_backup(&client, report).await?,
            }
        }
    };
    let (path, summary) = tokio::select! {
        biased;
        () = stop_signal() => return Err(interrupted()),
        saved = attempts => saved?,
    };
    let mut output = finish(&client, &path, &summary, &format!("saved {}", path.display())).await;
    output
        .notes
        .extend(abandoned.iter().map(|name| format!("deleted {name}, which an interrupted backup had left")));
    if let (Some(keep), Some(header)) = (keep, &summary.header) {
        let retention::Pruned { deleted, foreign } = retention::prune(&path, header, keep, &source.keys)?;
        output.notes.extend(deleted.iter().map(|name| format!("deleted {name}")));
        if let Some(oldest) = foreign.first() {
            output.notes.push(format!(
                "--keep leaves the backups that are of other rings or unreadable: {}, the oldest of which is {oldest}",
                foreign.len()
            ));
        }
        output.json["deleted"] = deleted.into();
        output.json["foreign"] = foreign.into();
    }
    Ok(output)
}

/// One attempt: downloads into a temporary file, which `commit` verifies and puts in place.
async fn save(
    client: &Client,
    extent: Extent<'_>,
    destination: &OutputFile,
    source: &Source<'_>,
    format: Format,
) -> Result<(PathBuf, Summary), Diagnostic> {
    let unwritable = |e: io::Error| destination.error(&e);
    let mut temporary = source.encrypting_keys().encrypt(destination.create()?).map_err(unwritable)?;
    let mut download = source.download(client, extent, format).await?;
    while let Some(chunk) = download.next().await? {
        temporary.write_all(&chunk.data).map_err(unwritable)?;
    }
    drop(download);
    destination.commit(temporary.finish().map_err(unwritable)?, &source.keys, format)
}

/// Verifies the backup while it is written. Output cannot be taken back, so this makes only one attempt.
async fn to_stdout(source: &Source<'_>, extent: Extent<'_>, format: Format) -> Result<Output, Diagnostic> {
    if io::stdout().is_terminal() {
        return Err(usage("standard output is a terminal", "redirect it, or name a file"));
    }
    crate::output::make_stdout_private()?;
    let (client, keys) = (source.target.connect().await?, source.encrypting_keys());
    let unwritable = |e: io::Error| output_file::write_error("standard output", &e);
    let download = source.download(&client, extent, format).await?;
    let (mut output, never) =
        (keys.encrypt(io::stdout()).map_err(unwritable)?, pin!(core::future::pending::<()>()));
    let mut content = download.into_reader(&mut output, never);
    let verified = block_in_place(|| backup::verify(Reader::open(&mut content, "")?));
    drop(content);
    let summary = verified.map_err(|error| {
        let backup::FileError::Io(e) = error else { return error.diagnose("the backup") };
        e.downcast::<Diagnostic>().unwrap_or_else(unwritable)
    })?;
    output.finish().and_then(|mut stdout| stdout.flush()).map_err(unwritable)?;
    Ok(finish(&client, Path::new("-"), &summary, "wrote the backup to standard output").await)
}

/// Builds the result of a verified backup, and reports the backup to the ring's metric.
async fn finish(client: &Client, path: &Path, summary: &Summary, headline: &str) -> Output {
    let mut output = Output { has_changed: true, ..report::output(headline, path, summary) };
    // The metric must not hide that the rest of the ring has no recent backup.
    let is_whole_ring =
        summary.header.as_ref().is_some_and(|header| header.collection.is_none() && !header.is_partial());
    if is_whole_ring && let Err(e) = client.acknowledge_backup().await {
        output.notes.push(format!("the backup is good, but the ring's metric does not show it: {e}"));
    }
    let mut missing = Missing::of_backup(summary.header.as_ref());
    // For a partial backup, the output names the collections that have no leader and are not in it.
    missing.find_collections(client).await;
    missing.collections.retain(|name| !summary.collections.contains_key(&Key::new(name.as_bytes())));
    missing.report(&mut output);
    output
}
