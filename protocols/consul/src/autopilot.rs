//! `operator/autopilot/configuration`, a record of the ring's own collection.
//!
//! `CleanupDeadServers` says whether hosts that stay dead are removed. The other settings have no
//! counterpart, and must stay zero.

use crate::body::{self, Members};
use crate::diagnostics::not_supported;
use crate::params::{Consistency, Params};
use crate::response::{self, Error};
use auth::{Caller, Permission};
use errors::{Diagnostic, abbreviate};
use http::Response;
use http_server::body::ClientBody;
use serde_json::{Value as Json, json};
use service::Api;
use service::ring_collection::{RecordWrite, RingCollection, RingRecords};
use store::Key;
use tonic::body::Body;

const KEY: &[u8] = b"consul/autopilot";
const BODY_BYTES_MAX: usize = 4 << 10;
/// The index of the defaults. Every write has a later revision.
const FIRST_INDEX: u64 = 1;

/// The value of `CleanupDeadServers`, which is true unless a record turns it off.
pub(crate) fn removes_dead_hosts(records: &RingRecords) -> bool {
    let stored = records.get(KEY).and_then(|record| serde_json::from_slice::<Json>(record.bytes()).ok());
    stored.is_none_or(|json| json["removes_dead_hosts"] != false)
}

fn index(records: &RingRecords) -> u64 {
    records.get(KEY).map_or(FIRST_INDEX, |record| record.revision)
}

pub(crate) async fn get(api: &Api, params: &Params) -> Result<Response<Body>, Error> {
    let copy = api.ring_collection().last_known();
    let records = match (copy, params.consistency) {
        (Some((records, age)), Consistency::Stale(age_max)) if age <= age_max => records,
        _ => api.ring_collection().sync().await?,
    };
    let configuration = json!({
        "CleanupDeadServers": removes_dead_hosts(&records), "LastContactThreshold": "0s", "MaxTrailingLogs": 0,
        "MinQuorum": 0, "ServerStabilizationTime": "0s", "RedundancyZoneTag": "", "DisableUpgradeMigration": false,
        "UpgradeVersionTag": "", "CreateIndex": FIRST_INDEX, "ModifyIndex": index(&records),
    });
    response::json(&configuration, params)
}

pub(crate) async fn put(
    api: &Api,
    caller: &Caller,
    params: &Params,
    body: &mut ClientBody,
) -> Result<Response<Body>, Error> {
    caller.authorize(Permission::Administer("configure autopilot"))?;
    let bytes = decode(&body::read_json(body, BODY_BYTES_MAX).await?)?;
    let records = api.ring_collection().sync().await?;
    if params.kv.cas.is_some_and(|cas| cas != index(&records)) {
        return response::json(&false, params);
    }
    // Only a request with `cas` requires the record to be unchanged. If it has changed, nothing is written,
    // and the answer is `false`.
    let unchanged = params.kv.cas.map(|_| Key::new(KEY));
    let writes = vec![RecordWrite { key: Key::new(KEY), bytes: Some(bytes) }];
    let written =
        RingCollection::write_if_unchanged(api.collections(), &records, unchanged.as_slice(), writes).await?;
    response::json(&written.is_some(), params)
}

/// The record to store for a request's body. As in Consul, a missing member of the JSON object is zero or
/// false.
pub(crate) fn decode(body: &[u8]) -> Result<Vec<u8>, Diagnostic> {
    let mut json = body::parse(body)?;
    if let Some(members) = json.as_object_mut() {
        // `other_than` ignores members that are zero, but does not know that this duration is.
        members.retain(|_, value| *value != "0s");
    }
    let members = Members::of(&json, "the body")?;
    if let Some(name) = members.other_than(&["CleanupDeadServers", "CreateIndex", "ModifyIndex"]) {
        let fix = "the settings --dead-after and --replace-after say when the ring replaces a node";
        return Err(not_supported(&format!("the member {}", abbreviate(name)), fix));
    }
    Ok(json!({ "removes_dead_hosts": members.flag("CleanupDeadServers")? }).to_string().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_does_not_change() {
        assert_eq!(decode(b"{}").unwrap(), include_bytes!("golden/autopilot.json").trim_ascii_end());
    }
}
