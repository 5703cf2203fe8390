//! The settings of service discovery, for DNS and Consul's API.

use crate::validation::checked;
use crate::{DNS_PORT, Layers, parse};
use errors::Diagnostic;
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The default DNS zone.
pub const ZONE: &str = "kvnode";
/// The default datacenter, which is also Consul's.
pub const DATACENTER: &str = "dc1";
/// The longest zone or datacenter. It leaves space for the names below it.
pub const NAME_BYTES_MAX: usize = 63;
/// The most recursors.
pub const RECURSORS_MAX: usize = 4;
/// The word for the loopback, link-local and private networks in a list of clients.
pub const PRIVATE: &str = "private";
const PRIVATE_NETWORKS: &str =
    "127.0.0.0/8 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 169.254.0.0/16 ::1 fc00::/7 fe80::/10";

/// How a node publishes the registered services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoverySettings {
    /// The DNS zone, in lowercase and without a final dot.
    pub zone: String,
    /// The ring's name in Consul's API and in DNS names, in lowercase.
    pub datacenter: String,
    /// How long DNS answers from the node's catalog after it was last known to be current.
    pub dns_stale_max: Duration,
    /// The load balancers in front of Consul's API.
    pub trusted_proxies: Networks,
    /// What DNS does with other names.
    pub recursion: Recursion,
}

/// Where DNS sends the names outside its zone, and for whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recursion {
    /// Without any, such names are refused.
    pub recursors: Vec<SocketAddr>,
    /// The clients that may ask for them.
    pub clients: Networks,
}

impl Recursion {
    /// Parses the value of `--dns-recursor`.
    pub fn parse_recursors(list: &str) -> Result<Vec<SocketAddr>, String> {
        let all = list.split([',', ' ']).filter(|text| !text.is_empty());
        if all.clone().count() > RECURSORS_MAX {
            return Err(format!("there are more than {RECURSORS_MAX} recursors"));
        }
        all.map(|text| parse::socket_addr(text, DNS_PORT)).collect()
    }

    /// Parses the value of `--dns-recursor-clients`.
    pub fn parse_clients(list: &str) -> Result<Networks, String> {
        let expanded =
            list.split([',', ' ']).map(|text| if text == PRIVATE { PRIVATE_NETWORKS } else { text });
        Networks::parse(&Vec::from_iter(expanded).join(","))
    }
}

/// A set of IP addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Networks(Vec<IpNet>);

impl Networks {
    /// Parses addresses and networks, separated by commas or spaces.
    pub fn parse(list: &str) -> Result<Networks, String> {
        let network = |text: &str| {
            let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            parsed
                .map_err(|_| format!("\"{text}\" is neither an IP address nor a network such as 10.2.0.0/24"))
        };
        list.split([',', ' '])
            .filter(|text| !text.is_empty())
            .map(network)
            .collect::<Result<_, _>>()
            .map(Networks)
    }

    /// Whether it contains this address.
    pub fn contains(&self, ip: IpAddr) -> bool {
        self.0.iter().any(|network| network.contains(&ip))
    }
}

impl Default for DiscoverySettings {
    fn default() -> DiscoverySettings {
        DiscoverySettings {
            zone: ZONE.to_owned(),
            datacenter: DATACENTER.to_owned(),
            dns_stale_max: Duration::from_hours(24),
            trusted_proxies: Networks::default(),
            recursion: Recursion {
                recursors: Vec::new(),
                clients: Networks::parse(PRIVATE_NETWORKS).expect("the list is valid"),
            },
        }
    }
}

impl DiscoverySettings {
    pub(crate) fn from_layers(layers: &Layers) -> Result<DiscoverySettings, Diagnostic> {
        Ok(DiscoverySettings {
            zone: checked(layers, "dns-zone", zone)?,
            datacenter: checked(layers, "datacenter", datacenter)?,
            dns_stale_max: checked(layers, "dns-stale-max", parse::duration)?,
            trusted_proxies: checked(layers, "trusted-proxies", Networks::parse)?,
            recursion: Recursion {
                recursors: checked(layers, "dns-recursor", Recursion::parse_recursors)?,
                clients: checked(layers, "dns-recursor-clients", Recursion::parse_clients)?,
            },
        })
    }
}

fn is_label(text: &str) -> bool {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.bytes().all(is_plain)
}

/// Parses the name of a DNS zone.
pub fn zone(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text);
    if name.len() > NAME_BYTES_MAX || !name.split('.').all(is_label) {
        return Err(format!(
            "\"{text}\" is not a domain name of up to {NAME_BYTES_MAX} bytes, such as consul"
        ));
    }
    Ok(name.to_ascii_lowercase())
}

fn datacenter(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase() {
        name if name.len() > NAME_BYTES_MAX || !is_label(&name) => Err(format!(
            "\"{text}\" is not a name of up to {NAME_BYTES_MAX} letters, digits, hyphens and underscores"
        )),
        name if ["service", "addr", "ns"].contains(&name.as_str()) => {
            Err(format!("\"{text}\" has another meaning in the DNS zone"))
        }
        name => Ok(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_clients_get_recursion_unless_others_are_listed() {
        let (default, wider) = (
            DiscoverySettings::default().recursion.clients,
            Recursion::parse_clients("private,192.0.2.0/24").unwrap(),
        );
        for (ip, expected) in [
            ("172.17.0.2", [true; 2]),
            ("fd00::1", [true; 2]),
            ("192.0.2.1", [false, true]),
            ("2001:db8::1", [false; 2]),
        ] {
            assert_eq!(
                [&default, &wider].map(|clients| clients.contains(ip.parse().unwrap())),
                expected,
                "{ip}"
            );
        }
    }

    #[test]
    fn zones_and_datacenters_are_dns_names() {
        assert_eq!(zone("Consul."), Ok("consul".to_owned()));
        assert_eq!(zone("sd.example.internal"), Ok("sd.example.internal".to_owned()));
        for wrong in ["", ".", "a..b", "a b", "-a", "ü", &"a".repeat(64)] {
            assert!(zone(wrong).is_err() && datacenter(wrong).is_err(), "{wrong}");
        }
        assert!(datacenter("a.b").is_err() && datacenter("Service").is_err());
    }
}
