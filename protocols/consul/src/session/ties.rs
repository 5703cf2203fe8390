//! Sessions that are *tied* to health checks, and end when one of them fails.
//!
//! Sessions and checks are in different collections, so one transaction cannot change both. Instead, a
//! runner, which is a node that runs checks, sees the failure and ends the session afterwards.
//!
//! A session's `node` is a machine in Consul's catalog. `HOST_CHECK` is the check that says whether that
//! machine's agent is alive, and `host_health` is its state, or `None` without an agent.
//!
//! Invariants:
//! 1. Whether a session has to end follows from its record and the current registry, also if the check has
//!    recovered meanwhile. A runner that takes over therefore needs nothing from the last.
//! 2. A session is judged only by a linearizable read of the registry, so none ends without a quorum.
//! 3. A check that fails while a session is created is seen by the runner, or else by the second read of the
//!    creator.

use crate::identity::Agent;
use crate::keyspace::Keyspace;
use crate::response::Error;
use auth::Caller;
use consul_keys::layout::{self, SessionRecord, Ties};
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use formats::discovery::host::HOST_CHECK;
use formats::discovery::records::{Id, Status};
use formats::discovery::registry::{Facet, Registry};
use futures_util::future::try_join_all;
use service::discovery::access::may_read;
use std::collections::BTreeSet;
use tracing::info;

/// With failures on more machines than this, it is quicker to read all sessions.
const NODES_MAX: usize = 16;
/// How many sessions are ended at a time.
const ENDINGS_MAX: usize = 128;

fn named_checks(record: &SessionRecord) -> impl Iterator<Item = &String> {
    record.node_checks.iter().chain(&record.service_checks)
}

/// Creates a session that is tied to the checks which it names, and returns its ID.
pub(super) async fn create(
    keyspace: &Keyspace<'_>,
    agent: &Agent,
    mut record: SessionRecord,
    ttl: Option<Duration>,
) -> Result<String, Error> {
    let catalog = keyspace.api.catalog();
    let has_agent =
        catalog.last_known().is_some_and(|view| view.registry.host_health(&record.node).is_some());
    // Sessions that involve neither an agent nor a check do not depend on the registry. `is_named` says that
    // the request has named its agent, as those through `kvnode agent` do.
    if agent.is_named || has_agent || named_checks(&record).any(|id| id != HOST_CHECK) {
        let registry = catalog.sync_registry().await?;
        if registry.host_health(&agent.name).is_some() {
            require_node(&registry, &record.node)?;
        }
        record.ties = ties(&registry, keyspace.caller, &record)?;
    }
    if record.ties.is_none() {
        return keyspace.create_session(record, ttl).await;
    }
    let id = keyspace.create_session(record.clone(), ttl).await?;
    // The second read (invariant 3). If it fails or finds a failed check, the session is destroyed again.
    let error = match catalog.sync_registry().await.map(|registry| failed_check(&registry, &record)) {
        Ok(None) => return Ok(id),
        Ok(Some(check)) => critical(check),
        Err(error) => error.into(),
    };
    keyspace.destroy_session(&id).await.map_err(|_| {
        let cause = "its checks could not be confirmed, and it could not be destroyed again";
        let fix = format!("destroy the session {id}, and create another");
        Diagnostic::new(errors::OUTCOME_UNKNOWN, "the session may have been created", cause, fix)
    })?;
    Err(error)
}

fn require_node(registry: &Registry, node: &str) -> Result<(), Error> {
    let facet = Facet::Node(node.to_owned());
    if registry.machines(Some(&facet)).is_empty() && registry.services.of_node(node).next().is_none() {
        let cause = format!("the catalog has no node \"{}\"", abbreviate(node));
        return Err(Error::invalid_setting("Missing node registration".to_owned(), cause));
    }
    Ok(())
}

/// The ties for a new session, or `None` if it has no checks. Fails if a check is missing or critical. A
/// machine without an agent has no `HOST_CHECK`, and counts as alive.
fn ties(registry: &Registry, caller: &Caller, record: &SessionRecord) -> Result<Option<Ties>, Error> {
    let has_agent = registry.host_health(&record.node).is_some();
    let checks: Vec<String> =
        named_checks(record).filter(|id| has_agent || *id != HOST_CHECK).cloned().collect();
    for check in &checks {
        let id = Id::new(&record.node, check);
        let is_readable = |owner| {
            registry.services.get(&owner).is_none_or(|service| may_read(caller, Some(&service.record.name)))
        };
        if !registry.owner_of(&id).is_some_and(is_readable) {
            let cause =
                format!("the node \"{}\" has no such check that the user may read", abbreviate(&id.node));
            return Err(Error::invalid_setting(
                format!("Missing check '{}' registration", abbreviate(check)),
                cause,
            ));
        } else if !registry.is_healthy(&id) {
            return Err(critical(check));
        }
    }
    Ok((!checks.is_empty()).then(|| Ties { checks, healthy_at: registry.revision() }))
}

fn critical(check: &str) -> Error {
    let text = format!("Check '{}' is in critical state", abbreviate(check));
    Error::invalid_setting(text, "a session ends when one of its checks is critical".to_owned())
}

/// The check because of which a session has to end. That is one which is gone or critical, or which was
/// registered again or was critical since the session began.
fn failed_check<'a>(registry: &Registry, record: &'a SessionRecord) -> Option<&'a str> {
    // The host may have got its agent after the session was created.
    if named_checks(record).any(|id| id == HOST_CHECK)
        && registry.host_health(&record.node).is_some_and(|health| health.is_expired)
    {
        return Some(HOST_CHECK);
    }
    let Ties { checks, healthy_at } = record.ties.as_ref()?;
    checks.iter().map(String::as_str).find(|id| {
        registry.check(&Id::new(&record.node, id)).is_none_or(|check| {
            check.status() == Status::Critical
                || check.stored.create_revision > *healthy_at
                || check.stored.record.critical_at > Some(*healthy_at)
        })
    })
}

/// Ends the sessions whose checks have failed, on these machines, or with `None` on all.
pub(crate) async fn end_failed(keyspace: &Keyspace<'_>, nodes: Option<BTreeSet<&str>>) -> Result<(), Error> {
    let mut spans = match nodes.filter(|nodes| nodes.len() <= NODES_MAX) {
        Some(nodes) => nodes.into_iter().flat_map(layout::node_sessions_spans).collect(),
        None => vec![layout::sessions_span()],
    };
    spans.sort_by(|a, b| a.from.cmp(&b.from));
    spans.dedup();
    while let Some(span) = spans.pop() {
        let (mut sessions, rest) = keyspace.session_page(span).await?;
        spans.extend(rest);
        if sessions.is_empty() {
            continue;
        }
        let registry = keyspace.api.catalog().sync_registry().await?;
        // This node's copy lacks records, so a healthy check could seem to be gone.
        if !registry.is_complete() {
            return Err(Error::catalog_too_large());
        }
        sessions.retain(|session| {
            let SessionRecord { node, name, .. } = &session.record;
            let check = failed_check(&registry, &session.record);
            check
                .inspect(|check| info!(node, name, check, "ending a session whose check has failed"))
                .is_some()
        });
        for batch in sessions.chunks(ENDINGS_MAX) {
            try_join_all(batch.iter().map(|session| keyspace.end_session(session))).await?;
        }
    }
    Ok(())
}
