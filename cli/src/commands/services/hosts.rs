//! `hosts`: lists the machines that have an agent, or were registered by name.

use super::list::read;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::stale::StaleFlags;
use clap::Args;
use client::Span;
use errors::Diagnostic;
use formats::discovery::host_summary::{HostState, HostSummary};
use formats::discovery::records::{CATALOG_PREFIX, REGISTRY};
use formats::discovery::registry::Registry;
use serde_json::json;

/// List the hosts of agents, and whether they are alive.
#[derive(Debug, Args)]
#[command(
    long_about = "List the hosts of agents, and whether they are alive.\n\nA host is 'dead' after 10 s without a heartbeat of \
    its agent, 'critical' while it is in maintenance mode or a check of the whole host fails, and otherwise 'alive'. A node that \
    was registered through Consul's catalog has no agent, and is 'external' instead of 'alive'. Each line also has the number \
    of the host's instances, and of those that fail.",
    after_help = "Examples:\n  kvnode hosts\n  kvnode hosts --dead -o json"
)]
pub(crate) struct Hosts {
    /// Only list dead hosts
    #[arg(long)]
    dead: bool,
    #[command(flatten)]
    stale: StaleFlags,
}

impl Hosts {
    pub(crate) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let collection = target.connect().await?.collection(REGISTRY);
        let records = read(self.stale, collection, Span::prefix(CATALOG_PREFIX)).await?;
        let mut registry = Registry::new(0, usize::MAX);
        registry.apply(&records.value);
        let (mut plain, mut all, mut table) = (String::new(), Vec::new(), Vec::new());
        for host in HostSummary::all(&registry).filter(|host| !self.dead || host.state == HostState::Dead) {
            let json = host.to_json();
            let (instances, failing) = (json["instances"].to_string(), json["failing_instances"].to_string());
            all.push(json);
            // Any client can choose a name, and must not control the terminal.
            let cells =
                [host.machine.name.as_str(), &host.record.address, host.state.name(), &instances, &failing]
                    .map(|cell| cell.replace(char::is_control, " "));
            plain.push_str(&format!("{}\n", cells.join(" ")));
            table.push(cells.to_vec());
        }
        let note =
            if self.dead { "no host is dead" } else { "there are no hosts; 'kvnode agent' registers one" };
        let header = ["NAME", "ADDRESS", "STATE", "INSTANCES", "FAILING"];
        let mut output = Output::new(plain, json!(all), rows(&header, table));
        output.notes.extend(all.is_empty().then(|| note.to_owned()));
        Ok(self.stale.annotate(output, records.age))
    }
}
