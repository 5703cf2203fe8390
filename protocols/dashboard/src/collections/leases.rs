//! The leases of a collection.

use super::names::{NameBudget, key_json, lease_field, lease_text, text};
use super::reader::{LeaseState, Reader};
use crate::response::{Answer, api_error_json, field};
use serde_json::{Value as Json, json};
use store::LeaseId;

/// Limit on leases per response.
const LEASES_MAX: usize = 50;
/// Limit on the keys listed for each lease.
const KEYS_MAX: usize = 20;

/// A lease, or `None` if it has ended. Without a quorum only its ID is known.
fn lease_json(id: LeaseId, state: LeaseState, budget: &mut NameBudget) -> Option<Json> {
    match state {
        LeaseState::Ended => None,
        LeaseState::UnknownWithoutQuorum => Some(json!({ "lease": lease_text(id) })),
        LeaseState::Live(lease) => {
            let shown = lease.keys.iter().take(KEYS_MAX).take_while(|key| budget.admit(key)).count();
            let keys = || lease.keys.iter().take(shown);
            Some(json!({
                "lease": lease_text(id), "ttl_seconds": lease.ttl_s, "left_milliseconds": lease.remaining_ms,
                "keys": keys().map(text).collect::<Json>(), "attached": keys().map(key_json).collect::<Json>(),
                "keys_count": lease.keys.len(),
            }))
        }
    }
}

/// One page of leases, in the order of their IDs and starting at `from`.
pub(super) async fn page(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let from = if field(body, "from").is_empty() { LeaseId(i64::MIN) } else { lease_field(body, "from")? };
    let mut ids = reader.lease_ids().await.map_err(|e| api_error_json(&e))?;
    let count = ids.len();
    ids.retain(|id| *id >= from);
    ids.sort_unstable();
    let (mut leases, mut next, mut budget) = (Vec::new(), None, NameBudget::default());
    for (index, id) in ids.into_iter().enumerate() {
        if index == LEASES_MAX || budget.is_spent() {
            next = lease_text(id);
            break;
        }
        leases.extend(lease_json(id, reader.lease(id).await.map_err(|e| api_error_json(&e))?, &mut budget));
    }
    Ok(json!({ "leases": leases, "count": count, "next": next }))
}

/// One lease, which is `null` if it does not exist.
pub(super) async fn one(reader: &mut Reader<'_>, body: &Json) -> Answer {
    let id = lease_field(body, "lease")?;
    let state = reader.lease(id).await.map_err(|e| api_error_json(&e))?;
    // Without a quorum, a stale list of the IDs still shows whether the lease exists.
    let is_missing = matches!(state, LeaseState::UnknownWithoutQuorum)
        && !reader.lease_ids().await.map_err(|e| api_error_json(&e))?.contains(&id);
    Ok(json!({ "lease": lease_json(id, state, &mut NameBudget::default()).filter(|_| !is_missing) }))
}
