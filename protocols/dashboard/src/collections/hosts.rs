//! The hosts that run `kvnode agent`. A host names its services, so the caller must be allowed to read all
//! services.

use super::reader::Reader;
use crate::paging;
use crate::response::{Answer, api_error_json, field};
use formats::discovery::host_summary::HostSummary;
use formats::discovery::records::Status;
use serde_json::{Value as Json, json};
use store::collection::KeyRange;

fn host_json(host: &HostSummary<'_>) -> Json {
    let failing = host.machine.checks.iter().filter(|check| check.status() != Status::Passing);
    let mut json = host.to_json();
    json["failing_checks"] = failing
        .map(|check| json!({ "name": check.stored.record.name, "notes": check.stored.record.notes, "output": check.output() }))
        .collect();
    json
}

/// One page of the hosts whose name or address begins with the request's `prefix`, with the worst state
/// first. Its member `whole` is false if the registry exceeds the node's limit, so that hosts may be missing.
pub(super) async fn page(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let view = reader.catalog(&KeyRange::all()).await.map_err(|e| api_error_json(&e))?;
    let prefix = field(body, "prefix");
    let mut hosts: Vec<_> = HostSummary::all(&view.registry)
        .filter(|host| host.machine.name.starts_with(prefix) || host.record.address.starts_with(prefix))
        .collect();
    hosts.sort_by_key(|host| host.state);
    let mut page = paging::page(body, &hosts, host_json)?;
    page["whole"] = json!(view.registry.is_complete());
    Ok(page)
}
