//! The server's settings: one table from which flags, environment variables and file keys are made.
//!
//! Keeps:
//! 1. Flag before environment before file before default, and every value knows where it came from.
//! 2. What is unknown is an error with a suggestion, in all three.

mod auto;
mod derived;
mod environment;
mod file;
mod memory;
mod parse;
mod settings;
mod shown;

pub use auto::{Picked, Why, reachable};
pub use environment::{check_variables, check_variables_of_commands, environment, said};
pub use file::parse as parse_file;
pub use parse::{Host, Listen, boolean, duration, host, listen, size, socket_addr};
pub use settings::Settings;
pub use settings::{VALUE_BYTES_TOP, files};
pub use shown::{SettingShown, shown};

use crate::error::Report;
use crate::text::trimmed;
use core::fmt;
use environment::of_image;
use std::collections::BTreeMap;
use std::path::Path;

/// The port for other nodes.
pub const OVERLAY_PORT: u16 = 14195;
/// The port for clients.
pub const CLIENT_PORT: u16 = 8000;
/// The port at which clients of etcd look.
pub const ETCD_PORT: u16 = 2379;
/// The port for DNS.
pub const DNS_PORT: u16 = 53;

/// A setting as the table describes it.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The flag without its dashes, and the key in the file.
    pub name: &'static str,
    /// The environment variables, the first one set wins.
    pub env: &'static [&'static str],
    /// What stands for its value in the help; none for a switch.
    pub value_name: Option<&'static str>,
    /// The default as text; empty if there is none or it depends on others.
    pub default: &'static str,
    /// The help.
    pub help: &'static str,
}

/// Settings that mean the same to the server and to commands.
pub const SHARED: [&str; 3] = ["ca-file", "cert-file", "key-file"];

/// Every setting of the server.
pub const SETTINGS: &[Setting] = &[
    setting(
        "listen",
        &["LISTEN_ADDRESS", "KVNODE_LISTEN"],
        "ADDR[:PORT]",
        "127.0.0.1:14195",
        "Address for other nodes, bound and advertised; 'auto' is the one towards the first known host",
    ),
    setting(
        "advertise",
        &["KVNODE_ADVERTISE"],
        "ADDR[:PORT]",
        "",
        "Address that other nodes are told, if it is not the bound one: that of a published port [default: --listen]",
    ),
    setting(
        "join",
        &["JOIN_IP", "KVNODE_JOIN"],
        "HOST[:PORT],...",
        "",
        "Known hosts of the ring to join, names or addresses; without any the node creates a ring",
    ),
    setting(
        "http-listen",
        &["KVNODE_HTTP_LISTEN"],
        "ADDR[:PORT]",
        "",
        "Address for clients: gRPC and HTTP [default: the overlay address, port 8000]",
    ),
    setting(
        "http-advertise",
        &["KVNODE_HTTP_ADVERTISE"],
        "ADDR[:PORT]",
        "",
        "Address that clients are told, if it is not the bound one [default: --http-listen, or the address of --advertise]",
    ),
    setting(
        "dns-listen",
        &["KVNODE_DNS_LISTEN"],
        "ADDR[:PORT]",
        "",
        "Address at which services are found by DNS, as NAME.service.kvnode, over UDP and TCP; none answers nothing",
    ),
    setting(
        "http-names",
        &["KVNODE_HTTP_NAMES"],
        "NAME,...",
        "",
        "Public names, as kv.example.com, under which browsers may change keys on the dashboard by plain HTTP",
    ),
    setting(
        "users",
        &["KVNODE_USERS"],
        "FILE",
        "",
        "Who may do what, as 'kvnode user' writes it, the same on each node; without it anybody may do everything",
    ),
    setting(
        "etcd-listen",
        &["KVNODE_ETCD_LISTEN"],
        "ADDR[:PORT]",
        "",
        "Second address for clients, port 2379 if none is said: where those of etcd look; --http-listen serves them, too",
    ),
    setting(
        "etcd-collection",
        &["KVNODE_ETCD_COLLECTION"],
        "NAME",
        "etcd",
        "The collection that clients of etcd see",
    ),
    Setting {
        value_name: None,
        ..setting(
            "create",
            &["KVNODE_CREATE"],
            "",
            "false",
            "Create a ring unless a join address answers or an existing ring reclaims this node within about a second",
        )
    },
    setting(
        "ca-file",
        &["KVNODE_CA_FILE"],
        "FILE",
        "",
        "The certificate of the authority that is trusted, in PEM; for commands as well, which then speak TLS",
    ),
    setting(
        "cert-file",
        &["KVNODE_CERT_FILE"],
        "FILE",
        "",
        "The certificate to show to others, in PEM; 'kvnode certs' makes it",
    ),
    setting("key-file", &["KVNODE_KEY_FILE"], "FILE", "", "The key of this certificate, in PEM"),
    setting(
        "tls",
        &["KVNODE_TLS"],
        "WHAT",
        "",
        "With a certificate: 'required' takes only TLS, 'mutual' also wants certificates of clients, 'optional' takes \
         plain text as well [default: required]",
    ),
    setting(
        "replication-factor",
        &["KVNODE_REPLICATION_FACTOR"],
        "N",
        "3",
        "Replicas of each key, one of 1, 3, 4, 5, 7; the creator of a ring decides for all",
    ),
    setting(
        "max-memory",
        &["KVNODE_MAX_MEMORY"],
        "SIZE",
        "70%",
        "Memory for data, as 2GiB or a percentage of the container's or machine's limit",
    ),
    setting("key-bytes-max", &["KVNODE_KEY_BYTES_MAX"], "SIZE", "64KiB", "Longer keys are refused"),
    setting("value-bytes-max", &["KVNODE_VALUE_BYTES_MAX"], "SIZE", "16MiB", "Longer values are refused"),
    setting(
        "jsonrpc-bytes-max",
        &["KVNODE_JSONRPC_BYTES_MAX"],
        "SIZE",
        "1MiB",
        "Longer bodies of Scalaris' JSON-RPC are refused with 413",
    ),
    setting(
        "operation-deadline",
        &["KVNODE_OPERATION_DEADLINE"],
        "TIME",
        "5s",
        "An operation is answered within this",
    ),
    setting(
        "connections-max",
        &["KVNODE_CONNECTIONS_MAX"],
        "N",
        "10000",
        "Connections of clients open at once; further ones are told so and closed",
    ),
    setting(
        "requests-max",
        &["KVNODE_REQUESTS_MAX"],
        "N",
        "65536",
        "Operations of clients open at once; further ones are refused",
    ),
    setting(
        "ping-interval",
        &["KVNODE_PING_INTERVAL"],
        "TIME",
        "250ms",
        "Time between pings to other nodes; unless set, at most half of --suspect-after",
    ),
    setting(
        "suspect-after",
        &["KVNODE_SUSPECT_AFTER"],
        "TIME",
        "500ms",
        "A node that is silent this long is suspected; unless set, kept between --ping-interval and --dead-after",
    ),
    setting(
        "dead-after",
        &["KVNODE_DEAD_AFTER"],
        "TIME",
        "900ms",
        "A node that is silent this long counts as dead and is replaced; unless set, kept above --suspect-after",
    ),
    setting(
        "join-timeout",
        &["KVNODE_JOIN_TIMEOUT"],
        "TIME",
        "60s",
        "Give up (exit 11) if no ring lets the node in for this; 0 tries for ever",
    ),
    setting(
        "otlp-endpoint",
        &["KVNODE_OTLP_ENDPOINT"],
        "URL",
        "",
        "The OpenTelemetry collector that gets traces, as http://127.0.0.1:4317 (OTLP over gRPC); none traces nothing",
    ),
    setting(
        "trace-ratio",
        &["KVNODE_TRACE_RATIO"],
        "PART",
        "1",
        "The part of operations that is traced where the client does not say, from 0 to 1",
    ),
    Setting {
        value_name: None,
        ..setting(
            "allow-bench",
            &["KVNODE_ALLOW_BENCH"],
            "",
            "false",
            "Let the dashboard start benchmarks of up to a minute on the ring",
        )
    },
    setting(
        "log",
        &["KVNODE_LOG", "RUST_LOG"],
        "FILTER",
        "info",
        "What is logged to stderr: error, warn, info, debug, trace, or a filter by module",
    ),
];

const fn setting(
    name: &'static str,
    env: &'static [&'static str],
    value_name: &'static str,
    default: &'static str,
    help: &'static str,
) -> Setting {
    Setting { name, env, value_name: Some(value_name), default, help }
}

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A flag.
    Flag,
    /// An environment variable.
    Env(&'static str),
    /// A line of the file.
    File {
        /// The file.
        path: String,
        /// The line, from 1.
        line: usize,
    },
    /// Nobody said anything.
    Default,
    /// A default that was adjusted to fit the named setting.
    Derived(&'static str),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Flag => write!(f, "flag"),
            Origin::Env(name) => write!(f, "{name}"),
            Origin::File { path, line } => write!(f, "{path}:{line}"),
            Origin::Default => write!(f, "default"),
            Origin::Derived(name) => write!(f, "default, derived from {name}"),
        }
    }
}

/// The text of every setting and where it came from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layers {
    values: BTreeMap<&'static str, (String, Origin)>,
    /// What is to be known before one wonders, a sentence each.
    remarks: Vec<String>,
}

impl Layers {
    /// Puts the layers over each other: `flags` by name, `env` as the process has it, and the file at `path`. Blanks,
    /// line ends and quotes around a value are no part of it, wherever it comes from. A variable or key that is empty
    /// then counts as not set; an empty flag takes back what the environment says.
    pub fn resolve(
        flags: &BTreeMap<&'static str, String>,
        env: &BTreeMap<String, String>,
        path: Option<&Path>,
    ) -> Result<Layers, Report> {
        let mut remarks = check_variables(env)?;
        let file = match path {
            Some(path) => file::read(path)?,
            None => BTreeMap::new(),
        };
        let mut values = BTreeMap::new();
        for s in SETTINGS {
            let from_env = || {
                let set = |name: &&'static str| said(env, name).map(|v| (v.to_owned(), Origin::Env(name)));
                s.env.iter().find_map(set)
            };
            let from_file = || file.get(s.name).filter(|(v, _)| !v.is_empty()).cloned();
            let value = (flags.get(s.name).map(|v| (trimmed(v).to_owned(), Origin::Flag)))
                .or_else(from_env)
                .or_else(from_file)
                .or_else(|| of_image(s.name, env))
                .unwrap_or_else(|| (s.default.to_owned(), Origin::Default));
            values.insert(s.name, value);
        }
        let mut layers = Layers { values, remarks: Vec::new() };
        derived::fit_failure_detector(&mut layers);
        let is_empty = |name: &str| layers.get(name).0.split(',').all(|part| trimmed(part).is_empty());
        if is_empty("join") && boolean(layers.get("create").0) != Ok(true) {
            let set_by = flags.contains_key("join").then(|| "--join".to_owned()).or_else(|| {
                let variable = ["JOIN_IP", "KVNODE_JOIN"].into_iter().find(|n| env.contains_key(*n));
                variable.map(str::to_owned).or_else(|| file.get("join").map(|(_, origin)| origin.to_string()))
            });
            remarks.extend(set_by.map(|by| {
                format!("{by} is set but empty, so that this node creates a ring of its own; name hosts of the ring that it is to join, or unset it")
            }));
        }
        if *layers.get("listen").1 == Origin::Default
            && let Some(name) = ["LISTEN_ADDRESS", "KVNODE_LISTEN"].into_iter().find(|n| env.contains_key(*n))
        {
            let default = layers.get("listen").0;
            remarks.push(format!(
                "{name} is set but empty, so that this node is at {default}, for this machine only"
            ));
        }
        Ok(Layers { remarks, ..layers })
    }

    /// The text of a setting and its origin.
    pub fn get(&self, name: &str) -> (&str, &Origin) {
        self.values.get(name).map_or(("", &Origin::Default), |(v, o)| (v.as_str(), o))
    }

    /// Has a setting say something else; gives what it said before.
    pub fn replace(&mut self, name: &str, text: String) -> String {
        self.values.get_mut(name).map_or(String::new(), |(said, _)| core::mem::replace(said, text))
    }

    /// What is odd about the settings, though they can be used: a sentence each.
    pub fn remarks(&self) -> &[String] {
        &self.remarks
    }
}

/// The best guess at what was meant by `word`, if any is near.
pub fn suggestion<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    candidates
        .into_iter()
        .map(|c| (strsim::jaro_winkler(word, c), c))
        .filter(|(score, _)| *score > 0.8)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, c)| c)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn a_flag_wins_over_the_environment_and_that_over_the_default() {
        let flags = BTreeMap::from([("listen", "10.0.0.1".to_owned())]);
        let e = env(&[("LISTEN_ADDRESS", "10.0.0.2"), ("JOIN_IP", "10.0.0.3"), ("KVNODE_LOG", "")]);
        let l = Layers::resolve(&flags, &e, None).expect("valid");
        assert_eq!(l.get("listen"), ("10.0.0.1", &Origin::Flag));
        assert_eq!(l.get("join"), ("10.0.0.3", &Origin::Env("JOIN_IP")));
        assert_eq!(l.get("log"), ("info", &Origin::Default));
    }

    #[test]
    fn what_an_image_says_is_the_last_word_before_the_default() {
        let path = std::env::temp_dir().join(format!("kvnode-image-{}.toml", std::process::id()));
        std::fs::write(&path, "listen = \"10.0.0.3\"").expect("written");
        let e = env(&[("KVNODE_DEFAULT_LISTEN", "auto"), ("KVNODE_DEFAULT_HTTP_LISTEN", "0.0.0.0")]);
        let l = Layers::resolve(&BTreeMap::new(), &e, Some(&path)).expect("valid");
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(l.get("listen").0, "10.0.0.3");
        assert_eq!(l.get("http-listen"), ("0.0.0.0", &Origin::Env("KVNODE_DEFAULT_HTTP_LISTEN")));
    }

    #[test]
    fn one_rule_holds_for_flags_variables_and_the_file() {
        let path = std::env::temp_dir().join(format!("kvnode-trim-{}.toml", std::process::id()));
        for (name, variable, value) in [
            ("listen", "LISTEN_ADDRESS", "10.2.1.4"),
            ("join", "JOIN_IP", "10.2.1.3"),
            ("http-listen", "KVNODE_HTTP_LISTEN", "10.2.1.4:8000"),
            ("replication-factor", "KVNODE_REPLICATION_FACTOR", "3"),
            ("max-memory", "KVNODE_MAX_MEMORY", "64MiB"),
            ("join-timeout", "KVNODE_JOIN_TIMEOUT", "60s"),
            ("log", "KVNODE_LOG", "info"),
        ] {
            for text in
                [format!("{value} "), format!("{value}\r"), format!("\"{value}\""), format!(" '{value}'\n")]
            {
                let flags = BTreeMap::from([(name, text.clone())]);
                std::fs::write(&path, format!("{name} = {}", toml::Value::String(text.clone()))).unwrap();
                for l in [
                    Layers::resolve(&flags, &env(&[]), None),
                    Layers::resolve(&BTreeMap::new(), &env(&[(variable, &text)]), None),
                    Layers::resolve(&BTreeMap::new(), &env(&[]), Some(&path)),
                ] {
                    assert_eq!(l.expect("valid").get(name).0, value, "{text:?}");
                }
            }
        }
        std::fs::remove_file(&path).unwrap();
    }

    #[test]
    fn an_empty_list_of_hosts_never_makes_a_ring_without_a_word() {
        let path = std::env::temp_dir().join(format!("kvnode-empty-{}.toml", std::process::id()));
        std::fs::write(&path, "join = []").unwrap();
        let none = BTreeMap::new();
        let said = |flags: &BTreeMap<_, _>, e: &[(&str, &str)], path: Option<&Path>| {
            Layers::resolve(flags, &env(e), path).expect("valid").remarks().join("; ")
        };
        for empty in ["", " ", "\"\"", ",", "\r"] {
            let remark = said(&none, &[("JOIN_IP", empty)], None);
            assert!(remark.contains("JOIN_IP is set but empty"), "{empty:?}: {remark}");
        }
        assert!(
            said(&BTreeMap::from([("join", String::new())]), &[], None).contains("--join is set but empty")
        );
        assert!(said(&none, &[], Some(&path)).contains(":1 is set but empty"));
        assert_eq!(said(&none, &[], None), "");
        assert_eq!(
            said(&none, &[("JOIN_IP", ""), ("KVNODE_JOIN", "10.2.1.3")], None),
            "",
            "another one says it"
        );
        assert_eq!(
            said(&none, &[("JOIN_IP", ""), ("KVNODE_CREATE", "true")], None),
            "",
            "it is what is wanted"
        );
        assert!(said(&none, &[("LISTEN_ADDRESS", "")], None).contains("LISTEN_ADDRESS is set but empty"));
        std::fs::remove_file(&path).unwrap();
    }
}
