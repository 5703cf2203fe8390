//! Lets one node at a time have the turn for a backup job, such as taking the deltas.
//!
//! Each job has one record in the ring's own collection, which is a [`Claim`]. A node takes the turn by a
//! conditional write of that record (`take`). It rewrites the record while it works (`renew`), and finally
//! stores its result (`record`). Another node takes over when the record stops changing. Each node measures
//! that time itself, so no two clocks are compared.
//!
//! Invariant: only the node with the latest claim can write the record.

use crate::Api;
use crate::ring_collection::{RecordWrite, RingCollection, RingRecords};
use core::time::Duration;
use errors::Diagnostic;
use proto::error::ApiError;
use std::sync::Arc;
use store::Key;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use tracing::debug;

pub(in crate::backup) const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// The unit of [`deference`]: a head start in which a better placed node can claim a free turn.
const HEAD_START: Duration = Duration::from_secs(2);
/// How often a node tries to record its result, and the pause in between.
const RECORD_ATTEMPTS_MAX: u32 = 10;
const RECORD_PAUSE: Duration = Duration::from_millis(500);

/// A job's record, which names the node that has the turn.
pub(in crate::backup) trait Claim:
    serde::Serialize + serde::de::DeserializeOwned + Default
{
    const KEY: &[u8];

    /// Whether the stored record still gives the turn to this claim.
    fn is_in_force(&self, stored: &Self) -> bool;

    /// A record that cannot be decoded counts as absent, so that backups go on.
    fn read(records: &RingRecords) -> Self {
        records
            .get(Self::KEY)
            .and_then(|record| serde_json::from_slice(record.bytes()).ok())
            .unwrap_or_default()
    }

    fn to_write(&self) -> RecordWrite {
        RecordWrite {
            key: Key::new(Self::KEY),
            bytes: Some(serde_json::to_vec(self).expect("it is plain data")),
        }
    }
}

enum NotWritten {
    /// Another node has taken over the turn.
    Superseded,
    Failed,
}

/// How long a node leaves a free turn to others that are more likely to succeed. One that has a problem with
/// the destination waits longer than all that have none.
pub(super) fn deference(is_preferred: bool, has_problem: bool) -> Duration {
    HEAD_START * (u32::from(!is_preferred) + 2 * u32::from(has_problem))
}

/// Measures the [`deference`] from when this node first saw that a turn is free. The age of the job's record
/// cannot do that: a new base frees the turn for deltas without writing their record, and vice versa.
#[derive(Debug, Default)]
pub(super) struct Vacancy {
    free_since: Option<Instant>,
}

impl Vacancy {
    /// Notes whether the turn is free, and returns whether this node has left it to the others for long
    /// enough.
    pub(super) fn may_claim(&mut self, is_free: bool, has_problem: bool, now: Instant) -> bool {
        self.free_since = is_free.then(|| self.free_since.unwrap_or(now));
        self.free_since
            .is_some_and(|since| now.saturating_duration_since(since) >= deference(true, has_problem))
    }
}

/// Takes the turn if the record is still as in `read`, and returns whether it did.
pub(in crate::backup) async fn take<C: Claim>(api: &Api, read: &RingRecords, claim: &C) -> bool {
    let written = write::<C>(api, read, vec![claim.to_write()]).await;
    written.inspect_err(|error| debug!(?error, "cannot claim the next backup")).unwrap_or(false)
}

/// Rewrites the record to show that this node is still working. Returns only when another node has taken
/// over.
pub(super) async fn renew(api: &Api, claim: &impl Claim) {
    loop {
        sleep(RENEW_INTERVAL).await;
        if let Err(NotWritten::Superseded) = write_as_holder(api, claim, || vec![claim.to_write()]).await {
            return;
        }
    }
}

/// Records the result of a turn, and returns whether that is known to have succeeded.
pub(in crate::backup) async fn record(
    api: &Api,
    claim: &impl Claim,
    writes: impl Fn() -> Vec<RecordWrite>,
) -> bool {
    for _ in 0..RECORD_ATTEMPTS_MAX {
        match write_as_holder(api, claim, &writes).await {
            Ok(()) => return true,
            Err(NotWritten::Superseded) => break,
            Err(NotWritten::Failed) => sleep(RECORD_PAUSE).await,
        }
    }
    false
}

/// Fails if another node has taken over. It blocks, so it is for the thread of a backup.
pub(super) fn confirm<C: Claim>(api: &Api, runtime: &Handle, claim: &C) -> Result<(), Diagnostic> {
    // A timer that is polled on this thread would panic if the runtime shut down meanwhile.
    let collection = Arc::clone(&api.ring_collection);
    let read = runtime.block_on(runtime.spawn(async move { collection.sync().await }));
    let records = read.map_err(|_| superseded())?.map_err(|e| e.diagnostic().clone())?;
    claim.is_in_force(&C::read(&records)).then_some(()).ok_or_else(superseded)
}

/// The error of an attempt that has lost its claim.
pub(super) fn superseded() -> Diagnostic {
    let cause = "another node has taken it over, because this one was cut off or paused";
    Diagnostic::new(errors::BACKUP_INTERRUPTED, "the backup was interrupted", cause, "start it again")
}

async fn write_as_holder<C: Claim>(
    api: &Api,
    claim: &C,
    writes: impl Fn() -> Vec<RecordWrite>,
) -> Result<(), NotWritten> {
    let records = api.ring_collection.sync().await.map_err(|_| NotWritten::Failed)?;
    if !claim.is_in_force(&C::read(&records)) {
        return Err(NotWritten::Superseded);
    }
    write::<C>(api, &records, writes()).await.unwrap_or(false).then_some(()).ok_or(NotWritten::Failed)
}

/// Writes if the record is still as in `read`, and returns whether it was.
async fn write<C: Claim>(api: &Api, read: &RingRecords, writes: Vec<RecordWrite>) -> Result<bool, ApiError> {
    let unchanged = [Key::new(C::KEY)];
    Ok(RingCollection::write_if_unchanged(&api.collections, read, &unchanged, writes).await?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_cannot_use_the_destination_defers_from_when_the_turn_becomes_free() {
        let (start, mut vacancy) = (Instant::now(), Vacancy::default());
        assert!(Vacancy::default().may_claim(true, false, start));
        let claims = [(0, false), (60, true), (63, true), (64, true), (65, false), (70, true)]
            .map(|(time_s, is_free)| vacancy.may_claim(is_free, true, start + Duration::from_secs(time_s)));
        assert_eq!(claims, [false, false, false, true, false, false]);
    }
}
