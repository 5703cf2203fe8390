//! Admission control: each iteration of the event loop, or of an IO thread, has a request budget, and clients
//! beyond it wait in FIFO order.
//!
//! Invariants:
//! 1. While any connection waits, new arrivals queue behind it. Clients that were just answered cannot take
//!    the whole budget again.
//! 2. An iteration wakes not many more connections than the next one can admit. Otherwise a slow node would
//!    poll all waiting connections for each request, and get slower with their number.

use core::task::{Poll, Waker};
use core::time::Duration;
use ring::Time;
use std::collections::BTreeMap;

/// Client requests admitted per iteration.
pub(super) const REQUESTS_PER_ITERATION_MAX: usize = 512;
/// Admission stops after this time, because the core's output, including ping replies, is waiting.
const ITERATION_TIME_MAX: Duration = Duration::from_millis(5);

/// Whether an iteration that has spent `elapsed` on `admitted` requests may take another.
pub(super) fn is_within_budget(admitted: usize, elapsed: Duration) -> bool {
    admitted == 0 || admitted < REQUESTS_PER_ITERATION_MAX && elapsed <= ITERATION_TIME_MAX
}

/// A connection's position in admission control.
#[derive(Clone, Copy, Debug, Default)]
pub struct AdmissionTicket {
    /// Its number in the queue, while it waits.
    number: Option<u64>,
    queued_at: Time,
    /// How long it waited for the iteration in which it was last admitted.
    waited: Duration,
    /// The iteration in which it was last admitted.
    iteration: Option<u64>,
    has_priority: bool,
}

impl AdmissionTicket {
    /// A ticket for a task that submits for many clients in sequence. It waits only if the budget is spent.
    pub fn with_priority() -> AdmissionTicket {
        AdmissionTicket { has_priority: true, ..AdmissionTicket::default() }
    }
}

#[derive(Debug, Default)]
pub(super) struct RequestAdmission {
    iteration: u64,
    /// The number of requests admitted in this iteration.
    admitted: usize,
    /// When the first of them was admitted.
    since: Time,
    /// The queue of connections, by their numbers.
    waiting: BTreeMap<u64, Waker>,
    /// The last number that a connection has drawn.
    number_last: u64,
    /// If set, this iteration is reserved for queue numbers up to this one.
    woken_up_to: Option<u64>,
    /// Whether a connection has found this iteration's budget spent.
    is_spent: bool,
    /// How many connections the last iteration could wake.
    wakes_max: usize,
    /// How long the connection that is now being read has waited.
    pub(super) waited: Duration,
}

impl RequestAdmission {
    /// Ready if this connection may submit now. Otherwise it is queued and woken later.
    pub(super) fn poll_admit(&mut self, now: Time, ticket: &mut AdmissionTicket, waker: &Waker) -> Poll<()> {
        let has_budget = is_within_budget(self.admitted, now.since(self.since));
        // A connection may also go on if this iteration has admitted it before.
        let is_woken =
            |last| ticket.iteration == Some(self.iteration) || ticket.number.is_some_and(|n| n <= last);
        if has_budget && (ticket.has_priority || self.woken_up_to.is_none_or(is_woken)) {
            // A connection that has queued keeps its waiting time for all its requests in this iteration.
            if ticket.number.is_some() {
                ticket.waited = now.since(ticket.queued_at);
            } else if ticket.iteration != Some(self.iteration) {
                ticket.waited = Duration::ZERO;
            }
            // A task with priority measures the wait of each of its requests itself, so none is added here.
            self.waited = if ticket.has_priority { Duration::ZERO } else { ticket.waited };
            (ticket.number, ticket.iteration) = (None, Some(self.iteration));
            return Poll::Ready(());
        }
        self.is_spent |= !has_budget;
        let number = *ticket.number.get_or_insert_with(|| {
            ticket.queued_at = now;
            self.number_last += 1;
            self.number_last
        });
        self.waiting.insert(number, waker.clone());
        Poll::Pending
    }

    /// Counts requests against this iteration's budget.
    pub(super) fn record_requests(&mut self, now: Time, count: usize) {
        if self.admitted == 0 {
            self.since = now;
        }
        self.admitted += count;
    }

    /// Wakes the head of the queue. If true, another iteration must follow even if nothing is submitted.
    #[must_use]
    pub(super) fn end_iteration(&mut self) -> bool {
        // Invariant 2: if the budget was spent, twice as many connections are woken as requests were
        // admitted. Otherwise the previous limit is doubled.
        let fitting = if core::mem::take(&mut self.is_spent) { self.admitted } else { self.wakes_max };
        self.wakes_max = (2 * fitting).clamp(2, REQUESTS_PER_ITERATION_MAX);
        (self.iteration, self.admitted, self.woken_up_to) = (self.iteration + 1, 0, None);
        self.waited = Duration::ZERO;
        for (number, waker) in core::iter::from_fn(|| self.waiting.pop_first()).take(self.wakes_max) {
            self.woken_up_to = Some(number);
            waker.wake();
        }
        self.woken_up_to.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn try_submit(admission: &mut RequestAdmission, now: Time, ticket: &mut AdmissionTicket) -> bool {
        admission
            .poll_admit(now, ticket, Waker::noop())
            .map(|()| admission.record_requests(now, 1))
            .is_ready()
    }

    #[test]
    fn a_connections_wait_counts_for_its_requests_of_one_iteration() {
        let (admission, ticket) = (&mut RequestAdmission::default(), &mut AdmissionTicket::default());
        admission.record_requests(Time(0), REQUESTS_PER_ITERATION_MAX);
        assert!(!try_submit(admission, Time(10), ticket));
        for waited_us in [70, 0] {
            let _ = admission.end_iteration();
            for _ in 0..2 {
                assert!(try_submit(admission, Time(80), ticket));
                assert_eq!(admission.waited.as_micros(), waited_us);
            }
        }
    }

    #[test]
    fn admission_is_fair_whatever_the_polling_order() {
        let (mut admission, mut clients) = (
            RequestAdmission::default(),
            vec![(AdmissionTicket::default(), 0); 4 * REQUESTS_PER_ITERATION_MAX],
        );
        for _ in 0..12 {
            for (ticket, served) in &mut clients {
                *served += u32::from(try_submit(&mut admission, Time(0), ticket));
            }
            assert!(admission.end_iteration());
        }
        assert!(clients.iter().all(|(_, served)| *served == 3));
    }

    #[test]
    fn a_slow_node_wakes_few_connections_until_it_is_fast_again() {
        let (admission, later) = (&mut RequestAdmission::default(), Time(1) + ITERATION_TIME_MAX);
        assert!(try_submit(admission, Time(0), &mut AdmissionTicket::default()));
        assert!((0..1000).all(|_| !try_submit(admission, later, &mut AdmissionTicket::default())));
        for woken in [2, 4, 8] {
            let waiting = admission.waiting.len();
            assert!(admission.end_iteration());
            assert_eq!(waiting - admission.waiting.len(), woken);
        }
    }

    #[test]
    fn a_woken_client_goes_first_and_a_departed_one_does_not_block_the_queue() {
        let (admission, [mut a, mut b]) = (&mut RequestAdmission::default(), [AdmissionTicket::default(); 2]);
        let (now, later) = (Time(0), Time(1) + ITERATION_TIME_MAX);
        assert!(
            try_submit(admission, now, &mut a)
                && !try_submit(admission, later, &mut a)
                && admission.end_iteration()
        );
        assert!(
            !try_submit(admission, later, &mut b)
                && try_submit(admission, later, &mut a)
                && try_submit(admission, later, &mut a)
        );
        assert!(try_submit(admission, later, &mut AdmissionTicket::with_priority()));
        assert!(admission.end_iteration() && !admission.end_iteration());
        assert!(try_submit(admission, later, &mut a));
    }
}
