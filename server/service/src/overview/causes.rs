//! Groups findings by cause, so that the overview shows one fault once. For example, a lost member is listed
//! with the under-replicated partitions as its consequence.
//!
//! Invariant: a finding whose cause is not reported stands alone, and a cause is as severe as its worst
//! consequence.

use crate::availability::named;
use crate::finding_kind::FindingKind::{
    DiskImpaired, MemberAbsent, MemberFull, MemberLost, NoQuorum, ReplicaStopped, ReplicasRefused,
    UnderReplicated, WritesRefused,
};
use crate::finding_kind::{Finding, FindingKind};
use formats::health::Severity;
use ring::NodeRef;

/// The kinds that can be consequences, each with its causes. A consequence is listed under the first of its
/// causes that is reported.
const CAUSES: [(FindingKind, &[FindingKind]); 4] = [
    (NoQuorum, &[MemberLost, DiskImpaired, ReplicaStopped]),
    (UnderReplicated, &[MemberLost, DiskImpaired, ReplicaStopped, MemberFull, ReplicasRefused]),
    (ReplicasRefused, &[MemberFull, DiskImpaired]),
    (WritesRefused, &[MemberFull, DiskImpaired]),
];

/// A finding, with the findings that follow from it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// The kind of the finding, as in the metric `kvnode_findings`.
    pub kind: &'static str,
    /// The worst severity of the finding and its consequences.
    pub severity: Severity,
    /// What is wrong, and what to do.
    pub text: String,
    /// The consequences, without advice of their own.
    pub consequences: Vec<String>,
}

/// One finding that names all missing members, or `None` if there are none. Only a durable member has to be
/// removed by an operator.
fn loss(missing: &[NodeRef], has_quorum: bool) -> Option<Finding> {
    let names = named(missing, |node| node.addr.to_string())?;
    let problem = match missing {
        [_] => "does not respond: check its process and the network",
        _ => "do not respond: check their processes and the network",
    };
    let removal = match missing {
        // Without a quorum, this node may be the one that is cut off.
        _ if !has_quorum || !missing.iter().any(|node| node.id.is_durable()) => String::new(),
        [node] => format!(", or run 'kvnode remove {}' if it is gone for good", node.id),
        _ => ", or run 'kvnode remove ID' for each that is gone for good".to_owned(),
    };
    Some(MemberLost.with(format!("{names} {problem}{removal}")))
}

/// The causes, worst first. `missing` are the members that the ring waits for. One finding about all of them
/// replaces the separate findings of lost and of absent members.
pub(super) fn group(mut findings: Vec<Finding>, missing: &[NodeRef]) -> Vec<Cause> {
    if let Some(loss) = loss(missing, findings.iter().all(|finding| finding.kind != NoQuorum)) {
        findings.retain(|finding| ![MemberLost, MemberAbsent].contains(&finding.kind));
        findings.insert(0, loss);
    }
    let cause_of = |finding: &Finding| {
        let (_, kinds) = CAUSES.iter().find(|(kind, _)| *kind == finding.kind)?;
        kinds.iter().find_map(|kind| findings.iter().position(|other| other.kind == *kind))
    };
    let mut causes = Vec::new();
    for (index, cause) in findings.iter().enumerate().filter(|(_, finding)| cause_of(finding).is_none()) {
        let (mut severity, mut consequences) = (cause.kind.severity(), Vec::new());
        for Finding { kind, text } in findings.iter().filter(|finding| cause_of(finding) == Some(index)) {
            severity = severity.max(kind.severity());
            // A finding's advice follows its first colon.
            consequences.push(text.split_once(": ").map_or(text.as_str(), |(problem, _)| problem).to_owned());
        }
        causes.push(Cause { kind: cause.kind.name(), severity, text: cause.text.clone(), consequences });
    }
    causes.sort_by_key(|cause| core::cmp::Reverse(cause.severity));
    causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::NodeId;

    fn finding(kind: FindingKind) -> Finding {
        kind.with(format!("{}: advice", kind.name()))
    }

    #[test]
    fn a_missing_member_is_one_finding_as_severe_as_its_consequences() {
        let missing = NodeRef { id: NodeId(1), addr: ([10, 0, 0, 3], 14195).into() };
        let kinds = [NoQuorum, FindingKind::Backup, MemberLost, UnderReplicated, MemberAbsent];
        let [loss, backup] = group(kinds.map(finding).into(), &[missing]).try_into().unwrap();
        assert!(loss.text.starts_with("10.0.0.3:14195 does not respond"), "{loss:?}");
        assert_eq!(loss.consequences, ["no_quorum", "under_replicated"]);
        assert_eq!((loss.severity, backup.text.as_str()), (Severity::Critical, "backup: advice"));
    }

    #[test]
    fn no_combination_of_findings_loses_or_repeats_one() {
        let is_grouped =
            |kind: &&FindingKind| CAUSES.iter().any(|(k, causes)| k == *kind || causes.contains(kind));
        let kinds: Vec<_> = FindingKind::ALL.iter().filter(is_grouped).collect();
        for subset in 0..1_u32 << kinds.len() {
            let chosen = kinds.iter().enumerate().filter(|(i, _)| (subset >> i) & 1 == 1);
            let findings: Vec<_> = chosen.map(|(_, kind)| finding(**kind)).collect();
            let shown: usize =
                group(findings.clone(), &[]).iter().map(|cause| 1 + cause.consequences.len()).sum();
            assert_eq!(shown, findings.len(), "{findings:?}");
        }
    }
}
