//! The problems that `status` reports, one sentence each.

use crate::Api;
use crate::error::AWAITED_RESTORE_FIX;
use crate::finding_kind::{Finding, FindingKind};
use crate::info::ServerInfo;
use crate::{availability, closure, durability, memory};
use errors::count_text;
use messages::api::{Closure, Degradation, MemberView, NodeStatus, Phase};
use runtime::peer::{PACKETS_FIX, PeerError};

/// All findings, with the worst first. The caller supplies the one about quotas, because that can take a call
/// to every member.
pub(crate) fn all(
    api: &Api,
    s: &NodeStatus,
    members: &[MemberView],
    quotas: Option<Finding>,
) -> Vec<Finding> {
    let info = &api.info;
    let mut out = Vec::from_iter(
        (s.phase != Phase::Member).then(|| FindingKind::NotMember.with(info.phase_sentence(s.phase))),
    );
    out.extend(findings(s));
    if let Some(standby) = api.standby_status(s) {
        // Being closed is a standby's purpose.
        out.retain(|finding| finding.kind != FindingKind::AwaitingRestore);
        out.extend(crate::backup::standby::report::findings(&standby));
    }
    out.extend(api.not_a_standby_finding(s));
    out.extend(info.disk.iter().flat_map(|disk| durability::disk_findings(disk)));
    out.extend(memory::findings(s, members, info));
    out.extend(
        // A lockout is a release or a security setting that keeps this node from all others.
        info.lockout(s).map(|text| FindingKind::LockedOut.with(text)).or_else(|| tls_mismatch(members, info)),
    );
    out.extend(info.setting_findings.iter().cloned().map(|text| FindingKind::UnsafeSetting.with(text)));
    if s.degraded.is_empty() {
        // If the MTU problem affects all members equally, none is degraded, so the transport reports it.
        let problems = info.peers.iter().flat_map(|p| p.problems());
        let mtu_problems = problems.filter(|p| matches!(p, PeerError::Packets { .. }));
        out.extend(mtu_problems.map(|p| FindingKind::SmallPackets.with(format!("{p}: {PACKETS_FIX}"))));
    }
    out.extend(api.backup_findings(s));
    out.extend(quotas);
    out.extend(api.administration.member_reports.findings(info));
    out.sort_by_key(|finding| core::cmp::Reverse(finding.kind.severity()));
    out
}

/// The first member whose TLS settings do not match this node's.
fn tls_mismatch(members: &[MemberView], info: &ServerInfo) -> Option<Finding> {
    let is_member = |addr| members.iter().any(|member| member.info.node.addr == addr);
    let problems = info.peers.as_ref()?.problems();
    let problem =
        problems.iter().find(|p| matches!(p, PeerError::Security { addr, .. } if is_member(*addr)))?;
    Some(FindingKind::TlsMismatch.with(format!("{problem}; {}", problem.fix())))
}

/// The findings that follow from the core's status.
fn findings(s: &NodeStatus) -> Vec<Finding> {
    let mut out = Vec::new();
    // A partition without a quorum is either *without voters*, if too many of its members are known to be
    // down, or *unclaimed*, if they are not but elect no leader.
    if s.phase == Phase::Member && s.partitions_without_voters() > 0 {
        out.push(FindingKind::NoQuorum.with(format!(
            "{} of {} partitions have no quorum: their keys cannot be read or written; bring their members back, or see \
             'kvnode salvage --help'",
            s.partitions_without_voters(), s.partitions
        )));
    }
    if s.phase == Phase::Member && s.availability.partitions_unclaimed > 0 {
        out.push(FindingKind::NoQuorum.with(format!(
            "{} of {} partitions have no quorum that elects a leader: their keys cannot be read or written; check the members \
             and their links with 'kvnode members', and if members were lost, see 'kvnode salvage --help'",
            s.availability.partitions_unclaimed, s.partitions
        )));
    }
    if s.availability.awaits_restore {
        out.push(
            FindingKind::AwaitingRestore
                .with(format!("the ring awaits a restore, and serves no client: {AWAITED_RESTORE_FIX}")),
        );
    }
    if let Some(why) = s.availability.closure {
        let (cause, fix) = (closure::cause(why), closure::fix(why));
        out.push(FindingKind::Closed.with(format!("this node serves no client, because {cause}: {fix}")));
    }
    // A dead member stays in the table for a while, but is no problem once its replicas are replaced.
    if s.members_suspected > 0 || s.members_lost > 0 && !s.is_fully_replicated {
        let verb = if s.members_lost == 1 { "does" } else { "do" };
        // Suspected members are counted both as alive and as lost.
        let all = s.members_lost + s.members_alive - s.members_suspected;
        out.push(FindingKind::MemberLost.with(format!("{} of {all} members {verb} not respond: 'kvnode members' shows which; check their processes and the network", s.members_lost)));
    }
    // If the partitions without a quorum account for all under-replicated ones, the advice below would be
    // wrong, because new nodes cannot replace their members.
    let is_all_lost = s.partitions_without_quorum >= s.availability.partitions_under_replicated.max(1);
    if s.phase == Phase::Member && !s.is_fully_replicated && !is_all_lost {
        let fix = match s.members_lost + s.durability.absent.len() {
            0 => "wait while the ring copies them, and add nodes if that number does not fall",
            _ => "bring the missing members back, or add nodes to replace them",
        };
        out.push(FindingKind::UnderReplicated.with(format!(
            "some keys have fewer than {}, in {} of {} partitions: {fix}",
            count_text(s.replication_factor, "replica"),
            s.availability.partitions_under_replicated,
            s.partitions
        )));
    }
    out.extend(availability::findings(s));
    out.extend(crate::verify::findings(s));
    out.extend(s.degraded.iter().map(|(n, why)| match why {
        Degradation::Slow => FindingKind::MemberSlow.with(format!(
            "{} is much slower than the other members and leads no partitions: give it more CPU",
            n.addr
        )),
        Degradation::SmallPackets(size) => FindingKind::SmallPackets.with(format!(
            "only packets up to {size} bytes reach {}, so it leads no partitions: {PACKETS_FIX}",
            n.addr
        )),
    }));
    // If this node has yielded to the other ring, the finding `Closed` has reported that ring already.
    if let Some(ring) = s.foreign_ring
        && s.availability.closure != Some(Closure::Yielded { to: ring })
    {
        out.push(FindingKind::SplitBrain.with(format!("split brain: another ring, {ring}, answers at an address of this ring: the log names it; see 'kvnode dissolve --help'")));
    }
    out.extend(durability::findings(s));
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::{NodeId, NodeRef, RingId};
    use std::assert_matches;
    use std::net::SocketAddr;

    fn findings(s: &NodeStatus) -> Vec<String> {
        super::findings(s).into_iter().map(|finding| finding.text).collect()
    }

    fn status(lost: usize, suspected: usize, is_fully_replicated: bool) -> NodeStatus {
        NodeStatus {
            node: NodeRef { id: NodeId(1), addr: SocketAddr::from(([127, 0, 0, 1], 14195)) },
            phase: Phase::Member,
            ring: None,
            replication_factor: 3,
            space: ring::Space::new(3).expect("a valid factor"),
            placement_rule: ring::layout::PlacementRule::Successors,
            holders: 4,
            members_alive: 4,
            members_lost: lost,
            members_suspected: suspected,
            degraded: Vec::new(),
            partitions: 1,
            partitions_without_quorum: 0,
            partitions_awaited: 0,
            tolerated_failures: 1,
            is_fully_replicated,
            keys: 0,
            leases: 0,
            writes_refused: 0,
            bytes: 0,
            bytes_max: 1,
            replicas: 1,
            operations_open: 0,
            foreign_ring: None,
            recovery_epoch: 0,
            durability: Default::default(),
            zones: Default::default(),
            availability: Default::default(),
            links: Vec::new(),
            transfers: Vec::new(),
        }
    }

    #[test]
    fn an_absent_member_stays_a_finding_after_its_replicas_are_replaced() {
        let mut s = status(1, 0, true);
        s.durability.absent.push(s.node);
        assert_matches!(&findings(&s)[..], [f] if f.contains(&format!("'kvnode remove {}'", s.node.id)));
    }

    #[test]
    fn a_node_without_a_quorum_is_not_told_to_remove_the_others() {
        let mut s = status(1, 0, true);
        s.durability.absent.push(s.node);
        s.partitions_without_quorum = 1;
        let findings = findings(&s).join("\n");
        assert!(findings.contains("cut off") && !findings.contains("kvnode remove"), "{findings}");
    }

    #[test]
    fn volatile_partitions_are_a_finding_only_in_a_ring_with_durable_members() {
        let mut s = status(0, 0, true);
        (s.ring, s.durability.partitions_volatile) = (Some(RingId(1)), 1);
        assert!(findings(&s).is_empty());
        s.durability.members_durable = 1;
        assert_matches!(&findings(&s)[..], [f] if f.starts_with("1 of 1 partitions"));
    }

    #[test]
    fn a_lost_member_is_a_finding_until_its_replicas_are_replaced() {
        let problems = |s| {
            findings(&s).iter().filter_map(|f| Some(f.split_once(": ")?.0.to_owned())).collect::<Vec<_>>()
        };
        assert_eq!(problems(status(1, 1, true)), ["1 of 4 members does not respond"]);
        let mut lost = status(1, 0, false);
        lost.availability.partitions_under_replicated = 1;
        let of_loss =
            ["1 of 5 members does not respond", "some keys have fewer than 3 replicas, in 1 of 1 partitions"];
        assert_eq!(problems(lost), of_loss);
        assert!(findings(&status(1, 0, true)).is_empty());
    }
}
