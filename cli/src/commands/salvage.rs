//! `salvage`: forced recovery after a permanent loss of quorum.
//!
//! In the API and the output, an *interval* is a partition, and the *lineage* is the recovery epoch.

use crate::addressed::Addressed;
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Output, columns, rows};
use clap::Args;
use errors::{Diagnostic, Exit, count_text};
use formats::status;
use serde_json::json;

/// Force recovery of partitions that have lost their quorum.
#[derive(Debug, Args)]
#[command(
    long_about = "Force recovery of partitions that have lost their quorum.\n\nThe keys of a partition without a quorum \
    are unavailable until the lost nodes return. If they never will, this command restarts the partition from the data on the \
    reachable nodes. Acknowledged writes that only the lost nodes had are lost, even if those nodes return later, \
    and the last transactions may be applied only in part. \
    Durable members that are down must first be removed with 'kvnode remove' at the same node; this command makes those \
    removals final, and the members stop if they return. \
    Without --yes, this is a dry run.",
    after_help = "Examples:\n  kvnode salvage\n  kvnode salvage --yes --timeout 1m"
)]
pub(crate) struct Salvage {
    /// Perform the recovery instead of doing a dry run
    #[arg(long)]
    yes: bool,
}

impl Salvage {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let node = Addressed::first(target).await?;
        let r = node.client.salvage(self.yes).await.map_err(diagnose)?;
        let share = f64::from(r.share_millionths) / 10_000.0;
        let fields = [
            ("executed", r.executed.to_string()),
            ("intervals_without_quorum", r.intervals.to_string()),
            ("share_of_positions", format!("{share:.2} %")),
            ("intervals_with_nothing_left", r.intervals_lost_whole.to_string()),
            ("members_that_do_not_answer", r.silent_members.to_string()),
            ("memories_not_read_to_the_end", r.sources_lost.to_string()),
            ("intervals_to_be_asked_again", r.intervals_failed.to_string()),
            ("keys_found", r.keys.to_string()),
            ("lineage", r.lineage.to_string()),
        ];
        let (partitions, name) = (count_text(r.intervals, "partition"), node.name());
        let lost = format!("no quorum in {partitions}, {share:.2} % of the key space, as {name} sees it");
        let command = node.command(target, "salvage --yes");
        let summary = match (r.intervals, r.executed) {
            (0, _) => "every partition has a quorum: nothing to salvage".to_owned(),
            (_, false) if !r.absent.is_empty() => format!(
                "{lost}, but these durable members could return: {}. Start them. If their disks are lost for good, run \
                 '{}' for each, then '{command}'",
                status::node_list(&r.absent),
                node.command(target, "remove ID")
            ),
            (_, false) => format!(
                "{lost}; this was a dry run. If the lost nodes will never return, give up the writes that only they have: {command}"
            ),
            (_, true) => {
                format!("{name} has recovered {partitions}, with {}", count_text(r.keys, "surviving key"))
            }
        };
        let table =
            rows(&["FACT", "VALUE"], fields.iter().map(|(k, v)| vec![(*k).to_owned(), v.clone()]).collect());
        let json = json!({
            "executed": r.executed,
            "intervals": r.intervals,
            "share_millionths": r.share_millionths,
            "intervals_lost_whole": r.intervals_lost_whole,
            "partitions_out_of_step": r.partitions_out_of_step,
            "silent_members": r.silent_members,
            "sources_lost": r.sources_lost,
            "intervals_failed": r.intervals_failed,
            "keys": r.keys,
            "lineage": r.lineage,
            "affects_users": r.affects_users,
            "node": node.id(),
            "absent": status::nodes(&r.absent),
        });
        let text = format!("{summary}\n{}", columns(&table));
        // Some partitions still lack a quorum if their recovery has failed, or if this was a dry run.
        let is_open = r.intervals_failed > 0 || r.intervals > 0 && !r.executed;
        let exit = if is_open { Exit::Findings } else { Exit::Done };
        let warning = "the ring's users and index definitions are in one of these partitions, so a salvage can revive revoked tokens \
                       and lose users; check 'kvnode user list' afterwards, and see 'kvnode restore --only-users'";
        let mut warnings = Vec::from_iter(r.affects_users.then(|| warning.to_owned()));
        if !r.partitions_out_of_step.is_empty() {
            warnings.push(format!(
                "the last transactions may be applied only in part, because these partitions are behind or ahead of the others: {}",
                crate::partial::listed(r.partitions_out_of_step.iter().map(u32::to_string))
            ));
        }
        Ok(Output { exit, warnings, has_changed: r.executed, ..Output::new(text, json, table) })
    }
}
