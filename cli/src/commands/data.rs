//! `data check`, `data recover` and `data unsecure`: tools for a data directory, which talk to no node.

mod survey;

use crate::confirm::confirm;
use crate::output::{Output, rows};
use clap::{Args, Subcommand};
use config::safeguard::Safeguard;
use errors::{Diagnostic, Exit};
use runtime::wal::{WalSizes, diagnose};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::{DataDir, OsDisk};
use survey::Survey;

const RECOVERY_WARNING: &str = "Recovery can lose acknowledged writes, also on other nodes. If the other nodes have a quorum, \
    do not recover: start this node with an empty directory, and retire its old id with 'kvnode remove'.";
const REMOVAL_NOTE: &str = "recovery undoes the node's removal in this directory only. It stops again if it meets a member that has it \
    as removed, so stop those members first, and do not start them with their directories again";
const TRUNCATED_NOTE: &str = "if partitions stay unavailable once the other members are back, no member has the lost writes: run \
    'kvnode salvage'. Then compare the replicas with 'kvnode verify'";
const RESUMED_NOTE: &str =
    "an interrupted run was finished first: the files from before it are in the preceding set-aside folder";

/// Check, recover or unsecure a data directory.
#[derive(Debug, Args)]
pub(crate) struct Data {
    #[command(subcommand)]
    what: DataCommand,
}

#[derive(Debug, Subcommand)]
enum DataCommand {
    /// Verify a data directory and show what it holds; exit 8 if it is damaged
    #[command(
        long_about = "Verify a data directory and show what it holds; exit 8 if it is damaged.\n\nThe node must be \
        stopped. Nothing is modified. This loads the data, so it needs as much memory as the node.",
        after_help = "Examples:\n  kvnode data check /var/lib/kvnode\n  kvnode data check /var/lib/kvnode -o json"
    )]
    Check {
        /// The data directory
        dir: PathBuf,
    },
    /// Last resort: rebuild a data directory from what is still readable
    #[command(
        long_about = "Last resort: rebuild a data directory from what is still readable.\n\nThe node forgets the votes \
        in the unreadable parts, so this can lose acknowledged writes. If the other nodes have a quorum, start this one with \
        an empty directory instead, and retire its old id with 'kvnode remove'.\n\nThis also makes a node accept a directory \
        that it has refused as an old copy, and undoes its removal, for when a minority has removed the majority by mistake. \
        The original files are moved to DIR/set-aside-N and never deleted, so the disk \
        needs space for a second copy of the data. It is safe to interrupt and repeat. Run it as the node's user or as root, which gives the \
        new files to that user.",
        after_help = "Examples:\n  kvnode data recover /var/lib/kvnode --dry-run\n  kvnode data recover /var/lib/kvnode --yes"
    )]
    Recover {
        /// The data directory
        dir: PathBuf,
        /// Only show what would be kept
        #[arg(long, conflicts_with = "yes")]
        dry_run: bool,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Let a secured node start with fewer protections
    #[command(
        long_about = "Let a secured node start with fewer protections.\n\nA data directory remembers whether its node had a \
        secret, a login, TLS and '--tls mutual', and the node does not start without them. This makes the directory forget \
        all four, so that it remembers those of the next start instead. The node may be running, and is not affected until \
        it restarts.",
        after_help = "Examples:\n  kvnode data unsecure /var/lib/kvnode\n  kvnode data unsecure /var/lib/kvnode -o json"
    )]
    Unsecure {
        /// The data directory
        dir: PathBuf,
    },
}

impl Data {
    pub(super) fn run(self) -> Result<Output, Diagnostic> {
        match self.what {
            DataCommand::Check { dir } => {
                let survey = Survey::read(&open_read_only(&dir)?)?;
                Ok(survey.output(survey.verdict()))
            }
            DataCommand::Recover { dir, dry_run: true, .. } => {
                let survey = Survey::read(&open_read_only(&dir)?)?;
                survey.check_recoverable()?;
                let text = format!(
                    "this was a dry run; recovery would keep what is listed below. {RECOVERY_WARNING}"
                );
                let mut output = survey.output(&text);
                output.notes.extend(survey.is_removed().then(|| REMOVAL_NOTE.to_owned()));
                output.json["executed"] = false.into();
                Ok(output)
            }
            DataCommand::Recover { dir, dry_run: false, yes } => recover(&dir, yes),
            DataCommand::Unsecure { dir } => unsecure(&dir),
        }
    }
}

fn unsecure(path: &Path) -> Result<Output, Diagnostic> {
    let mut removed = Vec::new();
    for safeguard in Safeguard::ALL {
        let disk = Arc::new(OsDisk::default());
        if DataDir::remove_safeguard(disk, path, safeguard.name()).map_err(|e| diagnose(&e))? {
            removed.push(safeguard);
        }
    }
    let descriptions: Vec<&str> = removed.iter().map(|safeguard| safeguard.description()).collect();
    let plain = match removed.is_empty() {
        true => format!("{} is not secured", path.display()),
        false => format!("the next start of {} does not need {}", path.display(), descriptions.join(" or ")),
    };
    let names: Vec<&str> = removed.iter().map(|safeguard| safeguard.name()).collect();
    let table = rows(&["REMOVED"], names.iter().map(|name| vec![(*name).to_owned()]).collect());
    Ok(Output { has_changed: !removed.is_empty(), ..Output::new(plain, json!({ "removed": names }), table) })
}

fn open_read_only(path: &Path) -> Result<DataDir, Diagnostic> {
    DataDir::open_read_only(Arc::new(OsDisk::default()), path).map_err(|e| diagnose(&e))
}

/// Rebuilds a directory's log from what is readable, and sets the original files aside. An intact directory
/// is rewritten too: it may be an old copy that no peer has refused yet.
fn recover(path: &Path, is_confirmed: bool) -> Result<Output, Diagnostic> {
    let found = DataDir::open_read_only(Arc::new(OsDisk::default()), path).and_then(|dir| dir.node_id());
    // A directory that is missing, or has no log (`Ok(None)`), is refused here, because opening it for
    // writing would create it and its lock file. Other errors are left to the steps below.
    if matches!(found, Ok(None) | Err(storage::Error::NotFound { .. })) {
        return Err(diagnose(&storage::Error::NotFound { path: path.to_owned() }));
    }
    let was_interrupted = matches!(found, Err(storage::Error::Interrupted { .. }));
    let dir = DataDir::open(Arc::new(OsDisk::for_directory(path)), path).map_err(|e| diagnose(&e))?;
    let survey = Survey::read(&dir)?;
    let node = survey.check_recoverable()?.id;
    let kept = format!(
        "{} in {}",
        errors::count_text(survey.summary.keys, "key"),
        errors::count_text(survey.summary.replicas, "replica")
    );
    let target = format!("node {node} in {}", std::path::absolute(path).as_deref().unwrap_or(path).display());
    if !is_confirmed {
        confirm(&format!(
            "This rebuilds the log of {target} from what is readable: {kept}. {RECOVERY_WARNING}"
        ))?;
    }
    let mut output = survey.output(&format!("recovered {kept} of {target}; the node can be started"));
    output.notes.push("the state and the figures are those before the recovery".to_owned());
    output.notes.extend(survey.is_removed().then(|| REMOVAL_NOTE.to_owned()));
    output.notes.extend((!survey.summary.truncated.is_empty()).then(|| TRUNCATED_NOTE.to_owned()));
    let sizes = WalSizes::for_capacity(dir.free_bytes().map_err(|e| diagnose(&e))?);
    let original =
        dir.install(node, survey.replay.into_recovered(), sizes.segment_bytes).map_err(|e| diagnose(&e))?;
    let original = original.map(|path| path.display().to_string());
    output.notes.extend(original.iter().map(|path| format!("the original files are in {path}")));
    if was_interrupted {
        output.notes.push(RESUMED_NOTE.to_owned());
    }
    output.json["executed"] = true.into();
    output.json["set_aside"] = original.into();
    // The survey's exit code reports the damage from before the recovery, so it is replaced.
    Ok(Output { exit: Exit::Done, has_changed: true, ..output })
}
