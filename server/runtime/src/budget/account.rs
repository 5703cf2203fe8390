//! What one call, and one connection, have taken from the budget.
//!
//! A call takes memory in one of two ways. A `Grant` lasts until it is dropped, and can be attached to the
//! bytes of a response. What a call *holds* has no handle, and lasts until the call is answered, when its
//! account is *settled*. Either fails if the bytes do not fit, unless they are *forced*.
//!
//! Bytes belong to a `Class`, such as requests or responses, and count towards the shares of up to three
//! *holders*: the connection, the tenant and the user. A `Claim` gives the terms on which they are taken. The
//! *overdraft* is a little memory beyond the budget, for holders that have few bytes.
//!
//! A call also takes *slots*, which limit how much work of one kind runs at once. It waits for those in a
//! queue, and `is_stale` says that its work is a stale read.

use super::room::{Awaited, Prospect};
use super::tenant::{PLAIN_KEYS, UPLOADS, identity, key_space_of};
use super::{Budget, Claim, Class, Demand, Holder, Holders, Limits, Refusal, Slot, Tenant, Work, wait_max};
use crate::{allocator, json_scan, value_trees};
use auth::Caller;
use auth::audit::{AuditSource, AuditedRequest, MemoryMeter};
use bytes::Bytes;
use core::pin::pin;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use errors::{Diagnostic, duration_text};
use messages::{Reply, Request};
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use std::sync::Arc;
use store::Key;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};

/// A grant that changes by this much stands for a large block.
const TRIM_BYTES_MIN: usize = 1 << 20;
/// The state of an open call, and a small request and response.
pub(super) const CALL_BYTES: usize = 2 << 10;
/// Calls that every connection may have open, however little memory is left.
pub(super) const FREE_CALLS: usize = 32;
/// The futures, buffers and subscriptions of a call that waits for changes.
const WAITER_BYTES: usize = 12 << 10;
/// Memory is scarce once less than this multiple of what clients hold is left. That is long before any call
/// is refused.
const SCARCITY_FACTOR: usize = 8;
/// A text request is copied this often after it was received: into parsed strings, into a message, and into a
/// value.
const TEXT_COPIES: usize = 3;

/// What the accounts of one connection share. Each open call has one reference to it.
#[derive(Debug, Default)]
struct Origin {
    budget: Arc<Budget>,
    is_client: bool,
    audit: Option<AuditSource>,
    /// The tenant of the latest call.
    tenant: Mutex<Tenant>,
    /// How many of the open calls are watches.
    watches: AtomicUsize,
    /// While it has watches: how often the connection's task has run, and what wakes it. A `Stall` tells from
    /// this whether a watch waits for its client or for this node.
    turns: Mutex<(usize, Option<Waker>)>,
}

/// A client's connection, which opens an account for each call.
#[derive(Debug)]
pub struct Connection {
    origin: Arc<Origin>,
    /// The tables of a connection never shrink, so it pays for the most calls that it has had open at once.
    calls: Mutex<Grant>,
    /// Whether a call has begun since the last `was_used`.
    is_used: AtomicBool,
}

impl Connection {
    /// A connection without calls.
    pub fn new(budget: &Arc<Budget>) -> Connection {
        Connection::with_audit(budget, None)
    }

    /// A connection whose calls go to the audit log, whichever permissions they run with.
    pub fn with_audit(budget: &Arc<Budget>, audit: Option<AuditSource>) -> Connection {
        let origin = || {
            Arc::new(Origin {
                budget: Arc::clone(budget),
                is_client: true,
                audit: audit.clone(),
                ..Origin::default()
            })
        };
        budget.connections.fetch_add(1, Ordering::Relaxed);
        // This grant has an `Origin` of its own, so that it does not count as an open call.
        let calls = Mutex::new(Account::new(origin()).grant(Class::Waiters));
        Connection { origin: origin(), calls, is_used: AtomicBool::new(false) }
    }

    /// The number of open calls.
    #[inline]
    pub fn open_calls(&self) -> usize {
        Arc::strong_count(&self.origin) - 1
    }

    /// The number of open calls that are watches.
    #[inline]
    pub fn open_watches(&self) -> usize {
        self.origin.watches.load(Ordering::Relaxed)
    }

    /// The budget that its calls draw on.
    pub(super) fn budget(&self) -> &Budget {
        &self.origin.budget
    }

    /// Notes that the connection's task, which `waker` wakes, has sent and received what it could.
    #[inline]
    pub fn note_turn(&self, waker: &Waker) {
        if self.open_watches() > 0 {
            let (count, task) = &mut *self.origin.turns.lock();
            *count = count.wrapping_add(1);
            task.get_or_insert_with(|| waker.clone());
        }
    }

    /// Opens the account of a call. The call counts as open while the account or one of its grants exists.
    #[inline]
    pub fn begin_call(&self) -> Account {
        self.is_used.store(true, Ordering::Relaxed);
        Account::new(Arc::clone(&self.origin))
    }

    /// Pays for the open calls. A protocol that has many at once refuses the latest if this fails.
    #[inline]
    pub fn admit_calls(&self) -> Result<(), Diagnostic> {
        let Some(count) = self.open_calls().checked_sub(FREE_CALLS) else { return Ok(()) };
        let (calls, tenant) = (&mut *self.calls.lock(), *self.origin.tenant.lock());
        calls.account.update_tenant(|own| *own = tenant);
        calls.resize(calls.bytes.max(count * CALL_BYTES))
    }

    /// Whether a call is open, or has begun since the last check.
    pub fn was_used(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed) | (self.open_calls() > 0)
    }

    /// Whether one of its calls waits for changes, with memory that other clients may soon need.
    pub fn waits_in_scarce_memory(&self) -> bool {
        let (budget, waiters) =
            (&self.origin.budget, Holder::Connection(Arc::as_ptr(&self.origin).addr(), Class::Waiters));
        budget.available() / SCARCITY_FACTOR < budget.held() + budget.connection_bytes()
            && budget.holders.lock().contains_key(&waiters)
    }

    /// Whether it should make way for a new connection: after a burst, it holds memory that it does not use
    /// and others lack.
    pub fn is_wasteful(&self) -> bool {
        self.open_calls() <= FREE_CALLS
            && self.calls.lock().bytes > 3 * FREE_CALLS * CALL_BYTES
            && self.origin.budget.available() < self.origin.budget.held()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.origin.budget.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The account of one call. Clones share it. The default belongs to no node, and refuses nothing.
#[derive(Clone, Debug, Default)]
pub struct Account(Arc<Call>);

#[derive(Debug, Default)]
struct Call {
    origin: Arc<Origin>,
    /// It changes only under the lock of `state`.
    is_watch: AtomicBool,
    /// Set by `note_write`.
    may_have_written: AtomicBool,
    state: Mutex<CallState>,
}

#[derive(Debug, Default)]
struct CallState {
    tenant: Tenant,
    /// What the budget counts for this account, by class.
    counted: [usize; Class::ALL.len()],
    /// The part of that which came from the overdraft. It is released first.
    overdrawn: usize,
    /// What it holds without a grant, until the call is answered.
    held: [usize; Class::ALL.len()],
    /// The time spent in queues since the call's last operation.
    waited: Duration,
    /// What is left of the client's own deadline for such waits.
    patience: Duration,
    /// The last refusal, if there may be room for it later.
    awaited: Option<Awaited>,
    /// Whether it waits for the memory of a request that has yet to arrive, and has done so for long enough
    /// to be urgent (see `room`).
    is_arrival_urgent: bool,
    /// Whether the caller has no permission to write, or has yet to log in.
    is_read_only: bool,
    /// Whether its method writes nothing.
    only_reads: bool,
    /// Set by `expect_value_trees`.
    builds_value_trees: bool,
    responds_with_text: bool,
    /// The name of its user, if there is an audit log.
    user: Option<Arc<str>>,
}

impl Call {
    /// The connection, the tenant and the user that bytes of this class count towards. Events are shared
    /// across connections, so they count towards the tenant's watchers instead. What watches take has a share
    /// apart from the tenant's, which leaves it room to write. An ID of 0 means that there is no such holder.
    fn holders(&self, tenant: Tenant, class: Class) -> Holders {
        let connection = Holder::Connection(Arc::as_ptr(&self.origin).addr(), class);
        let is_of_watch = self.origin.is_client
            && (class == Class::Events || class == Class::Responses && self.is_watch.load(Ordering::Relaxed));
        [
            self.origin.is_client.then_some(if class == Class::Events {
                Holder::Watchers(tenant)
            } else {
                connection
            }),
            if is_of_watch {
                Some(Holder::Watches(tenant))
            } else {
                (tenant.key_space != 0).then_some(Holder::Tenant(tenant))
            },
            (tenant.user != 0).then_some(Holder::User(tenant.user)),
        ]
    }

    /// Changes the size of one thing that the call holds. `sizes` has the old size and the new one, and a
    /// size up to the class's `free_bytes` counts as 0.
    fn resize(
        &self,
        state: &mut CallState,
        class: Class,
        sizes: [usize; 2],
        claim: Claim,
    ) -> Result<(), Diagnostic> {
        let [old, new] = sizes.map(|bytes| if bytes > class.free_bytes() { bytes } else { 0 });
        let budget = &self.origin.budget;
        if new > old {
            // The operations of a JSON batch run concurrently, so its other replies count like those of other
            // calls, which leaves the margin free. Replies beyond that could not be converted to text anyway.
            let is_concurrent = claim == Claim::Reply && state.responds_with_text;
            let call_bytes = if is_concurrent { state.held } else { state.counted }.iter().sum();
            let holders = self.holders(state.tenant, class);
            let (bytes, is_read_only) = (new - old, state.is_read_only || state.only_reads);
            match budget.take(Demand { holders, class, bytes, call_bytes, claim, is_read_only }) {
                Ok(overdrawn) => state.overdrawn += overdrawn,
                Err(Refusal { report, prospect }) => {
                    let is_arriving = matches!(claim, Claim::Patient { is_arriving: true, .. });
                    state.awaited = (prospect != Prospect::None).then_some(Awaited {
                        class,
                        bytes,
                        is_arriving,
                        prospect,
                    });
                    if self.may_have_written.load(Ordering::Relaxed) {
                        return Err(class.refusal_after_write(report));
                    }
                    return Err(report);
                }
            }
        } else if new < old {
            budget.release(self.holders(state.tenant, class), class, old - new, &mut state.overdrawn);
        }
        state.counted[class.index()] = state.counted[class.index()] - old + new;
        if new.abs_diff(old) >= TRIM_BYTES_MIN {
            allocator::trim_before(budget.held());
        } else if new > old {
            // A thread otherwise returns free memory when it goes idle, which a busy one never does.
            allocator::trim();
        }
        Ok(())
    }

    /// Releases what the call holds without a grant.
    fn settle(&self) {
        let state = &mut *self.state.lock();
        state.builds_value_trees = false;
        let held = core::mem::take(&mut state.held);
        if state.counted == [0; _] {
            return;
        }
        for (class, bytes) in Class::ALL.into_iter().zip(held) {
            _ = self.resize(state, class, [bytes, 0], Claim::Forced);
        }
    }
}

impl Drop for Call {
    #[inline]
    fn drop(&mut self) {
        if self.state.get_mut().counted != [0; _] {
            self.settle();
        }
        if *self.is_watch.get_mut() {
            self.origin.watches.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Account {
    #[inline]
    fn new(origin: Arc<Origin>) -> Account {
        let (is_watch, may_have_written, state) = Default::default();
        Account(Arc::new(Call { origin, is_watch, may_have_written, state }))
    }

    /// An account for the node's own work, which belongs to no tenant.
    pub fn of_node(budget: &Arc<Budget>) -> Account {
        Account::new(Arc::new(Origin { budget: Arc::clone(budget), ..Origin::default() }))
    }

    /// A client's account with a budget of its own, for running a decoder outside of any node.
    pub fn with_limit(memory_bytes: usize) -> Account {
        let budget = Arc::<Budget>::default();
        budget.set_limits(Limits { memory_bytes, ..Limits::NONE });
        Connection::new(&budget).begin_call()
    }

    pub(crate) fn is_client(&self) -> bool {
        self.0.origin.is_client
    }

    /// The budget that it draws on.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.0.origin.budget
    }

    /// Moves all that the account holds, and will hold, to another tenant. Returns `None` for the node's
    /// account.
    fn update_tenant(&self, update: impl FnOnce(&mut Tenant)) -> Option<Tenant> {
        let (call, state) = (&*self.0, &mut *self.0.origin.is_client.then(|| self.0.state.lock())?);
        let before = state.tenant;
        update(&mut state.tenant);
        if state.tenant != before {
            *call.origin.tenant.lock() = state.tenant;
            for class in Class::ALL.iter().filter(|class| state.counted[class.index()] > 0) {
                let bytes = state.counted[class.index()];
                self.budget().release(call.holders(before, *class), *class, bytes, &mut state.overdrawn);
                let (holders, call_bytes) = (call.holders(state.tenant, *class), state.counted.iter().sum());
                let (claim, is_read_only) = (Claim::Forced, state.is_read_only);
                let demand = Demand { holders, class: *class, bytes, call_bytes, claim, is_read_only };
                state.overdrawn += self.budget().take(demand).unwrap_or(0);
            }
        }
        Some(state.tenant)
    }

    /// Declares that the call is a watch, which has to end if it [stalls](super::Stall). Call it before any
    /// response is counted.
    pub fn begin_watch(&self) {
        let state = self.0.state.lock();
        // Bytes must be released from the holder that has taken them.
        if state.counted[Class::Responses.index()] == 0 && !self.0.is_watch.swap(true, Ordering::Relaxed) {
            self.0.origin.watches.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Wakes the task of the watch's connection, and returns how many [turns](Connection::note_turn) it has
    /// had.
    pub(super) fn ask_for_turn(&self) -> usize {
        let (count, task) = &mut *self.0.origin.turns.lock();
        if let Some(task) = task.take() {
            task.wake();
        }
        *count
    }

    /// Whether the call is a watch.
    #[inline]
    pub fn is_watch(&self) -> bool {
        self.0.is_watch.load(Ordering::Relaxed)
    }

    /// Makes an authenticated client the owner of the call, who pays for it and is named in the audit log.
    #[inline]
    pub fn assign_to(&self, caller: Caller) -> Caller {
        self.charge_to_user(&caller);
        if self.0.origin.audit.is_some() && caller.is_user() {
            self.0.state.lock().user = Some(caller.name().into());
        }
        caller.with_audit(self.0.origin.audit.clone())
    }

    /// Like [`Account::assign_to`], for the result of an authentication. A failure is recorded.
    #[inline]
    pub fn log_in(&self, result: Result<Caller, Diagnostic>) -> Result<Caller, Diagnostic> {
        result
            .map(|caller| self.assign_to(caller))
            .inspect_err(|report| self.record_failed_login(None, report.code))
    }

    /// See [`AuditSource::record_failed_login`].
    pub fn record_failed_login(&self, user: Option<&str>, code: &errors::Code) {
        self.0.origin.audit.iter().for_each(|audit| audit.record_failed_login(user, code));
    }

    /// Whether its requests go to the audit log.
    pub fn is_audited(&self) -> bool {
        self.0.origin.audit.is_some()
    }

    #[inline]
    pub(crate) fn audit(&self, request: &Request) -> Option<AuditedRequest> {
        let source = self.0.origin.audit.as_ref()?;
        let user = self.0.state.lock().user.clone();
        AuditedRequest::begin(source, user, request)
    }

    /// Charges the call to a user. Any other caller changes nothing, so work with the node's permissions
    /// stays the user's.
    #[inline]
    pub fn charge_to_user(&self, caller: &Caller) {
        if caller.is_user() {
            let is_read_only = !caller.may_write_some_keys();
            self.0.state.lock().is_read_only = is_read_only;
            self.update_tenant(|tenant| tenant.user = identity(caller.name().as_bytes()));
        }
    }

    /// Declares that the node requires a login, which the call lacks so far. Until it has a user, no history
    /// is discarded and no slow watch is ended to make room for it.
    pub fn expect_login(&self) {
        self.0.state.lock().is_read_only = true;
    }

    /// Declares that the call writes nothing, so no history is discarded and no slow watch is ended for it.
    pub fn expect_read(&self) {
        self.0.state.lock().only_reads = true;
    }

    /// Charges the call to its user's share in a collection.
    pub fn charge_to_collection(&self, name: &Key) {
        self.update_tenant(|tenant| tenant.key_space = identity(name.as_bytes()));
    }

    /// Charges the call to its user's plain keys, unless its collection is known.
    pub fn charge_to_plain_keys(&self) {
        self.update_tenant(|tenant| tenant.key_space = tenant.key_space.max(PLAIN_KEYS));
    }

    /// Charges the call to its user's uploads, unless its keys are known.
    pub fn charge_to_uploads(&self) {
        self.update_tenant(|tenant| tenant.key_space = tenant.key_space.max(UPLOADS));
    }

    /// Charges the call to the keys of a request. Returns its tenant, and how much of its deadline has passed
    /// in queues.
    #[inline]
    pub(crate) fn begin_operation(&self, request: &Request) -> (Option<Tenant>, Duration) {
        let tenant =
            self.update_tenant(|tenant| tenant.key_space = key_space_of(request).unwrap_or(tenant.key_space));
        (tenant, core::mem::take(&mut self.0.state.lock().waited))
    }

    /// Declares that the call submits a write. If its response does not fit, its outcome is then unknown.
    #[inline]
    pub fn note_write(&self) {
        self.0.may_have_written.store(true, Ordering::Relaxed);
    }

    pub(crate) fn add_wait(&self, time: Duration) {
        self.0.state.lock().waited += time;
    }

    /// An empty grant that can grow.
    #[inline]
    pub fn grant(&self, class: Class) -> Grant {
        Grant { account: self.clone(), class, bytes: 0 }
    }

    /// Takes memory before it is allocated.
    #[inline]
    pub fn reserve(&self, class: Class, bytes: usize) -> Result<Grant, Diagnostic> {
        let mut grant = self.grant(class);
        grant.resize(bytes).map(|()| grant)
    }

    /// The last refusal, if there may be room for it later.
    pub(super) fn take_awaited(&self) -> Option<Awaited> {
        self.0.state.lock().awaited.take()
    }

    /// Tries to take the awaited bytes, and returns them at once. Returns whether they were refused while
    /// room is still being made. The refusal prolongs the shortage.
    pub(super) fn lacks_room(&self, awaited: Awaited, is_urgent: bool) -> bool {
        let Awaited { class, bytes, is_arriving, .. } = awaited;
        self.0.state.lock().is_arrival_urgent = is_urgent && is_arriving;
        self.grant(class).set(bytes, Claim::Patient { is_urgent, is_arriving }).is_err()
            && self.take_awaited().is_some_and(|again| again.prospect == Prospect::Soon)
    }

    /// Counts memory that is used regardless. The caller must bound it.
    pub fn force(&self, class: Class, bytes: usize) -> Grant {
        let mut grant = self.grant(class);
        grant.force(bytes);
        grant
    }

    /// Takes the memory for a stream, or for a call that waits without a deadline, whose keys have
    /// `key_bytes`.
    pub fn reserve_waiter(&self, key_bytes: usize) -> Result<Grant, Diagnostic> {
        // The request, the watcher and the hub each have the keys.
        self.reserve(Class::Waiters, WAITER_BYTES + 3 * key_bytes)
    }

    /// Counts a part of the response until it has been sent or its connection has closed.
    #[inline]
    pub fn attach(&self, bytes: Bytes) -> Result<Bytes, Diagnostic> {
        Ok(self.reserve(Class::Responses, bytes.len())?.attach_to(bytes))
    }

    /// Takes memory until the call is answered.
    pub fn hold(&self, class: Class, bytes: usize) -> Result<(), Diagnostic> {
        self.add_held(class, bytes, Claim::Shared)
    }

    fn add_held(&self, class: Class, bytes: usize, claim: Claim) -> Result<(), Diagnostic> {
        let state = &mut *self.0.state.lock();
        let held = state.held[class.index()];
        self.0.resize(state, class, [held, held.saturating_add(bytes)], claim)?;
        state.held[class.index()] += bytes;
        Ok(())
    }

    /// Holds the memory for the copies of a request in a text encoding, and for the trees that it is parsed
    /// into.
    pub fn hold_text(&self, text_bytes: usize, tree_bytes: usize) -> Result<(), Diagnostic> {
        let copies = if text_bytes < json_scan::SCANNED_BYTES_MIN { 0 } else { TEXT_COPIES };
        self.hold(Class::Requests, tree_bytes.saturating_add(copies * text_bytes))
    }

    /// Holds the memory for a message with values of this size, and for its encoding. Call it before the
    /// message is built.
    ///
    /// A binary encoding keeps other calls out, but need not fit, because it replaces the message at once.
    /// Text has to fit.
    pub fn hold_response(&self, value_bytes: usize) -> Result<(), Diagnostic> {
        if value_bytes == 0 {
            return Ok(());
        }
        let (call, class) = (&*self.0, Class::Responses);
        let state = &mut *call.state.lock();
        let (held_bytes, is_text) = (state.held[class.index()], state.responds_with_text);
        let total = held_bytes + 2 * value_bytes;
        let required = if is_text { total } else { held_bytes + value_bytes };
        call.resize(state, class, [held_bytes, required], Claim::Response { held_bytes, is_text })?;
        state.held[class.index()] = total;
        call.resize(state, class, [required, total], Claim::Forced)
    }

    /// Returns freed memory to the system, if it is short and the call is large. Call it before a response is
    /// encoded, or a parsed request is executed.
    ///
    /// The earlier copies of its values would otherwise stay resident, although nothing counts them any more.
    pub fn trim_before_copying(&self) {
        if self.0.state.lock().counted.iter().sum::<usize>() >= TRIM_BYTES_MIN {
            allocator::trim_before(self.budget().held());
        }
    }

    /// Declares that the call's response is converted to text.
    pub fn expect_text_response(&self) {
        self.0.state.lock().responds_with_text = true;
    }

    /// If the response is text, the most bytes of values for which [`Account::hold_response`] would succeed
    /// in an idle node.
    pub fn text_value_bytes_max(&self) -> Option<usize> {
        let is_text = self.0.state.lock().responds_with_text;
        is_text.then(|| self.budget().lone_text_bytes_max() / 2)
    }

    /// What it holds of a class until the call is answered.
    pub fn held_bytes(&self, class: Class) -> usize {
        self.0.state.lock().held[class.index()]
    }

    /// Declares that the values in the core's replies become trees of `kvnode.v1.Value`, which are held as
    /// the replies arrive.
    pub fn expect_value_trees(&self) {
        self.0.state.lock().builds_value_trees = true;
    }

    pub(crate) fn hold_reply(&self, reply: &Reply) -> Result<(), Diagnostic> {
        let builds_trees = self.0.state.lock().builds_value_trees;
        if builds_trees { self.hold(Class::Responses, value_trees::reply_bytes(reply)) } else { Ok(()) }
    }

    /// Releases what was held for the call, which has been answered. Its grants stay.
    pub fn settle(&self) {
        self.0.settle();
    }

    /// Waits for a slot however long that takes, for work that must not be refused.
    pub async fn wait_for(&self, work: Work, is_stale: bool) -> Slot {
        let Some(tenant) = self.update_tenant(|_| {}) else { return Slot::default() };
        let (budget, began) = (self.budget(), Instant::now());
        // Boxed, because most calls never wait, and would all have its size.
        let slot = Box::pin(budget.slots.acquire(work, is_stale, tenant, budget.limits().memory_bytes)).await;
        self.add_wait(began.elapsed());
        slot
    }

    /// Lets the call wait for slots until the deadline that its client has set, if that is later than the
    /// node's.
    pub fn set_deadline(&self, timeout: Duration) {
        self.0.state.lock().patience = timeout;
    }

    /// After [`Account::enter`] has failed: whether the client's deadline leaves time for another attempt.
    pub fn may_wait_again(&self) -> bool {
        let (state, deadline) = (&mut *self.0.state.lock(), self.budget().limits().operation_deadline);
        (state.patience, state.waited) = (state.patience.saturating_sub(wait_max(deadline)), Duration::ZERO);
        state.patience >= deadline
    }

    /// A slot, if one is free.
    pub fn try_enter(&self, work: Work, is_stale: bool) -> Option<Slot> {
        let polled =
            pin!(unconstrained(self.wait_for(work, is_stale))).poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(slot) = polled { Some(slot) } else { None }
    }

    /// Waits for a slot. The time counts towards the deadline and the latency of the call's next operation.
    pub async fn enter(&self, work: Work, is_stale: bool) -> Result<Slot, Diagnostic> {
        let limits = self.budget().limits();
        let wait_max = wait_max(limits.operation_deadline);
        let left = wait_max.saturating_sub(self.0.state.lock().waited);
        timeout(left, self.wait_for(work, is_stale)).await.map_err(|_| {
            self.add_wait(left);
            Diagnostic::new(
                errors::NODE_BUSY,
                format!("the node is busy with other {}", work.row(limits.memory_bytes).name),
                format!("this call has waited for at least {}", duration_text(wait_max)),
                "retry with backoff and less concurrency, at another node, or with a longer deadline",
            )
        })
    }
}

/// Bytes of one class, which return to the budget when this is dropped.
#[derive(Debug)]
pub struct Grant {
    account: Account,
    class: Class,
    bytes: usize,
}

impl Grant {
    /// Its size.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    fn set(&mut self, bytes: usize, claim: Claim) -> Result<(), Diagnostic> {
        if bytes != self.bytes && bytes.max(self.bytes) > self.class.free_bytes() {
            let call = &*self.account.0;
            call.resize(&mut call.state.lock(), self.class, [self.bytes, bytes], claim)?;
        }
        self.bytes = bytes;
        Ok(())
    }

    /// Changes its size. Only growing can fail, and then changes nothing.
    #[inline]
    pub fn resize(&mut self, bytes: usize) -> Result<(), Diagnostic> {
        self.set(bytes, Claim::Shared)
    }

    /// Like [`Grant::resize`], for a request that has yet to arrive. No history is discarded for it, because
    /// it may never come.
    ///
    /// If history would have to give way to `bytes`, or the wait for them has become urgent, it takes only
    /// the `buffer_bytes` that receive the request.
    pub fn resize_ahead(&mut self, bytes: usize, buffer_bytes: usize) -> Result<(), Diagnostic> {
        let claim = |is_urgent| Claim::Patient { is_urgent, is_arriving: true };
        let Err(report) = self.set(bytes, claim(false)) else { return Ok(()) };
        let awaited = {
            let state = &mut *self.account.0.state.lock();
            let is_urgent = core::mem::take(&mut state.is_arrival_urgent);
            state.awaited.take_if(|a| is_urgent || a.prospect == Prospect::AfterArrival)
        };
        if awaited.is_some() { self.set(buffer_bytes, claim(false)) } else { Err(report) }
    }

    /// Like [`Grant::resize`], for one of the core's replies to a call.
    pub(crate) fn resize_for_reply(&mut self, bytes: usize) -> Result<(), Diagnostic> {
        self.set(bytes, Claim::Reply)
    }

    /// Changes its size, whether that fits or not.
    #[inline]
    pub fn force(&mut self, bytes: usize) {
        _ = self.set(bytes, Claim::Forced);
    }

    /// Leaves its bytes with the account until the call is answered.
    pub fn hand_over(&mut self) {
        let bytes = self.bytes;
        self.force(0);
        _ = self.account.add_held(self.class, bytes, Claim::Forced);
    }

    /// Ties the grant to the lifetime of `bytes`.
    #[inline]
    pub fn attach_to(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(GrantedBytes { bytes, _grant: self })
    }
}

impl MemoryMeter for Grant {
    fn set_bytes(&mut self, bytes: usize) {
        self.force(bytes);
    }
}

impl Drop for Grant {
    #[inline]
    fn drop(&mut self) {
        self.force(0);
    }
}

struct GrantedBytes {
    bytes: Bytes,
    _grant: Grant,
}

impl AsRef<[u8]> for GrantedBytes {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Charges events that many watchers share once to each of their tenants, so that no tenant pays for
/// another's slow watchers.
#[derive(Clone, Debug, Default)]
pub struct SharedGrant(FxHashMap<Tenant, Option<Bytes>>);

impl SharedGrant {
    /// Returns `events`, which count as `memory_bytes` until their last clone is dropped. `None` if the
    /// tenant has no room for them.
    pub fn attach(&mut self, account: &Account, events: &Bytes, memory_bytes: usize) -> Option<Bytes> {
        let tenant = account.0.state.lock().tenant;
        let reserve = || Some(account.reserve(Class::Events, memory_bytes).ok()?.attach_to(events.clone()));
        self.0.entry(tenant).or_insert_with(reserve).clone()
    }
}
