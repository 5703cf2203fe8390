//! The findings about the users files, root tokens, secrets, audit logs, certificates and backups of this
//! node and of the others, which the sampler polls.
//!
//! Nodes compare a *digest* of their users file and root token. It is empty at a node that requires no login.

use crate::availability::named;
use crate::finding_kind::{Finding, FindingKind};
use crate::info::ServerInfo;
use formats::health::age_text;
use parking_lot::Mutex;
use proto::v1;
use std::collections::BTreeMap;

/// A difference is reported from this poll on, which leaves time to copy a file.
const DIFFERING_POLLS_MIN: u32 = 2;
const PROBLEM_CHARS_MAX: usize = 500;
/// A certificate is reported this long before it expires, as by the warning in the log and by the alert.
const RENEW_BEFORE_S: i64 = 14 * 86_400;

/// What a node with `--backup-to` reports about backups.
#[derive(Clone, Debug, Default)]
pub(crate) struct BackupFindings {
    /// Those that follow from the ring's record of the schedule.
    pub(crate) of_ring: Vec<String>,
    /// Why that node cannot use the destination. Empty if it can.
    pub(crate) own: String,
    /// Whether it has `--backup-continuous`. `None` if it has no `--backup-to`.
    pub(crate) is_continuous: Option<bool>,
}

/// What a member has answered.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemberReport {
    /// `None` if it has refused the call.
    pub(crate) logins: Option<v1::LocalLogins>,
    pub(crate) certificates: Option<v1::CertificateExpiry>,
    /// Empty if there is none.
    pub(crate) audit_problem: String,
    pub(crate) secret_ids: Vec<String>,
    pub(crate) certificate_problems: Vec<String>,
    pub(crate) backups: BackupFindings,
    /// Whether it has refused this node's credentials.
    pub(crate) has_refused: bool,
}

#[derive(Debug, Default)]
struct Seen {
    report: MemberReport,
    /// This node's digest at the last poll.
    own_digest: String,
    /// For how many polls in a row its digest has differed from that one, or it has refused this node.
    differing_polls: u32,
    /// For how many polls in a row its secrets have differed from this node's.
    other_secrets_polls: u32,
}

/// The last reports, by client address.
#[derive(Debug, Default)]
pub(crate) struct MemberReports(Mutex<BTreeMap<String, Seen>>);

/// When this node's certificates expire.
pub(crate) fn own_certificates(info: &ServerInfo) -> Option<v1::CertificateExpiry> {
    let expiry = info.tls()?.expiry();
    Some(v1::CertificateExpiry { node_seconds: expiry.own_s, authority_seconds: expiry.authority_s })
}

pub(crate) fn own_audit_problem(info: &ServerInfo) -> String {
    info.access.audit_log().and_then(|log| log.problem()).unwrap_or_default()
}

pub(crate) fn own_secret_ids(info: &ServerInfo) -> Vec<String> {
    info.tls().map(|tls| tls.secret_ids()).unwrap_or_default()
}

pub(crate) fn own_certificate_problems(info: &ServerInfo) -> Vec<String> {
    info.tls().map(|tls| tls.problems()).unwrap_or_default()
}

impl MemberReports {
    /// The secrets of this node and of the members that have answered, if any of them has one.
    pub(crate) fn secrets(&self, info: &ServerInfo) -> Vec<v1::NodeSecrets> {
        let mut nodes =
            vec![v1::NodeSecrets { client_address: info.client_addr.to_string(), ids: own_secret_ids(info) }];
        for (address, seen) in self.0.lock().iter().filter(|(_, seen)| !seen.report.has_refused) {
            nodes.push(v1::NodeSecrets {
                client_address: address.clone(),
                ids: seen.report.secret_ids.clone(),
            });
        }
        if nodes.iter().all(|node| node.ids.is_empty()) { Vec::new() } else { nodes }
    }

    /// Stores a member's answer to a poll, and counts for how many polls it has differed from this node. The
    /// count for the digest starts again when this node's own digest changes.
    pub(crate) fn record(&self, info: &ServerInfo, address: &str, report: MemberReport) {
        let own_digest = info.access.local_logins().digest;
        // Nodes whose users file has no token for them always refuse each other, so a refusal then shows
        // nothing.
        let is_known = !info.access.has_users() || info.access.nodes_token().is_some();
        let differs =
            report.has_refused && is_known || report.logins.as_ref().is_some_and(|l| l.digest != own_digest);
        let all = &mut *self.0.lock();
        let before = all
            .get(address)
            .filter(|seen| seen.own_digest == own_digest)
            .map_or(0, |seen| seen.differing_polls);
        let differing_polls = if differs { before.saturating_add(1) } else { 0 };
        let other_secrets_polls = match report.has_refused || report.secret_ids == own_secret_ids(info) {
            true => 0,
            false => all.get(address).map_or(0, |seen| seen.other_secrets_polls).saturating_add(1),
        };
        all.insert(address.to_owned(), Seen { report, own_digest, differing_polls, other_secrets_polls });
    }

    /// The findings about backups, with the address of each member.
    pub(crate) fn backups(&self) -> Vec<(String, BackupFindings)> {
        self.0.lock().iter().map(|(address, seen)| (address.clone(), seen.report.backups.clone())).collect()
    }

    pub(crate) fn retain(&self, is_kept: impl Fn(&str) -> bool) {
        self.0.lock().retain(|address, _| is_kept(address));
    }

    /// The findings about unusable files, differing logins and secrets, and expiring certificates. A member
    /// is *open* if it requires no login.
    pub(crate) fn findings(&self, info: &ServerInfo) -> Vec<Finding> {
        let (all, own) = (self.0.lock(), info.access.local_logins());
        let is_open =
            |seen: &Seen| seen.report.logins.as_ref().is_some_and(|logins| logins.digest.is_empty());
        let differing = all
            .iter()
            .filter(|(_, s)| s.differing_polls >= DIFFERING_POLLS_MIN && s.own_digest == own.digest);
        let (open, other): (Vec<_>, Vec<_>) = differing.partition(|(_, seen)| is_open(seen));
        let [open, other] = [open, other].map(|nodes| named(&nodes, |(address, _)| (*address).clone()));
        let fix = "start every node with the same --secret-file, --root-token-file or --users";
        let open = open
            .map(|nodes| format!("clients need no login at {nodes}, so the users do not apply there: {fix}"));
        let other = other.map(|nodes| match own.digest.is_empty() {
            true => format!("clients need no login at this node, although they need one at {nodes}: {fix}"),
            false => format!(
                "the users file or the root token at {nodes} differs from this node's, so a revoked token may still work: give every \
                 node the same, or move the users into the ring with 'kvnode user import'"
            ),
        });
        let mut problems = BTreeMap::<String, Vec<&String>>::new();
        for (address, seen) in all.iter() {
            let of_logins = seen.report.logins.iter().map(|logins| &logins.problem);
            for problem in of_logins
                .chain(&seen.report.certificate_problems)
                .chain([&seen.report.audit_problem])
                .filter(|problem| !problem.is_empty())
            {
                problems.entry(problem.chars().take(PROBLEM_CHARS_MAX).collect()).or_default().push(address);
            }
        }
        let elsewhere = problems
            .iter()
            .filter_map(|(problem, at)| Some(format!("at {}, {problem}", named(at, |a| (*a).clone())?)));
        let own_problems = [own.problem, own_audit_problem(info)]
            .into_iter()
            .chain(own_certificate_problems(info))
            .filter(|problem| !problem.is_empty());
        let mut lines: Vec<Finding> =
            own_problems.chain(elsewhere).map(|text| FindingKind::FileUnusable.with(text)).collect();
        lines.extend(open.map(|text| FindingKind::LoginMissing.with(text)));
        let kind = if own.digest.is_empty() { FindingKind::LoginMissing } else { FindingKind::LoginsDiffer };
        lines.extend(other.map(|text| kind.with(text)));
        lines.extend(secrets_finding(&all, &own_secret_ids(info)));

        let certificates =
            all.iter().filter_map(|(address, seen)| Some((address.clone(), seen.report.certificates?)));
        let own = own_certificates(info).map(|expiry| (info.client_addr.to_string(), expiry));
        let now_s = i64::try_from(auth::now_s()).unwrap_or(i64::MAX);
        lines.extend(certificate_findings(&own.into_iter().chain(certificates).collect::<Vec<_>>(), now_s));
        lines
    }
}

fn secrets_finding(all: &BTreeMap<String, Seen>, own_ids: &[String]) -> Option<Finding> {
    let differs =
        |seen: &Seen| seen.other_secrets_polls >= DIFFERING_POLLS_MIN && seen.report.secret_ids != own_ids;
    let differing: Vec<_> = all.iter().filter(|(_, seen)| differs(seen)).collect();
    let nodes = named(&differing, |(address, _)| (*address).clone())?;
    Some(FindingKind::SecretsDiffer.with(format!(
        "the secrets at {nodes} differ from this node's: give every node the same secret file before the next step of a rotation"
    )))
}

/// At most one finding for the nodes' certificates, and one for the CA's. Each has the earliest expiry.
fn certificate_findings(
    all: &[(String, v1::CertificateExpiry)],
    now_s: i64,
) -> impl Iterator<Item = Finding> {
    let finding = |what: &str, fix: &str, expiry_s: fn(&v1::CertificateExpiry) -> Option<i64>| {
        let left = all
            .iter()
            .filter_map(|(address, expiry)| Some((expiry_s(expiry)?.saturating_sub(now_s), address)));
        let mut soon: Vec<_> = left.filter(|(left_s, _)| *left_s < RENEW_BEFORE_S).collect();
        soon.sort();
        let (left_s, nodes) = (soon.first()?.0, named(&soon, |(_, address)| (*address).clone())?);
        Some(match u64::try_from(left_s) {
            Ok(left_s @ 1..) => FindingKind::CertificateExpiring
                .with(format!("{what} of {nodes} expires in {}: {fix}", age_text(left_s))),
            _ => FindingKind::CertificateExpired
                .with(format!("{what} of {nodes} has expired, so new connections fail: {fix}")),
        })
    };
    let node = finding("the certificate", "renew it; nodes reload their files", |expiry| expiry.node_seconds);
    let fix = "rotate the CA, as docs/guide/security.md describes";
    node.into_iter().chain(finding("the CA certificate", fix, |expiry| expiry.authority_seconds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use formats::health::Severity;

    #[test]
    fn a_certificate_is_a_finding_in_its_last_two_weeks() {
        let findings = |node_s: [i64; 2], authority_s| {
            let of = |(address, at): (&str, i64)| {
                (
                    address.to_owned(),
                    v1::CertificateExpiry { node_seconds: Some(at), authority_seconds: Some(authority_s) },
                )
            };
            let lines =
                certificate_findings(&["a", "b"].into_iter().zip(node_s).map(of).collect::<Vec<_>>(), 0)
                    .collect::<Vec<_>>();
            lines
                .into_iter()
                .map(|finding| (finding.kind.severity(), finding.text.split(':').next().unwrap().to_owned()))
                .collect::<Vec<_>>()
        };
        assert_eq!(findings([RENEW_BEFORE_S; 2], RENEW_BEFORE_S), []);
        assert_eq!(
            findings([i64::MAX, 86_399], i64::MAX),
            [(Severity::Warning, "the certificate of b expires in 23 hours".to_owned())]
        );
        assert_eq!(findings([i64::MAX; 2], 0)[0].0, Severity::Critical);
    }
}
