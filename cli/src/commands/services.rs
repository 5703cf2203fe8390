//! `register` and `services`: service discovery by name.

mod docker;
mod grpc_health;
mod health;
mod registration;
mod thresholds;

use crate::child::{Forward, Progress, Running};
use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use crate::stale::StaleFlags;
use clap::{Args, value_parser};
use client::{Error, Span, Stale, Value};
use docker::Engine;
use errors::{Diagnostic, Exit, abbreviate, key_text};
use formats::discovery::{
    COLLECTION, DETAILS_BYTES_MAX, Details, check_name, instance_of, key_of, parse_meta, parse_tag,
};
use health::HealthCheck;
use registration::{Health, Registration};
use serde_json::json;
use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;
use thresholds::Thresholds;
use tls::Files;
use tokio::sync::watch;
use tokio::time::sleep;

/// Register a service for as long as it is healthy.
#[derive(Debug, Args)]
#[command(after_help = "The service is deregistered while its check fails. With a command, signals are\n\
    forwarded to it and its exit code is returned.\n\n\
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
    /// The engine, as unix://PATH or tcp://HOST:PORT [env: DOCKER_HOST] [default: unix:///var/run/docker.sock]
    #[arg(long, value_name = "URL", requires = "docker", conflicts_with = "name", value_parser = Engine::parse)]
    docker_host: Option<Engine>,
    /// The network whose address is registered, for containers without the label kvnode.network [default: the overlay network]
    #[arg(long, value_name = "NAME", requires = "docker", conflicts_with = "name")]
    network: Option<String>,
    /// A tag, by which clients select instances as TAG.NAME.service.kvnode; may be repeated
    #[arg(long = "tag", value_name = "TAG", value_parser = parse_tag)]
    tags: Vec<String>,
    /// A named value for clients, such as version=2.1; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_meta)]
    meta: Vec<(String, String)>,
    /// The health check: http:// or https:// must answer 2xx, tcp://HOST:PORT must accept a connection, and
    /// grpc://HOST:PORT[/SERVICE] or grpcs:// must report SERVING; TLS is verified against --ca-file
    #[arg(long, value_name = "URL", value_parser = HealthCheck::parse)]
    health: Option<HealthCheck>,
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
            Diagnostic::new(errors::USAGE, message, cause, "choose a name such as web or mail-2")
        })?;
        let value = self.value()?;
        let registration = Registration::new(
            target.connect().await?.collection(COLLECTION),
            format!("{name} at {address}"),
            key_of(name, address),
            value,
            self.ttl,
        );
        if self.command.is_empty() {
            self.run_alone(registration, &target.files).await
        } else {
            self.supervise(registration, &target.files).await
        }
    }

    async fn run_for_containers(self, target: &ClientOptions) -> Result<Exit, Diagnostic> {
        let from_env = || Engine::parse(&std::env::var("DOCKER_HOST").unwrap_or_default());
        let engine = self.docker_host.map_or_else(from_env, Ok).map_err(|cause| {
            let fix = "name the engine with --docker-host";
            Diagnostic::new(errors::SETTING_INVALID, "the variable DOCKER_HOST is not valid", cause, fix)
        })?;
        docker::run(engine, self.network, target.connect().await?.collection(COLLECTION), self.ttl).await
    }

    /// The value of the instance's key.
    fn value(&self) -> Result<Value, Diagnostic> {
        let check = self.health.as_ref().map(|check| check.url.clone()).unwrap_or_default();
        let value =
            Details { check, tags: self.tags.clone(), meta: self.meta.iter().cloned().collect() }.to_value();
        match value.as_bytes().len() {
            ..=DETAILS_BYTES_MAX => Ok(value),
            bytes => Err(Diagnostic::new(
                errors::USAGE,
                "the tags and metadata are too large",
                format!("they take {bytes} bytes with the check's URL, and the limit is {DETAILS_BYTES_MAX}"),
                "store large values under a key of their own",
            )),
        }
    }

    async fn run_alone(&self, mut registration: Registration, files: &Files) -> Result<Exit, Diagnostic> {
        let mut signals = crate::process::stop_signals()?;
        let result = tokio::select! {
            _ = signals.next() => Ok(Exit::Done),
            refusal = self.keep_registered(&mut registration, files) => Err(diagnose(refusal)),
        };
        registration.deregister("this process is stopping").await;
        result
    }

    async fn supervise(&self, mut registration: Registration, files: &Files) -> Result<Exit, Diagnostic> {
        let mut command = Running::start(&self.command, &[], Forward::ToCommand, None)?;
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

    /// Returns only if the ring refuses the first registration.
    async fn keep_registered(&self, registration: &mut Registration, files: &Files) -> Error {
        let (results, health) = watch::channel(None);
        tokio::select! {
            refusal = registration.follow(health) => refusal,
            never = self.check_health(files, results) => match never {},
        }
    }

    /// Publishes every change of health. It runs beside the calls to the ring, so that an outage delays no check.
    async fn check_health(&self, files: &Files, results: watch::Sender<Health>) -> Infallible {
        let mut thresholds = Thresholds::new(self.success_threshold, self.failure_threshold);
        loop {
            let result = thresholds.record(match &self.health {
                Some(check) => check.run(files, self.interval).await,
                None => Ok(()),
            });
            if result.is_some() && *results.borrow() != result {
                results.send_replace(result);
            }
            sleep(self.interval).await;
        }
    }
}

/// List healthy services.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode services\n  kvnode services web --tag v2 -o json")]
pub(crate) struct Services {
    /// Only list instances of this service
    name: Option<String>,
    /// Only list instances with this tag; may be repeated
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    #[command(flatten)]
    stale: StaleFlags,
}

impl Services {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let services = target.connect().await?.collection(COLLECTION);
        let span = self.name.as_ref().map_or_else(Span::all, |name| Span::prefix(&format!("{name}/")));
        let read = match self.stale.is_set() {
            true => services.list_stale(span, self.stale.max_age).await,
            false => services.list(span).await.map(|value| Stale { value, age: None }),
        };
        let Stale { value: found, age } = read.map_err(diagnose)?;
        let (mut plain, mut all, mut table) = (String::new(), Vec::new(), Vec::new());
        for item in &found.items {
            let Some((name, address)) = instance_of(&item.key) else { continue };
            let details = item.value.as_ref().map(Details::from_value).unwrap_or_default();
            if !self.tags.iter().all(|tag| details.has_tag(tag.as_bytes())) {
                continue;
            }
            let Details { check, tags, meta } = details;
            plain.push_str(&format!("{name} {address}\n"));
            all.push(json!({ "name": name, "address": address.to_string(), "check": check, "tags": tags, "meta": meta }));
            let meta: Vec<String> = meta.iter().map(|(name, value)| format!("{name}={value}")).collect();
            let [tags, meta] = [tags, meta].map(|texts| abbreviate(&texts.join(",")));
            table.push(vec![name.to_owned(), address.to_string(), check, tags, meta]);
        }
        if let (true, Some(name)) = (all.is_empty(), &self.name) {
            let message = format!("there is no healthy service \"{}\"", key_text(name));
            let cause = match self.tags.is_empty() {
                true => "it is not registered, or its health checks fail",
                false => "no healthy instance has these tags",
            };
            let fix = "'kvnode services' lists all services; 'kvnode register' registers one";
            return Err(self
                .stale
                .annotate_error(Diagnostic::new(errors::SERVICE_NOT_FOUND, message, cause, fix), age));
        }
        let mut output =
            Output::new(plain, json!(all), rows(&["NAME", "ADDRESS", "CHECK", "TAGS", "META"], table));
        if all.is_empty() {
            output.notes.push("there are no services; 'kvnode register' registers one".to_owned());
        }
        Ok(self.stale.annotate(output, age))
    }
}
