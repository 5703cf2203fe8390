//! A serde adapter that limits the memory and the nesting of what is deserialized.
//!
//! postcard has neither limit: an element of a few bytes may take over a hundred in memory, and a transaction
//! nested a million times overflows the stack. The adapter forwards every call, and charges each element of a
//! sequence or map with its size.

use core::cell::Cell;
use core::fmt;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

/// Nested sequences and maps. Every recursive type of the protocol recurses through a `Vec`, and a client's
/// transaction has at most 50 levels.
const DEPTH_MAX: usize = 64;
/// Elements that a collection may allocate in advance because of the length that it claims.
const PREALLOCATED_MAX: usize = 1024;

/// Why bytes are not the `postcard` encoding of a value.
pub type PostcardError = postcard::DeserializerError<postcard::UnexpectedEnd, !>;

/// The cause of such an error in words. The library's own text only names the variant.
pub fn cause_of(error: &PostcardError) -> &'static str {
    let is_truncated = matches!(error, PostcardError::Decode(postcard::DecodeError::Pop(_)));
    if is_truncated { "it ends too early" } else { "it has an invalid field" }
}

/// The memory that is left for decoding.
#[derive(Debug)]
pub struct DecodeBudget {
    /// None once it was exceeded.
    bytes: Cell<Option<usize>>,
    depth: Cell<usize>,
    /// A longer byte string is cut to its first byte. There is a limit only during
    /// [`DecodeBudget::decode_outline`].
    string_bytes_max: Cell<usize>,
}

impl DecodeBudget {
    /// A budget of this many bytes.
    pub fn new(bytes: usize) -> DecodeBudget {
        DecodeBudget {
            bytes: Cell::new(Some(bytes)),
            depth: Cell::new(0),
            string_bytes_max: Cell::new(usize::MAX),
        }
    }

    /// Whether decoding has failed for lack of memory.
    pub fn is_exceeded(&self) -> bool {
        self.bytes.get().is_none()
    }

    /// Deserializes a value and charges it, including its own size. Advances `bytes` past what it has read.
    #[inline]
    pub fn decode<'de, T: Deserialize<'de>>(&self, bytes: &mut &'de [u8]) -> Result<T, PostcardError> {
        self.charge::<T, PostcardError>()?;
        let mut from = postcard::Deserializer::from_bytes(bytes);
        let decoded = T::deserialize(self.wrap(&mut from));
        *bytes = from.finalize()?;
        decoded
    }

    /// Deserializes the *outline* of a value, in which each byte string above `string_bytes_max` has only its
    /// first byte. `complete` makes the whole value from that. If either step fails, nothing is charged.
    pub fn decode_outline<'de, T: Deserialize<'de>>(
        &self,
        mut bytes: &'de [u8],
        string_bytes_max: usize,
        complete: impl FnOnce(T) -> Option<T>,
    ) -> Option<T> {
        let left_before = self.bytes.get();
        self.string_bytes_max.set(string_bytes_max);
        let outline = self.decode(&mut bytes);
        self.string_bytes_max.set(usize::MAX);
        let whole = outline.ok().and_then(complete);
        if whole.is_none() {
            self.bytes.set(left_before);
        }
        whole
    }

    #[inline]
    fn charge<T, E: Error>(&self) -> Result<(), E> {
        self.bytes.set(self.bytes.get().and_then(|left| left.checked_sub(size_of::<T>())));
        if self.is_exceeded() { Err(E::custom("too large")) } else { Ok(()) }
    }

    #[inline]
    fn wrap<T>(&self, inner: T) -> Bounded<'_, T, false> {
        Bounded { inner, budget: self }
    }

    #[inline]
    fn nested<T, E: Error>(&self, decode: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let depth = self.depth.get();
        if depth >= DEPTH_MAX {
            return Err(E::custom("too deep"));
        }
        self.depth.set(depth + 1);
        let decoded = decode();
        self.depth.set(depth);
        decoded
    }
}

/// Wraps each of serde's roles. `ALLOCATES` is set for the visitor and the elements of a collection, and
/// unset for those of structs and tuples, whose fields are part of a size that was charged already.
struct Bounded<'b, T, const ALLOCATES: bool> {
    inner: T,
    budget: &'b DecodeBudget,
}

/// Forwards methods whose visitor sees no nested value.
macro_rules! forward_scalars {
    ($($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.inner.$method(visitor)
        }
    )*};
}

/// Forwards methods with a wrapped visitor.
macro_rules! forward_compounds {
    ($($method:ident($($argument:ident: $kind:ty),*))*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, $($argument: $kind,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* self.budget.wrap(visitor))
        }
    )*};
}

type Names = &'static [&'static str];

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Bounded<'_, D, false> {
    type Error = D::Error;

    // postcard is not self-describing, so it refuses `any` and `ignored_any`.
    forward_scalars! {
        deserialize_any deserialize_ignored_any deserialize_bool deserialize_char deserialize_unit deserialize_identifier
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32 deserialize_f64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_str deserialize_string deserialize_byte_buf
    }

    forward_compounds! {
        deserialize_option()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(len: usize)
        deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: Names)
        deserialize_enum(name: &'static str, variants: Names)
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        self.inner.deserialize_bytes(self.budget.wrap(visitor))
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let Bounded { inner, budget } = self;
        budget.nested(|| inner.deserialize_seq(Bounded::<_, true> { inner: visitor, budget }))
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
        let Bounded { inner, budget } = self;
        budget.nested(|| inner.deserialize_map(Bounded::<_, true> { inner: visitor, budget }))
    }

    #[inline]
    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

impl<'de, V: Visitor<'de>, const ALLOCATES: bool> Visitor<'de> for Bounded<'_, V, ALLOCATES> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    #[inline]
    fn visit_borrowed_bytes<E: Error>(self, bytes: &'de [u8]) -> Result<V::Value, E> {
        // The first byte of a value is its type, and by itself is still a valid value, such as an empty
        // string.
        let is_cut = bytes.len() > self.budget.string_bytes_max.get();
        self.inner.visit_borrowed_bytes(if is_cut { &bytes[..1] } else { bytes })
    }

    #[inline]
    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_unit()
    }

    #[inline]
    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.inner.visit_none()
    }

    #[inline]
    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.budget.wrap(from))
    }

    #[inline]
    fn visit_newtype_struct<D: Deserializer<'de>>(self, from: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.budget.wrap(from))
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(Bounded::<_, ALLOCATES> { inner: elements, budget: self.budget })
    }

    #[inline]
    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(Bounded::<_, true> { inner: entries, budget: self.budget })
    }

    #[inline]
    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.budget.wrap(variant))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Bounded<'_, S, false> {
    type Value = S::Value;

    #[inline]
    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.budget.wrap(from))
    }
}

impl<'de, A: SeqAccess<'de>, const ALLOCATES: bool> SeqAccess<'de> for Bounded<'_, A, ALLOCATES> {
    type Error = A::Error;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let element = self.inner.next_element_seed(self.budget.wrap(seed))?;
        if ALLOCATES && element.is_some() {
            self.budget.charge::<S::Value, A::Error>()?;
        }
        Ok(element)
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        self.inner.size_hint().map(|claimed| claimed.min(PREALLOCATED_MAX))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Bounded<'_, A, true> {
    type Error = A::Error;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.budget.charge::<S::Value, A::Error>()?;
        self.inner.next_key_seed(self.budget.wrap(seed))
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.budget.charge::<S::Value, A::Error>()?;
        self.inner.next_value_seed(self.budget.wrap(seed))
    }
}

impl<'de, 'b, A: EnumAccess<'de>> EnumAccess<'de> for Bounded<'b, A, false> {
    type Error = A::Error;
    type Variant = Bounded<'b, A::Variant, false>;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        let (tag, variant) = self.inner.variant_seed(seed)?;
        Ok((tag, self.budget.wrap(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Bounded<'_, A, false> {
    type Error = A::Error;

    #[inline]
    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.inner.newtype_variant_seed(self.budget.wrap(seed))
    }

    forward_compounds! {
        tuple_variant(len: usize)
        struct_variant(fields: Names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::collection::{Op, Txn};

    fn encoded(txn: &Txn) -> Vec<u8> {
        postcard::to_vec(txn).expect("every transaction has an encoding")
    }

    #[test]
    fn the_deepest_transaction_of_a_client_passes_and_an_endless_one_does_not() {
        let deepest = (0..50).fold(Txn::default(), |inner, _| Txn::unconditional(Op::Txn(Box::new(inner))));
        let mut bytes = &encoded(&deepest)[..];
        assert_eq!((DecodeBudget::new(usize::MAX).decode(&mut bytes), bytes.len()), (Ok(deepest), 0));
        // No comparisons, and one operation that is a transaction.
        let endless = [0, 1, 3].repeat(1 << 20);
        assert!(DecodeBudget::new(usize::MAX).decode::<Txn>(&mut &endless[..]).is_err());
    }

    #[test]
    fn elements_are_charged_with_their_size_in_memory() {
        let txn = Txn { success: vec![Op::Txn(Box::default()); 100], ..Txn::default() };
        let needed = size_of::<Txn>() + 100 * size_of::<Op>();
        for (bytes, fits) in [(needed, true), (needed - 1, false)] {
            let budget = DecodeBudget::new(bytes);
            assert_eq!(
                (budget.decode::<Txn>(&mut &encoded(&txn)[..]).is_ok(), !budget.is_exceeded()),
                (fits, fits)
            );
        }
    }
}
