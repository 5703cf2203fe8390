//! The kinds of findings. Their names are labels of the metric `kvnode_findings`, so a released name never
//! changes.

use formats::health::Severity;

/// A problem that `status` reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) kind: FindingKind,
    pub(crate) text: String,
}

macro_rules! kinds {
    ($($variant:ident => $name:literal, $severity:ident;)*) => {
        /// `docs/reference/metrics.md` describes each kind.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum FindingKind {
            $($variant,)*
        }

        impl FindingKind {
            pub(crate) const ALL: &[FindingKind] = &[$(FindingKind::$variant,)*];

            pub(crate) fn name(self) -> &'static str {
                match self {
                    $(FindingKind::$variant => $name,)*
                }
            }

            pub(crate) fn severity(self) -> Severity {
                match self {
                    $(FindingKind::$variant => Severity::$severity,)*
                }
            }
        }
    };
}

kinds! {
    NotMember => "not_member", Critical;
    NoQuorum => "no_quorum", Critical;
    AwaitingRestore => "awaiting_restore", Critical;
    Closed => "closed", Critical;
    LockedOut => "locked_out", Critical;
    SplitBrain => "split_brain", Critical;
    PartitionStuck => "partition_stuck", Critical;
    PartitionUnserved => "partition_unserved", Critical;
    ReplicaStopped => "replica_stopped", Critical;
    PartitionDisputed => "partition_disputed", Critical;
    DiskImpaired => "disk_impaired", Critical;
    DiskDamaged => "disk_damaged", Critical;
    MemberFull => "member_full", Critical;
    CertificateExpired => "certificate_expired", Critical;
    MemberLost => "member_lost", Warning;
    MemberAbsent => "member_absent", Warning;
    RemovalPending => "removal_pending", Warning;
    MemberSlow => "member_slow", Warning;
    UnderReplicated => "under_replicated", Warning;
    NotDurable => "not_durable", Warning;
    ReplicaDamaged => "replica_damaged", Warning;
    ReplicaDiverged => "replica_diverged", Warning;
    ReplicaBehind => "replica_behind", Warning;
    ReplicasRefused => "replicas_refused", Warning;
    DiskRepaired => "disk_repaired", Warning;
    SetAsideFolders => "set_aside_folders", Warning;
    LinkRelayed => "link_relayed", Warning;
    SmallPackets => "small_packets", Warning;
    TransferOutrun => "transfer_outrun", Warning;
    IndexUnloaded => "index_unloaded", Warning;
    WritesRefused => "writes_refused", Warning;
    QuotaReached => "quota_reached", Warning;
    UnsafeSetting => "unsafe_setting", Warning;
    LoginMissing => "login_missing", Warning;
    LoginsDiffer => "logins_differ", Warning;
    TlsMismatch => "tls_mismatch", Warning;
    SecretsDiffer => "secrets_differ", Warning;
    FileUnusable => "file_unusable", Warning;
    CertificateExpiring => "certificate_expiring", Warning;
    Backup => "backup", Warning;
    Standby => "standby", Warning;
}

impl FindingKind {
    pub(crate) fn with(self, text: String) -> Finding {
        Finding { kind: self, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_every_kind_with_its_severity() {
        let page = include_str!("../../../docs/reference/metrics.md");
        for kind in FindingKind::ALL {
            assert!(
                page.contains(&format!("| `{}` | {} |", kind.name(), kind.severity().name())),
                "{kind:?}"
            );
        }
    }
}
