//! etcd's JSON gateway over HTTP/1.1: `/v3/...`, `/version` and the health checks.
//!
//! Requests are transcoded to protobuf and passed to the gRPC service, and responses are transcoded back.
//!
//! Source: etcd 3.5's gateway, for paths, codes and the shape of errors.

use super::Etcd;
use super::errors::status_of_write;
use super::health::Check;
use super::maintenance::VERSION;
use crate::limits::{check_operations, request_check};
use auth::identity::PublicAddress;
use bytes::{Bytes, BytesMut};
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::Full;
use http_server::body::{BodyError, ClientBody};
use http_server::pages::with_body;
use http_server::transcoder::{Options, StreamFormat, Transcoder};
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use proto::error::ApiError;
use runtime::budget::Account;
use runtime::json_scan;
use serde_json::{Value as Json, json};
use service::readiness::Readiness;
use std::collections::BTreeMap;
use std::io;
use std::sync::LazyLock;
use tonic::body::Body;
use tonic::{Code, Status};

/// The longest body of a client that has not logged in.
const LOGIN_BYTES_MAX: usize = 8 << 10;
const STREAM_FORMAT: StreamFormat = StreamFormat {
    envelope: [r#"{"result":"#, "}\n"],
    error_line: |_, status| format!("{}\n", error_json(status, true)),
};
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// The folders of the methods whose names begin with these words. Other methods are in the folder of their
/// service.
const FOLDERS: [(&str, &str); 5] = [
    ("Lease", "lease"),
    ("Member", "cluster/member"),
    ("Auth", "auth"),
    ("User", "auth/user"),
    ("Role", "auth/role"),
];

/// The path of a method after `/v3/`.
fn path_of(method: &MethodDescriptor) -> String {
    let irregular = match method.name() {
        "Watch" => "watch",
        "Compact" => "kv/compaction",
        "MoveLeader" => "maintenance/transfer-leadership",
        "Authenticate" => "auth/authenticate",
        "UserChangePassword" => "auth/user/changepw",
        "UserGrantRole" => "auth/user/grant",
        "UserRevokeRole" => "auth/user/revoke",
        "RoleGrantPermission" => "auth/role/grant",
        "RoleRevokePermission" => "auth/role/revoke",
        name => {
            let found = FOLDERS.iter().find_map(|(word, folder)| Some((*folder, name.strip_prefix(word)?)));
            let (folder, verb) = found.unwrap_or((method.parent_service().name(), name));
            return format!("{folder}/{verb}").to_ascii_lowercase();
        }
    };
    irregular.to_owned()
}

/// The transcoder for etcd's messages.
pub fn transcoder() -> io::Result<Transcoder> {
    Transcoder::new(
        proto::etcd::FILE_DESCRIPTOR_SET,
        Options {
            ignores_unknown_fields: true,
            writes_defaults: false,
            required_fields: &[],
            uuid_fields: &[],
            extended_messages: &[],
        },
    )
}

/// The methods of the gateway.
struct Methods {
    transcoder: Transcoder,
    by_path: BTreeMap<String, MethodDescriptor>,
}

impl Methods {
    fn new() -> Methods {
        let transcoder = transcoder().expect("the descriptors are generated");
        let mut methods = BTreeMap::new();
        for service in transcoder.descriptors().services() {
            for method in service.methods().filter(|method| method.name() != "RangeStream") {
                let path = path_of(&method);
                // etcd still serves the older paths of these.
                if matches!(method.name(), "LeaseRevoke" | "LeaseTimeToLive" | "LeaseLeases") {
                    methods.insert(format!("kv/{path}"), method.clone());
                }
                methods.insert(path, method);
            }
        }
        Methods { transcoder, by_path: methods }
    }
}

/// The gateway in front of the services.
pub(super) struct JsonGateway {
    /// Built on first use, because indexing the descriptors would be a large part of a node's start.
    methods: LazyLock<Methods>,
    readiness: Readiness,
}

impl JsonGateway {
    pub(super) fn new(readiness: Readiness) -> JsonGateway {
        JsonGateway { methods: LazyLock::new(Methods::new), readiness }
    }

    /// Whether the path is one of the gateway's. `/v3alpha/` has no methods, and only gets etcd's form of a
    /// 404.
    pub(super) fn serves(path: &str) -> bool {
        matches!(path, "/version" | "/health")
            || Check::at(path).is_some()
            || ["/v3/", "/v3alpha/", "/v3beta/"].iter().any(|p| path.starts_with(p))
    }

    /// Handles a request whose path the gateway serves.
    pub(super) async fn handle(&self, etcd: &Etcd, request: &mut Request<ClientBody>) -> Response<Body> {
        let path = request.uri().path();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let query = request.uri().query().unwrap_or_default();
        // The reasons of a failed health check can name the ring's members, so a client at a public address
        // gets them only if it has logged in.
        let shows_reasons =
            request.extensions().get::<PublicAddress>().is_none() || etcd.api.handle().caller().is_user();
        if let Some(check) = Check::at(path) {
            if !is_read {
                return method_not_allowed("GET, HEAD");
            }
            let name = path.rsplit('/').next().unwrap_or_default();
            return match etcd.check_page(&self.readiness, check, name, query).await {
                Ok(text) => with_body(StatusCode::OK, TEXT, text),
                Err(text) if shows_reasons => with_body(StatusCode::SERVICE_UNAVAILABLE, TEXT, text),
                Err(_) => with_body(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("[-]{name} failed\n")),
            };
        }
        match path {
            "/version" if is_read => {
                let version = json!({ "etcdserver": VERSION, "etcdcluster": VERSION, "storage": VERSION });
                return with_body(StatusCode::OK, JSON, version.to_string());
            }
            "/health" if is_read => return self.health(etcd, query, shows_reasons).await,
            _ => {}
        }
        let named = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
        let Some(method) = named.and_then(|n| self.methods.by_path.get(n)) else {
            return with_body(StatusCode::NOT_FOUND, TEXT, "404 page not found\n");
        };
        if request.method() != Method::POST {
            return method_not_allowed("POST");
        }
        let answered = async {
            // Base64 adds a third, so half as much again is enough for the largest message.
            let mut bytes_max = etcd.message_bytes_max() / 2 * 3;
            if etcd.api.info().access.has_users() && !etcd.api.handle().caller().is_user() {
                bytes_max = LOGIN_BYTES_MAX;
            }
            let body = request.body_mut().read_to_end(bytes_max).await.map_err(|error| match error {
                BodyError::Late(_) => Status::deadline_exceeded("timed out reading the request body"),
                BodyError::TooLong(_) | BodyError::Broken(_) => Status::invalid_argument(error.to_string()),
                BodyError::OverBudget(_) => error.into(),
            });
            let (account, body, operations_max) = (etcd.api.account(), body?, etcd.limits().operations_max);
            let messages = account
                .with_room(|| {
                    encode(account, &self.methods.transcoder, &body, &method.input(), operations_max)
                })
                .await?;
            drop(body);
            self.call(etcd, method, messages).await
        };
        let is_stream = method.is_server_streaming();
        answered.await.unwrap_or_else(|status| {
            with_body(http_code(status.code()), JSON, error_json(&status, is_stream).to_string())
        })
    }

    /// Passes a call to its gRPC service, and converts the response to JSON.
    async fn call(
        &self,
        etcd: &Etcd,
        method: &MethodDescriptor,
        messages: Bytes,
    ) -> Result<Response<Body>, Status> {
        let account = etcd.api.account().clone();
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let request = Request::post(path).header(CONTENT_TYPE, "application/grpc").header("te", "trailers");
        let request = request
            .extension(request_check(account.clone(), etcd.limits().operations_max))
            .body(Body::new(Full::new(messages)));
        let answer = etcd.call(request.map_err(|e| Status::internal(e.to_string()))?).await;
        if !method.is_server_streaming() {
            // Nothing (`""`) follows the JSON. If a write's response does not fit into memory,
            // `status_of_write` reports an unknown outcome.
            let text = self.methods.transcoder.unary(&method.output(), answer, "", &account).await;
            return text
                .map_err(status_of_write)
                .map(|text| with_body(StatusCode::OK, JSON, "").map(|_| text));
        }
        let lines = self.methods.transcoder.stream(method.output(), answer, STREAM_FORMAT, account).await?;
        Ok(with_body(StatusCode::OK, JSON, "").map(|_| lines))
    }

    async fn health(&self, etcd: &Etcd, query: &str, shows_reasons: bool) -> Response<Body> {
        let reason = etcd.unhealthy(&self.readiness, query, shows_reasons).await;
        let code = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let health = json!({ "health": reason.is_none().to_string(), "reason": reason.unwrap_or_default() });
        with_body(code, JSON, health.to_string())
    }
}

/// Converts each JSON object of a body to a framed message, within the limits on operations and memory. An
/// empty body is one empty message.
pub fn encode(
    account: &Account,
    transcoder: &Transcoder,
    body: &[u8],
    kind: &MessageDescriptor,
    operations_max: usize,
) -> Result<Bytes, Status> {
    let is_txn = kind.name() == "TxnRequest";
    // Before anything is parsed, this finds the memory that parsing takes, and a transaction's longest list.
    let (tree_bytes, operations) = json_scan::measure(body, |array| {
        is_txn && matches!(array.name, b"compare" | b"success" | b"failure")
    });
    check_operations(operations, operations_max)?;
    account.hold_text(body.len(), tree_bytes).map_err(ApiError::from)?;
    let invalid = |e: &dyn std::error::Error| Status::invalid_argument(e.to_string());
    let mut messages = BytesMut::new();
    let mut add = |json: Json| transcoder.read(kind, json, &mut messages).map_err(|e| invalid(&e));
    let mut is_empty = true;
    for json in serde_json::Deserializer::from_slice(body).into_iter::<Json>() {
        add(json.map_err(|e| invalid(&e))?)?;
        is_empty = false;
    }
    if is_empty {
        add(json!({}))?;
    }
    Ok(messages.freeze())
}

fn method_not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = with_body(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
    response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
    response
}

pub(super) fn error_response(status: &Status) -> Response<Body> {
    with_body(http_code(status.code()), JSON, error_json(status, false).to_string())
}

/// An error as etcd writes it, which has another shape for a method that streams its responses.
fn error_json(status: &Status, is_stream: bool) -> Json {
    let (code, message) = (i32::from(status.code()), status.message());
    if !is_stream {
        return json!({ "error": message, "message": message, "code": code });
    }
    let http = http_code(status.code());
    let reason = http.canonical_reason().unwrap_or_default();
    // etcd has `code` from 3.6 on, and the other numbers before.
    json!({ "error": {
        "code": code, "grpc_code": code, "http_code": http.as_u16(), "message": message, "http_status": reason,
    } })
}

fn http_code(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
