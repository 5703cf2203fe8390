//! Converts collection results to etcd responses.

use base::json::to_text;
use bytes::Bytes;
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::{
    DeleteRangeResponse, PutResponse, RangeResponse, ResponseHeader, ResponseOp, TxnResponse,
};
use proto::etcd::mvccpb::event::EventType;
use proto::etcd::mvccpb::{Event, KeyValue};
use store::Value;
use store::collection::{self as c, Done, Item, Ranged, TxnDone};

/// Converts a revision or count to etcd's signed type. They never come near its limit.
pub(super) fn number(n: u64) -> i64 {
    i64::try_from(n).unwrap_or(i64::MAX)
}

/// Values above this size are shared with the store instead of copied.
const COPIED_BYTES_MAX: usize = 1 << 10;

/// The content of a string or bytes value, without its type tag.
struct Content(Value);

impl AsRef<[u8]> for Content {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes().get(1..).unwrap_or_default()
    }
}

/// Strings and bytes are returned as they are, and all other types as JSON.
fn bytes(value: &Value) -> Bytes {
    match value.type_name() {
        "string" | "bytes" if value.as_bytes().len() > COPIED_BYTES_MAX => {
            Bytes::from_owner(Content(value.clone()))
        }
        "string" | "bytes" => Bytes::copy_from_slice(value.as_bytes().get(1..).unwrap_or_default()),
        _ => to_text(value).into(),
    }
}

pub(super) fn key_value(item: &Item) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(item.key.as_bytes()),
        create_revision: number(item.created),
        mod_revision: number(item.changed),
        version: i64::from(item.puts),
        value: item.value.as_ref().map(bytes).unwrap_or_default(),
        lease: item.lease.0,
    }
}

pub(super) fn event(event: &c::Event, shows_before: bool) -> Event {
    let kind = if event.now.value.is_some() { EventType::Put } else { EventType::Delete };
    Event {
        r#type: i32::from(kind),
        kv: Some(key_value(&event.now)),
        prev_kv: event.before.as_ref().filter(|_| shows_before).map(key_value),
    }
}

pub(super) fn range(header: Option<ResponseHeader>, ranged: &Ranged) -> RangeResponse {
    let kvs = ranged.items.iter().map(key_value).collect();
    RangeResponse { header, kvs, more: ranged.is_more, count: number(ranged.count) }
}

pub(super) fn put(header: Option<ResponseHeader>, before: Option<&Item>) -> PutResponse {
    PutResponse { header, prev_kv: before.map(key_value) }
}

pub(super) fn deleted(header: Option<ResponseHeader>, count: u64, before: &[Item]) -> DeleteRangeResponse {
    let prev_kvs = before.iter().map(key_value).collect();
    DeleteRangeResponse { header, deleted: number(count), prev_kvs }
}

/// The header of each operation's response has only a revision. That of a nested transaction is empty.
pub(super) fn txn(header: Option<ResponseHeader>, revision: u64, done: &TxnDone) -> TxnResponse {
    let of = |revision| Some(ResponseHeader { revision: number(revision), ..ResponseHeader::default() });
    let part = |done: &Done| match done {
        Done::Range(r) => Response::ResponseRange(range(of(r.revision), r)),
        Done::Put { before } => Response::ResponsePut(put(of(revision), before.as_ref())),
        Done::Deleted { count, before } => {
            Response::ResponseDeleteRange(deleted(of(revision), *count, before))
        }
        Done::Txn(t) => Response::ResponseTxn(txn(Some(ResponseHeader::default()), revision, t)),
    };
    let responses = done.results.iter().map(|d| ResponseOp { response: Some(part(d)) }).collect();
    TxnResponse { header, succeeded: done.succeeded, responses }
}
