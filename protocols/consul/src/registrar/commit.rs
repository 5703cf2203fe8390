//! Applies a client's change to the registry: reads the registry, plans the writes and commits them, and
//! starts again after a conflict.
//!
//! Invariant: only a commit that was certainly not applied is repeated.

use crate::registrar::change::{Planner, RegistryChange};
use crate::registrar::plan::{Plan, collection};
use crate::response::Error;
use auth::Caller;
use core::time::Duration;
use errors::{Diagnostic, duration_text};
use formats::discovery::records::{Id, RECORD_BYTES_MAX};
use formats::discovery::registry::Registry;
use ring::backoff::Backoff;
use service::Api;
use service::discovery::REGISTRY_BYTES_MAX;
use service::discovery::admission::admit_registration;
use service::error::collection_error;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pauses after conflicts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(250));

/// Applies a change on the Consul node `node`, and returns the registry as it was before. `api` has the
/// permissions of the server, so the planner checks those of `caller`.
pub(crate) async fn apply(
    api: &Api,
    caller: &Caller,
    node: &str,
    change: &RegistryChange,
) -> Result<Arc<Registry>, Error> {
    let (deadline, mut backoff) = (Instant::now() + CONFLICT_TIMEOUT, BACKOFF);
    loop {
        let registry = api.catalog().sync_registry().await?;
        let mut plan = Plan::new(&registry);
        Planner { plan: &mut plan, caller, node }.add(change)?;
        // Only a change that adds or enlarges a record needs space. `bytes` is the largest such record.
        if let Some(bytes) = plan.grown_sizes().max() {
            check_space(api, caller, &registry, node, change, bytes).await?;
        }
        // `commit` returns false after a conflict.
        if plan.commit(api.collections()).await.map_err(|e| collection_error(&collection(), e))? {
            return Ok(registry);
        }
        if Instant::now() > deadline {
            let cause = format!("for {}, other clients changed it first", duration_text(CONFLICT_TIMEOUT));
            let message = "the registration is changed too often; nothing was applied";
            return Err(Diagnostic::new(errors::NODE_BUSY, message, cause, "retry with backoff").into());
        }
        sleep(backoff.next_delay().mul_f64(rand::random())).await;
    }
}

/// Refuses registrations long before they overflow the nodes' catalogs. Only a registration and an agent's
/// heartbeat (`KeepHostAlive`) are checked, so a change of a check's state is never refused. An update of an
/// existing instance or host may exceed the limit for new ones by a quarter.
async fn check_space(
    api: &Api,
    caller: &Caller,
    registry: &Registry,
    node: &str,
    change: &RegistryChange,
    record_bytes: usize,
) -> Result<(), Error> {
    let (is_maintenance, is_update) = if let RegistryChange::Register(additions) = change {
        let exists = |(id, _): &(String, _)| registry.services.get(&Id::new(node, id)).is_some();
        (
            additions.is_maintenance(),
            additions.is_maintenance() || additions.service.as_ref().is_some_and(exists),
        )
    } else if matches!(change, RegistryChange::KeepHostAlive(..)) {
        (false, registry.host_health(node).is_some())
    } else {
        return Ok(());
    };
    check_record_size(record_bytes)?;
    let bytes_max = (REGISTRY_BYTES_MAX / 2).min(api.info().settings.core.memory_bytes_max / 8);
    let free_bytes =
        (bytes_max + if is_update { bytes_max / 4 } else { 0 }).saturating_sub(registry.memory_bytes());
    // Maintenance mode is a change of health, so it skips the admission of registrations. But it adds a
    // record, so it does that only while memory is left.
    if is_maintenance && free_bytes > 0 {
        return Ok(());
    }
    let admitted = admit_registration(api.collections(), caller, registry, free_bytes).await;
    admitted.map_err(|e| collection_error(&collection(), e).into())
}

/// Refuses a record of more than half the limit. The other half is kept for the output of a check.
pub(crate) fn check_record_size(record_bytes: usize) -> Result<(), Error> {
    if record_bytes > RECORD_BYTES_MAX / 2 {
        let cause = format!(
            "an instance, a check or a node takes {record_bytes} bytes, and the limit is {}",
            RECORD_BYTES_MAX / 2
        );
        let message = "the registration is too large; nothing was applied";
        let fix = "store large values under a key of their own";
        return Err(Diagnostic::new(errors::VALUE_TOO_LONG, message, cause, fix).into());
    }
    Ok(())
}
