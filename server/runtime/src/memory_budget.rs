//! The memory budget for everything but stored data: incoming requests, unsent responses and large peer frames.
//!
//! These count towards `--max-memory` together with the data. Small messages are not counted, because their
//! number is bounded.
//!
//! Invariants:
//! 1. A connection holds at most half of what the others leave, so something always remains for one more. A
//!    connection that holds nothing may take all that is left.
//! 2. Reads are still served when data fills the memory, because data may not use the client reserve.
//! 3. A tenant that holds more than an eighth of what the other tenants leave gets at most three quarters of it, however many
//!    connections it has. A reservation counts to the tenant that used its connection last.

use crate::tenant::{PerTenant, Tenant};
use bytes::Bytes;
use core::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use errors::{Diagnostic, rounded_size_text};
use std::sync::{Arc, OnceLock};

/// Shorter messages are not counted.
const SMALL_BYTES: usize = 1 << 10;

/// A node's memory limit and current usage.
#[derive(Debug)]
pub struct MemoryBudget {
    /// The limit for stored data and reservations together.
    limit: AtomicUsize,
    /// Bytes available for reservations however much data is stored.
    client_reserve: AtomicUsize,
    data: AtomicUsize,
    held: AtomicUsize,
    held_by_tenants: PerTenant<AtomicUsize>,
    /// The bytes that are queued for watchers.
    watch_bytes: Arc<AtomicUsize>,
    watch_bytes_of_tenants: PerTenant<AtomicUsize>,
}

/// The bytes that are queued for the watchers of one tenant, and for all watchers of the node.
#[derive(Clone, Debug, Default)]
pub struct WatchQueues {
    own: Arc<AtomicUsize>,
    all: Arc<AtomicUsize>,
}

impl WatchQueues {
    /// Counts bytes that were queued.
    pub fn add(&self, bytes: usize) {
        self.own.fetch_add(bytes, Ordering::Relaxed);
        self.all.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Counts bytes that were sent or dropped.
    pub fn remove(&self, bytes: usize) {
        self.own.fetch_sub(bytes, Ordering::Relaxed);
        self.all.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// The bytes that are queued for this tenant.
    pub fn own_bytes(&self) -> usize {
        self.own.load(Ordering::Relaxed)
    }

    /// Whether the tenant has half of what the others leave of `bytes_max`.
    pub fn has_used_share_of(&self, bytes_max: usize) -> bool {
        self.own_bytes() + self.all.load(Ordering::Relaxed) >= bytes_max
    }
}

impl Default for MemoryBudget {
    fn default() -> MemoryBudget {
        let atomic = AtomicUsize::new;
        MemoryBudget {
            limit: atomic(usize::MAX),
            client_reserve: atomic(0),
            data: atomic(0),
            held: atomic(0),
            held_by_tenants: PerTenant::default(),
            watch_bytes: Arc::default(),
            watch_bytes_of_tenants: PerTenant::default(),
        }
    }
}

impl MemoryBudget {
    /// Sets the total limit, and the part of it that is reserved for clients.
    pub fn set(&self, limit: usize, client_reserve: usize) {
        self.limit.store(limit, Ordering::Relaxed);
        self.client_reserve.store(client_reserve, Ordering::Relaxed);
    }

    /// Updates the size of the stored data.
    pub(crate) fn set_data_bytes(&self, bytes: usize) {
        self.data.store(bytes, Ordering::Relaxed);
    }

    /// Bytes currently reserved by clients and peer frames.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Bytes unavailable for data: the current reservations, and at least the client reserve.
    pub(crate) fn external_bytes(&self) -> usize {
        self.held().max(self.client_reserve.load(Ordering::Relaxed))
    }

    /// Bytes that further requests and responses may use.
    pub fn available(&self) -> usize {
        self.capacity().saturating_sub(self.held())
    }

    /// The counters of a tenant's watch queues.
    pub fn watch_queues(&self, tenant: Tenant) -> WatchQueues {
        let own = self.watch_bytes_of_tenants.get_or_create(tenant, AtomicUsize::default);
        WatchQueues { own, all: Arc::clone(&self.watch_bytes) }
    }

    fn capacity(&self) -> usize {
        let non_data_bytes =
            self.limit.load(Ordering::Relaxed).saturating_sub(self.data.load(Ordering::Relaxed));
        non_data_bytes.max(self.client_reserve.load(Ordering::Relaxed))
    }
}

/// One connection's share of the memory budget.
#[derive(Clone, Debug, Default)]
pub struct ConnectionQuota(Arc<QuotaState>);

#[derive(Debug, Default)]
struct QuotaState {
    budget: Arc<MemoryBudget>,
    held: AtomicUsize,
    /// A call has started since the last idle check.
    is_used: AtomicBool,
    /// The tenant that used the connection last, or zero.
    tenant: AtomicU64,
}

impl ConnectionQuota {
    /// A connection's share of `budget`.
    pub fn new(budget: &Arc<MemoryBudget>) -> ConnectionQuota {
        ConnectionQuota(Arc::new(QuotaState { budget: Arc::clone(budget), ..QuotaState::default() }))
    }

    /// Counts further reservations to a tenant. `None` changes nothing.
    #[inline]
    pub fn charge_to(&self, tenant: Option<Tenant>) {
        if let Some(Tenant(tenant)) = tenant {
            self.0.tenant.store(tenant, Ordering::Relaxed);
        }
    }

    fn tenant(&self) -> Option<Tenant> {
        Some(self.0.tenant.load(Ordering::Relaxed)).filter(|tenant| *tenant != 0).map(Tenant)
    }

    /// Checks the share of a tenant that holds `own_bytes`.
    fn check_tenant(&self, own_bytes: usize, bytes: usize) -> Result<(), QuotaExceeded> {
        let budget = &self.0.budget;
        let left = budget.capacity().saturating_sub(budget.held().saturating_sub(own_bytes));
        let most = left - left / 4;
        if own_bytes > left / 8 && own_bytes.saturating_add(bytes) > most {
            return Err(QuotaExceeded {
                holder: "user, on all its connections to this collection,",
                own_bytes,
                bytes,
                most,
            });
        }
        Ok(())
    }

    fn take(&self, bytes: usize) -> Result<(), QuotaExceeded> {
        let QuotaState { budget, held, .. } = &*self.0;
        let own_bytes = held.load(Ordering::Relaxed);
        let most = |total_bytes: usize| {
            let left = budget.capacity().saturating_sub(total_bytes.saturating_sub(own_bytes));
            if own_bytes == 0 { left } else { left / 2 }
        };
        // In one step, because connections on other threads take from the same budget.
        let add =
            |total_bytes| (own_bytes.saturating_add(bytes) <= most(total_bytes)).then(|| total_bytes + bytes);
        if let Err(total_bytes) = budget.held.try_update(Ordering::Relaxed, Ordering::Relaxed, add) {
            return Err(QuotaExceeded { holder: "connection", own_bytes, bytes, most: most(total_bytes) });
        }
        held.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    fn add(&self, bytes: usize) {
        self.0.held.fetch_add(bytes, Ordering::Relaxed);
        self.0.budget.held.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&self, bytes: usize) {
        self.0.held.fetch_sub(bytes, Ordering::Relaxed);
        self.0.budget.held.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// An empty reservation that can grow.
    pub fn new_reservation(&self) -> Reservation {
        Reservation(Arc::new(ReservationState {
            quota: self.for_call(),
            bytes: AtomicUsize::new(0),
            tenant_bytes: AtomicUsize::new(0),
            tenant_held: OnceLock::new(),
        }))
    }

    /// A clone for one call. The connection counts as busy while it exists.
    #[inline]
    pub fn for_call(&self) -> ConnectionQuota {
        self.0.is_used.store(true, Ordering::Relaxed);
        self.clone()
    }

    /// Whether there are more than `idle` clones, or a call has started since the last check.
    pub fn was_used(&self, idle: usize) -> bool {
        self.0.is_used.swap(false, Ordering::Relaxed) | (Arc::strong_count(&self.0) > idle)
    }

    /// Reserves `bytes` without checking the limit, for memory that is used regardless.
    pub(crate) fn force_reserve(&self, bytes: usize) -> Reservation {
        let reservation = self.new_reservation();
        self.add(bytes);
        reservation.0.bytes.store(bytes, Ordering::Relaxed);
        reservation
    }

    /// Reserves memory for a response before it is built; `None` if it is too small to count.
    #[inline]
    pub fn reserve(&self, bytes: usize) -> Result<Option<Reservation>, Diagnostic> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let reservation = self.new_reservation();
        reservation.take(bytes).map_err(|full| full.response_error())?;
        Ok(Some(reservation))
    }

    /// Counts a response until it has been sent or its connection has closed.
    #[inline]
    pub fn account(&self, bytes: Bytes) -> Result<Bytes, Diagnostic> {
        Ok(match self.reserve(bytes.len())? {
            Some(reservation) => reservation.attach_to(bytes),
            None => bytes,
        })
    }
}

/// Reserved bytes, released when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Reservation(Arc<ReservationState>);

#[derive(Debug)]
struct ReservationState {
    quota: ConnectionQuota,
    bytes: AtomicUsize,
    /// The part of `bytes` that was reserved after the tenant was known, and the tenant's total.
    tenant_bytes: AtomicUsize,
    tenant_held: OnceLock<Arc<AtomicUsize>>,
}

impl ReservationState {
    fn release(&self, bytes: usize) {
        let subtract = |count: &AtomicUsize| {
            count.update(Ordering::Relaxed, Ordering::Relaxed, |held| held.saturating_sub(bytes)).min(bytes)
        };
        self.quota.release(subtract(&self.bytes));
        if let Some(held) = self.tenant_held.get() {
            held.fetch_sub(subtract(&self.tenant_bytes), Ordering::Relaxed);
        }
    }
}

impl Reservation {
    /// Counts further reservations of its connection to a tenant.
    pub(crate) fn charge_to(&self, tenant: Option<Tenant>) {
        self.0.quota.charge_to(tenant);
    }

    pub(crate) fn tenant(&self) -> Option<Tenant> {
        self.0.quota.tenant()
    }

    /// Reserves more memory for a request, if the quota allows it.
    pub fn grow(&self, bytes: usize) -> Result<(), Diagnostic> {
        self.take(bytes).map_err(|full| full.request_error())
    }

    /// Returns a part of the reservation to the quota.
    pub fn shrink(&self, bytes: usize) {
        self.0.release(bytes);
    }

    /// Reserves more memory for building a response, if the quota allows it.
    pub fn grow_for_response(&self, bytes: usize) -> Result<(), Diagnostic> {
        if bytes <= SMALL_BYTES { Ok(()) } else { self.take(bytes).map_err(|full| full.response_error()) }
    }

    /// Ties the reservation to the lifetime of `bytes`.
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(AccountedBytes { bytes, _reservation: self })
    }

    fn take(&self, bytes: usize) -> Result<(), QuotaExceeded> {
        let ReservationState { quota, tenant_bytes, tenant_held, .. } = &*self.0;
        let look_up = |tenant| quota.0.budget.held_by_tenants.get_or_create(tenant, AtomicUsize::default);
        let held = quota.tenant().map(|tenant| tenant_held.get_or_init(|| look_up(tenant)));
        held.map_or(Ok(()), |held| quota.check_tenant(held.load(Ordering::Relaxed), bytes))?;
        quota.take(bytes)?;
        if let Some(held) = held {
            held.fetch_add(bytes, Ordering::Relaxed);
            tenant_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        self.0.bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for ReservationState {
    fn drop(&mut self) {
        self.release(usize::MAX);
    }
}

struct AccountedBytes {
    bytes: Bytes,
    _reservation: Reservation,
}

impl AsRef<[u8]> for AccountedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// A reservation would exceed the quota of its connection or its tenant.
struct QuotaExceeded {
    holder: &'static str,
    own_bytes: usize,
    bytes: usize,
    most: usize,
}

impl QuotaExceeded {
    fn cause(&self) -> String {
        let text = |n: usize| rounded_size_text(u64::try_from(n).unwrap_or(u64::MAX));
        let (own_bytes, bytes, most) = (text(self.own_bytes), text(self.bytes), text(self.most));
        format!(
            "the {} holds {own_bytes} in requests and responses, and {bytes} more would exceed its quota of {most}",
            self.holder
        )
    }

    fn request_error(&self) -> Diagnostic {
        let fix = "send less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
        Diagnostic::new(
            errors::REQUEST_MEMORY_EXHAUSTED,
            "not enough memory to read the request; nothing was applied",
            self.cause(),
            fix,
        )
    }

    fn response_error(&self) -> Diagnostic {
        let message = "not enough memory for the response, because earlier ones are unread; a write may have been applied";
        let fix =
            "read the pending responses, request less at once, or raise --max-memory (KVNODE_MAX_MEMORY)";
        Diagnostic::new(errors::RESPONSE_MEMORY_EXHAUSTED, message, self.cause(), fix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn budget_of(limit: usize, client_reserve: usize) -> Arc<MemoryBudget> {
        let budget = Arc::new(MemoryBudget::default());
        budget.set(limit, client_reserve);
        budget
    }

    #[test]
    fn every_connection_gets_memory_and_all_is_released() {
        let budget = budget_of(1 << 20, 0);
        let quotas: Vec<ConnectionQuota> = (0..5).map(|_| ConnectionQuota::new(&budget)).collect();
        let mut buffers = Vec::new();
        for quota in &quotas {
            let before = buffers.len();
            while let Ok(bytes) = quota.account(Bytes::from(vec![7; 2048])) {
                buffers.push(bytes);
            }
            assert!(buffers.len() > before, "every connection gets some memory");
        }
        assert!(budget.held() <= 1 << 20 && buffers.iter().all(|b| b[..] == [7; 2048]));
        drop(buffers);
        assert_eq!(budget.held(), 0);
        assert!(
            quotas[0].account(Bytes::from(vec![0; 1 << 20])).is_ok(),
            "a single connection may use the whole budget"
        );
    }

    #[test]
    fn a_tenant_with_many_connections_leaves_memory_for_the_others() {
        let budget = budget_of(1 << 20, 0);
        let fill = |tenant| {
            let quota = ConnectionQuota::new(&budget);
            quota.charge_to(Some(tenant));
            core::iter::from_fn(move || quota.reserve(2048).ok().flatten())
        };
        let noisy: Vec<Reservation> = (0..1000).flat_map(|_| fill(Tenant(1))).collect();
        assert_eq!(budget.held(), 768 << 10);
        assert_eq!(fill(Tenant(2)).collect::<Vec<_>>().len(), 64, "a connection gets half of the rest");
        noisy.iter().for_each(|reservation| reservation.shrink(1024));
        assert_eq!(
            budget.held_by_tenants.get_or_create(Tenant(1), AtomicUsize::default).load(Ordering::Relaxed),
            384 << 10
        );
        drop(noisy);
        assert_eq!(budget.held(), 0);
    }

    #[test]
    fn reads_are_served_when_data_fills_the_memory() {
        let budget = budget_of(1 << 20, 100 << 10);
        budget.set_data_bytes(1 << 20);
        let quota = ConnectionQuota::new(&budget);
        let reservation = quota.new_reservation();
        assert!(reservation.grow(100 << 10).is_ok() && reservation.grow(1).is_err());
        assert!(quota.account(Bytes::from_static(b"small")).is_ok());
    }
}
