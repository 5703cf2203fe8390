//! A lease that is renewed for as long as its `Lease` lives.
//!
//! Invariants:
//! 1. The ring does not expire the lease before [`Lease::expires_at`]. That time counts from when the last
//!    successful renewal was sent, and the leader counts from when it arrived.
//! 2. A lease that is lost stays lost.

use super::{Collection, CollectionsClient};
use crate::attempts::Effect;
use crate::error::Error;
use crate::lease_ref::LeaseRef;
use proto::methods::collections::{GRANT, RENEW};
use proto::v1;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// Renewals per TTL. Most of the TTL is then left for a failover, and for the holder to stop its work.
const RENEWALS_PER_TTL: u32 = 5;
/// A call about the lease is hedged after a tenth of the TTL, but after this time at the latest.
const HEDGE_DELAY_MAX: Duration = Duration::from_millis(500);
/// The pause after a renewal that failed.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
struct State {
    expires_at: Instant,
    is_lost: bool,
}

/// A lease that renews itself; see [`Collection::lease`]. Dropping it revokes it, which deletes its keys.
#[derive(Debug)]
pub struct Lease {
    /// Its calls are hedged to suit the TTL.
    pub(super) collection: Collection,
    id: i64,
    ttl: Duration,
    state: watch::Sender<State>,
    renewing: AbortHandle,
    /// The task of [`Lease::lose_when`].
    condition: OnceLock<AbortHandle>,
    is_revoked: bool,
}

impl Lease {
    pub(super) async fn grant(collection: Collection, ttl: Duration) -> Result<Lease, Error> {
        let ttl_seconds = u32::try_from(ttl.as_secs().max(1)).unwrap_or(u32::MAX);
        let ttl = Duration::from_secs(ttl_seconds.into());
        let collection = Collection { hedge_delay: Some(HEDGE_DELAY_MAX.min(ttl / 10)), ..collection };
        // A surplus lease from a hedged attempt has no keys, and expires.
        let call = |channel| {
            let request = v1::GrantRequest {
                collection: collection.name.to_string(),
                ttl_seconds,
                ..Default::default()
            };
            async move { Ok((Instant::now(), CollectionsClient::new(channel).grant(request).await?)) }
        };
        let ((sent, granted), _) = collection.run_as(Effect::of(GRANT), call).await?;
        let id = granted.into_inner().lease;
        let state = watch::Sender::new(State { expires_at: sent + ttl, is_lost: false });
        let renewing = tokio::spawn(keep_alive(collection.clone(), id, ttl, state.clone())).abort_handle();
        Ok(Lease { collection, id, ttl, state, renewing, condition: OnceLock::new(), is_revoked: false })
    }

    /// Its ID, for [`crate::Edit::put_with`].
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Its time to live: the requested one, rounded down to whole seconds, and at least one second.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// The earliest time at which the ring can expire it. Work that relies on the lease must have stopped by
    /// then.
    pub fn expires_at(&self) -> Instant {
        self.state.borrow().expires_at
    }

    /// Waits until a renewal has moved [`Lease::expires_at`] beyond `time`, and returns the new value. It
    /// waits forever if the lease is lost first.
    pub async fn renewed_past(&self, time: Instant) -> Instant {
        // It cannot fail, because `self` holds a sender.
        let _ = self.state.subscribe().wait_for(|state| state.expires_at > time).await;
        self.expires_at()
    }

    /// Waits until the lease has ended, or may have because it could not be renewed in time.
    pub async fn lost(&self) {
        let _ = self.state.subscribe().wait_for(|state| state.is_lost).await;
    }

    /// Whether it has ended, or may have.
    pub fn is_lost(&self) -> bool {
        let state = self.state.borrow();
        state.is_lost || state.expires_at <= Instant::now()
    }

    /// Also counts the lease as lost when `condition` completes. Only the first call has an effect.
    pub(super) fn lose_when(&self, condition: impl Future<Output = ()> + Send + 'static) {
        let state = self.state.clone();
        let task = async move {
            condition.await;
            state.send_modify(|state| state.is_lost = true);
        };
        self.condition.get_or_init(|| tokio::spawn(task).abort_handle());
    }

    /// Revokes it, and waits until its keys are gone.
    pub async fn revoke(mut self) -> Result<(), Error> {
        self.renewing.abort();
        self.collection.revoke(self.id).await?;
        self.is_revoked = true;
        Ok(())
    }
}

impl From<&Lease> for LeaseRef {
    fn from(lease: &Lease) -> LeaseRef {
        lease.collection.lease_by_id(lease.id)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewing.abort();
        self.condition.get().into_iter().for_each(AbortHandle::abort);
        if !self.is_revoked
            && let Ok(runtime) = Handle::try_current()
        {
            let (collection, id) = (self.collection.clone(), self.id);
            // If this fails, the lease expires.
            runtime.spawn(async move { collection.revoke(id).await });
        }
    }
}

/// Renews the lease until it is lost.
async fn keep_alive(collection: Collection, lease: i64, ttl: Duration, state: watch::Sender<State>) {
    let renew = |channel| {
        let request = v1::RenewRequest { collection: collection.name.to_string(), lease };
        let sent = Instant::now();
        async move { CollectionsClient::new(channel).renew(request).await.map(|_| sent) }
    };
    loop {
        let expires_at = state.borrow().expires_at;
        sleep_until(expires_at - (ttl - ttl / RENEWALS_PER_TTL)).await;
        match timeout_at(expires_at, collection.run_as(Effect::of(RENEW), &renew)).await {
            // `is_lost` may have reported the loss already, so even a success comes too late (invariant 2).
            _ if Instant::now() >= expires_at => break,
            Ok(Ok((sent, _))) => state.send_modify(|state| state.expires_at = sent + ttl),
            Ok(Err(Error::NotFound(_))) | Err(_) => break,
            Ok(Err(_)) => sleep(PAUSE).await,
        }
    }
    state.send_modify(|state| state.is_lost = true);
}
