//! Mirrors the source's leases at the destination, with the same id and TTL, so that their holders can keep
//! renewing them there. The source and the destination are the two rings of `kvnode copy`, which goes over
//! the source in repeated *passes*.
//!
//! Invariants:
//! 1. A mirrored lease is renewed while the copy runs and the source has it. After that it lasts one full
//!    TTL, as after a leader change.
//! 2. A TTL lease has no holder. It gets only the time that it has left, and is never renewed.

use client::v1::{GrantRequest, LeasesRequest, RenewRequest};
use client::{Client, Error};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use store::LeaseId;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// How often the renewal task looks for leases that are due. A TTL is at least a second.
const RENEWAL_TICK: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
struct Mirrored {
    ttl: Duration,
    renewed: Instant,
    /// False for a TTL lease (invariant 2).
    is_renewed: bool,
}

/// By collection and lease id.
type Table = BTreeMap<(String, i64), Mirrored>;

/// The mirrored leases. Dropping this stops their renewal.
pub(super) struct Leases {
    from: Client,
    to: Client,
    table: Arc<Mutex<Table>>,
    _renewal: JoinSet<()>,
}

impl Leases {
    pub(super) fn new(from: Client, to: Client) -> Leases {
        let (table, mut renewal) = (Arc::default(), JoinSet::new());
        renewal.spawn(keep_alive(to.clone(), Arc::clone(&table)));
        Leases { from, to, table, _renewal: renewal }
    }

    pub(super) async fn count(&self) -> usize {
        self.table.lock().await.len()
    }

    /// Mirrors all leases of a collection. It stops renewing those that have ended at the source, and grants
    /// those again that have ended only at the destination.
    pub(super) async fn sync(&self, collection: &str) -> Result<(), Error> {
        let (at_source, present) = (ids(&self.from, collection).await?, ids(&self.to, collection).await?);
        {
            let mut table = self.table.lock().await;
            let all = (collection.to_owned(), i64::MIN)..=(collection.to_owned(), i64::MAX);
            table
                .extract_if(all, |(_, id), _| !at_source.contains(id) || !present.contains(id))
                .for_each(drop);
        }
        for id in at_source {
            self.ensure(collection, id).await?;
        }
        Ok(())
    }

    /// Mirrors one lease. False if it has ended at the source, and its keys with it.
    pub(super) async fn ensure(&self, collection: &str, lease: i64) -> Result<bool, Error> {
        let name = (collection.to_owned(), lease);
        if self.table.lock().await.contains_key(&name) {
            return Ok(true);
        }
        let collection = collection.to_owned();
        let source = match self
            .from
            .leases(LeasesRequest { collection: collection.clone(), lease, ..Default::default() })
            .await
        {
            Err(Error::NotFound(_)) => return Ok(false),
            answer => answer?,
        };
        let Some(source) = source.leases.first() else { return Ok(false) };
        let is_renewed = !LeaseId(lease).is_for_ttl();
        let left_seconds = u32::try_from(source.left_milliseconds.div_ceil(1000)).unwrap_or(u32::MAX);
        let ttl_seconds = if is_renewed { source.ttl_seconds.max(1) } else { left_seconds.max(1) };
        let renewed = Instant::now();
        let grant =
            GrantRequest { collection: collection.clone(), ttl_seconds, lease, ends_with_keys: false };
        match self.to.grant_lease(grant).await {
            // An earlier run of the command has granted the lease. If the renewal fails because the lease has
            // just expired, the next pass grants it again.
            Err(Error::Conflict { .. }) => {
                if is_renewed {
                    drop(self.to.renew_lease(RenewRequest { collection, lease }).await);
                }
            }
            answer => drop(answer?),
        }
        let ttl = Duration::from_secs(ttl_seconds.into());
        self.table.lock().await.insert(name, Mirrored { ttl, renewed, is_renewed });
        Ok(true)
    }
}

/// The IDs of all leases of a collection, which a request with the ID 0 lists.
pub(super) async fn ids(ring: &Client, collection: &str) -> Result<BTreeSet<i64>, Error> {
    let all = ring
        .leases(LeasesRequest { collection: collection.to_owned(), lease: 0, ..Default::default() })
        .await?;
    Ok(all.leases.iter().map(|l| l.lease).collect())
}

/// Renews each lease at the destination after a third of its TTL.
async fn keep_alive(to: Client, table: Arc<Mutex<Table>>) {
    loop {
        sleep(RENEWAL_TICK).await;
        let mut due = Vec::new();
        for (name, lease) in
            table.lock().await.iter_mut().filter(|(_, l)| l.is_renewed && l.renewed.elapsed() >= l.ttl / 3)
        {
            lease.renewed = Instant::now();
            due.push(name.clone());
        }
        for (collection, lease) in due {
            // If it expires all the same, the next pass grants it and writes its keys again.
            let _ = to.renew_lease(RenewRequest { collection, lease }).await;
        }
    }
}
