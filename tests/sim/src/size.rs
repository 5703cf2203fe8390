//! Sizes, measured by walking a value with the peer protocol's encoder instead of asking the node.

use dht::partition::Partition;
use postcard::ser_flavors::Flavor;
use serde::Serialize;
use store::ValueRef;
use store::collection::KeyRange;

/// Shorter keys and values are left out of a node's memory, as is the overhead of its maps.
const ALLOCATION_BYTES_MIN: usize = 32;

/// The size of a value on the wire.
pub(crate) fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).expect("everything in a message has an encoding")
}

/// Collects the address and length of each key and value, which the encoder passes on without a copy.
struct Allocations<'a>(&'a mut Vec<(usize, usize)>);

impl Flavor for Allocations<'_> {
    type Output = ();
    type PushError = !;
    type FinalizeError = !;

    fn try_push(&mut self, _byte: u8) -> Result<(), !> {
        Ok(())
    }

    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), !> {
        if bytes.len() >= ALLOCATION_BYTES_MIN {
            self.0.push((bytes.as_ptr().addr(), bytes.len()));
        }
        Ok(())
    }

    fn finalize(self) -> Result<(), !> {
        Ok(())
    }
}

fn collect(all: &mut Vec<(usize, usize)>, value: &impl Serialize) {
    postcard::serialize_with_flavor(value, Allocations(all))
        .expect("everything in a replica has an encoding");
}

fn collect_stored(all: &mut Vec<(usize, usize)>, value: Option<ValueRef<'_>>) {
    Allocations(all).try_extend(value.map_or(&[], ValueRef::as_bytes)).expect("collecting cannot fail");
}

/// The bytes of the keys and values in these replicas: in records, the current items of collections, locks,
/// cached results and, `with_log`, the retained log. What they share counts once.
pub fn memory_bytes<'a>(partitions: impl Iterator<Item = &'a Partition>, with_log: bool) -> usize {
    let mut all = Vec::new();
    for p in partitions {
        for (key, record) in p.records.iter() {
            collect(&mut all, key);
            collect_stored(&mut all, record.value);
        }
        p.records.locks().for_each(|lock| collect(&mut all, &lock));
        p.records.sessions().iter().for_each(|session| collect(&mut all, &session));
        for (_, collection) in p.records.collections().iter() {
            for version in
                collection.versions_at(&KeyRange::all(), u64::MAX).filter_map(|(_, version)| version)
            {
                collect_stored(&mut all, version.value());
            }
        }
        p.log.retained().filter(|_| with_log).for_each(|entry| collect(&mut all, &entry));
    }
    all.sort_unstable();
    all.dedup();
    all.iter().map(|(_, bytes)| bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::Value;

    #[test]
    fn a_shared_value_has_one_address_and_an_equal_one_another() {
        let (value, equal) = (Value::bytes(&[7; 100]), Value::bytes(&[7; 100]));
        let mut all = Vec::new();
        collect(&mut all, &(&value, value.clone(), &equal, Value::int(1)));
        assert!(all.len() == 3 && all[0] == all[1] && all[1] != all[2], "{all:?}");
        assert_eq!(encoded_bytes(&value), 102);
    }
}
