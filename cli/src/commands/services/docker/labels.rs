//! The service instance that a container's labels describe.

use super::engine::{Container, SERVICE};
use client::Value;
use errors::key_text;
use formats::discovery::{DETAILS_BYTES_MAX, Details, check_name, key_of, parse_meta, parse_tag};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;

const PORT: &str = "kvnode.port";
const NETWORK: &str = "kvnode.network";
const ADDRESS: &str = "kvnode.address";
/// Tags, separated by commas.
const TAGS: &str = "kvnode.tags";
const META_PREFIX: &str = "kvnode.meta.";

/// The key and value of a container's entry, or why it has none.
pub(super) fn entry(
    container: &Container,
    default_network: Option<&str>,
    overlays: &BTreeSet<String>,
) -> Result<(String, Value), String> {
    let label = |name| container.labels.get(name).map(|value| errors::text::trimmed(value));
    let name = label(SERVICE).unwrap_or_default();
    check_name(name).map_err(|cause| invalid(SERVICE, name, &cause))?;
    let port = match label(PORT) {
        Some(port) => {
            port.parse().map(NonZeroU16::get).map_err(|_| invalid(PORT, port, "it must be 1 to 65535"))?
        }
        None => only_port(&container.ports())?,
    };
    let ip = match label(ADDRESS) {
        Some(ip) => ip.parse().map_err(|_| invalid(ADDRESS, ip, "it must be an IP address"))?,
        None => choose_address(container.addresses(), label(NETWORK).or(default_network), overlays)?,
    };
    let value = details(&container.labels)?.to_value();
    match value.as_bytes().len() {
        ..=DETAILS_BYTES_MAX => Ok((key_of(name, SocketAddr::new(ip, port)), value)),
        bytes => {
            Err(format!("its tags and metadata take {bytes} bytes, and the limit is {DETAILS_BYTES_MAX}"))
        }
    }
}

/// The networks of a container, if [`entry`] has to know which of them are overlays.
pub(super) fn candidate_networks<'a>(
    container: &'a Container,
    default_network: Option<&str>,
) -> Vec<&'a str> {
    let networks = Vec::from_iter(container.addresses().into_keys());
    let is_chosen = default_network.is_some()
        || [NETWORK, ADDRESS].iter().any(|label| container.labels.contains_key(*label));
    if is_chosen || networks.len() < 2 { Vec::new() } else { networks }
}

fn invalid(label: &str, value: &str, cause: &str) -> String {
    format!("its label {}=\"{}\" is not valid: {cause}", key_text(label), key_text(value))
}

fn only_port(ports: &BTreeSet<u16>) -> Result<u16, String> {
    match Vec::from_iter(ports)[..] {
        [port] => Ok(*port),
        [] => Err(format!("it exposes no port; add the label {PORT}")),
        ref several => Err(format!("it exposes {} ports; choose one with the label {PORT}", several.len())),
    }
}

/// The address in the named network, else in the only overlay network, else in the only network.
fn choose_address(
    mut addresses: BTreeMap<&str, IpAddr>,
    network: Option<&str>,
    overlays: &BTreeSet<String>,
) -> Result<IpAddr, String> {
    match network {
        Some(network) if addresses.contains_key(network) => addresses.retain(|name, _| *name == network),
        // Compose and Swarm put the project's name in front.
        Some(network) => addresses.retain(|name, _| name.ends_with(&format!("_{network}"))),
        None if addresses.keys().any(|name| overlays.contains(*name)) => {
            addresses.retain(|name, _| overlays.contains(*name));
        }
        None => addresses.retain(|name, _| *name != "ingress"),
    }
    match (&Vec::from_iter(addresses.values())[..], network) {
        ([ip], _) => Ok(**ip),
        ([], Some(network)) => Err(format!("it has no address in the network \"{}\"", key_text(network))),
        ([], None) => Err(format!("it has no address of its own; add the label {ADDRESS}")),
        _ => {
            let names = key_text(&Vec::from_iter(addresses.into_keys()).join(", "));
            Err(format!("it is in the networks {names}; choose one with the label {NETWORK}"))
        }
    }
}

fn details(labels: &BTreeMap<String, String>) -> Result<Details, String> {
    let mut details = Details::default();
    for (label, value) in labels {
        let invalid = |cause: String| invalid(label, value, &cause);
        if label == TAGS {
            let tags = value.split(',').map(errors::text::trimmed).filter(|tag| !tag.is_empty());
            details.tags = tags.map(parse_tag).collect::<Result<_, _>>().map_err(invalid)?;
        } else if let Some(name) = label.strip_prefix(META_PREFIX) {
            details.meta.extend([parse_meta(&format!("{name}={value}")).map_err(invalid)?]);
        } else if label.starts_with("kvnode.") && ![SERVICE, PORT, NETWORK, ADDRESS].contains(&&**label) {
            // A misspelt label would otherwise publish another port or address than was meant.
            let known = format!("{SERVICE}, {PORT}, {NETWORK}, {ADDRESS}, {TAGS} and {META_PREFIX}NAME");
            return Err(format!("its label {} is unknown; the labels are {known}", key_text(label)));
        }
    }
    Ok(details)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The entry of the service `web`, which has the address 10.0.0.N in its Nth network.
    fn web(labels: &[(&str, &str)], ports: &[u16], networks: &[&str]) -> Result<(String, Value), String> {
        let labels: BTreeMap<&str, &str> = [(SERVICE, "web")].iter().chain(labels).copied().collect();
        let ports: Vec<_> = ports.iter().map(|port| json!({ "PrivatePort": port })).collect();
        let networks: BTreeMap<_, _> = networks
            .iter()
            .zip(1..)
            .map(|(name, n)| (name, json!({ "IPAddress": format!("10.0.0.{n}") })))
            .collect();
        let container = json!({ "Id": "1", "Labels": labels, "Ports": ports, "NetworkSettings": { "Networks": networks } });
        let overlays = ["app_ring".to_owned(), "other".to_owned()].into();
        entry(&serde_json::from_str(&container.to_string()).unwrap(), None, &overlays)
    }

    #[test]
    fn the_overlay_address_is_chosen_unless_a_label_names_another() {
        let key = |labels, networks| web(labels, &[80, 80], networks).unwrap().0;
        assert_eq!(key(&[], &["bridge"]), "web/10.0.0.1:80");
        assert_eq!(key(&[], &["bridge", "ingress", "app_ring"]), "web/10.0.0.3:80");
        assert_eq!(key(&[(NETWORK, "bridge")], &["bridge", "app_ring"]), "web/10.0.0.1:80");
        assert_eq!(key(&[(NETWORK, "ring"), (PORT, " 81 ")], &["other", "app_ring"]), "web/10.0.0.2:81");
        assert_eq!(key(&[(ADDRESS, "fd00::7")], &[]), "web/[fd00::7]:80");
    }

    #[test]
    fn nothing_is_guessed() {
        for (result, cause) in [
            (web(&[], &[80, 443], &["bridge"]), "2 ports"),
            (web(&[], &[], &["bridge"]), "no port"),
            (web(&[], &[80], &["app_ring", "other"]), "app_ring, other"),
            (web(&[], &[80], &["ingress"]), ADDRESS),
            (web(&[(NETWORK, "gone")], &[80], &["bridge"]), "\"gone\""),
            (web(&[(PORT, "0")], &[80], &["bridge"]), "1 to 65535"),
            (web(&[(SERVICE, "Web")], &[80], &["bridge"]), "lowercase"),
            (web(&[("kvnode.prot", "81")], &[80], &["bridge"]), "kvnode.prot is unknown"),
            (web(&[(TAGS, &"x".repeat(DETAILS_BYTES_MAX))], &[80], &["bridge"]), "the limit"),
        ] {
            assert!(result.as_ref().is_err_and(|e| e.contains(cause)), "{cause}: {result:?}");
        }
    }

    #[test]
    fn tags_and_metadata_come_from_labels() {
        let labels = [(TAGS, "v2, blue,"), ("kvnode.meta.path", "/a=b"), ("other", "x")];
        let details = Details::from_value(&web(&labels, &[80], &["bridge"]).unwrap().1);
        assert_eq!(details.tags, ["v2", "blue"]);
        assert_eq!(details.meta, [("path".to_owned(), "/a=b".to_owned())].into());
    }
}
