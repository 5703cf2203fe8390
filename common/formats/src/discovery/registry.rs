//! The registry at one revision: its records, and the instances that they describe, by service name.
//!
//! A *node* here is Consul's word for a machine with services, and `Machine` is a node with its own checks.
//! The *owner* of a check is its instance, or its node if the check has no instance. A node's `Id` has an
//! empty `local`. The *index* of a service is the revision of its last change, for which Consul's blocking
//! queries wait.
//!
//! An instance has one of three origins. It was registered over HTTP. Or it is an *entry*: a key in the
//! collection `services`, which exists only while the instance is healthy, and is not kept here. Or it is a
//! *report*: the health that `kvnode register --keep-failing` records beside an entry.
//!
//! Invariants:
//! 1. The instances depend only on the records, not on the order in which those were applied.
//! 2. [`Registry::index_of`] rises whenever an instance of that service, or one of its checks, changes. A new
//!    output of a TTL check does not count.
//! 3. Its size is bounded. A record that does not fit is left out, and the registry is then incomplete.
//!
//! A clone takes constant time.

use super::changes::{LastChanges, RecentChanges};
use super::host::HOST_CHECK;
use super::instance::{Check, Instance, Machine, Origin};
use super::node_names::NodeNames;
use super::records::{
    CHECKS_MAX, CheckRecord, Id, Kind, Marker, NodeRecord, ProbeRecord, Report, ServiceRecord, Status,
    decode, encode, truncate_output,
};
use super::representatives::Representatives;
use super::table::{Space, Table, record_bytes};
use super::usage::Usage;
use super::{Details, check_name, key_of};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::collection::CollectionItem;
use store::{Key, LeaseId, Value};

/// The most memory for reports. One that does not fit is left out: its entry still lists a healthy instance.
pub const REPORTS_BYTES_MAX: usize = 16 << 20;
/// The service under which Consul lists its servers.
pub const SERVERS: &str = "consul";

/// The instances of one service.
#[derive(Clone, Debug, Default)]
struct Group {
    index: u64,
    instances: RedBlackTreeMapSync<(Origin, Id), Arc<Instance>>,
}

/// A property by which instances are found.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Facet {
    /// It is on the node with this name.
    Node(String),
    /// One of its own checks is in this state, which is not [`Status::Passing`].
    Failing(Status),
}

fn failures(checks: &[Check]) -> impl Iterator<Item = Facet> {
    checks.iter().map(Check::status).filter(|status| *status != Status::Passing).map(Facet::Failing)
}

/// The records of the registry, indexed.
#[derive(Clone, Debug)]
pub struct Registry {
    /// The nodes that were registered by name.
    pub nodes: Table<NodeRecord>,
    /// The instances that were registered over HTTP.
    pub services: Table<ServiceRecord>,
    /// The checks of both.
    pub checks: Table<CheckRecord>,
    /// The TTL checks that have not expired.
    pub heartbeats: Table<Marker>,
    /// The definitions of the checks that the ring runs.
    pub probes: Table<ProbeRecord>,
    /// The kvnode processes that run those checks, by peer address.
    pub runners: Table<Marker>,
    /// A revision since which `runners` has not changed.
    pub runners_changed_at: u64,
    /// The size of the instances that were registered over HTTP, with their checks.
    pub instance_usage: Usage,
    /// The size of all keys with the prefix of reports, valid or not.
    pub report_usage: Usage,
    /// One instance for each name and list of tags. Reports that count only beside an entry are left out; see
    /// `Instance::needs_entry`.
    pub one_per_tags: Representatives<Instance>,
    /// Likewise, one for each machine.
    pub one_per_machine: Representatives<Instance>,
    /// The nodes that have a record, a check, or an instance that was registered over HTTP.
    pub node_names: NodeNames,
    /// When each node, or something on it, has last changed, by its lowercase name.
    pub node_changes: LastChanges,
    /// The nodes on which a check has become critical, or has been removed.
    pub recent_failures: RecentChanges,
    reports: Table<Report>,
    /// Each owner, with the ID of each of its checks.
    check_ids: RedBlackTreeSetSync<(Id, String)>,
    /// The nodes that have a record or a check, by name.
    machines: RedBlackTreeMapSync<String, Arc<Machine>>,
    /// The services, by lowercase name.
    groups: RedBlackTreeMapSync<String, Group>,
    by_facet: RedBlackTreeMapSync<(Facet, (Origin, Id)), Arc<Instance>>,
    failing_machines: RedBlackTreeSetSync<String>,
    revision: u64,
    /// The last change of any node, instance or check. `listed_at` leaves out the changes of checks.
    changed_at: u64,
    listed_at: u64,
    /// When each service has lost its last instance.
    removals: LastChanges,
    /// The memory that is used and allowed: for reports in `report_space`, and for all other records here.
    space: Space,
    report_space: Space,
}

impl Registry {
    /// An empty registry that holds up to `bytes_max`.
    pub fn new(revision: u64, bytes_max: usize) -> Registry {
        Registry {
            nodes: Table::new(),
            services: Table::new(),
            checks: Table::new(),
            heartbeats: Table::new(),
            probes: Table::new(),
            runners: Table::new(),
            runners_changed_at: revision,
            instance_usage: Usage::default(),
            report_usage: Usage::default(),
            one_per_tags: Representatives::default(),
            one_per_machine: Representatives::default(),
            reports: Table::new(),
            check_ids: RedBlackTreeSetSync::new_sync(),
            machines: RedBlackTreeMapSync::new_sync(),
            groups: RedBlackTreeMapSync::new_sync(),
            by_facet: RedBlackTreeMapSync::new_sync(),
            failing_machines: RedBlackTreeSetSync::new_sync(),
            revision,
            changed_at: revision,
            listed_at: revision,
            removals: LastChanges::new(revision),
            node_names: NodeNames::default(),
            node_changes: LastChanges::new(revision),
            recent_failures: RecentChanges::new(revision),
            report_space: Space { used_bytes: 0, bytes_max: REPORTS_BYTES_MAX, has_overflowed: false },
            space: Space { used_bytes: 0, bytes_max, has_overflowed: false },
        }
    }

    /// The revision of the collection.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Its approximate size in memory, without the reports.
    pub fn memory_bytes(&self) -> usize {
        self.space.used_bytes
    }

    /// Whether every record other than a report has fitted.
    pub fn is_complete(&self) -> bool {
        !self.space.has_overflowed
    }

    /// A revision since which no node, instance or check has changed.
    pub fn changed_at(&self) -> u64 {
        self.changed_at
    }

    /// A revision since which nothing but checks has changed.
    pub fn listed_at(&self) -> u64 {
        self.listed_at
    }

    /// A revision since which the service with this lowercase name has not changed. It need not exist.
    pub fn index_of(&self, name: &str) -> u64 {
        self.groups.get(name).map_or_else(|| self.removals.of(name), |group| group.index)
    }

    /// The lowercase names of all services, in order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(String::as_str)
    }

    /// The instances of the service with this lowercase name.
    pub fn instances_of<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a Arc<Instance>> + use<'a> {
        self.groups.get(name).into_iter().flat_map(|group| group.instances.values())
    }

    /// All instances, in the order of their names.
    pub fn instances(&self) -> impl Iterator<Item = &Arc<Instance>> {
        self.groups.values().flat_map(|group| group.instances.values())
    }

    /// The running nodes of the ring as instances of the service `name`, at their peer addresses.
    pub fn runners_as(&self, name: &str) -> Vec<Arc<Instance>> {
        let instances = self.runners.iter().filter_map(|(id, marker)| {
            let address = id.node.parse().ok()?;
            Some(Instance::of_entry(
                &key_of(name, address),
                (name, address),
                &marker.derive(Details::default()),
            ))
        });
        instances.map(Arc::new).collect()
    }

    /// The instances with a facet, in the order of their names.
    pub fn instances_with(&self, facet: &Facet) -> Vec<&Arc<Instance>> {
        // The range starts at the lowest possible position.
        let rest = self.by_facet.range((facet.clone(), (Origin::Entry, Id::new("", "")))..);
        let mut found: Vec<_> = rest.take_while(|(key, _)| key.0 == *facet).map(|(_, i)| i).collect();
        found.sort_by_cached_key(|instance| instance.service().name.to_ascii_lowercase());
        found
    }

    /// The instance that was registered over HTTP with this id.
    pub fn instance(&self, id: &Id) -> Option<&Arc<Instance>> {
        let name = self.services.get(id)?.record.name.to_ascii_lowercase();
        self.groups.get(&name)?.instances.get(&(Origin::Http, id.clone()))
    }

    /// The machines that have a record or a check of their own: all, the one with a name, or those with any
    /// failing check.
    pub fn machines(&self, facet: Option<&Facet>) -> Vec<&Arc<Machine>> {
        match facet {
            None => self.machines.values().collect(),
            Some(Facet::Node(name)) => Vec::from_iter(self.machines.get(name)),
            Some(Facet::Failing(_)) => {
                self.failing_machines.iter().map(|name| &self.machines[name]).collect()
            }
        }
    }

    /// A check in its current state.
    pub fn check(&self, id: &Id) -> Option<Check> {
        let stored = Arc::clone(self.checks.get(id)?);
        let needs_heartbeat = stored.record.ttl_s.is_some() && stored.record.status != Status::Critical;
        Some(Check {
            id: id.local.clone(),
            is_expired: needs_heartbeat && self.heartbeats.get(id).is_none(),
            stored,
        })
    }

    /// The health of a node, if it has an agent.
    pub fn host_health(&self, node: &str) -> Option<Check> {
        self.check(&Id::new(node, HOST_CHECK)).filter(|check| check.stored.record.is_host_health())
    }

    /// Whether a check exists and is not critical.
    pub fn is_healthy(&self, check: &Id) -> bool {
        self.check(check).is_some_and(|check| check.status() != Status::Critical)
    }

    /// The checks of an instance, or those of a node itself. There may be one more than `CHECKS_MAX`, because
    /// the health of a host does not count towards that limit.
    pub fn checks_of(&self, owner: &Id) -> Vec<Check> {
        let ids = self.check_ids.range((owner.clone(), String::new())..).take_while(|(of, _)| of == owner);
        ids.filter_map(|(_, local)| self.check(&Id::new(&owner.node, local))).take(CHECKS_MAX + 1).collect()
    }

    /// The revision that last wrote a record, if it exists.
    pub fn mod_revision(&self, kind: Kind, id: &Id) -> Option<u64> {
        Some(match kind {
            Kind::Check => self.checks.get(id)?.mod_revision,
            Kind::Heartbeat => self.heartbeats.get(id)?.mod_revision,
            Kind::Node => self.nodes.get(id)?.mod_revision,
            Kind::Report => self.reports.get(id)?.mod_revision,
            Kind::Service => self.services.get(id)?.mod_revision,
            Kind::Probe => self.probes.get(id)?.mod_revision,
            Kind::Runner => self.runners.get(id)?.mod_revision,
        })
    }

    /// Whether writing a record may take more space. A new record does, and so does any write of the small
    /// kinds. A change of health does not count, because outputs are bounded: the stored record is given the
    /// new health, and must then equal the new one.
    pub fn grows_with(&self, key: &Key, value: &Value) -> bool {
        let keeps_size = |(kind, id)| match kind {
            Kind::Service => Some(record_bytes(key, value) <= self.services.get(&id)?.memory_bytes),
            Kind::Check => {
                let (mut check, new) = (self.checks.get(&id)?.record.clone(), decode::<CheckRecord>(value)?);
                (check.status, check.output) = (new.status, truncate_output(&new.output));
                check.critical_at = new.critical_at;
                Some(encode(&check) == *value)
            }
            Kind::Report => {
                let mut report = self.reports.get(&id)?.record.clone();
                for (check, new) in report.checks.iter_mut().zip(decode::<Report>(value)?.checks) {
                    (check.status, check.output) = (new.status, truncate_output(&new.output));
                }
                Some(
                    value.as_bytes().len() <= encode(&report).as_bytes().len()
                        && decode(value) == Some(report),
                )
            }
            Kind::Heartbeat | Kind::Node | Kind::Probe | Kind::Runner => None,
        };
        Kind::split(key).and_then(keeps_size) != Some(true)
    }

    /// Moves to a later revision, to which the following calls of [`Registry::apply`] belong.
    pub fn advance(&mut self, revision: u64) {
        self.revision = self.revision.max(revision);
    }

    /// Adds or replaces records, and removes those whose item has no value. Other keys are ignored.
    pub fn apply<'a>(&mut self, items: impl IntoIterator<Item = &'a CollectionItem>) {
        let mut owners = BTreeSet::new();
        items.into_iter().for_each(|item| self.apply_record(item, &mut owners));
        for owner in &owners {
            self.rebuild(owner);
            self.note_change(owner);
            let has_instance = self.services.of_node(&owner.node).next().is_some();
            self.node_names.set(&owner.node, has_instance || self.machines.contains_key(&owner.node));
        }
    }

    /// Raises the indexes of an instance, or of a node and its instances.
    fn note_change(&mut self, owner: &Id) {
        self.changed_at = self.revision;
        self.node_changes.note(&owner.node.to_ascii_lowercase(), self.revision);
        let services = self.services.clone();
        // A change of a node affects all its instances, and that of an instance only itself.
        let of_node =
            services.of_node(&owner.node).take_while(|_| owner.local.is_empty()).map(|(_, service)| service);
        of_node.chain(services.get(owner)).for_each(|service| self.raise_index(&service.record.name));
    }

    fn raise_index(&mut self, service: &str) {
        if let Some(group) = self.groups.get_mut(&service.to_ascii_lowercase()) {
            group.index = self.revision;
        }
    }

    /// Applies one record to its table, and adds to `owners` the instances and nodes that have to be built
    /// again.
    fn apply_record(&mut self, item: &CollectionItem, owners: &mut BTreeSet<Id>) {
        if let Some(instance) = item.key.as_bytes().strip_prefix(Kind::Report.prefix().as_bytes()) {
            let bytes = item.value.as_ref().map_or(0, |value| record_bytes(&item.key, value));
            self.report_usage.set(&item.key, instance, bytes);
        }
        let Some((kind, id)) = Kind::split(&item.key) else { return };
        let was_healthy = matches!(kind, Kind::Check | Kind::Heartbeat) && self.is_healthy(&id);
        match kind {
            Kind::Probe => {
                self.probes.apply(&id, item, &mut self.space);
                return self.owner_of(&id).iter().for_each(|owner| self.charge(owner));
            }
            Kind::Runner => {
                self.runners_changed_at = self.revision;
                return drop(self.runners.apply(&id, item, &mut self.space));
            }
            Kind::Check => self.apply_check(&id, item, owners),
            Kind::Report => self.apply_report(&id, item),
            Kind::Heartbeat => {
                self.heartbeats.apply(&id, item, &mut self.space);
                owners.extend(self.owner_of(&id));
            }
            Kind::Node => {
                self.nodes.apply(&id, item, &mut self.space);
                owners.insert(id.clone());
            }
            Kind::Service => {
                if let Some(old) = self.services.apply(&id, item, &mut self.space) {
                    self.list(&old.record.name, (Origin::Http, id.clone()), None);
                    self.raise_index(&old.record.name);
                }
                owners.insert(id.clone());
            }
        }
        if matches!(kind, Kind::Node | Kind::Report | Kind::Service) {
            (self.changed_at, self.listed_at) = (self.revision, self.revision);
        }
        if was_healthy && !self.is_healthy(&id) {
            self.recent_failures.note(&id.node, self.revision);
        }
    }

    /// The instance or node to which a check belongs.
    pub fn owner_of(&self, check: &Id) -> Option<Id> {
        Some(Id::new(&check.node, &self.checks.get(check)?.record.service_id))
    }

    fn apply_check(&mut self, id: &Id, item: &CollectionItem, owners: &mut BTreeSet<Id>) {
        let before = self.owner_of(id);
        let old = self.checks.apply(id, item, &mut self.space);
        let after = self.owner_of(id);
        // Clients put a time or a load into the output of each heartbeat, which must not wake every watcher
        // of their service. So the owner is built again here, and its index stays (invariant 2).
        if let (Some(old), Some(new), Some(owner)) = (old, self.checks.get(id), &after)
            && old.record.ttl_s.is_some()
            && old.record.output != new.record.output
            && old.record == (CheckRecord { output: old.record.output.clone(), ..new.record.clone() })
        {
            return self.rebuild(owner);
        }
        if let Some(owner) = before.filter(|before| Some(before) != after.as_ref()) {
            self.check_ids.remove_mut(&(owner.clone(), id.local.clone()));
            owners.insert(owner);
        }
        if let Some(owner) = after {
            self.check_ids.insert_mut((owner.clone(), id.local.clone()));
            owners.insert(owner);
        }
    }

    fn apply_report(&mut self, id: &Id, item: &CollectionItem) {
        // A report's ID has the service's name as `node`, and the address as `local`. Services are grouped
        // without regard to case, so an invalid name is ignored: the permission to report `Web` must not
        // reach `web`.
        let (name, Ok(()), Ok(address)) = (&id.node, check_name(&id.node), id.local.parse()) else { return };
        self.reports.apply(id, item, &mut self.report_space);
        let key = format!("{name}/{}", id.local);
        let instance = self.reports.get(id).map(|report| Instance::of_report(&key, (name, address), report));
        self.list(name, (Origin::Report, id.clone()), instance);
        self.raise_index(name);
        self.node_changes.note(&address.ip().to_string(), self.revision);
    }

    /// Counts the memory of an instance and its checks towards its service, in `instance_usage`.
    fn charge(&mut self, id: &Id) {
        let key = Kind::Service.key(id);
        let Some(service) = self.services.get(id) else { return self.instance_usage.set(&key, b"", 0) };
        let check_bytes = |check: &Check| {
            let id = Id::new(&id.node, &check.id);
            check.stored.memory_bytes
                + self.probes.get(&id).map_or(0, |probe| probe.memory_bytes)
                + self.heartbeats.get(&id).map_or(0, |heartbeat| heartbeat.memory_bytes)
        };
        let bytes = service.memory_bytes + self.checks_of(id).iter().map(check_bytes).sum::<usize>();
        self.instance_usage.set(&key, (service.record.name.to_ascii_lowercase() + "/").as_bytes(), bytes);
    }

    /// Builds an instance again, or a machine with all its instances.
    fn rebuild(&mut self, owner: &Id) {
        self.charge(owner);
        if !owner.local.is_empty() {
            return self.rebuild_instance(owner);
        }
        let (name, stored, checks) =
            (owner.node.clone(), self.nodes.get(owner).cloned(), self.checks_of(owner));
        self.failing_machines.remove_mut(&name);
        if failures(&checks).next().is_some() {
            self.failing_machines.insert_mut(name.clone());
        }
        let is_empty = stored.is_none() && checks.is_empty();
        // The machine appears or disappears.
        if is_empty == self.machines.contains_key(&name) {
            self.listed_at = self.revision;
        }
        if is_empty {
            self.machines.remove_mut(&name);
        } else {
            self.machines.insert_mut(name.clone(), Arc::new(Machine { name, stored, checks }));
        }
        self.services.clone().of_node(&owner.node).for_each(|(id, _)| self.rebuild_instance(id));
    }

    fn rebuild_instance(&mut self, id: &Id) {
        let Some(stored) = self.services.get(id).cloned() else { return };
        let instance = Instance {
            origin: Origin::Http,
            machine: self
                .machines
                .get(&id.node)
                .map_or_else(|| Machine::unregistered(id.node.clone()), Arc::clone),
            id: id.local.clone(),
            stored: Arc::clone(&stored),
            checks: self.checks_of(id),
        };
        self.list(&stored.record.name, (Origin::Http, id.clone()), Some(instance));
    }

    /// Adds an instance to `by_facet` and to the representatives, or removes it from them.
    fn index(&mut self, position: &(Origin, Id), instance: &Arc<Instance>, is_present: bool) {
        for facet in failures(&instance.checks).chain([Facet::Node(instance.machine.name.clone())]) {
            if is_present {
                self.by_facet.insert_mut((facet, position.clone()), Arc::clone(instance));
            } else {
                self.by_facet.remove_mut(&(facet, position.clone()));
            }
        }
        let id = (instance.origin == Origin::Http, &position.1.node, &position.1.local);
        let value = (is_present && !instance.needs_entry()).then_some(instance);
        self.one_per_tags.set((&instance.service().name, &instance.service().tags), id, value);
        self.one_per_machine.set(&instance.machine.name, id, value);
    }

    /// Adds, replaces or removes an instance of a service.
    fn list(&mut self, name: &str, position: (Origin, Id), instance: Option<Instance>) {
        let name = name.to_ascii_lowercase();
        let mut group = self.groups.get(&name).cloned().unwrap_or_default();
        if let Some(old) = group.instances.get(&position) {
            self.index(&position, old, false);
        }
        if let Some(instance) = instance.map(Arc::new) {
            self.index(&position, &instance, true);
            group.instances.insert_mut(position, instance);
        } else {
            group.instances.remove_mut(&position);
        }
        if group.instances.is_empty() {
            self.groups.remove_mut(&name);
            self.removals.note(&name, self.revision);
        } else {
            self.groups.insert_mut(name, group);
        }
    }
}

/// Applies any bytes as a record of each kind.
pub fn fuzz(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let (mut registry, id) = (Registry::new(1, usize::MAX), Id::new("web", "10.2.1.7:80"));
    for kind in Kind::ALL {
        let (key, value) = (kind.key(&id), Some(Value::string(text)));
        registry.apply([&CollectionItem {
            key,
            value,
            create_revision: 1,
            mod_revision: 1,
            version: 1,
            lease: LeaseId::NONE,
        }]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::discovery::instance::merge;
    use crate::discovery::instance_of;
    use crate::discovery::table::Stored;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    /// Writes or deletes a record in the next revision.
    fn change(registry: &mut Registry, key: &str, json: Option<&str>) -> CollectionItem {
        let revision = registry.revision() + 1;
        let item = CollectionItem {
            key: Key::new(format!("catalog/{key}").as_bytes()),
            value: json.map(Value::string),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        };
        registry.advance(revision);
        registry.apply([&item]);
        item
    }

    #[test]
    fn an_instance_has_the_worst_state_of_its_own_checks_and_those_of_its_node() {
        let mut registry = Registry::new(1, 1 << 20);
        for (key, json, status) in [
            ("service/n/w", Some(r#"{"name":"Web"}"#), Status::Passing),
            ("check/n/c", Some(r#"{"service_id":"w","status":"passing","ttl_s":5}"#), Status::Critical),
            ("heartbeat/n/c", Some("{}"), Status::Passing),
            ("check/other/disk", Some("{}"), Status::Passing),
            ("check/n/disk", Some(r#"{"status":"warning"}"#), Status::Warning),
            ("heartbeat/n/c", None, Status::Critical),
        ] {
            change(&mut registry, key, json);
            assert_eq!(registry.instances_of("web").next().unwrap().status(), status, "{key}");
        }
    }

    #[test]
    fn a_report_is_listed_as_healthy_only_beside_its_entry() {
        let (mut registry, key) = (Registry::new(1, 1 << 20), "web/10.0.0.1:80");
        for (status, alone) in [("passing", 0), ("warning", 0), ("critical", 1)] {
            let report = format!(r#"{{"checks":[{{"url":"","status":"{status}","output":""}}]}}"#);
            let item = change(&mut registry, &format!("report/{key}"), Some(&report));
            let entry = Instance::of_entry(
                key,
                instance_of(key).unwrap(),
                &Stored::new(Details::default(), &item, 0),
            );
            assert_eq!(merge([].into_iter(), registry.instances()).len(), alone, "{status}");
            assert_eq!(merge([entry].into_iter(), registry.instances()).len(), 1, "{status}");
        }
    }

    #[test]
    fn a_report_under_another_spelling_does_not_join_the_service() {
        let mut registry = Registry::new(1, 1 << 20);
        for (name, instances) in [("Web", 0), ("web", 1)] {
            change(&mut registry, &format!("report/{name}/10.0.0.1:80"), Some("{}"));
            assert_eq!(registry.instances_of("web").count(), instances, "{name}");
        }
    }

    #[test]
    fn a_record_beyond_the_bound_makes_it_incomplete() {
        let mut registry = Registry::new(1, 900);
        for key in ["service/n/a", "service/n/a", "service/n/b"] {
            assert!(registry.is_complete());
            change(&mut registry, key, Some(r#"{"name":"web"}"#));
        }
        assert_eq!((registry.is_complete(), registry.instances().count()), (false, 1));
    }

    #[test]
    fn reports_are_bounded_and_take_no_space_from_registrations() {
        let (mut registry, large) = (Registry::new(1, 1 << 30), format!(r#"{{"tags":{:?}}}"#, ["t"; 10_000]));
        (0..60).for_each(|port| {
            drop(change(&mut registry, &format!("report/web/10.0.0.1:{port}"), Some(&large)))
        });
        assert!((1..60).contains(&registry.instances().count()));
        assert_eq!((registry.memory_bytes(), registry.is_complete()), (0, true));
    }

    proptest! {
        #[test]
        fn following_changes_gives_what_loading_gives_and_moves_the_index(changes in prop::collection::vec(
            (
                "(service|check|heartbeat)/[mn]/[ab]|node/[mn]/|report/web/10\\.0\\.0\\.1:80",
                prop::option::weighted(0.7, r#"\{"name":"(web|Web|db)","service_id":"[ab]?","status":"passing"(,"ttl_s":1)?\}"#),
            ),
            0..40,
        )) {
            let (mut followed, mut items) = (Registry::new(1, 1 << 20), BTreeMap::new());
            for (key, json) in changes {
                let before = followed.clone();
                items.insert(key.clone(), change(&mut followed, &key, json.as_deref()));
                let is_same = before.instances_of("web").eq(followed.instances_of("web"));
                prop_assert!(is_same || followed.index_of("web") > before.index_of("web"));
                let on_node = Facet::Node("n".into());
                let is_same = before.instances_with(&on_node) == followed.instances_with(&on_node);
                prop_assert!(is_same || followed.node_changes.of("n") > before.node_changes.of("n"));
            }
            let mut loaded = Registry::new(1, 1 << 20);
            loaded.apply(items.values());
            prop_assert!(loaded.instances().eq(followed.instances()) && loaded.machines(None) == followed.machines(None));
            let (on_node, critical) = (Facet::Node("n".into()), Facet::Failing(Status::Critical));
            let is_critical = |checks: &[Check]| checks.iter().any(|check| check.status() == Status::Critical);
            prop_assert!(loaded.instances().filter(|i| i.machine.name == "n").eq(followed.instances_with(&on_node)));
            prop_assert!(loaded.instances().filter(|i| is_critical(&i.checks)).eq(followed.instances_with(&critical)));
            let failing = loaded.machines(None).into_iter().filter(|machine| is_critical(&machine.checks));
            prop_assert!(failing.eq(followed.machines(Some(&critical))));
            let machines: BTreeSet<_> = loaded.instances().filter(|i| !i.needs_entry()).map(|i| &i.machine.name).collect();
            prop_assert_eq!(followed.one_per_machine.iter().count(), machines.len());
            let names: BTreeSet<_> = loaded.instances().filter(|i| !i.needs_entry()).map(|i| &i.service().name).collect();
            prop_assert_eq!(BTreeSet::from_iter(followed.one_per_tags.iter().map(|i| &i.service().name)), names);
            prop_assert_eq!(&loaded.node_names, &followed.node_names);
            prop_assert_eq!(loaded.memory_bytes(), followed.memory_bytes());
            prop_assert_eq!((loaded.instance_usage, loaded.report_usage), (followed.instance_usage, followed.report_usage));
        }
    }
}
