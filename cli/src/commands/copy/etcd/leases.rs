//! Mirrors the leases of the source of a copy at its destination, with the same id and granted TTL. Both
//! speak etcd's API.
//!
//! The holders of the leases renew them only at the source. So this command renews the mirrored ones until
//! the *cut-over*, when the holders move to the destination (`hand_over`).
//!
//! Invariants:
//! 1. A mirrored lease does not expire while the copy runs. Its keys are deleted by the source's events, like
//!    any others.
//! 2. A lease that has ended at the source is revoked only after the copy has applied the source's deletions
//!    of its keys.

use super::connection::Connection;
use super::diagnostics::diverged;
use errors::Diagnostic;
use futures_util::{StreamExt, TryStreamExt, stream};
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tonic::{Code, Request, Response};

/// The shortest TTL of the destination.
const TTL_MIN_S: i64 = 2;
/// The TTL for a lease that has ended at the source, but has keys at the revision that is being copied.
const ENDED_TTL_S: i64 = 60;
const RENEWAL_TICK: Duration = Duration::from_millis(100);
const RENEWALS_PER_TTL: u32 = 4;
/// A renewal fails over after this, well within the shortest TTL.
const RENEWAL_ATTEMPT_MAX: Duration = Duration::from_millis(700);
const RENEWALS_PER_CALL: usize = 20;
const CALLS_IN_FLIGHT_MAX: usize = 32;

struct Mirrored {
    ttl: Duration,
    renewed: Instant,
    /// A revision of the source by which the lease had ended. `None` while it exists there.
    ended_by: Option<i64>,
}

type Table = Arc<Mutex<BTreeMap<i64, Mirrored>>>;

/// The mirrored leases. Dropping this stops their renewal.
pub(super) struct Leases {
    source: Connection,
    destination: Connection,
    table: Table,
    _renewal: JoinSet<()>,
}

impl Leases {
    pub(super) fn new(source: &Connection, destination: &Connection) -> Leases {
        let (table, mut renewal) = (Table::default(), JoinSet::new());
        renewal.spawn(keep_alive(destination.clone(), Arc::clone(&table)));
        Leases { source: source.clone(), destination: destination.clone(), table, _renewal: renewal }
    }

    /// Takes over the leases that an earlier run has left, so that none expires in the middle of this one.
    pub(super) async fn adopt(&self) -> Result<(), Diagnostic> {
        // A leftover with another TTL than the source's lease is revoked, so that it can be granted again.
        let adopt = |id| async move {
            let Some(ttl_s) = granted_ttl(&self.destination, id).await? else { return Ok(()) };
            if self.has_other_ttl(id, ttl_s).await? {
                return self.revoke(id).await;
            }
            renew(self.destination.clone(), vec![id]).await?;
            self.track(id, ttl_s).await;
            Ok(())
        };
        for_each(ids(&self.destination).await?, adopt).await
    }

    /// Mirrors the source's new leases, and revokes those that had ended by the revision `applied`.
    pub(super) async fn sync(&self, applied: i64) -> Result<(), Diagnostic> {
        let listed = ids(&self.source).await?;
        let (new, unlisted): (Vec<i64>, Vec<i64>) = {
            let table = self.table.lock().await;
            let unlisted =
                table.iter().filter(|(id, lease)| lease.ended_by.is_none() && !listed.contains(id));
            (
                listed.iter().copied().filter(|id| !table.contains_key(id)).collect(),
                unlisted.map(|(id, _)| *id).collect(),
            )
        };
        for_each(new, |id| self.ensure(id)).await?;
        // The list comes from one member, which may be behind, so each lease that it lacks is looked up.
        let confirm = |id| async move {
            if granted_ttl(&self.source, id).await?.is_none() {
                let revision = self.source.revision().await?;
                self.table.lock().await.entry(id).and_modify(|lease| lease.ended_by = Some(revision));
            }
            Ok(())
        };
        for_each(unlisted, confirm).await?;
        let has_ended =
            |_: &i64, lease: &mut Mirrored| lease.ended_by.is_some_and(|revision| revision <= applied);
        let ended: Vec<i64> = self.table.lock().await.extract_if(.., has_ended).map(|(id, _)| id).collect();
        for_each(ended, |id| self.revoke(id)).await
    }

    async fn revoke(&self, id: i64) -> Result<(), Diagnostic> {
        let revoke = |c, r| async move { LeaseClient::new(c).lease_revoke(r).await };
        // The inner error of `try_call` is a refusal, which means that the lease has ended already.
        self.destination.try_call(LeaseRevokeRequest { id }, revoke).await.map(drop)
    }

    /// Whether the source has this lease with another TTL. Clients may choose ids, and grant the same one
    /// again.
    async fn has_other_ttl(&self, id: i64, ttl_s: i64) -> Result<bool, Diagnostic> {
        Ok(granted_ttl(&self.source, id).await?.is_some_and(|granted| granted.max(TTL_MIN_S) != ttl_s))
    }

    /// Compares the TTLs with the source's.
    pub(super) async fn verify(&self) -> Result<(), Diagnostic> {
        let all: Vec<(i64, Duration)> =
            self.table.lock().await.iter().map(|(id, lease)| (*id, lease.ttl)).collect();
        let check = |(id, ttl): (i64, Duration)| async move {
            match self.has_other_ttl(id, ttl.as_secs().cast_signed()).await? {
                true => Err(diverged(
                    "the destination differs from the source",
                    format!("the lease {id:x} has another TTL"),
                )),
                false => Ok(()),
            }
        };
        for_each(all, check).await
    }

    /// Makes sure that a key can be attached to this lease. 0 stands for no lease.
    pub(super) async fn ensure(&self, id: i64) -> Result<(), Diagnostic> {
        // A lease that had ended may have been granted again with the same id, so `ended_by` is cleared.
        if id == 0 || self.table.lock().await.get_mut(&id).map(|lease| lease.ended_by = None).is_some() {
            return Ok(());
        }
        let ttl = granted_ttl(&self.source, id).await?.unwrap_or(ENDED_TTL_S).max(TTL_MIN_S);
        let grant = |c, r| async move { LeaseClient::new(c).lease_grant(r).await };
        match self.destination.try_call(LeaseGrantRequest { id, ttl }, grant).await? {
            Ok(_) => self.track(id, ttl).await,
            // An earlier attempt or run has granted it.
            Err(status) if status.code() == Code::FailedPrecondition => {
                let present = granted_ttl(&self.destination, id).await?.unwrap_or(ttl);
                renew(self.destination.clone(), vec![id]).await?;
                self.track(id, present).await;
            }
            Err(status) => return Err(self.destination.refused(&status)),
        }
        Ok(())
    }

    async fn track(&self, id: i64, ttl_s: i64) {
        let ttl = Duration::from_secs(ttl_s.unsigned_abs());
        self.table.lock().await.insert(id, Mirrored { ttl, renewed: Instant::now(), ended_by: None });
    }

    /// Gives each lease its full TTL for its holder to return, and counts them. Fails if the destination has
    /// lost one.
    pub(super) async fn hand_over(&self) -> Result<usize, Diagnostic> {
        let all: Vec<i64> = self.table.lock().await.keys().copied().collect();
        let renew_all = |ids| async move {
            let Some(id) = renew(self.destination.clone(), ids).await?.pop() else { return Ok(()) };
            let cause =
                format!("the lease {id:x} was revoked there, or this command was suspended for its TTL");
            Err(diverged("a lease has ended at the destination", cause))
        };
        for_each(chunks(&all), renew_all).await?;
        Ok(all.len())
    }
}

fn chunks(ids: &[i64]) -> Vec<Vec<i64>> {
    ids.chunks(RENEWALS_PER_CALL).map(<[i64]>::to_vec).collect()
}

async fn for_each<T, A: Future<Output = Result<(), Diagnostic>>>(
    items: impl IntoIterator<Item = T>,
    action: impl FnMut(T) -> A,
) -> Result<(), Diagnostic> {
    stream::iter(items).map(Ok).try_for_each_concurrent(CALLS_IN_FLIGHT_MAX, action).await
}

async fn ids(end: &Connection) -> Result<BTreeSet<i64>, Diagnostic> {
    let list =
        |c, r| async move { LeaseClient::new(c).max_decoding_message_size(usize::MAX).lease_leases(r).await };
    Ok(end.call(LeaseLeasesRequest {}, list).await?.leases.iter().map(|lease| lease.id).collect())
}

/// `None` if the lease does not exist.
async fn granted_ttl(end: &Connection, id: i64) -> Result<Option<i64>, Diagnostic> {
    let query = |c, r| async move { LeaseClient::new(c).lease_time_to_live(r).await };
    match end.try_call(LeaseTimeToLiveRequest { id, keys: false }, query).await? {
        Ok(lease) => Ok(Some(lease.granted_ttl).filter(|ttl| *ttl > 0)),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(end.refused(&status)),
    }
}

/// Renews leases, and returns those that do not exist.
async fn renew(mut destination: Connection, ids: Vec<i64>) -> Result<Vec<i64>, Diagnostic> {
    destination.attempt_max = destination.attempt_max.min(RENEWAL_ATTEMPT_MAX);
    let renew = |channel, request: Request<Vec<i64>>| async move {
        let count = request.get_ref().len();
        let request = request.map(|ids| {
            let requests: Vec<_> = ids.into_iter().map(|id| LeaseKeepAliveRequest { id }).collect();
            stream::iter(requests)
        });
        let responses = LeaseClient::new(channel).lease_keep_alive(request).await?.into_inner();
        let leases: Vec<_> = responses.take(count).try_collect().await?;
        Ok(Response::new(leases.iter().filter(|lease| lease.ttl <= 0).map(|lease| lease.id).collect()))
    };
    destination.call(ids, renew).await
}

/// Renews each mirrored lease several times per TTL, until the task is aborted.
async fn keep_alive(destination: Connection, table: Table) {
    let mut running = JoinSet::new();
    loop {
        sleep(RENEWAL_TICK).await;
        let mut due = Vec::new();
        for (id, lease) in table.lock().await.iter_mut() {
            if lease.renewed.elapsed() >= lease.ttl / RENEWALS_PER_TTL {
                lease.renewed = Instant::now();
                due.push(*id);
            }
        }
        for ids in chunks(&due) {
            // The results are ignored. A lease that expires anyway is noticed by the next write of its keys,
            // or by `hand_over`.
            while running.len() >= CALLS_IN_FLIGHT_MAX {
                running.join_next().await;
            }
            running.spawn(renew(destination.clone(), ids));
        }
    }
}
