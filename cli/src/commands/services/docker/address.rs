//! The address at which clients reach a container.
//!
//! An address in one of Docker's bridge networks is valid only on its own host, and other hosts use the same
//! addresses. It is registered only if it was asked for, or if nothing says that clients are elsewhere. An
//! *overlay* here is a Docker network that spans hosts, and not the network between the nodes.

use super::engine::Container;
use errors::key_text;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The labels by which a container chooses its network, or gives its address outright.
pub(super) const NETWORK: &str = "kvnode.network";
pub(super) const ADDRESS: &str = "kvnode.address";

/// What is known about the machine on which the Docker engine runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    /// The whole ring runs on it.
    Alone,
    /// The ring has nodes elsewhere, though the clients may all be here. Those nodes reach it at this
    /// address, if that is known.
    Guessed(Option<IpAddr>),
    /// Clients on other hosts reach it at this address.
    Advertised(IpAddr),
}

/// The host and the networks of an engine.
#[derive(Debug)]
pub(super) struct Site {
    pub(super) host: Host,
    /// The network of the containers without a network label.
    pub(super) network: Option<String>,
    /// Whether each network spans machines, for those that [`Site::networks_to_classify`] has named.
    pub(super) is_overlay: BTreeMap<String, bool>,
}

impl Site {
    /// The networks of a container, if [`Site::address`] has to know which of them are overlays. It does not
    /// if a setting or a label has made the choice, or if there is only one network and no other host.
    pub(super) fn networks_to_classify<'a>(&self, container: &'a Container) -> Vec<&'a str> {
        let networks = Vec::from_iter(container.addresses().into_keys());
        let is_chosen = self.network.is_some()
            || [NETWORK, ADDRESS].iter().any(|label| container.labels.contains_key(*label));
        if is_chosen || networks.len() < 2 && self.host == Host::Alone { Vec::new() } else { networks }
    }

    /// The container's address in the named network, or else in its only overlay network. Failing that, it is
    /// the port that the container has published on the host, unless the whole ring runs here. The last
    /// resort is the address in its only network, which is refused if clients are known to be on other hosts.
    pub(super) fn address(
        &self,
        container: &Container,
        port: u16,
        warnings: &mut Vec<String>,
    ) -> Result<SocketAddr, String> {
        let mut addresses = container.addresses();
        let is_overlay = |name: &&str| self.is_overlay.get(*name).copied();
        let network = container.label(NETWORK).or(self.network.as_deref());
        match network {
            Some(network) if addresses.contains_key(network) => addresses.retain(|name, _| *name == network),
            // Compose and Swarm put the project's name in front.
            Some(network) => addresses.retain(|name, _| name.ends_with(&format!("_{network}"))),
            None if addresses.keys().any(|name| is_overlay(name) == Some(true)) => {
                addresses.retain(|name, _| is_overlay(name) == Some(true));
            }
            None => {
                // Swarm's ingress network only carries published ports.
                addresses.retain(|name, _| *name != "ingress");
                let host_ip = match self.host {
                    Host::Alone => return only(&addresses, None, port),
                    Host::Guessed(ip) => ip,
                    Host::Advertised(ip) => Some(ip),
                };
                if let Some(published) = container.published(port, host_ip) {
                    return Ok(published);
                }
                let advertise = if host_ip.is_none() { " and pass --advertise" } else { "" };
                let problem = format!(
                    "other hosts cannot reach its port {port}; publish that{advertise}, or choose a network with the label {NETWORK}"
                );
                match self.host {
                    Host::Advertised(_) => return Err(problem),
                    Host::Alone | Host::Guessed(_) => warnings.push(problem),
                }
            }
        }
        only(&addresses, network, port)
    }
}

/// The one remaining address. `network` is the chosen network, for the error.
fn only(addresses: &BTreeMap<&str, IpAddr>, network: Option<&str>, port: u16) -> Result<SocketAddr, String> {
    match (&Vec::from_iter(addresses.values())[..], network) {
        ([ip], _) => Ok(SocketAddr::new(**ip, port)),
        ([], Some(network)) => Err(format!("it has no address in the network \"{}\"", key_text(network))),
        ([], None) => {
            Err(format!("it has no address of its own; pass --advertise, or add the label {ADDRESS}"))
        }
        _ => {
            let names = key_text(&Vec::from_iter(addresses.keys().copied()).join(", "));
            Err(format!("it is in the networks {names}; choose one with the label {NETWORK}"))
        }
    }
}
