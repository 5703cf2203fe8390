//! Authenticates etcd requests, and routes each to a gRPC service or the JSON gateway.

use super::errors::{INVALID_TOKEN, USER_NAME_EMPTY, status_of_write, unless_not_loaded};
use super::gateway::{self, JsonGateway};
use super::health::Check;
use super::leadership::requires_leader;
use super::limits::request_check;
use super::watch::WATCH_PATH;
use super::{Etcd, EtcdNode};
use auth::Caller;
use auth::identity::PublicAddress;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderValue, Request, Response};
use http_server::body::{ClientBody, drain_request};
use http_server::grpc_body::GrpcRequestBody;
use http_server::protocol::is_grpc;
use proto::etcd::etcdserverpb::auth_server::AuthServer;
use proto::etcd::etcdserverpb::cluster_server::ClusterServer;
use proto::etcd::etcdserverpb::kv_server::KvServer;
use proto::etcd::etcdserverpb::lease_server::LeaseServer;
use proto::etcd::etcdserverpb::maintenance_server::MaintenanceServer;
use proto::etcd::v3electionpb::election_server::ElectionServer;
use proto::etcd::v3lockpb::lock_server::LockServer;
use runtime::budget::Account;
use service::Api;
use service::readiness::Readiness;
use tonic::body::Body;
use tonic::{Code, Status};
use tower_service::Service;

/// The path prefixes of etcd's gRPC services.
const PACKAGES: [&str; 3] = ["/etcdserverpb.", "/v3lockpb.", "/v3electionpb."];
/// What a client calls before it has logged in, from any address. Scripts call the status to learn whether
/// they have to log in.
const LOGIN_PATHS: [&str; 5] = [
    "/auth/status",
    "/etcdserverpb.Auth/AuthStatus",
    "/version",
    "/auth/authenticate",
    "/etcdserverpb.Auth/Authenticate",
];
/// These need a login only from a public address. Clients such as Patroni list the members before they
/// authenticate.
const MEMBER_LIST_PATHS: [&str; 2] = ["/cluster/member/list", "/etcdserverpb.Cluster/MemberList"];

/// The etcd API on a node's client port.
pub(crate) struct EtcdEndpoint {
    pub(super) node: EtcdNode,
    gateway: JsonGateway,
}

fn is_service(path: &str) -> bool {
    PACKAGES.iter().any(|p| path.starts_with(p))
}

impl EtcdEndpoint {
    pub(crate) fn new(api: &Api, readiness: Readiness) -> EtcdEndpoint {
        EtcdEndpoint { node: EtcdNode::new(api), gateway: JsonGateway::new(readiness) }
    }

    /// Whether a path belongs to this API.
    pub(crate) fn serves(path: &str) -> bool {
        is_service(path) || JsonGateway::serves(path)
    }

    /// Whether a path is a health probe.
    pub(crate) fn is_probe(path: &str) -> bool {
        path == "/health" || Check::at(path).is_some()
    }

    /// Whether the fast path may answer calls. Responses carry the node's *identity*, its own ID and its
    /// ring's. The fast path cannot wait for that, so it must be known.
    pub(crate) fn has_fast_path(&self) -> bool {
        self.node.identity.initialized()
    }

    /// Handles a request whose path this API serves.
    pub(crate) async fn handle(&self, mut request: Request<ClientBody>) -> Response<Body> {
        let path = request.uri().path();
        // A path of the JSON gateway begins with one of several versions, so only the end is compared.
        let is_among = |paths: &[&str]| paths.iter().any(|end| path.ends_with(end));
        let needs_no_login = is_among(&LOGIN_PATHS)
            || EtcdEndpoint::is_probe(path)
            || is_among(&MEMBER_LIST_PATHS) && request.extensions().get::<PublicAddress>().is_none();
        let is_service = is_service(path);
        let account = request.body().account();
        let caller = if needs_no_login {
            // Valid credentials still identify the caller here, and missing or wrong ones are no error.
            let known = self.caller(request.headers(), request.extensions());
            Ok(account.assign_to(known.unwrap_or(Caller::UNAUTHENTICATED)))
        } else {
            self.log_in(account, &request)
        };
        let caller = match caller {
            Ok(caller) => caller,
            Err(status) if is_service => return status.into_http(),
            Err(status) => return drain_request(gateway::error_response(&status), request.into_body()),
        };
        let key_space = self.node.key_space(&caller, request.extensions());
        let etcd = Etcd {
            requires_leader: requires_leader(request.headers()),
            ..self.node.serve(request.body().account(), caller, key_space)
        };
        if !is_service {
            // JSON takes several times the memory of a protobuf response.
            let etcd = Etcd { collections: etcd.collections.for_json(), ..etcd };
            let answer = self.gateway.handle(&etcd, &mut request).await;
            return drain_request(answer, request.into_body());
        }
        // CSRF protection: browsers do not send this content type cross-site.
        if !is_grpc(&request) {
            let status = Status::invalid_argument("the content type of the request is not application/grpc");
            return drain_request(gateway::error_response(&status), request.into_body());
        }
        request
            .extensions_mut()
            .insert(request_check(etcd.api.account().clone(), etcd.limits().operations_max));
        etcd.call(request.map(|body| Body::new(GrpcRequestBody::new(body)))).await
    }

    /// Authenticates a call, and assigns its account to the caller.
    pub(crate) fn log_in<B>(&self, account: &Account, request: &Request<B>) -> Result<Caller, Status> {
        let caller = self.caller(request.headers(), request.extensions()).inspect_err(|status| {
            let is_loading = status.code() == Code::Unavailable;
            account.record_failed_login(
                None,
                if is_loading { errors::NODE_NOT_READY } else { errors::UNAUTHENTICATED },
            );
        })?;
        Ok(account.assign_to(caller))
    }

    /// Authenticates a request. etcd clients send their token in a `token` header, or in `Authorization`
    /// without a scheme.
    pub(crate) fn caller(&self, headers: &HeaderMap, extensions: &Extensions) -> Result<Caller, Status> {
        let access = &self.node.api.info().access;
        let has_no_scheme = |v: &&HeaderValue| !v.as_bytes().contains(&b' ');
        let token = headers.get("token").or_else(|| headers.get(AUTHORIZATION).filter(has_no_scheme));
        let Some(token) = token.filter(|_| access.has_users()) else {
            return access
                .authenticate(headers, extensions)
                // A node that has not loaded the users yet reports `Unavailable`, so that clients try
                // another.
                .map_err(|report| unless_not_loaded(&report, Status::invalid_argument(USER_NAME_EMPTY)));
        };
        let bearer = HeaderValue::from_bytes(&[b"Bearer ", token.as_bytes()].concat());
        let headers = HeaderMap::from_iter(bearer.map(|bearer| (AUTHORIZATION, bearer)));
        access
            .authenticate(&headers, extensions)
            .map_err(|report| unless_not_loaded(&report, Status::unauthenticated(INVALID_TOKEN)))
    }
}

impl Etcd {
    /// Dispatches a gRPC call to its service.
    pub(super) async fn call(&self, request: Request<Body>) -> Response<Body> {
        // The identity is resolved first: failing to get it after a write would make the client retry it.
        if let Err(status) = self.identity().await {
            return status.into_http();
        }
        if let Err(status) = self.check_leader().await {
            return status.into_http();
        }
        let path = request.uri().path();
        if path == WATCH_PATH {
            return self.watch(request);
        }
        let (etcd, bytes_max) = (self.clone(), self.message_bytes_max());
        let Ok(response) = match path.split('/').nth(1).unwrap_or_default() {
            "etcdserverpb.KV" => KvServer::new(etcd).max_decoding_message_size(bytes_max).call(request).await,
            "etcdserverpb.Lease" => LeaseServer::new(etcd).call(request).await,
            "etcdserverpb.Cluster" => ClusterServer::new(etcd).call(request).await,
            "etcdserverpb.Maintenance" => MaintenanceServer::new(etcd).call(request).await,
            "etcdserverpb.Auth" => AuthServer::new(etcd).call(request).await,
            "v3lockpb.Lock" => LockServer::new(etcd).call(request).await,
            "v3electionpb.Election" => ElectionServer::new(etcd).call(request).await,
            _ => Ok(Status::unimplemented(format!("unknown service {path}")).into_http()),
        };
        // A write that has run, but whose response does not fit into memory, gets etcd's status for an
        // unknown outcome.
        match Status::from_header_map(response.headers()) {
            Some(status) if status.code() == Code::DeadlineExceeded => status_of_write(status).into_http(),
            Some(_) | None => translate_size_error(response, bytes_max),
        }
    }
}

/// Replaces tonic's error for an oversized message with etcd's.
fn translate_size_error(response: Response<Body>, bytes_max: usize) -> Response<Body> {
    let status = Status::from_header_map(response.headers()).filter(|s| s.code() == Code::OutOfRange);
    let found = status.as_ref().and_then(|s| s.message().split_once("message length too large: found "));
    let Some((_, found)) = found else { return response };
    let bytes = found.split(' ').next().unwrap_or_default();
    let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
    Status::resource_exhausted(text).into_http()
}
