//! One state of the catalog, which merges two sources: the *entries*, which are the keys of the collection
//! `services`, and the registry. A *node* or *machine* here is a host of services, not a member of the ring.
//!
//! An entry exists only while its instance is healthy. `kvnode register --keep-failing` also keeps a *report*
//! of the instance's health in the registry. `merge` lists such an instance once, and its entry decides
//! whether it is healthy. The registry is looked up by lowercase names, while an entry's name may have any
//! case.

use super::service_table::{Entry, Service, ServiceTable};
use crate::follower::STALE_AFTER;
use core::time::Duration;
use formats::discovery::instance::{Instance, Origin, merge};
use formats::discovery::registry::{Facet, Registry};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A revision of the collection `services`, and one of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revisions {
    /// That of `services`.
    pub entries: u64,
    /// That of the registry.
    pub registry: u64,
}

/// The services as this node knows them.
#[derive(Clone, Debug)]
pub struct View {
    /// The collection `services`.
    pub entries: Arc<ServiceTable>,
    /// The registry.
    pub registry: Arc<Registry>,
    /// The time since both were last known to be current. [`Duration::MAX`] if that is unknown.
    pub age: Duration,
}

impl View {
    /// Whether the node has lost contact with a quorum, so that changes may be missing.
    pub fn is_stale(&self) -> bool {
        self.age > STALE_AFTER
    }

    /// Whether this node's copies, whose size is limited, have every instance of the service `name`, or of
    /// all services for `None`.
    pub fn is_complete(&self, name: Option<&str>) -> bool {
        let has_all =
            |name: &str| self.entries.has_all_of(name) && self.entries.has_all_of(&name.to_ascii_lowercase());
        name.map_or(self.entries.is_complete(), has_all) && self.registry.is_complete()
    }

    /// The revisions of this state.
    pub fn revisions(&self) -> Revisions {
        Revisions { entries: self.entries.revision(), registry: self.registry.revision() }
    }

    /// The revisions at which this node has loaded its copies. It cannot date earlier changes.
    pub fn known_after(&self) -> Revisions {
        Revisions {
            entries: self.entries.node_changes.known_after(),
            registry: self.registry.node_changes.known_after(),
        }
    }

    /// Revisions since which the service `name` has not changed, or for `None` since which none has. They are
    /// later at a member of the ring that has loaded its copy later.
    pub fn changed_at(&self, name: Option<&str>) -> Revisions {
        let Some(name) = name else {
            return Revisions { entries: self.entries.changed_at(), registry: self.registry.changed_at() };
        };
        let lowercase = name.to_ascii_lowercase();
        Revisions {
            entries: self.entries.index_of(name).max(self.entries.index_of(&lowercase)),
            registry: self.registry.index_of(&lowercase),
        }
    }

    /// Like `changed_at`, for a node, with its instances and checks.
    pub fn node_changed_at(&self, node: &str) -> Revisions {
        Revisions {
            entries: self.entries.node_changes.of(node),
            registry: self.registry.node_changes.of(&node.to_ascii_lowercase()),
        }
    }

    /// Like `changed_at`, for all nodes and instances, without their checks.
    pub fn listed_at(&self) -> Revisions {
        Revisions { entries: self.entries.changed_at(), registry: self.registry.listed_at() }
    }

    /// The approximate size of a service's instances, or without a name, of all.
    pub fn response_bytes(&self, name: Option<&str>) -> usize {
        let Some(name) = name else { return self.entries.memory_bytes() + self.registry.memory_bytes() };
        let lowercase = name.to_ascii_lowercase();
        self.entries.service(self.stored_name(name, &lowercase)).map_or(0, |service| service.memory_bytes)
            + self.registry.instances_of(&lowercase).map(|i| i.response_bytes()).sum::<usize>()
    }

    /// The names of all services.
    pub fn names(&self) -> BTreeSet<&str> {
        self.entries.services().map(|(name, _)| name).chain(self.registry.names()).collect()
    }

    /// The instances of a service, whatever their health and the case of the name.
    pub fn instances_of(&self, name: &str) -> Vec<Arc<Instance>> {
        let lowercase = name.to_ascii_lowercase();
        let entries =
            self.entries.service(self.stored_name(name, &lowercase)).into_iter().flat_map(Service::entries);
        merge(entries.map(Entry::instance), self.registry.instances_of(&lowercase))
    }

    /// At least one instance of each machine that has any.
    pub fn one_per_machine(&self) -> Vec<Arc<Instance>> {
        let entries = self.entries.one_per_ip.iter().map(|entry| Arc::new(entry.instance()));
        entries.chain(self.registry.one_per_machine.iter().cloned()).collect()
    }

    /// The instances on one node or with one failing status, as `facet` says, or all for `None`. An instance
    /// with a failing report is listed as healthy if it has an entry.
    pub fn instances_with(&self, facet: Option<&Facet>) -> Vec<Arc<Instance>> {
        let registered =
            facet.map_or_else(|| self.registry.instances().collect(), |f| self.registry.instances_with(f));
        let entries = match facet {
            None => self.entries.services().flat_map(|(_, service)| service.entries()).collect(),
            // The node of an entry is named by its IP address.
            Some(Facet::Node(name)) => name.parse().map(|ip| self.entries.entries_at(ip)).unwrap_or_default(),
            Some(Facet::Failing(_)) => {
                // No entry is failing, so only those that override a report are needed. A copy is an entry
                // that the ring has written for an instance of the registry.
                let reports = registered.iter().filter(|instance| instance.origin == Origin::Report);
                reports
                    .filter_map(|i| self.entries.entry(&i.id))
                    .filter(|e| !e.stored.record.is_copy)
                    .collect()
            }
        };
        merge(entries.into_iter().map(Entry::instance), registered.into_iter())
    }

    /// `kvnode register` writes lowercase names, but another writer may not.
    fn stored_name<'a>(&self, name: &'a str, lowercase: &'a str) -> &'a str {
        if self.entries.service(name).is_some() { name } else { lowercase }
    }
}
