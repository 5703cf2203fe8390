//! Serves the native API on the client port, as an implementation of `Protocol`.
//!
//! A call arrives as gRPC, as JSON that is transcoded to gRPC, or as one of many in a stream of
//! `kvnode.v1.Calls`, which is called *packed*. Small calls of frequent methods are served on the
//! connection's thread (`fast_path`). All others go to a tonic service that is built for their caller.

use crate::GrpcApi;
use crate::channel_retries::has_previous_attempts;
use crate::fast_path;
use crate::json::response::report_response;
use crate::json::{self, JsonMethods, openapi, raw_values};
use crate::limits::request_check;
use auth::Caller;
use bytes::Bytes;
use errors::Diagnostic;
use http::{HeaderValue, Request, Response};
use http_server::body::{ClientBody, drain_request};
use http_server::grpc_body::GrpcRequestBody;
use http_server::pages::{self, unknown_method};
use http_server::protocol::{
    Draining, FastPath, FromPublic, PackedCall, Packing, Protocol, ProtocolSetup, ResponseFuture, Route,
};
use http_server::unary::FastCall;
use proto::client_api::ValueForm;
use proto::error::ApiError;
use proto::methods::{self, Effect};
use proto::packed::EXCHANGE;
use proto::scan::Schema;
use proto::v1::backups_server::BackupsServer;
use proto::v1::cluster_server::ClusterServer;
use proto::v1::collections_server::CollectionsServer;
use proto::v1::documents_server::DocumentsServer;
use proto::v1::kv_server::KvServer;
use proto::v1::snapshots_server::SnapshotsServer;
use proto::v1::transactions_server::TransactionsServer;
use proto::v1::users_server::UsersServer;
use runtime::budget::Account;
use runtime::task;
use service::Api;
use service::limits::TRANSACTION_BYTES_MAX;
use service::readiness::Health;
use std::io;
use std::sync::{Arc, LazyLock};
use tokio::sync::watch;
use tonic::Status;
use tonic::body::Body;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tower_service::Service;

/// The largest request of `kvnode.v1.Users`.
const USERS_BYTES_MAX: usize = 2 << 20;

type Handler = Arc<dyn Fn(GrpcApi, Request<Body>) -> ResponseFuture + Send + Sync>;

/// A gRPC service.
#[derive(Clone)]
struct GrpcService {
    /// The path prefix of its methods.
    prefix: &'static str,
    route: Route,
    /// The size limit of a request, for the error message.
    message_bytes_max: usize,
    handler: Handler,
}

impl GrpcService {
    /// `create` builds the service for one call, with the permissions of its caller.
    fn new<S>(
        prefix: &'static str,
        route: Route,
        message_bytes_max: usize,
        create: impl Fn(GrpcApi) -> S + Send + Sync + 'static,
    ) -> GrpcService
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = !>,
        S::Future: Send + 'static,
    {
        let handler: Handler = Arc::new(move |api, request| Box::pin(create(api).call(request)));
        GrpcService { prefix, route, message_bytes_max, handler }
    }

    fn call(&self, api: GrpcApi, request: Request<Body>) -> ResponseFuture {
        let (answer, limit) = ((self.handler)(api, request), self.message_bytes_max);
        Box::pin(async move {
            answer.await.map(|response| explain_size_error(crate::encoded_stream::install(response), limit))
        })
    }
}

struct GrpcEndpoint {
    api: GrpcApi,
    /// Like `api`, for the calls that ask for values in their stored encoding.
    api_for_stored: GrpcApi,
    services: Vec<GrpcService>,
    json: LazyLock<JsonMethods>,
}

/// The native API on a node's client port.
pub fn protocol(setup: &ProtocolSetup) -> io::Result<Box<dyn Protocol>> {
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(proto::etcd::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Indexing the descriptors would be a large part of a node's start.
    let v1 = LazyLock::new(move || reflection().build_v1().expect("the descriptors are generated"));
    let v1alpha = LazyLock::new(move || reflection().build_v1alpha().expect("the descriptors are generated"));
    let json: LazyLock<_> = LazyLock::new(|| JsonMethods::new().expect("the descriptors are generated"));
    let reporter = HealthReporter::new();
    task::spawn(publish_health(setup.readiness.health(), reporter.clone()));
    let health = HealthServer::new(HealthService::from_health_reporter(reporter));

    // These reveal nothing about the ring or its keys.
    let public =
        Route { is_grpc_only: true, has_deadline: true, draining: Draining::Ignore, ..Route::default() };
    let probe = Route { from_public: FromPublic::Probe, ..public };
    // Calls of `cluster` are meant for this node. Any node could answer those of `data`, so their clients are
    // moved elsewhere when this one leaves.
    let cluster = Route { needs_auth: true, ..public };
    let data = Route { draining: Draining::Move, ..cluster };
    // A retried commit may already have been applied, so a connection over the limit must not reject it
    // unread.
    let transactions = Route { refuses_over_limit_itself: true, ..data };
    let max = setup.api.info().message_bytes_max();
    let services = vec![
        GrpcService::new("/kvnode.v1.Kv/", data, max, move |api| {
            KvServer::new(api).max_decoding_message_size(max)
        }),
        GrpcService::new("/kvnode.v1.Cluster/", cluster, max, ClusterServer::new),
        GrpcService::new("/kvnode.v1.Transactions/", transactions, TRANSACTION_BYTES_MAX, |api| {
            TransactionsServer::new(api).max_decoding_message_size(TRANSACTION_BYTES_MAX)
        }),
        GrpcService::new("/kvnode.v1.Collections/", data, max, move |api| {
            CollectionsServer::new(api).max_decoding_message_size(max)
        }),
        GrpcService::new("/kvnode.v1.Documents/", data, max, move |api| {
            DocumentsServer::new(api).max_decoding_message_size(max)
        }),
        GrpcService::new("/kvnode.v1.Snapshots/", data, max, move |api| {
            SnapshotsServer::new(api).max_decoding_message_size(max)
        }),
        GrpcService::new("/kvnode.v1.Backups/", data, TRANSACTION_BYTES_MAX, |api| {
            BackupsServer::new(api).max_decoding_message_size(TRANSACTION_BYTES_MAX)
        }),
        GrpcService::new("/kvnode.v1.Users/", cluster, USERS_BYTES_MAX, |api| {
            UsersServer::new(api).max_decoding_message_size(USERS_BYTES_MAX)
        }),
        GrpcService::new("/grpc.health.v1.Health/", probe, max, move |_| health.clone()),
        GrpcService::new("/grpc.reflection.v1.ServerReflection/", public, max, move |_| v1.clone()),
        GrpcService::new("/grpc.reflection.v1alpha.ServerReflection/", public, max, move |_| v1alpha.clone()),
    ];
    // Built now, so that no call waits for it.
    Schema::get();
    let api = GrpcApi(setup.api.on_behalf_of(Caller::UNAUTHENTICATED), ValueForm::Tree);
    let api_for_stored = GrpcApi(api.0.clone(), ValueForm::Stored);
    Ok(Box::new(GrpcEndpoint { api, api_for_stored, services, json }))
}

impl GrpcEndpoint {
    fn service(&self, path: &str) -> Option<&GrpcService> {
        self.services.iter().find(|service| path.starts_with(service.prefix))
    }

    fn api_for(&self, headers: &http::HeaderMap) -> &GrpcApi {
        match ValueForm::of(headers) {
            ValueForm::Tree => &self.api,
            ValueForm::Stored => &self.api_for_stored,
        }
    }

    fn grpc_route(&self, path: &str) -> Option<Route> {
        let route = self.service(path)?.route;
        // The client of `Leave` repeats the call on the same connection until the handover is complete.
        let draining = if path == methods::cluster::LEAVE { Draining::Keep } else { route.draining };
        Some(Route { draining, ..route })
    }

    fn call_json(&self, api: GrpcApi, request: Request<ClientBody>) -> ResponseFuture {
        let path = request.uri().path();
        let found =
            self.json.get(path).and_then(|m| Some((Arc::clone(m), self.service(m.grpc_uri.path())?.clone())));
        let Some((method, service)) = found else {
            let answer = report_response(&self.json.unknown(path));
            return Box::pin(core::future::ready(Ok(drain_request(answer, request.into_body()))));
        };
        Box::pin(async move {
            let call = |request| service.call(api.clone(), request);
            Ok(method.answer(request, call, service.message_bytes_max).await)
        })
    }
}

impl Protocol for GrpcEndpoint {
    fn route(&self, path: &str) -> Option<Route> {
        if path == openapi::PATH {
            // Like reflection, it reveals nothing about the ring or its keys.
            return Some(Route { draining: Draining::Ignore, ..Route::default() });
        } else if !path.starts_with(json::PREFIX) {
            return self.grpc_route(path);
        }
        let route = match self.json.get(path) {
            Some(method) => self.grpc_route(method.grpc_uri.path())?,
            // Raw values in HTTP bodies are routed like calls of the service `Kv`.
            None if path.starts_with(raw_values::PREFIX) => self.grpc_route("/kvnode.v1.Kv/Put")?,
            // An unknown method is claimed too, so that `call_json` answers it with an error in JSON.
            None => return Some(Route::default()),
        };
        Some(Route { is_grpc_only: false, is_transcoded: true, ..route })
    }

    fn call(&self, api: Api, mut request: Request<ClientBody>) -> ResponseFuture {
        if request.uri().path() == openapi::PATH {
            return Box::pin(async move { Ok(openapi::answer(request)) });
        } else if request.uri().path().starts_with(raw_values::PREFIX) {
            let (api, transcoder) = (GrpcApi(api, ValueForm::Stored), self.json.1.clone());
            return Box::pin(async move { Ok(api.serve_raw_value(&transcoder, request).await) });
        }
        request.extensions_mut().insert(request_check(&api));
        let path = request.uri().path();
        let grpc_path = self.json.get(path).map_or(path, |method| method.grpc_uri.path());
        if methods::properties(grpc_path).effect == Effect::Read {
            api.account().expect_read();
        }
        // This reserves memory for converting the values of replies to protobuf trees. A JSON call builds no
        // trees, but uses that memory for its text.
        api.account().expect_value_trees();
        if request.uri().path().starts_with(json::PREFIX) {
            return self.call_json(GrpcApi(api, ValueForm::Stored), request);
        }
        let Some(service) = self.service(request.uri().path()) else {
            return Box::pin(core::future::ready(Ok(unknown_method(request.uri().path()))));
        };
        let api = GrpcApi(api, ValueForm::of(request.headers()));
        service.call(api, request.map(|body| Body::new(GrpcRequestBody::new(body))))
    }

    fn error_response(&self, path: &str, report: &Diagnostic) -> Response<Body> {
        if path.starts_with(json::PREFIX) { report_response(report) } else { pages::error_response(report) }
    }

    fn fast_path(&self, path: &str) -> Option<FastPath> {
        if path == EXCHANGE {
            Some(FastPath::Calls)
        } else {
            fast_path::method(path).map(|_| FastPath::Unary)
        }
    }

    /// Charges a call to its tenant while its message still arrives. A failed login is only refused later.
    fn identify(&self, request: &Request<()>, account: &Account) {
        let caller = self.api.info().access.authenticate(request.headers(), request.extensions());
        account.charge_to_user(&caller.unwrap_or_else(|_| Caller::nobody()));
        account.charge_to_plain_keys();
    }

    fn declines(&self, request: &Request<()>, message: &[u8]) -> bool {
        fast_path::declines(request.uri().path(), has_previous_attempts(request.headers()), message)
    }

    fn serve_unary(&self, call: FastCall<'_, Bytes>) {
        self.api_for(call.request.headers()).serve_single(call);
    }

    /// A call takes the fast path only if its whole message has arrived. `false` tells `declines` that the
    /// call is not a retry of its gRPC channel.
    fn packing(&self, path: &str, message: Option<&[u8]>) -> Packing {
        if fast_path::method(path).is_some() && message.is_some_and(|m| !fast_path::declines(path, false, m))
        {
            Packing::Fast
        } else if methods::properties(path).shares_stream {
            Packing::Slow
        } else {
            Packing::Unsupported
        }
    }

    fn serve_packed(&self, call: PackedCall<'_>) {
        self.api_for(call.headers).serve_fast_path(call);
    }
}

/// Keeps the gRPC health status of each service current. The empty name stands for the whole server, and says
/// whether keys can be read and written. `kvnode.v1.Cluster` is available even while the node is not ready.
async fn publish_health(mut health: watch::Receiver<Health>, reporter: HealthReporter) {
    let serving_status = |serves| if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
    loop {
        let Health { is_ready, is_live } = *health.borrow_and_update();
        for service in ["", "kvnode.v1.Kv", "kvnode.v1.Transactions"] {
            reporter.set_service_status(service, serving_status(is_ready)).await;
        }
        reporter.set_service_status("kvnode.v1.Cluster", serving_status(is_live)).await;
        if health.changed().await.is_err() {
            return;
        }
    }
}

/// tonic rejects oversized messages with a bare OUT_OF_RANGE. This replaces it with the standard size error.
fn explain_size_error(response: Response<Body>, limit: usize) -> Response<Body> {
    let out_of_range = HeaderValue::from_static("11");
    let headers = response.headers();
    if headers.get("grpc-status") != Some(&out_of_range) || headers.contains_key("grpc-status-details-bin") {
        return response;
    }
    let report = Diagnostic::new(
        errors::VALUE_TOO_LONG,
        "the request is too long; nothing was applied",
        format!("the message size limit is {limit} bytes: one key and one value of the maximum size"),
        "split it, or raise --value-bytes-max (KVNODE_VALUE_BYTES_MAX) on all nodes",
    );
    Status::from(ApiError::from(report)).into_http()
}
