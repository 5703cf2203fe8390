//! Runs the operations of plain keys in a collection, as one edit.
//!
//! Invariants:
//! 1. A failed condition has the error code and the metadata that it has for a plain key.
//! 2. The leases that were granted for TTLs are revoked if the edit was not applied, and never if it may have been.
//! 3. An edit writes each key once, so a condition sees the same state before the edit as just before its operation.

use super::{Collection, Compare, Edit, Edited, Item, Outcome, Page, Range, Span};
use crate::attempts::Effect;
use crate::error::{Detail, Error};
use crate::find::optional_value;
use crate::{Answer, Condition, Operation, Value};
use errors::{Diagnostic, key_text};
use proto::client_api::{condition_from_wire, condition_to_wire, value_from_wire};
use proto::operations::OperationKind as Op;
use proto::v1;
use proto::v1::compare::{Relation, Target};
use proto::v1::edit_operation::Kind;
use proto::v1::edit_result::Kind as Done;
use proto::v1::keep_ttl_request::Write;
use proto::v1::patch_request::Format;
use proto::v1::set_ttl_request::Ttl;
use proto::v1::update_item::Kind as Update;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;
use store::collection::condition;
use store::{ChangeRefusal, Record};

/// What an operation requires of its key.
pub(crate) enum Requirement<'a> {
    Condition(Condition),
    Value(&'a v1::Value),
    Exists,
}

impl Requirement<'_> {
    pub(crate) fn of(operation: &Operation) -> Option<Requirement<'_>> {
        let condition = match &operation.kind {
            Op::Put(r) | Op::KeepTtl(Write::Put(r)) => r.condition,
            Op::SetTtl(r) if r.condition == condition_to_wire(Condition::Always) => {
                return Some(Requirement::Exists);
            }
            Op::SetTtl(r) => r.condition,
            Op::PutFor(r) => r.put.as_ref()?.condition,
            Op::Delete(r) => r.condition,
            Op::Patch(r) | Op::KeepTtl(Write::Patch(r)) => r.condition,
            Op::TestAndSet(r) | Op::KeepTtl(Write::TestAndSet(r)) => {
                return r.old.as_ref().map(Requirement::Value);
            }
            Op::Get(_)
            | Op::AddOnNumber(_)
            | Op::AddDelOnList(_)
            | Op::KeepTtl(Write::AddOnNumber(_) | Write::AddDelOnList(_)) => return None,
        };
        Some(Requirement::Condition(condition_from_wire(condition).expect("this client has encoded it")))
    }

    /// The comparison, and the read that explains its failure.
    fn check(&self, key: &str) -> Option<(Compare, Range)> {
        let read = Range::of(Span::key(key));
        Some(match *self {
            Requirement::Condition(wanted) => {
                (Compare::changed(key, condition::expected_revision(wanted)?), read.keys_only())
            }
            Requirement::Exists => (Compare::present(key), read.keys_only()),
            Requirement::Value(old) => {
                (Compare::new(Span::key(key), Relation::Equal, Target::Value(old.clone())), read)
            }
        })
    }

    /// Whether it holds for a key in this state, as its comparison would.
    pub(crate) fn holds_for(&self, found: Option<&Record>) -> bool {
        match *self {
            Requirement::Condition(wanted) => match condition::expected_revision(wanted) {
                None => true,
                Some(0) => found.is_none(),
                Some(revision) => found.is_some_and(|record| record.version == revision),
            },
            Requirement::Exists => found.is_some(),
            Requirement::Value(old) => {
                let old = value_from_wire(Some(old.clone())).ok();
                found
                    .and_then(|record| record.value.as_ref())
                    .zip(old)
                    .is_some_and(|(now, old)| is_same_value(now, &old))
            }
        }
    }

    pub(crate) fn error(&self, key: &str, found: Option<&Record>, endpoint: &str) -> Error {
        let version = found.map_or(0, |record| record.version);
        let (code, problem) = match *self {
            Requirement::Exists => return not_found(key, endpoint),
            Requirement::Value(_) if found.is_none() => return not_found(key, endpoint),
            Requirement::Value(_) => (errors::VALUE_DIFFERS, "has a different value"),
            Requirement::Condition(wanted)
                if condition::refusal(wanted, version) == ChangeRefusal::Exists =>
            {
                (errors::KEY_EXISTS, "already exists")
            }
            Requirement::Condition(_) => (errors::VERSION_DIFFERS, "has a different version"),
        };
        let cause =
            found.map_or_else(|| "it does not exist".to_owned(), |_| format!("it has version {version}"));
        let fix = "read the key again and retry with its current version or value";
        let report = Diagnostic::new(code, format!("key \"{}\" {problem}", key_text(key)), cause, fix);
        let detail = Detail::of(report.with("key", key_text(key)).with("version", version), endpoint);
        Error::Conflict { detail, version, value: found.and_then(|record| record.value.clone()) }
    }
}

/// In a collection, a string equals the same bytes.
fn is_same_value(a: &Value, b: &Value) -> bool {
    fn raw(value: &Value) -> Option<&[u8]> {
        value.as_str().map(str::as_bytes).or_else(|| value.as_binary())
    }
    a == b || (raw(a).is_some() && raw(a) == raw(b))
}

pub(crate) fn not_found(key: &str, endpoint: &str) -> Error {
    let (message, cause) =
        (format!("key \"{}\" not found", key_text(key)), "it was never written or has been deleted");
    let report =
        Diagnostic::new(errors::KEY_NOT_FOUND, message, cause, "check the spelling, or write it first");
    Error::NotFound(Detail::of(report.with("key", key_text(key)).with("version", 0), endpoint))
}

/// Appends an operation to an edit, without its requirement.
fn append(edit: Edit, operation: &Operation, lease: i64) -> Option<Edit> {
    let key = operation.key();
    let put = |value| Kind::Put(v1::PutItem { key: key.to_owned(), value, lease, ..Default::default() });
    let keep = |value| {
        Kind::Put(v1::PutItem { key: key.to_owned(), value, keeps_lease: true, ..Default::default() })
    };
    Some(match operation.kind.clone() {
        Op::SetTtl(_) => edit.and(put(None)),
        Op::KeepTtl(Write::Put(r)) if operation.is_key_present => edit.and(keep(r.value)),
        Op::KeepTtl(Write::Put(r)) => {
            // Only a key that exists can keep its lease.
            let replace = Edit::new().when(Compare::present(key)).and(keep(r.value.clone()));
            edit.edit(replace.otherwise(Edit::new().and(put(r.value))))
        }
        Op::TestAndSet(r) | Op::KeepTtl(Write::TestAndSet(r)) => edit.and(keep(r.new)),
        Op::KeepTtl(update) => append(edit, &Operation::of(update.into()), lease)?,
        Op::Get(_) => edit.read(Range::of(Span::key(key))),
        Op::Put(r) => edit.and(put(r.value)),
        Op::PutFor(r) => edit.and(put(r.put?.value)),
        Op::Delete(_) => edit.delete(Span::key(key)),
        Op::AddOnNumber(r) => edit.update(key, Update::Add(r.by?)),
        Op::AddDelOnList(r) => {
            edit.update(key, Update::List(v1::ListChange { add: r.add, remove: r.remove }))
        }
        Op::Patch(r) => match r.format? {
            Format::MergePatch(patch) => edit.update(key, Update::MergePatch(patch)),
            Format::JsonPatch(patch) => edit.update(key, Update::JsonPatch(patch)),
        },
    })
}

/// The result of an operation on `key`, in an edit with this revision.
pub(super) fn answer(
    key: &str,
    result: Option<v1::EditResult>,
    revision: u64,
    endpoint: &str,
) -> Result<Answer, Error> {
    match result.and_then(|result| result.kind) {
        Some(Done::Put(put)) => {
            // Only an update reports a revision, because it may leave the key as it is.
            let version = if put.changed == 0 { revision } else { put.changed };
            Ok(Answer { version, value: optional_value(put.sum, endpoint)?, existed: true })
        }
        Some(Done::Delete(deleted)) => {
            Ok(Answer { version: revision, value: None, existed: deleted.count > 0 })
        }
        Some(Done::Range(range)) => {
            let item = Page::of(range, endpoint)?.items.pop().ok_or_else(|| not_found(key, endpoint))?;
            Ok(Answer { version: item.changed, value: item.value, existed: true })
        }
        Some(Done::Edit(mut nested)) => answer(key, nested.results.pop(), revision, endpoint),
        None => Err(Error::malformed_response(endpoint, "an operation has no result")),
    }
}

/// The TTL that an operation gives its key.
pub(crate) fn ttl_ms(operation: &Operation) -> Option<u64> {
    if let Op::PutFor(v1::PutForOperation { ttl_milliseconds: ttl_ms, .. })
    | Op::SetTtl(v1::SetTtlRequest { ttl: Some(Ttl::TtlMilliseconds(ttl_ms)), .. }) = operation.kind
    {
        Some(ttl_ms)
    } else {
        None
    }
}

/// The leases that were granted for the TTLs of one edit, by TTL.
#[derive(Debug, Default)]
pub(crate) struct TtlLeases(BTreeMap<u64, i64>);

impl TtlLeases {
    /// Grants the leases that the operations need, and returns their edit.
    pub(crate) async fn prepare_edit(
        &mut self,
        collection: &Collection,
        operations: &[Operation],
    ) -> Result<Edit, Error> {
        let (mut edit, mut explanation) = (Edit::new(), Edit::new());
        for operation in operations {
            let lease = match ttl_ms(operation).map(|ttl_ms| self.0.entry(ttl_ms)) {
                None => operation.lease.as_ref().map_or(0, |lease| lease.id),
                Some(Entry::Occupied(granted)) => *granted.get(),
                Some(Entry::Vacant(place)) => {
                    let granted = collection.grant_for_keys(Duration::from_millis(*place.key())).await;
                    *place.insert(granted.map_err(|e| e.of_lease_for(operation.key()))?)
                }
            };
            edit = append(edit, operation, lease).expect("an operation has all its fields");
            if let Some((compare, read)) = Requirement::of(operation).and_then(|r| r.check(operation.key())) {
                // Among several requirements, each is checked again to find the one that has failed.
                explanation = match operations {
                    [_] => explanation.read(read),
                    _ => {
                        explanation.edit(Edit::new().when(compare.clone()).otherwise(Edit::new().read(read)))
                    }
                };
                edit = edit.when(compare);
            }
        }
        Ok(edit.otherwise(explanation))
    }

    /// Revokes the leases if `error` proves that their edit was not applied.
    pub(crate) async fn revoke_after(self, collection: &Collection, error: &Error) {
        // Without a quorum, revoking would only delay the error. A lease that is left expires.
        if error.outcome() == crate::Outcome::NotDone && !error.is_no_quorum() {
            for lease in self.0.into_values() {
                if collection.revoke(lease).await.is_err() {
                    break;
                }
            }
        }
    }
}

/// The results of the operations in the response to their edit, or the error of the requirement that has failed. Among the
/// results, a get of a missing key is [`Error::NotFound`].
pub(crate) fn answers(
    operations: &[Operation],
    response: v1::EditResponse,
    endpoint: &str,
) -> Result<Vec<Result<Answer, Error>>, Error> {
    if response.succeeded {
        let mut results = response.results.into_iter();
        return Ok(operations
            .iter()
            .map(|o| answer(o.key(), results.next(), response.revision, endpoint))
            .collect());
    }
    let requirements = operations.iter().filter_map(|o| Some((o.key(), Requirement::of(o)?)));
    let checked = requirements.filter(|(key, requirement)| requirement.check(key).is_some());
    let record = |item: &Item| Record { version: item.changed, value: item.value.clone() };
    for ((key, requirement), result) in checked.zip(Edited::of(response, endpoint)?.results) {
        let found = match result {
            Outcome::Read(page) => page.items.first().map(record),
            Outcome::Edited(check) if !check.succeeded => check.items().next().map(record),
            Outcome::Edited(_) | Outcome::Put | Outcome::Deleted(_) => continue,
        };
        return Err(requirement.error(key, found.as_ref(), endpoint));
    }
    Err(Error::malformed_response(endpoint, "an edit has failed although its conditions hold"))
}

impl Collection {
    /// Applies a single operation, which needs no commit.
    pub(crate) async fn apply_one(&self, operation: Operation) -> Result<Answer, Error> {
        let effect = if operation.is_get() { Effect::Read } else { Effect::Write };
        let (operations, mut leases) = ([operation], TtlLeases::default());
        let applied = async {
            let (response, node) =
                self.send_edit(leases.prepare_edit(self, &operations).await?, effect).await?;
            answers(&operations, response, &node.address)
        };
        let result = applied.await;
        if let Err(error) = &result {
            leases.revoke_after(self, error).await;
        }
        result?.pop().expect("each operation has a result")
    }
}
