//! Compares the resident size of the process with what the budget counts, and acts on the difference.
//!
//! When memory that nothing counts has grown, a *pass* of the [`Defragmenter`] returns it to the system. What
//! remains above a tolerance is the *excess*, which makes the budget admit fewer large calls at once. If the
//! process exceeds its limit all the same, the core delays the writes that add data, which is a *pause*. Each
//! reading also applies the machine's [supply](crate::supply): if other processes leave too little memory,
//! some of the memory for data is *withheld*.
//!
//! Invariants:
//! 1. The resident size never reduces the memory for data, and costs no history. A pause of growth ends
//!    before a write's deadline.
//! 2. A process that does not grow is not slowed, however large it is.

use crate::allocator;
use crate::budget::{Budget, PROGRAM_BYTES};
use crate::defragmenter::Defragmenter;
use crate::supply::SupplyWatch;
use core::time::Duration;
use dht::Core;
use errors::rounded_size_text;
use platform::IS_DEBUG_BUILD;
use ring::{Time, to_u64};
use tracing::{debug, info};

/// The process may exceed the limit by this much. The rest of [`PROGRAM_BYTES`] is for the writes that are
/// under way by then.
const TOLERATED_BYTES: usize = PROGRAM_BYTES / 4 * 3 + DEBUG_CODE_BYTES;
/// The code of a debug build takes this much more.
const DEBUG_CODE_BYTES: usize = if IS_DEBUG_BUILD { 56 << 20 } else { 0 };
/// The time between two readings, near the limit and far from it.
const READING_INTERVAL_MIN: Duration = Duration::from_millis(10);
const READING_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The spare memory of a machine is read often enough for so many nodes that grow at once.
const SHARING_NODES: usize = 4;
/// Growth by less than this fraction of the limit, or less than [`STEP_BYTES_MIN`], is worth neither a pass
/// nor another pause.
const STEP_DIVISOR: usize = 64;
const STEP_BYTES_MIN: usize = 8 << 20;
/// The next pass waits for this multiple of the time that one has taken, and at least for [`REST_MIN`].
const REST_FACTOR: u32 = 2;
const REST_MIN: Duration = Duration::from_millis(50);
/// A pause lasts for at most this fraction of an operation's deadline.
const PAUSE_DIVISOR: u32 = 5;
/// The least time between two pauses. It is longer than a gateway's backoff, so each write that has waited
/// gets its turn.
const PAUSE_GAP: Duration = Duration::from_millis(200);
/// A raised ceiling follows a process that shrinks after this long, so that one whose size swings is not
/// paused at each swing.
const CEILING_KEPT_FOR: Duration = Duration::from_secs(10);
/// A smaller excess replaces a larger one after this long.
const EXCESS_KEPT_FOR: Duration = Duration::from_secs(1);
/// How often a node near its limit shrinks its queues. Under steady load they grow again, which copies them.
const SHRINK_INTERVAL: Duration = Duration::from_secs(1);

/// One measurement of the resident size. `counted_bytes` is what the core and the budget account for, and
/// `live_bytes` is the live data within that.
#[derive(Clone, Copy, Debug)]
struct Reading {
    limit_bytes: usize,
    resident_bytes: usize,
    counted_bytes: usize,
    live_bytes: usize,
}

impl Reading {
    fn take(core: &dyn Core, budget: &Budget) -> Option<Reading> {
        let usage = core.memory_usage();
        Some(Reading {
            limit_bytes: budget.limits().memory_bytes,
            resident_bytes: allocator::resident_bytes_of_node()?,
            counted_bytes: usage.total_bytes() + usage.transaction_bytes + budget.held(),
            live_bytes: usage.live_bytes,
        })
    }

    fn uncounted_bytes(self) -> usize {
        self.resident_bytes.saturating_sub(self.counted_bytes)
    }

    fn room_bytes(self) -> usize {
        self.limit_bytes.saturating_sub(self.resident_bytes)
    }

    fn resident_bytes_max(self) -> usize {
        self.limit_bytes.saturating_add(TOLERATED_BYTES)
    }

    fn is_near_limit(self) -> bool {
        self.resident_bytes >= allocator::trim_above_bytes(self.limit_bytes)
    }

    /// By how much the process would exceed its tolerated size if calls took all free memory.
    fn excess_bytes(self) -> usize {
        // Further from the limit, the uncounted memory includes freed blocks, which the next calls reuse.
        if self.is_near_limit() { self.uncounted_bytes().saturating_sub(TOLERATED_BYTES) } else { 0 }
    }

    fn step_bytes(self) -> usize {
        (self.limit_bytes / STEP_DIVISOR).max(STEP_BYTES_MIN)
    }

    /// Whether the memory that a pass may return exceeds the room that is left. So a node far from its limit
    /// is left alone. `residue_bytes` is the uncounted memory that the last pass could not return.
    fn is_worth_a_pass(self, residue_bytes: usize) -> bool {
        let gain_bytes = self.uncounted_bytes().saturating_sub(residue_bytes.max(TOLERATED_BYTES));
        gain_bytes > self.room_bytes().max(self.step_bytes())
    }
}

/// Decides when growth pauses. If a pause does not help, the process may grow by another step before the
/// next.
#[derive(Debug, Default)]
struct Pauses {
    /// The size at which the next pause begins, if that is above the limit.
    ceiling_bytes: usize,
    ceiling_set_at: Time,
    paused_since: Option<Time>,
    next_pause_at: Time,
}

impl Pauses {
    /// Returns whether growth is paused. A pause begins when the process is over its ceiling. It ends after
    /// `pause_max`, or once the process is back below and no pass runs (`has_pass`), because most pages
    /// become free at the end of a pass.
    fn update(&mut self, now: Time, reading: Reading, has_pass: bool, pause_max: Duration) -> bool {
        let next_ceiling_bytes = reading.resident_bytes + reading.step_bytes();
        if now.since(self.ceiling_set_at) >= CEILING_KEPT_FOR {
            (self.ceiling_bytes, self.ceiling_set_at) = (self.ceiling_bytes.min(next_ceiling_bytes), now);
        }
        let is_over = reading.resident_bytes > self.ceiling_bytes.max(reading.resident_bytes_max());
        match self.paused_since {
            None if is_over && now >= self.next_pause_at => self.paused_since = Some(now),
            Some(since) if !(is_over || has_pass) || now.since(since) >= pause_max => {
                (self.paused_since, self.next_pause_at) = (None, now + PAUSE_GAP);
                if is_over {
                    (self.ceiling_bytes, self.ceiling_set_at) = (next_ceiling_bytes, now);
                    let [resident, counted] = [reading.resident_bytes, reading.counted_bytes]
                        .map(|bytes| rounded_size_text(to_u64(bytes)));
                    info!(%resident, %counted, "the process exceeds --max-memory, so new data is accepted more slowly");
                }
            }
            None | Some(_) => {}
        }
        self.paused_since.is_some()
    }
}

/// The highest [`Reading::excess_bytes`] of late.
///
/// Grants come before their allocations, so a reading understates the excess just when a burst of large calls
/// is being admitted.
#[derive(Debug, Default)]
struct RecentExcess {
    bytes: usize,
    read_at: Time,
}

impl RecentExcess {
    fn update(&mut self, now: Time, bytes: usize) -> usize {
        if bytes >= self.bytes || now.since(self.read_at) >= EXCESS_KEPT_FOR {
            *self = RecentExcess { bytes, read_at: now };
        }
        self.bytes
    }
}

/// Watches the resident size for an event loop.
#[derive(Debug, Default)]
pub(crate) struct ResidentWatch {
    next_reading_at: Time,
    /// The pass in progress, and when it began.
    pass: Option<(Defragmenter, Time)>,
    next_pass_at: Time,
    next_shrink_at: Time,
    /// The uncounted memory that the last pass has left.
    residue_bytes: usize,
    excess: RecentExcess,
    pauses: Pauses,
    supply: SupplyWatch,
}

impl ResidentWatch {
    /// Ends an iteration of the event loop. Returns whether it has work for the next one.
    #[inline]
    pub(crate) fn poll(&mut self, now: Time, core: &mut dyn Core, budget: &Budget) -> bool {
        if now >= self.next_reading_at {
            self.read(now, core, budget);
        }
        // `step` does a bounded piece of the pass, and returns true when the pass is complete.
        if let Some((_, began)) = self.pass.take_if(|(pass, _)| pass.step(core)) {
            self.end_pass(now, now.since(began), core, budget);
        }
        self.pass.is_some()
    }

    /// Whether it is time to free the room that queues have kept from a burst. A node far from its limit
    /// keeps it for the next.
    #[inline]
    pub(crate) fn take_turn_to_shrink(&mut self, now: Time) -> bool {
        let is_due = allocator::is_near_limit() && now >= self.next_shrink_at;
        if is_due {
            self.next_shrink_at = now + SHRINK_INTERVAL;
        }
        is_due
    }

    #[cold]
    fn read(&mut self, now: Time, core: &mut dyn Core, budget: &Budget) {
        self.next_reading_at = now + READING_INTERVAL_MAX;
        // A thread returns freed memory when it parks, which a busy thread never does.
        allocator::trim();
        let Some(reading) = Reading::take(core, budget) else { return };
        allocator::set_near_limit(reading.is_near_limit());
        // The residue shrinks with the process: it is at most the resident memory that is not live data. The
        // other counted memory need not be resident, because log entries share their values with the live
        // data, and grants come before their allocations.
        self.residue_bytes =
            self.residue_bytes.min(reading.resident_bytes.saturating_sub(reading.live_bytes));

        let (mut room_bytes, mut is_worth_a_pass) =
            (reading.room_bytes(), reading.is_worth_a_pass(self.residue_bytes));
        // Only a limit that is given as a percentage gives way to other processes.
        if budget.limits().is_memory_shared
            && let Some(supply) = self.supply.read()
        {
            // The uncounted memory that has appeared since the last pass is taken to be gaps in the heap.
            let gap_bytes = reading.uncounted_bytes().saturating_sub(self.residue_bytes);
            let data_bytes_max = supply.data_bytes_max(reading.counted_bytes, gap_bytes);
            let withheld_bytes = budget.limits().data_bytes_max().saturating_sub(data_bytes_max);
            budget.set_withheld_bytes(withheld_bytes);
            self.supply.log_change(supply, withheld_bytes > 0);
            allocator::set_limit(
                reading.limit_bytes.min(reading.resident_bytes.saturating_add(supply.spare_bytes())),
            );
            room_bytes = room_bytes.min(supply.spare_bytes() / SHARING_NODES);
            is_worth_a_pass |= withheld_bytes > 0 && supply.is_worth_a_pass(gap_bytes);
        }
        // A node hardly grows faster than a byte in a nanosecond.
        let safe_for = Duration::from_nanos(to_u64(room_bytes));
        self.next_reading_at = now + safe_for.clamp(READING_INTERVAL_MIN, READING_INTERVAL_MAX);

        budget.set_excess_bytes(self.excess.update(now, reading.excess_bytes()));
        let pause_max = budget.limits().operation_deadline / PAUSE_DIVISOR;
        let is_paused = self.pauses.update(now, reading, self.pass.is_some(), pause_max);
        core.set_growth_paused(is_paused);

        if self.pass.is_some() || now < self.next_pass_at {
            return;
        }
        if is_paused || is_worth_a_pass {
            self.pass = Some((Defragmenter::default(), now));
        }
    }

    #[cold]
    fn end_pass(&mut self, now: Time, took: Duration, core: &dyn Core, budget: &Budget) {
        allocator::release();
        self.residue_bytes = Reading::take(core, budget).map_or(0, Reading::uncounted_bytes);
        (self.next_reading_at, self.next_pass_at) = (now, now + (took * REST_FACTOR).max(REST_MIN));
        debug!(?took, uncounted_bytes = self.residue_bytes, "defragmented the memory");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    const PAUSE_MAX: Duration = Duration::from_secs(1);

    /// A reading of a node whose limit is 1000 MiB.
    fn reading(resident_mib: usize, counted_mib: usize) -> Reading {
        let (resident_bytes, counted_bytes) = (resident_mib * MIB, counted_mib * MIB);
        Reading { limit_bytes: 1000 * MIB, resident_bytes, counted_bytes, live_bytes: counted_bytes }
    }

    /// The milliseconds of each pause in a minute, in which the process has this size at each time.
    fn pauses_ms(resident_mib: impl Fn(u64) -> usize) -> Vec<usize> {
        let mut pauses = Pauses::default();
        let update =
            |ms| pauses.update(Time::from_millis(ms), reading(resident_mib(ms), 900), false, PAUSE_MAX);
        let is_paused: Vec<bool> = (0..60_000).map(update).collect();
        is_paused.split(|is_paused| !is_paused).map(<[bool]>::len).filter(|ms| *ms > 0).collect()
    }

    #[test]
    fn a_pass_needs_more_waste_than_there_is_room_and_than_the_last_pass_has_left() {
        assert!(reading(900, 450).is_worth_a_pass(0));
        assert!(!reading(400, 100).is_worth_a_pass(0));
        assert!(!reading(1000, 970).is_worth_a_pass(0));
        assert!(!reading(1000, 890).is_worth_a_pass(100 * MIB));
        assert!(reading(1000, 870).is_worth_a_pass(100 * MIB));
    }

    #[test]
    fn uncounted_memory_is_taken_from_calls_only_near_the_limit() {
        assert_eq!(reading(1010, 910).excess_bytes(), 100 * MIB - TOLERATED_BYTES);
        assert_eq!(reading(970, 950).excess_bytes(), 0);
        assert_eq!(reading(700, 400).excess_bytes(), 0);
    }

    #[test]
    fn the_excess_rises_at_once_but_outlasts_the_grants_of_a_burst() {
        let mut excess = RecentExcess::default();
        let readings = [(0, 30), (10, 35), (20, 15), (1000, 20), (1010, 20)];
        assert_eq!(
            readings.map(|(ms, bytes)| excess.update(Time::from_millis(ms), bytes)),
            [30, 35, 35, 35, 20]
        );
    }

    #[test]
    fn growth_pauses_only_above_the_limit_and_until_the_process_has_shrunk() {
        assert!(pauses_ms(|_| 1000 + TOLERATED_BYTES / MIB).is_empty());
        assert_eq!(pauses_ms(|ms| if ms < 300 { 1100 } else { 900 }), [300]);
    }

    #[test]
    fn a_pause_awaits_the_end_of_a_pass_but_only_for_its_time() {
        let mut pauses = Pauses::default();
        let is_paused = [(0, 1100), (500, 900), (1000, 900)]
            .map(|(ms, mib)| pauses.update(Time::from_millis(ms), reading(mib, 900), true, PAUSE_MAX));
        assert_eq!(is_paused, [true, true, false]);
    }

    #[test]
    fn a_process_that_stays_too_large_is_paused_once_and_one_that_swings_rarely() {
        assert_eq!(pauses_ms(|_| 1100), [1000]);
        let pauses = pauses_ms(|ms| if ms % 1700 < 1200 { 1100 } else { 900 });
        assert!((1..=6).contains(&pauses.len()), "{pauses:?}");
    }

    #[test]
    fn a_process_that_keeps_growing_is_paused_again_and_again_but_never_for_long() {
        let pauses = pauses_ms(|ms| 1100 + usize::try_from(ms).unwrap());
        assert_eq!(pauses, [1000; 50]);
    }

    #[test]
    fn a_process_that_was_small_for_a_while_is_paused_at_the_limit_again() {
        let resident_mib = |ms| if (2000..30_000).contains(&ms) { 900 } else { 1100 };
        assert_eq!(pauses_ms(resident_mib), [1000, 1000]);
    }
}
