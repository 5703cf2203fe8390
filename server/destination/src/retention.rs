//! Decides which of a ring's backups stay: the 12 most recent ones, and the last of each of 24 hours, 14 days
//! and 8 weeks. A *loss* is a shrinking of the ring by more than a quarter, which may have been a mistake.
//! The backups on both sides of the most recent and the largest losses stay too.
//!
//! Only periods that have a backup are counted, and the current time is not used. So neither a long pause nor
//! a clock that jumps ahead makes the earlier backups expire.
//!
//! The rules for full backups ignore deltas. Deltas stay for a day, which is the *window*, and those of a
//! chain in which the ring shrank stay for as long as the last full backup before a loss would.

use crate::name::{BackupName, LossMark};
use core::cmp::Reverse;
use std::collections::BTreeSet;

const RECENT: usize = 12;
/// The length of a period in seconds, and the number of such periods whose last backup stays.
const PERIODS: [(u64, usize); 3] = [(3600, 24), (86_400, 14), (7 * 86_400, 8)];
/// The number of recent losses whose backups stay, and the number of large ones.
const LOSSES: usize = 4;
/// The deltas of at least this time stay.
const WINDOW_S: u64 = 86_400;
/// The time between two bases counts up to this, which is therefore the most that a jump of the clock takes
/// from that window.
const STEP_MAX_S: u64 = 6 * 3600;

/// What stays of a ring's files.
pub(crate) struct Plan {
    /// The full backups to delete, in order, unless they still have deltas.
    pub(crate) surplus: Vec<BackupName>,
    /// The chains from this sequence number on keep their deltas.
    pub(crate) window_start: u64,
    /// The sequence numbers of further chains that keep their deltas, because the ring shrank in or after
    /// them.
    pub(crate) losses: BTreeSet<u64>,
}

/// Decides what stays. `all` has the full backups with their sizes. Each of `marks` says by how much the ring
/// shrank during one chain. Both lists are in the order of their sequence numbers.
pub(crate) fn plan(all: &[(BackupName, u64)], marks: &[LossMark]) -> Plan {
    let names = || all.iter().map(|(name, _)| *name);
    let mut kept: BTreeSet<BackupName> = names().rev().take(RECENT).collect();
    for (length_s, count) in PERIODS {
        let mut periods = BTreeSet::new();
        kept.extend(names().rev().filter(|name| periods.insert(name.time_s / length_s)).take(count));
        if periods.len() < count {
            // The ring is younger than these periods, so its first backup stays too.
            kept.extend(names().next());
        }
    }
    // Only the losses since the oldest backup that stays anyway count. `within_reach` is that backup's index.
    let within_reach = all.partition_point(|(name, _)| Some(name) < kept.first());
    let pairs = || all.windows(2).enumerate().rev().map(|(index, pair)| (index, pair[0], pair[1]));
    let between_bases = pairs()
        .filter(|(index, ..)| *index >= within_reach)
        .filter_map(|(_, before, after)| Some((loss(before.1, after.1)?, [before.0, after.0])));
    // A chain lasts until the next base, so it is within reach if that one is.
    let within_chains =
        pairs().filter(|(index, ..)| index + 1 >= within_reach).filter_map(|(_, base, next)| {
            let index = marks.binary_search_by_key(&base.0.sequence, |mark| mark.sequence).ok()?;
            Some((marks[index].lost, [base.0, next.0]))
        });
    // The backup after a loss stays too, so that the next plan still sees that loss.
    let around_losses = [notable(between_bases), notable(within_chains)].concat();
    kept.extend(around_losses.iter().flatten());
    Plan {
        surplus: names().filter(|name| !kept.contains(name)).collect(),
        window_start: window_start(all),
        losses: around_losses.iter().map(|[before, _]| before.sequence).collect(),
    }
}

/// By how much the ring shrank, if by more than a quarter.
fn loss(before: u64, after: u64) -> Option<u64> {
    (after < before - before / 4).then(|| before - after)
}

/// The largest loss between any of these sizes and a later one.
pub(crate) fn largest_loss(sizes: impl Iterator<Item = u64>) -> Option<u64> {
    let mut peak = 0;
    let losses = sizes.filter_map(|size| {
        peak = size.max(peak);
        loss(peak, size)
    });
    losses.max()
}

/// The most recent and the largest of some losses, which are given with the newest first.
fn notable<T>(losses: impl Iterator<Item = (u64, T)>) -> Vec<T> {
    let mut losses: Vec<_> = losses.collect();
    // The older ones compete by size, so that a queue which fills and drains all day cannot displace a wipe.
    let recent = LOSSES.min(losses.len());
    losses[recent..].sort_by_key(|(lost, _)| Reverse(*lost));
    losses.into_iter().take(2 * LOSSES).map(|(_, loss)| loss).collect()
}

/// The sequence number of the newest backup that is a whole window older than the last, or 0 if none is.
fn window_start(all: &[(BackupName, u64)]) -> u64 {
    let mut age_s = 0;
    let oldest = all.windows(2).rev().find(|pair| {
        age_s += pair[1].0.time_s.saturating_sub(pair[0].0.time_s).min(STEP_MAX_S);
        age_s >= WINDOW_S
    });
    oldest.map_or(0, |pair| pair[0].0.sequence)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    /// Takes backups of these times and sizes, and thins out after each.
    fn take_sized(all: &mut Vec<(BackupName, u64)>, backups: impl Iterator<Item = (u64, u64)>) {
        for (time_s, bytes) in backups {
            let sequence = all.last().map_or(1, |(last, _)| last.sequence + 1);
            all.push((BackupName { ring: ring::RingId(1), sequence, time_s, is_encrypted: false }, bytes));
            let surplus = plan(all, &[]).surplus;
            all.retain(|(name, _)| !surplus.contains(name));
            assert!(all.last().unwrap().0.sequence == sequence && all.len() <= 58 + 4 * LOSSES);
        }
    }

    fn take(all: &mut Vec<BackupName>, times: impl Iterator<Item = u64>) {
        let mut sized = all.iter().map(|name| (*name, 100)).collect();
        take_sized(&mut sized, times.map(|time_s| (time_s, 100)));
        *all = sized.into_iter().map(|(name, _)| name).collect();
        assert!(all.len() <= 58);
    }

    #[test]
    fn the_last_backup_before_a_wipe_stays_as_long_as_the_weekly_ones() {
        let (mut all, wipe_s) = (Vec::new(), 70 * DAY_S + 1800);
        take_sized(
            &mut all,
            (0..70).map(|day| (day * DAY_S, 9000)).chain([(wipe_s, 9001), (wipe_s + 900, 10)]),
        );
        let has_it = |all: &[(BackupName, u64)]| all.iter().any(|(_, bytes)| *bytes == 9001);
        // A queue fills and drains, and later the ring grows beyond its former size.
        take_sized(&mut all, (1..200).map(|hour| (wipe_s + hour * 3600, 10 + hour % 2 * 1000)));
        take_sized(&mut all, (80..115).map(|day| (day * DAY_S, 20_000)));
        assert!(has_it(&all));
        take_sized(&mut all, (115..135).map(|day| (day * DAY_S, 20_000)));
        assert!(!has_it(&all));
    }

    #[test]
    fn the_gaps_between_backups_grow_with_their_age() {
        let (mut all, end_s) = (Vec::new(), 70 * DAY_S);
        take(&mut all, (0..=end_s).step_by(1800));
        assert!((42..56).contains(&((end_s - all[0].time_s) / DAY_S)));
        for pair in all.windows(2) {
            let gap_max_s = match (end_s - pair[0].time_s) / 3600 {
                0..5 => 1800,
                5..23 => 3600,
                23..300 => DAY_S,
                _ => 7 * DAY_S,
            };
            assert!(pair[1].time_s - pair[0].time_s <= gap_max_s, "{pair:?}");
        }
    }

    #[test]
    fn neither_a_burst_nor_a_wrong_clock_displaces_the_daily_backups() {
        for start_s in [0, 110 * DAY_S, 9000 * DAY_S] {
            let mut all = Vec::new();
            take(&mut all, (100..110).map(|day| day * DAY_S));
            let before = all.clone();
            take(&mut all, start_s..start_s + 100);
            assert!(all.starts_with(&before) && all.len() == before.len() + RECENT);
        }
    }
}
