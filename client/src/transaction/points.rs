//! The points of commits: the call that reads one, and a cache of recent ones.
//!
//! Invariants:
//! 1. The clock decides only when a point is replaced. Any point is safe for a commit that has not been sent
//!    yet.
//! 2. A point serves only one commit, and is not cached, if it has reserved keys or is for a large commit.
//!    For a large commit, the partition is asked to remember commit IDs for longer.

use super::retries::Retry;
use crate::Client;
use crate::attempts::Effect;
use crate::channel::Channel;
use crate::error::Error;
use crate::route::Target;
use bytes::Bytes;
use parking_lot::Mutex;
use proto::methods::transactions;
use proto::v1;
use proto::v1::point_request::Decider as WireDecider;
use ring::PartitionId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The most points that a client keeps.
const CACHED_MAX: usize = 4096;
/// A commit of this size may take long to send, so it asks for a point that lasts longer.
pub(super) const LARGE_COMMIT_BYTES: usize = 256 << 10;
/// A reservation also expires by itself, so releasing it must not delay the caller for long.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// What the commits that can share a point have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sharing {
    Collection(String),
    Partition(PartitionId),
    /// A plain key whose partition is unknown, because the client has no routes.
    Key(String),
}

/// The recent points of a client, each with the time until which it should be used.
#[derive(Debug, Default)]
pub(crate) struct Points(Mutex<BTreeMap<Sharing, (Bytes, Instant)>>);

impl Points {
    fn get(&self, sharing: &Sharing) -> Option<Bytes> {
        self.0
            .lock()
            .get(sharing)
            .filter(|(_, until)| Instant::now() < *until)
            .map(|(point, _)| point.clone())
    }

    fn insert(&self, sharing: Sharing, point: Bytes, until: Instant) {
        let mut entries = self.0.lock();
        // A missing entry costs one read, so the choice of what to drop deserves no search.
        if entries.len() >= CACHED_MAX && !entries.contains_key(&sharing) {
            entries.clear();
        }
        entries.insert(sharing, (point, until));
    }

    /// Forgets all points, because the ring may have been restored.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }
}

/// The collection or plain key whose partition decides a commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decider<'a> {
    pub(crate) client: &'a Client,
    pub(crate) name: &'a str,
    pub(crate) is_collection: bool,
}

impl<'a> Decider<'a> {
    pub(super) fn target(self) -> Target<'a> {
        Target::Leader(self.name)
    }

    fn sharing(self) -> Sharing {
        if self.is_collection {
            return Sharing::Collection(self.name.to_owned());
        }
        let partition = self.client.0.routes.read().partition_of(self.name);
        partition.map_or_else(|| Sharing::Key(self.name.to_owned()), Sharing::Partition)
    }

    /// Caches a point. Its lifetime counts from `sent`, when its request was sent.
    pub(super) fn remember(self, point: v1::CommitPoint, sent: Instant) {
        let until = usable_until(&point, sent);
        // The decoded bytes would keep the whole response in memory.
        self.client.0.points.insert(self.sharing(), Bytes::copy_from_slice(&point.point), until);
    }

    /// Returns a point for a commit of this size. The deadline of the read counts from `begin`.
    pub(crate) async fn point(self, wire_bytes: usize, begin: Instant) -> Result<Bytes, Error> {
        let is_small = wire_bytes < LARGE_COMMIT_BYTES;
        if is_small && let Some(point) = self.client.0.points.get(&self.sharing()) {
            return Ok(point);
        }
        let sent = Instant::now();
        let point = self.read(self.request(wire_bytes), begin).await?;
        if is_small {
            self.remember(point.clone(), sent);
        }
        Ok(point.point)
    }

    /// Reserves keys of the collection for a retry whose last commit had `wire_bytes`, and waits for its
    /// turn.
    pub(super) async fn reserve(
        self,
        reserved_keys: Vec<String>,
        reserved_prefixes: Vec<String>,
        retry: Retry,
        wire_bytes: usize,
    ) -> Result<Reservation, Error> {
        let (sent, Retry { conflicts, place, last_run_ms, wait_ms }) = (Instant::now(), retry);
        let request = v1::PointRequest {
            reserved_keys,
            reserved_prefixes,
            conflicts,
            place: Some(place),
            last_run_milliseconds: last_run_ms,
            wait_milliseconds: wait_ms,
            ..self.request(wire_bytes)
        };
        let point = self.read(request, sent).await?;
        // The ring allows for twice the announced size.
        let wire_bytes_max =
            if wire_bytes < LARGE_COMMIT_BYTES { LARGE_COMMIT_BYTES } else { 2 * wire_bytes };
        Ok(Reservation { until: usable_until(&point, sent), point: point.point, wire_bytes_max })
    }

    /// Ends a reservation with an empty commit, which logs nothing.
    pub(super) async fn release(self, reservation: Reservation) {
        let request =
            &v1::CommitRequest { commit_id: new_commit_id(), point: reservation.point, ..Default::default() };
        let call = |channel: Channel| channel.unary_encoded(transactions::COMMIT, request);
        // As a write, it is not repeated after a lost response.
        _ = timeout(RELEASE_TIMEOUT, self.client.run_as(self.target(), Effect::Write, call)).await;
    }

    fn request(self, wire_bytes: usize) -> v1::PointRequest {
        let decider = if self.is_collection { WireDecider::Collection } else { WireDecider::Key };
        let commit_bytes = if wire_bytes < LARGE_COMMIT_BYTES { 0 } else { ring::to_u64(wire_bytes) };
        v1::PointRequest { decider: Some(decider(self.name.to_owned())), commit_bytes, ..Default::default() }
    }

    async fn read(self, request: v1::PointRequest, begin: Instant) -> Result<v1::CommitPoint, Error> {
        let request = &request;
        let call = |channel: Channel| channel.unary::<v1::CommitPoint>(transactions::POINT, request);
        let attempt_max = self.client.attempt_timeout();
        Ok(self.client.run_since(begin, attempt_max, self.target(), Effect::Read, call).await?.0)
    }
}

/// Keys of a collection that a retry has reserved. A commit with its point releases them.
#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) point: Bytes,
    until: Instant,
    wire_bytes_max: usize,
}

impl Reservation {
    /// Whether its point should be used for a commit of this size.
    pub(super) fn serves(&self, wire_bytes: usize) -> bool {
        Instant::now() < self.until && wire_bytes < self.wire_bytes_max
    }
}

pub(super) fn new_commit_id() -> Bytes {
    rand::random::<[u8; 16]>().to_vec().into()
}

fn usable_until(point: &v1::CommitPoint, sent: Instant) -> Instant {
    sent + Duration::from_millis(point.lifetime_milliseconds.into())
}
