//! Makes a client's change: read the registry, plan, commit, and again after a conflict.
//!
//! Invariant: only a commit that was certainly not applied is repeated.

use crate::registrar::change::{MAINTENANCE, Planner, RegistryChange};
use crate::registrar::error::RegistrarError;
use crate::registrar::plan::Plan;
use auth::Caller;
use core::time::Duration;
use errors::{Diagnostic, duration_text};
use formats::discovery::records::{Id, RECORD_BYTES_MAX};
use formats::discovery::registry::Registry;
use service::Api;
use service::discovery::REGISTRY_BYTES_MAX;
use tokio::time::{Instant, sleep};

const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause after the first conflict. It doubles with each further one, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// Applies a change on the Consul node `node`. `api` has the permissions of the server.
pub(crate) async fn apply(
    api: &Api,
    caller: &Caller,
    node: &str,
    change: &RegistryChange,
) -> Result<(), RegistrarError> {
    let (deadline, mut backoff) = (Instant::now() + CONFLICT_TIMEOUT, BACKOFF_MIN);
    loop {
        let registry = api.catalog().sync_registry().await?;
        let mut plan = Plan::new(&registry);
        Planner { plan: &mut plan, caller, node }.add(change)?;
        if let Some(bytes) = plan.record_sizes().max() {
            check_space(&registry, api.info().settings.core.memory_bytes_max, node, change, bytes)?;
        }
        if plan.commit(api.collections()).await? {
            return Ok(());
        }
        if Instant::now() > deadline {
            let cause = format!("for {}, other clients changed it first", duration_text(CONFLICT_TIMEOUT));
            let message = "the registration is changed too often; nothing was applied";
            return Err(Diagnostic::new(errors::NODE_BUSY, message, cause, "retry with backoff").into());
        }
        sleep(backoff * (getrandom::u32().unwrap_or(0) % 1024) / 1024).await;
        backoff = BACKOFF_MAX.min(2 * backoff);
    }
}

/// Refuses registrations long before the nodes' copies overflow. This limit refuses no change of state, and an instance that exists can change
/// its tags for longer than new ones are admitted.
fn check_space(
    registry: &Registry,
    memory_bytes_max: usize,
    node: &str,
    change: &RegistryChange,
    record_bytes: usize,
) -> Result<(), Diagnostic> {
    let RegistryChange::Register(additions) = change else { return Ok(()) };
    // The rest is for the output of a check.
    if record_bytes > RECORD_BYTES_MAX / 2 {
        let cause = format!(
            "an instance, a check or a node takes {record_bytes} bytes, and the limit is {}",
            RECORD_BYTES_MAX / 2
        );
        let message = "the registration is too large; nothing was applied";
        return Err(Diagnostic::new(
            errors::VALUE_TOO_LONG,
            message,
            cause,
            "store large values under a key of their own",
        ));
    }
    let is_update = match &additions.service {
        Some((id, _)) => registry.services.get(&Id::new(node, id)).is_some(),
        None => additions.checks.iter().any(|check| check.record.r#type == MAINTENANCE),
    };
    let bytes_max = (REGISTRY_BYTES_MAX / 2).min(memory_bytes_max / 8);
    if registry.size_bytes() < if is_update { bytes_max + bytes_max / 4 } else { bytes_max } {
        return Ok(());
    }
    Err(Diagnostic::new(
        errors::MEMORY_FULL,
        "the registry is full; nothing was applied",
        format!(
            "registrations may take an eighth of --max-memory, and at most {} MiB",
            REGISTRY_BYTES_MAX >> 21
        ),
        "deregister instances ('kvnode services --all' lists them), or raise --max-memory (KVNODE_MAX_MEMORY)",
    ))
}
