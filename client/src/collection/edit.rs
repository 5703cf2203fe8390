//! Atomic, conditional changes to several keys of a collection.

use super::range::{Item, Page, Range, Span};
use crate::error::Error;
use crate::{Patch, Value};
use proto::client_api::value_for_request;
use proto::v1;
use proto::v1::compare::{Relation, Target};
use proto::v1::edit_operation::Kind;
use proto::v1::edit_result::Kind as Done;
use proto::v1::update_item::Kind as Update;
use std::time::Duration;

/// A condition on a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Compare(v1::Compare);

impl Compare {
    fn key(key: &str, relation: Relation, target: Target) -> Compare {
        Compare::new(Span::key(key), relation, target)
    }

    /// A condition that must hold for every key in `span`. An empty span is compared as one missing key.
    pub fn new(span: Span, relation: Relation, target: Target) -> Compare {
        let (span, relation, target) = (Some(span.0), relation.into(), Some(target));
        Compare(v1::Compare { span, relation, target })
    }

    /// The key does not exist.
    pub fn absent(key: &str) -> Compare {
        Compare::key(key, Relation::Equal, Target::Created(0))
    }

    /// The key exists.
    pub fn present(key: &str) -> Compare {
        Compare::key(key, Relation::NotEqual, Target::Created(0))
    }

    /// The key was last modified at `revision`.
    pub fn changed(key: &str, revision: u64) -> Compare {
        Compare::key(key, Relation::Equal, Target::Changed(revision))
    }

    /// The key exists and was created at `revision`.
    pub fn created(key: &str, revision: u64) -> Compare {
        Compare::key(key, Relation::Equal, Target::Created(revision))
    }

    /// The key exists and has this value.
    pub fn value(key: &str, value: &Value) -> Compare {
        Compare::key(key, Relation::Equal, Target::Value(value_for_request(value)))
    }
}

/// An atomic change to a collection, applied in one revision. It may write each key at most once.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Edit(pub(crate) v1::EditRequest);

impl Edit {
    /// Creates an empty edit.
    pub fn new() -> Edit {
        Edit::default()
    }

    fn and(mut self, kind: Kind) -> Edit {
        self.0.then.push(kind.into());
        self
    }

    /// Adds a condition. All conditions must hold.
    pub fn when(mut self, condition: Compare) -> Edit {
        self.0.conditions.push(condition.0);
        self
    }

    /// Sets the edit that is applied instead if a condition does not hold.
    pub fn otherwise(mut self, other: Edit) -> Edit {
        self.0.otherwise =
            if other.0.conditions.is_empty() { other.0.then } else { vec![Kind::Edit(other.0).into()] };
        self
    }

    /// Writes a key, detaching it from any lease.
    pub fn put(self, key: &str, value: &Value) -> Edit {
        self.put_with(key, value, 0)
    }

    /// Writes a key and attaches it to a lease.
    pub fn put_with(self, key: &str, value: &Value, lease: i64) -> Edit {
        let (key, value) = (key.to_owned(), Some(value_for_request(value)));
        self.and(Kind::Put(v1::PutItem { key, value, lease, ..Default::default() }))
    }

    /// Writes a key that is deleted after `ttl` (at least one second). The puts of an edit with the same TTL
    /// share a new lease.
    pub fn put_for(mut self, key: &str, value: &Value, ttl: Duration) -> Edit {
        let put = Some(v1::PutItem {
            key: key.to_owned(),
            value: Some(value_for_request(value)),
            ..Default::default()
        });
        let put_for = Some(v1::PutItemFor { put, ttl_seconds: ttl_seconds(ttl) });
        self.0.then.push(v1::EditOperation { kind: None, put_for });
        self
    }

    fn update(self, key: &str, update: Update) -> Edit {
        self.and(Kind::Update(v1::UpdateItem { key: key.to_owned(), kind: Some(update) }))
    }

    /// Changes a part of a document. If the patch fails, the whole edit does. The key keeps its lease.
    pub fn patch(self, key: &str, patch: &Patch) -> Edit {
        let kind = if matches!(patch, Patch::Merge(_)) { Update::MergePatch } else { Update::JsonPatch };
        self.update(key, kind(value_for_request(patch.value())))
    }

    /// Adds an integer or a double to a number; a missing key counts as zero. A later [`Edit::read`] gives
    /// the sum.
    pub fn add_on_number(self, key: &str, by: &Value) -> Edit {
        self.update(key, Update::Add(value_for_request(by)))
    }

    /// Prepends `add` to a list, then removes the first occurrence of each of `remove`; a missing key counts
    /// as the empty list.
    pub fn add_del_on_list(self, key: &str, add: &[Value], remove: &[Value]) -> Edit {
        let [add, remove] = [add, remove].map(|values| values.iter().map(value_for_request).collect());
        self.update(key, Update::List(v1::ListChange { add, remove }))
    }

    /// Deletes keys.
    pub fn delete(self, span: Span) -> Edit {
        self.and(Kind::Delete(v1::DeleteItems { span: Some(span.0), shows_before: false }))
    }

    /// Reads keys. The read sees the earlier operations of this edit.
    pub fn read(self, range: Range) -> Edit {
        self.and(Kind::Range(range.0))
    }

    /// Adds a nested edit.
    pub fn edit(self, edit: Edit) -> Edit {
        self.and(Kind::Edit(edit.0))
    }
}

/// The TTL of a lease that lasts at least this long.
pub(super) fn ttl_seconds(ttl: Duration) -> u32 {
    u32::try_from(ttl.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1)
}

/// The result of an [`Edit`].
#[derive(Clone, Debug, PartialEq)]
pub struct Edited {
    /// Whether all conditions held.
    pub succeeded: bool,
    /// The collection's revision after the edit: the edit's own revision, if it changed anything.
    pub revision: u64,
    /// One result for each operation that was executed.
    pub results: Vec<Outcome>,
}

/// The result of one operation of an [`Edit`].
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// A key was written or updated.
    Put,
    /// The number of keys that were deleted.
    Deleted(u64),
    /// Keys were read.
    Read(Page),
    /// The result of a nested edit.
    Edited(Edited),
}

impl Edited {
    pub(crate) fn of(answer: v1::EditResponse, endpoint: &str) -> Result<Edited, Error> {
        let result = |r: v1::EditResult| match r.kind {
            Some(Done::Put(_)) => Ok(Outcome::Put),
            Some(Done::Delete(d)) => Ok(Outcome::Deleted(d.count)),
            Some(Done::Range(r)) => Ok(Outcome::Read(Page::of(r, endpoint)?)),
            Some(Done::Edit(e)) => Ok(Outcome::Edited(Edited::of(e, endpoint)?)),
            None => Err(Error::malformed_response(endpoint, "a result without a kind")),
        };
        let results = answer.results.into_iter().map(result).collect::<Result<_, _>>()?;
        Ok(Edited { succeeded: answer.succeeded, revision: answer.revision, results })
    }

    /// All keys that were read.
    pub fn items(&self) -> impl Iterator<Item = &Item> {
        self.results
            .iter()
            .flat_map(|r| if let Outcome::Read(page) = r { page.items.as_slice() } else { &[] })
    }
}
