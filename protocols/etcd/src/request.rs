//! Validates etcd requests and converts them to collection operations.
//!
//! Source: etcd's `api/v3rpc/key.go`, for the checks and their order.

use super::errors::{
    EMPTY_KEY, INVALID_SORT, KEY_NOT_FOUND, LEASE_PROVIDED, TOO_LARGE, TOO_MANY_OPERATIONS, VALUE_PROVIDED,
};
use bytes::Bytes;
use messages::stale::Staleness;
use proto::etcd::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use store::collection::{
    self as c, CompareOperand, KeyRange, Op, OrderBy, Projection, RangeEnd, RangeOrder, RangeQuery, Relation,
    Txn,
};
use store::{Key, LeaseId, Value};
use tonic::Status;

/// The longest JSON that is compared with typed values. Parsing it takes many times its size, on the thread
/// of the request.
const TYPED_OPERAND_BYTES_MAX: usize = 256 << 10;

/// The staleness of the reads that etcd serves from a member's own state. In etcd, a client reads its own
/// writes as long as it stays with one member, so these reads prefer a current answer.
pub(super) const SERIALIZABLE: Staleness = Staleness { age_max: None, prefers_current: true };

/// How stale the response to a range may be.
pub(super) fn staleness(r: &RangeRequest) -> Option<Staleness> {
    r.serializable.then_some(SERIALIZABLE)
}

/// Rejects a write request that is too large.
pub(super) fn check_length(message: &impl prost::Message, bytes_max: usize) -> Result<(), Status> {
    if message.encoded_len() > bytes_max { Err(Status::invalid_argument(TOO_LARGE)) } else { Ok(()) }
}

/// Valid UTF-8 is stored as a string, so that other protocols show it as text.
pub(super) fn value(bytes: &Bytes) -> Value {
    core::str::from_utf8(bytes).map_or_else(|_| Value::bytes(bytes), Value::string)
}

pub(super) fn key(bytes: &Bytes) -> Result<Key, Status> {
    if bytes.is_empty() { Err(Status::invalid_argument(EMPTY_KEY)) } else { Ok(Key::new(bytes)) }
}

/// Converts `key` and `range_end`. An empty end means the single key, and a zero byte means no upper bound.
pub(super) fn key_range(from: Key, end: &Bytes) -> KeyRange {
    let until = match end.as_ref() {
        [] => RangeEnd::SingleKey,
        [0] => RangeEnd::Unbounded,
        end => RangeEnd::Before(Key::new(end)),
    };
    KeyRange { from, until }
}

/// Negative numbers are treated as 0.
fn to_u64(n: i64) -> u64 {
    u64::try_from(n).unwrap_or(0)
}

pub(super) fn range(r: &RangeRequest) -> Result<RangeQuery, Status> {
    let invalid = |_| Status::invalid_argument(INVALID_SORT);
    let by = match SortTarget::try_from(r.sort_target).map_err(invalid)? {
        SortTarget::Key => OrderBy::Key,
        SortTarget::Version => OrderBy::Version,
        SortTarget::Create => OrderBy::CreateRevision,
        SortTarget::Mod => OrderBy::ModRevision,
        SortTarget::Value => OrderBy::Value,
    };
    let is_descending = SortOrder::try_from(r.sort_order).map_err(invalid)? == SortOrder::Descend;
    Ok(RangeQuery {
        span: key_range(key(&r.key)?, &r.range_end),
        revision: to_u64(r.revision),
        limit: to_u64(r.limit),
        order: RangeOrder { by, is_descending },
        projection: match (r.count_only, r.keys_only) {
            (true, _) => Projection::Count,
            (false, true) => Projection::Keys,
            (false, false) => Projection::All,
        },
        create_revision: (to_u64(r.min_create_revision), to_u64(r.max_create_revision)),
        mod_revision: (to_u64(r.min_mod_revision), to_u64(r.max_mod_revision)),
    })
}

pub(super) fn put(r: &PutRequest) -> Result<Op, Status> {
    let key = key(&r.key)?;
    if r.ignore_value && !r.value.is_empty() {
        return Err(Status::invalid_argument(VALUE_PROVIDED));
    } else if r.ignore_lease && r.lease != 0 {
        return Err(Status::invalid_argument(LEASE_PROVIDED));
    }
    Ok(Op::Put(c::Put {
        key,
        value: (!r.ignore_value).then(|| value(&r.value)),
        lease: (!r.ignore_lease).then_some(LeaseId(r.lease)),
        include_previous: r.prev_kv,
    }))
}

pub(super) fn delete(r: &DeleteRangeRequest) -> Result<Op, Status> {
    Ok(Op::Delete { span: key_range(key(&r.key)?, &r.range_end), include_previous: r.prev_kv })
}

/// A nested transaction may use what its parent leaves of `operations_max`.
pub(super) fn txn(r: &TxnRequest, operations_max: usize) -> Result<Txn, Status> {
    let longest = r.compare.len().max(r.success.len()).max(r.failure.len());
    let Some(left) = operations_max.checked_sub(longest) else {
        return Err(Status::invalid_argument(TOO_MANY_OPERATIONS));
    };
    let ops = |ops: &[RequestOp]| ops.iter().map(|o| op(o, left)).collect::<Result<Vec<Op>, Status>>();
    Ok(Txn {
        compares: r.compare.iter().map(compare).collect::<Result<_, _>>()?,
        success: ops(&r.success)?,
        failure: ops(&r.failure)?,
    })
}

fn op(op: &RequestOp, operations_max: usize) -> Result<Op, Status> {
    match &op.request {
        Some(Request::RequestRange(r)) => range(r).map(Op::Range),
        Some(Request::RequestPut(r)) => put(r),
        Some(Request::RequestDeleteRange(r)) => delete(r),
        Some(Request::RequestTxn(r)) => txn(r, operations_max).map(|t| Op::Txn(Box::new(t))),
        // This is etcd's error for an empty operation.
        None => Err(Status::invalid_argument(KEY_NOT_FOUND)),
    }
}

/// The operand of a comparison of values. Other APIs can store typed values, such as numbers, which a range
/// returns as JSON. The text `42` must therefore equal both that string and that number.
fn value_operand(bytes: &Bytes) -> CompareOperand {
    let text = value(bytes);
    // The operand gets a typed form only if a range would return exactly these bytes for that value. So
    // `1.50` gets none, and neither do JSON's forms of strings and bytes, which a range returns raw.
    let json = text.as_str().filter(|json| json.len() <= TYPED_OPERAND_BYTES_MAX && !json.starts_with('"'));
    match json.and_then(|json| {
        formats::json::parse(json).ok().filter(|typed| formats::json::to_text(typed) == json)
    }) {
        Some(typed) if typed.as_binary().is_none() => CompareOperand::Text { text, typed },
        Some(_) | None => CompareOperand::Value(text),
    }
}

fn compare(r: &Compare) -> Result<c::Compare, Status> {
    let unknown = |_| Status::invalid_argument("etcdserver: unknown kind of comparison");
    let relation = match CompareResult::try_from(r.result).map_err(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    // If the operand is missing or does not suit the target, it counts as 0 or as empty.
    let (number, bytes) = match &r.target_union {
        Some(
            TargetUnion::Version(n)
            | TargetUnion::CreateRevision(n)
            | TargetUnion::ModRevision(n)
            | TargetUnion::Lease(n),
        ) => (*n, Bytes::new()),
        Some(TargetUnion::Value(b)) => (0, b.clone()),
        None => (0, Bytes::new()),
    };
    let target = match CompareTarget::try_from(r.target).map_err(unknown)? {
        CompareTarget::Version => CompareOperand::Version(number),
        CompareTarget::Create => CompareOperand::CreateRevision(number),
        CompareTarget::Mod => CompareOperand::ModRevision(number),
        CompareTarget::Lease => CompareOperand::Lease(number),
        CompareTarget::Value => value_operand(&bytes),
    };
    Ok(c::Compare { span: key_range(key(&r.key)?, &r.range_end), relation, target })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPERATIONS_MAX: usize = 128;

    fn put() -> RequestOp {
        let put = PutRequest { key: "k".into(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    }

    fn txn_of(r: &TxnRequest) -> Result<(), String> {
        txn(r, OPERATIONS_MAX).map(|_| ()).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn nested_transactions_share_the_operation_limit() {
        let txn_with = |success: Vec<RequestOp>| TxnRequest { success, ..Default::default() };
        let nested = |outer: usize, inner: usize| {
            let txn = RequestOp { request: Some(Request::RequestTxn(txn_with(vec![put(); inner]))) };
            txn_of(&txn_with([vec![txn], vec![put(); outer - 1]].concat()))
        };
        let refused = Err(TOO_MANY_OPERATIONS.to_owned());
        assert_eq!(txn_of(&txn_with(vec![put(); OPERATIONS_MAX])), Ok(()));
        assert_eq!(txn_of(&txn_with(vec![put(); OPERATIONS_MAX + 1])), refused);
        assert_eq!((nested(28, 100), nested(28, 101)), (Ok(()), refused));
    }
}
