//! Typed values with a canonical encoding: equal values have equal bytes.
//!
//! The store keeps a value encoded, as one byte string whatever its shape. Only operations that need the
//! contents (adding to a number, editing a list) look inside. [`Value`] is the encoded form and [`Data`] the
//! decoded one. The submodules read and build encodings without decoding them.
//!
//! The first byte is the type tag. A scalar's content follows it and runs to the end, so it needs no length.
//! Each element of a list is preceded by its length, as are the name and the value of each member of an
//! object. So `{"a": [7]}` is `OBJECT 1 'a' 4 LIST 2 INT 7`.
//!
//! Invariants:
//! 1. `decode(encode(d))` returns `d`, and equal data have equal encodings: object members are sorted,
//!    integers use the fewest bytes, and there is a single NaN.
//! 2. Decoding untrusted bytes never panics and never nests deeper than [`DEPTH_MAX`].

mod borrowed;
mod builder;
mod view;

pub use borrowed::ValueRef;
pub use builder::{Builder, Mark};
pub use view::{Elements, ObjectMembers, RawView, Shape, View};

use crate::defragment::{Heap, move_bytes};
use crate::varint;
use num_bigint::BigInt;
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The deepest nesting of lists and objects.
pub const DEPTH_MAX: usize = 128;

// The type tags.
pub(crate) const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INT: u8 = 3;
const DOUBLE: u8 = 4;
const STRING: u8 = 5;
const BYTES: u8 = 6;
pub(crate) const LIST: u8 = 7;
pub(crate) const OBJECT: u8 = 8;

/// A decoded value.
#[derive(Clone, Debug, PartialEq)]
pub enum Data {
    /// JSON null.
    Null,
    /// A boolean.
    Bool(bool),
    /// An integer of any size.
    Int(BigInt),
    /// A double. All NaNs are stored as the same one.
    Double(f64),
    /// A UTF-8 string.
    String(String),
    /// Bytes.
    Bytes(Vec<u8>),
    /// A list.
    List(Vec<Data>),
    /// An object, with its members sorted by name.
    Object(BTreeMap<String, Data>),
}

/// A value as it is stored: the canonical encoding of some [`Data`]. Cloning shares the bytes.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Value(Arc<[u8]>);

/// Why bytes are not a valid encoded value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The encoding is truncated, has trailing bytes or an unknown type, or is not canonical.
    #[error("not the encoding of a value")]
    Malformed,
    /// Lists and objects are nested too deeply.
    #[error("nested deeper than {DEPTH_MAX} levels")]
    TooDeep,
}

impl Value {
    /// Encodes `data`.
    pub fn encode(data: &Data) -> Value {
        let mut out = Vec::new();
        put(&mut out, data);
        Value(out.into())
    }

    /// Replaces the bytes with a copy that the current thread has allocated.
    pub fn reallocate(&mut self) {
        self.0 = Arc::from(&*self.0);
    }

    /// Moves the bytes to a new allocation if `heap` wants to empty their page of memory.
    pub(crate) fn defragment(&mut self, heap: &mut dyn Heap) {
        move_bytes(&mut self.0, heap);
    }

    /// A string value, built without going through [`Data`].
    pub fn string(text: &str) -> Value {
        Value::tagged(STRING, text.as_bytes())
    }

    /// A bytes value.
    pub fn bytes(bytes: &[u8]) -> Value {
        Value::tagged(BYTES, bytes)
    }

    /// A value of a type tag and its content. It allocates once: going through a `Vec` would hold a second
    /// copy of a large value.
    fn tagged(kind: u8, content: &[u8]) -> Value {
        let mut encoding: Arc<[u8]> = core::iter::repeat_n(kind, 1 + content.len()).collect();
        Arc::make_mut(&mut encoding)[1..].copy_from_slice(content);
        Value(encoding)
    }

    /// An integer value.
    pub fn int(i: i64) -> Value {
        // The canonical encoding leaves out the leading bytes that only repeat the sign. One sign bit must
        // stay.
        let sign_bits = if i < 0 { i.leading_ones() } else { i.leading_zeros() };
        let redundant_bytes = usize::try_from((sign_bits - 1) / 8).unwrap_or(0);
        Value::tagged(INT, &i.to_be_bytes()[redundant_bytes..])
    }

    /// The integer, if it is an integer value that fits 64 bits.
    pub(crate) fn as_small_int(&self) -> Option<i64> {
        let digits = self.0.strip_prefix(&[INT])?;
        let mut bytes = [if *digits.first()? < 0x80 { 0 } else { 0xff }; size_of::<i64>()];
        let start = bytes.len().checked_sub(digits.len())?;
        bytes[start..].copy_from_slice(digits);
        Some(i64::from_be_bytes(bytes))
    }

    /// Validates untrusted bytes and wraps them as a value.
    pub fn try_from_bytes(bytes: &[u8]) -> Result<Value, ValueError> {
        check(bytes, 0)?;
        Ok(Value(bytes.into()))
    }

    /// The encoding.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Decodes the value.
    pub fn decode(&self) -> Data {
        // Every constructor has built or validated the encoding, so this cannot fail.
        decode(&self.0).unwrap_or(Data::Null)
    }

    /// The string, if it is a string value.
    pub fn as_str(&self) -> Option<&str> {
        match self.0.split_first() {
            Some((&STRING, rest)) => core::str::from_utf8(rest).ok(),
            _ => None,
        }
    }

    /// The bytes, if it is a bytes value.
    pub fn as_binary(&self) -> Option<&[u8]> {
        self.0.strip_prefix(&[BYTES])
    }

    /// The encoded items of a list. Equal items have equal bytes.
    pub(crate) fn items(&self) -> Option<Items<'_>> {
        match self.0.split_first() {
            Some((&LIST, rest)) => Some(Items(rest)),
            _ => None,
        }
    }

    /// Builds a list from encoded items as [`Value::items`] returns them. `size_hint` is their expected size
    /// in bytes.
    pub(crate) fn list<'a>(items: impl Iterator<Item = &'a [u8]>, size_hint: usize) -> Value {
        let mut out = Vec::with_capacity(size_hint + 1);
        out.push(LIST);
        items.for_each(|i| out.extend_from_slice(i));
        Value(out.into())
    }

    /// The name of its type, for messages.
    pub fn type_name(&self) -> &'static str {
        match self.0.first() {
            Some(&NULL) => "null",
            Some(&FALSE | &TRUE) => "bool",
            Some(&INT) => "integer",
            Some(&DOUBLE) => "double",
            Some(&STRING) => "string",
            Some(&BYTES) => "bytes",
            Some(&LIST) => "list",
            Some(&OBJECT) => "object",
            _ => "unknown",
        }
    }
}

impl Serialize for Value {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Value, D::Error> {
        struct Encoding;
        impl Visitor<'_> for Encoding {
            type Value = Value;
            fn expecting(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                f.write_str("the encoding of a value")
            }
            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Value, E> {
                Value::try_from_bytes(bytes).map_err(E::custom)
            }
        }
        from.deserialize_bytes(Encoding)
    }
}

/// The items of a list, undecoded.
#[derive(Clone, Debug)]
pub(crate) struct Items<'a>(&'a [u8]);

impl<'a> Iterator for Items<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let mut rest = self.0;
        take_slice(&mut rest).ok()?;
        // An item includes its length, so that it can be copied into another list as it is.
        let (item, rest) = self.0.split_at(self.0.len() - rest.len());
        self.0 = rest;
        Some(item)
    }
}

impl core::fmt::Debug for Value {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        if self.0.len() > 64 {
            write!(f, "{}({} bytes)", self.type_name(), self.0.len() - 1)
        } else {
            write!(f, "{:?}", self.decode())
        }
    }
}

pub(crate) fn put_len(out: &mut Vec<u8>, len: usize) {
    varint::put(out, varint::of_len(len));
}

/// Writes bytes with their length, as [`take_slice`] reads them.
pub(crate) fn put_slice(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.extend_from_slice(bytes);
}

/// Writes a nested value with its length.
fn put_sized(out: &mut Vec<u8>, data: &Data) {
    let mut inner = Vec::new();
    put(&mut inner, data);
    put_slice(out, &inner);
}

/// Appends the encoding of `data`.
fn put(out: &mut Vec<u8>, data: &Data) {
    match data {
        Data::Null => out.push(NULL),
        Data::Bool(false) => out.push(FALSE),
        Data::Bool(true) => out.push(TRUE),
        Data::Int(i) => {
            out.push(INT);
            out.extend_from_slice(&i.to_signed_bytes_be());
        }
        Data::Double(d) => {
            out.push(DOUBLE);
            // NaN has many bit patterns, and equal data must have equal bytes.
            let d = if d.is_nan() { f64::NAN } else { *d };
            out.extend_from_slice(&d.to_bits().to_be_bytes());
        }
        Data::String(s) => {
            out.push(STRING);
            out.extend_from_slice(s.as_bytes());
        }
        Data::Bytes(b) => {
            out.push(BYTES);
            out.extend_from_slice(b);
        }
        Data::List(items) => {
            out.push(LIST);
            for i in items {
                put_sized(out, i);
            }
        }
        Data::Object(members) => {
            out.push(OBJECT);
            for (name, d) in members {
                put_slice(out, name.as_bytes());
                put_sized(out, d);
            }
        }
    }
}

fn decode(bytes: &[u8]) -> Result<Data, ValueError> {
    decode_at_depth(bytes, 0)
}

/// Reads a length: seven bits in each byte, the lowest first, with the high bit set if another byte follows.
fn take_len(rest: &mut &[u8]) -> Result<usize, ValueError> {
    let mut x = 0u64;
    for shift in (0..63).step_by(7) {
        let (&b, tail) = rest.split_first().ok_or(ValueError::Malformed)?;
        *rest = tail;
        x |= u64::from(b & 0x7f) << shift;
        if b & 0x80 == 0 {
            // A last byte of zero adds nothing, so this is not the shortest encoding.
            if b == 0 && shift > 0 {
                return Err(ValueError::Malformed);
            }
            return usize::try_from(x).map_err(|_| ValueError::Malformed);
        }
    }
    Err(ValueError::Malformed)
}

/// Reads a length and that many bytes, and moves `rest` past them.
#[inline]
pub(crate) fn take_slice<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], ValueError> {
    let (&first, tail) = rest.split_first().ok_or(ValueError::Malformed)?;
    // Most lengths fit into one byte, which needs no loop.
    let len = if first < 0x80 {
        *rest = tail;
        usize::from(first)
    } else {
        take_len(rest)?
    };
    if len > rest.len() {
        return Err(ValueError::Malformed);
    }
    let (head, tail) = rest.split_at(len);
    *rest = tail;
    Ok(head)
}

/// Validates as decoding does, but without allocating, because every replica checks every value it receives.
/// `depth` is the number of lists and objects around the value.
fn check(bytes: &[u8], depth: usize) -> Result<(), ValueError> {
    if depth > DEPTH_MAX {
        return Err(ValueError::TooDeep);
    }
    let (&kind, mut rest) = bytes.split_first().ok_or(ValueError::Malformed)?;
    let is_valid = match kind {
        NULL | FALSE | TRUE => rest.is_empty(),
        INT => is_shortest_int(rest),
        STRING => is_text(rest),
        LIST => {
            while !rest.is_empty() {
                check(take_slice(&mut rest)?, depth + 1)?;
            }
            true
        }
        OBJECT => {
            check_members(rest, depth)?;
            true
        }
        BYTES => true,
        // A double or an unknown tag. Decoding those allocates nothing.
        _ => return decode_at_depth(bytes, depth).map(drop),
    };
    if is_valid { Ok(()) } else { Err(ValueError::Malformed) }
}

/// Validates the members of an object that is itself at `depth`.
#[inline]
fn check_members(mut rest: &[u8], depth: usize) -> Result<(), ValueError> {
    let mut previous_name: Option<&[u8]> = None;
    while !rest.is_empty() {
        let name = take_slice(&mut rest)?;
        // Ascending names also exclude duplicates.
        if !is_text(name) || previous_name.is_some_and(|previous| previous >= name) {
            return Err(ValueError::Malformed);
        }
        check(take_slice(&mut rest)?, depth + 1)?;
        previous_name = Some(name);
    }
    Ok(())
}

/// Whether bytes are the shortest form of an integer in big-endian two's complement: a leading 0 or 0xff must
/// be needed for the sign. For example, 128 is `00 80`, because `80` alone is -128. But 127 is `7f`, and not
/// `00 7f`.
#[inline]
fn is_shortest_int(bytes: &[u8]) -> bool {
    match *bytes {
        [] => false,
        [0, next, ..] => next >= 0x80,
        [0xff, next, ..] => next < 0x80,
        [..] => true,
    }
}

#[inline]
fn is_text(bytes: &[u8]) -> bool {
    // For a short string, the call of `from_utf8` costs more than the check.
    bytes.is_ascii() || core::str::from_utf8(bytes).is_ok()
}

/// Decodes a value that is nested in `depth` lists and objects. Any encoding but the canonical one is an
/// error.
fn decode_at_depth(bytes: &[u8], depth: usize) -> Result<Data, ValueError> {
    if depth > DEPTH_MAX {
        return Err(ValueError::TooDeep);
    }
    let (&kind, mut rest) = bytes.split_first().ok_or(ValueError::Malformed)?;
    let text = |b: &[u8]| core::str::from_utf8(b).map(str::to_owned).map_err(|_| ValueError::Malformed);
    match kind {
        NULL if rest.is_empty() => Ok(Data::Null),
        FALSE if rest.is_empty() => Ok(Data::Bool(false)),
        TRUE if rest.is_empty() => Ok(Data::Bool(true)),
        INT => {
            let i = BigInt::from_signed_bytes_be(rest);
            // Only the shortest encoding is canonical.
            if rest.is_empty() || i.to_signed_bytes_be() != rest {
                Err(ValueError::Malformed)
            } else {
                Ok(Data::Int(i))
            }
        }
        DOUBLE => {
            let raw: [u8; 8] = rest.try_into().map_err(|_| ValueError::Malformed)?;
            let d = f64::from_bits(u64::from_be_bytes(raw));
            if d.is_nan() && d.to_bits() != f64::NAN.to_bits() {
                Err(ValueError::Malformed)
            } else {
                Ok(Data::Double(d))
            }
        }
        STRING => Ok(Data::String(text(rest)?)),
        BYTES => Ok(Data::Bytes(rest.to_vec())),
        LIST => {
            let mut items = Vec::new();
            while !rest.is_empty() {
                items.push(decode_at_depth(take_slice(&mut rest)?, depth + 1)?);
            }
            Ok(Data::List(items))
        }
        OBJECT => {
            let mut members: BTreeMap<String, Data> = BTreeMap::new();
            while !rest.is_empty() {
                let name = text(take_slice(&mut rest)?)?;
                if members.last_key_value().is_some_and(|(last, _)| *last >= name) {
                    return Err(ValueError::Malformed);
                }
                let d = decode_at_depth(take_slice(&mut rest)?, depth + 1)?;
                members.insert(name, d);
            }
            Ok(Data::Object(members))
        }
        _ => Err(ValueError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    pub(super) fn data() -> impl Strategy<Value = Data> {
        let leaf = prop_oneof![
            Just(Data::Null),
            any::<bool>().prop_map(Data::Bool),
            any::<i128>().prop_map(|i| Data::Int(i.into())),
            any::<i32>().prop_map(|i| Data::Double(f64::from(i) / 8.0)),
            ".{0,12}".prop_map(Data::String),
            proptest::collection::vec(any::<u8>(), 0..12).prop_map(Data::Bytes),
        ];
        leaf.prop_recursive(4, 32, 5, |inner| {
            prop_oneof![
                proptest::collection::vec(inner.clone(), 0..5).prop_map(Data::List),
                proptest::collection::btree_map(".{0,5}", inner, 0..5).prop_map(Data::Object),
            ]
        })
    }

    proptest! {
        #[test]
        fn encoding_round_trips(d in data()) {
            let v = Value::encode(&d);
            prop_assert_eq!(v.decode(), d);
            prop_assert!(Value::try_from_bytes(v.as_bytes()).is_ok());
        }

        #[test]
        fn validation_agrees_with_decoding(d in data(), at: prop::sample::Index, byte: u8, len: prop::sample::Index) {
            let mut b = Value::encode(&d).as_bytes().to_vec();
            prop_assert_eq!(check(&b, 0), Ok(()));
            let i = at.index(b.len());
            b[i] = byte;
            prop_assert_eq!(check(&b, 0), decode_at_depth(&b, 0).map(drop));
            b.truncate(len.index(b.len() + 1));
            prop_assert_eq!(check(&b, 0), decode_at_depth(&b, 0).map(drop));
        }

        #[test]
        fn any_bytes_decode_to_an_error_or_to_something_that_encodes_to_them(b: Vec<u8>) {
            if let Ok(v) = Value::try_from_bytes(&b) {
                let again = Value::encode(&v.decode());
                prop_assert_eq!(again.as_bytes(), &b[..]);
            }
        }
    }

    #[test]
    fn nesting_is_bounded() {
        let mut d = Data::Null;
        for _ in 0..DEPTH_MAX + 1 {
            d = Data::List(vec![d]);
        }
        assert_eq!(Value::try_from_bytes(Value::encode(&d).as_bytes()), Err(ValueError::TooDeep));
    }
}
