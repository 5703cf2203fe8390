//! The space that each service takes in the registry, by which the space of each user is limited. A user is
//! charged for all services that it may write, so no record needs an owner.

use rpds::RedBlackTreeMapSync;
use store::Key;

/// Sizes by service. A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// For each record of the registry, its service as `NAME/`, and its size.
    by_record: RedBlackTreeMapSync<Key, (Key, usize)>,
    by_service: RedBlackTreeMapSync<Key, usize>,
    /// The size of all services.
    pub total_bytes: usize,
}

/// A key or prefix of the collection `services`, cut after the name of its service.
fn service_of(key: &[u8]) -> Key {
    Key::new(key.split_inclusive(|byte| *byte == b'/').next().unwrap_or_default())
}

impl Usage {
    /// Replaces the charge for the record with the key `record`, or removes it if `bytes` is 0. `key` only
    /// names the service to charge: it starts with `NAME/`.
    pub(super) fn set(&mut self, record: &Key, key: &[u8], bytes: usize) {
        if let Some((service, old)) = self.by_record.get(record).cloned() {
            self.by_record.remove_mut(record);
            self.adjust(service, |sum| sum - old);
        }
        if bytes > 0 {
            self.by_record.insert_mut(record.clone(), (service_of(key), bytes));
            self.adjust(service_of(key), |sum| sum + bytes);
        }
    }

    fn adjust(&mut self, service: Key, change: impl Fn(usize) -> usize) {
        self.total_bytes = change(self.total_bytes);
        match change(self.by_service.get(&service).copied().unwrap_or(0)) {
            0 => _ = self.by_service.remove_mut(&service),
            sum => self.by_service.insert_mut(service, sum),
        }
    }

    /// The size of the services that may have a key with one of these sorted prefixes. The prefix `web/10.`
    /// counts all of `web/`, and `we` counts every service whose name starts with it.
    pub fn bytes_under(&self, prefixes: &[Key]) -> usize {
        let mut names: Vec<Key> = prefixes.iter().map(|prefix| service_of(prefix.as_bytes())).collect();
        // A name that an earlier one covers would count its services twice.
        names.dedup_by(|later, earlier| later.as_bytes().starts_with(earlier.as_bytes()));
        let services = names.iter().flat_map(|name| {
            self.by_service
                .range(name.clone()..)
                .take_while(|(own, _)| own.as_bytes().starts_with(name.as_bytes()))
        });
        services.map(|(_, bytes)| bytes).sum()
    }
}
