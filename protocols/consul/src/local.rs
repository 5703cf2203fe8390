//! The reads of `/v1/agent`: what the caller's agent has registered, as far as the caller may read it.

use crate::catalog::json::{self, PlacedCheck};
use crate::catalog::schema;
use crate::endpoint::LocalRoute;
use crate::list_filter::ListFilter;
use crate::params::Params;
use crate::read::await_turn;
use crate::registrar::change::MAINTENANCE;
use crate::response::{self, Error};
use auth::Caller;
use errors::abbreviate;
use formats::discovery::instance::{Check, Instance};
use formats::discovery::records::{Id, Status};
use formats::discovery::registry::Registry;
use http::{HeaderValue, Response, StatusCode};
use serde::Serialize;
use service::Api;
use service::discovery::access::{authorize_any_read, may_read};
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::body::Body;

/// Answers at a node. `agent` is the name of the caller's host, which Consul calls a node too.
pub(crate) async fn answer(
    api: &Api,
    caller: &Caller,
    agent: &str,
    route: &LocalRoute,
    params: &Params,
) -> Result<Response<Body>, Error> {
    authorize_any_read(caller)?;
    let registry = api.catalog().sync_registry().await?;
    // The other routes may render all instances of the host, so a large one waits for its turn at the CPU.
    if !matches!(route, LocalRoute::Service(_) | LocalRoute::HealthById(_)) {
        await_turn(api, registry.services.of_node(agent).map(|(_, service)| service.memory_bytes).sum())
            .await?;
    }
    render(&registry, &api.info().settings.discovery.datacenter, caller, agent, route, params).await
}

/// Answers from a node's registry, or from an agent's own.
pub(crate) async fn render(
    registry: &Registry,
    datacenter: &str,
    caller: &Caller,
    agent: &str,
    route: &LocalRoute,
    params: &Params,
) -> Result<Response<Body>, Error> {
    // An empty ID names the host itself.
    let mut node_checks = registry.checks_of(&Id::new(agent, ""));
    node_checks.retain(|check| !check.stored.record.is_host_health());
    let local = Local { registry, caller, agent, datacenter, node_checks };
    match route {
        LocalRoute::Services => {
            let filter = ListFilter::compile(schema::service, params).await?;
            let kept = filter.keep(local.instances(), json::agent_service).await?;
            let by_id: BTreeMap<_, _> =
                kept.iter().map(|i| (&i.id, json::local_service(i, datacenter))).collect();
            response::json(&by_id, params)
        }
        LocalRoute::Service(id) => {
            response::json(&json::local_service(local.instance(id)?, datacenter).with_content_hash(), params)
        }
        LocalRoute::Checks => {
            let filter = ListFilter::compile(schema::check, params).await?;
            let kept = filter.keep(local.checks(&local.instances()), json::check).await?;
            let by_id: BTreeMap<_, _> = kept.iter().map(|check| (&check.1.id, json::check(*check))).collect();
            response::json(&by_id, params)
        }
        LocalRoute::HealthById(id) => {
            let instance = local.readable(&Id::new(agent, id));
            health_response(
                &instance.map(|instance| local.health(instance)),
                state(instance.as_slice()),
                params,
            )
        }
        LocalRoute::HealthByName(name) => {
            let mut instances = local.instances();
            instances.retain(|instance| instance.service().name == *name);
            let healths: Vec<_> = instances.iter().map(|instance| local.health(instance)).collect();
            health_response(&healths, state(&instances), params)
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Health<'a> {
    aggregated_status: &'static str,
    service: json::LocalService<'a>,
    checks: Vec<json::Check<'a>>,
}

/// The HTTP status and the name of the worst state of these instances.
fn state(instances: &[&Instance]) -> (StatusCode, &'static str) {
    let is_in_maintenance =
        instances.iter().flat_map(|i| i.all_checks()).any(|check| check.stored.record.r#type == MAINTENANCE);
    match instances.iter().map(|instance| instance.status()).max() {
        None => (StatusCode::NOT_FOUND, "not found"),
        Some(_) if is_in_maintenance => (StatusCode::SERVICE_UNAVAILABLE, MAINTENANCE),
        Some(state @ Status::Critical) => (StatusCode::SERVICE_UNAVAILABLE, state.name()),
        Some(state @ Status::Warning) => (StatusCode::TOO_MANY_REQUESTS, state.name()),
        Some(state @ Status::Passing) => (StatusCode::OK, state.name()),
    }
}

/// A response whose HTTP status shows the state, because load balancers read only that.
fn health_response(
    json: &impl Serialize,
    (status, state): (StatusCode, &'static str),
    params: &Params,
) -> Result<Response<Body>, Error> {
    let mut response =
        if params.is_text { response::raw(state.as_bytes(), params)? } else { response::json(json, params)? };
    *response.status_mut() = status;
    response.headers_mut().insert("x-consul-reason", HeaderValue::from_static(state));
    Ok(response)
}

/// One agent's part of the registry, as a caller sees it.
struct Local<'a> {
    registry: &'a Registry,
    caller: &'a Caller,
    agent: &'a str,
    datacenter: &'a str,
    /// The checks of the machine itself. As in Consul, they lack the check of the agent's own health.
    node_checks: Vec<Check>,
}

impl Local<'_> {
    fn readable(&self, id: &Id) -> Option<&Instance> {
        let instance = self.registry.instance(id).map(Arc::as_ref);
        instance.filter(|instance| may_read(self.caller, Some(&instance.service().name)))
    }

    fn instances(&self) -> Vec<&Instance> {
        self.registry.services.of_node(self.agent).filter_map(|(id, _)| self.readable(id)).collect()
    }

    fn instance(&self, local: &str) -> Result<&Instance, Error> {
        let id = Id::new(self.agent, local);
        let text = || format!("unknown service ID: {}", abbreviate(local));
        self.readable(&id).ok_or_else(|| Error::not_registered(StatusCode::NOT_FOUND, text(), &id))
    }

    /// The checks of the node and of these instances.
    fn checks<'a>(&'a self, instances: &[&'a Instance]) -> Vec<PlacedCheck<'a>> {
        // The host's checks belong to no service (`None`), and need the permission to read all services.
        let of_node = self.node_checks.iter().filter(|_| may_read(self.caller, None));
        let of_instances = instances.iter().copied().flat_map(json::instance_checks);
        of_node.map(|check| (self.agent, check, None)).chain(of_instances).collect()
    }

    fn health<'a>(&'a self, instance: &'a Instance) -> Health<'a> {
        let checks = self.checks(&[instance]).into_iter().map(json::check).collect();
        Health {
            aggregated_status: state(&[instance]).1,
            service: json::local_service(instance, self.datacenter),
            checks,
        }
    }
}
