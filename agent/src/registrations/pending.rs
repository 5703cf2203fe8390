//! Turns an agent's pending entries into requests for the ring.
//!
//! An `Entry` is the last write of one *subject*: an instance, a check, or the state of a TTL check. It is
//! *pending* until the ring has it, and has no definition if the subject was deregistered.
//!
//! Invariant: an instance does not appear healthier than it is. So the checks of the host are written before
//! any instance. An instance's request includes the checks that the same caller has registered, in their
//! current states. For its maintenance mode and the failing checks of other callers, the request has critical
//! placeholders, which the real checks replace later.

use super::{Entry, Registrations};
use consul::at_agent::definition::{Definition, Subject};
use formats::discovery::records::Status;
use tokio::time::Instant;

/// For every so many instances, a host may have one more request in flight. Many small hosts then do not
/// flood a new ring, and a large one is not slow.
const SERVICES_PER_REQUEST: usize = 12;
const REQUESTS_MAX: usize = 16;

/// One request, and the entries that it writes.
pub(crate) struct PendingWrite {
    pub(crate) subjects: Vec<Subject>,
    pub(crate) definition: Definition,
    pub(crate) authorization: String,
}

/// The order of the requests. Those of one stage do not depend on each other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    ServiceRemoval,
    HostCheck,
    ServiceCheck,
    Service,
    CheckRemoval,
    TtlState,
}

impl Registrations {
    /// The stage in which an entry is sent. `None` while it waits for its instance or its check to be
    /// written, or if the agent no longer has the check.
    fn stage(&self, subject: &Subject, entry: &Entry) -> Option<Stage> {
        match (subject, &entry.definition) {
            (Subject::Service(_), None) => Some(Stage::ServiceRemoval),
            (Subject::Service(_), Some(_)) => Some(Stage::Service),
            (_, None) => Some(Stage::CheckRemoval),
            (Subject::Check(id), _) => match self.registry.check(id)?.service_id.as_str() {
                "" => Some(Stage::HostCheck),
                owner => {
                    (!self.is_pending(&Subject::Service(owner.to_owned()))).then_some(Stage::ServiceCheck)
                }
            },
            (Subject::TtlState(id), _) => {
                (!self.is_pending(&Subject::Check(id.clone()))).then_some(Stage::TtlState)
            }
        }
    }

    /// The requests to send now, all at once. They are from the earliest stage that has any.
    pub(crate) fn next_writes(&self, now: Instant) -> Vec<PendingWrite> {
        // `retry_at` is `None` before the first failure, which sorts before any time.
        let due = self.entries.iter().filter(|(_, entry)| entry.is_pending && entry.retry_at <= Some(now));
        let due = Vec::from_iter(
            due.filter_map(|(subject, entry)| Some((self.stage(subject, entry)?, subject, entry))),
        );
        let first = due.iter().map(|(stage, ..)| *stage).min();
        let count = self.registry.service_count().div_ceil(SERVICES_PER_REQUEST).clamp(1, REQUESTS_MAX);
        let next = due.into_iter().filter(|(stage, ..)| Some(*stage) == first).take(count);
        next.map(|(_, subject, entry)| self.pending_write(subject, entry)).collect()
    }

    fn status(&self, check_id: &str) -> Status {
        self.registry.check(check_id).map_or(Status::Critical, |check| check.status)
    }

    fn pending_write(&self, subject: &Subject, entry: &Entry) -> PendingWrite {
        let mut subjects = vec![subject.clone()];
        let definition = match (subject, &entry.definition) {
            (_, None) => Definition::removal(subject),
            (Subject::Check(id) | Subject::TtlState(id), Some(check)) => check.with_status(self.status(id)),
            (Subject::Service(id), Some(service)) => {
                let (included, checks) = self.pending_checks(id, &entry.authorization);
                // If the request would be too large with the checks, the instance is sent alone.
                let whole = service.with_checks(&checks).inspect(|_| subjects.extend(included));
                whole.unwrap_or_else(|| service.clone())
            }
        };
        PendingWrite { subjects, definition, authorization: entry.authorization.clone() }
    }

    /// Returns the entries that an instance's request also settles, and the checks to send in that request.
    fn pending_checks(&self, service_id: &str, authorization: &str) -> (Vec<Subject>, Vec<Definition>) {
        let (mut subjects, mut checks) = (Vec::new(), Vec::new());
        for id in self.registry.check_ids(service_id) {
            let subject = Subject::Check(id.clone());
            let Some(entry @ Entry { is_pending: true, definition: Some(check), .. }) =
                self.entries.get(&subject)
            else {
                continue;
            };
            let is_own = entry.authorization == authorization;
            // A request has the permissions of one caller, so it cannot register the checks of another. A
            // placeholder leaves the real check pending.
            if check.is_maintenance() || !is_own && self.status(&id) == Status::Critical {
                checks.push(Definition::critical_placeholder(&id));
            } else if is_own {
                checks.push(check.with_status(self.status(&id)));
                subjects.push(subject);
            }
        }
        (subjects, checks)
    }

    /// Whether the ring has its own version of everything that a request writes, to which the agent can fall
    /// back if the request is refused.
    pub(crate) fn is_in_ring(&self, write: &PendingWrite) -> bool {
        write
            .subjects
            .iter()
            .all(|subject| matches!(subject, Subject::TtlState(_)) || self.in_ring.contains(subject))
    }

    /// Marks the entries of a request as no longer pending, so that the ring's records prevail again.
    pub(crate) fn settle(&mut self, write: &PendingWrite) {
        for subject in &write.subjects {
            if let Some(entry) = self.entries.get_mut(subject) {
                (entry.is_pending, entry.heartbeats_before) = (false, self.heartbeats_sent);
                self.is_unsaved = true;
            }
        }
    }

    /// Delays a request that has failed. Returns whether that was its first failure.
    pub(crate) fn postpone(&mut self, write: &PendingWrite, until: Instant) -> bool {
        let entry = write.subjects.first().and_then(|subject| self.entries.get_mut(subject));
        entry.is_some_and(|entry| entry.retry_at.replace(until).is_none())
    }
}
