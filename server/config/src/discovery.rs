//! The settings of service discovery, for DNS and Consul's API.

use crate::validation::checked;
use crate::{Layers, parse};
use errors::Diagnostic;
use ipnet::IpNet;
use std::net::IpAddr;
use std::time::Duration;

/// The default DNS zone.
pub const ZONE: &str = "kvnode";
/// The default datacenter, which is also Consul's.
pub const DATACENTER: &str = "dc1";
/// The longest zone or datacenter. It leaves space for the names below it.
pub const NAME_BYTES_MAX: usize = 63;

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
            dns_stale_max: Duration::from_secs(24 * 3600),
            trusted_proxies: Networks::default(),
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
        })
    }
}

fn is_label(text: &str) -> bool {
    let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    text.starts_with(|c: char| c.is_ascii_alphanumeric()) && text.bytes().all(is_plain)
}

fn zone(text: &str) -> Result<String, String> {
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
    fn zones_and_datacenters_are_dns_names() {
        assert_eq!(zone("Consul."), Ok("consul".to_owned()));
        assert_eq!(zone("sd.example.internal"), Ok("sd.example.internal".to_owned()));
        for wrong in ["", ".", "a..b", "a b", "-a", "ü", &"a".repeat(64)] {
            assert!(zone(wrong).is_err() && datacenter(wrong).is_err(), "{wrong}");
        }
        assert!(datacenter("a.b").is_err() && datacenter("Service").is_err());
    }
}
