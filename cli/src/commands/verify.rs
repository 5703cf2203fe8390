//! `verify`.

use crate::client_error::diagnose_new_call;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use core::time::Duration;
use errors::{Diagnostic, Exit};
use formats::status::{DISPUTE_FIX, DIVERGENCE_FIX, address_of, id_of};
use proto::v1::VerifyResponse;
use serde_json::json;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long partitions without a leader are awaited after all others are done.
const ELECTION_WAIT: Duration = Duration::from_secs(5);

/// Compare all replicas now, and repair those that differ.
///
/// The ring makes the same comparison in the background. A replica that differs from a majority is replaced by a copy from
/// that majority. Without a majority, nothing is discarded. The exit code is 8 if a replica differed or could not be compared.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode verify\n  kvnode verify -o json")]
pub(crate) struct Verify {}

impl Verify {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        let (mut run, mut last_pending) = (0, Instant::now());
        loop {
            let progress = client.verify(run).await.map_err(diagnose_new_call)?;
            if progress.pending > 0 {
                last_pending = Instant::now();
            } else if progress.unreported == 0 || last_pending.elapsed() >= ELECTION_WAIT {
                return Ok(output(&progress));
            }
            run = progress.run;
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn output(r: &VerifyResponse) -> Output {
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
        problems.push(format!("the replicas of {partitions} differ and no majority agrees, so nothing was discarded: {DISPUTE_FIX}"));
    }
    if incomplete > 0 {
        problems.push(format!(
            "a replica could not be compared in {incomplete} of {total} partitions, because its node is down, behind or on an older \
             release: check 'kvnode status', and run this again"
        ));
    }
    let diverged = r.diverged.iter().map(|d| {
        json!({"partition": d.partition, "node": id_of(d.node.as_ref()), "address": address_of(d.node.as_ref())})
    });
    let json = json!({
        "partitions": total, "equal": r.equal, "unreplicated": r.unreplicated, "incomplete": incomplete,
        "disputed": r.disputed, "diverged": diverged.collect::<Vec<_>>(),
    });
    let counts = [total, r.equal, r.unreplicated, incomplete].map(|count| count.to_string());
    let row = counts.into_iter().chain([r.disputed.len(), r.diverged.len()].map(|count| count.to_string()));
    let table = rows(
        &["PARTITIONS", "EQUAL", "UNREPLICATED", "INCOMPLETE", "DISPUTED", "DIVERGED"],
        vec![row.collect()],
    );
    let exit = if problems.is_empty() { Exit::Done } else { Exit::Findings };
    Output { exit, ..Output::new([lines, problems].concat().join("\n"), json, table) }
}
