//! `remove`: retires a node that is down for good.

use crate::addressed::Addressed;
use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use client::Client;
use errors::{Diagnostic, Exit};
use formats::health;
use formats::status::{self, address_of, id_of};
use proto::v1::StatusResponse;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the command waits for the elections and membership changes that follow a removal.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Retire a node that is down for good.
#[derive(Debug, Args)]
#[command(
    long_about = "Retire a node that is down for good.\n\nA ring waits for a durable node that is down, because it can \
    return with its data. If its machine or disk is lost, this command tells the ring so. The node can never rejoin with its \
    data directory. Make sure that it is off: a node that is only cut off may hold the newest copy of some keys. To take out \
    a running node, use 'kvnode leave NODE'.\n\nUnless this node reaches a strict majority of every key's replicas, the others \
    may still be running, and the removal is only pending: the command exits with 8, and contact with the member cancels it. It becomes final once enough \
    other members are back, or by 'kvnode salvage --yes' at the same node. A ring of two always needs that step.",
    after_help = "Examples:\n  kvnode remove n-5c1f0e8a7b3d2946\n  kvnode remove 10.2.1.5 --yes"
)]
pub(crate) struct Remove {
    /// The node's id, or its IP address with an optional port
    node: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn is_settled(status: &StatusResponse) -> bool {
    status.fully_replicated && health::outage(status).is_none()
}

/// The status once the ring has replaced the node's replicas, or after `wait`. An earlier one would advise a
/// repair of what the ring repairs by itself.
async fn settled_status(client: &Client, wait: Duration) -> Option<StatusResponse> {
    let deadline = Instant::now() + wait;
    loop {
        let status = client.status().await.ok()?;
        if is_settled(&status) || Instant::now() >= deadline {
            return Some(status);
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl Remove {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let mut node = Addressed::first(target).await?;
        // Without `--yes`, this call is a dry run, which finds the member for the question.
        let mut r = node.client.remove_member(&self.node, self.yes).await.map_err(diagnose)?;
        if !r.executed && !r.already_gone {
            let (id, address) = (id_of(r.node.as_ref()), address_of(r.node.as_ref()));
            confirm(&format!(
                "{id} at {address} must be off for good: once removed, it can never return with its data."
            ))?;
            // The question may have outlasted the connection.
            node = node.again(target).await?;
            r = node.client.remove_member(&id, true).await.map_err(diagnose)?;
        }
        let (id, address) = (id_of(r.node.as_ref()), address_of(r.node.as_ref()));
        let mut lines = vec![match r.executed {
            true if r.pending => format!(
                "the removal of {id} at {address} is pending, because this node reaches no majority, and the others may still be running. \
                 Contact cancels it. If they are lost for good, remove each at this node, then see what would be lost: {}",
                node.command(target, "salvage")
            ),
            true => format!("{id} at {address} was removed"),
            false => format!("{id} has already left or been removed"),
        }];
        let is_final = r.executed && !r.pending;
        // The removal has succeeded even if the status cannot be read.
        let after =
            settled_status(&node.client, if is_final { SETTLE_TIME_MAX } else { Duration::ZERO }).await;
        if let Some(s) = &after {
            lines.push(health::health_summary(s));
            lines.extend(
                health::outage(s).map(|outage| outage.summary).or_else(|| health::durability_summary(s)),
            );
            lines.extend(s.findings.iter().map(|f| format!("finding: {f}")));
        }
        let json = json!({
            "executed": r.executed, "pending": r.pending, "already_gone": r.already_gone, "node": id, "overlay_address": address,
            "status": after.as_ref().map(status::status),
        });
        let table = rows(&["NODE", "OVERLAY", "EXECUTED"], vec![vec![id, address, r.executed.to_string()]]);
        let mut notes = Vec::new();
        if is_final && after.is_some_and(|status| !is_settled(&status)) {
            notes.push(
                "the ring may still be replacing the node: check 'kvnode status' before you act on a finding"
                    .to_owned(),
            );
        }
        let exit = if r.pending { Exit::Findings } else { Exit::Done };
        Ok(Output { has_changed: r.executed, notes, exit, ..Output::new(lines.join("\n"), json, table) })
    }
}
