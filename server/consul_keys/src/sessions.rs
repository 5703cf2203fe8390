//! Creates, renews and destroys Consul's sessions. A session is a lease and a record on it. One with a lock
//! delay also has a *delay lease*, which outlasts the first by that delay (see `lock_delay`).

use crate::backend::Backend;
use crate::commit::put;
use crate::layout::{self, Session, SessionRecord};
use crate::lock_delay::start_delays;
use core::time::Duration;
use store::collection::Txn;
use store::{CollectionEdit, LeaseId, Value};

/// As in Consul, a session ends after twice its TTL. Patroni relies on that.
const TTL_FACTOR: u32 = 2;
/// The lease of a session without a TTL: a hundred years.
const UNLIMITED_TTL_S: u64 = 36_525 * 24 * 3600;

/// Creates a session with a new ID. If that takes longer than the session lasts, it has ended when this
/// returns.
pub async fn create<B: Backend>(
    backend: &B,
    id: &str,
    mut record: SessionRecord,
    ttl: Option<Duration>,
) -> Result<(), B::Error> {
    let ttl_s = ttl
        .map(|ttl| ttl * TTL_FACTOR)
        .map_or(UNLIMITED_TTL_S, |ttl| ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0));
    let lease = backend.grant(ttl_s).await?;
    let stored = async {
        let mut txn = Txn::default();
        if let Some(delay) = record.delay() {
            // The guard record keeps the delay lease from being empty, because any writer may revoke an empty
            // lease.
            record.delay_lease = backend.grant(ttl_s + delay.ttl_s()).await?.0;
            txn.success.push(put(
                layout::guard_key(id),
                Some(Value::string("{}")),
                LeaseId(record.delay_lease),
            ));
        }
        txn.success.push(put(layout::session_key(id), Some(layout::encode(&record)), lease));
        backend.edit(CollectionEdit::Txn(txn)).await
    };
    let Err(error) = stored.await else { return Ok(()) };
    // The client does not learn the ID, so it cannot end the leases, which may have no TTL. They are revoked
    // here as far as that works, and the original error is returned either way.
    for lease in [lease, LeaseId(record.delay_lease)].into_iter().filter(|lease| *lease != LeaseId::NONE) {
        if backend.edit(CollectionEdit::Revoke { lease }).await.is_err() {
            break;
        }
    }
    Err(error)
}

/// Restarts the TTL of a session. Returns false if it has ended.
pub async fn renew<B: Backend>(backend: &B, session: &Session) -> Result<bool, B::Error> {
    // One call, so that the lease of the lock delay never ends first.
    let delay_lease = Some(LeaseId(session.record.delay_lease)).filter(|lease| *lease != LeaseId::NONE);
    if backend.renew([session.lease].into_iter().chain(delay_lease).collect()).await? {
        return Ok(true);
    }
    // One of the leases has ended. That can be the delay lease, because a new leader can restart the shorter
    // lease in full and the longer from its logged time. The session is overdue then, so it is ended.
    backend.edit(CollectionEdit::Revoke { lease: session.lease }).await?;
    Ok(false)
}

/// Ends a session, and in the same step its locks.
///
/// The delay of those locks then starts on a new lease, and the result is `None`. If that fails, as in a full
/// collection or node, the result is the time after which the caller is to revoke the session's delay lease.
/// If that fails too, each delay starts with the next attempt to lock its key.
pub async fn destroy<B: Backend>(backend: &B, session: &Session) -> Result<Option<Duration>, B::Error> {
    let revoked = backend.edit(CollectionEdit::Revoke { lease: session.lease }).await?;
    let Some(delay) = session.record.delay() else { return Ok(None) };
    let started = start_delays(backend, delay, LeaseId(session.record.delay_lease)).await;
    // `revoked` is `None` if the session had ended before this call.
    Ok((revoked.is_some() && started.is_err()).then(|| Duration::from_millis(delay.delay_ms)))
}
