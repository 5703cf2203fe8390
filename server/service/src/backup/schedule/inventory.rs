//! The backups and restorable times in the destination, for the dashboard.
//!
//! Invariant: all dashboard pages that are open at a node share one listing.

use super::worker::Worker;
use crate::Api;
use auth::{Caller, Permission};
use config::backup::Location;
use core::sync::atomic::{AtomicBool, Ordering};
use core::time::Duration;
use destination::listing::{Listing, StoredBackup};
use destination::pace::Supervision;
use destination::points::{ChainSummary, Points, Reach};
use destination::save::memory_bytes;
use errors::Diagnostic;
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use runtime::offload;
use std::sync::Arc;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The most full backups, and the most chains.
const ROWS_MAX: usize = 200;
/// A listing is reused for `FRESH_FACTOR` times as long as it took, and at least for this long.
const FRESH_FOR_MIN: Duration = Duration::from_secs(10);
const FRESH_FACTOR: u32 = 20;
/// The wait for the thread that lists the destination ends after this long.
const STUCK_AFTER: Duration = Duration::from_mins(1);

/// The newest backups and chains in a destination, of any ring, with the newest first.
#[derive(Debug)]
pub struct Inventory {
    /// Where they are.
    pub location: Location,
    /// The full backups.
    pub backups: Vec<StoredBackup>,
    /// The chains that have deltas.
    pub chains: Vec<ChainSummary>,
    /// Whether older ones were left out.
    pub has_older: bool,
}

type Listed = Result<Arc<Inventory>, Diagnostic>;

#[derive(Debug)]
struct Lister {
    worker: Worker,
    /// With the time until which it is reused.
    latest: Option<(Instant, Listed)>,
}

#[derive(Debug)]
pub(super) struct InventoryCache {
    lister: Arc<Mutex<Lister>>,
    is_outdated: AtomicBool,
}

impl Default for InventoryCache {
    fn default() -> InventoryCache {
        let lister = Lister { worker: Worker::new(STUCK_AFTER), latest: None };
        InventoryCache { lister: Arc::new(Mutex::new(lister)), is_outdated: AtomicBool::new(false) }
    }
}

impl InventoryCache {
    /// Invalidates the cached listing, so that the next one includes a new backup.
    pub(super) fn outdate(&self) {
        self.is_outdated.store(true, Ordering::Relaxed);
    }
}

impl Inventory {
    fn read(location: Location) -> Result<Inventory, Diagnostic> {
        let storage = destination::open(&location, &config::environment()?)?;
        let listing = Listing::read(&*storage, None)?;
        let mut backups = listing.restorable(&*storage)?;
        let points = Points::read(&*storage, &listing, backups.clone(), None, None, Reach::Ranges)?;
        let mut chains = points.chains();
        let has_older = points.has_older() || backups.len().max(chains.len()) > ROWS_MAX;
        backups.sort_by_key(|backup| backup.time_s);
        chains.sort_by_key(|chain| chain.last_time_s);
        Ok(Inventory {
            location,
            backups: backups.into_iter().rev().take(ROWS_MAX).collect(),
            chains: chains.into_iter().rev().take(ROWS_MAX).collect(),
            has_older,
        })
    }
}

impl Api {
    /// What this node's `--backup-to` holds. It needs the permissions for a backup.
    pub async fn backup_inventory(&self) -> Result<Arc<Inventory>, ApiError> {
        let caller = self.handle.caller();
        caller.authorize(Permission::Read(&[]))?;
        // An open page asks every few seconds, so the audit log gets only the refusals.
        if !caller.may(Permission::Administer("list backups")) {
            caller.authorize(Permission::Administer("list backups"))?;
        }
        let Some(settings) = &self.info.settings.backup else {
            let (cause, fix) = ("this node has no --backup-to", "start every node with --backup-to");
            return Err(Diagnostic::new(errors::SETTING_INVALID, "no backups are known", cause, fix).into());
        };
        let cache = &self.administration.backups.inventory;
        // The lock is held until the listing ends, so that concurrent callers wait for it and share it.
        let mut lister = Arc::clone(&cache.lister).lock_owned().await;
        let is_outdated = cache.is_outdated.swap(false, Ordering::Relaxed);
        if let Some((until, listed)) = &lister.latest
            && !is_outdated
            && Instant::now() < *until
        {
            return Ok(listed.clone()?);
        }
        let node = self.for_call(Account::of_node(&self.info.budget), Caller::default());
        let location = settings.location.clone();
        // In a task, so that the result is kept even if the caller leaves.
        let listed = tokio::spawn(async move {
            let (began, own) = (Instant::now(), location.clone());
            let read = move |_: &Supervision| {
                let _memory = node.account().force(Class::Backups, memory_bytes(&own, 0));
                Inventory::read(own).map(Arc::new)
            };
            let listed = lister.worker.run(&location, read).await;
            // An error is reused too, but only for `FRESH_FOR_MIN`.
            let fresh_for = if listed.is_ok() { began.elapsed() * FRESH_FACTOR } else { Duration::ZERO };
            lister.latest = Some((Instant::now() + fresh_for.max(FRESH_FOR_MIN), listed.clone()));
            listed
        });
        Ok(offload::join(listed).await?)
    }
}
