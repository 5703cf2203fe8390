//! The byte strings that name plain keys, collections and the keys within them.

use crate::defragment::{Heap, move_bytes};
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::Arc;

/// The first byte of internal keys. It never occurs in UTF-8, so clients cannot address them.
pub const RESERVED: u8 = 0xff;

/// The name of the ring's own collection, which holds users and definitions. Its first byte never occurs in
/// UTF-8, so clients cannot name it.
pub const RING_COLLECTION: &[u8] = b"\xfering";
/// The key of the ring's layout in its own collection. Unlike the other records there, it does not count as
/// data.
pub const LAYOUT_KEY: &[u8] = b"layout";
/// A shared lock on this key flags the other locks of its holder as those of a transaction that has listed
/// plain keys. The key itself never exists. Needs feature level 8.
pub const LISTING_FLAG: &[u8] = b"\xfflisting";

/// Keys up to this length are stored inline. With its length and its tag, such a key takes three words.
const INLINE_MAX: usize = 22;

/// A client's key. Short keys are stored inline, which saves an allocation per map entry. Clones of a longer
/// key share its bytes.
#[derive(Clone)]
pub struct Key(KeyRepr);

#[derive(Clone)]
enum KeyRepr {
    Inline { len: u8, bytes: [u8; INLINE_MAX] },
    Shared(Arc<[u8]>),
}

impl Key {
    /// The key with these bytes.
    #[inline]
    pub fn new(bytes: &[u8]) -> Key {
        let mut inline = [0; INLINE_MAX];
        if let Ok(len) = u8::try_from(bytes.len())
            && let Some(used) = inline.get_mut(..bytes.len())
        {
            // The rest stays zero, on which comparisons rely.
            used.copy_from_slice(bytes);
            return Key(KeyRepr::Inline { len, bytes: inline });
        }
        Key(KeyRepr::Shared(bytes.into()))
    }

    /// Whether this is an internal key, which clients cannot address.
    pub fn is_reserved(&self) -> bool {
        self.as_bytes().first() == Some(&RESERVED)
    }

    /// Whether this is the name [`RING_COLLECTION`].
    #[inline]
    pub fn is_ring_collection(&self) -> bool {
        self.as_bytes() == RING_COLLECTION
    }

    /// The next key in byte order, which extends this one by a zero byte.
    pub fn successor(&self) -> Key {
        Key::new(&[self.as_bytes(), b"\0"].concat())
    }

    /// The memory that it keeps alive besides its own size.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        // An `Arc` has two reference counts before its bytes.
        if let KeyRepr::Shared(bytes) = &self.0 { 2 * size_of::<usize>() + bytes.len() } else { 0 }
    }

    /// Gives it bytes of its own, if it shares them with its clones.
    pub(crate) fn unshare(&mut self) {
        if let KeyRepr::Shared(bytes) = &mut self.0 {
            Arc::make_mut(bytes);
        }
    }

    pub(crate) fn defragment(&mut self, heap: &mut dyn Heap) {
        if let KeyRepr::Shared(bytes) = &mut self.0 {
            move_bytes(bytes, heap);
        }
    }

    /// The key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            KeyRepr::Inline { len, bytes } => bytes.get(..usize::from(*len)).unwrap_or(bytes),
            KeyRepr::Shared(bytes) => bytes,
        }
    }

    /// The key's bytes, to change them. Its clones keep theirs.
    #[inline]
    pub(crate) fn as_bytes_mut(&mut self) -> &mut [u8] {
        match &mut self.0 {
            KeyRepr::Inline { len, bytes } => &mut bytes[..usize::from(*len)],
            KeyRepr::Shared(bytes) => Arc::make_mut(bytes),
        }
    }
}

/// Compares two keys by their places in a listing.
#[inline]
pub fn compare_in_order(a: &Key, b: &Key, is_reversed: bool) -> Ordering {
    if is_reversed { b.cmp(a) } else { a.cmp(b) }
}

/// The items from the first on or, in reverse, from the last on.
#[inline]
pub fn in_order<I: DoubleEndedIterator>(mut items: I, is_reversed: bool) -> impl Iterator<Item = I::Item> {
    core::iter::from_fn(move || if is_reversed { items.next_back() } else { items.next() })
}

impl PartialEq for Key {
    #[inline]
    fn eq(&self, other: &Key) -> bool {
        if let (KeyRepr::Inline { len, bytes }, KeyRepr::Inline { len: other_len, bytes: other_bytes }) =
            (&self.0, &other.0)
        {
            // Arrays of a fixed length compare without a call of `memcmp`.
            return len == other_len && bytes == other_bytes;
        }
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        if let (KeyRepr::Inline { len: a_len, bytes: a }, KeyRepr::Inline { len: b_len, bytes: b }) =
            (&self.0, &other.0)
        {
            // Inline keys are zero-padded, so they compare as two numbers, without `memcmp`: the first 16
            // bytes, and the last 8, which overlap them. If both numbers are equal, the shorter key is a
            // prefix of the longer one.
            let head = |bytes: &[u8; INLINE_MAX]| bytes.first_chunk().copied().map(u128::from_be_bytes);
            let tail = |bytes: &[u8; INLINE_MAX]| bytes.last_chunk().copied().map(u64::from_be_bytes);
            return head(a).cmp(&head(b)).then_with(|| (tail(a), a_len).cmp(&(tail(b), b_len)));
        }
        self.as_bytes().cmp(other.as_bytes())
    }
}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(self.as_bytes()))
    }
}

impl Serialize for Key {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(self.as_bytes())
    }
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Key, D::Error> {
        struct Bytes;
        impl Visitor<'_> for Bytes {
            type Value = Key;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a key")
            }
            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Key, E> {
                Ok(Key::new(bytes))
            }
        }
        from.deserialize_bytes(Bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn keys_compare_and_hash_as_their_bytes_do(a in proptest::collection::vec(0u8..3, 0..40),
                                                   b in proptest::collection::vec(0u8..3, 0..40)) {
            let (x, y) = (Key::new(&a), Key::new(&b));
            prop_assert_eq!(x.as_bytes(), &a[..]);
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            prop_assert_eq!(x == y, a == b);
        }
    }

    #[test]
    fn keys_that_differ_only_in_their_length_or_in_one_byte_compare_as_their_bytes_do() {
        let mut all = Vec::new();
        for len in 0..=INLINE_MAX + 2 {
            all.push(vec![0; len]);
            all.extend((0..len).map(|at| (0..len).map(|i| u8::from(i == at)).collect::<Vec<u8>>()));
        }
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let (x, y) = (Key::new(a), Key::new(b));
            assert_eq!((x.cmp(&y), x == y), (a.cmp(b), a == b), "{a:?} and {b:?}");
        }
    }

    #[test]
    fn a_key_takes_three_words() {
        assert_eq!(size_of::<Key>(), 24);
    }
}
