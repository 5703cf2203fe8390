//! Key spans, range reads and their results.

use crate::Value;
use crate::error::Error;
use crate::find::{Document, optional_value};
use proto::v1;
use proto::v1::span::Kind;

/// A contiguous range of a collection's keys, in byte order.
#[derive(Clone, Debug, PartialEq)]
pub struct Span(pub(super) v1::Span);

impl Span {
    /// One key.
    pub fn key(key: &str) -> Span {
        Span(v1::Span { kind: Some(Kind::Key(key.to_owned())) })
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: &str) -> Span {
        Span(v1::Span { kind: Some(Kind::Prefix(prefix.to_owned())) })
    }

    /// All keys from `from` (inclusive) to `to` (exclusive).
    pub fn from_to(from: &str, to: &str) -> Span {
        let (from, to) = (from.to_owned(), to.to_owned());
        Span(v1::Span { kind: Some(Kind::FromTo(v1::FromTo { from, to })) })
    }

    /// All keys.
    pub fn all() -> Span {
        Span::prefix("")
    }
}

/// A range read: a span of keys and the options for reading it.
#[derive(Clone, Debug, PartialEq)]
pub struct Range(pub(super) v1::RangeRequest);

impl Range {
    /// Reads all keys in `span` at the current revision.
    pub fn of(span: Span) -> Range {
        Range(v1::RangeRequest { span: Some(span.0), ..Default::default() })
    }

    /// Reads at `revision` instead of the current one.
    pub fn at(mut self, revision: u64) -> Range {
        self.0.revision = revision;
        self
    }

    /// Returns at most this many keys.
    pub fn limit(mut self, keys: u64) -> Range {
        self.0.limit = keys;
        self
    }

    /// Returns only keys after `key`. To paginate, pass the last key of the previous page.
    pub fn after(mut self, key: &str) -> Range {
        key.clone_into(&mut self.0.after);
        self
    }

    /// Reads in descending order. It is not allowed in an [`crate::Edit`].
    pub fn reverse(mut self) -> Range {
        self.0.reverse = true;
        self
    }

    /// Omits the values.
    pub fn keys_only(mut self) -> Range {
        self.0.shows = v1::Shows::Keys.into();
        self
    }

    /// Returns only the number of keys.
    pub fn count_only(mut self) -> Range {
        self.0.shows = v1::Shows::Count.into();
        self
    }
}

/// A key of a collection at some revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Item {
    /// The key.
    pub key: String,
    /// The value, or `None` if the key was deleted or only keys were requested.
    pub value: Option<Value>,
    /// The revision that created the key (etcd's `create_revision`).
    pub created: u64,
    /// The revision that last modified the key (etcd's `mod_revision`).
    pub changed: u64,
    /// The number of writes since the key was created (etcd's `version`).
    pub puts: u32,
    /// The ID of the attached lease, or 0 if there is none.
    pub lease: i64,
}

impl From<Document> for Item {
    fn from(Document { key, value, version, created, puts, lease, .. }: Document) -> Item {
        Item { key, value, created, changed: version, puts, lease }
    }
}

impl Item {
    pub(super) fn of(item: v1::Item, endpoint: &str) -> Result<Item, Error> {
        let v1::Item { key, value, created, changed, puts, lease } = item;
        Ok(Item { key, value: optional_value(value, endpoint)?, created, changed, puts, lease })
    }

    pub(super) fn all(items: Vec<v1::Item>, endpoint: &str) -> Result<Vec<Item>, Error> {
        items.into_iter().map(|i| Item::of(i, endpoint)).collect()
    }
}

/// The result of a range read: keys in order, all at one revision.
#[derive(Clone, Debug, PartialEq)]
pub struct Page {
    /// The keys.
    pub items: Vec<Item>,
    /// The number of matching keys. Valid only if `is_more` is false.
    pub count: u64,
    /// Whether more keys match than were returned.
    pub is_more: bool,
    /// The revision at which the keys were read.
    pub revision: u64,
}

impl Page {
    pub(super) fn of(answer: v1::RangeResponse, endpoint: &str) -> Result<Page, Error> {
        let v1::RangeResponse { items, count, is_more, revision, .. } = answer;
        Ok(Page { items: Item::all(items, endpoint)?, count, is_more, revision })
    }
}
