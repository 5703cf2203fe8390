//! `verify`: has the ring compare its replicas and check its data directories, and reports the result. With
//! `--keep`, it first ends a dispute in favour of one replica.

mod differences;

use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use client::Client;
use core::num::ParseIntError;
use core::time::Duration;
use errors::{Diagnostic, Exit, count_text};
use formats::status::{DISPUTE_FIX, DIVERGENCE_FIX, address_of, id_of, node_list, nodes};
use proto::v1::{Node, VerifyResponse};
use serde_json::json;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long partitions without a leader, and nodes that do not answer, are awaited after all others are done.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

/// Compare all replicas and check all data directories now, and repair what differs.
///
/// The ring makes the same checks in the background. A replica that differs from a majority is replaced by a
/// copy from that majority, in which a recent copy and its source count once. Without a majority, nothing is
/// discarded until you choose a replica. The exit code is 8 if a replica differed, a data directory was
/// damaged, or either could not be checked.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode verify\n  kvnode verify --differences\n  \
    kvnode verify --keep n-5c1f0e8a7b3d2946 --partition 17")]
pub(crate) struct Verify {
    /// Instead of verifying, show the keys in which earlier checks found differences, and the values that
    /// were discarded
    #[arg(long, conflicts_with = "keep")]
    differences: bool,
    /// End a dispute: the replica of this node, given by id or IP address, replaces those that differ from it
    #[arg(long, value_name = "NODE", requires = "partition")]
    keep: Option<String>,
    /// The disputed partition, such as 17 or p17
    #[arg(long, value_name = "N", requires = "keep", value_parser = parse_partition)]
    partition: Option<u32>,
    /// Do not ask for confirmation
    #[arg(long, requires = "keep")]
    yes: bool,
}

fn parse_partition(text: &str) -> Result<u32, ParseIntError> {
    text.strip_prefix('p').unwrap_or(text).parse()
}

impl Verify {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        if self.differences {
            return Ok(differences::output(&client.differences().await.map_err(diagnose)?));
        }
        let Some((node, partition)) = self.keep.zip(self.partition) else {
            return Ok(output(&verify(&client).await?));
        };
        if !self.yes {
            confirm(&format!(
                "Every replica of p{partition} that differs from that of {node} will be discarded."
            ))?;
        }
        let kept = client.keep_replica(partition, &node).await.map_err(diagnose)?.node;
        Ok(choice_output(partition, kept.as_ref(), &verify(&client).await?))
    }
}

/// Runs a verification to its end. The `run` 0 starts one, and later calls name the run that they poll.
async fn verify(client: &Client) -> Result<VerifyResponse, Diagnostic> {
    let (mut run, mut last_pending) = (0, Instant::now());
    loop {
        let progress = client.verify(run).await.map_err(diagnose)?;
        // `pending` partitions are still being compared, and for `unreported` ones no leader has answered.
        let have_all_answered = progress.unreported == 0 && progress.disks_unchecked.is_empty();
        if progress.pending > 0 || progress.disks_pending > 0 {
            last_pending = Instant::now();
        } else if have_all_answered || last_pending.elapsed() >= ELECTION_WAIT {
            return Ok(progress);
        }
        run = progress.run;
        sleep(POLL_INTERVAL).await;
    }
}

fn choice_output(partition: u32, kept: Option<&Node>, after: &VerifyResponse) -> Output {
    let (id, address) = (id_of(kept), address_of(kept));
    let is_disputed = after.disputed.contains(&partition);
    let (text, exit) = if is_disputed {
        let fix = "its leader may have changed, or that node may be down: check 'kvnode status', and run this again";
        (format!("the replicas of p{partition} still differ; {fix}"), Exit::Findings)
    } else {
        (
            format!("p{partition} is no longer disputed, and keeps the replica of {id} at {address}"),
            Exit::Done,
        )
    };
    let json = json!({"partition": partition, "node": id, "address": address, "disputed": is_disputed});
    let row = vec![partition.to_string(), id, address, is_disputed.to_string()];
    let table = rows(&["PARTITION", "NODE", "ADDRESS", "DISPUTED"], vec![row]);
    let notes = vec!["'kvnode verify --differences' shows what was discarded".to_owned()];
    Output { exit, notes, has_changed: true, ..Output::new(text, json, table) }
}

fn disk_problems(r: &VerifyResponse) -> impl Iterator<Item = String> {
    let damaged = (!r.disks_damaged.is_empty()).then(|| {
        format!(
            "the data directory was damaged at {}: keep those nodes running until 'kvnode status' there says that they have \
             repaired it from memory, and check their disks",
            node_list(&r.disks_damaged)
        )
    });
    let unchecked = (!r.disks_unchecked.is_empty()).then(|| {
        format!(
            "the data directory could not be checked at {}, because the node or its disk does not respond: check 'kvnode status'",
            node_list(&r.disks_unchecked)
        )
    });
    damaged.into_iter().chain(unchecked)
}

fn disk_notes(r: &VerifyResponse) -> Vec<String> {
    let intact = format!("the data directory is intact at {}", count_text(r.disks_intact, "node"));
    Vec::from_iter((r.disks_intact > 0).then_some(intact))
}

fn output(r: &VerifyResponse) -> Output {
    // A partition is incomplete if a replica was down or behind. One whose leader did not answer counts too.
    let (total, incomplete) = (r.partitions, r.incomplete + r.unreported);
    let (mut lines, mut problems) = (Vec::new(), Vec::new());
    if r.equal > 0 {
        lines.push(format!("all replicas are equal in {} of {total} partitions", r.equal));
    }
    if r.unreplicated > 0 {
        lines.push(format!(
            "there is only one replica, and so nothing to compare, in {} of {total} partitions",
            r.unreplicated
        ));
    }
    if !r.diverged.is_empty() {
        let replicas =
            r.diverged.iter().map(|d| format!("p{} at {}", d.partition, address_of(d.node.as_ref())));
        let replicas = replicas.collect::<Vec<_>>().join(", ");
        problems.push(format!("replicas differed from their majority: {replicas}; {DIVERGENCE_FIX}"));
    }
    if !r.disputed.is_empty() {
        let partitions = r.disputed.iter().map(|id| format!("p{id}")).collect::<Vec<_>>().join(", ");
        problems.push(format!("the replicas of {partitions} differ and no majority agrees (a recent copy and its source count once), so nothing was discarded: {DISPUTE_FIX}"));
    }
    if incomplete > 0 {
        problems.push(format!(
            "a replica could not be compared in {incomplete} of {total} partitions, because its node is down or behind: \
             check 'kvnode status', and run this again"
        ));
    }
    problems.extend(disk_problems(r));
    let diverged = r.diverged.iter().map(|d| {
        json!({"partition": d.partition, "node": id_of(d.node.as_ref()), "address": address_of(d.node.as_ref())})
    });
    let json = json!({
        "partitions": total, "equal": r.equal, "unreplicated": r.unreplicated, "incomplete": incomplete,
        "disputed": r.disputed, "diverged": diverged.collect::<Vec<_>>(),
        "disks_intact": r.disks_intact, "disks_damaged": nodes(&r.disks_damaged),
        "disks_unchecked": nodes(&r.disks_unchecked), "disks_unsupported": r.disks_unsupported,
    });
    let counts = [total, r.equal, r.unreplicated, incomplete].map(|count| count.to_string());
    let problem_counts = [r.disputed.len(), r.diverged.len(), r.disks_damaged.len(), r.disks_unchecked.len()];
    let row = counts.into_iter().chain(problem_counts.map(|count| count.to_string()));
    let table = rows(
        &[
            "PARTITIONS",
            "EQUAL",
            "UNREPLICATED",
            "INCOMPLETE",
            "DISPUTED",
            "DIVERGED",
            "DISKS_DAMAGED",
            "DISKS_UNCHECKED",
        ],
        vec![row.collect()],
    );
    let exit = if problems.is_empty() { Exit::Done } else { Exit::Findings };
    Output { exit, notes: disk_notes(r), ..Output::new([lines, problems].concat().join("\n"), json, table) }
}
