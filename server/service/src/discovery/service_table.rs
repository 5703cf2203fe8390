//! The collection `services` at one revision, indexed by the name of the service. Each of its keys is a
//! healthy *instance* of a service, at one address. A service's *index* is the revision of its last change,
//! for which blocking queries wait.
//!
//! Invariants:
//! 1. Its size is bounded. An instance that does not fit is left out, and its service is then marked as
//!    incomplete. Beyond `bytes_max` there is a reserve of half as much, which a service may use only while
//!    it is no larger than what remains of that reserve. So one huge service cannot crowd out the small ones.
//! 2. [`ServiceTable::index_of`] rises whenever the instances of that service change.
//! 3. Some keys are only *copies* of the registry's instances, which the ring writes for programs that read
//!    this collection. They are kept apart: they belong to no service, and move no index.
//!
//! A clone takes constant time.

use core::ops::Bound::{Excluded, Included, Unbounded};
use formats::discovery::changes::LastChanges;
use formats::discovery::instance::Instance;
use formats::discovery::representatives::Representatives;
use formats::discovery::table::Stored;
use formats::discovery::{Details, instance_of};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use store::collection::CollectionItem;

/// The approximate memory of an instance without its texts, and of each text without its bytes.
const INSTANCE_BYTES: usize = 256;
const TEXT_BYTES: usize = 48;
/// The limit for copies. Those of all instances that the registry admits take less.
const COPIES_BYTES_MAX: usize = 512 << 20;
/// If this many services lack an instance, all count as incomplete.
const INCOMPLETE_NAMES_MAX: usize = 256;

/// The key of a healthy instance.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its key in the collection.
    pub key: String,
    /// The name of its service.
    pub service: String,
    /// Where clients reach it.
    pub address: SocketAddr,
    /// Its check, tags and metadata.
    pub stored: Stored<Details>,
}

impl Entry {
    fn new(key: &str, (name, address): (&str, SocketAddr), details: Details, item: &CollectionItem) -> Entry {
        let meta = details.meta.iter().flat_map(|(name, value)| [name, value]);
        let texts = [key, key, name, &details.check]
            .into_iter()
            .chain(details.tags.iter().chain(meta).map(String::as_str));
        let memory_bytes = INSTANCE_BYTES + texts.map(|text| TEXT_BYTES + text.len()).sum::<usize>();
        Entry {
            key: key.to_owned(),
            service: name.to_owned(),
            address,
            stored: Stored::new(details, item, memory_bytes),
        }
    }

    pub(super) fn instance(&self) -> Instance {
        Instance::of_entry(&self.key, (&self.service, self.address), &self.stored)
    }
}

/// A service with at least one instance.
#[derive(Clone, Debug, Default)]
pub struct Service {
    /// The revision of its last change.
    index: u64,
    pub(super) memory_bytes: usize,
    /// By address and key: two keys can spell the same IPv6 address.
    instances: RedBlackTreeMapSync<(SocketAddr, String), Arc<Entry>>,
}

impl Service {
    /// Its instances in the order of their addresses, IPv4 first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.instances.values().map(Arc::as_ref)
    }

    /// Its instances of one address family, in the order of their addresses.
    pub fn entries_of_family(&self, is_ipv4: bool) -> impl Iterator<Item = &Entry> {
        let first_ipv6 = (SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)), String::new());
        let range =
            if is_ipv4 { (Unbounded, Excluded(first_ipv6)) } else { (Included(first_ipv6), Unbounded) };
        self.instances.range(range).map(|(_, instance)| instance.as_ref())
    }
}

/// All services at one revision of the collection.
#[derive(Clone, Debug)]
pub struct ServiceTable {
    /// One entry for each name and list of tags.
    pub one_per_tags: Representatives<Entry>,
    /// One entry for each IP address.
    pub(super) one_per_ip: Representatives<Entry>,
    revision: u64,
    services: RedBlackTreeMapSync<String, Service>,
    by_ip: RedBlackTreeMapSync<(IpAddr, String), Arc<Entry>>,
    /// When each service has lost its last instance.
    removals: LastChanges,
    /// When the instances at each IP address have last changed.
    pub(super) node_changes: LastChanges,
    changed_at: u64,
    copies: RedBlackTreeMapSync<String, Entry>,
    copies_bytes: usize,
    bytes_max: usize,
    memory_bytes: usize,
    /// The services that lack an instance.
    incomplete: RedBlackTreeSetSync<String>,
}

impl ServiceTable {
    /// An empty table that holds `bytes_max` and its reserve.
    pub fn new(revision: u64, bytes_max: usize) -> ServiceTable {
        ServiceTable {
            one_per_tags: Representatives::default(),
            one_per_ip: Representatives::default(),
            revision,
            services: RedBlackTreeMapSync::new_sync(),
            by_ip: RedBlackTreeMapSync::new_sync(),
            removals: LastChanges::new(revision),
            node_changes: LastChanges::new(revision),
            changed_at: revision,
            copies: RedBlackTreeMapSync::new_sync(),
            copies_bytes: 0,
            bytes_max,
            memory_bytes: 0,
            incomplete: RedBlackTreeSetSync::new_sync(),
        }
    }

    /// The revision of the collection.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The approximate size of its instances.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Whether every instance has fitted.
    pub fn is_complete(&self) -> bool {
        self.incomplete.is_empty()
    }

    /// Whether every instance of the service with exactly this name has fitted.
    pub(super) fn has_all_of(&self, name: &str) -> bool {
        self.incomplete.size() < INCOMPLETE_NAMES_MAX && !self.incomplete.contains(name)
    }

    /// The service with exactly this name.
    pub fn service(&self, name: &str) -> Option<&Service> {
        self.services.get(name)
    }

    /// All services, in the order of their names.
    pub fn services(&self) -> impl Iterator<Item = (&str, &Service)> {
        self.services.iter().map(|(name, service)| (name.as_str(), service))
    }

    /// The instances with this IP address, in the order of their services and ports.
    pub(super) fn entries_at(&self, ip: IpAddr) -> Vec<&Entry> {
        let found = self.by_ip.range((ip, String::new())..).take_while(|(key, _)| key.0 == ip);
        let mut entries: Vec<&Entry> = found.map(|(_, entry)| entry.as_ref()).collect();
        entries.sort_by_key(|entry| (&entry.service, entry.address));
        entries
    }

    /// A revision since which this service has not changed. The service need not exist.
    pub fn index_of(&self, name: &str) -> u64 {
        self.service(name)
            .map_or_else(|| self.removals.of(&name.to_ascii_lowercase()), |service| service.index)
    }

    /// A revision since which no service has changed.
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    /// The copies of the registry's instances.
    pub fn copies(&self) -> impl Iterator<Item = &Entry> {
        self.copies.values()
    }

    /// The instance or copy with this key.
    pub fn entry(&self, key: &str) -> Option<&Entry> {
        self.copies.get(key).or_else(|| {
            let (name, address) = instance_of(key)?;
            self.service(name)?.instances.get(&(address, key.to_owned())).map(Arc::as_ref)
        })
    }

    fn replace_copy(&mut self, key: &str, copy: Option<Entry>) {
        if let Some(old) = self.copies.get(key) {
            self.copies_bytes -= old.stored.memory_bytes;
            self.copies.remove_mut(key);
        }
        if let Some(copy) = copy.filter(|_| self.copies_bytes < COPIES_BYTES_MAX) {
            self.copies_bytes += copy.stored.memory_bytes;
            self.copies.insert_mut(key.to_owned(), copy);
        }
    }

    /// Moves to a later revision, to which the following calls of [`ServiceTable::apply`] belong.
    pub fn advance(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }

    /// Adds or replaces an instance, or removes it if the item has no value. Keys that name no instance are
    /// ignored.
    pub fn apply(&mut self, item: &CollectionItem) {
        let Ok(key) = core::str::from_utf8(item.key.as_bytes()) else { return };
        let Some((name, address)) = instance_of(key) else { return };
        let mut new = item
            .value
            .as_ref()
            .map(|value| Entry::new(key, (name, address), Details::from_value(value), item));
        // A copy is taken out of `new`, so the code below only removes an instance that had its key.
        self.replace_copy(key, new.take_if(|entry| entry.stored.record.is_copy));
        let (position, ip_position) = ((address, key.to_owned()), (address.ip(), key.to_owned()));
        let mut service = self.service(name).cloned().unwrap_or_default();
        if let Some(old) = service.instances.get(&position) {
            service.memory_bytes -= old.stored.memory_bytes;
            self.memory_bytes -= old.stored.memory_bytes;
            self.one_per_tags.set((name, &old.stored.record.tags), key, None);
            self.one_per_ip.set(address.ip(), key, None);
            service.instances.remove_mut(&position);
            self.by_ip.remove_mut(&ip_position);
        } else if new.is_none() {
            return;
        }
        (service.index, self.changed_at) = (self.revision, self.revision);
        self.node_changes.note(&address.ip().to_string(), self.revision);
        if let Some(entry) = new.map(Arc::new) {
            let [own, total] =
                [service.memory_bytes, self.memory_bytes].map(|sum| sum + entry.stored.memory_bytes);
            // Invariant 1. With a `bytes_max` of 100 and a `total` of 120, the service may have up to 30.
            if total <= self.bytes_max || total + own <= self.bytes_max + self.bytes_max / 2 {
                (service.memory_bytes, self.memory_bytes) = (own, total);
                self.one_per_tags.set((name, &entry.stored.record.tags), key, Some(&entry));
                self.one_per_ip.set(address.ip(), key, Some(&entry));
                self.by_ip.insert_mut(ip_position, Arc::clone(&entry));
                service.instances.insert_mut(position, entry);
            } else if self.incomplete.size() < INCOMPLETE_NAMES_MAX {
                self.incomplete.insert_mut(name.to_owned());
            }
        }
        if service.instances.is_empty() {
            self.services.remove_mut(name);
            self.removals.note(&name.to_ascii_lowercase(), self.revision);
        } else {
            self.services.insert_mut(name.to_owned(), service);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Key, LeaseId, Value};

    /// Writes or deletes a key in the next revision.
    fn change(table: &mut ServiceTable, key: &str, exists: bool) {
        let revision = table.revision() + 1;
        table.advance(revision);
        table.apply(&CollectionItem {
            key: Key::new(key.as_bytes()),
            value: exists.then(|| Value::string("")),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        });
    }

    fn keys(table: &ServiceTable, is_ipv4: bool) -> Vec<&str> {
        table.service("web").unwrap().entries_of_family(is_ipv4).map(|i| i.key.as_str()).collect()
    }

    #[test]
    fn the_index_of_a_service_rises_only_with_its_own_changes() {
        let mut table = ServiceTable::new(5, 1 << 20);
        let mut indexes = vec![table.index_of("web")];
        for (key, exists) in
            [("web/10.0.0.1:80", true), ("db/10.0.0.1:5", true), ("web/10.0.0.1:80", false), ("x", true)]
        {
            change(&mut table, key, exists);
            indexes.push(table.index_of("web"));
        }
        assert_eq!(indexes, [5, 6, 6, 8, 8]);
        assert_eq!(table.services().map(|(name, _)| name).collect::<Vec<_>>(), ["db"]);
    }

    #[test]
    fn two_spellings_of_an_address_are_two_instances_and_clones_do_not_change() {
        let mut table = ServiceTable::new(1, 1 << 20);
        for key in ["web/[fd00::3]:80", "web/[fd00:0::3]:80", "web/10.0.0.10:80", "web/10.0.0.9:80"] {
            change(&mut table, key, true);
        }
        let before = table.clone();
        change(&mut table, "web/[fd00::3]:80", false);
        assert_eq!(keys(&table, true), ["web/10.0.0.9:80", "web/10.0.0.10:80"]);
        assert_eq!((keys(&table, false), keys(&before, false).len()), (vec!["web/[fd00:0::3]:80"], 2));
    }

    #[test]
    fn a_service_that_exceeds_the_bound_leaves_room_for_others() {
        let mut table = ServiceTable::new(1, 10_000);
        (0..100).for_each(|port| change(&mut table, &format!("web/10.0.0.1:{port}"), true));
        change(&mut table, "db/10.0.0.2:5", true);
        assert_eq!(["web", "db", "unknown"].map(|name| table.has_all_of(name)), [false, true, true]);
        assert_eq!(table.entries_at([10, 0, 0, 2].into()).len(), 1);
        change(&mut table, "db/10.0.0.2:5", false);
        assert!(table.entries_at([10, 0, 0, 2].into()).is_empty());
    }

    #[test]
    fn an_instance_beyond_the_bound_makes_it_incomplete() {
        let mut table = ServiceTable::new(1, 1000);
        for exists in [true, true, false].repeat(10) {
            change(&mut table, "web/10.0.0.1:80", exists);
        }
        change(&mut table, "web/10.0.0.1:80", true);
        change(&mut table, "web/10.0.0.2:80", true);
        assert!(table.is_complete(), "replaced and removed instances free their space");
        change(&mut table, "web/10.0.0.3:80", true);
        assert_eq!((table.is_complete(), keys(&table, true).len()), (false, 2));
    }
}
