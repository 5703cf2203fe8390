//! Fairness between tenants: while several use the node, each has a window of operations in flight, and the
//! rest wait in its own queue.
//!
//! The *window* is a number of operations, which adapts to the tenant's latency (`window`). The queues behind
//! the event loop, in the peer connections, the logs and the WAL, are FIFO. Keeping them short is what
//! protects a tenant with one client from a tenant with a thousand.
//!
//! Invariants:
//! 1. A tenant that is alone is never delayed.
//! 2. A tenant's operations start in the order of their arrival, and tenants that wait take turns.
//! 3. A tenant that shares the node starts operations only while it has fewer in flight than the core has
//!    free places, of its `operations_max`. So it takes at most half of what the others leave. The same rule
//!    bounds the length of its queue, whose bytes are charged to the calls' accounts.
//! 4. Operations that are stuck, as in a partition without a quorum, stop counting towards the window after
//!    two periods.

use super::window::Window;
use crate::budget::Tenant;
use core::time::Duration;
use messages::RequestId;
use ring::Time;
use rustc_hash::FxHashMap;
use std::collections::VecDeque;

/// A tenant counts as using the node for this long after an operation.
const ACTIVE_TIME: Duration = Duration::from_secs(1);
/// The unit in which the age of operations in flight is measured.
const PERIOD: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct Waiting<T> {
    id: RequestId,
    since: Time,
    operation: T,
}

#[derive(Debug)]
struct TenantState<T> {
    in_flight: usize,
    /// Those of them that started in the current period, and those of the period before. Only these count
    /// towards the window.
    recent: [usize; 2],
    window: Window,
    waiting: VecDeque<Waiting<T>>,
}

impl<T> Default for TenantState<T> {
    fn default() -> TenantState<T> {
        let (window, waiting) = Default::default();
        TenantState { in_flight: 0, recent: [0; 2], window, waiting }
    }
}

impl<T> TenantState<T> {
    /// Whether it may start an operation on a shared node whose core has `free` places.
    fn has_room(&self, free: usize) -> bool {
        self.recent[0] + self.recent[1] < self.window.size() && self.in_flight < free
    }
}

/// A request's place in the core, which its owner returns to [`FairQueue::record_reply`].
#[derive(Debug)]
pub(super) struct InFlight {
    tenant: Option<Tenant>,
    weight: usize,
    since: Time,
    period: usize,
}

/// What happens to an operation that has waited.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn<T> {
    /// It is to be passed to the core, and then to [`FairQueue::record_start`].
    Start(RequestId, Tenant, T),
    /// It has waited for too long.
    Refuse(RequestId),
}

/// The operations of all tenants, in the core and in front of it.
#[derive(Debug)]
pub(super) struct FairQueue<T> {
    operations_max: usize,
    wait_max: Duration,
    tenants: FxHashMap<Tenant, TenantState<T>>,
    /// Everything that the core has not answered, including the node's own requests.
    in_flight: usize,
    /// The tenants with waiting operations, in the order of their turns.
    turns: VecDeque<Tenant>,
    waiting_count: usize,
    /// The tenant of the latest operation, and its time.
    latest: Option<(Tenant, Time)>,
    /// Until then, more than one tenant is active.
    shared_until: Time,
    period: usize,
    period_end: Time,
}

impl<T> FairQueue<T> {
    /// A queue for a core that takes `operations_max` operations. An operation is refused after it has waited
    /// for `wait_max`.
    pub(super) fn new(operations_max: usize, wait_max: Duration) -> FairQueue<T> {
        FairQueue {
            operations_max,
            wait_max,
            tenants: FxHashMap::default(),
            in_flight: 0,
            turns: VecDeque::new(),
            waiting_count: 0,
            latest: None,
            shared_until: Time(0),
            period: 0,
            period_end: Time(0),
        }
    }

    fn free(&self) -> usize {
        self.operations_max.saturating_sub(self.in_flight)
    }

    /// Notes the arrival of an operation. Returns whether it may start at once; otherwise it must be passed
    /// to [`FairQueue::push`].
    #[inline]
    pub(super) fn arrive(&mut self, now: Time, tenant: Tenant) -> bool {
        self.advance(now);
        if let Some((other, seen)) = self.latest.replace((tenant, now))
            && other != tenant
        {
            // A tenant whose operations are slow is active although it sends nothing.
            let is_busy = self.tenants.get(&other).is_some_and(|state| state.in_flight > 0);
            self.shared_until = self.shared_until.max(if is_busy { now } else { seen } + ACTIVE_TIME);
        }
        let is_shared = self.is_shared(now);
        if !is_shared && self.turns.is_empty() {
            return true;
        }
        let free = self.free();
        let state = self.tenants.entry(tenant).or_default();
        state.waiting.is_empty() && (!is_shared || state.has_room(free))
    }

    fn is_shared(&self, now: Time) -> bool {
        let is_another = |tenant: &Tenant| self.latest.is_some_and(|(latest, _)| latest != *tenant);
        now < self.shared_until || self.turns.iter().any(is_another)
    }

    /// Queues an operation that arrived at `since`. Returns false if the tenant's queue is full.
    pub(super) fn push(&mut self, since: Time, tenant: Tenant, id: RequestId, operation: T) -> bool {
        let state = self.tenants.entry(tenant).or_default();
        if state.waiting.is_empty() {
            self.turns.push_back(tenant);
        } else if state.waiting.len() >= self.operations_max.saturating_sub(self.waiting_count) {
            return false;
        }
        state.waiting.push_back(Waiting { id, since, operation });
        self.waiting_count += 1;
        true
    }

    /// Takes the next operation whose wait is over.
    pub(super) fn pop(&mut self, now: Time) -> Option<Turn<T>> {
        self.advance(now);
        let (free, is_shared) = (self.free(), self.is_shared(now));
        for _ in 0..self.turns.len() {
            let tenant = self.turns.pop_front()?;
            let state = self.tenants.get_mut(&tenant).expect("a tenant that waits has a state");
            let is_late = state.waiting.front().is_some_and(|first| now.since(first.since) >= self.wait_max);
            let may_start = if is_shared { state.has_room(free) } else { free > 0 };
            let first = if is_late || may_start { state.waiting.pop_front() } else { None };
            if !state.waiting.is_empty() {
                self.turns.push_back(tenant);
            }
            if let Some(Waiting { id, operation, .. }) = first {
                self.waiting_count -= 1;
                return Some(if is_late { Turn::Refuse(id) } else { Turn::Start(id, tenant, operation) });
            }
        }
        None
    }

    /// Counts a request that is passed to the core, as `weight` operations. The node's own requests have no
    /// tenant.
    #[inline]
    pub(super) fn record_start(&mut self, now: Time, tenant: Option<Tenant>, weight: usize) -> InFlight {
        self.in_flight += weight;
        if let Some(tenant) = tenant {
            let state = self.tenants.entry(tenant).or_default();
            state.in_flight += weight;
            state.recent[0] += weight;
        }
        InFlight { tenant, weight, since: now, period: self.period }
    }

    /// Frees the place of a request that the core has answered.
    #[inline]
    pub(super) fn record_reply(&mut self, now: Time, InFlight { tenant, weight, since, period }: InFlight) {
        self.in_flight -= weight;
        let Some(tenant) = tenant else { return };
        let state = self.tenants.get_mut(&tenant).expect("a tenant with operations has a state");
        state.in_flight -= weight;
        if let Some(recent) = state.recent.get_mut(self.period - period) {
            *recent -= weight;
        }
        if !state.waiting.is_empty() {
            state.window.record(now.since(since));
        }
    }

    /// When an operation's wait may end without any reply.
    pub(super) fn next_timeout(&self) -> Option<Time> {
        (!self.turns.is_empty()).then_some(self.period_end)
    }

    /// Starts the next period if it is due, and forgets the tenants that have no operations.
    #[inline]
    fn advance(&mut self, now: Time) {
        if now >= self.period_end {
            (self.period, self.period_end) = (self.period + 1, now + PERIOD);
            self.tenants.retain(|_, state| {
                state.recent = [0, state.recent[0]];
                state.in_flight > 0 || !state.waiting.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::window::WINDOW_MIN;
    use super::*;

    const NOISY: Tenant = Tenant { user: 1, key_space: 1 };
    const QUIET: Tenant = Tenant { user: 2, key_space: 1 };
    const WAIT_MAX: Duration = Duration::from_secs(5);

    struct Node {
        queue: FairQueue<()>,
        now: Time,
        id_last: u64,
        core: VecDeque<(RequestId, Tenant, InFlight)>,
        refused: usize,
    }

    impl Node {
        fn new(operations_max: usize) -> Node {
            let queue = FairQueue::new(operations_max, WAIT_MAX);
            Node { queue, now: Time(0), id_last: 0, core: VecDeque::new(), refused: 0 }
        }

        fn start(&mut self, id: RequestId, tenant: Tenant) {
            self.core.push_back((id, tenant, self.queue.record_start(self.now, Some(tenant), 1)));
        }

        fn submit(&mut self, tenant: Tenant, count: usize) {
            for _ in 0..count {
                self.id_last += 1;
                let id = RequestId(self.id_last);
                if self.queue.arrive(self.now, tenant) {
                    self.start(id, tenant);
                } else if !self.queue.push(self.now, tenant, id, ()) {
                    self.refused += 1;
                }
            }
        }

        fn pass(&mut self, time: Duration) {
            self.now = self.now + time;
            while let Some(turn) = self.queue.pop(self.now) {
                match turn {
                    Turn::Start(id, tenant, ()) => self.start(id, tenant),
                    Turn::Refuse(_) => self.refused += 1,
                }
            }
        }

        /// Answers the oldest operation, which takes 0.1 ms.
        fn answer(&mut self) -> (RequestId, Tenant) {
            let (id, tenant, place) = self.core.pop_front().expect("an operation is in flight");
            self.queue.record_reply(self.now, place);
            self.pass(Duration::from_micros(100));
            (id, tenant)
        }
    }

    #[test]
    fn a_tenant_is_limited_only_while_another_is_active() {
        let mut node = Node::new(65_536);
        node.submit(QUIET, 1);
        node.answer();
        node.submit(NOISY, 1000);
        assert_eq!(node.core.len(), WINDOW_MIN);
        node.pass(ACTIVE_TIME);
        node.submit(NOISY, 1000);
        assert_eq!(node.core.len(), 2000);
        assert!(node.core.iter().map(|(id, ..)| id.0).is_sorted());
    }

    #[test]
    fn a_transaction_of_many_keys_fills_the_window_of_a_tenant_that_shares_the_node() {
        let mut node = Node::new(65_536);
        node.submit(QUIET, 1);
        assert!(node.queue.arrive(node.now, NOISY));
        let place = node.queue.record_start(node.now, Some(NOISY), 1000);
        assert!(!node.queue.arrive(node.now, NOISY) && node.queue.arrive(node.now, QUIET));
        node.queue.record_reply(node.now, place);
        assert!(node.queue.arrive(node.now, NOISY));
    }

    #[test]
    fn one_client_waits_behind_a_few_of_another_tenants_thousand() {
        let mut node = Node::new(65_536);
        node.submit(NOISY, 1000);
        for round in 0..1000 {
            node.submit(QUIET, 1);
            let mut ahead = 0;
            while node.answer().1 == NOISY {
                node.submit(NOISY, 1);
                ahead += 1;
            }
            assert!(round == 0 || (WINDOW_MIN..=3 * WINDOW_MIN).contains(&ahead), "{round}: {ahead}");
        }
        assert_eq!(node.refused, 0);
    }

    #[test]
    fn a_tenant_that_finds_the_core_full_gets_the_next_free_place() {
        let mut node = Node::new(16);
        node.submit(NOISY, 16);
        node.submit(QUIET, 1);
        node.submit(NOISY, 100);
        assert_eq!((node.core.len(), node.refused), (16, 92));
        node.answer();
        assert_eq!(node.core.back().map(|(_, tenant, _)| *tenant), Some(QUIET));
    }

    #[test]
    fn a_queue_is_bounded_in_time_and_stuck_operations_do_not_block_it() {
        let mut node = Node::new(65_536);
        node.submit(QUIET, 1);
        node.submit(NOISY, 1000);
        node.queue.shared_until = Time(u64::MAX);
        node.pass(PERIOD);
        node.pass(PERIOD);
        assert_eq!(node.core.len(), 1 + 2 * WINDOW_MIN);
        node.pass(WAIT_MAX);
        assert_eq!((node.refused, node.queue.next_timeout()), (1000 - 2 * WINDOW_MIN, None));
        while !node.core.is_empty() {
            node.answer();
        }
        node.pass(PERIOD);
        assert!(node.queue.tenants.is_empty() && node.queue.waiting_count == 0);
    }
}
