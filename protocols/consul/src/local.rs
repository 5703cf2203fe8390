//! The reads of `/v1/agent`: what the caller's agent has registered, as far as the caller may read it.

use crate::catalog::json;
use crate::endpoint::LocalRoute;
use crate::params::Params;
use crate::read::await_turn;
use crate::response::{self, Error};
use auth::Caller;
use errors::abbreviate;
use formats::discovery::instance::Instance;
use formats::discovery::records::Id;
use http::{Response, StatusCode};
use service::Api;
use service::discovery::access::{authorize_any_read, authorize_read};
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::body::Body;

pub(crate) async fn answer(
    api: &Api,
    caller: &Caller,
    agent: &str,
    route: &LocalRoute,
    params: &Params,
) -> Result<Response<Body>, Error> {
    authorize_any_read(caller)?;
    let registry = api.catalog().sync_registry().await?;
    if !matches!(route, LocalRoute::Service(_)) {
        await_turn(api, registry.services.of_node(agent).map(|(_, service)| service.size_bytes).sum())
            .await?;
    }
    let may_read = |instance: &&Instance| authorize_read(caller, Some(&instance.service().name)).is_ok();
    let readable = |id| registry.instance(id).map(Arc::as_ref).filter(may_read);
    let instances = || registry.services.of_node(agent).filter_map(|(id, _)| readable(id));
    match route {
        LocalRoute::Services => response::json(
            &instances().map(|i| (&i.id, json::agent_service(i))).collect::<BTreeMap<_, _>>(),
            params,
        ),
        LocalRoute::Service(local) => {
            let id = Id::new(agent, local);
            let unknown = || {
                Error::not_registered(
                    StatusCode::NOT_FOUND,
                    format!("unknown service ID: {}", abbreviate(local)),
                    &id,
                )
            };
            let instance = registry.instance(&id).map(Arc::as_ref).filter(may_read);
            response::json(&json::agent_service(instance.ok_or_else(unknown)?), params)
        }
        LocalRoute::Checks => {
            let own = registry.checks_of(&Id::new(agent, ""));
            let of_node =
                own.iter().filter(|_| authorize_read(caller, None).is_ok()).map(|check| (check, None));
            let all =
                of_node.chain(instances().flat_map(|i| i.checks.iter().map(move |check| (check, Some(i)))));
            response::json(
                &all.map(|(check, i)| (&check.id, json::check(agent, check, i))).collect::<BTreeMap<_, _>>(),
                params,
            )
        }
    }
}
