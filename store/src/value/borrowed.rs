//! Values that are read where they are stored.

use super::{BYTES, STRING, Value, View};

/// A borrowed value, which need not have an allocation of its own.
#[derive(Clone, Copy, Debug)]
pub struct ValueRef<'a>(Source<'a>);

#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    /// A small value, whose bytes lie in a buffer with others (`packed_map`).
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

    /// The encoding.
    #[inline]
    pub fn as_bytes(self) -> &'a [u8] {
        match self.0 {
            Source::Packed(encoding) => encoding,
            Source::Shared(value) => &value.0,
        }
    }

    /// The top level of the value.
    pub fn view(self) -> View<'a> {
        View::of(self.as_bytes())
    }

    /// The bytes by which values are compared and sorted. Strings and bytes are compared without their type tag.
    pub(crate) fn comparable_bytes(self) -> &'a [u8] {
        if let [STRING | BYTES, content @ ..] = self.as_bytes() { content } else { self.as_bytes() }
    }

    /// An owned value. It copies only a small one.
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
