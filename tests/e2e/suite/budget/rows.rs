//! What each protocol is asked. The ring has the plain keys `large` and `medium`, and the prefixes `tree/`
//! and `wake` in `shared`.

use super::calls::Call;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use harness::erlang::request;
use proto::etcd::etcdserverpb as etcd;
use proto::framing::{PREFIX_BYTES, framed};
use proto::packed::EXCHANGE;
use proto::v1;
use serde_json::{Value as Json, json};

/// Just below the default limit on a value.
pub(super) const LARGE_BYTES: usize = (16 << 20) - 1024;
pub(super) const SHARED: &str = "shared";

pub(super) struct Row {
    pub(super) name: &'static str,
    /// Its folder under `protocols/`.
    pub(super) folder: &'static str,
    pub(super) largest: Call,
    /// A call with a large response.
    pub(super) unread: Call,
    pub(super) waiter: Call,
    /// Whether the waiter waits for a change of `wake`. Otherwise it waits for a node that is paused.
    pub(super) is_watch: bool,
}

pub(super) fn post(path: &str, body: &Json) -> Call {
    Call::Http(format!("POST {path}"), body.to_string().into())
}

pub(super) fn get(path: &str) -> Call {
    Call::Http(format!("GET {path}"), "".into())
}

/// A stream that carries so many copies of a call with this framed request.
fn packed(method: &str, request: &Bytes, copies: usize) -> Call {
    let call =
        v1::Call { method: method.to_owned(), request: request.slice(PREFIX_BYTES..), ..Default::default() };
    Call::Grpc(EXCHANGE, framed(&v1::CallsRequest { calls: vec![call; copies] }))
}

/// A query for the service `web`, padded to a length.
fn dns_query(length: u16) -> Vec<u8> {
    let mut query = b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06kvnode\0\0\x21\0\x01".to_vec();
    query.resize(query.len().max(length.into()), 0);
    [&u16::try_from(query.len()).expect("it fits").to_be_bytes(), &query[..]].concat()
}

#[expect(clippy::too_many_lines, reason = "it is a table")]
pub(super) fn all() -> Vec<Row> {
    let (large, for_etcd, base64) =
        ("x".repeat(LARGE_BYTES), "x".repeat(1_500_000), |text: &str| STANDARD.encode(text));
    let value = Some(v1::Value { kind: Some(v1::value::Kind::StringValue(large.clone())) });
    let rpc = |method: &str, params: Json| {
        post("/api/tx.yaws", &json!({ "id": 0, "method": method, "params": params }))
    };
    let read =
        |key| Call::Erlang(request("api_tx", "read", |out| _ = out.begin_list(1).string(key).nil()).into());
    let watch = etcd::watch_request::RequestUnion::CreateRequest(etcd::WatchCreateRequest {
        key: "wake".into(),
        ..Default::default()
    });
    let put_large = framed(&v1::PutRequest { key: "large".into(), value, ..Default::default() });
    let get_medium = framed(&v1::GetRequest { key: "medium".into(), ..Default::default() });
    vec![
        Row {
            name: "gRPC",
            folder: "grpc",
            largest: Call::Grpc("/kvnode.v1.Kv/Put", put_large.clone()),
            unread: Call::Grpc(
                "/kvnode.v1.Kv/Get",
                framed(&v1::GetRequest { key: "large".into(), ..Default::default() }),
            ),
            waiter: Call::Grpc(
                "/kvnode.v1.Collections/Watch",
                framed(&v1::WatchRequest {
                    collection: SHARED.into(),
                    span: Some(v1::Span { kind: Some(v1::span::Kind::Prefix(String::new())) }),
                    ..Default::default()
                }),
            ),
            is_watch: true,
        },
        Row {
            name: "a stream of calls",
            folder: "grpc",
            largest: packed("/kvnode.v1.Kv/Put", &put_large, 1),
            unread: packed("/kvnode.v1.Kv/Get", &get_medium, 50),
            waiter: packed("/kvnode.v1.Kv/Get", &get_medium, 1),
            is_watch: false,
        },
        Row {
            name: "JSON",
            folder: "grpc",
            largest: post("/kvnode/v1/kv/put", &json!({ "key": "large", "value": large })),
            unread: post(
                "/kvnode/v1/collections/range",
                &json!({ "collection": SHARED, "span": { "prefix": "" } }),
            ),
            waiter: post(
                "/kvnode/v1/collections/watch",
                &json!({ "collection": SHARED, "span": { "prefix": "" } }),
            ),
            is_watch: true,
        },
        Row {
            name: "etcd",
            folder: "etcd",
            largest: Call::Grpc(
                "/etcdserverpb.KV/Put",
                framed(&etcd::PutRequest {
                    key: "large".into(),
                    value: for_etcd.clone().into(),
                    ..Default::default()
                }),
            ),
            unread: Call::Grpc(
                "/etcdserverpb.KV/Range",
                framed(&etcd::RangeRequest {
                    key: "tree/".into(),
                    range_end: "tree0".into(),
                    ..Default::default()
                }),
            ),
            waiter: Call::Grpc(
                "/etcdserverpb.Watch/Watch",
                framed(&etcd::WatchRequest { request_union: Some(watch) }),
            ),
            is_watch: true,
        },
        Row {
            name: "etcd's gateway",
            folder: "etcd",
            largest: post("/v3/kv/put", &json!({ "key": base64("large"), "value": base64(&for_etcd) })),
            unread: post("/v3/kv/range", &json!({ "key": base64("tree/"), "range_end": base64("tree0") })),
            waiter: post("/v3/watch", &json!({ "create_request": { "key": base64("wake") } })),
            is_watch: true,
        },
        Row {
            name: "Consul",
            folder: "consul",
            largest: Call::Http("PUT /v1/kv/large".into(), vec![b'x'; 512 << 10].into()),
            unread: get("/v1/kv/tree/?recurse"),
            waiter: get("/v1/kv/wake?recurse&index=9007199254740991"),
            is_watch: true,
        },
        Row {
            name: "JSON-RPC",
            folder: "scalaris",
            largest: rpc("write", json!(["large", { "type": "as_is", "value": large }])),
            unread: rpc("req_list", json!([vec![json!({ "read": "medium" }); 50]])),
            waiter: rpc("read", json!(["medium"])),
            is_watch: false,
        },
        Row {
            name: "Erlang",
            folder: "scalaris",
            largest: Call::Erlang(
                request("api_tx", "write", |out| {
                    _ = out.begin_list(2).string("large").binary(large.as_bytes()).nil()
                })
                .into(),
            ),
            unread: read("large"),
            waiter: read("medium"),
            is_watch: false,
        },
        Row {
            name: "DNS",
            folder: "dns",
            largest: Call::Dns(dns_query(u16::MAX).into()),
            unread: Call::Dns(dns_query(0).repeat(100).into()),
            waiter: Call::Dns(dns_query(0).into()),
            is_watch: false,
        },
        Row {
            name: "dashboard",
            folder: "dashboard",
            largest: post(
                "/ui/api/put",
                &json!({ "key": "large", "value": { "type": "string", "text": large } }),
            ),
            unread: post(
                "/ui/api/transact",
                &json!({ "operations": vec![json!({ "do": "get", "key": "medium" }); 50] }),
            ),
            waiter: post("/ui/api/get", &json!({ "key": "medium" })),
            is_watch: false,
        },
    ]
}
