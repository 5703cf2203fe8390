//! Parsed and validated server settings. They are made from `Layers`, which has the text of each setting with
//! its origin: a flag, a variable, the configuration file or the default.

use super::{CLIENT_PORT, DNS_PORT, Host, Layers, Listen, Origin, PEER_PORT, memory, parse};
use crate::backup::{BackupSettings, StandbySettings};
use crate::discovery::{DiscoverySettings, Networks};
use crate::effective::{EffectiveSetting, effective_settings};
use crate::erlang::ErlangSettings;
use crate::etcd::{self, EtcdLimits, EtcdListen};
use crate::log_filter::{LogSettings, filter};
use crate::root_token::RootTokenSource;
use crate::safeguard::Safeguard;
use crate::security::{self, TlsSettings};
use crate::validation::VALUE_BYTES_CEILING;
use crate::validation::{checked, invalid};
use errors::Diagnostic;
use errors::text::trimmed;
use secret::SecretSource;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// The server's complete configuration. The node and the client protocols read their settings from it
/// directly.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The peer address to bind.
    pub listen: Listen,
    /// The peer address to advertise instead. Port 0 means the bound port.
    pub advertise: Option<SocketAddr>,
    /// The join addresses (seeds).
    pub join: Vec<Host>,
    /// The name of the ring that the node is meant for.
    pub ring_name: Option<String>,
    /// The data directory. `None` keeps the data in memory only.
    pub data_dir: Option<PathBuf>,
    /// The scheduled backups, if enabled.
    pub backup: Option<BackupSettings>,
    /// The backups that the ring follows until it is promoted, if it is a standby.
    pub standby: Option<StandbySettings>,
    /// Whether the node only holds a backup for `kvnode restore --rehearse`. It then runs no health checks.
    /// No flag sets this.
    pub is_rehearsal: bool,
    /// Whether the node is that of `kvnode dev`, and prints its address when it serves. No flag sets this.
    pub is_dev: bool,
    /// The client address to bind. `None` means the peer address with port 8000.
    pub http_listen: Option<SocketAddr>,
    /// The client address to advertise instead. Port 0 means the bound port.
    pub http_advertise: Option<SocketAddr>,
    /// The address for DNS service discovery, if enabled.
    pub dns_listen: Option<SocketAddr>,
    /// How services are published.
    pub discovery: DiscoverySettings,
    /// Public host names under which browsers open this node's dashboard.
    pub http_names: Vec<String>,
    /// The public networks that the node serves even without a login.
    pub trusted_networks: Networks,
    /// The path of the users file.
    pub users: Option<PathBuf>,
    /// The path of the audit log; `-` is standard output.
    pub audit_log: Option<PathBuf>,
    /// The token of the user `root`.
    pub root_token: Option<RootTokenSource>,
    /// The ring's secret.
    pub secret: Option<SecretSource>,
    /// Additional client addresses, for etcd clients.
    pub etcd_listen: Vec<EtcdListen>,
    /// The limits of the etcd API.
    pub etcd_limits: EtcdLimits,
    /// The etcd API's default key space.
    pub etcd_collection: String,
    /// The collection of Consul's keys and sessions.
    pub consul_collection: String,
    /// The largest value or transaction of Consul's API.
    pub consul_request_bytes_max: usize,
    /// The Erlang interface, if enabled.
    pub erlang: Option<ErlangSettings>,
    /// Whether the node may bootstrap a ring although it has join addresses.
    pub create: bool,
    /// Whether the replication factor was set explicitly, so that a ring with another one is a conflict.
    pub replication_factor_is_given: bool,
    /// The core's limits and timeouts.
    pub core: dht::Config,
    /// Whether the memory limit is a percentage, and so gives way when other processes have taken the memory.
    pub is_memory_shared: bool,
    /// The maximum size of a JSON-RPC request body.
    pub jsonrpc_bytes_max: usize,
    /// The maximum number of client connections.
    pub connections_max: usize,
    /// The number of threads that serve client connections. With 0, the event loop's thread serves them.
    pub io_threads: usize,
    /// The node exits if it has not joined a ring within this time. `None` retries forever.
    pub join_timeout: Option<Duration>,
    /// The trace collector's URL. `None` disables tracing.
    pub otlp_endpoint: Option<String>,
    /// The trace sampling rate, in parts per million, when the client makes no sampling decision.
    pub trace_per_million: u32,
    /// Whether the dashboard may start benchmarks.
    pub allows_bench: bool,
    /// The TLS configuration. `None` disables TLS.
    pub security: Option<TlsSettings>,
    /// Which kinds of protection these settings turn on.
    pub safeguards: Vec<Safeguard>,
    /// The log filter, and warnings about these settings.
    pub log: LogSettings,
    /// Every setting as text, with its origin, for display.
    pub effective: Vec<EffectiveSetting>,
}

impl Settings {
    /// Parses and validates all settings.
    pub fn from_layers(layers: &Layers) -> Result<Settings, Diagnostic> {
        Settings::with_memory_limit(layers, memory::allowed_bytes())
    }

    /// The settings that these flags give without an environment or a file. Names have no leading dashes.
    pub fn from_flags(flags: &[(&'static str, &str)]) -> Result<Settings, Diagnostic> {
        let flags = flags.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        Settings::from_layers(&Layers::resolve(&flags, &BTreeMap::new(), None)?)
    }

    /// Like [`Settings::from_layers`], with an explicit process memory limit.
    pub fn with_memory_limit(layers: &Layers, allowed_bytes: u64) -> Result<Settings, Diagnostic> {
        crate::paths::check_settings(layers)?;
        let secret = security::secret(layers)?;
        let security = TlsSettings::from_layers(layers, secret.is_some())?;
        // `get` returns a setting's text and its origin. The text is empty if the setting is off.
        let path = |name: &str| Some(layers.get(name).0).filter(|p| !p.is_empty()).map(PathBuf::from);
        let all = |t: &str, port| {
            // YAML lists arrive separated by spaces or newlines, which no host name contains.
            let names =
                t.split(|c: char| c == ',' || c.is_whitespace()).map(trimmed).filter(|h| !h.is_empty());
            names.map(|h| parse::host(h, port)).collect::<Result<Vec<_>, _>>()
        };
        let hosts = |t: &str| all(t, PEER_PORT);
        let names = |t: &str| all(t, 0).map(|hosts| hosts.into_iter().map(|h| h.host).collect());
        let client = |port| {
            move |t: &str| match t {
                "" => Ok(None),
                t => parse::socket_addr(t, port).map(Some),
            }
        };
        let log = |t: &str| filter(t, *layers.get("log").1 == Origin::Env("RUST_LOG"));
        let advertised = |t: &str| match t {
            "" => Ok(None),
            t => parse::socket_addr(t, 0).and_then(|a| match a.ip() {
                ip if ip.is_unspecified() || ip.is_multicast() => Err(format!("{ip} is not reachable")),
                IpAddr::V6(ip) if ip.is_unicast_link_local() => Err(link_local_error(ip)),
                IpAddr::V4(_) | IpAddr::V6(_) => Ok(Some(a)),
            }),
        };
        let join_timeout = checked(layers, "join-timeout", parse::duration)?;
        let max_memory_bytes =
            checked(layers, "max-memory", |t| match parse::size(t, Some(allowed_bytes))? {
                bytes @ ..=100 => {
                    Err(format!("\"{t}\" is only {bytes} bytes; use a percentage (50%) or a unit (2GiB)"))
                }
                bytes => Ok(bytes),
            })?;
        let mut warnings = layers.warnings().to_vec();
        if max_memory_bytes > allowed_bytes {
            let (given, origin) = layers.get("max-memory");
            let mib = allowed_bytes >> 20;
            warnings.push(format!(
                "max-memory is {given} (from {origin}), but this process may use only {mib}MiB: the OOM killer may end it \
                 before it rejects writes; lower the setting or unset it"
            ));
        }
        warnings.extend(BackupSettings::warning(layers));
        warnings.extend(crate::machine::warning(layers));
        let s = Settings {
            listen: checked(layers, "listen", |t| parse::listen(t, PEER_PORT))?,
            advertise: checked(layers, "advertise", advertised)?,
            join: checked(layers, "join", hosts)?,
            ring_name: checked(layers, "ring-name", parse::ring_name)?,
            data_dir: path("data-dir"),
            backup: BackupSettings::from_layers(layers)?,
            standby: StandbySettings::from_layers(layers)?,
            is_rehearsal: false,
            is_dev: false,
            is_memory_shared: layers.get("max-memory").0.trim_end().ends_with('%'),
            http_listen: checked(layers, "http-listen", client(CLIENT_PORT))?,
            http_advertise: checked(layers, "http-advertise", advertised)?,
            dns_listen: checked(layers, "dns-listen", client(DNS_PORT))?,
            discovery: DiscoverySettings::from_layers(layers)?,
            http_names: checked(layers, "http-names", names)?,
            trusted_networks: checked(layers, "trusted-networks", Networks::parse)?,
            users: path("users"),
            audit_log: path("audit-log"),
            root_token: RootTokenSource::from_layers(layers)?,
            etcd_listen: checked(layers, "etcd-listen", etcd::listeners)?,
            etcd_limits: EtcdLimits::from_layers(layers)?,
            etcd_collection: checked(layers, "etcd-collection", collection)?,
            consul_collection: checked(layers, "consul-collection", collection)?,
            consul_request_bytes_max: checked(layers, "consul-request-bytes-max", crate::request_bytes_max)?,
            erlang: ErlangSettings::from_layers(layers, security.is_some())?,
            create: checked(layers, "create", parse::boolean)?,
            replication_factor_is_given: *layers.get("replication-factor").1 != Origin::Default,
            core: core_config(layers, max_memory_bytes)?,
            jsonrpc_bytes_max: checked(layers, "jsonrpc-bytes-max", bytes)?,
            connections_max: checked(layers, "connections-max", count)?,
            io_threads: checked(layers, "io-threads", crate::io_threads::parse)?,
            join_timeout: (!join_timeout.is_zero()).then_some(join_timeout),
            otlp_endpoint: checked(layers, "otlp-endpoint", parse::collector)?,
            trace_per_million: checked(layers, "trace-ratio", parse::per_million)?,
            allows_bench: checked(layers, "allow-bench", parse::boolean)?,
            security,
            secret,
            safeguards: Safeguard::all_that_are_on(layers),
            log: LogSettings { filter: checked(layers, "log", log)?, warnings },
            effective: effective_settings(layers),
        };
        s.check(layers)?;
        Ok(s)
    }

    /// Checks the settings whose limits depend on each other or on the core.
    fn check(&self, layers: &Layers) -> Result<(), Diagnostic> {
        let ping = ("ping-interval", self.core.ping_interval);
        let (suspect, dead) =
            (("suspect-after", self.core.suspect_after), ("dead-after", self.core.dead_after));
        if let Some((name, _)) = [ping, suspect, dead].into_iter().find(|(_, time)| time.is_zero()) {
            return Err(invalid(layers, name, "it must be above 0".into()));
        }
        for ((lesser, a), (greater, b)) in [(ping, dead), (ping, suspect), (suspect, dead)] {
            if a >= b {
                let cause = format!("{lesser} is {a:?}, and must be less than {greater}, which is {b:?}");
                return Err(invalid(layers, lesser, cause));
            }
        }
        if self.core.value_bytes_max > VALUE_BYTES_CEILING {
            let cause = format!(
                "a record must fit in one peer message, so the maximum is {VALUE_BYTES_CEILING} bytes"
            );
            return Err(invalid(layers, "value-bytes-max", cause));
        }
        let is_loopback = |t: &str| t == "localhost" || t.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        // The default address is a loopback one, at which a seed on another machine could not reach this
        // node.
        if let Listen::Addr(at) = self.listen
            && *layers.get("listen").1 == Origin::Default
            && self.advertise.is_none()
            && let Some(far) =
                self.join.iter().find(|h| h.host.parse::<IpAddr>().is_ok() && !is_loopback(&h.host))
        {
            let cause = format!(
                "{at} is reachable only from this machine, but {} (--join) is not a loopback address; use an address that \
                 peers can reach, or auto",
                far.host
            );
            return Err(invalid(layers, "listen", cause));
        }
        if let Listen::Addr(SocketAddr::V6(at)) = self.listen
            && at.ip().is_unicast_link_local()
        {
            return Err(invalid(layers, "listen", link_local_error(*at.ip())));
        }
        if let Listen::Addr(at) = self.listen {
            let clients = self.client_addr(at);
            // The two ports collide if they are the same on a common IP address. The port 0 means any free
            // one.
            let is_present =
                clients.ip() == at.ip() || clients.ip().is_unspecified() || at.ip().is_unspecified();
            if is_present && clients.port() == at.port() && at.port() != 0 {
                let cause = format!(
                    "{at} is already the client address (--http-listen); omit the port or use another one"
                );
                return Err(invalid(layers, "listen", cause));
            }
        }
        if self.core.operation_deadline.is_zero() {
            return Err(invalid(layers, "operation-deadline", "it must be above 0".into()));
        }
        Ok(())
    }

    /// The replication factor that the ring must have, if it was set explicitly.
    pub fn required_replication_factor(&self) -> Option<u8> {
        self.replication_factor_is_given.then_some(self.core.replication_factor)
    }
}

impl Default for Settings {
    fn default() -> Settings {
        Settings::from_flags(&[]).expect("the defaults are valid")
    }
}

/// The core's configuration. Options without a setting keep their defaults.
fn core_config(layers: &Layers, max_memory_bytes: u64) -> Result<dht::Config, Diagnostic> {
    let time = |name: &str| checked(layers, name, parse::duration);
    let factor = |t: &str| {
        let r = t.parse::<u8>().ok().filter(|r| ring::Space::new(*r).is_some());
        r.ok_or_else(|| format!("\"{t}\" is not one of 1, 3, 4, 5, 7"))
    };
    let defaults = dht::Config::default();
    let memory_bytes_max = usize::try_from(max_memory_bytes).unwrap_or(usize::MAX);
    let history_bytes_max = checked(layers, "history-bytes-max", bytes)?;
    Ok(dht::Config {
        replication_factor: checked(layers, "replication-factor", factor)?,
        zone: checked(layers, "zone", parse::zone)?,
        machine_zone: platform::boot_id().and_then(|id| ring::Zone::of_machine(&id)),
        is_machine_hidden: platform::is_boot_id_masked(),
        leader_zone: checked(layers, "leader-zone", parse::zone)?,
        shares_logs: checked(layers, "shared-logs", parse::boolean)?,
        key_bytes_max: checked(layers, "key-bytes-max", bytes)?,
        value_bytes_max: checked(layers, "value-bytes-max", bytes)?,
        memory_bytes_max,
        log_bytes_max: memory_bytes_max / 4,
        history_retention: checked(layers, "history-retention", retention)?,
        history_bytes_max,
        // The limit on revisions grows with that on bytes, or a history of small revisions could not use a
        // larger `--history-bytes-max`.
        history_revisions_max: defaults
            .history_revisions_max
            .saturating_mul(history_bytes_max.div_ceil(defaults.history_bytes_max)),
        wal_batch_bytes_max: (memory_bytes_max / 32).clamp(1 << 20, defaults.wal_batch_bytes_max),
        operation_deadline: time("operation-deadline")?,
        operations_max: checked(layers, "requests-max", count)?,
        ping_interval: time("ping-interval")?,
        suspect_after: time("suspect-after")?,
        dead_after: time("dead-after")?,
        replace_after: time("replace-after")?,
        stop_timeout: time("stop-timeout")?,
        waits_for_seeds: !checked(layers, "create", parse::boolean)?,
        awaits_restore: checked(layers, "await-restore", parse::boolean)?
            || !layers.get("standby-of").0.is_empty(),
        is_standby: !layers.get("standby-of").0.is_empty(),
        reports_transactions: true,
        ..defaults
    })
}

fn bytes(text: &str) -> Result<usize, String> {
    usize::try_from(parse::size(text, None)?).ok().filter(|n| *n > 0).ok_or_else(|| "out of range".into())
}

fn retention(text: &str) -> Result<Duration, String> {
    let time = Some(parse::duration(text)?).filter(|time| (1..=365 * 24 * 3600).contains(&time.as_secs()));
    time.ok_or_else(|| format!("\"{text}\" is not a time from 1s to 365d"))
}

fn count(text: &str) -> Result<usize, String> {
    let n = text.parse::<usize>().ok().filter(|n| (1..=1_000_000).contains(n));
    n.ok_or_else(|| format!("\"{text}\" is not a number from 1 to 1000000"))
}

fn collection(name: &str) -> Result<String, String> {
    if name.is_empty() {
        Err("the collection name must not be empty".to_owned())
    } else {
        Ok(name.to_owned())
    }
}

fn link_local_error(ip: Ipv6Addr) -> String {
    format!(
        "{ip} is a link-local address, which other machines cannot reach without their own zone; use a global or \
         unique local address (fd00::/8)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::Zone;

    #[test]
    fn the_defaults_are_those_of_the_core() {
        let s = Settings::from_flags(&[]).expect("valid");
        let (ours, core) = (&s.core, dht::Config::default());
        assert_eq!(ours.operation_deadline, core.operation_deadline);
        assert_eq!(ours.suspect_after, core.suspect_after);
        assert_eq!(ours.dead_after, core.dead_after);
        assert_eq!((ours.replace_after, ours.stop_timeout), (core.replace_after, core.stop_timeout));
        assert_eq!(ours.ping_interval, core.ping_interval);
        assert_eq!((ours.key_bytes_max, ours.value_bytes_max), (core.key_bytes_max, core.value_bytes_max));
        assert_eq!(ours.operations_max, core.operations_max);
        assert_eq!(s.required_replication_factor(), None);
        assert!(ours.memory_bytes_max > 0);
    }

    #[test]
    fn the_age_and_the_size_of_history_are_settings() {
        let limits =
            |c: dht::Config| (c.history_retention.as_secs(), c.history_bytes_max, c.history_revisions_max);
        assert_eq!(limits(Settings::default().core), limits(dht::Config::default()));
        let given = Settings::from_flags(&[("history-retention", "1d"), ("history-bytes-max", "1GiB")]);
        assert_eq!(limits(given.expect("valid").core), (86_400, 1 << 30, 8_000_000));
        for flag in [("history-retention", "0"), ("history-retention", "366d"), ("history-bytes-max", "0")] {
            assert!(Settings::from_flags(&[flag]).is_err(), "{flag:?}");
        }
    }

    #[test]
    fn unset_timeouts_of_the_failure_detector_fit_the_given_ones() {
        let (ping, suspect, dead) = ("ping-interval", "suspect-after", "dead-after");
        for (given, expected_ms) in [
            (&[(suspect, "200ms")][..], [100, 200, 900]),
            (&[(suspect, "5s")], [250, 5000, 9000]),
            (&[(ping, "1s")], [1000, 2000, 3600]),
            (&[(dead, "360ms")], [100, 200, 360]),
            (&[(ping, "1s"), (dead, "1500ms")], [1000, 1250, 1500]),
            (&[(ping, "300ms"), (dead, "400ms")], [300, 350, 400]),
            (&[(ping, "1s"), (dead, "1m")], [1000, 2000, 60_000]),
            // Defaults that fit stay as they are.
            (&[(ping, "400ms")], [400, 500, 900]),
            (&[(dead, "600ms")], [250, 500, 600]),
            (&[(suspect, "800ms")], [250, 800, 900]),
        ] {
            let s = Settings::from_flags(given).expect("valid");
            let actual_ms =
                [s.core.ping_interval, s.core.suspect_after, s.core.dead_after].map(|d| d.as_millis());
            assert_eq!(actual_ms, expected_ms, "{given:?}");
        }
        for given in
            [[(ping, "1s"), (suspect, "1s")], [(suspect, "2s"), (dead, "1s")], [(ping, "2s"), (dead, "1s")]]
        {
            let refused = Settings::from_flags(&given).expect_err("they contradict each other");
            assert!(given.iter().all(|(name, _)| refused.cause.contains(name)), "{refused}");
        }
        for name in [ping, suspect, dead] {
            let refused = Settings::from_flags(&[(name, "0")]).expect_err("zero");
            assert!(refused.message.contains(name), "{refused}");
        }
    }

    #[test]
    fn max_memory_above_the_process_limit_produces_a_warning() {
        let warnings_of = |size| Settings::from_flags(&[("max-memory", size)]).expect("valid").log.warnings;
        assert_eq!(warnings_of("1MiB"), Vec::<String>::new());
        let odd = warnings_of("1000TiB");
        assert!(odd.len() == 1 && odd[0].contains("1000TiB (from flag)"), "{odd:?}");
    }

    #[test]
    fn logs_are_shared_unless_that_is_turned_off() {
        assert!(Settings::from_flags(&[]).expect("valid").core.shares_logs);
        assert!(!Settings::from_flags(&[("shared-logs", "false")]).expect("valid").core.shares_logs);
    }

    #[test]
    fn the_leader_zone_reaches_the_core() {
        let core = Settings::from_flags(&[("zone", "west"), ("leader-zone", "east")]).expect("valid").core;
        assert_eq!(core.leader_zone, Zone::try_from("east".to_owned()).ok());
    }

    #[test]
    fn wrong_settings_are_named() {
        for (name, value) in [
            ("replication-factor", "2"),
            ("listen", "somewhere"),
            ("join", "a/b"),
            ("zone", "two words"),
            ("leader-zone", "two words"),
            ("ring-name", "two words"),
            ("max-memory", "lots"),
            ("max-memory", "50"),
            ("max-memory", "0.5"),
            ("ping-interval", "0"),
            ("dead-after", "fast"),
            ("connections-max", "0"),
            ("requests-max", "many"),
            ("create", "perhaps"),
            ("otlp-endpoint", "127.0.0.1:4317"),
            ("otlp-endpoint", "https://127.0.0.1:4317"),
            ("trace-ratio", "2"),
            ("value-bytes-max", "31MiB"),
            ("etcd-listen", "10.2.1.3="),
            ("etcd-request-bytes-max", "31MiB"),
            ("etcd-progress-interval", "0"),
            ("etcd-txn-ops-max", "4097"),
            ("consul-request-bytes-max", "31MiB"),
            ("log", "inof"),
            ("tls", "maybe"),
            ("listen", "fe80::3%lo"),
            ("listen", "10.2.1.3:8000"),
            ("advertise", "fe80::3%lo"),
            ("http-advertise", "fe80::3"),
            ("advertise", "0.0.0.0"),
            ("http-advertise", "kv.example"),
        ] {
            let bad = Settings::from_flags(&[(name, value)]).expect_err("refused");
            assert!(bad.message.contains(name) && bad.fix.contains("--"), "{bad}");
        }
        for (given, missing) in [("tls", "ca-file"), ("ca-file", "cert-file"), ("cert-file", "ca-file")] {
            let bad = Settings::from_flags(&[(given, "required")]).expect_err("incomplete TLS settings");
            assert!(bad.message.contains(missing), "{bad}");
        }
        let hosts = Settings::from_flags(&[("join", "\"10.2.1.3\", \"10.2.1.4\""), ("listen", "10.2.1.3")])
            .expect("valid")
            .join;
        assert_eq!(hosts.iter().map(|h| h.host.as_str()).collect::<Vec<_>>(), ["10.2.1.3", "10.2.1.4"]);
        let lines = Settings::from_flags(&[("join", "10.2.1.3\n10.2.1.4 node5"), ("listen", "10.2.1.3")])
            .expect("valid")
            .join;
        assert_eq!(
            lines.iter().map(|h| h.host.as_str()).collect::<Vec<_>>(),
            ["10.2.1.3", "10.2.1.4", "node5"]
        );
        let unreachable =
            Settings::from_flags(&[("join", "10.2.1.3")]).expect_err("peers cannot reach 127.0.0.1");
        assert!(unreachable.message.contains("listen"), "{unreachable}");
        for reached in
            [[("join", "10.2.1.3"), ("listen", "auto")], [("join", "127.0.0.9"), ("create", "true")]]
        {
            assert!(Settings::from_flags(&reached).is_ok());
        }
    }
}
