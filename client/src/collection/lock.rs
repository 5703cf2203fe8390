//! Locks and leader elections, built on a FIFO queue of keys.
//!
//! Each waiter has its own key and lease, so a crashed waiter leaves the queue within its TTL. The key's
//! creation revision is its place in the queue, and the holder's fencing token: higher than that of every
//! earlier holder.
//!
//! Source: etcd's lock and election recipes. Keys are named as by etcd's clients: `NAME/LEASE`, with the
//! lease ID in hexadecimal.

use super::Collection;
use super::edit::{Compare, Edit};
use super::lease::Lease;
use super::range::{Item, Range, Span};
use crate::Value;
use crate::attempts::Effect;
use crate::error::{Detail, Error};
use errors::{Diagnostic, key_text};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;

/// The pause before a failed read of the queue is retried.
const PAUSE: Duration = Duration::from_millis(200);

/// A place in a queue.
#[derive(Debug)]
struct QueueEntry {
    lease: Lease,
    key: String,
    /// The revision that created `key`.
    revision: u64,
}

impl QueueEntry {
    /// Waits until its lease is lost or its key is deleted. The key is watched from the first call on.
    async fn lost(&self) {
        let (collection, key, revision) = (self.lease.collection.clone(), self.key.clone(), self.revision);
        self.lease.lose_when(async move {
            loop {
                match collection.range(Range::of(Span::key(&key)).keys_only()).await {
                    Ok(page) if !page.items.iter().any(|item| item.created == revision) => return,
                    Ok(page) if collection.await_deletion(&key, page.revision).await.is_ok() => {}
                    Ok(_) | Err(_) => sleep(PAUSE).await,
                }
            }
        });
        self.lease.lost().await;
    }
}

/// What a waiter for a lock is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Blocker {
    /// An older key under the lock's name.
    pub key: String,
    /// Whether that key belongs to no lock, so that it may never go away.
    pub is_data: bool,
    /// The reason, as a sentence.
    pub cause: String,
    /// What to do about it.
    pub fix: String,
}

impl Blocker {
    /// Chooses what to report among the keys that are older than a waiter's: the oldest that is data, or else
    /// the holder's. A key counts as data unless its name ends in the ID of its lease.
    fn among(name: &str, older: &[Item]) -> Option<Blocker> {
        let is_entry =
            |item: &Item| item.lease != 0 && item.key.ends_with(&format!("{:x}", item.lease.unsigned_abs()));
        let item = older.iter().min_by_key(|item| (is_entry(item), item.created))?;
        let (name, key, is_data) = (key_text(name), key_text(&item.key), !is_entry(item));
        let (cause, fix) = if is_data {
            (
                format!(
                    "the key \"{key}\" belongs to no lock, but every older key under \"{name}/\" blocks this one"
                ),
                format!("use a name under which no data is stored, such as \"locks/{name}\""),
            )
        } else {
            (
                format!("it is held by the key \"{key}\""),
                "wait longer; 'kvnode locks' shows the holder".to_owned(),
            )
        };
        Some(Blocker { key: item.key.clone(), is_data, cause, fix })
    }

    fn into_error(self, name: &str, endpoint: &str) -> Error {
        let message = format!("the lock \"{}\" was not acquired in time", key_text(name));
        let report = Diagnostic::new(errors::KEY_LOCKED, message, self.cause, self.fix)
            .with("key", key_text(&self.key));
        Error::Conflict { detail: Detail::of(report, endpoint), version: 0, value: None }
    }
}

/// A held lock; see [`Collection::lock`]. Dropping it releases the lock.
#[derive(Debug)]
pub struct Lock(QueueEntry);

impl Lock {
    /// The fencing token, which is higher than that of every earlier holder. A guarded resource should reject
    /// tokens below the highest it has seen. That stops a holder that lost the lock while it was paused.
    pub fn token(&self) -> u64 {
        self.0.revision
    }

    /// Waits until the lock is lost: its key was deleted, or its lease has ended or could not be renewed in
    /// time. The next holder may be running by then; to stop earlier, follow [`Lease::expires_at`].
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// The holder's key in the lock's queue. With the token, it names the lock to another process; see
    /// [`crate::Guard::lock`].
    pub fn key(&self) -> &str {
        &self.0.key
    }

    /// The lease that holds the lock.
    pub fn lease(&self) -> &Lease {
        &self.0.lease
    }

    /// Releases the lock, and waits until others can acquire it.
    pub async fn unlock(self) -> Result<(), Error> {
        self.0.lease.revoke().await
    }
}

/// An election that was won; see [`Collection::campaign`]. Dropping it resigns.
#[derive(Debug)]
pub struct Leadership {
    collection: Collection,
    place: QueueEntry,
}

impl Leadership {
    /// The fencing token, which is higher than that of every earlier leader; see [`Lock::token`].
    pub fn token(&self) -> u64 {
        self.place.revision
    }

    /// Waits until the leadership is lost; see [`Lock::lost`].
    pub async fn lost(&self) {
        self.place.lost().await;
    }

    /// The leader's key in the election's queue; see [`Lock::key`].
    pub fn key(&self) -> &str {
        &self.place.key
    }

    /// The lease that holds the leadership.
    pub fn lease(&self) -> &Lease {
        &self.place.lease
    }

    /// Updates the leader's value. Returns false if this is no longer the leader.
    pub async fn proclaim(&self, value: &Value) -> Result<bool, Error> {
        let QueueEntry { lease, key, revision } = &self.place;
        let edit = Edit::new().when(Compare::created(key, *revision)).put_with(key, value, lease.id());
        Ok(self.collection.edit(edit).await?.succeeded)
    }

    /// Resigns, and waits until others may lead.
    pub async fn resign(self) -> Result<(), Error> {
        self.place.lease.revoke().await
    }
}

impl Collection {
    /// Waits for a lock and acquires it. The lock is lost if this process cannot renew it for `ttl` (at least
    /// one second). Dropping the future leaves the queue.
    ///
    /// Every older key under `NAME/` blocks the lock, as in etcd, so store no data there.
    pub async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, Error> {
        self.lock_as(name, "", ttl).await
    }

    /// Like [`Collection::lock`], and records who wants the lock. `kvnode locks` and the dashboard show
    /// `holder`.
    pub async fn lock_as(&self, name: &str, holder: &str, ttl: Duration) -> Result<Lock, Error> {
        self.lock_within(name, holder, ttl, Duration::MAX, &|_| ()).await
    }

    /// Like [`Collection::lock_as`], but leaves the queue after `wait` with [`Error::Conflict`]. A free lock
    /// is acquired even if `wait` is zero. `on_wait` is called once if the caller has to wait.
    pub async fn lock_within(
        &self,
        name: &str,
        holder: &str,
        ttl: Duration,
        wait: Duration,
        on_wait: &(dyn Fn(&Blocker) + Sync),
    ) -> Result<Lock, Error> {
        let began = Instant::now();
        let place = self.queue(name, &Value::string(holder), ttl).await?;
        let Some(blocker) =
            wait_until_first(name, &place, wait.saturating_sub(began.elapsed()), on_wait).await?
        else {
            return Ok(Lock(place));
        };
        // The process may exit next, and its place would then block others until the lease expires.
        let _ = timeout(place.lease.ttl(), place.lease.revoke()).await;
        Err(blocker.into_error(name, &self.client.0.first.address))
    }

    /// Waits to become the leader of an election, and publishes `value` as the leader's value.
    pub async fn campaign(&self, name: &str, value: &Value, ttl: Duration) -> Result<Leadership, Error> {
        let place = self.queue(name, value, ttl).await?;
        while wait_until_first(name, &place, Duration::MAX, &|_| ()).await?.is_some() {}
        Ok(Leadership { collection: self.clone(), place })
    }

    /// Returns the key and value of the election's current leader, if there is one.
    pub async fn leader(&self, name: &str) -> Result<Option<Item>, Error> {
        let all = self.list(Span::prefix(&format!("{name}/"))).await?;
        Ok(all.items.into_iter().min_by_key(|i| i.created))
    }

    async fn queue(&self, name: &str, value: &Value, ttl: Duration) -> Result<QueueEntry, Error> {
        let lease = self.lease(ttl).await.map_err(|e| e.of_lease_for(&format!("{name}/")))?;
        let key = format!("{name}/{:x}", lease.id());
        let join = Edit::new().when(Compare::absent(&key)).put_with(&key, value, lease.id());
        let seen = Edit::new().read(Range::of(Span::key(&key)).keys_only());
        // Idempotent: a retry after a lost response keeps the place in the queue.
        let joined = lease.collection.edit_as(join.otherwise(seen), Effect::Idempotent).await?;
        let revision = joined.items().next().map_or(joined.revision, |i| i.created);
        Ok(QueueEntry { lease, key, revision })
    }

    /// Waits until `key` is deleted after `revision`, or until the watch can no longer tell. The caller reads
    /// it again.
    async fn await_deletion(&self, key: &str, revision: u64) -> Result<(), Error> {
        let deleted = async {
            let mut watch = self.watch(Span::key(key), Some(revision + 1)).await?;
            while watch.next().await?.events.iter().all(|e| e.item.value.is_some()) {}
            Ok::<(), Error>(())
        };
        match deleted.await {
            // Since the read, the history may have been compacted, or the ring recreated at a lower revision.
            Err(e)
                if e.detail()
                    .is_some_and(|d| d.is_any_of(&[errors::REVISION_COMPACTED, errors::REVISION_FUTURE])) =>
            {
                Ok(())
            }
            result => result,
        }
    }
}

/// Waits until `place` is first in the queue, or returns what still blocks it after `wait`. Outages are
/// tolerated until then, for as long as the lease lasts.
async fn wait_until_first(
    name: &str,
    place: &QueueEntry,
    wait: Duration,
    on_wait: &(dyn Fn(&Blocker) + Sync),
) -> Result<Option<Blocker>, Error> {
    let (collection, began, mut on_wait) = (&place.lease.collection, Instant::now(), Some(on_wait));
    let time_left = || wait.saturating_sub(began.elapsed());
    loop {
        let await_predecessor = async {
            let mut queue =
                collection.range(Range::of(Span::prefix(&format!("{name}/"))).keys_only()).await?;
            if !queue.items.iter().any(|i| i.key == place.key && i.created == place.revision) {
                return Err(lost(name));
            }
            queue.items.retain(|i| i.created < place.revision);
            // `None` means that no older key is left, so this place is the first.
            let blocker = Blocker::among(name, &queue.items);
            // Only the key just ahead is watched, so that a release wakes one waiter.
            if let (Some(blocker), Some(next)) = (&blocker, queue.items.iter().max_by_key(|i| i.created))
                && !time_left().is_zero()
            {
                if let Some(notify) = on_wait.take() {
                    notify(blocker);
                }
                timeout(time_left(), collection.await_deletion(&next.key, queue.revision))
                    .await
                    .unwrap_or(Ok(()))?;
            }
            Ok(blocker)
        };
        let result = tokio::select! {
            () = place.lease.lost() => return Err(lost(name)),
            result = await_predecessor => result,
        };
        match result {
            _ if place.lease.is_lost() => return Err(lost(name)),
            Ok(None) => return Ok(None),
            result if time_left().is_zero() => return result,
            // The key ahead may be gone by now, so the queue is read again.
            Ok(Some(_)) => {}
            // This is the error of `lost`, which is `Unavailable` too, but must not be retried like the next
            // arm's.
            Err(e) if e.detail().is_some_and(|d| d.code == errors::LEASE_NOT_FOUND.code) => return Err(e),
            Err(Error::Unavailable(_) | Error::Unknown(_) | Error::CannotConnect { .. }) => {
                sleep(PAUSE).await
            }
            Err(e) => return Err(e),
        }
    }
}

fn lost(name: &str) -> Error {
    Error::Unavailable(Box::new(Detail {
        code: errors::LEASE_NOT_FOUND.code.into(),
        message: format!("lost the place in the queue for \"{name}\""),
        cause: "its lease could not be renewed in time, its key was deleted, or the ring was recreated"
            .into(),
        fix: "join the queue again; a longer time to live tolerates longer pauses".into(),
        metadata: Default::default(),
        status: Code::NotFound,
        endpoint: String::new(),
    }))
}
