//! The entries that a message carries. They are encoded like a `Vec`, and decoded with one allocation for
//! each entry.

use crate::entry::Entry;
use core::fmt;
use core::marker::PhantomData;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;
use std::sync::Arc;

/// Consecutive entries of a log. Writes spread over many partitions, so most messages have one or two.
pub type Entries<C> = SmallVec<Arc<Entry<C>>, 2>;

/// Space for at most this many entries is allocated before they are decoded.
const RESERVED_MAX: usize = 1024;

pub(crate) fn serialize<C: Serialize, S: Serializer>(entries: &Entries<C>, to: S) -> Result<S::Ok, S::Error> {
    entries.as_slice().serialize(to)
}

pub(crate) fn deserialize<'de, C: Deserialize<'de>, D: Deserializer<'de>>(
    from: D,
) -> Result<Entries<C>, D::Error> {
    from.deserialize_seq(EntriesVisitor(PhantomData))
}

/// An entry that is decoded straight into an `Arc`. Serde's own decoder of an `Arc` allocates a `Box` first.
struct SharedEntry<C>(Arc<Entry<C>>);

impl<'de, C: Deserialize<'de>> Deserialize<'de> for SharedEntry<C> {
    #[inline]
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<SharedEntry<C>, D::Error> {
        Entry::deserialize(from).map(|entry| SharedEntry(Arc::new(entry)))
    }
}

struct EntriesVisitor<C>(PhantomData<C>);

impl<'de, C: Deserialize<'de>> Visitor<'de> for EntriesVisitor<C> {
    type Value = Entries<C>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("log entries")
    }

    #[inline]
    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Entries<C>, A::Error> {
        let mut entries = Entries::with_capacity(elements.size_hint().unwrap_or(0).min(RESERVED_MAX));
        while let Some(SharedEntry(entry)) = elements.next_element()? {
            entries.push(entry);
        }
        Ok(entries)
    }
}
