//! `import`: writes the keys of a file to a ring.
//!
//! The file is read twice: once to check it, and once to write it. Before a question on a terminal, a dry run
//! reads it too. With `--delete`, `reset` takes over after the check, and calls its dry run the *preview*.
//! The *flags* of a record are the number that Consul stores with a key.
//!
//! Invariants:
//! 1. A file that is malformed, or has a key twice, changes nothing.
//! 2. A key with a different value is replaced only with `--overwrite`. So an interrupted import can be
//!    repeated.
//! 3. Each record is counted once: as created, overwritten, unchanged or kept, or with `--delete` as changed
//!    since the preview.
//! 4. Memory does not grow with the number of records, except for the names of Consul's keys that have flags
//!    or locks. `--delete` takes 24 bytes for each key in its scope, and three times that for one that
//!    expires.

mod backup_records;
mod batch;
mod batcher;
mod consul_flags;
mod counts;
mod coverage;
mod duplicates;
mod extra_keys;
mod key_versions;
mod live_ttls;
mod prefixes;
mod reset;
mod saved_flags;

use crate::backups::source::BackupSource;
use crate::backups::stored::BackupChoice;
use crate::backups::ttls::{TtlChoice, now_ms, report_expired};
use crate::bulk::reader::{is_shown_by_etcd, not_served_to_etcd};
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::left_behind;
use crate::options::ClientOptions;
use crate::output::{Format, Output, rows};
use crate::ring_name::ring_name;
use crate::transfer::{FileFormat, ReadError, Record, RecordReader, TTL_MS_MAX};
use backup::TtlRule;
use backup_records::BackupRecords;
use batch::{Batch, Policy};
use batcher::Batcher;
use clap::Args;
use client::{Client, v1};
use counts::Counts;
use coverage::Coverage;
use duplicates::Duplicates;
use errors::Diagnostic;
use prefixes::Prefixes;
use reset::Reset;
use saved_flags::SavedFlags;
use serde_json::json;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;
use tempfile::SpooledTempFile;
use tokio::task::JoinSet;

const BATCHES_IN_FLIGHT_MAX: usize = 8;
/// The bytes of all batches in flight, unless there is only one.
const BYTES_IN_FLIGHT_MAX: usize = 8 << 20;
/// Input from a pipe is kept in memory up to this size, and in a temporary file beyond it.
const SPOOL_BYTES_MAX: usize = 8 << 20;
/// This many bytes tell a backup from text.
const SIGNATURE_BYTES: u64 = 8;

/// Write the keys of a file to the ring.
///
/// Reads JSON Lines, CSV, the output of 'consul kv export', and backups. The
/// whole file is checked before anything is written.
///
/// From the backup of a ring it takes the plain keys, or with --collection the
/// keys of that collection, except those that have a lease. Keys that have expired
/// since an export or a backup are left out.
///
/// A key that already exists with a different value is kept, and the exit code
/// is 8, unless --overwrite is given. On a terminal, the command asks before it
/// overwrites.
///
/// With --overwrite and --delete, it resets the keys to their state in a backup.
/// It shows what it will create, overwrite and delete, and asks. It leaves alone
/// the keys that change after that.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvnode import all.jsonl\n  kvnode import users.csv --overwrite --dry-run\n  \
    kvnode import ring.backup --prefix cfg/ --prefix flags/\n  \
    kvnode import /backups --at 10m --prefix jobs/ --overwrite --delete\n  \
    consul kv export | kvnode import - --collection consul"
)]
pub(crate) struct Import {
    /// The file to read; '-' is stdin, and a destination of backups stands for its newest one
    file: PathBuf,
    #[command(flatten)]
    choice: BackupChoice,
    /// The file's format [default: detected from its contents]
    #[arg(long, value_enum)]
    format: Option<FileFormat>,
    /// Only keys with this prefix; repeat the flag for several
    #[arg(long)]
    prefix: Vec<String>,
    /// Write all keys to this collection, whichever the file names
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Import the flags of Consul's keys too. Use it if the nodes' --consul-collection is not 'consul'
    #[arg(long, requires = "collection")]
    keep_flags: bool,
    /// Accept a file that lacks some keys: an export that was cut short, or one of
    /// 'kvnode export --partial' or 'kvnode backup --partial'
    #[arg(long)]
    partial: bool,
    #[command(flatten)]
    ttls: TtlChoice,
    /// Replace keys that exist with a different value
    #[arg(long)]
    overwrite: bool,
    /// Delete the keys that the backup does not have, within --prefix and --collection
    #[arg(long)]
    delete: bool,
    /// Do not ask for confirmation; --delete requires it without a terminal
    #[arg(long)]
    yes: bool,
    /// Check the file and count what would change, but write nothing
    #[arg(long)]
    dry_run: bool,
    #[arg(skip)]
    selection: OnceLock<Selection>,
}

/// Which keys of the file are imported. It is fixed once, so that all passes over the file find the same
/// keys.
#[derive(Debug)]
struct Selection {
    prefixes: Prefixes,
    ttl_rule: TtlRule,
}

impl Selection {
    /// The TTL to write a key with now, or `None` if the key had expired when the import began.
    fn ttl(&self, full_ms: u64, expires_at_ms: Option<u64>) -> Option<Duration> {
        self.ttl_rule.ttl_ms(full_ms, expires_at_ms)?;
        let rule = if self.ttl_rule == TtlRule::Full { TtlRule::Full } else { TtlRule::LeftAt(now_ms()) };
        // A key that has expired since then is in the preview, so it is written, and expires at once.
        Some(Duration::from_millis(rule.ttl_ms(full_ms, expires_at_ms).unwrap_or(1)))
    }

    /// Turns the time of expiry of a record in a text file into its TTL. `None` if the key has expired.
    fn apply_expiry(&self, record: Record) -> Option<Record> {
        let Some(at_ms) = record.expires_at_ms else { return Some(record) };
        let full_ms = match record.ttl {
            Some(ttl) => u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
            // The record has only a time of expiry, so `--restart-ttls` cannot bring it back.
            None if self.ttl_rule == TtlRule::Full && at_ms <= now_ms() => return None,
            None => at_ms.saturating_sub(now_ms()).clamp(1, TTL_MS_MAX),
        };
        Some(Record { ttl: Some(self.ttl(full_ms, Some(at_ms))?), expires_at_ms: None, ..record })
    }
}

/// A file, or the copy of a pipe.
trait Input: Read + Seek {}

impl<T: Read + Seek> Input for T {}

/// Keeps a copy of what is read from a pipe, for the second pass.
struct Spooling<'a> {
    pipe: Box<dyn Read>,
    copy: &'a mut SpooledTempFile,
}

impl Read for Spooling<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.pipe.read(buffer)?;
        self.copy.write_all(&buffer[..bytes]).map_err(|e| {
            io::Error::other(format!(
                "cannot keep a copy of the input in the temporary directory (TMPDIR): {e}"
            ))
        })?;
        Ok(bytes)
    }
}

/// The records of a file.
enum Records<'a> {
    /// With the number of keys that were left out so far because they have expired.
    Text(Box<RecordReader<&'a mut dyn Read>>, u64),
    Backup(Box<BackupRecords<'a>>),
}

/// What the first pass has found in a file.
struct Checked {
    warnings: Vec<String>,
    flags: SavedFlags,
    /// The indexes that a backup has for the selected keys. An import only names those that the ring lacks.
    indexes: Vec<v1::Index>,
    /// The keys that are left out because they have expired.
    expired: u64,
    /// The prefixes with which the file has no record, if there are several.
    unmatched: Vec<String>,
    /// What the backup proves about absent keys. It is set only with `--delete`.
    coverage: Option<Coverage>,
    /// The collections that are to get a key that is not UTF-8.
    with_binary_keys: BTreeSet<String>,
}

/// Names those of a backup's indexes that the ring is not known to have.
async fn missing_indexes_note(client: &Client, mut saved: Vec<v1::Index>) -> Option<String> {
    if !saved.is_empty()
        && let Ok(present) = client.indexes().await
    {
        saved.retain(|index| !present.contains(index));
    }
    left_behind::indexes_note(&saved, "an import writes only keys")
}

impl Import {
    /// Checks the file, asks before it overwrites on a terminal, and then writes the records.
    pub(super) async fn run(mut self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let (mut input, mut checked) = self.open_checked(target)?;
        // Binary keys are read through etcd's API, so they could be compared with another collection's.
        for name in &checked.with_binary_keys {
            if !is_shown_by_etcd(&target.connect().await?, name).await.map_err(diagnose)? {
                return Err(not_served_to_etcd(name));
            }
        }
        if let Some(coverage) = checked.coverage.take() {
            return Reset { import: &self, target, checked, coverage }.run(input, format).await;
        }
        let Checked { mut warnings, flags, indexes, expired, unmatched, .. } = checked;
        warnings.extend(unmatched.iter().map(|prefix| self.unmatched_warning(prefix)));
        let mut client = target.connect().await?;
        if self.overwrite && !self.dry_run && !self.yes && has_terminal() {
            self.confirm_overwriting(&client, target, &mut input, &flags).await?;
            // The connection may have been closed while the prompt waited.
            client = target.connect().await?;
        }
        let (policy, mut counts) = (
            Policy { overwrites: self.overwrite, is_dry_run: self.dry_run, previewed: None, expiring: None },
            Counts::default(),
        );
        match self.write_all(&client, policy, input, &flags, &mut counts).await {
            Ok(()) => {
                let mut output = self.output(&counts, expired, warnings);
                if counts.overwritten > 0 {
                    let ring = ring_name(&client, target).await;
                    output
                        .notes
                        .insert(0, format!("the target {} {ring}", if self.dry_run { "is" } else { "was" }));
                    output.json["target"] = ring.into();
                }
                left_behind::report(&mut output, missing_indexes_note(&client, indexes).await);
                Ok(output)
            }
            Err(e) if self.dry_run => Err(e),
            Err(e) => Err(Diagnostic {
                message: format!(
                    "the import stopped after writing {}: {}",
                    errors::count_text(counts.written(), "key"),
                    e.message
                ),
                fix: format!("{}; then run the same command again to resume", e.fix),
                ..e
            }
            .with("created", counts.created)
            .with("overwritten", counts.overwritten)),
        }
    }

    fn selection(&self) -> &Selection {
        self.selection
            .get_or_init(|| Selection { prefixes: Prefixes::new(&self.prefix), ttl_rule: self.ttls.rule() })
    }

    fn prefixes(&self) -> &Prefixes {
        &self.selection().prefixes
    }

    /// Asks if a dry run finds keys to overwrite, and rewinds the input.
    async fn confirm_overwriting(
        &self,
        client: &Client,
        target: &ClientOptions,
        input: &mut impl Input,
        flags: &SavedFlags,
    ) -> Result<(), Diagnostic> {
        let mut counts = Counts::default();
        self.write_all(
            client,
            Policy { overwrites: true, is_dry_run: true, previewed: None, expiring: None },
            &mut *input,
            flags,
            &mut counts,
        )
        .await?;
        input.rewind().map_err(|e| self.unreadable(&e))?;
        if counts.overwritten == 0 {
            return Ok(());
        }
        let (name, ring) = (self.name(), ring_name(client, target).await);
        confirm(&format!("{name} overwrites {} of the keys of {ring}.", counts.overwritten))
    }

    fn unreadable(&self, e: &io::Error) -> Diagnostic {
        let (message, fix) =
            (format!("cannot read {}", self.name()), "pass a readable file, or '-' for stdin");
        Diagnostic::new(errors::FILE_UNREADABLE, message, e.to_string(), fix)
    }

    /// Checks the whole input. Returns it from its start, and what the check has found.
    fn open_checked(&mut self, target: &ClientOptions) -> Result<(Box<dyn Input>, Checked), Diagnostic> {
        if let Some(found) = self.choice.find(&self.file)? {
            let source = BackupSource::of_destination(found, target)?;
            self.file.clone_from(&source.path);
            return self.check_source(source);
        }
        let unreadable = |e: io::Error| self.unreadable(&e);
        let pipe: Box<dyn Read> = if self.file.as_os_str() == "-" {
            Box::new(io::stdin())
        } else {
            let file = File::open(&self.file).map_err(unreadable)?;
            if file.metadata().map_err(unreadable)?.is_file() {
                return self.check_source(BackupSource::of_file(file, self.file.clone(), target)?);
            }
            Box::new(file)
        };
        let mut copy = SpooledTempFile::new(SPOOL_BYTES_MAX);
        let checked = self.check(Spooling { pipe, copy: &mut copy })?;
        copy.rewind().map_err(unreadable)?;
        Ok((Box::new(copy), checked))
    }

    fn check_source(&self, source: BackupSource) -> Result<(Box<dyn Input>, Checked), Diagnostic> {
        let mut input = source.into_rewindable().map_err(|e| e.diagnose(&self.name()))?;
        let checked = self.check(&mut input)?;
        input.rewind().map_err(|e| self.unreadable(&e))?;
        Ok((Box::new(input), checked))
    }

    /// The first pass, which reads every record and contacts no ring.
    fn check(&self, input: impl Read) -> Result<Checked, Diagnostic> {
        let refused = |report: Diagnostic| Diagnostic {
            message: format!("{}; nothing was written", report.message),
            ..report
        };
        let no_space = |e: io::Error| {
            let fix = "set TMPDIR to a writable directory with 24 bytes of free space per key";
            Diagnostic::new(errors::FILE_UNREADABLE, "cannot use a temporary file", e.to_string(), fix)
        };
        let (is_backup, mut input) = self.peek(input)?;
        if self.delete && !is_backup {
            return Err(refused(coverage::not_a_backup(&self.name())));
        }
        let (mut reader, mut duplicates) =
            (self.records(is_backup, &mut input).map_err(refused)?, Duplicates::new());
        if self.delete
            && let Records::Backup(reader) = &mut reader
        {
            reader.begin_coverage(&self.name(), self.collection.as_deref()).map_err(refused)?;
        }
        let consul = self.collection.as_deref().filter(|_| self.keep_flags).unwrap_or("consul");
        let (mut flagged, mut flags) = (0, SavedFlags::new(consul, is_backup));
        let (mut matched, mut with_binary_keys) = (BTreeSet::new(), BTreeSet::new());
        while let Some((line, record)) = self.read(&mut reader).map_err(refused)? {
            matched.extend(self.prefixes().find(&record.key));
            flagged += u64::from(record.flags.is_some_and(|flags| flags != 0));
            flags.collect(&record);
            duplicates.add(line, &record).map_err(no_space)?;
            if str::from_utf8(&record.key).is_err() {
                with_binary_keys.extend(record.collection);
            }
        }
        // `is_open` means that the file has the start of an export, but not its end.
        if matches!(&reader, Records::Text(text, _) if text.bounds().is_open()) && !self.partial {
            return Err(refused(self.incomplete()));
        }
        match duplicates.find().map_err(no_space)? {
            Some((first, line)) => {
                let cause = format!("it has the same key as line {first}");
                Err(refused(self.invalid(ReadError { line, cause, fix: "remove one of the two records" })))
            }
            None => {
                let lost = (flagged > 0 && !self.keeps_flags()).then(|| {
format!("Consul's flags are imported only with --collection consul or --keep-flags; keys that have flags: {flagged}")
});
                let unmatched =
                    self.prefixes().iter().enumerate().filter(|(place, _)| !matched.contains(place));
                let unmatched = unmatched
                    .filter(|_| self.prefixes().iter().count() > 1)
                    .map(|(_, prefix)| prefix.to_owned())
                    .collect();
                let (warnings, indexes, expired, coverage) = match &mut reader {
                    Records::Text(reader, expired) => (reader.warnings(), Vec::new(), *expired, None),
                    Records::Backup(reader) => {
                        let coverage = reader.finish_coverage(&self.name()).map_err(refused)?;
                        // This warns that the backup has no selected key. With `--delete`, `coverage` has
                        // that warning.
                        let absence = if self.delete { None } else { reader.absence() };
                        let warnings = absence.into_iter().chain(reader.warnings()).collect();
                        (warnings, reader.indexes(self.collection.as_deref()), reader.expired, coverage)
                    }
                };
                Ok(Checked {
                    warnings: warnings.into_iter().chain(lost).collect(),
                    flags,
                    indexes,
                    expired,
                    unmatched,
                    coverage,
                    with_binary_keys,
                })
            }
        }
    }

    /// Whether Consul's flags are imported. In another collection than Consul's, the records that hold them
    /// would only be unexpected keys.
    fn keeps_flags(&self) -> bool {
        self.keep_flags || self.collection.as_deref() == Some("consul")
    }

    /// Returns whether the input is a backup, and the input from its start.
    fn peek<R: Read>(&self, mut input: R) -> Result<(bool, impl Read + use<R>), Diagnostic> {
        let mut start = Vec::new();
        input.by_ref().take(SIGNATURE_BYTES).read_to_end(&mut start).map_err(|e| self.unreadable(&e))?;
        Ok((self.format.is_none() && backup::is_backup(&start), io::Cursor::new(start).chain(input)))
    }

    fn records<'a>(&'a self, is_backup: bool, input: &'a mut dyn Read) -> Result<Records<'a>, Diagnostic> {
        if is_backup {
            // `--delete` refuses a partial backup with a reason of its own.
            let accepts_partial = self.partial || self.delete;
            let records =
                BackupRecords::open(input, self.collection.clone(), self.selection(), accepts_partial);
            return records.map(Box::new).map(Records::Backup).map_err(|e| e.diagnose(&self.name()));
        }
        let reader = RecordReader::new(input, self.format).map_err(|e| self.invalid(e))?;
        Ok(Records::Text(Box::new(reader), 0))
    }

    /// The next selected record that has not expired, and its line. A backup has no lines, and gives 0.
    fn read(&self, records: &mut Records<'_>) -> Result<Option<(u64, Record)>, Diagnostic> {
        loop {
            let next = match records {
                Records::Text(reader, _) => reader.read().map_err(|e| self.invalid(e))?,
                Records::Backup(reader) => {
                    reader.read().map_err(|e| e.diagnose(&self.name()))?.map(|record| (0, record))
                }
            };
            let Some((line, record)) = next else { return Ok(None) };
            if self.prefixes().find(&record.key).is_none() {
                continue;
            } else if let Some(record) = self.selection().apply_expiry(record) {
                return self
                    .place(line, record)
                    .map(|record| Some((line, record)))
                    .map_err(|e| self.invalid(e));
            } else if let Records::Text(_, expired) = records {
                *expired += 1;
            }
        }
    }

    /// Gives a record the collection that it is to be written to.
    fn place(&self, line: u64, mut record: Record) -> Result<Record, ReadError> {
        record.collection = self.collection.clone().or(record.collection);
        let is_untyped = record.value.as_str().is_some() || record.value.as_binary().is_some();
        if str::from_utf8(&record.key).is_err() && (record.collection.is_none() || !is_untyped) {
            let cause = "a key that is not UTF-8 can only be written through etcd's API".to_owned();
            let fix =
                "give it a string or bytes as its value, and the collection that is served to etcd's clients";
            return Err(ReadError { line, cause, fix });
        }
        if self.keeps_flags() && record.flags.is_some() && !consul_flags::is_valid_key(&record.key) {
            let cause = "Consul's API cannot serve a key that is empty, is not UTF-8 or has a NUL character"
                .to_owned();
            return Err(ReadError { line, cause, fix: "rename or remove the key" });
        }
        Ok(record)
    }

    async fn write_all(
        &self,
        client: &Client,
        policy: Policy,
        input: impl Read,
        flags: &SavedFlags,
        counts: &mut Counts,
    ) -> Result<(), Diagnostic> {
        let mut running = RunningBatches {
            client,
            policy,
            counts,
            tasks: JoinSet::new(),
            bytes: 0,
            expects_new_keys: false,
        };
        let mut result = self.start_batches(input, flags, &mut running).await;
        // Batches in flight are awaited even after an error, so that the counts include them.
        while !running.tasks.is_empty() {
            result = result.and(running.join_next().await);
        }
        result
    }

    async fn start_batches(
        &self,
        input: impl Read,
        flags: &SavedFlags,
        running: &mut RunningBatches<'_>,
    ) -> Result<(), Diagnostic> {
        let (is_backup, mut input) = self.peek(input)?;
        let (mut reader, mut batcher) = (self.records(is_backup, &mut input)?, Batcher::new());
        while let Some((line, record)) = self.read(&mut reader)? {
            let record = Record { flags: record.flags.filter(|_| self.keeps_flags()), ..record };
            // A record that only holds the flags of another key is not written itself. That key gets them.
            let Some(record) = flags.apply(record) else { continue };
            for batch in batcher.push(line, record) {
                running.start(batch).await?;
            }
        }
        for batch in batcher.finish() {
            running.start(batch).await?;
        }
        Ok(())
    }

    fn name(&self) -> String {
        if self.file.as_os_str() == "-" { "stdin".to_owned() } else { self.file.display().to_string() }
    }

    fn invalid(&self, e: ReadError) -> Diagnostic {
        let (message, cause) =
            (format!("cannot import {}", self.name()), format!("line {}: {}", e.line, e.cause));
        Diagnostic::new(errors::FILE_UNREADABLE, message, cause, e.fix).with("line", e.line)
    }

    fn incomplete(&self) -> Diagnostic {
        Diagnostic::new(
            errors::EXPORT_INCOMPLETE,
            format!("{} is not a whole export", self.name()),
            "it has the start of an export but not its end, so the export has failed or was partial, or its last record was removed",
            "export it again, or add --partial to import the keys that it has",
        )
    }

    fn unmatched_warning(&self, prefix: &str) -> String {
        format!("{} has no key to import with the prefix \"{}\"", self.name(), errors::key_text(prefix))
    }

    fn kept_warning(&self, counts: &Counts) -> Option<String> {
        let (line, key) = counts.first_kept.as_ref()?;
        let place = if *line > 0 { format!(" on line {line}") } else { String::new() };
        Some(format!(
            "existing keys with a different value {} kept (first: \"{key}\"{place}); --overwrite replaces them",
            if self.dry_run { "would be" } else { "were" }
        ))
    }

    fn output(&self, counts: &Counts, expired: u64, mut warnings: Vec<String>) -> Output {
        let Counts { created, overwritten, unchanged, kept, .. } = *counts;
        let read = counts.read();
        if read + expired == 0 && warnings.is_empty() {
            warnings.push(match self.prefixes().iter().find(|prefix| !prefix.is_empty()) {
                Some(prefix) => self.unmatched_warning(prefix),
                None => format!("{} has no records; check the command that wrote it", self.name()),
            });
        }
        warnings.extend(self.kept_warning(counts));
        let plain = match self.dry_run {
            false => format!(
                "read {read}: created {created}, overwrote {overwritten}, {unchanged} unchanged, kept {kept} with a different value"
            ),
            true => format!(
                "dry run, read {read}: would create {created}, overwrite {overwritten}, leave {unchanged} unchanged, keep {kept} with a different value"
            ),
        };
        let json = json!({
            "read": read, "created": created, "overwritten": overwritten, "unchanged": unchanged, "kept": kept,
            "dry_run": self.dry_run, "warnings": warnings,
        });
        let row = [read, created, overwritten, unchanged, kept].map(|n| n.to_string()).to_vec();
        let table = rows(&["READ", "CREATED", "OVERWRITTEN", "UNCHANGED", "KEPT"], vec![row]);
        let mut output = Output::new(plain, json, table).with_findings(warnings);
        report_expired(&mut output, expired);
        Output { has_changed: !self.dry_run && counts.written() > 0, ..output }
    }
}

/// The batches in flight.
struct RunningBatches<'a> {
    client: &'a Client,
    policy: Policy,
    counts: &'a mut Counts,
    /// Each returns what its batch has done, and the batch's size if it is complete.
    tasks: JoinSet<(Counts, Result<usize, Diagnostic>)>,
    bytes: usize,
    /// Whether most keys of the last finished batch were new. The next batch is then written without reading
    /// its keys first. Otherwise it reads first, because even a refused write takes a log entry.
    expects_new_keys: bool,
}

impl RunningBatches<'_> {
    /// Starts a batch, and waits until there is room for another.
    async fn start(&mut self, batch: Batch) -> Result<(), Diagnostic> {
        let (client, policy, expects_new_keys) =
            (self.client.clone(), self.policy.clone(), self.expects_new_keys);
        self.bytes += batch.bytes();
        self.tasks.spawn(async move {
            let (bytes, mut counts) = (batch.bytes(), Counts::default());
            let result = batch.import(&client, &policy, expects_new_keys, &mut counts).await;
            (counts, result.map(|()| bytes))
        });
        while self.tasks.len() >= BATCHES_IN_FLIGHT_MAX || self.bytes > BYTES_IN_FLIGHT_MAX {
            self.join_next().await?;
        }
        Ok(())
    }

    /// Waits for a batch, and adds its counts.
    async fn join_next(&mut self) -> Result<(), Diagnostic> {
        let Some(joined) = self.tasks.join_next().await else { return Ok(()) };
        let (done, result) = joined.map_err(|e| {
            Diagnostic::new(errors::INTERNAL, "an import task failed", e.to_string(), "report this as a bug")
        })?;
        self.expects_new_keys = done.are_mostly_new();
        self.counts.add(done);
        self.bytes -= result?;
        Ok(())
    }
}
