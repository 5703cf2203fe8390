//! `dissolve`: resolves a split brain in which both rings have data.

use crate::addressed::Addressed;
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Output, columns, rows_of};
use clap::Args;
use errors::{Diagnostic, Exit, count_text};
use serde_json::json;

/// Resolve a split brain: discard this ring's data and join the other ring.
#[derive(Debug, Args)]
#[command(
    long_about = "Resolve a split brain: discard this ring's data and join the other ring.\n\nTwo rings that both have \
    data never merge automatically. 'kvnode status' reports the other ring on nodes that have detected it. Decide which ring \
    to keep, and run this command against such a node of the ring to discard (--endpoint). All its members then delete their \
    data and join the other ring. Members that are unreachable keep the old ring: run the command against them later. \
    Without --yes, this is a dry run that prints the ring's id and what would be discarded.",
    after_help = "Examples:\n  kvnode dissolve --endpoint 10.2.1.3:8000\n  kvnode dissolve r-8891e935f0947715 --endpoint 10.2.1.3:8000 --yes"
)]
pub(crate) struct Dissolve {
    /// Id of the ring to discard; the command fails if the node is in another ring
    #[arg(required_if_eq("yes", "true"))]
    ring: Option<String>,
    /// Discard the data instead of doing a dry run
    #[arg(long)]
    yes: bool,
}

impl Dissolve {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let ring = self.ring.as_deref().filter(|_| self.yes);
        let node = Addressed::first(target).await?;
        let r = node.client.dissolve(ring).await.map_err(diagnose)?;
        if let Some(named) = self.ring.filter(|n| !r.executed && *n != r.ring) {
            return Err(Diagnostic::new(
                errors::DISSOLVE_REFUSED,
                "the ring was not dissolved",
                format!("the node is a member of ring {}, not of {named}", r.ring),
                "connect to a member of the ring to discard; 'kvnode status' shows a node's ring",
            ));
        }
        let what = format!(
            "the data of ring {}, about {} on {},",
            r.ring,
            count_text(r.keys, "key"),
            count_text(r.members, "member")
        );
        let summary = if r.executed {
            format!(
                "{what} was discarded; the members join ring {} through {}",
                r.other_ring, r.other_address
            )
        } else {
            format!(
                "{what} would be discarded to join ring {} at {}; this was a dry run. To proceed: {}",
                r.other_ring,
                r.other_address,
                node.command(target, &format!("dissolve {} --yes", r.ring))
            )
        };
        let json = json!({
            "executed": r.executed,
            "ring": r.ring,
            "members": r.members,
            "keys": r.keys,
            "other_ring": r.other_ring,
            "other_address": r.other_address,
        });
        let facts = ["executed", "ring", "members", "keys", "other_ring", "other_address"];
        let table = rows_of(&["FACT", "VALUE"], &json, &facts);
        let exit = if r.executed { Exit::Done } else { Exit::Findings };
        Ok(Output {
            exit,
            has_changed: r.executed,
            ..Output::new(format!("{summary}\n{}", columns(&table)), json, table)
        })
    }
}
