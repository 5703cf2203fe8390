//! A service instance with its node and its checks, in the same form however it was registered.
//!
//! `kvnode register` writes an *entry*, a key in the collection `services` that exists while the instance is
//! healthy. With `--keep-failing` it also writes a *report* to the registry, which has the states of the
//! checks and stays while they fail. An instance that is registered over HTTP has records in the registry
//! instead.

use super::details::Details;
use super::records::{CHECKS_MAX, CheckRecord, NodeRecord, Report, ReportedCheck, ServiceRecord, Status};
use super::table::Stored;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// A check in its current state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Its ID on its node.
    pub id: String,
    /// Its record.
    pub stored: Arc<Stored<CheckRecord>>,
    /// Whether its TTL has expired, which overrides the record's state.
    pub is_expired: bool,
}

impl Check {
    /// Its state.
    pub fn status(&self) -> Status {
        if self.is_expired { Status::Critical } else { self.stored.record.status }
    }

    /// Why it is in that state.
    pub fn output(&self) -> &str {
        match self.is_expired {
            true if self.stored.record.is_host_health() => "Agent not live or unreachable",
            true => "TTL expired",
            false => &self.stored.record.output,
        }
    }
}

/// The machine on which instances are registered. Consul calls it a node.
#[derive(Debug, PartialEq, Eq)]
pub struct Machine {
    /// Its name.
    pub name: String,
    /// Its record, if it was registered itself.
    pub stored: Option<Arc<Stored<NodeRecord>>>,
    /// The checks that apply to all its instances.
    pub checks: Vec<Check>,
}

impl Machine {
    pub(super) fn unregistered(name: String) -> Arc<Machine> {
        Arc::new(Machine { name, stored: None, checks: Vec::new() })
    }
}

/// Where an instance is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// A key in the collection of healthy services.
    Entry,
    /// A [`Report`].
    Report,
    /// A [`ServiceRecord`].
    Http,
}

/// An instance of a service.
#[derive(Debug, PartialEq, Eq)]
pub struct Instance {
    /// Where it is stored.
    pub origin: Origin,
    /// Its machine.
    pub machine: Arc<Machine>,
    /// Its ID on that machine.
    pub id: String,
    /// Its name, address, tags and metadata.
    pub stored: Arc<Stored<ServiceRecord>>,
    /// Its own checks.
    pub checks: Vec<Check>,
}

impl Instance {
    /// The instance of a key `NAME/ADDRESS:PORT`, which exists only while its check passes.
    pub fn of_entry(key: &str, (name, address): (&str, SocketAddr), stored: &Stored<Details>) -> Instance {
        let Details { check: url, tags, meta, .. } = stored.record.clone();
        let checks = vec![ReportedCheck { url, status: Status::Passing, output: String::new() }];
        let report = stored.derive(Report { tags, meta, checks });
        Instance { origin: Origin::Entry, ..Instance::of_report(key, (name, address), &report) }
    }

    /// The instance of a report. Its machine is its IP address, and its ID is its key.
    pub(super) fn of_report(
        key: &str,
        (name, address): (&str, SocketAddr),
        stored: &Stored<Report>,
    ) -> Instance {
        let Report { tags, meta, checks } = stored.record.clone();
        let count = checks.len();
        let check = |(position, ReportedCheck { url, status, output })| Check {
            id: default_check_id(key, position, count),
            stored: stored.derive(CheckRecord {
                service_id: key.to_owned(),
                name: default_check_name(name),
                r#type: check_type(&url).to_owned(),
                notes: url,
                status,
                output,
                ..CheckRecord::default()
            }),
            is_expired: false,
        };
        let record = ServiceRecord {
            name: name.to_owned(),
            address: address.ip().to_string(),
            port: address.port(),
            agent_address: Some(address.ip()),
            tags,
            meta,
            ..ServiceRecord::default()
        };
        Instance {
            origin: Origin::Report,
            machine: Machine::unregistered(address.ip().to_string()),
            id: key.to_owned(),
            stored: stored.derive(record),
            checks: checks.into_iter().take(CHECKS_MAX).enumerate().map(check).collect(),
        }
    }

    /// Its record.
    pub fn service(&self) -> &ServiceRecord {
        &self.stored.record
    }

    /// The checks of its machine, and its own.
    pub fn all_checks(&self) -> impl Iterator<Item = &Check> {
        self.machine.checks.iter().chain(&self.checks)
    }

    /// Its approximate size in a response, which repeats its node for each instance, and its tags for each
    /// check.
    pub fn response_bytes(&self) -> usize {
        self.machine.stored.as_ref().map_or(0, |node| node.memory_bytes)
            + self.stored.memory_bytes * (1 + self.checks.len())
            + self.all_checks().map(|check| check.stored.memory_bytes).sum::<usize>()
    }

    /// The state of its worst check.
    pub fn status(&self) -> Status {
        self.all_checks().map(Check::status).max().unwrap_or(Status::Passing)
    }

    /// Whether it is a report that claims health. That counts only beside an entry: a ring whose memory is
    /// full deletes the entry of a failed instance, but may refuse the new report.
    pub fn needs_entry(&self) -> bool {
        self.origin == Origin::Report && self.status() != Status::Critical
    }

    /// The address of its machine; empty if that is unknown.
    pub fn machine_address(&self) -> String {
        match &self.machine.stored {
            Some(node) => node.record.address.clone(),
            None => self.service().agent_address.map(|ip| ip.to_string()).unwrap_or_default(),
        }
    }

    /// Where clients reach it: at an IP address, or else at the host name in `Err`, which is empty if no
    /// address is known.
    pub fn host(&self) -> Result<IpAddr, &str> {
        let text = match (self.service().address.as_str(), &self.machine.stored) {
            ("", None) => return self.service().agent_address.ok_or(""),
            ("", Some(node)) => &node.record.address,
            (own, _) => own,
        };
        text.parse().map_err(|_| text)
    }

    /// `HOST:PORT`.
    pub fn address_text(&self) -> String {
        match self.host() {
            Ok(ip) => SocketAddr::new(ip, self.service().port).to_string(),
            Err(name) => format!("{name}:{}", self.service().port),
        }
    }

    /// Whether it has this tag, in any ASCII case.
    pub fn has_tag(&self, tag: &[u8]) -> bool {
        self.service().tags.iter().any(|own| own.as_bytes().eq_ignore_ascii_case(tag))
    }

    /// Its JSON for the command line and the dashboard.
    pub fn to_json(&self) -> Json {
        let check = |check: &Check| {
            let CheckRecord { name, notes, r#type, .. } = &check.stored.record;
            json!({
                "id": check.id, "name": name, "type": r#type, "notes": notes, "status": check.status(), "output": check.output(),
            })
        };
        let url = self
            .checks
            .first()
            .filter(|_| self.origin != Origin::Http)
            .map_or("", |c| &c.stored.record.notes);
        let ServiceRecord { name, tags, meta, .. } = self.service();
        json!({
            "name": name, "address": self.address_text(), "check": url, "tags": tags, "meta": meta, "node": self.machine.name,
            "id": self.id, "health": self.status(), "checks": self.all_checks().map(check).collect::<Json>(),
        })
    }
}

/// Joins the instances of entries and those of the registry. An instance with an entry and a report is listed
/// once: the report has more detail, but the entry decides whether it is healthy.
pub fn merge<'a>(
    entries: impl Iterator<Item = Instance>,
    registered: impl Iterator<Item = &'a Arc<Instance>>,
) -> Vec<Arc<Instance>> {
    let (reports, others): (Vec<_>, Vec<_>) = registered.partition(|i| i.origin == Origin::Report);
    let mut reports: BTreeMap<&str, _> = reports.into_iter().map(|i| (i.id.as_str(), i)).collect();
    let choose = |entry: Instance| match reports.remove(entry.id.as_str()) {
        Some(report) if report.needs_entry() => Arc::clone(report),
        Some(_) | None => Arc::new(entry),
    };
    let mut all: Vec<_> = entries.map(choose).collect();
    all.extend(reports.into_values().filter(|report| !report.needs_entry()).chain(others).cloned());
    all
}

/// Consul's ID for one of `count` checks that come with their instance.
pub fn default_check_id(service_id: &str, position: usize, count: usize) -> String {
    if count == 1 {
        format!("service:{service_id}")
    } else {
        format!("service:{service_id}:{}", position + 1)
    }
}

/// Consul's name for such a check.
pub fn default_check_name(service: &str) -> String {
    format!("Service '{service}' check")
}

/// The type of the check of a URL. Without one, only a lease keeps the instance registered.
pub fn check_type(url: &str) -> &'static str {
    match url.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase()).as_deref() {
        Some("http" | "https") => "http",
        Some("grpc" | "grpcs") => "grpc",
        Some("tcp") => "tcp",
        _ => "ttl",
    }
}
