//! An agent's own registry, which has the records of one host. The agent answers from it while the ring is
//! unavailable or behind.
//!
//! A `Subject` names what a write concerns: an instance, a check, or only the state of a check with a TTL.
//!
//! Invariants:
//! 1. The host is always alive in it, and no TTL expires by itself.
//! 2. How a check is run comes only from the agent's callers, never from the ring.

use super::definition::Subject;
use super::request::{HostRead, HostWrite};
use crate::local;
use crate::registrar::change::Planner;
use crate::registrar::commit::check_record_size;
use crate::registrar::plan::Plan;
use crate::response::Error;
use auth::Caller;
use bytes::Bytes;
use formats::discovery::host::{HOST_CHECK, HOST_TTL_S, HostCheck, HostRecords};
use formats::discovery::records::{CheckRecord, Id, Kind, Status, encode};
use formats::discovery::registry::Registry;
use http::Response;
use http_body_util::BodyExt;
use service::discovery::access::{authorize_any_read, authorize_any_write};
use store::collection::CollectionItem;
use store::{LeaseId, Value};
use tonic::body::Body;

/// The instances and checks of a host. A clone takes constant time.
#[derive(Clone)]
pub struct HostRegistry {
    host: String,
    /// The ring's datacenter.
    pub datacenter: String,
    registry: Registry,
}

/// Why a write was not applied.
#[derive(Debug)]
pub struct WriteRefusal(Error);

impl WriteRefusal {
    /// The response for the caller.
    pub async fn into_response(self) -> Response<Bytes> {
        collect(self.0.into_response()).await
    }
}

async fn collect(response: Response<Body>) -> Response<Bytes> {
    let (head, body) = response.into_parts();
    Response::from_parts(head, body.collect().await.expect("the body is in memory").to_bytes())
}

impl HostRegistry {
    /// A host without instances.
    pub fn new(host: String) -> HostRegistry {
        let mut new =
            HostRegistry { host, datacenter: String::new(), registry: Registry::new(1, usize::MAX) };
        // This check says that the host is alive (invariant 1).
        let health =
            CheckRecord { status: Status::Passing, ttl_s: Some(HOST_TTL_S), ..CheckRecord::default() };
        new.write_check(HOST_CHECK, health);
        new
    }

    /// The registry's ID of this host's instance or check `local`. An empty `local` stands for the host
    /// itself.
    fn id(&self, local: &str) -> Id {
        Id::new(&self.host, local)
    }

    /// Stores records, or removes those with `None`. They come from no collection, so their revisions and
    /// leases are placeholders.
    fn commit(&mut self, writes: Vec<(Kind, Id, Option<Value>)>) {
        let item = |(kind, id, value): (Kind, Id, _)| {
            let (key, lease) = (kind.key(&id), LeaseId::NONE);
            CollectionItem { key, value, create_revision: 0, mod_revision: 0, version: 1, lease }
        };
        self.registry.apply(&Vec::from_iter(writes.into_iter().map(item)));
    }

    fn edit(&mut self, change: impl FnOnce(&mut Plan<'_>)) {
        let mut plan = Plan::new(&self.registry);
        change(&mut plan);
        self.commit(plan.into_writes());
    }

    fn write_check(&mut self, local: &str, record: CheckRecord) {
        let id = self.id(local);
        self.edit(|plan| plan.write_check(&id, record));
    }

    /// Answers a read, as far as the caller may see the services.
    pub async fn read(&self, HostRead { route, params }: &HostRead, caller: &Caller) -> Response<Bytes> {
        let response = match authorize_any_read(caller) {
            Ok(()) => {
                local::render(&self.registry, &self.datacenter, caller, &self.host, route, params).await
            }
            Err(report) => Err(report.into()),
        };
        collect(response.unwrap_or_else(Error::into_response)).await
    }

    /// Authorizes and applies a write. Returns the instances and checks that it has removed.
    pub fn write(&mut self, write: &HostWrite, caller: &Caller) -> Result<Vec<Subject>, WriteRefusal> {
        let writes = self.plan(write, caller).map_err(WriteRefusal)?;
        let removed = writes.iter().filter_map(|(kind, id, value)| match (kind, value) {
            (Kind::Service, None) => Some(Subject::Service(id.local.clone())),
            (Kind::Check, None) => Some(Subject::Check(id.local.clone())),
            _ => None,
        });
        let removed = removed.collect();
        self.commit(writes);
        Ok(removed)
    }

    /// Checks a write as a node would, and returns the records that it changes.
    fn plan(&self, write: &HostWrite, caller: &Caller) -> Result<Vec<(Kind, Id, Option<Value>)>, Error> {
        if let Some(other) =
            write.datacenter.as_ref().filter(|name| !name.eq_ignore_ascii_case(&self.datacenter))
        {
            return Err(Error::unknown_datacenter(other, &self.datacenter));
        }
        authorize_any_write(caller)?;
        let mut plan = Plan::new(&self.registry);
        Planner { plan: &mut plan, caller, node: &self.host }.add(&write.change)?;
        plan.grown_sizes().try_for_each(check_record_size)?;
        Ok(plan.into_writes())
    }

    /// Takes over the ring's records, except for the subjects for which `is_newer_here` holds, because the
    /// ring has not yet accepted their last write. No check outlives its instance.
    pub fn merge(&mut self, ring: &HostRecords, is_newer_here: impl Fn(Subject) -> bool) {
        self.datacenter.clone_from(&ring.datacenter);
        let before = self.registry.clone();
        let gone =
            before.services.iter().map(|(id, _)| &id.local).filter(|id| !ring.services.contains_key(*id));
        for local in gone.chain(ring.services.keys()) {
            let (id, new) = (self.id(local), ring.services.get(local));
            if before.services.get(&id).map(|old| &old.record) != new
                && !is_newer_here(Subject::Service(local.clone()))
            {
                self.commit(vec![(Kind::Service, id, new.map(encode))]);
            }
        }
        let gone = before.checks.iter().map(|(id, _)| &id.local).filter(|id| !ring.checks.contains_key(*id));
        for local in gone.chain(ring.checks.keys()).filter(|id| *id != HOST_CHECK) {
            let (id, theirs) = (self.id(local), ring.checks.get(local));
            let own = before.checks.get(&id).map(|old| &old.record);
            // A newer state keeps the agent's record only while the ring has the check too. Otherwise the
            // check was deregistered.
            let keeps_own = is_newer_here(Subject::Check(local.clone()))
                || own.and(theirs).is_some() && is_newer_here(Subject::TtlState(local.clone()));
            // A check without a `service_id` belongs to the host. Any other needs its instance.
            let has_owner = |check: &&CheckRecord| {
                check.service_id.is_empty() || self.contains(&Subject::Service(check.service_id.clone()))
            };
            match if keeps_own { own } else { theirs }.filter(has_owner) {
                Some(record) => self.write_check(local, record.clone()),
                None => self.edit(|plan| plan.remove_check(&id)),
            }
        }
    }

    /// Sets the state of a check, if it exists.
    pub fn set_status(&mut self, id: &str, status: Status, output: String) {
        if let Some(old) = self.check(id).filter(|old| old.status != status || old.output != output) {
            self.write_check(id, CheckRecord { status, output, ..old.clone() });
        }
    }

    /// Whether an instance or a check exists.
    pub fn contains(&self, subject: &Subject) -> bool {
        match subject {
            Subject::Service(id) => self.registry.services.get(&self.id(id)).is_some(),
            Subject::Check(id) => self.check(id).is_some(),
            Subject::TtlState(id) => self.check(id).is_some_and(|check| check.ttl_s.is_some()),
        }
    }

    /// The number of instances.
    pub fn service_count(&self) -> usize {
        self.registry.services.iter().count()
    }

    /// The IDs of the instances that another registry of the host lacks.
    pub fn services_missing_in(&self, other: &HostRegistry) -> Vec<&str> {
        let missing =
            self.registry.services.iter().filter(|(id, _)| other.registry.services.get(id).is_none());
        missing.map(|(id, _)| id.local.as_str()).collect()
    }

    /// Whether a check of the host itself is critical, such as maintenance mode.
    pub fn is_out_of_service(&self) -> bool {
        self.registry.checks_of(&self.id("")).iter().any(|check| check.status() == Status::Critical)
    }

    /// The record of a check.
    pub fn check(&self, id: &str) -> Option<&CheckRecord> {
        self.registry.checks.get(&self.id(id)).map(|check| &check.record)
    }

    /// The IDs of an instance's checks.
    pub fn check_ids(&self, service_id: &str) -> Vec<String> {
        self.registry.checks_of(&self.id(service_id)).into_iter().map(|check| check.id).collect()
    }

    /// How to run a check while the ring does not have it.
    pub fn probe(&self, id: &str) -> Option<HostCheck> {
        let definition = self.registry.probes.get(&self.id(id))?.record.definition.clone();
        let status = self.check(id)?.status;
        Some(HostCheck { id: id.to_owned(), definition, status, is_local: true, ..HostCheck::default() })
    }

    /// Its approximate size in memory.
    pub fn memory_bytes(&self) -> usize {
        self.registry.memory_bytes()
    }
}
