//! What callers have registered through this agent, and how far the ring has it (`docs/design/registry.md`).
//! It has no IO.
//!
//! A *subject* is an instance, a check or the state of a TTL check, and its *entry* is a caller's last write
//! of it. The entry is *pending* until the ring has accepted it. The agent regularly sends a *heartbeat*,
//! whose reply has the ring's records for this host. A *history* is a period in which the ring has lost no
//! write.
//!
//! Invariants:
//! 1. An entry comes only from a caller's request, and is written to the ring only with that caller's
//!    credentials.
//! 2. Within one [`RegistryHistory`], the ring's records prevail over every entry that is not pending, so a
//!    deregistration at a node lasts.
//! 3. In a new history all entries are pending, including deregistrations, which a backup may not have.
//! 4. The reply to a heartbeat says nothing about an entry that has changed since that heartbeat was sent.
//!
//! Source: anti-entropy in Consul's agent.

pub(crate) mod pending;
#[cfg(test)]
mod tests;

use auth::Caller;
use consul::at_agent::definition::{Definition, Subject};
use consul::at_agent::registry::{HostRegistry, WriteRefusal};
use consul::at_agent::request::{HostRequest, HostWrite};
use formats::discovery::host::{HostCheck, HostRecords, RegistryHistory};
use formats::discovery::records::{ProbeDefinition, Status};
use runtime::budget::Account;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// So many of the latest deregistrations are remembered.
const REMOVALS_MAX: usize = 1024;
/// The memory of an entry without its texts.
const ENTRY_BYTES: usize = 256;

/// The last write of one subject. It is a stored format.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    /// The header `Authorization` of its caller, which is empty for an anonymous one.
    pub(crate) authorization: String,
    /// `None` if the subject was deregistered.
    pub(crate) definition: Option<Definition>,
    /// Whether it has yet to be written to the ring.
    is_pending: bool,
    #[serde(skip, default = "Instant::now")]
    written_at: Instant,
    /// `heartbeats_sent` when the entry last changed. While the two are equal, invariant 4 applies.
    #[serde(skip)]
    heartbeats_before: u64,
    /// When it is sent again after a failure.
    #[serde(skip)]
    retry_at: Option<Instant>,
}

/// The part of [`Registrations`] that outlasts the process. It is a stored format.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedRegistrations {
    history: Option<RegistryHistory>,
    datacenter: String,
    pub(crate) entries: Vec<(Subject, Entry)>,
}

pub(crate) struct Registrations {
    /// The ring's records as last seen, with the entries applied.
    pub(crate) registry: HostRegistry,
    entries: BTreeMap<Subject, Entry>,
    /// `None` while the nodes send no records, so that `registry` may be incomplete.
    pub(crate) history: Option<RegistryHistory>,
    /// What the ring had in its last reply.
    in_ring: BTreeSet<Subject>,
    /// The checks that the ring has last told the agent to run.
    pub(crate) ring_checks: Vec<HostCheck>,
    heartbeats_sent: u64,
    /// When the last outage was noticed. The agent counts TTLs from no earlier than this, because their
    /// updates may have been waiting for the ring until then.
    pub(crate) outage_began: Instant,
    /// Whether the state file is out of date.
    pub(crate) is_unsaved: bool,
}

impl Registrations {
    pub(crate) fn new(host: String) -> Registrations {
        Registrations {
            registry: HostRegistry::new(host),
            entries: BTreeMap::new(),
            history: None,
            in_ring: BTreeSet::new(),
            ring_checks: Vec::new(),
            heartbeats_sent: 0,
            outage_began: Instant::now(),
            is_unsaved: false,
        }
    }

    /// The states of TTL checks are left out, because they change too often.
    pub(crate) fn saved(&self) -> SavedRegistrations {
        let entries = self.entries.iter().filter(|(subject, _)| !matches!(subject, Subject::TtlState(_)));
        SavedRegistrations {
            history: self.history,
            datacenter: self.registry.datacenter.clone(),
            entries: entries.map(|(subject, entry)| (subject.clone(), entry.clone())).collect(),
        }
    }

    /// Continues from an earlier process, and returns the commands of its script checks.
    pub(crate) fn load(&mut self, saved: SavedRegistrations) -> Vec<Vec<String>> {
        (self.history, self.registry.datacenter) = (saved.history, saved.datacenter);
        let mut commands = Vec::new();
        for (subject, entry) in saved.entries {
            if let Some(definition) = &entry.definition {
                let request = definition
                    .request()
                    .and_then(|request| HostRequest::decode(&request, &Account::default()));
                let Some(HostRequest::Write(write)) = request else { continue };
                // This fails for the check of an instance that only the ring has.
                let _ = self.registry.write(&write, &Caller::default());
                commands.extend(write.commands());
            }
            self.entries.insert(subject, entry);
        }
        commands
    }

    /// Notes a write that the ring has accepted.
    pub(crate) fn record(&mut self, write: &HostWrite, authorization: &str) {
        // If the write removes a pending subject that only the agent has, the ring's success is no proof that
        // the caller may remove it. The entry therefore stays.
        let is_only_here = |subject| self.is_pending(subject) && !self.in_ring.contains(subject);
        if write.parts.iter().any(|(subject, definition)| definition.is_none() && is_only_here(subject)) {
            return;
        }
        // This fails if the write needs a record that the next heartbeat will bring.
        let removed = self.registry.write(write, &Caller::default()).unwrap_or_default();
        self.insert(write, removed, authorization, false);
    }

    /// Applies a write that the ring gets later.
    pub(crate) fn accept(
        &mut self,
        write: &HostWrite,
        caller: &Caller,
        authorization: &str,
    ) -> Result<(), WriteRefusal> {
        let mut removed = self.registry.write(write, caller)?;
        // The ring may have something that the agent has not seen yet, and will authorize its removal.
        let unknown = write
            .parts
            .iter()
            .filter(|(subject, definition)| definition.is_none() && !self.entries.contains_key(subject));
        removed.extend(unknown.map(|(subject, _)| subject.clone()));
        self.insert(write, removed, authorization, true);
        Ok(())
    }

    /// Replaces the entries of the subjects that `write` defines, and of those in `removed`.
    fn insert(&mut self, write: &HostWrite, removed: Vec<Subject>, authorization: &str, is_pending: bool) {
        let defined = write.parts.iter().filter(|(_, definition)| definition.is_some()).cloned();
        for (subject, definition) in defined.chain(removed.into_iter().map(|subject| (subject, None))) {
            let is_same = self.entries.get(&subject).is_some_and(|old| {
                old.definition == definition
                    && old.authorization == authorization
                    && old.is_pending == is_pending
            });
            self.is_unsaved |= !is_same && !write.is_ttl_update();
            let entry = Entry {
                authorization: authorization.to_owned(),
                definition,
                is_pending,
                written_at: Instant::now(),
                heartbeats_before: self.heartbeats_sent,
                retry_at: None,
            };
            self.entries.insert(subject, entry);
        }
        if !write.is_ttl_update() {
            self.forget_obsolete();
        }
    }

    /// Drops the TTL states of removed checks, and the oldest deregistrations beyond `REMOVALS_MAX`.
    fn forget_obsolete(&mut self) {
        self.entries
            .retain(|subject, _| !matches!(subject, Subject::TtlState(_)) || self.registry.contains(subject));
        let removals = self
            .entries
            .iter()
            .filter(|(subject, entry)| entry.definition.is_none() && !self.in_ring.contains(subject));
        let mut removals =
            Vec::from_iter(removals.map(|(subject, entry)| (entry.written_at, subject.clone())));
        removals.sort();
        for (_, subject) in removals.iter().rev().skip(REMOVALS_MAX) {
            self.entries.remove(subject);
        }
    }

    pub(crate) fn is_pending(&self, subject: &Subject) -> bool {
        self.entries.get(subject).is_some_and(|entry| entry.is_pending)
    }

    pub(crate) fn has_pending(&self) -> bool {
        self.entries.values().any(|entry| entry.is_pending)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        let bytes = |entry: &Entry| {
            ENTRY_BYTES
                + entry.authorization.len()
                + entry.definition.as_ref().map_or(0, Definition::memory_bytes)
        };
        self.registry.memory_bytes() + self.entries.values().map(bytes).sum::<usize>()
    }

    pub(crate) fn begin_heartbeat(&mut self) {
        self.heartbeats_sent += 1;
    }

    /// Whether merging these records would make the agent forget a registration or a deregistration.
    pub(crate) fn is_contradicted_by(&self, ring: &HostRecords) -> bool {
        let mut settled = self
            .entries
            .iter()
            .filter(|(_, entry)| !entry.is_pending && entry.heartbeats_before < self.heartbeats_sent);
        self.history == Some(ring.history)
            && settled.any(|(subject, entry)| match subject {
                Subject::Service(id) => ring.services.contains_key(id) != entry.definition.is_some(),
                Subject::Check(id) => ring.checks.contains_key(id) != entry.definition.is_some(),
                Subject::TtlState(_) => false,
            })
    }

    /// Adopts the records in the reply to the last heartbeat. Returns whether they are from a new history.
    /// `ring` is `None` if the reply had no records.
    pub(crate) fn merge(&mut self, ring: Option<&HostRecords>) -> bool {
        let before = core::mem::replace(&mut self.history, ring.map(|ring| ring.history));
        self.is_unsaved |= before != self.history;
        let Some(ring) = ring else { return false };
        let is_new_history = before.is_some_and(|before| before != ring.history);
        if is_new_history {
            self.entries.values_mut().for_each(|entry| (entry.is_pending, entry.retry_at) = (true, None));
        }
        let services = ring.services.keys().cloned().map(Subject::Service);
        self.in_ring = services.chain(ring.checks.keys().cloned().map(Subject::Check)).collect();
        // The reply says nothing about a recent entry (invariant 4).
        let is_recent = |entry: &Entry| entry.heartbeats_before == self.heartbeats_sent;
        self.registry.merge(ring, |subject| {
            self.entries.get(&subject).is_some_and(|entry| entry.is_pending || is_recent(entry))
        });
        self.entries.retain(|subject, entry| {
            if is_recent(entry) {
                return true;
            }
            let exists = self.registry.contains(subject);
            // A deregistration is dropped if the subject exists again, because it was then registered anew.
            let was_registered_elsewhere = exists && entry.definition.is_none();
            // The subject is gone, so its entry becomes a deregistration. That stays pending only if the ring
            // still has the record.
            if !exists {
                self.is_unsaved |= entry.definition.take().is_some();
                entry.is_pending &= self.in_ring.contains(subject);
            }
            self.is_unsaved |= was_registered_elsewhere;
            !was_registered_elsewhere
        });
        self.forget_obsolete();
        is_new_history
    }

    /// Brings the states of the checks up to date. `results` are those of the checks that the agent runs. It
    /// expires a TTL only in an outage or if the entry is pending, and otherwise leaves that to the ring.
    pub(crate) fn update_states(
        &mut self,
        results: Vec<(String, (Status, String))>,
        is_outage: bool,
        now: Instant,
    ) {
        for (id, (status, output)) in results {
            if self.registry.check(&id).is_some_and(|check| check.ttl_s.is_none()) {
                self.registry.set_status(&id, status, output);
            }
        }
        let has_expired = |subject: &Subject| {
            let (Subject::Check(id) | Subject::TtlState(id)) = subject else { return None };
            let ttl_s = self.registry.check(id).filter(|check| check.status != Status::Critical)?.ttl_s?;
            let writes = [Subject::Check(id.clone()), Subject::TtlState(id.clone())];
            let renewed =
                writes.iter().filter_map(|subject| Some(self.entries.get(subject)?.written_at)).max()?;
            (now.duration_since(renewed.max(self.outage_began)).as_secs() >= ttl_s).then(|| id.clone())
        };
        let own = self.entries.iter().filter(|(_, entry)| is_outage || entry.is_pending);
        for id in Vec::from_iter(own.filter_map(|(subject, _)| has_expired(subject))) {
            self.registry.set_status(&id, Status::Critical, "TTL expired".to_owned());
        }
    }

    /// The checks that the ring has named, corrected by the entries that the ring does not reflect yet.
    pub(crate) fn checks_to_run(&self, is_outage: bool) -> Vec<HostCheck> {
        let mut checks = BTreeMap::from_iter(self.ring_checks.iter().map(|check| (&check.id, check.clone())));
        let target = |check: &HostCheck| ProbeDefinition { agent_address: None, ..check.definition.clone() };
        for (subject, entry) in &self.entries {
            let Subject::Check(id) = subject else { continue };
            // The ring cannot have named the check if it has changed since the last heartbeat, or if the last
            // reply before an outage did not have it.
            let is_unreported = entry.heartbeats_before == self.heartbeats_sent
                || is_outage && !self.in_ring.contains(subject);
            if entry.is_pending || is_unreported && self.history.is_some() {
                // The ring's version is kept if it runs the same probe, because only that version has a
                // revision with which results can be reported.
                let theirs = checks.remove(id);
                checks.extend(self.registry.probe(id).map(|own| {
                    (
                        id,
                        theirs
                            .filter(|theirs| theirs.is_local && target(theirs) == target(&own))
                            .unwrap_or(own),
                    )
                }));
            }
        }
        checks.into_values().collect()
    }
}
