//! `upgrade status` and `upgrade finish`. Both call `finish_upgrade`, which raises the ring's feature level,
//! or with `false` only reports what stands in the way.

use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Output, columns, rows};
use clap::{Args, Subcommand};
use errors::{Diagnostic, Exit};
use formats::status::{self, address_of, id_of, node_list, version_text};
use proto::v1::FinishUpgradeResponse;
use proto::v1::member::State;
use serde_json::json;

/// Show or finish a rolling upgrade.
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    #[command(subcommand)]
    what: UpgradeCommand,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Subcommand)]
enum UpgradeCommand {
    /// Show each node's release; exit 8 if an upgrade is unfinished
    #[command(after_help = "Examples:\n  kvnode upgrade status\n  kvnode upgrade status -o json")]
    Status,
    /// Enable the new release's features; this ends the option to roll back
    #[command(
        long_about = "Enable the new release's features; this ends the option to roll back.\n\nRun it once every node \
        has the new release. It raises the ring's feature level, after which nodes of the older release are refused. It does \
        nothing while a node is old or does not respond, and is safe to repeat. On a terminal, it asks for confirmation.",
        after_help = "Examples:\n  kvnode upgrade finish\n  kvnode upgrade finish --endpoint 10.2.1.3:8000"
    )]
    Finish {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
}

/// The members that prevent the upgrade, as a sentence that is empty if there are none.
fn obstacles(r: &FinishUpgradeResponse) -> String {
    let groups = [("on an older release", &r.old), ("not responding", &r.silent)];
    let groups = groups.iter().filter(|(_, nodes)| !nodes.is_empty());
    groups.map(|(what, nodes)| format!("{what}: {}", node_list(nodes))).collect::<Vec<_>>().join("; ")
}

/// Asks before the step that ends the option to roll back. It does not ask if a dry run shows that nothing
/// would change.
async fn confirm_finish(target: &ClientOptions) -> Result<(), Diagnostic> {
    let client = target.connect().await?;
    let r = client.finish_upgrade(false).await.map_err(diagnose)?;
    if r.feature_level >= r.feature_level_max || !obstacles(&r).is_empty() {
        return Ok(());
    }
    let ring = client.status().await.map_err(diagnose)?.ring;
    confirm(&format!(
        "Ring {ring} will move to feature level {}. After that, no node can be rolled back.",
        r.feature_level_max
    ))
}

impl Upgrade {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        if self.what == (UpgradeCommand::Finish { yes: false }) && has_terminal() {
            confirm_finish(target).await?;
        }
        let client = target.connect().await?;
        let members = client.members().await.map_err(diagnose)?;
        let execute = self.what != UpgradeCommand::Status;
        let r = client.finish_upgrade(execute).await.map_err(diagnose)?;
        let (level, level_max, obstacles) = (r.feature_level, r.feature_level_max, obstacles(&r));
        let is_finished = level >= level_max;
        if execute && !is_finished {
            return Err(Diagnostic::new(
                errors::UPGRADE_BLOCKED,
                "the upgrade was not finished",
                // Without an obstacle, a node fails to raise the level only if it is no longer an ordinary
                // member.
                if obstacles.is_empty() { "the node is leaving its ring" } else { &obstacles },
                "upgrade the old nodes, start or remove those that do not respond, then run this again",
            ));
        }
        let unfinished = format!(
            "the ring is at feature level {level} of {level_max}, and can still be rolled back by one release"
        );
        let summary = if r.executed {
            format!(
                "the upgrade is finished: the ring is at feature level {level}, and can no longer be rolled back"
            )
        } else if is_finished {
            format!("no upgrade is in progress: the ring is at feature level {level}")
        } else if obstacles.is_empty() {
            format!(
                "{unfinished}\nevery node is upgraded; to enable the new features and end that option: kvnode upgrade finish --endpoint {}",
                errors::text::shell_word(target.endpoints().join(","))
            )
        } else {
            format!("{unfinished}\n{obstacles}")
        };
        // A dead member is still listed if it is absent, because it may return with its old release.
        let members: Vec<_> = members
            .into_iter()
            .filter(|m| m.is_absent || !matches!(m.state(), State::Left | State::Dead))
            .collect();
        let table = members
            .iter()
            .map(|m| vec![id_of(m.node.as_ref()), address_of(m.node.as_ref()), version_text(m).to_owned()]);
        let table = rows(&["NODE", "OVERLAY", "VERSION"], table.collect());
        let json = json!({
            "executed": r.executed, "finished": is_finished, "can_finish": obstacles.is_empty(),
            "feature_level": level, "feature_level_max": level_max,
            "old": status::nodes(&r.old), "silent": status::nodes(&r.silent),
            "members": status::members(&members)["members"],
        });
        let plain = if execute { summary } else { format!("{summary}\n{}", columns(&table)) };
        let exit = if is_finished { Exit::Done } else { Exit::Findings };
        let warnings = Vec::from_iter(outage::warning(&client).await);
        Ok(Output { exit, warnings, has_changed: r.executed, ..Output::new(plain, json, table) })
    }
}
