//! Consul's HTTP API, under `/v1/` on the client port (`docs/reference/consul.md`).
//!
//! Invariants:
//! 1. A request without `stale` or `cached` is linearizable.
//! 2. Every route needs a permission on the collection behind it, and a blocking query checks it again before
//!    it answers.
//! 3. What is not supported is an error with status 501. Clients would take a 404 for a missing key, and an
//!    ignored filter for a match.
//!
//! `endpoint`, `params` and `body` parse a request. For services, `read` waits for the catalog, and `catalog`
//! and `agent` build the JSON. `registration` and `local` serve the agent that `identity` finds, and
//! `definition` decodes what it registers. `heartbeat` serves `kvnode agent`, which runs the same routes on
//! its own records through [`at_agent`]. `kv`, `session` and `txn` serve their routes from `keyspace`, which
//! keeps keys and sessions in a collection.

mod agent;
pub mod at_agent;
mod autopilot;
mod body;
mod catalog;
mod definition;
mod diagnostics;
mod endpoint;
mod entry;
mod floor;
mod heartbeat;
mod identity;
mod keyspace;
mod kv;
mod list_filter;
mod local;
mod params;
mod read;
mod registrar;
mod registration;
mod response;
mod session;
mod txn;

use auth::Caller;
use endpoint::{Endpoint, Selection};
use errors::Diagnostic;
use floor::Floor;
use formats::discovery::records::REGISTRY;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, Method, Request, Response};
use http_server::body::{ClientBody, drain_request};
use http_server::pages;
use http_server::protocol::{FromPublic, Protocol, ProtocolSetup, ResponseFuture, Route};
use identity::Agent;
use keyspace::Keyspace;
use keyspace::range_indexes::RangeIndexes;
use list_filter::ListFilter;
use params::Params;
use response::Error;
use runtime::budget::Account;
use runtime::task;
use serde_json::json;
use service::Api;
use service::discovery::access::{authorize_any_read, authorize_spelling};
use std::io;
use std::sync::Arc;
use store::Key;
use tonic::body::Body;

struct ConsulProtocol(Arc<Shared>);

/// What a node keeps between requests.
struct Shared {
    /// The source of the indexes that reads of keys report.
    indexes: RangeIndexes,
    /// The index floor of the catalog, which comes from two collections.
    catalog_floor: Floor<2>,
}

/// Consul's API on a node's client port.
pub fn protocol(setup: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    // A rehearsal runs no checks, because those in its backup name the services of production.
    if !setup.api.info().settings.is_rehearsal {
        task::spawn(crate::registrar::runner::run(setup.api.clone()));
    }
    let shared =
        Shared { indexes: RangeIndexes::new(&setup.api), catalog_floor: Floor::new(&setup.api, "catalog") };
    Ok(Box::new(ConsulProtocol(Arc::new(shared))))
}

impl Protocol for ConsulProtocol {
    /// The router does not authenticate, because Consul's clients have their own ways to send a token.
    fn route(&self, path: &str) -> Option<Route> {
        path.starts_with("/v1/").then(|| Route { from_public: FromPublic::Login, ..Route::default() })
    }

    fn call(&self, api: Api, request: Request<ClientBody>) -> ResponseFuture {
        // The default caller is the node itself, which may do anything. So each route has to authorize the
        // client that `answer` has authenticated (invariant 2).
        let (api, shared) = (api.on_behalf_of(Caller::default()), Arc::clone(&self.0));
        Box::pin(async move {
            let (head, mut body) = request.into_parts();
            let response = answer(&api, &shared, &head, &mut body).await.unwrap_or_else(Error::into_response);
            Ok(drain_request(response, body))
        })
    }

    fn error_response(&self, _: &str, report: &Diagnostic) -> Response<Body> {
        Error::from(report.clone()).into_response()
    }
}

/// Parses and authenticates a request, makes the checks that routes have in common, and runs its route.
async fn answer(
    api: &Api,
    shared @ Shared { indexes, .. }: &Shared,
    head: &Parts,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    if let Some(redirect) = response::redirect_to_clean_path(&head.uri) {
        return Ok(redirect);
    }
    let endpoint = Endpoint::parse(head.uri.path())?;
    if !endpoint.allows(&head.method) {
        return Err(Error::method_not_allowed(&head.method, endpoint.methods()));
    } else if head.method == Method::OPTIONS {
        return Ok(pages::options());
    }
    let mut params = Params::parse(head.uri.query().unwrap_or_default())?.with_headers(&head.headers);
    params.account = api.account().clone();
    let caller = api.account().log_in(authenticate(api, head, &params))?;
    let is_keys = matches!(endpoint, Endpoint::Kv(_) | Endpoint::Session(_) | Endpoint::Txn);
    let collection = if is_keys { &api.info().settings.consul_collection } else { REGISTRY };
    // This is a blocking query, which may wait for a change.
    if params.index > 0 {
        api.account().set_deadline(params.wait);
    }
    api.account().charge_to_collection(&Key::new(collection.as_bytes()));
    let (keyspace, datacenter) =
        (Keyspace::new(api, &caller, indexes), api.info().settings.discovery.datacenter.as_str());
    // A ring is one datacenter. The routes listed here ignore the parameter `dc`.
    if let Some(other) = params.datacenter.as_deref().filter(|name| !name.eq_ignore_ascii_case(datacenter))
        && !matches!(
            endpoint,
            Endpoint::AgentSelf | Endpoint::Datacenters | Endpoint::Members | Endpoint::Local(_)
        )
    {
        return Err(Error::unknown_datacenter(other, datacenter));
    }
    // A caller that may read only keys asks for these routes too, and needs no permission for services.
    if endpoint.describes_ring() && !keyspace.may_read_any() {
        authorize_any_read(&caller)?;
    }
    if matches!(endpoint, Endpoint::Kv(_) | Endpoint::Session(_)) && caller.token().is_none() {
        // A browser may send a GET for another site's page, and the router's CSRF check cannot judge a GET.
        // No other API returns keys for one.
        api.info().access.check_rebinding(&head.headers).map_err(|report| keyspace.refuse(report))?;
    }
    if endpoint.is_for_callers_machine() {
        // The route acts for the caller's machine, which is not known behind an untrusted proxy.
        identity::refuse_untrusted_proxy(head, api.info())?;
    }
    let own_agent = || Agent::of(head, &caller, api.info());
    // Both values ask that the instances on the caller's own machine come first.
    if matches!(params.near.as_deref(), Some("_agent" | "_ip")) {
        params.near = Some(own_agent()?.name);
    }
    match endpoint {
        Endpoint::Catalog(selection) => answer_from_catalog(api, shared, &caller, selection, &params).await,
        Endpoint::Datacenters => response::json(&[datacenter], &params),
        Endpoint::AgentSelf => response::json(&agent::describe(api, &own_agent()?.name).await?, &params),
        Endpoint::Members => agent::members(api, &caller, &params).await,
        Endpoint::HostHeartbeat => heartbeat::answer(api, &caller, &own_agent()?, &params, body).await,
        Endpoint::Permissions => response::json(&caller.service_permissions(), &params),
        Endpoint::RaftConfiguration => {
            let servers = agent::servers(api).await?;
            response::json(&json!({ "Servers": servers, "Index": 0 }), &params)
        }
        Endpoint::AutopilotHealth => agent::autopilot_health(api, &params).await,
        Endpoint::AutopilotConfiguration if head.method == Method::PUT => {
            autopilot::put(api, &caller, &params, body).await
        }
        Endpoint::AutopilotConfiguration => autopilot::get(api, &params).await,
        Endpoint::Local(route) => local::answer(api, &caller, &own_agent()?.name, &route, &params).await,
        Endpoint::Registration(route) => {
            registration::answer(api, &caller, &own_agent()?, &route, &params, body).await
        }
        Endpoint::Leader => response::json(&agent::leader(api).await?, &params),
        Endpoint::Peers => response::json(&agent::peers(api).await?, &params),
        Endpoint::Kv(key) => match head.method {
            Method::PUT => kv::put(&keyspace, &key, &params, body).await,
            Method::DELETE => kv::delete(&keyspace, &key, &params).await,
            _ => kv::get(&keyspace, &key, &params).await,
        },
        Endpoint::Session(route) => session::answer(&keyspace, &route, &own_agent()?, &params, body).await,
        Endpoint::Txn => txn::run(&keyspace, &params, body).await,
    }
}

async fn answer_from_catalog(
    api: &Api,
    shared: &Shared,
    caller: &Caller,
    selection: Selection,
    params: &Params,
) -> Result<Response<Body>, Error> {
    selection.authorize(caller)?;
    let filter = ListFilter::compile(catalog::schema_of(selection.form), params).await?;
    let (view, index) = read::read(api, &shared.catalog_floor, caller, &selection, params).await?;
    // Names match in any case, but a permission may hold only for the spelling that is registered.
    let selection = &selection.with_registered_spelling(&view);
    selection.service().map_or(Ok(()), |name| authorize_spelling(caller, &view, name))?;
    // A large response waits for a share of this node's time before it is rendered.
    read::await_turn(api, catalog::response_bytes(selection, &view)).await?;
    let mut response =
        catalog::render(selection, &view, &api.info().settings.discovery.datacenter, &filter, params).await?;
    response::add_query_headers(&mut response, index, view.age, params.catalog_consistency());
    response::add_catalog_headers(&mut response, view.age, params);
    Ok(response)
}

/// Decodes any bytes as each part of a request, and as each stored record.
pub fn fuzz(account: &Account, bytes: &[u8]) {
    if body::hold_tree(account, bytes).is_ok() {
        registration::fuzz(bytes);
        let _ = autopilot::decode(bytes);
        let _ = txn::decode(bytes);
        let _ = heartbeat::decode(bytes);
        let _ = session::decode(bytes, "");
    }
    consul_keys::layout::fuzz(bytes);
    // The client port limits the head of a request.
    if let Some(text) = core::str::from_utf8(bytes).ok().filter(|text| text.len() <= 64 << 10) {
        let _ = Params::parse(text);
        let _ = Endpoint::parse(&format!("/v1/{text}"));
    }
}

/// Finds the caller. A token in the parameter `token` or in `X-Consul-Token` replaces `Authorization`.
fn authenticate(api: &Api, head: &Parts, params: &Params) -> Result<Caller, Diagnostic> {
    let Some(bearer) = params.bearer(&head.headers) else {
        return api.info().access.authenticate(&head.headers, &head.extensions);
    };
    api.info().access.authenticate(&HeaderMap::from_iter([(AUTHORIZATION, bearer)]), &head.extensions)
}
