//! [`ValueRef`], the borrowed form of a [`Value`].
//!
//! A `Value` is an encoded string, number, list or other JSON-like value in a reference-counted allocation,
//! and its first byte is a type tag. The store keeps small values without such an allocation, side by side in
//! one buffer (`packed_map`). A `ValueRef` lets a reader use both kinds without copying them.

use super::{BYTES, RawView, STRING, Value, ValueError, View, check};

/// A borrowed value, which need not have an allocation of its own.
#[derive(Clone, Copy, Debug)]
pub struct ValueRef<'a>(Source<'a>);

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    /// A value whose bytes lie in a buffer with others: a small one in a `packed_map`, or one in a message.
    Packed(&'a [u8]),
    /// A value with its own reference-counted allocation.
    Shared(&'a Value),
}

impl<'a> ValueRef<'a> {
    /// `encoding` was copied from a [`Value`], so it is known to be valid.
    #[inline]
    pub(crate) fn packed(encoding: &'a [u8]) -> ValueRef<'a> {
        ValueRef(Source::Packed(encoding))
    }

    /// Validates untrusted bytes, without copying them.
    pub fn try_from_bytes(bytes: &'a [u8]) -> Result<ValueRef<'a>, ValueError> {
        // The value is at nesting depth 0.
        check(bytes, 0)?;
        Ok(ValueRef::packed(bytes))
    }

    /// The encoding.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        match self.0 {
            Source::Packed(encoding) => encoding,
            Source::Shared(value) => &value.0,
        }
    }

    /// Decodes the top level of the value. Nested values stay encoded.
    pub fn view(self) -> View<'a> {
        View::of(self.as_bytes())
    }

    /// Like [`ValueRef::view`], but faster: it leaves strings as bytes, without checking that they are UTF-8.
    pub fn raw_view(self) -> RawView<'a> {
        RawView::of(self.as_bytes())
    }

    /// The bytes by which values are compared and sorted. Strings and bytes are compared without their type
    /// tag.
    pub(crate) fn comparable_bytes(self) -> &'a [u8] {
        if let [STRING | BYTES, content @ ..] = self.as_bytes() { content } else { self.as_bytes() }
    }

    /// An owned value. It copies only one that has no allocation of its own.
    pub fn to_value(self) -> Value {
        match self.0 {
            Source::Packed(encoding) => Value(encoding.into()),
            Source::Shared(value) => value.clone(),
        }
    }
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    #[inline]
    fn from(value: &'a Value) -> ValueRef<'a> {
        ValueRef(Source::Shared(value))
    }
}

impl PartialEq for ValueRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for ValueRef<'_> {}
