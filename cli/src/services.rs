//! `register` and `services`: service discovery by name.

mod health;
mod registration;

use super::ClientOptions;
use super::child::{Forward, Progress, Running};
use super::client_error::diagnose;
use super::output::{Output, rows};
use clap::Args;
use client::{Error, Span};
use errors::{Diagnostic, Exit, key_text};
use health::HealthCheck;
use registration::{Health, Registration};
use runtime::signals::StopSignals;
use serde_json::json;
use service::discovery::{COLLECTION, check_name, check_of, instance_of, key_of, value_of};
use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;
use tls::Files;
use tokio::sync::watch;
use tokio::time::sleep;

/// Register a service for as long as it is healthy.
#[derive(Debug, Args)]
#[command(after_help = "One failed check deregisters the service, and one successful check registers it\n\
    again. With a command, signals are forwarded to it and its exit code is returned.\n\n\
    Examples:\n  kvnode register web 10.2.1.7:80 --health http://10.2.1.7/healthz\n  \
    kvnode register web 10.2.1.7:8080 -- python3 -m http.server 8080")]
pub(super) struct Register {
    /// The service's name: lowercase letters, digits and hyphens
    name: String,
    /// Where clients reach it, such as 10.2.1.7:80
    #[arg(value_name = "ADDRESS:PORT")]
    address: SocketAddr,
    /// It is healthy while this URL answers 2xx; https:// is verified against --ca-file
    #[arg(long, value_name = "URL", value_parser = HealthCheck::parse)]
    health: Option<HealthCheck>,
    /// The pause between two checks, and the timeout of each
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = super::time)]
    interval: Duration,
    /// The entry expires this long after this process is killed
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = super::time)]
    ttl: Duration,
    /// The service's own command and its arguments, to run and supervise
    #[arg(last = true)]
    command: Vec<OsString>,
}

impl Register {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Exit, Diagnostic> {
        check_name(&self.name).map_err(|cause| {
            let message = format!("\"{}\" is not a valid service name", key_text(&self.name));
            Diagnostic::new(errors::USAGE, message, cause, "choose a name such as web or mail-2")
        })?;
        let registration = Registration::new(
            target.connect().await?.collection(COLLECTION),
            format!("{} at {}", self.name, self.address),
            key_of(&self.name, self.address),
            value_of(self.health.as_ref().map_or("", |check| &check.url)),
            self.ttl,
        );
        if self.command.is_empty() {
            self.run_alone(registration, &target.files).await
        } else {
            self.supervise(registration, &target.files).await
        }
    }

    async fn run_alone(&self, mut registration: Registration, files: &Files) -> Result<Exit, Diagnostic> {
        let mut signals = StopSignals::new().map_err(|e| {
            Diagnostic::new(
                errors::INTERNAL,
                "cannot handle signals",
                e.to_string(),
                "check the limit on open files",
            )
        })?;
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
        loop {
            let result = Some(match &self.health {
                Some(check) => check.run(files, self.interval).await,
                None => Ok(()),
            });
            if *results.borrow() != result {
                results.send_replace(result);
            }
            sleep(self.interval).await;
        }
    }
}

/// List healthy services.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  kvnode services\n  kvnode services web -o json")]
pub(super) struct Services {
    /// Only list instances of this service
    name: Option<String>,
}

impl Services {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let services = target.connect().await?.collection(COLLECTION);
        let span = self.name.as_ref().map_or_else(Span::all, |name| Span::prefix(&format!("{name}/")));
        let found = services.list(span).await.map_err(diagnose)?;
        let (mut plain, mut all, mut table) = (String::new(), Vec::new(), Vec::new());
        for item in &found.items {
            let Some((name, address)) = instance_of(&item.key) else { continue };
            let check = item.value.as_ref().map(check_of).unwrap_or_default();
            plain.push_str(&format!("{name} {address}\n"));
            all.push(json!({ "name": name, "address": address.to_string(), "check": check }));
            table.push(vec![name.to_owned(), address.to_string(), check]);
        }
        if let (true, Some(name)) = (all.is_empty(), &self.name) {
            let message = format!("there is no healthy service \"{}\"", key_text(name));
            let cause = "it is not registered, or its health checks fail";
            let fix = "'kvnode services' lists all services; 'kvnode register' registers one";
            return Err(Diagnostic::new(errors::SERVICE_NOT_FOUND, message, cause, fix));
        }
        let mut output = Output::new(plain, json!(all), rows(&["NAME", "ADDRESS", "CHECK"], table));
        if all.is_empty() {
            output.notes.push("there are no services; 'kvnode register' registers one".to_owned());
        }
        Ok(output)
    }
}
