//! The lock delay: after a session has ended, its keys cannot be locked for a while, so that the old holder
//! has time to notice.
//!
//! No clock is compared and no task waits for a session's end. A session has a second lease, which is renewed
//! with it and lasts longer by the delay. Each of its locks has a delay record on that lease, and the delay
//! runs while that record exists without the lock.
//!
//! Invariant: a delay ends when its lease does, so neither a failover nor an outage shortens it.

use crate::backend::Backend;
use crate::commit::{branch, equal, put};
use crate::layout::{DelayRecord, Kind};
use store::collection::{CompareOperand, Txn};
use store::{CollectionEdit, Key, LeaseId};

/// The records that one transaction moves to another lease: a few MiB with the longest keys.
const MOVED_RECORDS_MAX: usize = 64;

/// Whether the lock delay still runs for a key that has the record `delay`, on `lease`, but no lock.
pub(crate) async fn is_delayed<B: Backend>(
    backend: &B,
    key: &Key,
    delay: DelayRecord,
    lease: LeaseId,
) -> Result<bool, B::Error> {
    // `false` does not ask for the lease's keys. If the lease has ended, so has the delay.
    let Some(view) = backend.lease(lease, false).await? else { return Ok(false) };
    let ttl_ms = 1000 * delay.ttl_s();
    if view.remaining_ms > ttl_ms {
        // The lease has more time left than the delay lasts: a new leader has restarted it, or the session
        // was ended by other means than Consul's API. The delay then starts now, on a lease of its own
        // length.
        restart_delay(backend, &[Kind::Delay.of(key)], delay, lease).await?;
        return Ok(true);
    }
    // A lease has whole seconds. A delay of 1.5 s adds 2 s to its lease, and is over when 0.5 s are left.
    Ok(view.remaining_ms > ttl_ms.saturating_sub(delay.delay_ms))
}

/// Starts the delay of all locks of a session that was destroyed before its TTL ran out.
pub(crate) async fn start_delays<B: Backend>(
    backend: &B,
    delay: DelayRecord,
    lease: LeaseId,
) -> Result<(), B::Error> {
    let Some(mut view) = backend.lease(lease, true).await? else { return Ok(()) };
    // Any client can attach keys to the lease, so only those that are named like Consul's records move.
    view.keys.retain(|record| Kind::split(record).is_some());
    if !view.keys.is_empty() {
        restart_delay(backend, &view.keys, delay, lease).await?;
    }
    backend.edit(CollectionEdit::Revoke { lease }).await.map(drop)
}

/// Moves the records that are still on the lease `from` to a new one, which lasts for the delay.
async fn restart_delay<B: Backend>(
    backend: &B,
    records: &[Key],
    delay: DelayRecord,
    from: LeaseId,
) -> Result<(), B::Error> {
    let to = backend.grant(delay.ttl_s()).await?;
    let move_record = |record: &Key| {
        let is_unmoved = equal(record.clone(), CompareOperand::Lease(from.0));
        // A put without a value changes only the lease.
        branch(is_unmoved, vec![put(record.clone(), None, to)], Vec::new())
    };
    for chunk in records.chunks(MOVED_RECORDS_MAX) {
        let txn = Txn { success: chunk.iter().map(move_record).collect(), ..Txn::default() };
        if backend.edit(CollectionEdit::Txn(txn)).await?.is_none() {
            // The edit gives `None` if the new lease has expired, so the delay is over already.
            break;
        }
    }
    Ok(())
}
