//! Admission control: each event-loop iteration has a request budget, and clients beyond it wait in FIFO order.
//!
//! Invariants:
//! 1. While any connection waits, new arrivals queue behind it. Clients that were just answered cannot take
//!    the whole budget again.
//! 2. An iteration wakes no more connections than the next one can admit.

use core::task::{Poll, Waker};
use core::time::Duration;
use ring::Time;
use std::collections::BTreeMap;

/// Client requests admitted per iteration.
const REQUESTS_PER_TURN_MAX: usize = 512;
/// Admission stops after this time, because the core's output, including ping replies, is waiting.
const TURN_TIME_MAX: Duration = Duration::from_millis(5);

/// A connection's position in admission control.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Ticket {
    /// Its number in the queue, while it waits.
    number: Option<u64>,
    /// The iteration in which it was last admitted.
    turn: Option<u64>,
    goes_ahead: bool,
}

impl Ticket {
    /// A ticket for a task that submits for many clients in sequence. It waits only if the budget is spent.
    pub(crate) fn ahead() -> Ticket {
        Ticket { goes_ahead: true, ..Ticket::default() }
    }
}

#[derive(Debug, Default)]
pub(super) struct Intake {
    turn: u64,
    /// Requests admitted in this iteration, and the time of the first.
    taken: usize,
    since: Time,
    waiting: BTreeMap<u64, Waker>,
    number_last: u64,
    /// If set, this iteration is reserved for queue numbers up to this one.
    called: Option<u64>,
}

impl Intake {
    /// Ready if this connection may submit now. Otherwise it is queued and woken later.
    pub(super) fn poll_room(&mut self, now: Time, ticket: &mut Ticket, waker: &Waker) -> Poll<()> {
        let has_room =
            self.taken == 0 || self.taken < REQUESTS_PER_TURN_MAX && now.since(self.since) <= TURN_TIME_MAX;
        let is_called = |last| ticket.turn == Some(self.turn) || ticket.number.is_some_and(|n| n <= last);
        if has_room && (ticket.goes_ahead || self.called.is_none_or(is_called)) {
            (ticket.number, ticket.turn) = (None, Some(self.turn));
            return Poll::Ready(());
        }
        let number = *ticket.number.get_or_insert_with(|| {
            self.number_last += 1;
            self.number_last
        });
        self.waiting.insert(number, waker.clone());
        Poll::Pending
    }

    /// Counts a request against this iteration's budget.
    pub(super) fn took(&mut self, now: Time) {
        if self.taken == 0 {
            self.since = now;
        }
        self.taken += 1;
    }

    /// Wakes the head of the queue. If true, another iteration must follow even if nothing is submitted.
    #[must_use]
    pub(super) fn end_turn(&mut self) -> bool {
        (self.turn, self.taken, self.called) = (self.turn + 1, 0, None);
        for (number, waker) in core::iter::from_fn(|| self.waiting.pop_first()).take(REQUESTS_PER_TURN_MAX) {
            self.called = Some(number);
            waker.wake();
        }
        self.called.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asks(intake: &mut Intake, now: Time, ticket: &mut Ticket) -> bool {
        intake.poll_room(now, ticket, Waker::noop()).map(|()| intake.took(now)).is_ready()
    }

    #[test]
    fn all_are_served_equally_though_the_same_ones_always_ask_first() {
        let (mut intake, mut clients) =
            (Intake::default(), vec![(Ticket::default(), 0); 4 * REQUESTS_PER_TURN_MAX]);
        for _ in 0..12 {
            for (ticket, served) in &mut clients {
                *served += u32::from(asks(&mut intake, Time(0), ticket));
            }
            assert!(intake.end_turn());
        }
        assert!(clients.iter().all(|(_, served)| *served == 3));
    }

    #[test]
    fn who_is_called_asks_until_the_time_of_the_turn_is_over_and_who_has_gone_holds_up_nobody() {
        let (intake, [mut a, mut b]) = (&mut Intake::default(), [Ticket::default(); 2]);
        let (now, later) = (Time(0), Time(1) + TURN_TIME_MAX);
        assert!(asks(intake, now, &mut a) && !asks(intake, later, &mut a) && intake.end_turn());
        assert!(!asks(intake, later, &mut b) && asks(intake, later, &mut a) && asks(intake, later, &mut a));
        assert!(asks(intake, later, &mut Ticket::ahead()));
        assert!(intake.end_turn() && !intake.end_turn());
        assert!(asks(intake, later, &mut a));
    }
}
