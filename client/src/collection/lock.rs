//! Locks and elections: whoever stands in a queue for longest has it.
//!
//! Everybody who waits has a key of its own with a lease of its own, so that the place of whoever dies is free within its time.
//! The revision that made the key is its place, and the token of who holds the lock: higher than that of all before.
//!
//! Source: etcd's recipes for locks and elections. The keys are those of its clients, too: `NAME/LEASE`, the lease in hexadecimal.

use super::Collection;
use super::edit::{Compare, Edit};
use super::lease::Lease;
use super::range::{Item, Range, Span};
use super::watch::HISTORY_GONE;
use crate::Value;
use crate::error::{Detail, Error};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Code;

/// The pause before a failed read of the queue is retried.
const PAUSE: Duration = Duration::from_millis(200);

/// The error code for a waiter whose place in the queue is gone.
const PLACE_LOST: &str = "KV-COL-003";

/// A place in a queue.
#[derive(Debug)]
struct Place {
    lease: Lease,
    key: String,
    revision: u64,
}

impl Place {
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

/// A lock that is held; see [`Collection::lock`]. Dropping it gives it up.
#[derive(Debug)]
pub struct Lock(Place);

impl Lock {
    /// A number that is higher than that of whoever had the lock before. What is guarded refuses lower ones than it has seen, and so
    /// whoever was paused, lost the lock and does not know it.
    pub fn token(&self) -> u64 {
        self.0.revision
    }

    /// Waits until the lock is lost: its key was deleted, or its lease has ended or could not be renewed in time. The next
    /// holder may be running by then; to stop earlier, follow [`Lease::expires_at`].
    pub async fn lost(&self) {
        self.0.lost().await;
    }

    /// The lease that holds the lock.
    pub fn lease(&self) -> &Lease {
        &self.0.lease
    }

    /// Gives it up, and waits until others may have it.
    pub async fn unlock(self) -> Result<(), Error> {
        self.0.lease.revoke().await
    }
}

/// An election that was won; see [`Collection::campaign`]. Dropping it resigns.
#[derive(Debug)]
pub struct Leadership {
    collection: Collection,
    place: Place,
}

impl Leadership {
    /// A number that is higher than that of every leader before; see [`Lock::token`].
    pub fn token(&self) -> u64 {
        self.place.revision
    }

    /// Waits until the leadership is lost; see [`Lock::lost`].
    pub async fn lost(&self) {
        self.place.lost().await;
    }

    /// The lease that holds the leadership.
    pub fn lease(&self) -> &Lease {
        &self.place.lease
    }

    /// Says something else as the leader; false if it is none any more.
    pub async fn proclaim(&self, value: &Value) -> Result<bool, Error> {
        let Place { lease, key, revision } = &self.place;
        let edit = Edit::new().when(Compare::created(key, *revision)).put_with(key, value, lease.id());
        Ok(self.collection.edit(edit).await?.succeeded)
    }

    /// Resigns, and waits until others may lead.
    pub async fn resign(self) -> Result<(), Error> {
        self.place.lease.revoke().await
    }
}

impl Collection {
    /// Waits for a lock and takes it. It is lost when this process cannot renew it for `ttl`, of a second at least; dropping the
    /// future leaves the queue.
    pub async fn lock(&self, name: &str, ttl: Duration) -> Result<Lock, Error> {
        let place = self.queue(name, &Value::string(""), ttl).await?;
        Ok(Lock(first(name, place).await?))
    }

    /// Waits until it leads in an election, and says `value` as the leader.
    pub async fn campaign(&self, name: &str, value: &Value, ttl: Duration) -> Result<Leadership, Error> {
        let place = self.queue(name, value, ttl).await?;
        Ok(Leadership { collection: self.clone(), place: first(name, place).await? })
    }

    /// Who leads in an election, with what it says, if somebody does.
    pub async fn leader(&self, name: &str) -> Result<Option<Item>, Error> {
        let all = self.list(Span::prefix(&format!("{name}/"))).await?;
        Ok(all.items.into_iter().min_by_key(|i| i.created))
    }

    async fn queue(&self, name: &str, value: &Value, ttl: Duration) -> Result<Place, Error> {
        let lease = self.lease(ttl).await?;
        let key = format!("{name}/{:x}", lease.id());
        let join = Edit::new().when(Compare::absent(&key)).put_with(&key, value, lease.id());
        let seen = Edit::new().read(Range::of(Span::key(&key)).keys_only());
        // Whoever is in the queue already, after an answer that was lost, keeps its place.
        let joined = lease.collection.edit_as(join.otherwise(seen), true).await?;
        let revision = joined.items().next().map_or(joined.revision, |i| i.created);
        Ok(Place { lease, key, revision })
    }

    /// Waits until `key` is deleted after `revision`, or until the watch can no longer tell. The caller reads it again.
    async fn await_deletion(&self, key: &str, revision: u64) -> Result<(), Error> {
        let mut watch = self.watch(Span::key(key), Some(revision + 1)).await?;
        loop {
            match watch.next().await {
                Ok(revision) if revision.events.iter().all(|e| e.item.value.is_some()) => {}
                Ok(_) => return Ok(()),
                Err(e) if e.detail().is_some_and(|d| d.code == HISTORY_GONE) => return Ok(()),
                Err(e) => return Err(e),
            }
        }
    }
}

/// Waits until nobody is in front. An outage is waited out for as long as the lease lasts.
async fn first(name: &str, place: Place) -> Result<Place, Error> {
    let collection = &place.lease.collection;
    let is_first = async || -> Result<bool, Error> {
        let queue = collection.range(Range::of(Span::prefix(&format!("{name}/"))).keys_only()).await?;
        if !queue.items.iter().any(|i| i.key == place.key && i.created == place.revision) {
            return Err(lost(name));
        }
        let in_front = queue.items.iter().filter(|i| i.created < place.revision);
        let Some(next) = in_front.max_by_key(|i| i.created) else { return Ok(true) };
        collection.await_deletion(&next.key, queue.revision).await.map(|()| false)
    };
    loop {
        let result = tokio::select! {
            () = place.lease.lost() => return Err(lost(name)),
            result = is_first() => result,
        };
        match result {
            _ if place.lease.is_lost() => return Err(lost(name)),
            Ok(true) => return Ok(place),
            Ok(false) => {}
            Err(e) if e.detail().is_some_and(|d| d.code == PLACE_LOST) => return Err(e),
            Err(Error::Unavailable(_) | Error::Unknown(_) | Error::CannotConnect { .. }) => {
                sleep(PAUSE).await
            }
            Err(e) => return Err(e),
        }
    }
}

fn lost(name: &str) -> Error {
    Error::Unavailable(Box::new(Detail {
        code: PLACE_LOST.into(),
        message: format!("lost the place in the queue for \"{name}\""),
        cause: "its lease could not be renewed in time, its key was deleted, or the ring was recreated"
            .into(),
        fix: "stand in the queue again; a longer time to live lasts through longer pauses".into(),
        metadata: Default::default(),
        status: Code::NotFound,
        endpoint: String::new(),
    }))
}
