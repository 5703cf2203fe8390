//! The rules that keep a commit from being applied twice. Each is a switch, so that a test can remove it.

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Rule {
            $($(#[$doc])* $rule,)*
        }

        impl Rule {
            pub(crate) const ALL: &[Rule] = &[$(Rule::$rule,)*];
        }
    };
}

rules! {
    /// A client repeats a commit with the same id.
    IdIsFixed,
    /// A client repeats a commit with the same point.
    PointIsFixed,
    /// A client does not fall back to `Execute` after it has sent `Commit`.
    CallIsFixed,
    /// A client runs its function again only after a denial, and not after an error or a timeout.
    RerunNeedsDenial,

    /// A coordinator refuses the point of another ring.
    RingIdIsChecked,
    /// A coordinator reports a denial of its own, such as a full ring, only after it has fenced the id.
    CoordinatorFencesDenials,
    /// A fence that has met a closed session proves nothing.
    ClosedSessionIsNoDenial,
    /// A coordinator that does not know the result of its conclusion keeps its locks until an abort has told
    /// it.
    UnknownResultKeepsLocks,
    /// A coordinator drops its write intents if another sending has committed.
    LaterSendingDropsIntents,

    /// A session answers a repeated sequence number with its first result.
    SessionCachesResults,
    /// A transaction that was aborted cannot conclude.
    AbortPreventsConclusion,
    /// A conclusion runs only if nothing after its point is forgotten.
    ConclusionChecksPoint,
    /// A fence denies only if nothing after its point is forgotten.
    FenceChecksPoint,
    /// A point from before a salvage proves nothing.
    RecoveryIdIsChecked,
    /// A conclusion records the id of a commit that it applies.
    ConclusionRecordsCommit,
    /// A conclusion records the id of a commit that it denies.
    ConclusionRecordsDenial,
    /// A fence records the id.
    FenceRecordsDenial,
    /// A conclusion answers a known id before it checks a guard.
    KnownIdPrecedesGuards,
    /// Forgetting the id of an applied commit raises the horizon.
    ForgottenCommitLeavesHorizon,
    /// Forgetting the id of a denied commit raises the horizon.
    ForgottenDenialLeavesHorizon,
    /// Displacing an id from a full table raises the horizon.
    DisplacementLeavesHorizon,
    /// A restore raises the horizon.
    RestoreLeavesHorizon,

    /// A denial without a log entry needs an overwritten version. A key that was read as absent can be
    /// deleted again.
    UnloggedDenialNeedsVersion,
    /// Such a denial is given only if the id is unknown.
    UnloggedDenialChecksId,
    /// Such a denial is given only if nothing after the point is forgotten.
    UnloggedDenialChecksHorizon,
    /// Such a denial is not given for a point from before a salvage.
    UnloggedDenialChecksRecoveryId,
    /// Such a denial is given only by a leader whose log has reached the point.
    UnloggedDenialChecksPosition,
    /// Such a denial is given only by a partition in which a restore would leave a horizon.
    UnloggedDenialNeedsTxState,
}

/// All rules, or all but one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    All,
    Without(Rule),
}

impl Rules {
    pub(crate) fn has(self, rule: Rule) -> bool {
        self != Rules::Without(rule)
    }
}
