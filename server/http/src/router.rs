//! The slow-path router for all gRPC services and HTTP pages.
//!
//! The `kvnode.v1` services are called directly, without middleware. Everything else is dispatched through a
//! short table.

use super::accounted_body::account_response;
use super::refusal::refuse;
use super::{ClientBody, ClientIdentity, Readiness, admission, deadline, drain_request, pages};
use crate::access::Caller;
use crate::dashboard::Dashboard;
use crate::error::{self, Diagnostic};
use crate::etcd::EtcdEndpoint;
use crate::grpc::{Api, ApiError, OverConnectionLimit, TRANSACTION_BYTES_MAX, request_check};
use crate::jsonrpc::JsonRpc;
use crate::memory_budget::ConnectionQuota;
use crate::offload::{self, GrpcRequestBody};
use crate::request_budget;
use core::convert::Infallible;
use core::pin::Pin;
use core::time::Duration;
use http::{HeaderValue, Method, Request, Response};
use hyper::body::Incoming;
use proto::unary::RequestCheck;
use std::io;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Status;
use tonic::body::Body;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tower_service::Service;

pub(super) type ResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;
type Handler = Box<dyn Fn(&Api, Request<ClientBody>) -> ResponseFuture + Send + Sync>;

/// A gRPC service.
struct GrpcRoute {
    /// The path prefix of its methods.
    prefix: &'static str,
    /// Whether it needs no authentication, because it reveals nothing about the ring or its keys.
    is_public: bool,
    handler: Handler,
}

/// Routes requests. Each connection has a clone, and the clones share their handlers.
#[derive(Clone)]
pub(super) struct Router {
    /// Acts as the anonymous caller.
    api: Api,
    services: Arc<[GrpcRoute]>,
    pages: Arc<pages::ProbePages>,
    dashboard: Arc<Dashboard>,
    scalaris: Arc<JsonRpc>,
    pub(super) etcd: Arc<EtcdEndpoint>,
    message_bytes_max: usize,
    request_check: RequestCheck,
    /// This connection's share of the memory budget.
    pub(super) quota: ConnectionQuota,
    /// The connection limit, if this connection exceeds it. Its calls are then rejected.
    pub(super) refused_above: Option<usize>,
    pub(super) identity: ClientIdentity,
    /// When this connection was accepted.
    pub(super) opened_at: Instant,
}

impl Router {
    pub(super) fn new(
        api: &Api,
        readiness: Readiness,
        health: HealthReporter,
        dashboard: Arc<Dashboard>,
    ) -> io::Result<Router> {
        let reflection = || {
            tonic_reflection::server::Builder::configure()
                .register_encoded_file_descriptor_set(proto::v1::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(proto::etcd::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        };
        let v1 = reflection().build_v1().map_err(io::Error::other)?;
        let v1alpha = reflection().build_v1alpha().map_err(io::Error::other)?;
        let health = HealthServer::new(HealthService::from_health_reporter(health));
        let api = api.on_behalf_of(Caller::UNAUTHENTICATED);
        Ok(Router {
            services: Arc::new([
                authenticated_route("/kvnode.v1.Kv/", Api::kv),
                authenticated_route("/kvnode.v1.Cluster/", Api::cluster),
                authenticated_route("/kvnode.v1.Transactions/", Api::transactions),
                authenticated_route("/kvnode.v1.Collections/", Api::collections_service),
                public_route("/grpc.health.v1.Health/", health),
                public_route("/grpc.reflection.v1.ServerReflection/", v1),
                public_route("/grpc.reflection.v1alpha.ServerReflection/", v1alpha),
            ]),
            message_bytes_max: api.info().message_bytes_max(),
            request_check: request_check(api.info()),
            refused_above: None,
            quota: ConnectionQuota::default(),
            identity: ClientIdentity::Anonymous,
            opened_at: Instant::now(),
            scalaris: Arc::new(JsonRpc::new(&api)),
            etcd: Arc::new(EtcdEndpoint::new(&api, readiness.clone())?),
            pages: Arc::new(pages::ProbePages::new(readiness)),
            dashboard,
            api,
        })
    }
}

/// A route to a service that runs with the caller's permissions.
fn authenticated_route<S>(prefix: &'static str, service: fn(&Api) -> S) -> GrpcRoute
where
    S: Service<Request<GrpcRequestBody>, Response = Response<Body>, Error = Infallible> + 'static,
    S::Future: Send + 'static,
{
    let handler = move |api: &Api, request: Request<ClientBody>| -> ResponseFuture {
        Box::pin(service(api).call(request.map(GrpcRequestBody::new)))
    };
    GrpcRoute { prefix, is_public: false, handler: Box::new(handler) }
}

/// A route to a service that needs no authentication.
fn public_route<S>(prefix: &'static str, service: S) -> GrpcRoute
where
    S: Service<Request<GrpcRequestBody>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send + 'static,
{
    let handler = move |_: &Api, request: Request<ClientBody>| -> ResponseFuture {
        Box::pin(service.clone().call(request.map(GrpcRequestBody::new)))
    };
    GrpcRoute { prefix, is_public: true, handler: Box::new(handler) }
}

impl hyper::service::Service<Request<Incoming>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, mut request: Request<Incoming>) -> ResponseFuture {
        self.identity.attach_to(&mut request);
        self.answer(request.map(|body| ClientBody::http1(body, self.quota.new_reservation())))
    }
}

impl Router {
    /// Runs the CSRF check, then identifies the caller. gRPC requests must have the gRPC content type: a
    /// browser sends that cross-site only after a CORS preflight, which this server never approves.
    fn authenticate(&self, request: &Request<ClientBody>) -> Result<Caller, Diagnostic> {
        if self.identity == ClientIdentity::RejectedPlaintext {
            let needed = tls::Error::OnlyTls;
            let message = "this node requires TLS";
            return Err(Diagnostic::new(error::TLS_REQUIRED, message, needed.to_string(), needed.fix()));
        }
        let access = &self.api.info().access;
        access.check_csrf(request)?;
        let path = request.uri().path();
        let service = self.service(path);
        if service.is_some() && !is_grpc(request) {
            return Err(Diagnostic::new(
                error::NOT_GRPC,
                format!("{path} accepts only gRPC calls; nothing was done"),
                "the request's content type is not application/grpc",
                "use a gRPC client; with 'curl', use the Scalaris JSON-RPC API (see docs/scalaris.md)",
            ));
        }
        let needs_auth = match service {
            Some(service) => !service.is_public,
            None => scalaris::Page::at(path).is_some() || Dashboard::needs_auth(path),
        };
        if needs_auth && request.method() != Method::OPTIONS {
            access.authenticate(request.headers(), request.extensions())
        } else {
            Ok(Caller::UNAUTHENTICATED)
        }
    }

    fn service(&self, path: &str) -> Option<&GrpcRoute> {
        self.services.iter().find(|s| path.starts_with(s.prefix))
    }

    /// The JSON-RPC handler for a request that cannot be cross-site; `None` if authentication fails.
    pub(super) fn scalaris_for(&self, headers: &[httparse::Header<'_>]) -> Option<Arc<JsonRpc>> {
        let access = &self.api.info().access;
        if let Some(pages) = self.scalaris_for_all() {
            return Some(pages);
        }
        let mut request =
            headers.iter().fold(Request::builder(), |r, h| r.header(h.name, h.value)).body(()).ok()?;
        self.identity.attach_to(&mut request);
        let caller = access.authenticate(request.headers(), request.extensions()).ok()?;
        Some(Arc::new(self.scalaris.on_behalf_of(caller)))
    }

    /// The shared JSON-RPC handler, if authentication is off.
    pub(super) fn scalaris_for_all(&self) -> Option<Arc<JsonRpc>> {
        (!self.api.info().access.has_users()).then(|| Arc::clone(&self.scalaris))
    }

    /// Serves a request. It counts against the memory budget until it is answered, then its response until sent.
    pub(super) fn answer(&self, mut request: Request<ClientBody>) -> ResponseFuture {
        let (quota, is_grpc) = (self.quota.clone(), is_grpc(&request));
        let reservation = request.body().reservation().unwrap_or_else(|| quota.new_reservation());
        let builds_value_trees = request.uri().path().starts_with("/kvnode.v1.");
        request.extensions_mut().insert(self.request_check.clone());
        let answer = request_budget::scope(reservation.clone(), builds_value_trees, self.route(request));
        Box::pin(async move {
            answer.await.map(|response| account_response(response, reservation, quota, is_grpc))
        })
    }

    fn route(&self, mut request: Request<ClientBody>) -> ResponseFuture {
        let caller = match self.authenticate(&request) {
            Ok(caller) => caller,
            Err(report) => return Box::pin(core::future::ready(Ok(refuse(request, report)))),
        };
        // A retried commit may already have been applied, so it must not be rejected unread.
        let is_transaction = request.uri().path().starts_with("/kvnode.v1.Transactions/");
        if let Some(limit) = self.refused_above
            && is_grpc(&request)
        {
            if !is_transaction {
                return Box::pin(core::future::ready(Ok(admission::refusal(limit))));
            }
            request.extensions_mut().insert(OverConnectionLimit(limit));
        }
        let path = request.uri().path();
        let deadline = deadline::from_headers(request.headers());
        let limit = if is_transaction { TRANSACTION_BYTES_MAX } else { self.message_bytes_max };
        if let Some(service) = self.service(path) {
            let answer = (service.handler)(&self.api.on_behalf_of(caller), request);
            return with_optional_deadline(
                deadline,
                offload::run_call(async move { answer.await.map(|r| explain_size_error(r, limit)) }),
            );
        }
        if EtcdEndpoint::serves(path) {
            let etcd = Arc::clone(&self.etcd);
            return with_optional_deadline(
                deadline,
                offload::run_call(async move { Ok(etcd.handle(request).await) }),
            );
        }
        if let Some(page) = scalaris::Page::at(path) {
            let scalaris = self.scalaris.on_behalf_of(caller);
            return Box::pin(offload::run_call(async move { Ok(scalaris.handle(page, request).await) }));
        }
        if is_grpc(&request) {
            let status: Status = ApiError::from(unknown_path(path)).into();
            return Box::pin(core::future::ready(Ok(status.into_http())));
        }
        if request.method() == Method::OPTIONS && (path == "*" || Dashboard::serves(path)) {
            return Box::pin(core::future::ready(Ok(pages::options())));
        }
        if Dashboard::serves(path) {
            let dashboard = match Dashboard::needs_auth(path) {
                true => Arc::new(self.dashboard.on_behalf_of(caller)),
                false => Arc::clone(&self.dashboard),
            };
            return Box::pin(offload::run_call(async move {
                let (head, mut body) = request.into_parts();
                let answer = dashboard.handle(Request::from_parts(head, &mut body)).await;
                Ok(drain_request(answer, body))
            }));
        }
        let pages = Arc::clone(&self.pages);
        Box::pin(async move {
            let answer = pages.answer(&request).await;
            Ok(drain_request(answer, request.into_body()))
        })
    }
}

/// Applies the deadline, which also covers the wait for an offload permit.
fn with_optional_deadline<F>(deadline: Option<Duration>, answer: F) -> ResponseFuture
where
    F: Future<Output = Result<Response<Body>, Infallible>> + Send + 'static,
{
    match deadline {
        Some(d) => Box::pin(deadline::with_deadline(d, answer)),
        None => Box::pin(answer),
    }
}

/// Whether the request has the gRPC content type.
pub(super) fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(http::header::CONTENT_TYPE);
    kind.is_some_and(|t| t.as_bytes().starts_with(b"application/grpc"))
}

/// The error for an unknown path.
pub(super) fn unknown_path(path: &str) -> Diagnostic {
    let shown: String = path.chars().take(200).collect();
    Diagnostic::new(
        error::PATH_UNKNOWN,
        format!("nothing is served at {shown}"),
        "this port serves gRPC (kvnode.v1.Kv, kvnode.v1.Transactions, kvnode.v1.Collections, kvnode.v1.Cluster, grpc.health.v1.Health, \
         reflection), Scalaris' JSON-RPC (/jsonrpc.yaws, /api/tx.yaws and others) and the pages /, /metrics, /livez \
         and /readyz",
        "open / in a browser, or list the services with 'grpcurl -plaintext ADDRESS list'",
    )
}

/// tonic rejects oversized messages with a bare OUT_OF_RANGE. This replaces it with the standard size error.
fn explain_size_error(response: Response<Body>, limit: usize) -> Response<Body> {
    let out_of_range = HeaderValue::from_static("11");
    let headers = response.headers();
    if headers.get("grpc-status") != Some(&out_of_range) || headers.contains_key("grpc-status-details-bin") {
        return response;
    }
    let report = Diagnostic::new(
        error::VALUE_TOO_LONG,
        "the request is too long; nothing was done",
        format!("the message size limit is {limit} bytes: one key and one value of the maximum size"),
        "split it, or raise --value-bytes-max (KVNODE_VALUE_BYTES_MAX) on all nodes",
    );
    Status::from(ApiError::from(report)).into_http()
}
