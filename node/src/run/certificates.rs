//! Sets up TLS once the node knows its addresses. A node can issue its own certificate from the ring's
//! secret, and that certificate must have every name and address by which clients reach the node.

use crate::listen::Sockets;
use crate::setup::Setup;
use config::Settings;
use config::security::TlsSettings;
use runtime::node_tls::NodeTls;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// Loads the TLS settings, with the node's own names added to the configured ones. `None` if TLS is off.
pub(super) fn load(setup: &Setup, sockets: &Sockets) -> Result<Option<Arc<NodeTls>>, tls::Error> {
    let Some(security) = setup.settings.security.clone() else { return Ok(None) };
    let names = security.names.into_iter().chain(own_names(&setup.settings, sockets));
    let names = names.map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    let names: BTreeSet<String> = names.filter(|name| tls::is_host_name(name)).collect();
    let security = TlsSettings { names: names.into_iter().collect(), ..security };
    NodeTls::load(security, setup.access.secrets().cloned()).map(Some)
}

/// The addresses and names by which clients are likely to reach this node.
fn own_names(settings: &Settings, sockets: &Sockets) -> impl Iterator<Item = String> {
    // The overlay's and the client port's addresses, each as it is advertised and as it is bound.
    let bound = [sockets.addr, sockets.bound, sockets.client_addr, sockets.clients_bound];
    let addresses = bound.into_iter().chain(settings.etcd_listen.iter().map(|listen| listen.address));
    let addresses = addresses.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    // One of the join names is usually this node's, or stands for all nodes.
    let joined = settings.join.iter().map(|seed| &seed.host).filter(|host| host.parse::<IpAddr>().is_err());
    let local = ["localhost", "127.0.0.1", "::1", &platform::host_name()].map(str::to_owned);
    addresses.map(|ip| ip.to_string()).chain(joined.chain(&settings.http_names).cloned()).chain(local)
}
