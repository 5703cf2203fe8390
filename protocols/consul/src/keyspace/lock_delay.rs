//! The lock delay: after a session has ended, nobody can lock its keys for a while, so that the old holder has time to notice.
//!
//! No clock is compared and no task waits for a session's end. A session has a second lease, which is renewed with it and lasts longer by the
//! delay. Each of its locks has a delay record on that lease, and the delay runs while that record exists without the lock.
//!
//! Invariant: a delay ends when its lease does, so neither a failover nor an outage shortens it.

use super::Keyspace;
use super::commit::put;
use super::layout::{DelayRecord, Kind};
use service::collections::CollectionError;
use store::collection::{Compare, CompareOperand, KeyRange, Op, Relation, Txn};
use store::{Key, LeaseId};

/// The records that one transaction moves to another lease: a few MiB with the longest keys.
const MOVED_RECORDS_MAX: usize = 64;

impl Keyspace<'_> {
    /// Whether the lock delay of a key still runs.
    pub(super) async fn is_delayed(
        &self,
        key: &Key,
        delay: DelayRecord,
        lease: LeaseId,
    ) -> Result<bool, CollectionError> {
        let Some(view) = self.collections().lease(&self.name, lease).await?.1 else { return Ok(false) };
        let ttl_ms = 1000 * delay.ttl_s();
        if view.remaining_ms > ttl_ms {
            // A new leader has restarted the lease, or the session was ended by other means than Consul's API.
            self.restart_delay(&[Kind::Delay.of(key)], delay, lease).await?;
            return Ok(true);
        }
        // A lease has whole seconds, so it outlasts the delay by the rest of the last one.
        Ok(view.remaining_ms > ttl_ms.saturating_sub(delay.delay_ms))
    }

    /// Starts the delay of all locks of a session that was destroyed before its TTL ran out.
    pub(super) async fn start_delays(
        &self,
        delay: DelayRecord,
        lease: LeaseId,
    ) -> Result<(), CollectionError> {
        let Some(view) = self.collections().lease(&self.name, lease).await?.1 else { return Ok(()) };
        if !view.keys.is_empty() {
            self.restart_delay(&view.keys, delay, lease).await?;
        }
        self.revoke(lease).await
    }

    /// Moves the records that are still on the lease `from` to a new one, which lasts for the delay.
    async fn restart_delay(
        &self,
        records: &[Key],
        delay: DelayRecord,
        from: LeaseId,
    ) -> Result<(), CollectionError> {
        let (to, _) = self.collections().grant(&self.name, None, delay.ttl_s()).await?;
        let move_record = |record: &Key| {
            let (span, target) = (KeyRange::one(record.clone()), CompareOperand::Lease(from.0));
            let compares = vec![Compare { span, relation: Relation::Equal, target }];
            Op::Txn(Box::new(Txn {
                compares,
                success: vec![put(record.clone(), None, to)],
                failure: Vec::new(),
            }))
        };
        for chunk in records.chunks(MOVED_RECORDS_MAX) {
            match self.txn(Txn { success: chunk.iter().map(move_record).collect(), ..Txn::default() }).await {
                // The delay is over already.
                Err(CollectionError::Store(store::StoreError::LeaseNotFound)) => break,
                moved => _ = moved?,
            }
        }
        Ok(())
    }
}
