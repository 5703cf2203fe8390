//! Conversions between the `Collections` service's messages and the core's types.
//!
//! Invariants:
//! 1. Every request converts to a core query or edit, or to an error.
//! 2. etcd clients can write keys that are not UTF-8. Their invalid bytes are returned as U+FFFD.

use crate::client_api::{ValueForm, WireError, list_from_wire, value_from_wire};
use crate::v1;
use crate::v1::compare::{Relation as Wire, Target as Other};
use crate::v1::edit_operation::Kind as Operation;
use crate::v1::edit_result::Kind as Outcome;
use crate::v1::span::Kind as Keys;
use crate::v1::update_item::Kind as Computation;
use store::collection::{
    CollectionItem, Compare, CompareOperand, KeyRange, Op, OrderBy, Projection, Put, RangeEnd, RangeOrder,
    RangeQuery, RangeResult, Relation, RevisionEvents, Txn, TxnOpResult, TxnResult, Update,
};
use store::patch::Patch;
use store::{Change, Condition, Key, LeaseId};

impl From<Operation> for v1::EditOperation {
    fn from(kind: Operation) -> v1::EditOperation {
        v1::EditOperation { kind: Some(kind), put_for: None }
    }
}

fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

fn text(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Converts the key range of a deletion or a condition, which must name its keys.
fn named_span(span: Option<v1::Span>) -> Result<KeyRange, WireError> {
    Ok(match span.and_then(|s| s.kind).ok_or(WireError::NoSpan)? {
        Keys::Key(k) => KeyRange::one(key(&k)),
        Keys::Prefix(p) => KeyRange::prefix(p.as_bytes()),
        Keys::FromTo(v1::FromTo { from, to }) => {
            let until = if to.is_empty() { RangeEnd::Unbounded } else { RangeEnd::Before(key(&to)) };
            KeyRange { from: key(&from), until }
        }
    })
}

/// Converts the key range of a read or a watch. An empty one means all keys.
pub fn span_from_wire(span: Option<v1::Span>) -> Result<KeyRange, WireError> {
    if span == Some(v1::Span { kind: None }) { Ok(KeyRange::all()) } else { named_span(span) }
}

/// Converts a client's range request.
pub fn range_from_wire(range: v1::RangeRequest) -> Result<RangeQuery, WireError> {
    let projection = match v1::Shows::try_from(range.shows) {
        Ok(v1::Shows::All) => Projection::All,
        Ok(v1::Shows::Keys) => Projection::Keys,
        Ok(v1::Shows::Count) => Projection::Count,
        Err(_) => return Err(WireError::NoKind("Shows")),
    };
    let mut span = span_from_wire(range.span)?;
    // `after` is the last key of the previous page, so the span is cut to the keys that follow it.
    if range.reverse && !range.after.is_empty() {
        span.end_before(&key(&range.after));
    } else if !range.after.is_empty() {
        let next = key(&range.after).successor();
        if next > span.from {
            // The span's only key was already returned. Moving `from` alone would name another key.
            if span.until == RangeEnd::SingleKey {
                span.until = RangeEnd::Before(span.from.clone());
            }
            span.from = next;
        }
    }
    let order = RangeOrder { is_descending: range.reverse, ..RangeOrder::default() };
    let query = RangeQuery {
        revision: range.revision,
        limit: range.limit,
        order,
        projection,
        ..RangeQuery::of(span)
    };
    // `created_until` asks for the keys that were created up to that revision, newest first. 0 means unset.
    if range.created_until == 0 {
        return Ok(query);
    } else if range.reverse || !range.after.is_empty() {
        return Err(WireError::MisplacedCreatedUntil);
    }
    let order = RangeOrder { by: OrderBy::CreateRevision, is_descending: true };
    Ok(RangeQuery { order, create_revision: (0, range.created_until), ..query })
}

fn compare(wire: v1::Compare) -> Result<Compare, WireError> {
    let relation = match Wire::try_from(wire.relation) {
        Ok(Wire::Equal) => Relation::Equal,
        Ok(Wire::NotEqual) => Relation::NotEqual,
        Ok(Wire::Greater) => Relation::Greater,
        Ok(Wire::Less) => Relation::Less,
        Err(_) => return Err(WireError::NoKind("Relation")),
    };
    let target = match wire.target.ok_or(WireError::NoKind("Compare"))? {
        Other::Puts(n) => CompareOperand::Version(signed(n)),
        Other::Created(n) => CompareOperand::CreateRevision(signed(n)),
        Other::Changed(n) => CompareOperand::ModRevision(signed(n)),
        Other::Lease(id) => CompareOperand::Lease(id),
        Other::Value(v) => CompareOperand::Value(value_from_wire(Some(v))?),
    };
    Ok(Compare { span: named_span(wire.span)?, relation, target })
}

/// Returns the lease for an edit's puts that have this TTL in seconds.
pub type LeaseForTtl<'a> = &'a mut dyn FnMut(u32) -> LeaseId;

/// In the result, a value or a lease of `None` keeps the key's current one.
fn put(wire: v1::PutItem) -> Result<Put, WireError> {
    Ok(Put {
        key: key(&wire.key),
        value: wire.value.map(|v| value_from_wire(Some(v))).transpose()?,
        lease: (!wire.keeps_lease).then_some(LeaseId(wire.lease)),
        include_previous: wire.shows_before,
    })
}

fn operation(wire: v1::EditOperation, lease_for: LeaseForTtl<'_>) -> Result<Op, WireError> {
    // A put with a TTL comes in `put_for` instead of `kind`. The TTL becomes a lease, so the put can neither
    // name a lease nor keep one.
    if let Some(v1::PutItemFor { put: item, ttl_seconds }) = wire.put_for {
        let item = put(item.ok_or(WireError::BadTtl)?)?;
        if wire.kind.is_some() || ttl_seconds == 0 || item.lease != Some(LeaseId::NONE) {
            return Err(WireError::BadTtl);
        }
        return Ok(Op::Put(Put { lease: Some(lease_for(ttl_seconds)), ..item }));
    }
    Ok(match wire.kind.ok_or(WireError::NoKind("EditOperation"))? {
        Operation::Put(p) => Op::Put(put(p)?),
        Operation::Delete(d) => Op::Delete { span: named_span(d.span)?, include_previous: d.shows_before },
        Operation::Range(r) if r.stale.is_some() => return Err(WireError::StaleInTransaction),
        Operation::Range(r) if r.reverse => return Err(WireError::ReverseInEdit),
        Operation::Range(r) if r.created_until != 0 => return Err(WireError::MisplacedCreatedUntil),
        Operation::Range(r) => Op::Range(range_from_wire(r)?),
        Operation::Edit(e) => Op::Txn(Box::new(edit_from_wire(e, lease_for)?)),
        Operation::Update(u) => Op::Update(Box::new(Update::new(key(&u.key), change(u.kind)?))),
    })
}

fn change(wire: Option<Computation>) -> Result<Change, WireError> {
    let patch = |patch| Change::Patch { patch, condition: Condition::Always };
    Ok(match wire.ok_or(WireError::NoKind("UpdateItem"))? {
        Computation::MergePatch(value) => patch(Patch::Merge(value_from_wire(Some(value))?)),
        Computation::JsonPatch(value) => patch(Patch::Operations(value_from_wire(Some(value))?)),
        Computation::Add(by) => Change::AddOnNumber { by: value_from_wire(Some(by))? },
        Computation::List(v1::ListChange { add, remove }) => {
            Change::AddDelOnList { add: list_from_wire(add)?, remove: list_from_wire(remove)? }
        }
    })
}

/// Converts a client's edit request to a transaction.
pub fn edit_from_wire(edit: v1::EditRequest, lease_for: LeaseForTtl<'_>) -> Result<Txn, WireError> {
    let mut all = |operations: Vec<v1::EditOperation>| {
        operations.into_iter().map(|o| operation(o, &mut *lease_for)).collect::<Result<Vec<_>, _>>()
    };
    Ok(Txn {
        compares: edit.conditions.into_iter().map(compare).collect::<Result<_, _>>()?,
        success: all(edit.then)?,
        failure: all(edit.otherwise)?,
    })
}

/// Converts an item to its protobuf form.
pub fn item_to_wire(item: &CollectionItem, form: ValueForm) -> v1::Item {
    v1::Item {
        key: text(&item.key),
        value: item.value.as_ref().map(|value| form.convert(value)),
        created: item.create_revision,
        changed: item.mod_revision,
        puts: item.version,
        lease: item.lease.0,
    }
}

fn range_to_wire(ranged: &RangeResult, form: ValueForm) -> v1::RangeResponse {
    v1::RangeResponse {
        items: ranged.items.iter().map(|item| item_to_wire(item, form)).collect(),
        count: ranged.count,
        is_more: ranged.has_more,
        revision: ranged.revision,
        stale: None,
        is_reversed: None,
    }
}

/// Converts a transaction's result to its protobuf form.
pub fn edited_to_wire(done: &TxnResult, revision: u64, form: ValueForm) -> v1::EditResponse {
    let result = |done: &TxnOpResult| {
        let kind = match done {
            TxnOpResult::Range(r) => Outcome::Range(range_to_wire(r, form)),
            TxnOpResult::Put { previous: before } => Outcome::Put(v1::PutItemResult {
                before: before.as_ref().map(|item| item_to_wire(item, form)),
                ..Default::default()
            }),
            TxnOpResult::Updated { mod_revision, value } => Outcome::Put(v1::PutItemResult {
                before: None,
                changed: *mod_revision,
                sum: value.as_ref().map(|value| form.convert(value)),
            }),
            TxnOpResult::Deleted { count, previous: before } => Outcome::Delete(v1::DeleteItemsResult {
                count: *count,
                before: before.iter().map(|item| item_to_wire(item, form)).collect(),
            }),
            TxnOpResult::Txn(t) => Outcome::Edit(edited_to_wire(t, revision, form)),
        };
        v1::EditResult { kind: Some(kind) }
    };
    v1::EditResponse {
        succeeded: done.succeeded,
        revision,
        results: done.results.iter().map(result).collect(),
    }
}

/// Converts the events of one revision to a watch response.
pub fn revision_to_wire(revision: &RevisionEvents, form: ValueForm) -> v1::WatchResponse {
    let event = |e: &store::collection::KeyEvent| v1::Event {
        item: Some(item_to_wire(&e.current, form)),
        before: e.previous.as_ref().map(|item| item_to_wire(item, form)),
    };
    let events = revision.events.iter().map(event).collect();
    v1::WatchResponse { revision: revision.revision, events, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Converts an edit, whose leases have their TTLs as IDs.
    fn edit_from_wire(edit: v1::EditRequest) -> Result<Txn, WireError> {
        super::edit_from_wire(edit, &mut |ttl_s| LeaseId(ttl_s.into()))
    }

    #[test]
    fn a_put_has_either_a_ttl_or_a_lease() {
        let convert = |lease, keeps_lease, ttl_seconds| {
            let put = Some(v1::PutItem { key: "k".to_owned(), lease, keeps_lease, ..Default::default() });
            let then =
                vec![v1::EditOperation { kind: None, put_for: Some(v1::PutItemFor { put, ttl_seconds }) }];
            edit_from_wire(v1::EditRequest { then, ..Default::default() })
        };
        let expected = Put { key: key("k"), value: None, lease: Some(LeaseId(9)), include_previous: false };
        assert_eq!(convert(0, false, 9), Ok(Txn::unconditional(Op::Put(expected))));
        for refused in [convert(0, false, 0), convert(1, false, 9), convert(0, true, 9)] {
            assert_eq!(refused, Err(WireError::BadTtl));
        }
    }

    #[test]
    fn a_page_starts_after_the_last_key_of_the_previous_one() {
        let span = |kind| Some(v1::Span { kind: Some(kind) });
        let convert = |kind, after: &str| {
            let after = after.to_owned();
            let range = v1::RangeRequest { span: span(kind), after, ..Default::default() };
            range_from_wire(range).expect("well formed").span
        };
        let prefix = || Keys::Prefix("a/".to_owned());
        assert_eq!(convert(prefix(), ""), KeyRange::prefix(b"a/"));
        let rest = convert(prefix(), "a/b");
        assert!(!rest.contains(&key("a/b")) && rest.contains(&key("a/b\0")) && rest.contains(&key("a/c")));
        assert!(!rest.contains(&key("a0")), "the upper bound is unchanged");
        assert_eq!(
            convert(prefix(), "A"),
            KeyRange::prefix(b"a/"),
            "a cursor before the range has no effect"
        );
        assert!(convert(Keys::Key("k".to_owned()), "k").is_empty());
        assert!(convert(Keys::Key("k".to_owned()), "j").contains(&key("k")));
    }

    #[test]
    fn a_deletion_or_a_condition_names_its_keys() {
        let delete = |span| {
            let kind = Some(Operation::Delete(v1::DeleteItems { span, shows_before: false }));
            edit_from_wire(v1::EditRequest {
                then: vec![v1::EditOperation { kind, put_for: None }],
                ..Default::default()
            })
        };
        for span in [None, Some(v1::Span::default())] {
            assert_eq!(delete(span.clone()), Err(WireError::NoSpan));
            let condition = v1::Compare { span, target: Some(Other::Puts(0)), ..Default::default() };
            assert_eq!(compare(condition), Err(WireError::NoSpan));
        }
        let all = delete(Some(v1::Span { kind: Some(Keys::Prefix(String::new())) })).expect("well formed");
        assert_eq!(all.success, [Op::Delete { span: KeyRange::all(), include_previous: false }]);
    }

    #[test]
    fn a_read_needs_a_span_which_may_be_empty() {
        assert_eq!(range_from_wire(v1::RangeRequest::default()), Err(WireError::NoSpan));
        assert_eq!(span_from_wire(Some(v1::Span::default())), Ok(KeyRange::all()));
    }

    #[test]
    fn a_missing_or_unknown_kind_is_an_error() {
        let nothing = v1::EditRequest { then: vec![v1::EditOperation::default()], ..Default::default() };
        assert_eq!(edit_from_wire(nothing), Err(WireError::NoKind("EditOperation")));
        let nothing = v1::EditRequest { conditions: vec![v1::Compare::default()], ..Default::default() };
        assert_eq!(edit_from_wire(nothing), Err(WireError::NoKind("Compare")));
        let range = v1::RangeRequest { shows: 9, ..Default::default() };
        assert_eq!(range_from_wire(range), Err(WireError::NoKind("Shows")));
    }
}
