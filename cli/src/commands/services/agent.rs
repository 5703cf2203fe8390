//! The command `agent`. It runs the crate `agent`, whose `Host` serves Consul's API and DNS on this machine.
//! With `--docker`, it also registers the containers of a container *engine* as services.

use super::docker::{self, Engine};
use super::host_address;
use super::log::log;
use crate::client_error::diagnose;
use crate::input::usage;
use crate::options::ClientOptions;
use agent::log::Level;
use agent::scripts::Scripts;
use agent::{Host, HostSettings, Ports};
use clap::Args;
use client::{Client, Error, Files};
use config::DNS_PORT;
use config::discovery::{Networks, PRIVATE, Recursion, ZONE, zone};
use config::sources::Sources;
use errors::{Diagnostic, Exit, key_text};
use formats::discovery::host::HOST_TTL_S;
use formats::discovery::parse_meta;
use http::HeaderValue;
use runtime::listener;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const HTTP_PORT: u16 = 8500;
const NAME_BYTES_MAX: usize = 253;
const MEMORY_BYTES_MIN: usize = 16 << 20;
const HOST_TTL: Duration = Duration::from_secs(HOST_TTL_S);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Run a host's agent: Consul's API, DNS, checks and containers.
#[derive(Debug, Args)]
#[command(
    after_help = "The agent remembers what is registered through it, and writes back what the ring has lost.\n\
    It learns the other nodes from those in --endpoint.\n\
    Ten seconds after it stops, the host's instances fail and its sessions end.\n\n\
    Examples:\n  kvnode agent --endpoint 10.2.1.3\n  \
    kvnode agent --endpoint 10.2.1.3 --docker --dns-listen 172.17.0.1"
)]
pub(crate) struct Agent {
    /// The host's name in the catalog, which no other host may have [default: the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The address at which other hosts reach this one [default: the one that routes to the nodes]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<IpAddr>,
    /// A named value of the host, such as rack=7; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_meta)]
    meta: Vec<(String, String)>,
    /// Address to bind for Consul's API, without TLS
    #[arg(long, value_name = "ADDR[:PORT]", default_value = "127.0.0.1:8500", value_parser = |text: &str| config::socket_addr(text, HTTP_PORT))]
    http_listen: SocketAddr,
    /// Address to bind for DNS; off unless set
    #[arg(long, value_name = "ADDR[:PORT]", value_parser = |text: &str| config::socket_addr(text, DNS_PORT))]
    dns_listen: Option<SocketAddr>,
    /// Public addresses that both ports serve without a token, in addition to the private networks
    #[arg(long, value_name = "CIDR,...", value_parser = Networks::parse)]
    trusted_networks: Option<Networks>,
    /// DNS zone of the services, whatever the nodes call it
    #[arg(long, value_name = "NAME", default_value = ZONE, requires = "dns_listen", value_parser = zone)]
    dns_zone: String,
    /// Up to four resolvers to which DNS forwards the names outside its zone
    #[arg(long, value_name = "ADDR[:PORT],...", requires = "dns_listen")]
    dns_recursor: Vec<String>,
    /// Clients for which DNS forwards names
    #[arg(long, value_name = "CIDR,...", default_value = PRIVATE, requires = "dns_recursor", value_parser = Recursion::parse_clients)]
    dns_recursor_clients: Networks,
    /// Register the healthy containers of a Docker or Podman engine that have the label kvnode.service
    #[arg(long)]
    docker: bool,
    /// The engine, as unix://PATH or tcp://HOST:PORT [env: DOCKER_HOST]
    /// [default: unix:///var/run/docker.sock]
    #[arg(long, value_name = "URL", requires = "docker", value_parser = Engine::parse)]
    docker_host: Option<Engine>,
    /// The network whose address is registered, for containers without the label kvnode.network
    /// [default: the overlay network]
    #[arg(long, value_name = "NAME", requires = "docker")]
    network: Option<String>,
    /// Keep an unhealthy container listed as critical, but not in DNS
    #[arg(long, requires = "docker")]
    keep_failing: bool,
    /// Keep the registrations and their tokens in this private directory, so that the agent still has them
    /// after a restart
    #[arg(long, value_name = "DIR")]
    state_dir: Option<PathBuf>,
    /// Run the script checks that are registered through this agent, and remember their commands in this file
    #[arg(long, value_name = "FILE")]
    script_checks: Option<PathBuf>,
    /// The client certificate with which the agent forwards requests to a ring with '--tls mutual'. It
    /// should belong to no user
    #[arg(long, value_name = "FILE", requires = "callers_key_file")]
    callers_cert_file: Option<PathBuf>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE", requires = "callers_cert_file")]
    callers_key_file: Option<PathBuf>,
    /// The most memory for registrations, requests and responses
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = memory_bytes)]
    max_memory: usize,
    /// Maximum size of a value or a transaction. The nodes have a setting of the same name
    #[arg(long, value_name = "SIZE", default_value = "512KiB", value_parser = config::request_bytes_max)]
    consul_request_bytes_max: usize,
}

fn memory_bytes(text: &str) -> Result<usize, String> {
    let bytes = usize::try_from(config::size(text, None)?).ok().filter(|bytes| *bytes >= MEMORY_BYTES_MIN);
    bytes.ok_or_else(|| format!("it must be at least {} MiB", MEMORY_BYTES_MIN >> 20))
}

impl Agent {
    pub(crate) async fn run(self, target: &ClientOptions) -> Result<Exit, Diagnostic> {
        let mut signals = crate::process::stop_signals()?;
        let engine = self.docker.then(|| docker::engine(self.docker_host.clone())).transpose()?;
        let [own, for_callers] = self.clients(target)?;
        let name = self.name()?;
        // A second agent with the same settings fails here, before it touches the files of the first.
        let ports = self.bind().await?;
        let settings = HostSettings {
            ca_file: target.files.ca.clone(),
            scripts: self
                .script_checks
                .clone()
                .map(|file| Scripts::open(file, log))
                .transpose()?
                .unwrap_or_default(),
            state_dir: self.state_dir.clone(),
            memory_bytes: self.max_memory,
            request_bytes_max: self.consul_request_bytes_max,
            timeout: target.timeout(),
            log,
        };
        let host = Arc::new(Host::new(name, own.clone(), for_callers, settings));
        let registered = async {
            let address = self.address(target, &own).await;
            let containers = async {
                let Some(engine) = engine else { return std::future::pending().await };
                let is_alone = self.advertise.is_none() && address.is_loopback();
                let place = if is_alone { docker::Host::Alone } else { docker::Host::Advertised(address) };
                Ok(self.register_containers(&engine, place, &own, &host).await)
            };
            tokio::select! {
                never = host.run(address, self.meta.iter().cloned().collect()) => never,
                ended = containers => ended,
            }
        };
        tokio::select! {
            // The registration of containers must see a signal first. It then leaves their entries to the
            // next agent, whereas dropping it would revoke their lease.
            biased;
            ended = registered => ended,
            _ = signals.next() => Ok(Exit::Done),
            () = ports.serve(&host) => Ok(Exit::Done),
        }
    }

    /// Runs until a signal. No failure ends the agent, because the host's sessions and DNS would end with it.
    async fn register_containers(
        &self,
        engine: &Engine,
        place: docker::Host,
        client: &Client,
        host: &Host,
    ) -> Exit {
        // This waits until the host's first heartbeat has succeeded or failed. The wait cannot fail, because
        // the host has the sender.
        let _ = host.is_in_service().wait_for(Option::is_some).await;
        let mut logged = None;
        loop {
            let Diagnostic { message, cause, fix, .. } = match docker::run(
                engine.clone(),
                (place, self.network.clone()),
                client,
                HOST_TTL,
                self.keep_failing,
                host.is_in_service(),
            )
            .await
            {
                Ok(exit) => return exit,
                Err(report) => report,
            };
            // An error that repeats the last one is not logged again.
            if logged.replace(message.clone()) != logged {
                log(Level::Error, format!("{message}, retrying: {cause}; {fix}"));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// The agent's own client, and one without a login, which forwards the requests of the agent's callers.
    /// Neither connects yet, because a host may start before the ring.
    fn clients(&self, target: &ClientOptions) -> Result<[Client; 2], Diagnostic> {
        if target.secrets.is_some() {
            let fix = "give it a credential from 'kvnode user add --credential' instead";
            log(
                Level::Warn,
                format!("this agent has the ring's secret, so its host can take over the ring: {fix}"),
            );
        }
        let (certificate, key) = (self.callers_cert_file.clone(), self.callers_key_file.clone());
        let of_callers = Files { ca: target.files.ca.clone(), certificate, key };
        for files in [&target.files, &of_callers].into_iter().filter(|files| !files.is_empty()) {
            files.load().map_err(|e| {
                Diagnostic::new(e.catalogue_entry(), "cannot load the TLS files", e.to_string(), e.fix())
            })?;
        }
        let own = target.client(target.endpoints()).deadline(HOST_TTL / 2);
        let for_callers = target.client_without_login(of_callers);
        let [own, for_callers] = [own, for_callers]
            .map(|builder| builder.route_to_leader(false).connect_lazily().map_err(diagnose));
        Ok([own?, for_callers?])
    }

    fn name(&self) -> Result<HeaderValue, Diagnostic> {
        let name = self.name.clone().unwrap_or_else(platform::host_name);
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(['/', ' ', '\t']);
        HeaderValue::from_str(&name).ok().filter(|_| is_valid).ok_or_else(|| {
            let cause = format!("it must have 1 to {NAME_BYTES_MAX} bytes, without a slash or a space");
            usage(
                format!("\"{}\" is not a valid name for a host", key_text(&name)),
                cause,
                "pass another with --name",
            )
        })
    }

    async fn bind(&self) -> Result<Ports, Diagnostic> {
        let recursors = Recursion::parse_recursors(&self.dns_recursor.join(",")).map_err(|cause| {
            usage("--dns-recursor is not valid", cause, "pass the IP addresses of resolvers")
        })?;
        let cannot_bind = |address: SocketAddr, flag: &str, e: std::io::Error| {
            let fix = format!(
                "set another address or port with {flag}; a port below 1024 needs CAP_NET_BIND_SERVICE"
            );
            Diagnostic::new(errors::CANNOT_BIND, format!("cannot listen at {address}"), e.to_string(), fix)
        };
        platform::raise_open_files_limit();
        let http = listener::bind(self.http_listen)
            .await
            .map_err(|e| cannot_bind(self.http_listen, "--http-listen", e))?;
        let mut dns = None;
        if let Some(address) = self.dns_listen {
            let server = async { dns_server::Server::new(listener::bind(address).await?).await };
            let server = server.await.map_err(|e| cannot_bind(address, "--dns-listen", e))?;
            dns = Some((
                server,
                self.dns_zone.clone(),
                Recursion { recursors, clients: self.dns_recursor_clients.clone() },
            ));
            log(Level::Info, format!("serving DNS at {address}"));
        }
        log(Level::Info, format!("serving Consul's API at http://{}", self.http_listen));
        Ok(Ports {
            http,
            dns,
            sources: Sources::PrivateAnd(self.trusted_networks.clone().unwrap_or_default()),
        })
    }

    /// The host's address. It waits for a node, because before that the network may not be up, and the
    /// members are unknown.
    async fn address(&self, target: &ClientOptions, client: &Client) -> IpAddr {
        if let Some(address) = self.advertise {
            return address;
        }
        let mut has_reported = false;
        // A rejection, such as for a missing permission, ends the wait too, because no retry would help.
        while let Err(e) = client.members().await
            && !matches!(e, Error::Rejected(_))
        {
            if !std::mem::replace(&mut has_reported, true) {
                log(Level::Warn, format!("waiting for a node: {e}"));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let nodes = host_address::of_nodes(&target.endpoints(), client).await;
        host_address::towards(&nodes).unwrap_or(Ipv4Addr::LOCALHOST.into())
    }
}
