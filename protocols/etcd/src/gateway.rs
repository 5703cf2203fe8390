//! etcd's JSON gateway over HTTP/1.1: `/v3/...`, `/version` and `/health`.
//!
//! Requests are transcoded to protobuf and passed to the gRPC service, and responses are transcoded back.
//! The message descriptors drive both conversions.
//!
//! Source: etcd 3.5's gateway, for paths, codes and the shape of errors.

use super::Etcd;
use super::maintenance::VERSION;
use super::response_reader::ResponseReader;
use crate::limits::{check_operations, request_check};
use bytes::{Bytes, BytesMut};
use http::header::{ALLOW, CONTENT_TYPE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{Full, StreamBody};
use http_server::BODY_TIME_MAX;
use http_server::body::{ClientBody, read_to_end};
use hyper::body::Frame;
use prost::Message;
use prost_reflect::{
    DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use proto::error::ApiError;
use proto::framing::put_prefix;
use proto::scan::Schema;
use runtime::{offload, request_budget, task};
use serde_json::{Value as Json, json};
use serde_value::Value as Plain;
use service::readiness::Readiness;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::{Code, Status};

/// The largest request body: the largest message, in base64.
const BODY_BYTES_MAX: usize = 3 << 20;
/// A response becomes a dynamic message and then a JSON tree. Each takes about twice the memory of the generated types.
const DYNAMIC_TREE_FACTOR: usize = 4;
const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// The paths after `/v3/` and the methods behind them.
const PATHS: &[(&str, &str, &[&str])] = &[
    (
        "kv",
        "etcdserverpb.KV",
        &["range Range", "put Put", "deleterange DeleteRange", "txn Txn", "compaction Compact"],
    ),
    (
        "kv/lease",
        "etcdserverpb.Lease",
        &["revoke LeaseRevoke", "timetolive LeaseTimeToLive", "leases LeaseLeases"],
    ),
    (
        "lease",
        "etcdserverpb.Lease",
        &[
            "grant LeaseGrant",
            "revoke LeaseRevoke",
            "keepalive LeaseKeepAlive",
            "timetolive LeaseTimeToLive",
            "leases LeaseLeases",
        ],
    ),
    (
        "cluster/member",
        "etcdserverpb.Cluster",
        &[
            "add MemberAdd",
            "remove MemberRemove",
            "update MemberUpdate",
            "list MemberList",
            "promote MemberPromote",
        ],
    ),
    (
        "maintenance",
        "etcdserverpb.Maintenance",
        &[
            "alarm Alarm",
            "status Status",
            "defragment Defragment",
            "hash Hash",
            "hashkv HashKV",
            "snapshot Snapshot",
            "transfer-leadership MoveLeader",
            "downgrade Downgrade",
        ],
    ),
    (
        "auth",
        "etcdserverpb.Auth",
        &["enable AuthEnable", "disable AuthDisable", "status AuthStatus", "authenticate Authenticate"],
    ),
    (
        "auth/user",
        "etcdserverpb.Auth",
        &[
            "add UserAdd",
            "get UserGet",
            "list UserList",
            "delete UserDelete",
            "changepw UserChangePassword",
            "grant UserGrantRole",
            "revoke UserRevokeRole",
        ],
    ),
    (
        "auth/role",
        "etcdserverpb.Auth",
        &[
            "add RoleAdd",
            "get RoleGet",
            "list RoleList",
            "delete RoleDelete",
            "grant RoleGrantPermission",
            "revoke RoleRevokePermission",
        ],
    ),
    ("lock", "v3lockpb.Lock", &["lock Lock", "unlock Unlock"]),
    (
        "election",
        "v3electionpb.Election",
        &["campaign Campaign", "proclaim Proclaim", "leader Leader", "observe Observe", "resign Resign"],
    ),
];

/// The gateway in front of the services.
pub(super) struct JsonGateway {
    methods: BTreeMap<String, MethodDescriptor>,
    readiness: Readiness,
}

impl JsonGateway {
    pub(super) fn new(readiness: Readiness) -> io::Result<JsonGateway> {
        let pool = DescriptorPool::decode(proto::etcd::FILE_DESCRIPTOR_SET).map_err(io::Error::other)?;
        let mut methods = BTreeMap::new();
        let mut add = |path: String, service: &str, name: &str| {
            let service = pool.get_service_by_name(service);
            let method = service.and_then(|s| s.methods().find(|m| m.name() == name));
            methods.insert(path, method.ok_or_else(|| io::Error::other(format!("no method {name}")))?);
            io::Result::Ok(())
        };
        add("watch".to_owned(), "etcdserverpb.Watch", "Watch")?;
        for (folder, service, names) in PATHS {
            for (path, name) in names.iter().filter_map(|n| n.split_once(' ')) {
                add(format!("{folder}/{path}"), service, name)?;
            }
        }
        Ok(JsonGateway { methods, readiness })
    }

    /// Whether the path is one of the gateway's.
    pub(super) fn serves(path: &str) -> bool {
        matches!(path, "/version" | "/health")
            || ["/v3/", "/v3alpha/", "/v3beta/"].iter().any(|p| path.starts_with(p))
    }

    /// Handles a request whose path the gateway serves.
    pub(super) async fn handle(&self, etcd: &Etcd, request: &mut Request<ClientBody>) -> Response<Body> {
        let path = request.uri().path();
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        match path {
            "/version" if is_read => {
                let version = json!({ "etcdserver": VERSION, "etcdcluster": "3.5.0" });
                return respond(StatusCode::OK, JSON, version.to_string());
            }
            "/health" if is_read => {
                return self.health(etcd, request.uri().query().unwrap_or_default()).await;
            }
            _ => {}
        }
        let named = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
        let Some(method) = named.and_then(|n| self.methods.get(n)) else {
            return respond(StatusCode::NOT_FOUND, TEXT, "404 page not found\n");
        };
        if request.method() != Method::POST {
            let mut response = respond(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
            return response;
        }
        let answered = async {
            let messages = read(request.body_mut(), &method.input()).await?;
            call(etcd, method, messages).await
        };
        let is_stream = method.is_server_streaming();
        answered.await.unwrap_or_else(|status| {
            respond(http_code(status.code()), JSON, error_json(&status, is_stream).to_string())
        })
    }

    async fn health(&self, etcd: &Etcd, query: &str) -> Response<Body> {
        let reason = etcd.unhealthy(&self.readiness, query).await;
        let code = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let health = json!({ "health": reason.is_none().to_string(), "reason": reason.unwrap_or_default() });
        respond(code, JSON, health.to_string())
    }
}

/// Passes a call to its gRPC service, and converts the response to JSON.
async fn call(etcd: &Etcd, method: &MethodDescriptor, messages: Bytes) -> Result<Response<Body>, Status> {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    let request = Request::post(path).header(CONTENT_TYPE, "application/grpc").header("te", "trailers");
    let request = request.extension(request_check()).body(Body::new(Full::new(messages)));
    let request = request.map_err(|e| Status::internal(e.to_string()))?;
    let mut answers = ResponseReader::new(etcd.call(request).await);
    let output = method.output();
    let first = answers.next().await?;
    if !method.is_server_streaming() {
        let message = first.unwrap_or_default();
        let tally = Schema::get().scan_type(output.full_name(), &message).unwrap_or_default();
        request_budget::reserve_response(DYNAMIC_TREE_FACTOR * tally.decoded_bytes)
            .map_err(ApiError::from)?;
        let text = to_json(&output, message)?;
        return Ok(respond(StatusCode::OK, JSON, text.to_string()));
    }
    let (lines, stream) = mpsc::channel::<Result<Frame<Bytes>, Status>>(1);
    task::spawn(async move {
        let mut next = Ok(first);
        loop {
            let is_last = next.is_err();
            let line = match next {
                Ok(Some(message)) => match to_json(&output, message) {
                    Ok(text) => json!({ "result": text }),
                    Err(status) => error_json(&status, true),
                },
                Ok(None) => return,
                Err(status) => error_json(&status, true),
            };
            let line = Frame::data(Bytes::from(format!("{line}\n")));
            if lines.send(Ok(line)).await.is_err() || is_last {
                return;
            }
            next = tokio::select! {
                next = answers.next() => next,
                () = lines.closed() => return,
            };
        }
    });
    let mut response = respond(StatusCode::OK, JSON, "");
    *response.body_mut() = Body::new(StreamBody::new(ReceiverStream::new(stream)));
    Ok(response)
}

/// Reads a body's JSON objects as consecutive gRPC messages. An empty body is one empty message.
async fn read(body: &mut ClientBody, kind: &MessageDescriptor) -> Result<Bytes, Status> {
    let body = tokio::time::timeout(BODY_TIME_MAX, read_to_end(body, BODY_BYTES_MAX)).await;
    let body = body.map_err(|_| Status::deadline_exceeded("timed out reading the request body"))?;
    let body = body.map_err(|e| Status::invalid_argument(e.to_string()))?;
    offload::charge(body.len()).await;
    encode(&body, kind)
}

/// Converts each JSON object of a body to a framed message, within the limits on operations and memory.
pub fn encode(body: &[u8], kind: &MessageDescriptor) -> Result<Bytes, Status> {
    let is_txn = kind.name() == "TxnRequest";
    let (tree_bytes, operations) = request_budget::scan_json(body, |array| {
        is_txn && matches!(array.name, b"compare" | b"success" | b"failure")
    });
    check_operations(operations)?;
    request_budget::reserve_text(body.len())
        .and_then(|()| request_budget::reserve(tree_bytes))
        .map_err(ApiError::from)?;
    let invalid = |e: &dyn std::error::Error| Status::invalid_argument(e.to_string());
    let mut messages = BytesMut::new();
    let mut add = |json: Json| {
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message =
            DynamicMessage::deserialize_with_options(kind.clone(), with_native_numbers(json), &options);
        let message = message.map_err(|e| invalid(&e))?.encode_to_vec();
        put_prefix(&mut messages, message.len());
        messages.extend_from_slice(&message);
        Ok::<_, Status>(())
    };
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

/// Converts JSON to a tree with native numbers. This build of `serde_json` keeps numbers as text to avoid
/// rounding.
fn with_native_numbers(json: Json) -> Plain {
    match json {
        Json::Null => Plain::Unit,
        Json::Bool(b) => Plain::Bool(b),
        Json::Number(n) => match (n.as_i64(), n.as_u64()) {
            (Some(n), _) => Plain::I64(n),
            (None, Some(n)) => Plain::U64(n),
            (None, None) => Plain::F64(n.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(s) => Plain::String(s),
        Json::Array(all) => Plain::Seq(all.into_iter().map(with_native_numbers).collect()),
        Json::Object(all) => {
            Plain::Map(all.into_iter().map(|(k, v)| (Plain::String(k), with_native_numbers(v))).collect())
        }
    }
}

fn to_json(kind: &MessageDescriptor, message: Bytes) -> Result<Json, Status> {
    let internal = |e: &dyn std::error::Error| Status::internal(e.to_string());
    let message = DynamicMessage::decode(kind.clone(), message).map_err(|e| internal(&e))?;
    let options = SerializeOptions::new().use_proto_field_name(true);
    message.serialize_with_options(serde_json::value::Serializer, &options).map_err(|e| internal(&e))
}

fn respond(code: StatusCode, kind: &'static str, text: impl Into<String>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text.into()))));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

pub(super) fn error_response(status: &Status) -> Response<Body> {
    respond(http_code(status.code()), JSON, error_json(status, false).to_string())
}

fn error_json(status: &Status, is_stream: bool) -> Json {
    let (code, message) = (i32::from(status.code()), status.message());
    if !is_stream {
        return json!({ "error": message, "message": message, "code": code });
    }
    let http = http_code(status.code());
    let reason = http.canonical_reason().unwrap_or_default();
    json!({ "error": {
        "grpc_code": code, "http_code": http.as_u16(), "message": message, "http_status": reason,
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

impl Etcd {
    /// Why the node is unhealthy, if it is. `serializable=true` in the query makes this a liveness check that needs no quorum,
    /// and `exclude=NOSPACE` ignores that alarm.
    ///
    /// Source: etcd's `api/etcdhttp/health.go`, for the query parameters, the reasons and their order.
    async fn unhealthy(&self, readiness: &Readiness, query: &str) -> Option<String> {
        let has = |parameter: &str| query.split('&').any(|p| p == parameter);
        let checks = readiness.checks().await;
        let mut failed = checks.into_iter().filter(|check| !check.is_ok);
        if let Some(check) = failed.clone().find(|check| matches!(check.name, "loop" | "joined")) {
            return Some(check.reason);
        }
        if !has("exclude=NOSPACE") && self.alarms().await.is_ok_and(|alarms| !alarms.is_empty()) {
            return Some("ALARM NOSPACE".to_owned());
        }
        if has("serializable=true") {
            return None;
        }
        if self.leadership.is_missing() {
            return Some("RAFT NO LEADER".to_owned());
        }
        failed.next().map(|check| check.reason)
    }
}
