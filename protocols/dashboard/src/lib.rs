//! The web dashboard: embedded pages, their JSON API, and the event stream that updates them.
//!
//! Invariants:
//! 1. A page sends requests only to the node that served it, and runs only the embedded scripts.
//! 2. Every change needs a POST, either with JSON or with a form that no browser sent.
//!
//! Assumes: the CSRF check in `auth` has already refused requests from other sites' pages.
//!
//! `port` attaches the dashboard to the client port, and this module routes its requests. The rest of a path
//! after `/ui/api/` is its *verb*. Status, members and ring use the same JSON as the command line prints.

mod assets;
mod backup;
mod bench;
mod browse;
mod chord;
mod collections;
mod fallback;
mod forms;
mod keys;
mod live;
mod overview;
mod paging;
mod port;
mod previews;
mod response;
mod transact;
mod transfers;
mod users;
mod values;

pub use port::protocol;

use auth::{Caller, Permission, set_cookie};
use bench::Bench;
use bytes::Bytes;
use errors::Diagnostic;
use formats::status;
use http::header::{self, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use http_server::body::{BodyError, ClientBody};
use messages::api::{NodeStats, ReplicaCounts};
use messages::{Reply, Request as CoreRequest};
use proto::v1;
use response::{Answer, JsonResponse, api_error_json, error_json, field, into_response, to_text};
use runtime::budget::{Account, Work};
use runtime::json_scan;
use serde_json::{Value as Json, json};
use service::Api;
use service::readiness::Readiness;
use std::sync::Arc;
use telemetry::metrics;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use transfers::Transfers;

/// The path to which Scalaris' index page posts its forms.
const FORMS_PATH: &str = "/index.yaws";
/// The path that clears the login cookie.
const LOGOUT_PATH: &str = "/ui/api/logout";
const HTML: &str = "text/html; charset=utf-8";
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The dashboard's request handler and shared state.
#[derive(Clone, Debug)]
struct Dashboard {
    api: Api,
    readiness: Readiness,
    shutdown: CancellationToken,
    bench: Bench,
    transfers: Transfers,
}

impl Dashboard {
    /// Whether this path needs authentication. Static files, `/metrics` and logout do not.
    fn needs_auth(path: &str) -> bool {
        let is_page = path == FORMS_PATH;
        path == "/events" || is_page || path.starts_with("/ui/api/") && path != LOGOUT_PATH
    }

    /// Whether this path belongs to the dashboard.
    fn serves(path: &str) -> bool {
        path == "/"
            || path == "/events"
            || path == "/metrics"
            || path.starts_with("/ui/")
            || assets::legacy_redirect(path).is_some()
    }

    /// The error response for a path for which [`Dashboard::serves`] holds.
    fn error_response(path: &str, report: &Diagnostic) -> Response<Body> {
        if path.starts_with("/ui/api/") {
            let (code, json) = error_json(report);
            return respond(code, "application/json", json.to_string());
        }
        respond(report.code.http, "text/plain; charset=utf-8", format!("{report}\n"))
    }

    /// Handles a request for a path for which [`Dashboard::serves`] holds.
    async fn handle(self: Arc<Self>, request: Request<&mut ClientBody>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        if let Some(verb @ ("login" | "logout")) = path.strip_prefix("/ui/api/") {
            return if is_read {
                Dashboard::error_response(&path, &wrong_method(request.method(), &path))
            } else {
                self.log_in(verb, &request)
            };
        }
        if path == backup::PATH && request.method() == Method::POST {
            return backup::download(&self.api).await;
        }
        if path == backup::COLLECTION_PATH && request.method() == Method::POST {
            let query = request.uri().query().map(str::to_owned);
            return backup::download_collection(&self.api, query.as_deref()).await;
        }
        if let Some(verb) = path.strip_prefix("/ui/api/") {
            let (code, text) = to_text(
                self.api.account(),
                if is_read {
                    self.handle_get(verb, request.uri().query()).await
                } else {
                    self.handle_post(verb, request).await
                },
            );
            return respond(code, "application/json", text);
        }
        if request.method() == Method::POST && path == FORMS_PATH {
            return self.form(request).await;
        }
        if !is_read {
            let report = wrong_method(request.method(), &path);
            return respond(405, "text/plain; charset=utf-8", format!("{report}\n"));
        }
        if let Some(to) = assets::legacy_redirect(&path) {
            let mut response = respond(308, "text/plain; charset=utf-8", format!("moved to {to}\n"));
            response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
            return response;
        }
        match path.as_str() {
            "/events" => match self.api.handle().caller().authorize(Permission::Monitor) {
                Ok(()) => self.events(live::Placement::of_query(request.uri().query())),
                Err(report) => Dashboard::error_response("/events", &report),
            },
            "/metrics" => {
                let scraper = self.scraper(&request);
                let page = self.api.metrics(&self.readiness, &scraper).await;
                respond(200, "text/plain; version=0.0.4; charset=utf-8", page)
            }
            path => match assets::find(path) {
                Some(a) => respond(200, a.content_type, a.text),
                None => respond(404, "text/plain; charset=utf-8", "no such dashboard file\n"),
            },
        }
    }

    /// Who asks for `/metrics`. The page needs no login, so a request that cannot be authenticated is not
    /// refused.
    fn scraper<B>(&self, request: &Request<B>) -> Caller {
        let (access, headers) = (&self.api.info().access, request.headers());
        let caller =
            access.check_rebinding(headers).and_then(|()| access.authenticate(headers, request.extensions()));
        caller.unwrap_or_else(|_| Caller::nobody())
    }

    /// Sets or clears the login cookie. A login request has already been authenticated by its token, like any
    /// other request.
    fn log_in<B>(&self, verb: &str, request: &Request<B>) -> Response<Body> {
        let caller = self.api.handle().caller();
        let (token, name) = if verb == "login" { (caller.token(), caller.name()) } else { (None, "") };
        let origin = request.headers().get(header::ORIGIN);
        let is_https = origin.is_some_and(|o| o.as_bytes().starts_with(b"https://"));
        let mut response = respond(200, "application/json", json!({ "user": name }).to_string());
        if let Some(cookie) = set_cookie(token, is_https) {
            response.headers_mut().insert(header::SET_COOKIE, cookie);
        }
        response
    }

    /// Starts an event stream, which holds one of the node's slots for viewers. `false` says that it is no
    /// stale read.
    fn events(self: Arc<Self>, placement: live::Placement) -> Response<Body> {
        let Some(slot) = self.api.account().try_enter(Work::Viewer, false) else {
            return respond(503, "text/plain; charset=utf-8", "too many dashboards are open on this node\n");
        };
        let mut response = Response::new(live::start_stream(self, placement, slot));
        set_headers(&mut response, "text/event-stream");
        response
    }

    /// The frequently changing state: status, members, internals, readiness and rates.
    async fn state(&self) -> Option<Json> {
        let overview = self.api.overview().await.ok()?;
        let status = &overview.status;
        let members = self.api.members().await.ok()?;
        let Ok(Reply::Stats(stats)) = self.api.handle().request(CoreRequest::Stats).await else {
            return None;
        };
        let under_replicated = status.availability.as_ref().map_or(0, |a| a.partitions_under_replicated);
        let checks = self.readiness.checks().await;
        let checks: Vec<Json> =
            checks.iter().map(|c| json!({ "name": c.name, "ok": c.is_ok, "reason": c.reason })).collect();
        let info = self.api.info();
        Some(json!({
            "status": status::status(status),
            "health": overview::health_json(&overview),
            "members": overview::members_json(&members, &overview, &info.history),
            "inside": internals_json(&stats, under_replicated, info.queued_messages()),
            "ready": checks,
            "rates": info.history.rates().json(),
        }))
    }

    async fn handle_get(&self, verb: &str, query: Option<&str>) -> JsonResponse {
        let caller = self.api.handle().caller();
        let user = json!({
            "user": caller.token().map(|_| caller.name()), "ring_name": self.api.info().settings.ring_name,
            "may_back_up": caller.may(Permission::Administer("")) && caller.may(Permission::Read(&[])),
            "has_destination": self.api.info().settings.backup.is_some(),
        });
        if let Err(report) = caller.authorize(Permission::Monitor) {
            // Such a user may still work with keys, and needs its name beside the button to log out.
            let (code, mut refusal) = error_json(&report);
            refusal["user"] = user["user"].clone();
            refusal["ring_name"] = user["ring_name"].clone();
            return (code, refusal);
        }
        match verb {
            "user" => (200, user),
            // The recent samples of the nodes' metrics, which are unrelated to the history of keys.
            "history" => {
                let history = &self.api.info().history;
                let node = query.and_then(|q| q.strip_prefix("node=")).filter(|n| !n.is_empty());
                let nodes: Vec<Json> = history
                    .nodes()
                    .into_iter()
                    .map(|(id, address)| json!({ "node": id, "overlay_address": address }))
                    .collect();
                let mut all = history.json(node);
                all["nodes"] = Json::Array(nodes);
                (200, all)
            }
            "transactions" => {
                let Ok(Reply::Status(s)) = self.api.handle().request(CoreRequest::Status).await else {
                    return error_json(&wrong_method(&Method::GET, "/ui/api/transactions"));
                };
                let me = v1::Node { id: s.node.id.to_string(), overlay_address: s.node.addr.to_string() };
                (200, self.api.activity_json(&me))
            }
            "transfers" => into_response(self.transfers.json(&self.api).await),
            "log" => {
                let after = query.and_then(|q| q.strip_prefix("after=")).and_then(|n| n.parse().ok());
                (200, json!({ "lines": self.api.info().log.json(after.unwrap_or(0)) }))
            }
            "bench" => self.bench.json(self.api.info().settings.allows_bench),
            "settings" => {
                let all = self.api.info().settings.effective.iter();
                let all: Vec<Json> = all
                    .map(|s| json!({ "name": s.name, "value": s.value, "origin": s.origin, "help": s.help }))
                    .collect();
                (200, json!({ "settings": all }))
            }
            other => error_json(&wrong_method(&Method::GET, &format!("/ui/api/{other}"))),
        }
    }

    async fn handle_post(&self, verb: &str, request: Request<&mut ClientBody>) -> JsonResponse {
        let kind = request.headers().get(header::CONTENT_TYPE).and_then(|t| t.to_str().ok());
        let kind = kind.and_then(|t| t.split(';').next()).unwrap_or_default().trim();
        if !kind.eq_ignore_ascii_case("application/json") {
            let cause = format!("its content type is {kind:?}");
            return error_json(&malformed_request(cause, "send JSON, as application/json; or use gRPC"));
        }
        // Base64 and JSON's escapes make a value longer.
        let limit = 2 * self.api.info().message_bytes_max();
        let body = match read_body(request.into_body(), limit).await {
            Ok(body) => body,
            Err(report) => return error_json(&report),
        };
        let account = self.api.account();
        if let Err(refusal) = account.with_room(|| admit(account, verb, &body)).await {
            return refusal;
        }
        let body: Json = match serde_json::from_slice(&body) {
            Ok(json) => json,
            Err(e) => return error_json(&malformed_request(e.to_string(), "send a JSON object")),
        };
        let may_bench = || self.api.handle().caller().authorize(Permission::Administer("benchmark"));
        match verb {
            "bench/start" | "bench/stop" if let Err(report) = may_bench() => error_json(&report),
            "locate" => into_response(self.locate(field(&body, "key")).await),
            "backup/save" => into_response(backup::save(&self.api).await),
            "backup/list" => into_response(backup::list(&self.api).await),
            "leave" => into_response(self.leave().await),
            "transact" => into_response(transact::handle(&self.api, &body).await),
            "browse" => into_response(browse::page(&self.api, &body).await),
            "previews" => into_response(previews::of_plain_keys(&self.api, &body).await),
            "users" => into_response(users::users(&self.api, &body).await),
            "roles" => into_response(users::roles(&self.api, &body).await),
            "bench/start" => into_response(self.bench.start(&self.api, &self.shutdown, &body)),
            "bench/stop" => self.bench.stop(),
            verb => match collections::handle(&self.api, verb, &body).await {
                Some(answer) => answer,
                None => keys::handle(&self.api, verb, &body).await,
            },
        }
    }

    /// Handles a form of Scalaris' index page.
    async fn form(&self, request: Request<&mut ClientBody>) -> Response<Body> {
        let began = Instant::now();
        let refused = |r: &Diagnostic| respond(r.code.http, "text/plain; charset=utf-8", format!("{r}\n"));
        if let Err(report) = forms::check_sender(request.headers()) {
            return refused(&report);
        }
        // Percent-encoding can triple the size.
        let limit = 3 * self.api.info().message_bytes_max();
        let body = match read_body(request.into_body(), limit).await {
            Ok(body) => body,
            Err(report) => return refused(&report),
        };
        let account = self.api.account();
        // A form is not parsed into a tree, so only the copies of its text need memory.
        let held = account.with_room(|| account.hold_text(body.len(), 0)).await;
        let form = match core::str::from_utf8(&body)
            .map_err(|e| forms::malformed(e.to_string()))
            .and_then(|text| held.and_then(|()| forms::parse(text)))
        {
            Ok(form) => form,
            Err(report) => return refused(&report),
        };
        let answer = forms::execute(&self.api, &form).await;
        let replicas = self.readiness.status().await.map_or(0, |s| u64::from(s.replication_factor));
        respond(200, HTML, forms::page(began.elapsed(), &forms::erlang_term(&form, &answer, replicas)))
    }

    async fn locate(&self, key: &str) -> Answer {
        Ok(formats::location::to_json(key, &self.api.locate(key).await.map_err(|e| api_error_json(&e))?))
    }

    /// Makes this node leave its ring, without forcing that. `clean` says whether it has handed over all its
    /// data.
    async fn leave(&self) -> Answer {
        let is_clean = self.api.leave_ring(false).await.map_err(|e| api_error_json(&e))?;
        Ok(json!({ "left": true, "clean": is_clean }))
    }
}

/// Reads a request body within the size and time limits.
async fn read_body(body: &mut ClientBody, limit: usize) -> Result<Bytes, Diagnostic> {
    body.read_to_end(limit).await.map_err(|error| match error {
        BodyError::Late(_) | BodyError::Broken(_) => {
            malformed_request(error.to_string(), "retry the request")
        }
        BodyError::TooLong(_) | BodyError::OverBudget(_) => error.into(),
    })
}

fn malformed_request(cause: String, fix: &str) -> Diagnostic {
    Diagnostic::new(errors::VALUE_MALFORMED, "malformed request", cause, fix)
}

fn wrong_method(method: &Method, path: &str) -> Diagnostic {
    Diagnostic::new(
        errors::PATH_UNKNOWN,
        format!("{path} does not support {method}"),
        "the dashboard has no such route",
        "open / in a browser",
    )
}

fn internals_json(i: &NodeStats, under_replicated: u32, messages_waiting: usize) -> Json {
    let ReplicaCounts { members, receiving_snapshot: receiving, former } = i.replicas;
    let rounds: serde_json::Map<String, Json> =
        i.rounds.iter().map(|(kind, n)| (kind.name().to_owned(), json!(n))).collect();
    json!({
        "replicas": { "voting": members, "receiving": receiving, "former": former },
        "partitions": i.partitions, "partitions_under_replicated": under_replicated,
        "partitions_led": i.partitions_led, "rounds": rounds, "operations_open": i.operations_open,
        "operations_waiting": i.operations_waiting, "records_in_flight": i.log_entries,
        "messages_waiting": messages_waiting, "handovers_running": i.snapshots_outgoing,
        "replacements_running": i.snapshots_incoming, "view_disagreements": i.partitions_misplaced,
        "resident_bytes": metrics::resident_bytes(),
    })
}

fn respond(code: u16, kind: &'static str, text: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(text.into())));
    *response.status_mut() = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    set_headers(&mut response, kind);
    response
}

fn set_headers(response: &mut Response<Body>, kind: &'static str) {
    let headers = response.headers_mut();
    for (name, value) in [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, CSP),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_FRAME_OPTIONS, "DENY"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

/// Checks the counts in a request's JSON and reserves the memory for parsing it.
fn admit(account: &Account, verb: &str, body: &[u8]) -> Result<(), JsonResponse> {
    let (tree_bytes, operations) = json_scan::measure(body, |array| {
        verb == "transact" && array.depth == 1 && array.name == b"operations"
    });
    transact::check_operations(operations)?;
    account.hold_text(body.len(), tree_bytes).map_err(|r| error_json(&r))
}
