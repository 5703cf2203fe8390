//! Which agent a request is for.
//!
//! A Consul agent runs on each machine, and IDs are unique only there. Nomad also removes every service of
//! its agent that it does not know. So the agent is the caller's machine, not the node that it asks: every
//! node gives it the same answer, and two machines share nothing.
//!
//! An agent only separates IDs. Permissions belong to users. In Consul's catalog, each agent's machine is a
//! *node* too, which is what `node_name` and `node_id` are about.

use crate::diagnostics::malformed;
use auth::Caller;
use config::discovery::Networks;
use errors::{Diagnostic, abbreviate};
use formats::discovery::host::{AGENT_HEADER, AGENT_SECRET_HEADER};
use http::HeaderMap;
use http::request::Parts;
use http_server::client_identity::ClientAddress;
use service::info::ServerInfo;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

const NODE_NAME_BYTES_MAX: usize = 253;
const FORWARDED_FOR: &str = "x-forwarded-for";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Agent {
    /// The name of its node in the catalog.
    pub(crate) name: String,
    /// Whether the request has given that name, as those through `kvnode agent` do.
    pub(crate) is_named: bool,
    /// The address of its machine. It is unknown behind a proxy that does not forward it.
    pub(crate) address: Option<IpAddr>,
    /// Where the request really came from, whereas `address` follows a name that is an IP address. A check
    /// may call the loopback address only of that machine.
    pub(crate) origin: Option<IpAddr>,
    /// The hash of the secret with which a process of `kvnode agent` has marked the request.
    pub(crate) process: Option<String>,
}

impl Agent {
    /// The agent of a request. Its name is the one in `AGENT_HEADER`, or else the client's address. If that
    /// is unknown too, all such requests of one user share an agent.
    pub(crate) fn of(head: &Parts, caller: &Caller, info: &ServerInfo) -> Result<Agent, Diagnostic> {
        let peer = head.extensions.get::<ClientAddress>();
        let address =
            peer.and_then(|peer| origin(peer.0, &head.headers, &info.settings.discovery.trusted_proxies));
        // Every machine has the same loopback address. Such a caller is on the machine of this node.
        let own = info.overlay_addr.ip();
        let address = address.map(|ip| if ip.is_loopback() && !own.is_loopback() { own } else { ip });
        let name = match (head.headers.get(AGENT_HEADER), address) {
            (Some(name), _) => node_name(&String::from_utf8_lossy(name.as_bytes()))?,
            (None, Some(ip)) => ip.to_string(),
            (None, None) => node_name(&format!("user-{}", caller.name().replace([' ', '/'], "-")))?,
        };
        Ok(Agent {
            address: name.parse().ok().or(address),
            origin: address,
            name,
            is_named: head.headers.contains_key(AGENT_HEADER),
            process: head
                .headers
                .get(AGENT_SECRET_HEADER)
                .and_then(|secret| secret.to_str().ok())
                .map(node_id),
        })
    }
}

/// Refuses a request whose agent would be a proxy, behind which two machines would replace each other's
/// services.
pub(crate) fn refuse_untrusted_proxy(head: &Parts, info: &ServerInfo) -> Result<(), Diagnostic> {
    let (peer, proxies) = (head.extensions.get::<ClientAddress>(), &info.settings.discovery.trusted_proxies);
    match peer.and_then(|peer| untrusted_proxy(peer.0, &head.headers, proxies)) {
        Some(proxy) if !head.headers.contains_key(AGENT_HEADER) => Err(Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "the node cannot tell which machine this request is for; nothing was applied",
            format!("it was forwarded by {proxy}, which is not in --trusted-proxies"),
            format!(
                "add {proxy} to --trusted-proxies (KVNODE_TRUSTED_PROXIES) on every node, or name the machine in the header \
                 X-Kvnode-Agent"
            ),
        )),
        Some(_) | None => Ok(()),
    }
}

/// The nearest hop that is no trusted proxy, if it says that it has forwarded the request.
fn untrusted_proxy(peer: IpAddr, headers: &HeaderMap, proxies: &Networks) -> Option<IpAddr> {
    if !proxies.contains(peer) {
        let is_forwarded =
            [FORWARDED_FOR, "forwarded", "x-real-ip"].iter().any(|name| headers.contains_key(*name));
        return is_forwarded.then_some(peer);
    }
    let mut earlier = earlier_hops(headers).skip_while(|hop| hop.is_some_and(|ip| proxies.contains(ip)));
    let nearest = earlier.next()??;
    // That hop is a proxy only if it names another hop before itself. A repeat of its own address does not
    // count, because two proxies on one path may both name the client.
    earlier.any(|hop| hop != Some(nearest)).then_some(nearest)
}

/// The entries of `X-Forwarded-For`, from the nearest on. One that is no address is `None`.
fn earlier_hops(headers: &HeaderMap) -> impl Iterator<Item = Option<IpAddr>> {
    let lines = headers.get_all(FORWARDED_FOR).iter().rev();
    lines.flat_map(|line| line.to_str().unwrap_or_default().rsplit(',')).map(str::trim).map(|text| {
        let ip = text.parse().or_else(|_| text.parse().map(|address: SocketAddr| address.ip()));
        ip.ok().map(|ip: IpAddr| ip.to_canonical())
    })
}

/// The client's address: the nearest hop that is no trusted proxy. What lies before it in `X-Forwarded-For`
/// is the client's own claim. `None` if a trusted proxy has not forwarded a valid address.
fn origin(mut hop: IpAddr, headers: &HeaderMap, proxies: &Networks) -> Option<IpAddr> {
    let (mut earlier, mut forwarded) = (earlier_hops(headers), None);
    while proxies.contains(hop) {
        // If the hops end here, the last one is a client within the network of the proxies.
        let Some(ip) = earlier.next() else { return forwarded };
        hop = *forwarded.insert(ip?);
    }
    Some(hop)
}

/// Checks the name of a node, and spells an IP address in one way.
pub(crate) fn node_name(name: &str) -> Result<String, Diagnostic> {
    if name.is_empty()
        || name.len() > NODE_NAME_BYTES_MAX
        || name.contains(|c: char| c == '/' || c.is_control())
    {
        let rule = format!("1 to {NODE_NAME_BYTES_MAX} bytes without a slash");
        return Err(malformed(format!(
            "the name of a node must have {rule}, but is \"{}\"",
            abbreviate(name)
        )));
    }
    Ok(name.parse().map_or_else(|_| name.to_owned(), |ip: IpAddr| ip.to_string()))
}

/// The UUID of a node for which no client has chosen one. Traefik tells the instances of two machines apart
/// by it.
pub(crate) fn node_id(name: &str) -> String {
    let bits = Sha256::digest(name).iter().take(16).fold(0, |bits, byte| bits << 8 | u128::from(*byte));
    let hex = format!("{bits:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

/// The tagged addresses that Consul gives the node of an agent or a server.
pub(crate) fn agent_addresses(address: IpAddr) -> BTreeMap<String, String> {
    let of_family = if address.is_ipv4() { ["lan_ipv4", "wan_ipv4"] } else { ["lan_ipv6", "wan_ipv6"] };
    ["lan", "wan"].into_iter().chain(of_family).map(|tag| (tag.to_owned(), address.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hop_that_has_forwarded_a_request_must_be_trusted() {
        let proxies = Networks::parse("10.0.0.0/24").unwrap();
        for (peer, (name, value), proxy) in [
            ("10.2.1.7", ("accept", "*/*"), ""),
            ("10.2.1.7", (FORWARDED_FOR, "10.2.1.8"), "10.2.1.7"),
            ("10.2.1.7", ("forwarded", "for=10.2.1.8"), "10.2.1.7"),
            ("10.2.1.7", ("x-real-ip", "10.2.1.8"), "10.2.1.7"),
            ("10.0.0.1", ("accept", "*/*"), ""),
            ("10.0.0.1", (FORWARDED_FOR, "10.2.1.8, 10.0.0.2"), ""),
            ("10.0.0.1", (FORWARDED_FOR, "10.2.1.8, 10.2.1.8"), ""),
            ("10.0.0.1", (FORWARDED_FOR, "10.2.1.8, 10.6.6.6, 10.0.0.2"), "10.6.6.6"),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            assert_eq!(
                untrusted_proxy(peer.parse().unwrap(), &headers, &proxies),
                proxy.parse().ok(),
                "{value}"
            );
        }
    }

    #[test]
    fn only_a_trusted_proxy_names_the_client() {
        let proxies = Networks::parse("10.0.0.0/24, 10.9.9.9").unwrap();
        for (peer, forwarded, client) in [
            ("10.2.1.7", "10.2.1.8", "10.2.1.7"),
            ("10.0.0.1", "10.6.6.6, 10.2.1.8:4711,10.9.9.9", "10.2.1.8"),
            ("10.0.0.1", "10.0.0.2", "10.0.0.2"),
            ("10.0.0.1", "unknown", ""),
            ("10.0.0.1", "", ""),
        ] {
            let headers =
                HeaderMap::from_iter([("x-forwarded-for".parse().unwrap(), forwarded.parse().unwrap())]);
            assert_eq!(origin(peer.parse().unwrap(), &headers, &proxies), client.parse().ok(), "{forwarded}");
        }
    }
}
