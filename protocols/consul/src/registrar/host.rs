//! The records of a *host*, which is a machine that runs `kvnode agent`: its node record, and a TTL check of
//! that node which only the agent's heartbeat keeps passing. The host is *dead* once that TTL has expired.
//!
//! A *node* here is Consul's: the name under which a host's services are registered. Its own record has the
//! empty local ID. The functions add their writes to a `Plan`, which commits them together.

use crate::registrar::plan::Plan;
use crate::response::Error;
use auth::{Caller, Permission};
use errors::{Diagnostic, abbreviate};
use formats::discovery::host::{HOST_CHECK, HOST_TTL_S, RESULTS_MAX};
use formats::discovery::records::{CheckRecord, Id, Kind, NodeRecord, Status};
use formats::discovery::registry::Registry;
use http::StatusCode;
use service::discovery::access::authorize_write;

/// A dead host is removed after this time, as in Consul.
const REMOVE_AFTER_S: u64 = 72 * 3600;
/// How long the heartbeats of an agent's process are refused after it has left.
const LEFT_TTL_S: u64 = 120;

/// Checks that the caller may act as an agent. An agent decides the health of any service on its host, so it
/// must be allowed to write all services (`None`). It also reads the definitions of their checks.
pub(crate) fn authorize(caller: &Caller) -> Result<(), Diagnostic> {
    authorize_write(caller, None)?;
    caller.authorize(Permission::Checks)
}

/// Handles an agent's heartbeat: writes its node record, and restarts the TTL of the host's check. Fails if a
/// live host at another address has this name.
pub(super) fn keep_alive(plan: &mut Plan<'_>, node: &str, new: &NodeRecord) -> Result<(), Error> {
    let (id, check) = (Id::new(node, ""), Id::new(node, HOST_CHECK));
    let old = plan.registry.nodes.get(&id).map(|stored| &stored.record);
    let is_alive = plan.registry.host_health(node).is_some_and(|health| !health.is_expired);
    if let Some(other) = old.filter(|old| is_alive && old.address != new.address) {
        let report = Diagnostic::new(
            errors::KEY_EXISTS,
            format!("another host has the name \"{}\"; nothing was applied", abbreviate(node)),
            format!("its agent has sent a heartbeat for {} within the last {HOST_TTL_S} s", other.address),
            "give each agent a name of its own; if this host's address has changed, wait",
        );
        return Err(Error::from(report).with_status(StatusCode::CONFLICT));
    }
    plan.replace(Kind::Node, &id, old, new);
    // A check that was registered under this ID before the node had an agent may have a *probe*, the
    // definition by which a check is run. From now on, only heartbeats decide the check.
    plan.delete(Kind::Probe, &check);
    let health = CheckRecord {
        name: "Serf Health Status".to_owned(),
        status: Status::Passing,
        output: "Agent alive and reachable".to_owned(),
        ttl_s: Some(HOST_TTL_S),
        deregister_after_s: Some(REMOVE_AFTER_S),
        ..CheckRecord::default()
    };
    plan.write_check(&check, health);
    Ok(())
}

/// Writes the marker that this process of an agent has left. Returns false if it has left before. The marker
/// is stored under the empty node name, which no node has.
pub(super) fn mark_as_left(plan: &mut Plan<'_>, process: &str) -> bool {
    let marker = Id::new("", process);
    plan.put_marker(&marker, LEFT_TTL_S);
    plan.registry.heartbeats.get(&marker).is_none()
}

/// Refuses a heartbeat of a process that has left. An agent may send a heartbeat to several nodes, so a slow
/// node can receive one after the last.
pub(super) fn refuse_if_left(plan: &mut Plan<'_>, process: &str) -> Result<(), Error> {
    let marker = Id::new("", process);
    plan.depend_on(Kind::Heartbeat, &marker);
    if plan.registry.heartbeats.get(&marker).is_none() {
        return Ok(());
    }
    let (message, cause) =
        ("the host has left; nothing was applied", "its agent has sent its last heartbeat");
    let report = Diagnostic::new(errors::NODE_NOT_READY, message, cause, "start the agent again");
    Err(Error::from(report).with_status(StatusCode::GONE))
}

/// A plan that makes the next batch of a dead host's checks critical, so that its instances do not return
/// with their states from before. `None` if the host is not dead, or all its checks are critical.
pub(crate) fn reset_checks<'r>(registry: &'r Registry, node: &str) -> Option<Plan<'r>> {
    registry.host_health(node).filter(|health| health.is_expired)?;
    // These are the host's checks that have a probe, and are not critical yet.
    let mut ids =
        registry.probes.of_node(node).map(|(id, _)| id).filter(|id| registry.is_healthy(id)).peekable();
    ids.peek()?;
    let mut plan = Plan::new(registry);
    plan.depend_on(Kind::Check, &Id::new(node, HOST_CHECK));
    for id in ids.take(RESULTS_MAX) {
        let old = registry.checks.get(id)?.record.clone();
        plan.write_check(id, CheckRecord { status: Status::Critical, output: String::new(), ..old });
    }
    Some(plan)
}

/// The error for deregistering a live host, or the health check of any host.
pub(super) fn kept_by_agent(node: &str) -> Error {
    let report = Diagnostic::new(
        errors::REMOVE_REFUSED,
        format!("the host \"{}\" has an agent; nothing was applied", abbreviate(node)),
        format!("its {HOST_CHECK} is removed only with the host, and the host only when it is dead"),
        format!("call agent/leave at the agent, or stop it and deregister the node {HOST_TTL_S} s later"),
    );
    Error::from(report).with_status(StatusCode::CONFLICT)
}

/// A live host stays, as in Consul.
pub(super) fn remove_if_dead(plan: &mut Plan<'_>, node: &str) -> Result<(), Error> {
    let unknown = || {
        let text = format!("agent: No node found with name '{}'", abbreviate(node));
        Error::invalid_setting(text, "no host with an agent has this name".to_owned())
    };
    if plan.registry.host_health(node).ok_or_else(unknown)?.is_expired {
        plan.remove_host(node);
    }
    Ok(())
}
