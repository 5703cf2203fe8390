//! The writes of `/v1/agent` and `/v1/catalog`. Each is decoded into a `RegistryChange` on one *node*, which
//! is here Consul's word for a machine. Consul's clients expect an agent on their own machine, so `Agent`
//! describes the machine that a request comes from, whether or not `kvnode agent` runs there.

use crate::body::{self, Members};
use crate::definition;
use crate::diagnostics::malformed;
use crate::endpoint::RegistrationRoute as Route;
use crate::identity::{Agent, node_name};
use crate::params::Params;
use crate::registrar::change::{Additions, MAINTENANCE, NewCheck, RegistryChange, maintenance_id};
use crate::response::{self, Error};
use auth::Caller;
use errors::Diagnostic;
use formats::discovery::instance::Machine;
use formats::discovery::records::{CheckRecord, Id, Kind, truncate_output};
use formats::discovery::registry::Registry;
use http::Response;
use http_server::body::ClientBody;
use service::Api;
use service::discovery::access::{authorize_any_write, may_read};
use std::sync::Arc;
use tonic::body::Body;

pub(crate) const BODY_BYTES_MAX: usize = 128 << 10;

pub(crate) async fn answer(
    api: &Api,
    caller: &Caller,
    agent: &Agent,
    route: &Route,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    authorize_any_write(caller)?;
    let body = body::read_json(body, BODY_BYTES_MAX).await?;
    let mut agent = agent.clone();
    if agent.address.is_none() && agent.is_named && *route == Route::Service {
        // A proxy may hide the address of a `kvnode agent`. Its heartbeats have stored that in its node's
        // record.
        let registry = api.catalog().sync_registry().await?;
        agent.address =
            registry.nodes.get(&Id::new(&agent.name, "")).and_then(|node| node.record.address.parse().ok());
    }
    let (node, change) = decode(route, &agent, params, &body, &api.info().settings.discovery.datacenter)?;
    let before = crate::registrar::commit::apply(api, caller, &node, &change).await?;
    crate::registrar::short_ttl::start_timers(api, &before, &node, &change);
    if let Route::RemoveService(local) | Route::RemoveCheck(local) = route {
        refuse_foreign_id(&before, caller, route, &Id::new(&node, local))?;
    }
    if matches!(route, Route::Catalog | Route::RemoveFromCatalog) {
        response::json(&true, params)
    } else {
        Ok(Response::new(Body::empty()))
    }
}

/// A deregistration that has removed nothing succeeds, unless the caller probably means the instance or check
/// with that ID on another machine. Consul would have removed that one, because all callers of one address
/// share its agent. A caller of `kvnode agent` always means that agent's host.
fn refuse_foreign_id(registry: &Registry, caller: &Caller, route: &Route, id: &Id) -> Result<(), Error> {
    let (kind, noun) = if matches!(route, Route::RemoveCheck(_)) {
        (Kind::Check, "check")
    } else {
        (Kind::Service, "service")
    };
    // `registry` is the state before the change. Either the ID existed, or the caller's machine has an agent.
    if registry.mod_revision(kind, id).is_some() || registry.host_health(&id.node).is_some() {
        return Ok(());
    }
    // Another machine is meant if it has the ID, and the caller may read its service. But one with a record
    // and no agent is from `catalog/register`, which no agent's route would change.
    let is_meant = |machine: &&Arc<Machine>| {
        let other = Id::new(&machine.name, &id.local);
        let owner = registry.owner_of(&other).filter(|_| kind == Kind::Check);
        let service = registry.services.get(owner.as_ref().unwrap_or(&other));
        registry.mod_revision(kind, &other).is_some()
            && (machine.stored.is_none() || registry.host_health(&machine.name).is_some())
            && may_read(caller, service.map(|service| service.record.name.as_str()))
    };
    let mut machines =
        registry.one_per_machine.iter().map(|instance| &instance.machine).chain(registry.machines(None));
    machines.find(is_meant).map_or(Ok(()), |owner| Err(Error::registered_elsewhere(noun, id, &owner.name)))
}

/// The node that a request changes, and how.
pub(crate) fn decode(
    route: &Route,
    agent: &Agent,
    params: &Params,
    body: &[u8],
    datacenter: &str,
) -> Result<(String, RegistryChange), Error> {
    let json = body::parse(body);
    let members = || Members::of(json.as_ref().map_err(Clone::clone)?, "the body");
    let change = match route {
        Route::Service => register(Additions {
            replaces_checks: params.replaces_checks,
            ..definition::agent_service(members()?, agent)?
        }),
        Route::RemoveService(id) => RegistryChange::RemoveService(id.clone()),
        Route::Check => register_check(definition::agent_check(members()?, agent)?),
        Route::RemoveCheck(id) => RegistryChange::RemoveCheck(id.clone()),
        Route::Heartbeat(id, Some(status)) => {
            RegistryChange::Heartbeat(id.clone(), *status, params.note.clone())
        }
        // The path names no status, so the body has it.
        Route::Heartbeat(id, None) => {
            let status = definition::status(members()?)?.ok_or_else(|| malformed("Status is missing"))?;
            RegistryChange::Heartbeat(id.clone(), status, members()?.text("Output")?.to_owned())
        }
        Route::Maintenance(service_id) => maintenance(service_id.as_deref(), params)?,
        Route::ForceLeave(node) => return Ok((node_name(node)?, RegistryChange::RemoveDeadHost)),
        Route::Catalog => {
            return Ok((
                catalog_node(members()?, datacenter)?,
                register(definition::catalog_entry(members()?)?),
            ));
        }
        Route::RemoveFromCatalog => {
            let change = match (members()?.text("ServiceID")?, members()?.text("CheckID")?) {
                ("", "") => RegistryChange::RemoveNode,
                ("", id) => RegistryChange::RemoveCheck(id.to_owned()),
                (id, _) => RegistryChange::RemoveService(id.to_owned()),
            };
            return Ok((catalog_node(members()?, datacenter)?, change));
        }
    };
    Ok((agent.name.clone(), change))
}

fn register(additions: Additions) -> RegistryChange {
    RegistryChange::Register(Box::new(additions))
}

fn register_check(check: NewCheck) -> RegistryChange {
    register(Additions { checks: vec![check], ..Additions::default() })
}

fn catalog_node(members: Members<'_>, datacenter: &str) -> Result<String, Error> {
    body::refuse_other_catalog(members)?;
    match members.text("Datacenter")? {
        asked if asked.is_empty() || asked.eq_ignore_ascii_case(datacenter) => {
            Ok(node_name(members.text("Node")?)?)
        }
        other => Err(Error::unknown_datacenter(other, datacenter)),
    }
}

/// Maintenance mode is a critical check with an ID that clients know.
fn maintenance(service_id: Option<&str>, params: &Params) -> Result<RegistryChange, Diagnostic> {
    let (id, name) = match service_id {
        Some(id) => (maintenance_id(id), "Service Maintenance Mode"),
        None => (maintenance_id(""), "Node Maintenance Mode"),
    };
    if !params.enable.ok_or_else(|| malformed("the parameter enable is missing"))? {
        return Ok(match service_id {
            Some(service_id) => RegistryChange::RemoveServiceCheck(service_id.to_owned(), id),
            None => RegistryChange::RemoveCheck(id),
        });
    }
    let default_reason = format!(
        "Maintenance mode is enabled for this {}, but no reason was provided. This is a default message.",
        service_id.map_or("node", |_| "service")
    );
    let record = CheckRecord {
        service_id: service_id.unwrap_or_default().to_owned(),
        name: name.to_owned(),
        notes: truncate_output(if params.note.is_empty() { &default_reason } else { &params.note }),
        r#type: MAINTENANCE.to_owned(),
        ..CheckRecord::default()
    };
    Ok(register_check(NewCheck { id, record, probe: None }))
}

/// Decodes any bytes as each body, and as each record of the registry.
pub(crate) fn fuzz(bytes: &[u8]) {
    if bytes.len() > BODY_BYTES_MAX {
        return;
    }
    let agent = Agent {
        name: "agent".to_owned(),
        address: Some([10, 2, 1, 7].into()),
        process: Some(String::new()),
        ..Agent::default()
    };
    for route in [
        Route::Service,
        Route::Check,
        Route::Heartbeat(String::new(), None),
        Route::Catalog,
        Route::RemoveFromCatalog,
    ] {
        let _ = decode(&route, &agent, &Params::default(), bytes, "dc1");
    }
    formats::discovery::registry::fuzz(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only decodes, so no check is run.
    fn refusal(check: &str) -> (u16, String) {
        let agent =
            Agent { name: "agent".to_owned(), address: Some([10, 2, 1, 7].into()), ..Agent::default() };
        let body = format!(r#"{{"Name":"web","Check":{{"Interval":"1s",{check}}}}}"#);
        let error = decode(&Route::Service, &agent, &Params::default(), body.as_bytes(), "dc1").unwrap_err();
        let text = format!("{error:?}");
        (error.into_response().status().as_u16(), text)
    }

    #[test]
    fn a_check_that_must_not_or_cannot_be_run_is_refused() {
        for (check, status, cause) in [
            (r#""HTTP":"http://169.254.0.7/""#, 400, "link-local"),
            (r#""TCP":"[fe80::7]:80""#, 400, "link-local"),
            (r#""GRPC":"[::ffff:169.254.0.7]:80/a""#, 400, "link-local"),
            (r#""Args":["true"]"#, 501, "--script-checks"),
            (r#""HTTP":"file:///etc/passwd""#, 400, "http://"),
            (r#""HTTP":"http://web/","Header":{"A":["b\r\nC: d"]}"#, 400, "header A"),
            (r#""HTTP":"http://web/","TTL":"5s""#, 400, "either a TTL"),
            (r#""HTTPS":"https://web/""#, 400, "unknown field"),
        ] {
            let refusal = refusal(check);
            assert!(refusal.0 == status && refusal.1.contains(cause), "{check}: {refusal:?}");
        }
    }
}
