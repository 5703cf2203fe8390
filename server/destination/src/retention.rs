//! Decides which of a ring's backups stay.
//!
//! Only periods that have a backup are counted, and the current time is not used. So neither a long pause nor a clock that jumps
//! ahead makes the earlier backups expire.

use crate::name::BackupName;
use core::cmp::Reverse;
use std::collections::BTreeSet;

const RECENT: usize = 12;
/// The length of a period in seconds, and the number of such periods whose last backup stays.
const PERIODS: [(u64, usize); 3] = [(3600, 24), (86_400, 14), (7 * 86_400, 8)];
/// The number of recent losses whose backups stay, and the number of large ones.
const LOSSES: usize = 4;

/// The backups to delete, out of all with their sizes, in the order of their sequence numbers.
pub(crate) fn surplus(all: &[(BackupName, u64)]) -> Vec<BackupName> {
    let names = || all.iter().map(|(name, _)| *name);
    let mut kept: BTreeSet<BackupName> = names().rev().take(RECENT).collect();
    for (length_s, count) in PERIODS {
        let mut periods = BTreeSet::new();
        kept.extend(names().rev().filter(|name| periods.insert(name.time_s / length_s)).take(count));
        if periods.len() < count {
            // A young ring can go back to its start.
            kept.extend(names().next());
        }
    }
    let within_reach = all.partition_point(|(name, _)| Some(name) < kept.first());
    kept.extend(around_losses(&all[within_reach..]));
    names().filter(|name| !kept.contains(name)).collect()
}

/// The last backups before the ring shrank by a quarter, which may have been a mistake. Their successors stay too, as the evidence.
fn around_losses(all: &[(BackupName, u64)]) -> Vec<BackupName> {
    let mut losses: Vec<_> =
        all.windows(2).rev().filter(|pair| pair[1].1 < pair[0].1 - pair[0].1 / 4).collect();
    // A queue that fills and drains all day must not displace a wipe.
    let recent = LOSSES.min(losses.len());
    losses[recent..].sort_by_key(|pair| Reverse(pair[0].1 - pair[1].1));
    losses.into_iter().take(2 * LOSSES).flatten().map(|(name, _)| *name).collect()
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
            let surplus = surplus(all);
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
