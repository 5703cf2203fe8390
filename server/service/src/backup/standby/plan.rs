//! Chooses how a standby gets from its point towards the newest one in the destination. A *point* here is the
//! source's state at one chain link.
//!
//! A delta from cut A to cut B is right for any state between A and B, because it restates or deletes
//! everything that was touched in that time. A chain goes on while the next base is written, so a standby is
//! usually past that base's cut when the base appears. The standby then goes on with the new chain's deltas,
//! and skips the base.

use crate::backup::role::Point;
use backup::{FileError, Header};
use destination::points::StoredChainLink;
use errors::Diagnostic;
use messages::chain::ChainPosition;

/// The search for the last link before the standby's point reads at most so many headers. It then falls back
/// to a comparison of all data, which is always right.
const HEADERS_MAX: usize = 32;

/// The next step. Each number is a position in the newest chain, whose base is 0.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// The standby holds the newest point, or a later one.
    Stay,
    /// This delta follows the standby's link.
    Next(usize),
    /// This delta begins before the standby's point. If it also ends after that, it can be applied.
    Across(usize),
    /// The standby is loaded from, or compared with, the full backup that the links up to this one make.
    Full(usize),
}

/// Whether the source has gone from one cut to the other, without a restore, a salvage or a repair.
pub(super) fn precedes(earlier: &Header, later: &Header) -> bool {
    let position = |header: &Header| ChainPosition::decode(&header.link.as_ref()?.position);
    // Data directories that were put back reach the same positions again, but later.
    earlier.time_ms <= later.time_ms
        && position(earlier).zip(position(later)).is_some_and(|(earlier, later)| earlier.leads_to(&later))
}

/// Chooses the next step in `links`, the newest chain. `held` is the standby's point, if it has one, and that
/// link's header if it can still be read. There are three cases:
///
/// - The point is in this chain. The next link follows it, but without the header all data is compared.
/// - The point is in another chain. The step crosses over from the last link that precedes it.
/// - Otherwise the standby takes the newest usable link in full, unless that is older than its point.
pub(super) fn choose(
    links: &[StoredChainLink],
    held: Option<(&Point, Option<&Header>)>,
    header_of: impl Fn(&str) -> Result<Header, Diagnostic>,
) -> Result<Plan, Diagnostic> {
    let missing = |link: &StoredChainLink| Diagnostic {
        fix: "wait for it to arrive, or for the source's next full backup".to_owned(),
        ..FileError::Missing.diagnose(&link.name)
    };
    let following = |number: usize, plan: fn(usize) -> Plan| match links.get(number + 1) {
        None => Ok(Plan::Stay),
        Some(next) if next.bytes.is_none() => Err(missing(next)),
        Some(_) => Ok(plan(number + 1)),
    };
    // A link without a size is missing from the destination, so only the links before it can be used.
    let whole = links.iter().take_while(|link| link.bytes.is_some()).count();
    if let Some((point, header)) = held {
        if let Some(number) = links.iter().position(|link| link.name == point.file) {
            return following(number, if header.is_some() { Plan::Next } else { Plan::Full });
        }
        let is_early =
            |link: &StoredChainLink| link.time_s.is_some_and(|time_s| time_s <= point.time_ms / 1000);
        for number in (0..whole).rev().filter(|number| is_early(&links[*number])).take(HEADERS_MAX) {
            let Some(header) = header else { break };
            if precedes(&header_of(&links[number].name)?, header) {
                return following(number, Plan::Across);
            }
        }
    }
    let is_older =
        |link: &StoredChainLink| held.is_some_and(|(point, _)| link.time_s < Some(point.time_ms / 1000));
    match (whole.checked_sub(1).filter(|last| !is_older(&links[*last])), links.get(whole)) {
        (Some(last), _) => Ok(Plan::Full(last)),
        (None, Some(gap)) => Err(missing(gap)),
        (None, None) => Err(older_than_held()),
    }
}

/// A standby never goes back, because it may be all that is left of those writes.
pub(super) fn older_than_held() -> Diagnostic {
    Diagnostic::new(
        errors::BACKUP_NOT_FOUND,
        "the destination has nothing as new as the standby",
        "its newest backups were deleted, or have not arrived",
        "wait for the source's next backup",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use backup::ChainLink;
    use ring::RingId;
    use store::chain::PartitionMark;

    /// The cut at this second, when the log had reached this index.
    fn cut(time_s: u64, index: u64) -> Header {
        let marks = vec![PartitionMark { index, version: index, watermark: index }];
        let position =
            ChainPosition { ring: RingId(1), restores: 0, repairs: [].into(), marks }.encode().into();
        Header {
            time_ms: 1000 * time_s,
            link: Some(ChainLink { position, ..ChainLink::default() }),
            ..Header::default()
        }
    }

    /// Each link is named by its second, which is also its index. The standby is at `held`.
    fn plan(seconds: &[u64], missing: u64, held: Option<(u64, u64)>) -> Result<Plan, &'static str> {
        let link = |s: &u64| StoredChainLink {
            name: s.to_string(),
            time_s: Some(*s),
            bytes: (*s != missing).then_some(1),
        };
        let links: Vec<_> = seconds.iter().map(link).collect();
        let held = held.map(|(time_s, index)| {
            (
                Point { file: time_s.to_string(), time_ms: 1000 * time_s, ..Point::default() },
                cut(time_s, index),
            )
        });
        let header_of = |name: &str| Ok(cut(name.parse().unwrap(), name.parse().unwrap()));
        choose(&links, held.as_ref().map(|(point, header)| (point, Some(header))), header_of)
            .map_err(|e| e.code.code)
    }

    #[test]
    fn a_standby_takes_the_shortest_way_that_is_right() {
        let chain = [10, 20, 30];
        assert_eq!(plan(&chain, 0, None), Ok(Plan::Full(2)));
        assert_eq!(plan(&chain, 0, Some((10, 10))), Ok(Plan::Next(1)));
        assert_eq!(plan(&chain, 0, Some((30, 30))), Ok(Plan::Stay));
        assert_eq!(plan(&chain, 0, Some((25, 25))), Ok(Plan::Across(2)));
        assert_eq!(plan(&chain, 0, Some((35, 35))), Ok(Plan::Stay), "the new chain is older");
        assert_eq!(plan(&chain, 0, Some((5, 5))), Ok(Plan::Full(2)), "the base is later");
        assert_eq!(plan(&chain, 0, Some((5, 25))), Ok(Plan::Full(2)), "the source's disks were put back");
    }

    #[test]
    fn a_standby_waits_for_a_missing_link_and_never_goes_back() {
        let (chain, broken) = ([10, 20, 30], Err(errors::BACKUP_CHAIN_BROKEN.code));
        assert_eq!(plan(&chain, 20, None), Ok(Plan::Full(0)));
        assert_eq!(plan(&chain, 10, None), broken);
        assert_eq!(plan(&chain, 20, Some((10, 10))), broken);
        assert_eq!(plan(&chain, 10, Some((20, 20))), Ok(Plan::Next(2)), "it needs no earlier link");
        assert_eq!(plan(&chain, 20, Some((25, 25))), broken);
        assert_eq!(plan(&chain, 0, Some((40, 1))), Err(errors::BACKUP_NOT_FOUND.code));
    }
}
