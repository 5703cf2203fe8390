//! Reads a whole data directory, past any damage, and describes it.
//!
//! Damage is of two kinds. A damaged snapshot costs only one replica's data, which other members restore. Any
//! other damage to the WAL, here called the log, keeps the node from starting. A replica is *truncated* if it
//! may have lost writes in such a gap.

use crate::output::{Output, columns, print_stderr, rows};
use dht::{Replay, ReplaySummary};
use errors::{Diagnostic, Exit};
use messages::compat::Level;
use messages::storage::NodeRecord;
use runtime::wal::diagnose;
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};
use storage::{DataDir, FORMAT_VERSION, Found, Location, Report};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Synced data that cannot be read.
#[derive(Debug)]
struct Damage {
    location: Option<Location>,
    what: String,
}

/// What a data directory holds, and what is wrong with it.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) replay: Replay,
    pub(super) summary: ReplaySummary,
    report: Report,
    /// Damage that keeps the node from starting.
    log_damage: Vec<Damage>,
}

impl Survey {
    pub(super) fn read(dir: &DataDir) -> Result<Survey, Diagnostic> {
        let (mut replay, mut log_damage, mut reported) = (Replay::default(), Vec::new(), Instant::now());
        // Gaps are then reported by the summary, and do not stop the rest of a batch from being applied.
        replay.skip_damage();
        // A first pass, without progress reports, finds the streams of snapshots that the replay has to load.
        let needed = dir.needed_streams(|_| ()).map_err(|e| diagnose(&e))?;
        let report = dir.scan(|found| match found {
            Found::Damage(damage) => {
                log_damage.push(Damage { what: damage.kind.to_string(), location: Some(damage.location) });
            }
            Found::Batch { batch, end_position, progress } => {
                let number = batch.number;
                if let Err(error) = replay.apply(needed.filter(batch), end_position) {
                    log_damage.push(Damage { location: None, what: format!("batch {number}: {error}") });
                }
                if reported.elapsed() >= PROGRESS_INTERVAL && io::stderr().is_terminal() {
                    print_stderr(format!(
                        "read {} of {} MiB",
                        progress.read_bytes >> 20,
                        progress.total_bytes >> 20
                    ));
                    reported = Instant::now();
                }
            }
        });
        let (report, summary) = (report.map_err(|e| diagnose(&e))?, replay.summary());
        if let Some(node) = summary.node.as_ref().filter(|node| !Level::NEWEST.includes(node.feature_level)) {
            return Err(Diagnostic::new(
                errors::DATA_NEWER,
                "a newer release wrote the data directory",
                format!("its ring is at feature level {}", node.feature_level),
                "run the release that wrote it, or a later one; nothing was modified",
            ));
        }
        if !summary.truncated.is_empty() {
            let what = format!(
                "a gap in the log may have cost these partitions writes, or their parts of transactions: {}",
                crate::partial::listed(summary.truncated.iter().map(|id| id.0.to_string()))
            );
            log_damage.push(Damage { location: None, what });
        }
        Ok(Survey { replay, summary, report, log_damage })
    }

    /// Whether the directory is marked as an old copy, which the node refuses to start from.
    fn is_outdated(&self) -> bool {
        self.summary.node.as_ref().is_some_and(|node| node.is_outdated)
    }

    /// Whether an operator has removed the node. A node that has left by itself is retired too, but does not
    /// count.
    pub(super) fn is_removed(&self) -> bool {
        self.summary.node.as_ref().is_some_and(|node| !node.has_left && node.retired.contains(&node.id))
    }

    /// The state of the directory as a word for scripts, and a sentence with what to do.
    fn state(&self) -> (&'static str, &'static str) {
        if self.is_removed() {
            (
                "removed",
                "the node was removed from its ring: start it with an empty directory; if that was a mistake, see 'kvnode data recover --help'",
            )
        } else if !self.log_damage.is_empty() {
            (
                "damaged",
                "the log is damaged: if the other nodes have a quorum, replace this node; otherwise see 'kvnode data recover --help'",
            )
        } else if self.is_outdated() {
            (
                "outdated",
                "the directory is an old copy: if the other nodes have a quorum, replace this node; otherwise see \
                 'kvnode data recover --help'",
            )
        } else if !self.summary.damaged.is_empty() || !self.report.damaged_chunks.is_empty() {
            (
                "snapshots_damaged",
                "some snapshots are damaged: the node can start, and other members restore its replicas",
            )
        } else {
            // A log without batches has no record of its node yet, and the node can start from it. A
            // directory without a log does not get here, because `read` fails.
            ("intact", "the data directory is intact")
        }
    }

    pub(super) fn verdict(&self) -> &'static str {
        self.state().1
    }

    /// The node's own record, if recovery would yield a directory that the node can start from.
    pub(super) fn check_recoverable(&self) -> Result<&NodeRecord, Diagnostic> {
        self.summary.node.as_ref().ok_or_else(|| {
            Diagnostic::new(
                errors::DATA_DAMAGED,
                "the directory cannot be recovered; nothing was modified",
                "no record of the node and its ring is readable",
                "start the node with an empty directory; if partitions then lack a quorum, see 'kvnode salvage --help'",
            )
        })
    }

    /// The description, below the line `heading`. Its exit code says whether anything is wrong.
    pub(super) fn output(&self, heading: &str) -> Output {
        let (summary, report, node) = (&self.summary, &self.report, self.summary.node.as_ref());
        let is_log_damaged = !self.log_damage.is_empty();
        let damaged = summary.damaged.iter().chain(&summary.truncated).collect::<BTreeSet<_>>().len();
        let fields: [(&str, Json); 13] = [
            ("state", self.state().0.into()),
            ("node", node.map(|n| n.id.to_string()).into()),
            ("ring", node.and_then(|n| n.ring.as_ref()).map(|r| r.info.ring.to_string()).into()),
            ("has_left", node.map(|n| n.has_left).into()),
            ("format", FORMAT_VERSION.into()),
            ("feature_level", node.map(|n| n.feature_level.number()).into()),
            ("replicas", summary.replicas.into()),
            ("log_damaged", is_log_damaged.into()),
            ("replicas_damaged", damaged.into()),
            ("keys", summary.keys.into()),
            ("memory_bytes", summary.bytes.into()),
            ("disk_bytes", report.bytes.into()),
            ("torn_tail", report.torn_tail.is_some().into()),
        ];
        let text = |name: &str, value: &Json| match value.as_str() {
            // The lost part of the log may hold the last writes of any replica, which leaves no gap.
            _ if name == "replicas_damaged" && is_log_damaged => {
                format!("{damaged} or more: any replica may have lost writes")
            }
            Some(text) => text.to_owned(),
            None if value.is_null() => "-".to_owned(),
            None => value.to_string(),
        };
        let mut table: Vec<Vec<String>> =
            fields.iter().map(|(name, value)| vec![(*name).to_owned(), text(name, value)]).collect();
        let chunks = report.damaged_chunks.iter().map(|chunk| {
            (Some(&chunk.location), format!("a snapshot chunk of partition {} is corrupt", chunk.partition))
        });
        let mut damage = Vec::new();
        for (location, what) in
            self.log_damage.iter().map(|p| (p.location.as_ref(), p.what.clone())).chain(chunks)
        {
            table.push(vec![
                "damage".to_owned(),
                location.map_or_else(|| what.clone(), |at| format!("{at}: {what}")),
            ]);
            let file = location.map(|at| at.file.display().to_string());
            damage.push(json!({ "file": file, "offset": location.map(|at| at.offset), "what": what }));
        }
        let truncated: Vec<u32> = summary.truncated.iter().map(|id| id.0).collect();
        let lists = [("damage", damage.into()), ("partitions_truncated", truncated.into())];
        let json = fields.into_iter().chain(lists).collect();
        let exit = if self.state().0 == "intact" { Exit::Done } else { Exit::Findings };
        Output {
            exit,
            ..Output::new(format!("{heading}\n{}", columns(&table)), json, rows(&["FACT", "VALUE"], table))
        }
    }
}
