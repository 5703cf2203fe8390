//! `register`, and the other commands for service discovery: `agent`, `hosts` and `services`.
//!
//! `register` keeps an instance's *entry*, its key in the collection `services`, while the instance is
//! healthy. With `--keep-failing` it also keeps a *report* of its checks in the registry. Both are on leases,
//! so they disappear if this process is killed.

pub(super) mod agent;
mod docker;
mod health;
mod host_address;
pub(super) mod hosts;
pub(super) mod list;
mod log;
mod registration;
mod thresholds;

use crate::child::{Forward, Progress, Running};
use crate::client_error::diagnose;
use crate::input::usage;
use crate::options::ClientOptions;
use clap::{Args, value_parser};
use client::Error;
use docker::{Engine, Host};
use errors::{Diagnostic, Exit, key_text};
use formats::discovery::records::{Kind, REGISTRY, ReportedCheck};
use formats::discovery::{COLLECTION, DETAILS_BYTES_MAX, Details, check_name, key_of, parse_meta, parse_tag};
use health::Monitor;
use probe::check::HealthCheck;
use registration::Registration;
use std::ffi::OsString;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use thresholds::Thresholds;
use tls::Files;
use tokio::sync::watch;

/// The outputs of this many checks fit into a report beside the largest tags.
const CHECKS_MAX: usize = 10;

/// Register a service for as long as it is healthy.
#[derive(Debug, Args)]
#[command(after_help = "The service is deregistered while its check fails. With a command, signals are\n\
    forwarded to it and its exit code is returned. It does not inherit KVNODE_TOKEN\n\
    or KVNODE_SECRET, so give a service that uses the ring a token file.\n\n\
    Examples:\n  kvnode register web 10.2.1.7:80 --health http://10.2.1.7/healthz\n  \
    kvnode register db 10.2.1.7:5432 --health tcp://10.2.1.7:5432 --tag primary\n  \
    kvnode register web 10.2.1.7:8080 -- python3 -m http.server 8080\n  \
    kvnode register --docker")]
pub(crate) struct Register {
    /// The service's name: lowercase letters, digits and hyphens
    #[arg(required_unless_present = "docker")]
    name: Option<String>,
    /// Where clients reach it, such as 10.2.1.7:80
    #[arg(value_name = "ADDRESS:PORT", required_unless_present = "docker")]
    address: Option<SocketAddr>,
    /// Register the healthy containers of a Docker engine that have the label kvnode.service
    #[arg(long, conflicts_with_all = [
        "name", "address", "tags", "meta", "health", "interval", "failure_threshold", "success_threshold", "command",
    ])]
    docker: bool,
    /// The engine, as unix://PATH or tcp://HOST:PORT [env: DOCKER_HOST]
    /// [default: unix:///var/run/docker.sock]
    #[arg(long, value_name = "URL", requires = "docker", conflicts_with = "name", value_parser = Engine::parse)]
    docker_host: Option<Engine>,
    /// The network whose address is registered, for containers without the label kvnode.network
    /// [default: the overlay network]
    #[arg(long, value_name = "NAME", requires = "docker", conflicts_with = "name")]
    network: Option<String>,
    /// The address at which other hosts reach the published ports of containers
    /// [default: the one that routes to a node on another host]
    #[arg(long, value_name = "ADDR", requires = "docker", conflicts_with = "name")]
    advertise: Option<IpAddr>,
    /// A tag, by which clients select instances as TAG.NAME.service.kvnode; may be repeated
    #[arg(long = "tag", value_name = "TAG", value_parser = parse_tag)]
    tags: Vec<String>,
    /// A named value for clients, such as version=2.1; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_meta)]
    meta: Vec<(String, String)>,
    /// A health check, which may be repeated: http:// or https:// must answer 2xx, tcp://HOST:PORT must
    /// accept a connection, and grpc://HOST:PORT[/SERVICE] or grpcs:// must report SERVING; TLS is verified
    /// against --ca-file
    #[arg(long, value_name = "URL", value_parser = HealthCheck::parse)]
    health: Vec<HealthCheck>,
    /// Keep a failing instance listed as critical in 'kvnode services --all', the dashboard and Consul's API,
    /// but not in DNS
    #[arg(long)]
    keep_failing: bool,
    /// The pause between two checks, and the timeout of each
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = crate::options::duration)]
    interval: Duration,
    /// Consecutive failed checks that deregister the service
    #[arg(long, value_name = "N", default_value_t = 1, requires = "health", value_parser = value_parser!(u32).range(1..))]
    failure_threshold: u32,
    /// Consecutive successful checks that register it
    #[arg(long, value_name = "N", default_value_t = 1, requires = "health", value_parser = value_parser!(u32).range(1..))]
    success_threshold: u32,
    /// The entry expires this long after this process is killed
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = crate::options::duration)]
    ttl: Duration,
    /// The service's own command and its arguments, to run and supervise
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl Register {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Exit, Diagnostic> {
        let (Some(name), Some(address)) = (&self.name, self.address) else {
            return self.run_for_containers(target).await;
        };
        check_name(name).map_err(|cause| {
            let message = format!("\"{}\" is not a valid service name", key_text(name));
            usage(message, cause, "choose a name such as web or mail-2")
        })?;
        self.check_size()?;
        let (client, label, key) =
            (target.connect().await?, format!("{name} at {address}"), key_of(name, address));
        let report_key = format!("{}{key}", Kind::Report.prefix());
        let registration = Registrations {
            report: Registration::new(
                &client,
                REGISTRY,
                format!("the health of {label}"),
                report_key,
                self.ttl,
            ),
            entry: Registration::new(&client, COLLECTION, label, key, self.ttl),
        };
        if self.command.is_empty() {
            self.run_alone(registration, &target.files).await
        } else {
            self.supervise(registration, &target.files).await
        }
    }

    async fn run_for_containers(self, target: &ClientOptions) -> Result<Exit, Diagnostic> {
        let (engine, client) = (docker::engine(self.docker_host)?, target.connect().await?);
        let host = match self.advertise {
            Some(ip) => Host::Advertised(ip),
            None => {
                docker::guess_host(&engine, host_address::of_nodes(&target.endpoints(), &client).await).await
            }
        };
        // Only an agent takes its host out of service, so this value stays `None`.
        let (_, is_in_service) = tokio::sync::watch::channel(None);
        docker::run(engine, (host, self.network), &client, self.ttl, self.keep_failing, is_in_service).await
    }

    fn details(&self) -> Details {
        let check = self.health.first().map(|check| check.url.clone()).unwrap_or_default();
        Details { check, tags: self.tags.clone(), meta: self.meta.iter().cloned().collect(), is_copy: false }
    }

    fn check_size(&self) -> Result<(), Diagnostic> {
        if self.health.len() > CHECKS_MAX {
            let cause =
                format!("--health is given {} times, and the limit is {CHECKS_MAX}", self.health.len());
            return Err(usage("there are too many checks", cause, "combine them behind one URL"));
        }
        let checks = self
            .health
            .iter()
            .map(|check| ReportedCheck { url: check.url.clone(), ..ReportedCheck::default() });
        let value = if self.keep_failing {
            health::report(&self.details(), checks.collect())
        } else {
            self.details().to_value()
        };
        match value.as_bytes().len() {
            ..=DETAILS_BYTES_MAX => Ok(()),
            bytes => Err(usage(
                "the tags and metadata are too large",
                format!("they take {bytes} bytes with the check's URL, and the limit is {DETAILS_BYTES_MAX}"),
                "store large values under a key of their own",
            )),
        }
    }

    async fn run_alone(&self, mut registration: Registrations, files: &Files) -> Result<Exit, Diagnostic> {
        let mut signals = crate::process::stop_signals()?;
        let result = tokio::select! {
            _ = signals.next() => Ok(Exit::Done),
            refusal = self.keep_registered(&mut registration, files) => Err(diagnose(refusal)),
        };
        registration.deregister("this process is stopping").await;
        result
    }

    /// Runs the service's command, and keeps the instance registered until the command stops. If the ring
    /// refuses the registration, the command is stopped.
    async fn supervise(&self, mut registration: Registrations, files: &Files) -> Result<Exit, Diagnostic> {
        // The command gets no further variables and no deadline, and `KVNODE_TOKEN` is withheld from it.
        let mut command = Running::start(&self.command, &[], &["KVNODE_TOKEN"], Forward::ToCommand, None)?;
        let progress = tokio::select! {
            progress = command.next() => Ok(progress),
            refusal = self.keep_registered(&mut registration, files) => Err(diagnose(refusal)),
        };
        // Clients stop finding the service while it drains, not only after it has exited.
        let deregistered = registration.deregister("its command is stopping");
        let stopped = async {
            match progress {
                Ok(Progress::Stopping) => Ok(command.finish().await),
                Ok(Progress::Finished(exit)) => Ok(exit),
                Err(refusal) => {
                    command.stop().await;
                    Err(refusal)
                }
            }
        };
        tokio::join!(deregistered, stopped).1
    }

    /// Runs the checks, and keeps the entry and the report in step with their results. Returns only if the
    /// ring refuses the first registration.
    async fn keep_registered(&self, registration: &mut Registrations, files: &Files) -> Error {
        let monitor = Monitor {
            checks: &self.health,
            thresholds: Thresholds::new(self.success_threshold, self.failure_threshold),
            interval: self.interval,
            files,
            details: self.details(),
            has_warnings: self.keep_failing,
        };
        let ((entry_sender, entry), (report_sender, report)) = (watch::channel(None), watch::channel(None));
        tokio::select! {
            refusal = registration.entry.follow(entry) => refusal,
            refusal = registration.report.follow(report), if self.keep_failing => refusal,
            never = monitor.run([entry_sender, report_sender]) => never,
        }
    }
}

/// The keys of one instance: its entry while it is healthy, and with `--keep-failing` its report.
struct Registrations {
    entry: Registration,
    report: Registration,
}

impl Registrations {
    async fn deregister(&mut self, why: &str) {
        tokio::join!(self.entry.deregister(why), self.report.deregister(why));
    }
}
