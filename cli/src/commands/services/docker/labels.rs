//! The service instance that a container's labels describe.

use super::address::{ADDRESS, NETWORK, Site};
use super::engine::{Container, SERVICE};
use client::Value;
use errors::key_text;
use formats::discovery::{DETAILS_BYTES_MAX, Details, check_name, key_of, parse_meta, parse_tag};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::num::NonZeroU16;

pub(super) const PORT: &str = "kvnode.port";
/// Tags, separated by commas. `\,` is a comma within a tag.
const TAGS: &str = "kvnode.tags";
const META_PREFIX: &str = "kvnode.meta.";

/// The key and value under which a container is registered as an instance, or the reason why it cannot be.
/// Without a label for the address, `site`, which describes the Docker host and its networks, chooses one.
pub(super) fn entry(
    container: &Container,
    site: &Site,
    warnings: &mut Vec<String>,
) -> Result<(String, Value), String> {
    let label = |name| container.label(name);
    let name = label(SERVICE).unwrap_or_default();
    check_name(name).map_err(|cause| invalid(SERVICE, name, &cause))?;
    let port = match label(PORT) {
        Some(port) => {
            port.parse().map(NonZeroU16::get).map_err(|_| invalid(PORT, port, "it must be 1 to 65535"))?
        }
        None => only_port(&container.ports())?,
    };
    let address = match label(ADDRESS) {
        Some(ip) => {
            SocketAddr::new(ip.parse().map_err(|_| invalid(ADDRESS, ip, "it must be an IP address"))?, port)
        }
        None => site.address(container, port, warnings)?,
    };
    let details = details(&container.labels)?;
    warnings.extend(cut_list(&details.tags));
    let value = details.to_value();
    match value.as_bytes().len() {
        ..=DETAILS_BYTES_MAX => Ok((key_of(name, address), value)),
        bytes => {
            Err(format!("its tags and metadata take {bytes} bytes, and the limit is {DETAILS_BYTES_MAX}"))
        }
    }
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

fn split_tags(list: &str) -> Vec<String> {
    let mut tags: Vec<String> = Vec::new();
    for part in list.split(',') {
        match tags.last_mut().filter(|tag| tag.ends_with('\\')) {
            Some(tag) => tag.replace_range(tag.len() - 1.., &format!(",{part}")),
            None => tags.push(part.to_owned()),
        }
    }
    tags
}

/// Warns if a comma seems to have cut one of Traefik's lists, which can drop a middleware such as
/// authentication. The sign is a tag without `=` after one of Traefik's: `traefik.NAME=gzip,auth` has become
/// the tags `traefik.NAME=gzip` and `auth`.
fn cut_list(tags: &[String]) -> Option<String> {
    let may_be_list = |tag: &str| tag.starts_with("traefik.") && !tag.starts_with("traefik.enable=");
    let (tag, next) =
        tags.iter().zip(tags.iter().skip(1)).find(|(tag, next)| may_be_list(tag) && !next.contains('='))?;
    let (name, next) = (key_text(tag.split('=').next()?), key_text(next));
    Some(format!(
        "\"{next}\" is a tag of its own; if it belongs to {name}, write the comma as \\, in the label {TAGS}"
    ))
}

fn details(labels: &BTreeMap<String, String>) -> Result<Details, String> {
    let mut details = Details::default();
    for (label, value) in labels {
        let invalid = |cause: String| invalid(label, value, &cause);
        if label == TAGS {
            let tags = split_tags(value);
            let tags = tags.iter().map(|tag| errors::text::trimmed(tag)).filter(|tag| !tag.is_empty());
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
    use crate::commands::services::docker::address::Host;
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
        entry(&serde_json::from_str(&container.to_string()).unwrap(), &site(Host::Alone), &mut Vec::new())
    }

    fn site(host: Host) -> Site {
        Site {
            host,
            network: None,
            is_overlay: ["app_ring", "other"].map(|name| (name.to_owned(), true)).into(),
        }
    }

    #[test]
    fn a_container_in_a_bridge_gets_the_published_port_if_the_ring_spans_hosts() {
        let ip = [10, 9, 0, 2].into();
        for (host, network, bound_to, expected, warnings) in [
            (Host::Alone, "bridge", "0.0.0.0", Some("172.17.0.2:80"), 0),
            (Host::Guessed(Some(ip)), "bridge", "0.0.0.0", Some("10.9.0.2:8080"), 0),
            (Host::Guessed(Some(ip)), "bridge", "127.0.0.1", Some("172.17.0.2:80"), 1),
            (Host::Guessed(None), "bridge", "0.0.0.0", Some("172.17.0.2:80"), 1),
            (Host::Advertised(ip), "podman", "", Some("10.9.0.2:8080"), 0),
            (Host::Advertised(ip), "bridge", "10.8.0.2", Some("10.8.0.2:8080"), 0),
            (Host::Advertised(ip), "bridge", "127.0.0.1", None, 0),
            (Host::Advertised(ip), "bridge", "::", None, 0),
            (Host::Advertised(ip), "host", "", Some("10.9.0.2:80"), 0),
            (Host::Advertised(ip), "other", "0.0.0.0", Some("172.17.0.2:80"), 0),
        ] {
            let container = json!({
                "Id": "1", "Labels": { SERVICE: "web" }, "HostConfig": { "NetworkMode": network },
                "Ports": [{ "PrivatePort": 80, "PublicPort": 8080, "IP": bound_to }],
                "NetworkSettings": { "Networks": { network: { "IPAddress": "172.17.0.2" } } },
            });
            let mut warned = Vec::new();
            let found =
                entry(&serde_json::from_str(&container.to_string()).unwrap(), &site(host), &mut warned);
            let address = found.as_ref().ok().and_then(|(key, _)| key.strip_prefix("web/"));
            assert_eq!((address, warned.len()), (expected, warnings), "{host:?} {network} {bound_to}");
        }
    }

    #[test]
    fn a_tag_keeps_an_escaped_comma_and_a_cut_list_is_reported() {
        assert_eq!(split_tags(r"a=b\,c\,d,e\.f,g\"), ["a=b,c,d", r"e\.f", r"g\"]);
        assert!(cut_list(&split_tags("traefik.http.routers.a.middlewares=zip,auth")).is_some());
        assert!(
            cut_list(&split_tags(r"traefik.enable=true,v2,traefik.http.routers.a.middlewares=zip\,auth"))
                .is_none()
        );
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
