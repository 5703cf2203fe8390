//! Scalaris' `scalaris.local.cfg`: Erlang terms of the form `{Key, Value}.`, of which five keys have an
//! equivalent.

mod terms;

use super::{CLIENT_PORT, FileValues, Origin, PEER_PORT};
use crate::parse::unreadable;
use errors::Diagnostic;
use errors::text::decode;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use terms::ConfigTerm;

/// The keys that are read, each with an example for errors.
const KEYS: [(&str, &str); 5] = [
    ("listen_ip", "{10,2,1,3}"),
    ("port", "14195"),
    ("yaws_port", "8000"),
    ("known_hosts", "[{{10,2,1,3}, 14195, service_per_vm}]"),
    ("replication_factor", "3"),
];

/// A file's entries by key, each with its line. As in Scalaris, the last entry of a key wins.
struct Entries<'a> {
    by_key: BTreeMap<String, (ConfigTerm, usize)>,
    path: &'a str,
}

/// Parses a file's contents into settings, and a warning if it has keys that are ignored.
pub fn parse(bytes: &[u8], path: &str) -> Result<(FileValues, Option<String>), Diagnostic> {
    let text = decode(bytes).map_err(|e| unreadable(path, e.to_string(), e.fix()))?;
    let by_key = terms::entries(&text)
        .map_err(|cause| unreadable(path, cause, "write each entry as {key, Value}. with a final dot"))?;
    let entries = Entries { by_key, path };
    let (ip, port) = (entries.get("listen_ip", ip)?, entries.get("port", first_port)?);
    let (yaws_port, hosts) = (entries.get("yaws_port", first_port)?, entries.get("known_hosts", hosts)?);
    let factor = entries.get("replication_factor", ConfigTerm::integer)?;

    let mut values = FileValues::new();
    // A setting is set only if the file has one of `keys`, and gets the line of the first as its origin.
    let mut set = |name, text: String, keys: &[&str]| {
        if let Some((_, line)) = keys.iter().find_map(|key| entries.by_key.get(*key)) {
            values.insert(name, (text, Origin::File { path: path.to_owned(), line: *line }));
        }
    };
    // Scalaris listens on all addresses by default. A peer address must be one that others can reach, so that
    // default becomes `auto`.
    let (ip, port) = (ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), port.unwrap_or(PEER_PORT));
    let listen =
        if ip.is_unspecified() { format!("auto:{port}") } else { SocketAddr::new(ip, port).to_string() };
    set("listen", listen, &["listen_ip", "port", "known_hosts"]);
    set(
        "http-listen",
        SocketAddr::new(ip, yaws_port.unwrap_or(CLIENT_PORT)).to_string(),
        &["yaws_port", "listen_ip"],
    );
    set("join", hosts.unwrap_or_default().join(","), &["known_hosts"]);
    set("replication-factor", factor.unwrap_or_default().to_string(), &["replication_factor"]);

    let is_ignored = |key: &&str| KEYS.iter().all(|(known, _)| known != key);
    let ignored: Vec<&str> = entries.by_key.keys().map(String::as_str).filter(is_ignored).collect();
    let warning = (!ignored.is_empty())
        .then(|| format!("{path}: ignored keys that kvnode does not have: {}", ignored.join(", ")));
    Ok((values, warning))
}

impl Entries<'_> {
    fn get<T>(&self, key: &str, convert: fn(&ConfigTerm) -> Option<T>) -> Result<Option<T>, Diagnostic> {
        let Some((value, line)) = self.by_key.get(key) else { return Ok(None) };
        convert(value).map(Some).ok_or_else(|| {
            let example = KEYS.iter().find(|(known, _)| *known == key).map_or("", |(_, example)| example);
            unreadable(
                self.path,
                format!("line {line}: the value of {key} is not valid"),
                &format!("write it as {{{key}, {example}}}."),
            )
        })
    }
}

fn ip(term: &ConfigTerm) -> Option<IpAddr> {
    let ConfigTerm::Tuple(parts) = term else { return None };
    let parts = parts.iter().map(|part| u16::try_from(part.integer()?).ok()).collect::<Option<Vec<u16>>>()?;
    if let Ok(segments) = <[u16; 8]>::try_from(&parts[..]) {
        return Some(segments.into());
    }
    let octets = parts.into_iter().map(|part| u8::try_from(part).ok()).collect::<Option<Vec<u8>>>()?;
    <[u8; 4]>::try_from(octets).ok().map(IpAddr::from)
}

/// Scalaris also takes a range or a list of ports, and uses the first free one.
fn first_port(term: &ConfigTerm) -> Option<u16> {
    let first =
        if let ConfigTerm::Tuple(ports) | ConfigTerm::List(ports) = term { ports.first()? } else { term };
    u16::try_from(first.integer()?).ok()
}

fn hosts(term: &ConfigTerm) -> Option<Vec<String>> {
    let ConfigTerm::List(hosts) = term else { return None };
    let host = |host: &ConfigTerm| {
        let ConfigTerm::Tuple(fields) = host else { return None };
        let [address, port, _service] = &fields[..] else { return None };
        let port = first_port(port)?;
        if let ConfigTerm::Text(name) = address {
            return Some(format!("{name}:{port}"));
        }
        Some(SocketAddr::new(ip(address)?, port).to_string())
    };
    hosts.iter().map(host).collect()
}
