//! `export`: writes keys to a file, as JSON Lines or CSV.
//!
//! By default, the keys come from a client's snapshot, or with `--collection` from one revision. If that
//! *instant* is lost, the export begins again. `--no-snapshot` and `--partial` read the current keys instead,
//! and a closed node is read through a backup (`closed`).
//!
//! Invariants:
//! 1. A key that exists during the whole export is written exactly once, with a value that it had during the
//!    export.
//! 2. Memory does not grow with the number of keys.
//! 3. An export that fails never replaces an existing file.
//! 4. Without `--overwrite`, neither an empty export nor another ring's replaces a file with keys.
//! 5. Unless a flag says otherwise, all keys are those of one instant, or the export fails.

mod closed;
mod collections;
mod plain_keys;
mod replaced;
mod sink;
mod spool;

use crate::backups::retry::{Retry, is_transient};
use crate::backups::ttls::now_ms;
use crate::bulk::collections::list_patiently;
use crate::bulk::lister::check_permission;
use crate::bulk::reader::Reader;
use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::snapshot;
use crate::left_behind;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, rows};
use crate::partial::{self, Missing};
use crate::transfer::{Record, RecordLayout};
use clap::{Args, ValueEnum};
use client::{Client, Find, Listing, Range, Snapshot, Span, Ttl};
use collections::Collections;
use errors::text::shell_word;
use errors::{Diagnostic, Exit, key_text};
use plain_keys::PlainKeys;
use replaced::Replaced;
use runtime::signals::StopSignals;
use serde_json::json;
use sink::Sink;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const COLLECTIONS_INCOMPLETE: &str = "the list of collections is incomplete, so some may be missing: a member does not \
    answer or has too many. Check 'kvnode status', or export them one by one with --collection";
/// Other formats that people may expect from a name.
const OTHER_EXTENSIONS: [&str; 20] = [
    "xlsx", "xlsm", "xlsb", "xls", "ods", "numbers", "tsv", "yaml", "yml", "toml", "xml", "sql", "db",
    "parquet", "backup", "gz", "zip", "zst", "xz", "bz2",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ExportFormat {
    /// JSON Lines: one object per key
    Jsonl,
    /// A header, and one row per key
    Csv,
}

/// Write keys to a file, as JSON Lines or CSV.
///
/// Without flags, writes the plain keys and all collections, with their types
/// and times of expiry. The ring stays online, and the result shows one instant.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode export all.jsonl\n  kvnode export --prefix user/ users.csv\n  \
    kvnode export --collections tenant/ tenants.jsonl\n  \
    kvnode export --collection etcd | gzip > etcd.jsonl.gz")]
pub(crate) struct Export {
    /// The file to write; '-' is stdout
    #[arg(default_value = "-")]
    file: PathBuf,
    /// The file's format [default: csv for a .csv file, otherwise jsonl]
    #[arg(long, value_enum)]
    format: Option<ExportFormat>,
    /// Write CSV that a spreadsheet can open and save: cells such as 007 get an
    /// apostrophe, which an import removes
    #[arg(long)]
    spreadsheet: bool,
    /// Only keys that start with this text
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    prefix: String,
    /// Only the keys of this collection
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Only the keys of the collections whose names start with this text
    #[arg(long, value_name = "PREFIX", conflicts_with = "collection")]
    collections: Option<String>,
    /// Read all keys at one instant, which is the default
    #[arg(id = "snapshot", long = "snapshot", conflicts_with = "no_snapshot")]
    _snapshot: bool,
    /// Read the keys one after another, which may split transactions. Such an
    /// export can take more than ten minutes, and a pipe gets its keys at once
    #[arg(long)]
    no_snapshot: bool,
    /// Replace the file even if it is of another ring, or the export has no keys
    #[arg(long, conflicts_with = "partial")]
    overwrite: bool,
    /// Leave out the partitions that have no quorum, name them, and exit with 8.
    /// The file must not exist
    #[arg(long, conflicts_with_all = ["collection", "collections", "snapshot"])]
    partial: bool,
}

#[derive(Default)]
struct Counts {
    plain_keys: u64,
    collection_keys: u64,
    collections: u64,
    /// A collection whose name starts with `--prefix`, and none of whose keys does.
    named_by_prefix: Option<String>,
    notes: Vec<String>,
    warnings: Vec<String>,
    missing: Missing,
}

impl Export {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let (layout, name_note) = self.choose_layout()?;
        if self.partial {
            partial::check_new_file(&self.file)?;
        }
        let client = target.connect().await?;
        let ring = Some(client.ring_id().await.map_err(diagnose)?).filter(|ring| !ring.is_empty());
        let mut sink = Sink::open(&self.file, layout, ring.clone())?;
        if sink.is_stdout() {
            crate::output::make_stdout_private()?;
        }
        // A temporary file takes the place of the named one at the end. `replaced` is what that has now, for
        // the checks of invariant 4.
        let replaced = if sink.is_temporary() && !self.overwrite { Replaced::find(&self.file) } else { None };
        replaced.iter().try_for_each(|file| file.check_ring(ring.as_deref()))?;
        let quietly = |exit| Output { exit, is_silent: true, ..Output::new("", json!(null), Vec::new()) };
        // Returning removes the temporary file. Without one, signals keep their default effect.
        let signals = sink.is_temporary().then(StopSignals::new).and_then(Result::ok);
        let stopped = async {
            match signals {
                Some(mut signals) => signals.next().await,
                None => std::future::pending().await,
            }
        };
        let mut opened = None;
        let ended = tokio::select! {
            written = self.write_open_or_closed(&client, target, format, &mut opened, &mut sink) => Ok(written),
            signal = stopped => Err(signal),
        };
        snapshot::release(opened).await;
        let written = match ended {
            Ok(written) => written,
            Err(signal) => return Ok(quietly(Exit::Command(signal.exit_code()))),
        };
        let finished = written.and_then(|mut counts| {
            self.check_prefix(&mut counts)?;
            replaced
                .iter()
                .try_for_each(|file| file.check_keys(counts.plain_keys + counts.collection_keys))?;
            // Only an export that lacks nothing gets the mark by which an import knows that it is whole.
            sink.finish(counts.missing.is_empty()).map(|()| counts)
        });
        let counts = match finished {
            // The reader closed the pipe, as `head` does.
            Err(_) if sink.is_closed() => return Ok(quietly(Exit::Done)),
            counts => counts?,
        };
        // In an outage, this would wait for the partitions that are missing.
        let left_behind = if counts.missing.is_empty() { self.left_behind_note(&client).await } else { None };
        let empty_note = if counts.collections == 0 { self.empty_note(&client).await } else { None };
        let mut output = counts.output();
        output.notes.extend(empty_note.into_iter().chain(name_note));
        left_behind::report(&mut output, left_behind);
        if !sink.is_stdout() {
            return Ok(output);
        }
        output.print_to_stderr(format);
        Ok(quietly(output.exit))
    }

    /// Whether the export covers a collection. Without `--collections` it covers all.
    fn covers(&self, collection: &str) -> bool {
        self.collections.as_ref().is_none_or(|prefix| collection.starts_with(prefix))
    }

    /// Catches a `--prefix` that was meant for the names of collections.
    fn check_prefix(&self, counts: &mut Counts) -> Result<(), Diagnostic> {
        let Some(name) = counts.named_by_prefix.take() else { return Ok(()) };
        let cause = format!("--prefix selects keys, so it leaves out the collection \"{}\"", key_text(&name));
        let fix =
            format!("to export collections by their names, pass --collections {}", shell_word(&self.prefix));
        if counts.plain_keys + counts.collection_keys == 0 {
            return Err(usage(
                format!("no key starts with \"{}\"; nothing was exported", key_text(&self.prefix)),
                cause,
                fix,
            ));
        }
        counts.notes.push(format!("{cause}; {fix}"));
        Ok(())
    }

    /// Writes the records, and falls back to a backup if the node is closed to clients. `opened` gets the
    /// snapshot, so that the caller can release it after a signal.
    async fn write_open_or_closed(
        &self,
        client: &Client,
        target: &ClientOptions,
        format: Format,
        opened: &mut Option<Snapshot>,
        sink: &mut Sink,
    ) -> Result<Counts, Diagnostic> {
        let result = self.write(client, target, format, opened, sink).await;
        // Among several endpoints, a closed node is not the one that was meant.
        if let Err(refusal) = &result
            && refusal.details.contains_key("closed")
            && target.endpoints().len() == 1
            && sink.restart()?
        {
            return closed::write(client, self, &refusal.cause, sink).await;
        }
        result
    }

    /// Writes the records, and begins again if their instant is lost before anyone has seen them.
    async fn write(
        &self,
        client: &Client,
        target: &ClientOptions,
        format: Format,
        opened: &mut Option<Snapshot>,
        sink: &mut Sink,
    ) -> Result<Counts, Diagnostic> {
        if self.partial {
            return self.write_available(client, sink).await;
        } else if self.no_snapshot {
            return self.write_all(client, target, false, sink).await.map_err(|e| self.suggest_partial(e));
        }
        // Output for a pipe is held back as far as there is room. `restart` discards the records so far, and
        // returns false if a reader may have some of them already.
        sink.keep_back();
        let mut retry = Retry::new(format);
        loop {
            let began = Instant::now();
            let report = match self.write_instant(client, target, opened, sink).await {
                Ok(counts) => return Ok(counts),
                Err(report) => report,
            };
            snapshot::release(opened.take()).await;
            let is_closed = report.details.contains_key("closed");
            if !is_transient(&report) || is_closed || outage::is_cause_of(&report, target).await {
                return Err(report);
            } else if began.elapsed() >= snapshot::TTL {
                return Err(with_fix_if_lost(report, "an export must end within ten minutes: take a backup"));
            } else if !sink.restart()? {
                return Err(with_fix_if_lost(report, "export to a file, set TMPDIR to a folder with room"));
            }
            retry
                .after_backup(client, report)
                .await
                .map_err(|last| with_fix_if_lost(last, "run it again, take a backup"))?;
        }
    }

    async fn write_instant(
        &self,
        client: &Client,
        target: &ClientOptions,
        opened: &mut Option<Snapshot>,
        sink: &mut Sink,
    ) -> Result<Counts, Diagnostic> {
        if self.collection.is_some() {
            // A revision is an instant of its collection.
            return self.write_all(client, target, true, sink).await;
        }
        if self.collections.is_none() {
            // The ring would silently leave out the plain keys that the user may not read.
            check_permission(client, &self.prefix).await.map_err(partial::suggest)?;
        }
        let snapshot =
            client.snapshot_for(snapshot::TTL).await.map_err(|e| self.suggest_partial(diagnose(e)))?;
        self.write_snapshot(client, opened.insert(snapshot), sink).await.map_err(|e| self.suggest_partial(e))
    }

    /// Lets an error suggest `--partial`, unless that flag conflicts with the given ones.
    fn suggest_partial(&self, report: Diagnostic) -> Diagnostic {
        if self.collection.is_some() || self.collections.is_some() {
            report
        } else {
            partial::suggest(report)
        }
    }

    /// Names what a whole ring or collection has beside its keys, as far as the user may see that.
    async fn left_behind_note(&self, client: &Client) -> Option<String> {
        if !self.prefix.is_empty() {
            return None;
        }
        let indexes = client.indexes().await.unwrap_or_default();
        let has_indexes = indexes.iter().map(|index| &index.collection).any(|owner| match &self.collection {
            Some(name) => name == owner,
            // This is an index of plain keys.
            None if owner.is_empty() => self.collections.is_none(),
            None => self.covers(owner),
        });
        let (collections, has_users) = match &self.collection {
            Some(name) => (Vec::from_iter(client.describe_collection(name).await), false),
            None => (
                client.list_collections().await.unwrap_or_default().collections,
                self.collections.is_none() && left_behind::has_users(client).await,
            ),
        };
        let has_quotas =
            collections.iter().any(|c| self.covers(&c.name) && c.quota_bytes.or(c.quota_keys).is_some());
        let kinds = [(has_indexes, "indexes"), (has_quotas, "quotas"), (has_users, "users")];
        let left: Vec<_> = kinds.into_iter().filter_map(|(exists, kind)| exists.then_some(kind)).collect();
        (!left.is_empty())
            .then(|| format!("left out the {}; 'kvnode backup' saves them too", left.join(" and ")))
    }

    /// The layout, and a note if the file's name suggests another format.
    fn choose_layout(&self) -> Result<(RecordLayout, Option<String>), Diagnostic> {
        let extension = self.file.extension().unwrap_or_default().to_string_lossy().to_lowercase();
        let layout = match self.format {
            Some(ExportFormat::Jsonl) if self.spreadsheet => {
                let (message, cause) = ("--spreadsheet writes CSV", "it was combined with --format jsonl");
                return Err(usage(message, cause, "omit one of them"));
            }
            _ if self.spreadsheet => RecordLayout::Spreadsheet,
            Some(ExportFormat::Csv) => RecordLayout::Csv,
            None if extension == "csv" => RecordLayout::Csv,
            Some(ExportFormat::Jsonl) | None => RecordLayout::Jsonl,
        };
        let is_misnamed = self.format.is_none() && OTHER_EXTENSIONS.contains(&extension.as_str());
        let note = format!(
            "despite its name, {} is uncompressed {}; for a spreadsheet, export FILE.csv with --spreadsheet",
            self.file.display(),
            if layout == RecordLayout::Jsonl { "JSON Lines" } else { "CSV" }
        );
        Ok((layout, is_misnamed.then_some(note)))
    }

    /// A note if the selected collections have no keys. That is no warning, because the export is complete.
    async fn empty_note(&self, client: &Client) -> Option<String> {
        if let Some(prefix) = &self.collections
            && self.prefix.is_empty()
        {
            return Some(format!(
                "no collection that this user may read starts with \"{}\" and has keys",
                key_text(prefix)
            ));
        }
        let name = self.collection.as_deref()?;
        let is_empty = Reader::new(client, name).peek().await.ok()?.is_none();
        is_empty.then(|| format!("the collection \"{}\" does not exist or has no keys", key_text(name)))
    }

    /// Writes the records without a snapshot. `at_one_revision` reads all pages of a collection at one
    /// revision.
    async fn write_all(
        &self,
        client: &Client,
        target: &ClientOptions,
        at_one_revision: bool,
        sink: &mut Sink,
    ) -> Result<Counts, Diagnostic> {
        let mut counts = Counts::default();
        let mut names: Vec<String> = self.collection.iter().cloned().collect();
        if names.is_empty() && self.collections.is_none() {
            let mut keys = PlainKeys::new(client, target, &self.prefix);
            while let Some(records) = keys.next_batch().await? {
                for record in records {
                    sink.write(record)?;
                    counts.plain_keys += 1;
                }
            }
        }
        if names.is_empty() {
            let listed = list_patiently(client).await.map_err(diagnose)?;
            if !listed.is_whole {
                counts.warnings.push(COLLECTIONS_INCOMPLETE.to_owned());
            }
            names.extend(
                listed.collections.into_iter().map(|summary| summary.name).filter(|name| self.covers(name)),
            );
        }
        let mut selected = Vec::new();
        for name in names {
            let revision = if at_one_revision { self.latest_revision(client, &name).await? } else { 0 };
            selected.push((name, revision));
        }
        self.write_collections(client, &selected, &mut counts, sink).await?;
        Ok(counts)
    }

    /// Writes the keys of the partitions that have a quorum.
    async fn write_available(&self, client: &Client, sink: &mut Sink) -> Result<Counts, Diagnostic> {
        let (mut counts, mut listing) = (Counts::default(), Listing::prefix(&self.prefix));
        (listing.has_values, listing.is_partial) = (true, true);
        let mut pages = client.keys(None).pages(listing);
        while let Some(page) = pages.next().await.map_err(diagnose)? {
            for record in page.into_iter().filter_map(|listed| plain_keys::record(listed, Duration::ZERO)) {
                sink.write(record)?;
                counts.plain_keys += 1;
            }
        }
        counts.missing = Missing::of_listing(&pages);
        let all = client.list_collections().await.map_err(diagnose)?;
        counts.missing.has_unlisted_collections = !all.is_whole && counts.missing.is_empty();
        let mut selected = Vec::new();
        for collection in all.collections {
            // Waiting for each collection that has no leader would take a deadline.
            if collection.leader_id.is_empty() && pages.partitions_missing > 0 {
                counts.missing.collections.push(collection.name);
            } else {
                selected.push((collection.name, 0));
            }
        }
        self.write_collections(client, &selected, &mut counts, sink).await?;
        counts.missing.collections.sort();
        Ok(counts)
    }

    /// Counts the exported `keys` of a collection, and notes whether `--prefix` seems to have meant its name.
    fn count_collection(&self, counts: &mut Counts, name: String, keys: u64) {
        counts.collection_keys += keys;
        counts.collections += u64::from(keys > 0);
        let is_unselected = self.collection.is_none() && self.collections.is_none();
        if keys == 0 && is_unselected && !self.prefix.is_empty() && name.starts_with(&self.prefix) {
            counts.named_by_prefix.get_or_insert(name);
        }
    }

    async fn latest_revision(&self, client: &Client, name: &str) -> Result<u64, Diagnostic> {
        let first = Range::of(Span::prefix(&self.prefix)).limit(1).keys_only();
        Ok(client.collection(name).range(first).await.map_err(diagnose)?.revision)
    }

    async fn write_snapshot(
        &self,
        client: &Client,
        snapshot: &Snapshot,
        sink: &mut Sink,
    ) -> Result<Counts, Diagnostic> {
        let mut counts = Counts::default();
        // The collections come first, because a client or a lack of memory can still compact their history.
        let mut selected = snapshot.collections().await.map_err(diagnose)?;
        selected.retain(|(name, _)| self.covers(name));
        self.write_collections(client, &selected, &mut counts, sink).await?;
        let mut next = self.collections.is_none().then(|| Find::prefix(&self.prefix).limit(u32::MAX));
        while let Some(find) = next {
            let (page, read_at_ms) = (snapshot.find(&find).await.map_err(diagnose)?, now_ms());
            for document in page.documents {
                let Some(value) = document.value else { continue };
                let ttl = if let Ttl::Remaining(ttl) = document.ttl { Some(ttl) } else { None };
                sink.write(
                    Record {
                        collection: None,
                        key: document.key.into_bytes(),
                        value,
                        ttl,
                        expires_at_ms: None,
                        flags: None,
                    }
                    .timed(read_at_ms),
                )?;
                counts.plain_keys += 1;
            }
            next = page.next;
        }
        Ok(counts)
    }

    /// Writes each collection at its revision, where 0 is the latest.
    async fn write_collections(
        &self,
        client: &Client,
        selected: &[(String, u64)],
        counts: &mut Counts,
        sink: &mut Sink,
    ) -> Result<(), Diagnostic> {
        let mut collections = Collections::new(client, selected, &self.prefix);
        while let Some((name, written)) = collections.write_next(sink).await {
            match written {
                Err(report) if self.partial && report.code == errors::NO_QUORUM => {
                    counts.missing.collections.push(name.to_owned())
                }
                written => self.count_collection(counts, name.to_owned(), written?),
            }
        }
        Ok(())
    }
}

/// If the error says that the export has lost its instant, this replaces its fix, which is meant for a
/// program.
fn with_fix_if_lost(report: Diagnostic, remedy: &str) -> Diagnostic {
    if ![errors::SNAPSHOT_LOST, errors::REVISION_COMPACTED].contains(&report.code) {
        return report;
    }
    Diagnostic { fix: format!("{remedy}, or pass --no-snapshot, which may split transactions"), ..report }
}

impl Counts {
    fn output(self) -> Output {
        let Counts { plain_keys, collection_keys, collections, notes, warnings, missing, .. } = self;
        let exported = plain_keys + collection_keys;
        let plain = format!("exported {exported}: {plain_keys} plain, {collection_keys} in collections");
        let json = json!({
            "exported": exported, "plain_keys": plain_keys, "collection_keys": collection_keys,
            "collections": collections, "warnings": warnings,
        });
        let row = [exported, plain_keys, collection_keys, collections].map(|n| n.to_string()).to_vec();
        let table = rows(&["EXPORTED", "PLAIN_KEYS", "COLLECTION_KEYS", "COLLECTIONS"], vec![row]);
        let mut output = Output::new(plain, json, table).with_findings(warnings);
        missing.report(&mut output);
        output.notes.extend(notes);
        Output { has_changed: true, ..output }
    }
}
