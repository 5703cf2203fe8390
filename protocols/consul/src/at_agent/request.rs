//! Decodes the requests of Consul's API that an agent can answer itself: those about the service instances
//! and checks of its host. The agent forwards any other request to a node.
//!
//! A *subject* is one thing that a write can change: an instance, a check, or the state of a TTL check. Its
//! *definition* is a request that sets only that subject, which the agent can store and send again.

use super::definition::{Definition, Subject};
use crate::body::{self, Members};
use crate::endpoint::{Endpoint, LocalRoute, RegistrationRoute};
use crate::identity::Agent;
use crate::params::Params;
use crate::registrar::change::RegistryChange;
use crate::registration::{self, BODY_BYTES_MAX};
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Method, Request};
use runtime::budget::Account;
use std::net::Ipv4Addr;

/// A request about the instances and checks of the agent's host.
pub enum HostRequest {
    /// It reads them.
    Read(Box<HostRead>),
    /// It changes them.
    Write(HostWrite),
}

/// A read of a host's instances and checks.
pub struct HostRead {
    pub(super) route: LocalRoute,
    pub(super) params: Params,
}

/// A registration, a deregistration, maintenance mode or the update of a TTL check.
pub struct HostWrite {
    pub(super) change: RegistryChange,
    pub(super) datacenter: Option<String>,
    /// The subjects that the write changes, each with its new definition, or with `None` if it is removed.
    pub parts: Vec<(Subject, Option<Definition>)>,
}

/// The value of `Authorization` that identifies the same user as the request does. It is empty for an
/// anonymous caller.
pub fn authorization(request: &Request<Bytes>) -> String {
    let params = Params::parse(request.uri().query().unwrap_or_default()).unwrap_or_default();
    let header = params.bearer(request.headers()).or_else(|| request.headers().get(AUTHORIZATION).cloned());
    header.map(|header| String::from_utf8_lossy(header.as_bytes()).into_owned()).unwrap_or_default()
}

impl HostRequest {
    /// Decodes a request about the host. `None` leaves it to a node: it has another route, is malformed or
    /// too large, asks for `OPTIONS`, or has a `//` in its path, which the node redirects. `account` pays for
    /// the response.
    pub fn decode(request: &Request<Bytes>, account: &Account) -> Option<HostRequest> {
        let (path, method) = (request.uri().path(), request.method());
        let endpoint = Endpoint::parse(path).ok().filter(|endpoint| endpoint.allows(method))?;
        if method == Method::OPTIONS || path.contains("//") || request.body().len() > BODY_BYTES_MAX {
            return None;
        }
        let params = Params::parse(request.uri().query().unwrap_or_default()).ok()?;
        let params = Params { account: account.clone(), ..params.with_headers(request.headers()) };
        if let Endpoint::Local(route) = endpoint {
            return Some(HostRequest::Read(Box::new(HostRead { route, params })));
        }
        let Endpoint::Registration(route) = endpoint else { return None };
        HostWrite::decode(&route, params, request.body()).map(HostRequest::Write)
    }
}

impl HostWrite {
    fn decode(route: &RegistrationRoute, params: Params, body: &[u8]) -> Option<HostWrite> {
        if matches!(route, RegistrationRoute::Catalog | RegistrationRoute::RemoveFromCatalog) {
            return None;
        }
        // This is a placeholder agent for decoding. It has an address so that an instance needs none of its
        // own, and a process so that script checks are accepted.
        let address = Some(Ipv4Addr::LOCALHOST.into());
        let agent = Agent { address, origin: address, process: Some(String::new()), ..Agent::default() };
        let (_, change) = registration::decode(route, &agent, &params, body, "").ok()?;
        let parts = match &change {
            RegistryChange::Register(additions) if additions.is_maintenance() => {
                let check = additions.checks.first()?;
                vec![(Subject::Check(check.id.clone()), Some(Definition::of_maintenance(check)))]
            }
            RegistryChange::Register(additions) => {
                let json = body::parse(body).ok()?;
                let parts = Definition::split(Members::of(&json, "the body").ok()?, additions)?;
                parts.into_iter().map(|(subject, definition)| (subject, Some(definition))).collect()
            }
            RegistryChange::RemoveService(id) => vec![(Subject::Service(id.clone()), None)],
            RegistryChange::RemoveCheck(id) | RegistryChange::RemoveServiceCheck(_, id) => {
                vec![(Subject::Check(id.clone()), None)]
            }
            RegistryChange::Heartbeat(id, status, output) => {
                vec![(Subject::TtlState(id.clone()), Some(Definition::of_ttl_state(id, *status, output)))]
            }
            RegistryChange::RemoveNode
            | RegistryChange::KeepHostAlive(..)
            | RegistryChange::RemoveDeadHost
            | RegistryChange::RemoveOwnHost(..) => return None,
        };
        Some(HostWrite { change, datacenter: params.datacenter, parts })
    }

    /// Whether it registers an instance or a check. Other writes must work when memory is full.
    pub fn is_registration(&self) -> bool {
        matches!(&self.change, RegistryChange::Register(additions) if !additions.is_maintenance())
    }

    /// Whether it only updates a TTL check.
    pub fn is_ttl_update(&self) -> bool {
        matches!(self.change, RegistryChange::Heartbeat(..))
    }

    /// The subjects that the write changes, and those that must exist for it to succeed.
    pub fn subjects(&self) -> Vec<Subject> {
        let mut subjects = Vec::from_iter(self.parts.iter().map(|(subject, _)| subject.clone()));
        if let RegistryChange::Register(additions) = &self.change {
            subjects.extend(
                additions.checks.first().map(|check| Subject::Service(check.record.service_id.clone())),
            );
        } else if let RegistryChange::RemoveServiceCheck(service_id, _) = &self.change {
            subjects.push(Subject::Service(service_id.clone()));
        } else if let RegistryChange::Heartbeat(id, ..) = &self.change {
            subjects.push(Subject::Check(id.clone()));
        }
        subjects
    }

    /// Whether it has checks that the agent has to run, such as HTTP or script checks.
    pub fn has_probes(&self) -> bool {
        matches!(&self.change, RegistryChange::Register(new) if new.checks.iter().any(|check| check.probe.is_some()))
    }

    /// The commands of its script checks.
    pub fn commands(&self) -> Vec<Vec<String>> {
        let RegistryChange::Register(additions) = &self.change else { return Vec::new() };
        let probes = additions.checks.iter().filter_map(|check| check.probe.as_ref());
        probes.map(|probe| probe.definition.command.clone()).filter(|command| !command.is_empty()).collect()
    }
}
