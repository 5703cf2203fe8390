//! The parts of a document, read in place from a typed value or from JSON text.

use crate::json;
use core::cmp::Ordering;
use num_traits::ToPrimitive;
use serde::de::IgnoredAny;
use std::borrow::Cow;
use store::value::{Elements, ObjectMembers, ValueRef, View};

/// A number. Integers beyond 128 bits are rounded to doubles.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Number {
    Integer(i128),
    Double(f64),
}

impl Number {
    pub(crate) fn parse(text: &str) -> Option<Number> {
        text.parse().map(Number::Integer).or_else(|_| text.parse().map(Number::Double)).ok()
    }

    /// The nearest double. Rounding never reverses the order of two numbers.
    pub(crate) fn rounded(self) -> f64 {
        match self {
            Number::Integer(integer) => integer.to_f64().unwrap_or(f64::NAN),
            Number::Double(double) => double,
        }
    }

    /// By how much it exceeds the nearest double.
    pub(crate) fn rounding_error(self) -> i128 {
        match self {
            Number::Integer(integer) => self.rounded().to_i128().map_or(0, |rounded| integer - rounded),
            Number::Double(_) => 0,
        }
    }

    fn compare(self, other: Number) -> Option<Ordering> {
        let exact = |number| match number {
            Number::Integer(integer) => Some(integer),
            Number::Double(double) => double.to_i128(),
        };
        // An integer can round to a double that it does not equal, as 2^53 + 1 does. That double is then a
        // whole number, so the tie is broken by comparing both as integers.
        let rounded = self.rounded().partial_cmp(&other.rounded())?;
        Some(rounded.then_with(|| exact(self).zip(exact(other)).map_or(Ordering::Equal, |(a, b)| a.cmp(&b))))
    }
}

/// What an expression can compare a field with.
#[derive(Clone, Debug)]
pub(crate) enum Scalar<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'a, str>),
}

impl Scalar<'_> {
    pub(crate) fn into_owned(self) -> Scalar<'static> {
        match self {
            Scalar::Null => Scalar::Null,
            Scalar::Bool(flag) => Scalar::Bool(flag),
            Scalar::Number(number) => Scalar::Number(number),
            Scalar::String(text) => Scalar::String(Cow::Owned(text.into_owned())),
        }
    }
}

/// A document, or a part of one.
#[derive(Clone, Debug)]
pub(crate) enum Field<'a> {
    Scalar(Scalar<'a>),
    List(Elements<'a>),
    Object(ObjectMembers<'a>),
    /// JSON text that starts with a list.
    JsonList(&'a str),
    /// JSON text that starts with an object.
    JsonObject(&'a str),
    /// Bytes, or malformed JSON.
    Opaque,
}

impl<'a> Field<'a> {
    /// The value as a document, if it looks like one. See [`Field::is_valid`].
    pub(crate) fn document(value: ValueRef<'a>) -> Option<Field<'a>> {
        let text = match value.view() {
            View::Object(members) => return Some(Field::Object(members)),
            View::String(text) => text,
            View::Bytes(bytes) => core::str::from_utf8(bytes).ok()?,
            View::Null | View::Bool(_) | View::Int(_) | View::Double(_) | View::List(_) => return None,
        };
        let text = json::skip_space(text);
        text.starts_with('{').then_some(Field::JsonObject(text))
    }

    /// Whether a document's text is JSON. If not, what was read from it has no meaning.
    pub(crate) fn is_valid(&self) -> bool {
        !matches!(self, Field::JsonObject(text) if serde_json::from_str::<IgnoredAny>(text).is_err())
    }

    pub(crate) fn of_view(view: View<'a>) -> Field<'a> {
        Field::Scalar(match view {
            View::Null => Scalar::Null,
            View::Bool(flag) => Scalar::Bool(flag),
            View::Int(integer) => Scalar::Number(
                integer
                    .to_i128()
                    .map_or_else(|| Number::Double(integer.to_f64().unwrap_or(f64::NAN)), Number::Integer),
            ),
            View::Double(double) => Scalar::Number(Number::Double(double)),
            View::String(text) => Scalar::String(Cow::Borrowed(text)),
            View::Bytes(_) => return Field::Opaque,
            View::List(elements) => return Field::List(elements),
            View::Object(members) => return Field::Object(members),
        })
    }

    /// The JSON value with which `text` starts.
    fn of_json(text: &'a str) -> Field<'a> {
        let scalar = match text.as_bytes().first() {
            Some(b'{') => return Field::JsonObject(text),
            Some(b'[') => return Field::JsonList(text),
            Some(b'n') => Some(Scalar::Null),
            Some(letter @ (b't' | b'f')) => Some(Scalar::Bool(*letter == b't')),
            Some(b'"') => json::first_value(text).and_then(json::unquote).map(Scalar::String),
            Some(_) | None => json::first_value(text).and_then(Number::parse).map(Scalar::Number),
        };
        scalar.map_or(Field::Opaque, Field::Scalar)
    }

    /// The member of an object with this name, or the element of a list with this index.
    pub(crate) fn child(&self, name: &str) -> Option<Field<'a>> {
        match self {
            Field::Object(members) => members.get(name).map(Field::of_view),
            Field::JsonObject(text) => json::member(text, name).map(Field::of_json),
            Field::List(_) | Field::JsonList(_) => self.elements().nth(name.parse().ok()?),
            Field::Scalar(_) | Field::Opaque => None,
        }
    }

    /// The elements, if it is a list.
    pub(crate) fn elements(&self) -> impl Iterator<Item = Field<'a>> + use<'a> {
        let typed = if let Field::List(elements) = self { Some(elements.clone()) } else { None };
        let text = if let Field::JsonList(text) = self { Some(json::elements(text)) } else { None };
        typed.into_iter().flatten().map(Field::of_view).chain(text.into_iter().flatten().map(Field::of_json))
    }

    /// Its order relative to an operand of the same type.
    pub(crate) fn compare(&self, operand: &Scalar<'_>) -> Option<Ordering> {
        let Field::Scalar(scalar) = self else { return None };
        match (scalar, operand) {
            (Scalar::Null, Scalar::Null) => Some(Ordering::Equal),
            (Scalar::Bool(a), Scalar::Bool(b)) => Some(a.cmp(b)),
            (Scalar::Number(a), Scalar::Number(b)) => a.compare(*b),
            (Scalar::String(a), Scalar::String(b)) => Some(a.cmp(b)),
            _ => None,
        }
    }

    /// Whether the operand is an element of this list, a member's name in this object, or a part of this
    /// string.
    pub(crate) fn contains(&self, operand: &Scalar<'_>) -> bool {
        match (self, operand) {
            (Field::Scalar(Scalar::String(text)), Scalar::String(part)) => text.contains(&**part),
            (Field::Object(_) | Field::JsonObject(_), Scalar::String(name)) => self.child(name).is_some(),
            _ => self.elements().any(|element| element.compare(operand) == Some(Ordering::Equal)),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Field::Scalar(Scalar::Null) => true,
            Field::Scalar(Scalar::String(text)) => text.is_empty(),
            Field::Scalar(Scalar::Bool(_) | Scalar::Number(_)) | Field::Opaque => false,
            Field::List(elements) => elements.clone().next().is_none(),
            Field::Object(members) => members.clone().next().is_none(),
            Field::JsonList(text) | Field::JsonObject(text) => json::is_empty(text),
        }
    }
}
