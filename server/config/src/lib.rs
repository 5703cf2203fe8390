//! Server configuration. One table defines the flags, environment variables and file keys.
//!
//! Invariants:
//! 1. Precedence is flag, environment, file, the container image's default, built-in default. Every value
//!    records its origin.
//! 2. An unknown flag, a misspelt variable or an unknown file key is an error with a suggestion.

mod auto;
pub mod backup;
mod derived;
pub mod discovery;
mod effective;
mod environment;
pub mod erlang;
pub mod etcd;
mod file;
mod io_threads;
pub mod log_filter;
mod machine;
mod memory;
mod parse;
mod paths;
pub mod root_token;
pub mod safeguard;
mod scalaris_file;
pub mod security;
mod settings;
pub mod sources;
mod validation;

pub use auto::{AddressReason, AutoAddress, reachable};
pub use effective::EffectiveSetting;
pub use environment::{check_client_variables, check_variables, env_value, environment};
pub use file::parse as parse_file;
pub use parse::{Host, Listen, boolean, duration, host, listen, size, socket_addr};
pub use paths::check_path;
pub use scalaris_file::parse as parse_scalaris_file;
pub use security::files;
pub use settings::Settings;
pub use validation::{VALUE_BYTES_CEILING, request_bytes_max};

use core::fmt;
use environment::image_default;
use errors::Diagnostic;
use errors::text::trimmed;
use std::collections::BTreeMap;
use std::path::Path;

/// The default port for peer traffic.
pub const PEER_PORT: u16 = 14195;
/// The default port for clients.
pub const CLIENT_PORT: u16 = 8000;
/// The default port of etcd clients.
pub const ETCD_PORT: u16 = 2379;
/// The default DNS port.
pub const DNS_PORT: u16 = 53;
/// The default port of Erlang's distribution protocol. Clients learn it from epmd.
pub const ERLANG_PORT: u16 = 14194;

/// The definition of one setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The flag without its dashes, and the key in the file.
    pub name: &'static str,
    /// Its environment variables. The first one that is set wins.
    pub env: &'static [&'static str],
    /// The placeholder for its value in `--help`; `None` for a boolean flag.
    pub value_name: Option<&'static str>,
    /// The default as text; empty if there is none or it depends on other settings.
    pub default: &'static str,
    /// The `--help` text.
    pub help: &'static str,
}

/// Settings that apply to both the server and client commands.
pub const SHARED_SETTINGS: [&str; 5] = ["secret-file", "secret", "ca-file", "cert-file", "key-file"];

/// Settings whose flag can be repeated. The values are joined with commas, as in a variable.
pub const REPEATABLE_SETTINGS: [&str; 2] = ["etcd-listen", "dns-recursor"];

/// Every setting of the server.
pub const SETTINGS: &[Setting] = &[
    setting(
        "listen",
        &["LISTEN_ADDRESS", "KVNODE_LISTEN"],
        "ADDR[:PORT]",
        "127.0.0.1:14195",
        "Peer address to bind and advertise; 'auto' picks the local address that routes to the first join address",
    ),
    setting(
        "advertise",
        &["KVNODE_ADVERTISE"],
        "ADDR[:PORT]",
        "",
        "Peer address to advertise if it differs from the bound one, such as a published port [default: --listen]",
    ),
    setting(
        "join",
        &["JOIN_IP", "KVNODE_JOIN"],
        "HOST[:PORT],...",
        "",
        "Host names or addresses of nodes in the ring to join; without any, the node bootstraps a new ring",
    ),
    setting(
        "ring-name",
        &["KVNODE_RING_NAME"],
        "NAME",
        "",
        "Name of the ring that this node is meant for; nodes with different names refuse each other, and one without a name joins any ring",
    ),
    setting(
        "data-dir",
        &["KVNODE_DATA_DIR"],
        "DIR",
        "",
        "Directory in which the node stores its identity and data, created if missing; without it, data is in memory only",
    ),
    setting(
        "backup-to",
        &["KVNODE_BACKUP_TO"],
        "DESTINATION",
        "",
        "Where the ring saves its backups: s3://BUCKET/PATH, with the usual AWS variables, or a directory that all nodes share; \
         a new ring that finds backups there awaits a restore; off unless set",
    ),
    setting(
        "backup-every",
        &["KVNODE_BACKUP_EVERY"],
        "TIME",
        "15m",
        "Shortest interval between the full backups of --backup-to; no file is added while nothing changes",
    ),
    Setting {
        value_name: None,
        ..setting(
            "backup-continuous",
            &["KVNODE_BACKUP_CONTINUOUS"],
            "",
            "true",
            "Save what has changed to --backup-to every ten seconds, or every --backup-every if that is shorter; \
             --backup-continuous=false takes only full backups",
        )
    },
    setting(
        "standby-of",
        &["KVNODE_STANDBY_OF"],
        "DESTINATION",
        "",
        "Make a new ring a standby, which follows the backups in another ring's --backup-to and serves no client until \
         'kvnode promote' has run. An open ring closes when that ring replaces it, and follows it after 'kvnode demote'",
    ),
    setting(
        "standby-ring",
        &["KVNODE_STANDBY_RING"],
        "ID",
        "",
        "The ring that a standby follows, if --standby-of has the backups of several",
    ),
    setting(
        "http-listen",
        &["KVNODE_HTTP_LISTEN"],
        "ADDR[:PORT]",
        "",
        "Client address to bind, for gRPC and HTTP [default: the peer address, port 8000]",
    ),
    setting(
        "http-advertise",
        &["KVNODE_HTTP_ADVERTISE"],
        "ADDR[:PORT]",
        "",
        "Client address to advertise if it differs from the bound one [default: --http-listen, or the address of --advertise]",
    ),
    setting(
        "dns-listen",
        &["KVNODE_DNS_LISTEN"],
        "ADDR[:PORT]",
        "",
        "Address to bind for DNS service discovery (NAME.service.kvnode, over UDP and TCP); off unless set",
    ),
    setting(
        "dns-zone",
        &["KVNODE_DNS_ZONE"],
        "NAME",
        discovery::ZONE,
        "DNS zone of the services; 'consul' keeps the names and resolver rules of a Consul deployment",
    ),
    setting(
        "dns-stale-max",
        &["KVNODE_DNS_STALE_MAX"],
        "TIME",
        "24h",
        "How long DNS answers with the last known instances when there is no quorum; 0 makes every lookup a quorum read",
    ),
    setting(
        "dns-recursor",
        &["KVNODE_DNS_RECURSOR"],
        "ADDR[:PORT],...",
        "",
        "Up to four resolvers to which DNS forwards the names outside its zone; without any, it refuses them",
    ),
    setting(
        "dns-recursor-clients",
        &["KVNODE_DNS_RECURSOR_CLIENTS"],
        "CIDR,...",
        discovery::PRIVATE,
        "Clients for which DNS forwards names; 'private' stands for the loopback, link-local and private networks",
    ),
    setting(
        "datacenter",
        &["KVNODE_DATACENTER"],
        "NAME",
        discovery::DATACENTER,
        "Datacenter name in Consul's API and in DNS names such as web.service.dc1.kvnode; it has no effect on replication",
    ),
    setting(
        "trusted-proxies",
        &["KVNODE_TRUSTED_PROXIES"],
        "CIDR,...",
        "",
        "Addresses of the load balancers in front of Consul's API, whose X-Forwarded-For says which agent registers a service",
    ),
    setting(
        "trusted-networks",
        &["KVNODE_TRUSTED_NETWORKS"],
        "CIDR,...",
        "",
        "Public addresses whose clients and peers need no credential, in addition to the private networks",
    ),
    setting(
        "http-names",
        &["KVNODE_HTTP_NAMES"],
        "NAME,...",
        "",
        "Public host names, such as kv.example.com, under which the dashboard accepts writes over plain HTTP",
    ),
    setting(
        "root-token",
        &["KVNODE_ROOT_TOKEN"],
        "SECRET",
        "",
        "Like --root-token-file, with the token itself",
    ),
    setting(
        "root-token-file",
        &["KVNODE_ROOT_TOKEN_FILE"],
        "FILE",
        "",
        "File with the token of the user root, identical on every node; it turns authentication on, and 'kvnode user' adds further users to the ring",
    ),
    setting(
        "users",
        &["KVNODE_USERS"],
        "FILE",
        "",
        "Users file written by 'kvnode user', identical on every node; without it, a secret or a root token, authentication is off and any client on a private network has full access",
    ),
    setting(
        "audit-log",
        &["KVNODE_AUDIT_LOG"],
        "FILE",
        "",
        "Append a JSON line for each change, listing, backup, administrative action and refusal to this file, or with - to standard output",
    ),
    setting(
        "etcd-listen",
        &["KVNODE_ETCD_LISTEN"],
        "ADDR[:PORT][=COLLECTION]",
        "",
        "Additional client address for etcd clients (port 2379 unless given), which serves COLLECTION as its key space if one is \
         named; can be repeated or separated by commas; --http-listen also serves the etcd API",
    ),
    setting(
        "etcd-collection",
        &["KVNODE_ETCD_COLLECTION"],
        "NAME",
        "etcd",
        "Collection that the etcd API serves unless the listener or the user is bound to another",
    ),
    setting(
        "etcd-request-bytes-max",
        &["KVNODE_ETCD_REQUEST_BYTES_MAX"],
        "SIZE",
        "1536KiB",
        "Maximum size of an etcd put or transaction, like etcd's --max-request-bytes; --value-bytes-max applies too",
    ),
    setting(
        "etcd-txn-ops-max",
        &["KVNODE_ETCD_TXN_OPS_MAX"],
        "N",
        "128",
        "Maximum number of operations, and of comparisons, in an etcd transaction, like etcd's --max-txn-ops; at most 4096",
    ),
    setting(
        "etcd-progress-interval",
        &["KVNODE_ETCD_PROGRESS_INTERVAL"],
        "TIME",
        "5s",
        "Interval between progress notifications for idle etcd watchers that ask for them",
    ),
    setting(
        "consul-collection",
        &["KVNODE_CONSUL_COLLECTION"],
        "NAME",
        "consul",
        "Collection that holds the keys and sessions of Consul's API",
    ),
    setting(
        "consul-request-bytes-max",
        &["KVNODE_CONSUL_REQUEST_BYTES_MAX"],
        "SIZE",
        "512KiB",
        "Maximum size of a value or a transaction in Consul's API, like Consul's kv_max_value_size and txn_max_req_len; \
         --value-bytes-max applies too",
    ),
    setting(
        "erlang-listen",
        &["KVNODE_ERLANG_LISTEN"],
        "ADDR[:PORT]",
        "",
        "Address to bind for Scalaris' Java client and Erlang API (port 14194 unless given), which are not encrypted; off unless set",
    ),
    setting(
        "erlang-name",
        &["KVNODE_ERLANG_NAME"],
        "NAME[@HOST]",
        "node1",
        "Erlang node name that clients dial; without a host, the advertised address is used",
    ),
    setting(
        "erlang-cookie",
        &["KVNODE_ERLANG_COOKIE"],
        "SECRET",
        "",
        "Cookie that Erlang clients must know [default: Scalaris' public cookie, which a node with users or TLS refuses]",
    ),
    setting(
        "erlang-cookie-file",
        &["KVNODE_ERLANG_COOKIE_FILE"],
        "FILE",
        "",
        "File that holds the Erlang cookie",
    ),
    setting(
        "erlang-user",
        &["KVNODE_ERLANG_USER"],
        "NAME",
        "",
        "User whose permissions Erlang clients have; required with --erlang-listen and authentication; it is root, or in the users file",
    ),
    setting(
        "erlang-epmd",
        &["KVNODE_ERLANG_EPMD"],
        "PORT",
        "4369",
        "Port on which the node answers epmd's requests, or registers with a running epmd; 0 does neither",
    ),
    Setting {
        value_name: None,
        ..setting(
            "create",
            &["KVNODE_CREATE"],
            "",
            "false",
            "Bootstrap a ring unless a join address admits this node or an existing ring reclaims it within a few seconds; \
             with --data-dir, only if the directory is empty, so do not leave it set",
        )
    },
    Setting {
        value_name: None,
        ..setting(
            "await-restore",
            &["KVNODE_AWAIT_RESTORE"],
            "",
            "false",
            "If this node creates a ring, keep that ring closed to clients until 'kvnode restore' or 'kvnode open' has run, \
             even if --backup-to has no backups",
        )
    },
    setting(
        "secret-file",
        &["KVNODE_SECRET_FILE"],
        "FILE",
        "",
        "File with the ring's secret, from 'kvnode secret new'; a node then requires TLS and a login, and a client command acts as root",
    ),
    setting("secret", &["KVNODE_SECRET"], "SECRET", "", "Like --secret-file, with the secret itself"),
    setting(
        "ca-file",
        &["KVNODE_CA_FILE"],
        "FILE",
        "",
        "CA certificate (PEM) used to verify peers and servers; makes client commands use TLS",
    ),
    setting(
        "cert-file",
        &["KVNODE_CERT_FILE"],
        "FILE",
        "",
        "Certificate (PEM) presented to peers, clients and servers; 'kvnode certs' issues one",
    ),
    setting("key-file", &["KVNODE_KEY_FILE"], "FILE", "", "Private key (PEM) of --cert-file"),
    setting(
        "tls",
        &["KVNODE_TLS"],
        "MODE",
        "",
        "TLS mode when a secret or a certificate is set: 'required' accepts only TLS, 'mutual' also requires client \
         certificates, 'optional' also accepts plain text [default: required]",
    ),
    setting(
        "tls-names",
        &["KVNODE_TLS_NAMES"],
        "NAME,...",
        "",
        "Further host names and addresses, such as a load balancer's, for the certificate that a node issues from its secret",
    ),
    setting(
        "public-cert-file",
        &["KVNODE_PUBLIC_CERT_FILE"],
        "FILE",
        "",
        "Second certificate (PEM), from any CA, for browsers and other clients that connect by one of its host names",
    ),
    setting(
        "public-key-file",
        &["KVNODE_PUBLIC_KEY_FILE"],
        "FILE",
        "",
        "Private key (PEM) of --public-cert-file",
    ),
    setting(
        "replication-factor",
        &["KVNODE_REPLICATION_FACTOR"],
        "N",
        "3",
        "Replicas per key: 1, 3, 4, 5 or 7; the node that bootstraps the ring sets it for all nodes, and 'kvnode replicas' changes it",
    ),
    setting(
        "max-memory",
        &["KVNODE_MAX_MEMORY"],
        "SIZE",
        "70%",
        "Memory limit for data and calls: a size such as 2GiB, or a percentage of the container's or machine's memory, which shrinks when other processes leave less",
    ),
    setting(
        "zone",
        &["KVNODE_ZONE"],
        "NAME",
        "",
        "This node's failure domain, such as its rack; a key's replicas go to different zones. Without it, each machine is a zone",
    ),
    setting(
        "leader-zone",
        &["KVNODE_LEADER_ZONE"],
        "NAME",
        "",
        "The zone whose nodes lead while they are fit to, such as that of the clients; give every node the same value",
    ),
    Setting {
        value_name: None,
        ..setting(
            "shared-logs",
            &["KVNODE_SHARED_LOGS"],
            "",
            "true",
            "Let partitions with the same replicas share one log, which makes small writes and transactions cheaper; \
             --shared-logs=false on any replica returns them to their own logs",
        )
    },
    setting(
        "history-retention",
        &["KVNODE_HISTORY_RETENTION"],
        "TIME",
        "1h",
        "How long a collection keeps its earlier revisions, from 1s to 365d; give every node the same value",
    ),
    setting(
        "history-bytes-max",
        &["KVNODE_HISTORY_BYTES_MAX"],
        "SIZE",
        "128MiB",
        "Maximum size of one collection's history, which also gives way when memory is short; give every node the same value",
    ),
    setting("key-bytes-max", &["KVNODE_KEY_BYTES_MAX"], "SIZE", "64KiB", "Maximum key size"),
    setting("value-bytes-max", &["KVNODE_VALUE_BYTES_MAX"], "SIZE", "16MiB", "Maximum value size"),
    setting(
        "jsonrpc-bytes-max",
        &["KVNODE_JSONRPC_BYTES_MAX"],
        "SIZE",
        "1MiB",
        "Maximum size of a Scalaris JSON-RPC request body; larger ones get HTTP 413",
    ),
    setting(
        "operation-deadline",
        &["KVNODE_OPERATION_DEADLINE"],
        "TIME",
        "5s",
        "Server-side timeout for each operation",
    ),
    setting(
        "connections-max",
        &["KVNODE_CONNECTIONS_MAX"],
        "N",
        "10000",
        "Maximum number of client connections; a further one replaces an idle one, or gets an error",
    ),
    setting(
        "io-threads",
        &["KVNODE_IO_THREADS"],
        "N",
        "auto",
        "Threads that serve client connections, or 0 to serve them on the thread that runs consensus. auto is 0 on up to two CPUs, \
         and otherwise one less than the CPUs, at most 8",
    ),
    setting(
        "requests-max",
        &["KVNODE_REQUESTS_MAX"],
        "N",
        "65536",
        "Maximum number of client operations in flight; further ones are rejected",
    ),
    setting(
        "ping-interval",
        &["KVNODE_PING_INTERVAL"],
        "TIME",
        "250ms",
        "Interval between failure detector pings; unless set, at most half of --suspect-after",
    ),
    setting(
        "suspect-after",
        &["KVNODE_SUSPECT_AFTER"],
        "TIME",
        "500ms",
        "Suspect a node after this long without a response, and later if it is distant; unless set, kept between --ping-interval and --dead-after",
    ),
    setting(
        "dead-after",
        &["KVNODE_DEAD_AFTER"],
        "TIME",
        "900ms",
        "Declare a node dead after this long without a response, later if it is distant, and replace it if it is memory-only; unless set, kept above --suspect-after",
    ),
    setting(
        "replace-after",
        &["KVNODE_REPLACE_AFTER"],
        "TIME",
        "1m",
        "Copy the replicas of a node with --data-dir to other such nodes after it has been down for this long",
    ),
    setting(
        "stop-timeout",
        &["KVNODE_STOP_TIMEOUT"],
        "TIME",
        "110s",
        "How long a stopping node may hand over, unless its exit would lose data; keep it ten seconds below the time after which the platform kills the process",
    ),
    setting(
        "join-timeout",
        &["KVNODE_JOIN_TIMEOUT"],
        "TIME",
        "60s",
        "Exit with code 11 if the node has not joined a ring within this time, or 10 if its address has not appeared; 0 retries forever",
    ),
    setting(
        "otlp-endpoint",
        &["KVNODE_OTLP_ENDPOINT"],
        "URL",
        "",
        "OpenTelemetry collector for traces (OTLP over gRPC), such as http://127.0.0.1:4317; tracing is off unless set",
    ),
    setting(
        "trace-ratio",
        &["KVNODE_TRACE_RATIO"],
        "RATIO",
        "1",
        "Fraction of operations to trace, from 0 to 1, when the client makes no sampling decision",
    ),
    Setting {
        value_name: None,
        ..setting(
            "allow-bench",
            &["KVNODE_ALLOW_BENCH"],
            "",
            "false",
            "Allow the dashboard to run benchmarks of up to a minute against the ring",
        )
    },
    setting(
        "log",
        &["KVNODE_LOG", "RUST_LOG"],
        "FILTER",
        "info",
        "Log level for stderr (error, warn, info, debug or trace), or a per-module filter",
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
    /// A line of the configuration file.
    File {
        /// The file's path.
        path: String,
        /// The line number, starting at 1.
        line: usize,
    },
    /// The built-in default.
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

/// Unparsed values by setting name, each with its line.
pub(crate) type FileValues = BTreeMap<&'static str, (String, Origin)>;

/// The unparsed value of every setting, with its origin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layers {
    values: BTreeMap<&'static str, (String, Origin)>,
    /// The settings that are mentioned but have no value, each with the flag, variable or line that is empty.
    /// `safeguard` refuses some of them, because an unset variable in a script must not turn off a
    /// protection.
    emptied: BTreeMap<&'static str, String>,
    /// Warnings about suspicious but valid settings.
    warnings: Vec<String>,
}

impl Layers {
    /// Merges `flags`, the process environment `env`, the file at `path` and the defaults.
    ///
    /// Surrounding whitespace and quotes are trimmed from every value. A variable or file key that is then
    /// empty counts as unset, while an empty flag overrides the environment.
    pub fn resolve(
        flags: &BTreeMap<&'static str, String>,
        env: &BTreeMap<String, String>,
        path: Option<&Path>,
    ) -> Result<Layers, Diagnostic> {
        let mut warnings = check_variables(env)?;
        // `ignored` is a warning that only a file in Scalaris' format can yield.
        let (file, ignored) = path.map(file::read).transpose()?.unwrap_or_default();
        warnings.extend(ignored);
        let (mut values, mut emptied) = (BTreeMap::new(), BTreeMap::new());
        for s in SETTINGS {
            let from_env = || {
                let set =
                    |name: &&'static str| env_value(env, name).map(|v| (v.to_owned(), Origin::Env(name)));
                s.env.iter().find_map(set)
            };
            let from_file = || file.get(s.name).filter(|(v, _)| !v.is_empty()).cloned();
            let mentioned_by = (flags.contains_key(s.name).then(|| format!("--{}", s.name)))
                .or_else(|| s.env.iter().find(|name| env.contains_key(**name)).map(|name| (*name).to_owned()))
                .or_else(|| file.get(s.name).map(|(_, origin)| origin.to_string()));
            let value = (flags.get(s.name).map(|v| (trimmed(v).to_owned(), Origin::Flag)))
                .or_else(from_env)
                .or_else(from_file)
                .or_else(|| image_default(s.name, mentioned_by.is_some(), env))
                .unwrap_or_else(|| (s.default.to_owned(), Origin::Default));
            // A list that has only commas is empty too.
            if let Some(by) = mentioned_by.filter(|_| value.0.split(',').all(|part| trimmed(part).is_empty()))
            {
                emptied.insert(s.name, by);
            }
            values.insert(s.name, value);
        }
        let mut layers = Layers { values, emptied, warnings: Vec::new() };
        derived::fit_failure_detector(&mut layers);
        if *layers.get("listen").1 == Origin::Default
            && let Some(name) = ["LISTEN_ADDRESS", "KVNODE_LISTEN"].into_iter().find(|n| env.contains_key(*n))
        {
            let default = layers.get("listen").0;
            warnings.push(format!(
                "{name} is set but empty, so this node listens on {default} and is reachable only from this machine"
            ));
        }
        Ok(Layers { warnings, ..layers })
    }

    /// The text of a setting and its origin.
    pub fn get(&self, name: &str) -> (&str, &Origin) {
        self.values.get(name).map_or(("", &Origin::Default), |(v, o)| (v.as_str(), o))
    }

    /// Like [`Layers::get`], with a placeholder instead of a secret.
    pub fn get_for_display(&self, name: &str) -> (&str, &Origin) {
        let (value, origin) = self.get(name);
        (
            if matches!(name, "erlang-cookie" | "root-token" | "secret") && !value.is_empty() {
                "(hidden)"
            } else {
                value
            },
            origin,
        )
    }

    /// Replaces a setting's value and returns the previous one.
    pub fn replace(&mut self, name: &str, text: String) -> String {
        self.values.get_mut(name).map_or(String::new(), |(current, _)| core::mem::replace(current, text))
    }

    /// Warnings about suspicious but valid settings, one sentence each.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

/// The candidate most similar to `word`, if any is close.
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
    fn image_defaults_rank_between_the_file_and_builtin_defaults() {
        let path = std::env::temp_dir().join(format!("kvnode-image-{}.toml", std::process::id()));
        std::fs::write(&path, "listen = \"10.0.0.3\"").expect("written");
        let e = env(&[("KVNODE_DEFAULT_LISTEN", "auto"), ("KVNODE_DEFAULT_HTTP_LISTEN", "0.0.0.0")]);
        let l = Layers::resolve(&BTreeMap::new(), &e, Some(&path)).expect("valid");
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(l.get("listen").0, "10.0.0.3");
        assert_eq!(l.get("http-listen"), ("0.0.0.0", &Origin::Env("KVNODE_DEFAULT_HTTP_LISTEN")));
    }

    #[test]
    fn the_data_directory_of_the_image_needs_a_mount_and_no_empty_setting() {
        let data_dir = |variables: &[(&str, &str)]| {
            Layers::resolve(&BTreeMap::new(), &env(variables), None)
                .expect("valid")
                .get("data-dir")
                .0
                .to_owned()
        };
        let mounted = ("KVNODE_DEFAULT_DATA_DIR", "/dev");
        assert_eq!(data_dir(&[mounted]), "/dev");
        assert_eq!(data_dir(&[mounted, ("KVNODE_DATA_DIR", "/other")]), "/other");
        assert_eq!(data_dir(&[mounted, ("KVNODE_DATA_DIR", "")]), "");
        assert_eq!(data_dir(&[("KVNODE_DEFAULT_DATA_DIR", concat!(env!("CARGO_MANIFEST_DIR"), "/src"))]), "");
    }

    #[test]
    fn values_are_trimmed_alike_in_flags_variables_and_the_file() {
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
    fn an_empty_listen_address_produces_a_warning() {
        let layers = Layers::resolve(&BTreeMap::new(), &env(&[("LISTEN_ADDRESS", "")]), None).expect("valid");
        assert!(layers.warnings().join("; ").contains("LISTEN_ADDRESS is set but empty"));
    }
}
