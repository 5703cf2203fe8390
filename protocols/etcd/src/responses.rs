//! Converts collection results to etcd responses.

use bytes::Bytes;
use formats::json::to_text;
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use proto::etcd::mvccpb::event::EventType;
use proto::etcd::mvccpb::{Event, KeyValue};
use store::Value;
use store::collection::{self as c, CollectionItem, RangeResult, TxnOpResult, TxnResult};

/// Converts a revision or count to etcd's signed type. They never come near its limit.
pub(super) fn to_i64(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// Values above this size are shared with the store instead of copied.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// The content of a string or bytes value, without its type tag.
struct SharedContent(Value);

impl AsRef<[u8]> for SharedContent {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes().get(1..).unwrap_or_default()
    }
}

/// Strings and bytes are returned as they are, and all other types as JSON.
fn bytes(value: &Value) -> Bytes {
    match value.type_name() {
        "string" | "bytes" if value.as_bytes().len() > COPIED_BYTES_MAX => {
            Bytes::from_owner(SharedContent(value.clone()))
        }
        "string" | "bytes" => Bytes::copy_from_slice(value.as_bytes().get(1..).unwrap_or_default()),
        _ => to_text(value).into(),
    }
}

pub(super) fn key_value(item: &CollectionItem) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(item.key.as_bytes()),
        create_revision: to_i64(item.create_revision),
        mod_revision: to_i64(item.mod_revision),
        version: i64::from(item.version),
        value: item.value.as_ref().map(bytes).unwrap_or_default(),
        lease: item.lease.0,
    }
}

pub(super) fn event(event: &c::KeyEvent, include_previous: bool) -> Event {
    let kind = if event.current.value.is_some() { EventType::Put } else { EventType::Delete };
    Event {
        r#type: i32::from(kind),
        kv: Some(key_value(&event.current)),
        prev_kv: event.previous.as_ref().filter(|_| include_previous).map(key_value),
    }
}

pub(super) fn range(header: Option<ResponseHeader>, ranged: &RangeResult) -> RangeResponse {
    let kvs = ranged.items.iter().map(key_value).collect();
    RangeResponse { header, kvs, more: ranged.has_more, count: to_i64(ranged.count) }
}

pub(super) fn put(header: Option<ResponseHeader>, before: Option<&CollectionItem>) -> PutResponse {
    PutResponse { header, prev_kv: before.map(key_value) }
}

pub(super) fn deleted(
    header: Option<ResponseHeader>,
    count: u64,
    before: &[CollectionItem],
) -> DeleteRangeResponse {
    let prev_kvs = before.iter().map(key_value).collect();
    DeleteRangeResponse { header, deleted: to_i64(count), prev_kvs }
}

/// The header of each operation's response has only a revision. That of a nested transaction is empty.
pub(super) fn txn(header: Option<ResponseHeader>, revision: u64, done: &TxnResult) -> TxnResponse {
    let header_at =
        |revision| Some(ResponseHeader { revision: to_i64(revision), ..ResponseHeader::default() });
    let part = |done: &TxnOpResult| match done {
        TxnOpResult::Range(r) => Response::ResponseRange(range(header_at(r.revision), r)),
        TxnOpResult::Put { previous: before } => {
            Response::ResponsePut(put(header_at(revision), before.as_ref()))
        }
        TxnOpResult::Deleted { count, previous: before } => {
            Response::ResponseDeleteRange(deleted(header_at(revision), *count, before))
        }
        TxnOpResult::Updated { .. } => Response::ResponsePut(put(header_at(revision), None)),
        TxnOpResult::Txn(t) => Response::ResponseTxn(txn(Some(ResponseHeader::default()), revision, t)),
    };
    let responses = done.results.iter().map(|d| ResponseOp { response: Some(part(d)) }).collect();
    TxnResponse { header, succeeded: done.succeeded, responses }
}
