//! Finds the members that should not lead: the *degraded* ones, which are slow or get only small packets
//! through, and a node at which a link has its bottleneck.
//!
//! Invariant: degradation is relative to the other members. If all nodes are equally delayed, as on a busy
//! machine, none is slow. Likewise, none is degraded if large packets reach no node.

use super::MemberInfo;
use crate::ident::{NodeId, NodeRef};
use std::collections::BTreeSet;

/// A member is slow if its scheduling delay is at least this, and at least `SLOW_FACTOR` times the median.
const SLOW_DELAY_MS: u16 = 32;
const SLOW_FACTOR: u16 = 4;

/// Why a member should not lead: it would slow down every partition that it led.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degradation {
    /// It gets much less CPU time than the other members.
    Slow,
    /// Only packets of up to this many bytes get through between it and most peers.
    SmallPackets(u16),
}

/// The members with a scheduling delay far above the median, or with a packet size limit that most lack.
pub fn find_degraded<'a>(all: impl Iterator<Item = &'a MemberInfo> + Clone) -> Vec<(NodeRef, Degradation)> {
    // A `packet_bytes_max` of 0 means that no limit was detected.
    if all.clone().all(|m| m.scheduling_delay_ms < SLOW_DELAY_MS && m.packet_bytes_max == 0) {
        return Vec::new();
    }
    let mut delays: Vec<u16> = all.clone().map(|m| m.scheduling_delay_ms).collect();
    delays.sort_unstable();
    let median = delays.get(delays.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    // The members with such a limit. They are degraded only while they are a minority.
    let narrow = all.clone().filter(|m| m.packet_bytes_max > 0).count();
    let why = |m: &MemberInfo| {
        if m.packet_bytes_max > 0 && narrow * 2 < delays.len() {
            return Some(Degradation::SmallPackets(m.packet_bytes_max));
        }
        (m.scheduling_delay_ms >= SLOW_DELAY_MS && m.scheduling_delay_ms / SLOW_FACTOR >= median)
            .then_some(Degradation::Slow)
    };
    all.filter_map(|m| Some((m.node, why(m)?))).collect()
}

/// Whether the bottleneck of some full link is at this node. A link is full if it has a lasting backlog, and
/// `links` has the sender and the receiver of each.
///
/// The bottleneck is at the end that has full links with more members. In a tie it is at the receiver, since
/// the sender's other followers get the same entries.
pub fn is_behind_full_link(me: NodeId, links: &[(NodeId, NodeId)]) -> bool {
    let peers = |id: NodeId| {
        let both_ways = links.iter().flat_map(|(from, to)| [(*from, *to), (*to, *from)]);
        both_ways.filter(|link| link.0 == id).collect::<BTreeSet<_>>().len()
    };
    let own = peers(me);
    links.iter().any(|(from, to)| *from == me && own > peers(*to) || *to == me && own >= peers(*from))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The indexes of the degraded members, given each member's delay and packet size limit.
    fn degraded_of(all: &[(u16, u16)]) -> Vec<(u64, Degradation)> {
        let member_info = |(i, (delay_ms, packet_bytes)): (u64, &(u16, u16))| MemberInfo {
            scheduling_delay_ms: *delay_ms,
            packet_bytes_max: *packet_bytes,
            ..MemberInfo::new(NodeRef { id: NodeId(i), addr: ([127, 0, 0, 1], 1).into() })
        };
        let all: Vec<MemberInfo> = (0..).zip(all).map(member_info).collect();
        find_degraded(all.iter()).into_iter().map(|(n, why)| (n.id.0, why)).collect()
    }

    fn slow_of(delays_ms: &[u16]) -> Vec<u64> {
        let all: Vec<(u16, u16)> = delays_ms.iter().map(|delay| (*delay, 0)).collect();
        degraded_of(&all).into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn a_full_link_is_blamed_on_the_end_that_has_more_of_them() {
        let blamed = |links: &[(u64, u64)]| {
            let links: Vec<_> = links.iter().map(|(from, to)| (NodeId(*from), NodeId(*to))).collect();
            (1..=3).filter(|id| is_behind_full_link(NodeId(*id), &links)).collect::<Vec<_>>()
        };
        assert_eq!(blamed(&[(1, 3)]), [3]);
        assert_eq!(blamed(&[(3, 1), (3, 2)]), [3]);
        assert_eq!(blamed(&[(1, 3), (2, 3), (3, 1)]), [3]);
    }

    #[test]
    fn a_packet_size_limit_degrades_only_a_minority() {
        let small = Degradation::SmallPackets(900);
        assert_eq!(degraded_of(&[(0, 0), (0, 900), (0, 0)]), [(1, small)]);
        assert_eq!(degraded_of(&[(0, 900), (64, 900), (0, 0)]), [(1, Degradation::Slow)]);
        assert_eq!(degraded_of(&[(0, 900), (0, 900)]), []);
    }

    #[test]
    fn a_member_is_slow_only_relative_to_the_median() {
        assert_eq!(slow_of(&[0, 0, 32]), [2]);
        assert_eq!(slow_of(&[0, 0, 16]), []);
        assert_eq!(slow_of(&[32, 64, 64]), []);
        assert_eq!(slow_of(&[128, 16, 32]), [0]);
        assert_eq!(slow_of(&[0, 64]), [1]);
        assert_eq!(slow_of(&[64]), []);
    }
}
