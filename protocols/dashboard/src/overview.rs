//! What the overview needs besides the status: the findings by cause, and each node's use of its machine.

use formats::{health, status};
use proto::v1::{Member, StatusResponse};
use serde_json::{Value as Json, json};
use service::overview::{Cause, Overview};
use service::sampler::is_alive;
use telemetry::samples::MetricsHistory;

pub(super) fn health_json(overview: &Overview) -> Json {
    let cause = |c: &Cause| json!({ "kind": c.kind, "severity": c.severity.name(), "text": c.text, "consequences": c.consequences });
    // The page shows these facts elsewhere, so they are left out of the notes. While a member is missing, no
    // note may call the lost members replaced.
    let rest = StatusResponse {
        members_lost: if overview.missing.is_empty() { overview.status.members_lost } else { 0 },
        dead_hosts: None,
        failing_services: None,
        last_backup_age_seconds: None,
        unsaved_seconds: None,
        ..overview.status.clone()
    };
    json!({
        "responding": overview.responding, "missing": status::nodes(&overview.missing),
        "causes": overview.causes.iter().map(cause).collect::<Json>(), "notes": health::notes(&rest),
        "instances_on_dead_hosts": overview.instances_on_dead_hosts,
    })
}

/// The members as the command line prints them, each with `data_bytes`: the size that all pages show. Those
/// that respond and have been polled also have `resources`.
pub(super) fn members_json(members: &[Member], overview: &Overview, history: &MetricsHistory) -> Json {
    let mut all = status::members(members)["members"].take();
    for (index, member) in members.iter().enumerate() {
        let Some(node) = &member.node else { continue };
        let resources = if is_alive(member) { history.resources(&node.id) } else { None };
        let gossiped_bytes = overview.data_bytes.get(&node.id).copied().unwrap_or(member.bytes);
        all[index]["data_bytes"] = json!(resources.map_or(gossiped_bytes, |used| used.data_bytes));
        if let Some(used) = resources {
            all[index]["resources"] = json!({
                "cpu_millicores": used.cpu_millicores, "cores": used.cores,
                "data_bytes": used.data_bytes, "data_bytes_max": used.data_bytes_max,
                "disk_used_bytes": used.disk_used_bytes, "disk_free_bytes": used.disk_free_bytes,
            });
        }
    }
    all
}
