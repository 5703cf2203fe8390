//! `leave`: makes a running node hand over its data and leave its ring.

use crate::addressed::Addressed;
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::options::{self, ClientOptions};
use crate::output::{Output, rows};
use clap::Args;
use errors::{Diagnostic, abbreviate};
use formats::status::{address_of, id_of, node_list};
use proto::v1::member::State;
use proto::v1::{Member, Node, Phase};
use ring::NodeId;
use serde_json::json;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::Instant;

const NOT_LEFT: &str = "no node has left";
/// How long an endpoint may take to say which node it is.
const ENDPOINT_TIMEOUT: Duration = Duration::from_secs(5);

/// Make a node hand over its data and leave the ring.
#[derive(Debug, Args)]
#[command(after_help = "On a terminal, it names the node and asks for confirmation.\n\n\
    Examples:\n  kvnode leave 10.2.1.4 --timeout 10m\n  kvnode leave n-5c1f0e8a7b3d2946 --endpoint 10.2.1.3 --yes")]
pub(crate) struct Leave {
    /// The node's id, or its address with an optional port [default: the first endpoint]
    node: Option<String>,
    /// Wait this long first, so that load balancers can drain the node
    #[arg(long, value_name = "TIME", default_value = "0", value_parser = config::duration)]
    after: Duration,
    /// Go ahead even if some data would then be only in memory, or the other nodes seem to lack room for it
    #[arg(long)]
    force: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

fn unknown(name: &str) -> Diagnostic {
    let cause = format!("the ring has no member \"{}\"", abbreviate(name));
    Diagnostic::new(
        errors::MEMBER_NOT_FOUND,
        NOT_LEFT,
        cause,
        "use an id or an address that 'kvnode members' lists",
    )
}

/// The members with the id, address or host name `name`.
async fn members_named(name: &str, mut members: Vec<Member>) -> Vec<Member> {
    if name.parse::<NodeId>().is_ok() {
        members.retain(|m| id_of(m.node.as_ref()) == name);
        return members;
    }
    // Port 0 stands for any.
    let addresses: Vec<SocketAddr> = match name.parse::<IpAddr>() {
        Ok(ip) => vec![SocketAddr::new(ip, 0)],
        Err(_) => {
            let (host, port) = net::split_port(name).unwrap_or((name, 0));
            net::resolve(host, port).await.unwrap_or_default()
        }
    };
    let is_named = |text: &str| {
        let is_match = |own: SocketAddr| {
            addresses.iter().any(|a| a.ip() == own.ip() && [0, own.port()].contains(&a.port()))
        };
        text.parse().is_ok_and(is_match)
    };
    members.retain(|m| is_named(&address_of(m.node.as_ref())) || is_named(&m.client_address));
    members
}

/// The member that `name` stands for. Several may have had an address, so it means the one that is running.
/// If none is, a dead member is preferred to one that has left.
async fn find_member(name: &str, members: Vec<Member>) -> Result<Member, Diagnostic> {
    let (gone, mut running): (Vec<_>, Vec<_>) = members_named(name, members)
        .await
        .into_iter()
        .partition(|m| matches!(m.state(), State::Left | State::Dead));
    if running.len() > 1 {
        let nodes: Vec<Node> = running.into_iter().filter_map(|m| m.node).collect();
        let cause = format!("several members have this address: {}", node_list(&nodes));
        return Err(Diagnostic::new(errors::LEAVE_REFUSED, NOT_LEFT, cause, "name the member by its id"));
    }
    running
        .pop()
        .or_else(|| gone.into_iter().max_by_key(|m| m.state() == State::Dead))
        .ok_or_else(|| unknown(name))
}

/// Connects to a member: at one of the given endpoints if that is the member, and otherwise at the address
/// that it advertises.
async fn connect_member(member: &Member, target: &ClientOptions) -> Result<Addressed, Diagnostic> {
    let (id, address) = (id_of(member.node.as_ref()), address_of(member.node.as_ref()));
    if member.state() == State::Dead {
        let cause = format!("{id} at {address} is down, so it cannot hand over its data");
        let fix = format!("start it first; if it is gone for good, run 'kvnode remove {id}'");
        return Err(Diagnostic::new(errors::LEAVE_REFUSED, NOT_LEFT, cause, fix));
    }
    // The advertised address may be unreachable from here, or missing from the certificate.
    let ask = async |endpoint| Addressed::at(target, endpoint).await?.expecting(&id);
    let any = net::first_success(Duration::ZERO, target.endpoints().into_iter().map(ask).collect());
    if let Ok(Ok(node)) = tokio::time::timeout(ENDPOINT_TIMEOUT, any).await {
        return Ok(node);
    }
    let is_https = target.endpoints().first().is_some_and(|first| first.starts_with("https://"));
    let endpoint = format!("{}{}", if is_https { "https://" } else { "" }, member.client_address);
    Addressed::at(target, endpoint).await?.expecting(&id)
}

/// The output of a success. `has_changed` is false if the node had left before this command.
fn left(node: Option<&Node>, has_changed: bool) -> Output {
    let (id, address) = (id_of(node), address_of(node));
    let message = format!("{id} at {address} has left its ring; its process can be stopped");
    let json = json!({ "left": true, "clean": true, "node": id, "overlay_address": address });
    let table = rows(&["LEFT", "NODE", "OVERLAY"], vec![vec!["true".to_owned(), id, address]]);
    Output { has_changed, ..Output::new(message, json, table) }
}

impl Leave {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let node = match self.node.as_deref() {
            None => Addressed::first(target).await?,
            Some(name) => {
                let mut seeds = target.clone();
                // Without an endpoint, the named node itself is asked.
                if seeds.endpoint.iter().all(String::is_empty) && name.parse::<NodeId>().is_err() {
                    let overlay_port = format!(":{}", config::PEER_PORT);
                    let endpoint = options::endpoint(name.strip_suffix(&overlay_port).unwrap_or(name));
                    seeds.endpoint = vec![endpoint.map_err(|_| unknown(name))?];
                }
                let members = seeds.connect().await?.members().await.map_err(diagnose)?;
                let member = find_member(name, members).await?;
                if member.state() == State::Left {
                    return Ok(left(member.node.as_ref(), false));
                }
                connect_member(&member, &seeds).await?
            }
        };
        if !self.yes && has_terminal() && node.status.phase() == Phase::Member {
            let ring = &node.status.ring;
            confirm(&format!("{} will hand over its data and leave ring {ring}.", node.name()))?;
        }
        tokio::time::sleep(self.after).await;
        // This connects again, because the prompt or the pause may have outlasted the connection.
        self.hand_over(&node.again(target).await?, target).await
    }

    async fn hand_over(&self, node: &Addressed, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let (client, until) = (&node.client, Instant::now() + target.timeout());
        let leave = async || if self.force { client.force_leave().await } else { client.leave().await };
        let mut is_clean = leave().await.map_err(diagnose)?;
        // The call returns false after a while if the handover is still in progress.
        while !is_clean && Instant::now() < until {
            is_clean = leave().await.map_err(diagnose)?;
        }
        if !is_clean {
            let command = node.command(target, &format!("leave {} --timeout 10m", node.id()));
            return Err(Diagnostic::new(
                errors::LEAVE_UNCLEAN,
                format!("{} is leaving, but has not yet handed over all of its data", node.name()),
                "other nodes did not take over its replicas in time; 'kvnode status' shows the transfers and any faults",
                format!("the handover continues: wait with '{command}' before stopping the node"),
            ));
        }
        Ok(left(node.status.node.as_ref(), true))
    }
}
