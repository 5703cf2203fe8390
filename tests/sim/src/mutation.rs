//! The catalogue of mutations: the rule that each violates, and the kind of run that detects it.

use crate::run_kind::{Profile, Scenario, Storage};

/// A protocol rule that a mutation violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`RULES` describes each variant")]
pub enum Rule {
    PromiseKept,
    NoGaps,
    PromiseHasEntries,
    HighestBallot,
    DecidedByQuorum,
    AckAfterDecision,
    ReadsConfirmed,
    CheckRepliesFresh,
    PromiseCountsGrow,
    MembershipChecked,
    LearnersCaughtUp,
    RemovedMemberRetains,
    SnapshotComplete,
    SnapshotChanges,
    ProofOfDeath,
    AttemptOnce,
    SequenceNumberKept,
    RejectionPerAttempt,
    UnknownOutcomeKept,
    VersionsCompared,
    ReadsLocked,
    AbortWritten,
    CommitApplied,
    IdsRecorded,
    ForgottenUnknown,
    HorizonChecked,
    FencesOutlast,
    RingChecked,
    RecoveryIdChecked,
    OneCallResolved,
    OldLogsResolved,
    DenialProved,
    LocksConfirmed,
    WoundRecorded,
    RefusalHeeded,
    TtlInstalled,
    TtlRestarted,
    ReadsShared,
    AgesAgreed,
    DecisionsAcked,
    RepetitionMarked,
    CutsResolved,
    CutsConfirmed,
    AbortApplied,
    SendingsAsked,
    RestoreChecked,
    PointChecked,
    DenialFenced,
    GuardsConcluded,
    IdKept,
    PointKept,
    ExpiryWaits,
    JointSeesUndecided,
    JointReadsChecked,
    JointWhole,
    JointIdsRecorded,
    JointDeclineLogged,
    RecoveryEpochGrows,
    EventsComplete,
    EventsOnce,
    EventsOrdered,
    RangesAtomic,
    LeaseTtlKept,
    LocksCompared,
    LockDelayKept,
    QuotaEnforced,
    RestoreWhole,
    WatchersListAgain,
    AgesTrue,
    FreshnessByQuorum,
    BatchSynced,
    PrepareSynced,
    PromiseSynced,
    AcceptedSynced,
    SnapshotSynced,
    OwnVoteSynced,
    AnnouncementSynced,
    AnnouncedAwaited,
    PromisesStored,
    DecidedStored,
    TombstonesStored,
    BootStored,
    SegmentsKept,
    TailSynced,
    AnswersProveLife,
    QuorumNeeded,
    LinksRelayed,
    ImpairmentGossiped,
    SickReplaced,
    FullDiskOutvoted,
    FilesChecked,
    RestartDelayed,
    TtlsLogged,
    LearnerRefuses,
    MessagesBounded,
    PromiseWhole,
    UndecidedBounded,
    BatchBounded,
    WorkSliced,
    ReplayBounded,
    HandoverAwaited,
    LeaveAnnounced,
    WatermarkBelowLocks,
    LockedKeysSent,
    NamesListed,
    ChangesComplete,
    ChangesOnce,
    ChangesOrdered,
    ExpiriesDelivered,
    GapsReported,
    LossesReported,
    ListingContinued,
    RelistedSkipped,
    WholeAwaitsReads,
    WholeAwaitsLocks,
    WholeAwaitsJointParts,
    WholeAwaitsEnds,
    ChangesNamed,
    JoinsReported,
    ReleaseLogged,
    ReleasesRemembered,
    SkipAwaitsData,
    PartsWhole,
    PartsStored,
    BasesKept,
    ReleaseEndsReads,
    ReportsHeeded,
    OwnLogResumed,
    ListingChangesChecked,
    ListingDeletionsChecked,
    ListingIntentsChecked,
    ListingChecksAll,
    ListingLocksFlagged,
    ListingCutsAbort,
}

/// The checks that a run needs in order to detect a mutation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Those of every run.
    Safety,
    /// `--liveness`.
    Liveness,
    /// `--resources`.
    Resources,
}

/// A mutation, and the settings of the runs that detect it.
#[derive(Debug)]
pub struct Mutation {
    /// The rule that it violates.
    pub rule: Rule,
    /// Its name on the command line.
    pub name: &'static str,
    /// The faulty behaviour, as printed by `--break list`.
    pub description: &'static str,
    /// The profile that detects it.
    pub profile: Profile,
    /// The scenario that detects it.
    pub scenario: Scenario,
    /// The replication factor, where it matters.
    pub replicas: Option<u8>,
    /// Whether detection needs `--harsh`.
    pub is_harsh: bool,
    /// Whether the nodes need disks.
    pub storage: Storage,
    /// The checks that detect it.
    pub mode: Mode,
    /// Whether only a consumer of every change can detect it.
    pub needs_consumers: bool,
    /// Whether only a watcher of the latest values can detect it.
    pub needs_watchers: bool,
}

const fn mutation(rule: Rule, name: &'static str, how: &'static str, profile: Profile) -> Mutation {
    Mutation {
        rule,
        name,
        description: how,
        profile,
        scenario: Scenario::Hot,
        replicas: None,
        is_harsh: false,
        storage: Storage::Memory,
        mode: Mode::Safety,
        needs_consumers: false,
        needs_watchers: false,
    }
}

/// Marks a mutation as needing `--harsh` and the given replication factor.
const fn under_harsh_faults(replicas: u8, entry: Mutation) -> Mutation {
    Mutation { replicas: Some(replicas), is_harsh: true, ..entry }
}

const fn in_scenario(scenario: Scenario, entry: Mutation) -> Mutation {
    Mutation { scenario, ..entry }
}

const fn collection_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    in_scenario(Scenario::Collections, mutation(rule, name, how, Profile::Steady))
}

const fn commit_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    in_scenario(Scenario::Commits, mutation(rule, name, how, Profile::Steady))
}

/// With a copy on every node, all partitions share one log.
const fn joint_mutation(scenario: Scenario, rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    Mutation { scenario, replicas: Some(5), ..mutation(rule, name, how, Profile::Steady) }
}

const fn listing_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    in_scenario(Scenario::Listings, mutation(rule, name, how, Profile::Steady))
}

const fn lock_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    in_scenario(Scenario::ConsulLocks, mutation(rule, name, how, Profile::Steady))
}

const fn tenant_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    in_scenario(Scenario::KeySpaces, mutation(rule, name, how, Profile::Steady))
}

const fn stop_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    in_scenario(Scenario::Autoscaler, mutation(rule, name, how, Profile::Steady))
}

const fn delta_mutation(rule: Rule, name: &'static str, how: &'static str, profile: Profile) -> Mutation {
    in_scenario(Scenario::Deltas, mutation(rule, name, how, profile))
}

const fn change_mutation(rule: Rule, name: &'static str, how: &'static str, scenario: Scenario) -> Mutation {
    Mutation { scenario, needs_consumers: true, ..mutation(rule, name, how, Profile::Steady) }
}

const fn sync_mutation(rule: Rule, name: &'static str, how: &'static str, profile: Profile) -> Mutation {
    Mutation { storage: Storage::Durable, replicas: Some(3), ..mutation(rule, name, how, profile) }
}

const fn liveness_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    let entry = sync_mutation(rule, name, how, Profile::Steady);
    Mutation { mode: Mode::Liveness, scenario: Scenario::Load, ..entry }
}

const fn resource_mutation(rule: Rule, name: &'static str, how: &'static str) -> Mutation {
    Mutation { mode: Mode::Resources, ..liveness_mutation(rule, name, how) }
}

/// All mutations.
pub const RULES: [Mutation; 134] = [
    under_harsh_faults(
        3,
        mutation(Rule::PromiseKept, "promise-kept", "a nacked proposal gets a vote", Profile::Crash),
    ),
    mutation(Rule::NoGaps, "no-gaps", "entries after a gap in the log get a vote", Profile::Messages),
    mutation(
        Rule::PromiseHasEntries,
        "promise-has-entries",
        "a promise omits the accepted entries",
        Profile::Messages,
    ),
    under_harsh_faults(
        5,
        mutation(
            Rule::HighestBallot,
            "highest-ballot",
            "a new leader prefers its own entries",
            Profile::Crash,
        ),
    ),
    under_harsh_faults(
        5,
        mutation(
            Rule::DecidedByQuorum,
            "decided-by-quorum",
            "proposed entries count as chosen",
            Profile::Crash,
        ),
    ),
    mutation(
        Rule::AckAfterDecision,
        "ack-after-decision",
        "a write is acknowledged when proposed",
        Profile::Messages,
    ),
    mutation(Rule::ReadsConfirmed, "reads-confirmed", "reads skip the leadership check", Profile::Messages),
    mutation(
        Rule::CheckRepliesFresh,
        "check-replies-fresh",
        "a stale reply satisfies the latest leadership check",
        Profile::Messages,
    ),
    under_harsh_faults(
        3,
        mutation(
            Rule::PromiseCountsGrow,
            "promise-counts-grow",
            "promise counts are reported as 0",
            Profile::Crash,
        ),
    ),
    mutation(
        Rule::MembershipChecked,
        "membership-checked",
        "messages of one membership are accepted in any other",
        Profile::Crash,
    ),
    mutation(
        Rule::LearnersCaughtUp,
        "learners-caught-up",
        "a new member votes before it has caught up",
        Profile::Crash,
    ),
    mutation(
        Rule::RemovedMemberRetains,
        "removed-member-retains",
        "a removed member drops its replica too early",
        Profile::Crash,
    ),
    mutation(
        Rule::SnapshotComplete,
        "snapshot-complete",
        "each snapshot chunk loses a record",
        Profile::Churn,
    ),
    mutation(
        Rule::SnapshotChanges,
        "snapshot-changes",
        "writes during a snapshot transfer are lost",
        Profile::Churn,
    ),
    Mutation {
        replicas: Some(4),
        ..mutation(
            Rule::ProofOfDeath,
            "proof-of-death",
            "a probed node counts as proved dead",
            Profile::Messages,
        )
    },
    under_harsh_faults(
        3,
        mutation(Rule::AttemptOnce, "attempt-once", "an attempt is replayed after its reply", Profile::Crash),
    ),
    mutation(
        Rule::SequenceNumberKept,
        "sequence-number-kept",
        "each retry gets a new sequence number",
        Profile::Messages,
    ),
    mutation(
        Rule::RejectionPerAttempt,
        "rejection-per-attempt",
        "a rejection also covers earlier attempts",
        Profile::Crash,
    ),
    under_harsh_faults(
        3,
        mutation(
            Rule::UnknownOutcomeKept,
            "unknown-outcome-kept",
            "unknown is reported as rejected",
            Profile::Crash,
        ),
    ),
    in_scenario(
        Scenario::Transactions,
        mutation(
            Rule::VersionsCompared,
            "versions-compared",
            "locks are granted without validating versions",
            Profile::Steady,
        ),
    ),
    in_scenario(
        Scenario::Transactions,
        mutation(
            Rule::ReadsLocked,
            "reads-locked",
            "keys that are only read are not locked",
            Profile::Steady,
        ),
    ),
    in_scenario(
        Scenario::Transactions,
        mutation(Rule::AbortWritten, "abort-written", "pending is reported as aborted", Profile::Messages),
    ),
    in_scenario(
        Scenario::Commits,
        mutation(
            Rule::CommitApplied,
            "commit-applied",
            "only the deciding partition applies a commit",
            Profile::Steady,
        ),
    ),
    in_scenario(
        Scenario::Salvage,
        mutation(
            Rule::RecoveryEpochGrows,
            "recovery-epoch-grows",
            "forced recovery reuses log indexes",
            Profile::Steady,
        ),
    ),
    commit_mutation(Rule::IdsRecorded, "ids-recorded", "a conclusion does not record its commit id"),
    commit_mutation(
        Rule::ForgottenUnknown,
        "forgotten-unknown",
        "a forgotten commit id counts as never committed",
    ),
    commit_mutation(
        Rule::HorizonChecked,
        "horizon-checked",
        "a repetition commits although its id may be forgotten",
    ),
    commit_mutation(
        Rule::FencesOutlast,
        "fences-outlast",
        "a late first attempt commits after its fence is forgotten",
    ),
    commit_mutation(Rule::RingChecked, "ring-checked", "the log of another ring is accepted"),
    commit_mutation(
        Rule::RecoveryIdChecked,
        "recovery-id-checked",
        "a read point stays valid after a forced recovery",
    ),
    commit_mutation(
        Rule::OneCallResolved,
        "one-call-resolved",
        "the repetition of a commit in one call runs again",
    ),
    commit_mutation(
        Rule::OldLogsResolved,
        "old-logs-resolved",
        "a repetition without read points runs like a first attempt",
    ),
    commit_mutation(
        Rule::DenialProved,
        "denial-proved",
        "a repetition without read points is denied without proof",
    ),
    Mutation {
        profile: Profile::Messages,
        ..commit_mutation(
            Rule::LocksConfirmed,
            "locks-confirmed",
            "reads under locks are reported after an abort",
        )
    },
    commit_mutation(
        Rule::WoundRecorded,
        "wound-recorded",
        "a holder loses its locks without a recorded abort",
    ),
    commit_mutation(
        Rule::RefusalHeeded,
        "refusal-heeded",
        "a participant's failed condition does not prevent the commit",
    ),
    commit_mutation(Rule::TtlInstalled, "ttl-installed", "a write intent loses its TTL"),
    commit_mutation(Rule::TtlRestarted, "ttl-restarted", "a patch in a transaction clears the TTL"),
    commit_mutation(Rule::ReadsShared, "reads-shared", "keys that are only read are locked exclusively"),
    commit_mutation(Rule::AgesAgreed, "ages-agreed", "partitions disagree on which transaction is older"),
    commit_mutation(
        Rule::DecisionsAcked,
        "decisions-acked",
        "an idle session does not acknowledge its decisions",
    ),
    commit_mutation(
        Rule::RepetitionMarked,
        "repetition-marked",
        "a partition takes a repetition for a first attempt",
    ),
    commit_mutation(
        Rule::CutsResolved,
        "cuts-resolved",
        "a client's snapshot ignores committed write intents",
    ),
    commit_mutation(Rule::CutsConfirmed, "cuts-confirmed", "a leader confirms its pins without a quorum"),
    commit_mutation(Rule::RestoreChecked, "restore-checked", "a read point stays valid after a restore"),
    commit_mutation(Rule::PointChecked, "point-checked", "a partition takes every point for a current one"),
    commit_mutation(Rule::DenialFenced, "denial-fenced", "a denial only looks the commit id up"),
    commit_mutation(
        Rule::GuardsConcluded,
        "guards-concluded",
        "a lock or lease is only read before the commit",
    ),
    commit_mutation(Rule::IdKept, "id-kept", "a client starts again with a new id after an error"),
    commit_mutation(Rule::PointKept, "point-kept", "a client renews its point after the first sending"),
    commit_mutation(
        Rule::ExpiryWaits,
        "expiry-waits",
        "a key expires although a transaction has validated it",
    ),
    in_scenario(
        Scenario::Transactions,
        mutation(
            Rule::AbortApplied,
            "abort-applied",
            "a read passes a write intent whose decision may be forgotten",
            Profile::Messages,
        ),
    ),
    in_scenario(
        Scenario::Transactions,
        mutation(
            Rule::SendingsAsked,
            "sendings-asked",
            "a conflict is reported without asking about other sendings",
            Profile::Messages,
        ),
    ),
    joint_mutation(
        Scenario::Transactions,
        Rule::JointSeesUndecided,
        "joint-sees-undecided",
        "a joint commit is compared only with the applied state",
    ),
    joint_mutation(
        Scenario::Transactions,
        Rule::JointReadsChecked,
        "joint-reads-checked",
        "a joint commit ignores the keys that it has only read",
    ),
    joint_mutation(
        Scenario::Transactions,
        Rule::JointWhole,
        "joint-whole",
        "a joint entry has only the decision partition's part",
    ),
    joint_mutation(
        Scenario::Commits,
        Rule::JointIdsRecorded,
        "joint-ids-recorded",
        "a joint entry neither checks nor records its commit id",
    ),
    Mutation {
        profile: Profile::Messages,
        ..joint_mutation(
            Scenario::Commits,
            Rule::JointDeclineLogged,
            "joint-decline-logged",
            "a commit takes two phases although it may get a joint entry",
        )
    },
    collection_mutation(Rule::EventsComplete, "events-complete", "a watch batch omits its first revision"),
    collection_mutation(Rule::EventsOnce, "events-once", "a watch delivers a revision twice"),
    collection_mutation(Rule::EventsOrdered, "events-ordered", "a watch batch is reversed"),
    collection_mutation(Rule::RangesAtomic, "ranges-atomic", "half of a range read is stale"),
    collection_mutation(Rule::LeaseTtlKept, "lease-ttl-kept", "every lease expires after one second"),
    lock_mutation(Rule::LocksCompared, "locks-compared", "a lock is written without its comparisons"),
    lock_mutation(Rule::LockDelayKept, "lock-delay-kept", "the lease of a lock delay is reported as ended"),
    tenant_mutation(
        Rule::QuotaEnforced,
        "quota-enforced",
        "the quota that is enforced is above the one that is reported",
    ),
    tenant_mutation(Rule::RestoreWhole, "restore-whole", "each step of a restore omits a key"),
    tenant_mutation(Rule::WatchersListAgain, "watchers-list-again", "a watch skips what was compacted"),
    mutation(Rule::AgesTrue, "ages-true", "a replica reports half of its age", Profile::Messages),
    mutation(
        Rule::FreshnessByQuorum,
        "freshness-by-quorum",
        "a replica counts as current without a quorum",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::BatchSynced,
        "batch-synced",
        "a batch is acknowledged before it is synced",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::PrepareSynced,
        "prepare-synced",
        "a Prepare leaves before its ballot is synced",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::PromiseSynced,
        "promise-synced",
        "a Promise leaves before it is synced",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::AcceptedSynced,
        "accepted-synced",
        "a vote leaves before it is synced",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::SnapshotSynced,
        "snapshot-synced",
        "a snapshot is acknowledged before it is synced",
        Profile::Churn,
    ),
    sync_mutation(
        Rule::OwnVoteSynced,
        "own-vote-synced",
        "a leader counts its own vote before it is synced",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::AnnouncementSynced,
        "announcement-synced",
        "a leader announces its vote before it is synced",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::AnnouncedAwaited,
        "announced-awaited",
        "a read does not wait for the entries that its leader has announced",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::PromisesStored,
        "promises-stored",
        "a checkpoint omits the promise",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::DecidedStored,
        "decided-stored",
        "entries that arrive decided are not stored",
        Profile::Messages,
    ),
    sync_mutation(Rule::TombstonesStored, "tombstones-stored", "tombstones are not stored", Profile::Churn),
    sync_mutation(Rule::BootStored, "boot-stored", "the boot count is not stored", Profile::Messages),
    sync_mutation(
        Rule::SegmentsKept,
        "segments-kept",
        "segments are deleted before the checkpoint that replaces them is synced",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::TailSynced,
        "tail-synced",
        "the recovered tail is not written and synced again",
        Profile::Crash,
    ),
    liveness_mutation(Rule::AnswersProveLife, "answers-prove-life", "any message counts as an answer"),
    liveness_mutation(
        Rule::QuorumNeeded,
        "quorum-needed",
        "a node that receives no messages keeps leading and counting TTLs",
    ),
    liveness_mutation(Rule::LinksRelayed, "links-relayed", "no message is relayed"),
    liveness_mutation(Rule::ImpairmentGossiped, "impairment-gossiped", "gossip leaves out a member's health"),
    liveness_mutation(
        Rule::SickReplaced,
        "sick-replaced",
        "a member that is down or impaired is never replaced",
    ),
    liveness_mutation(
        Rule::FullDiskOutvoted,
        "full-disk-outvoted",
        "one full disk makes its partitions refuse writes",
    ),
    liveness_mutation(Rule::FilesChecked, "files-checked", "a node does not notice that its files are gone"),
    liveness_mutation(Rule::RestartDelayed, "restart-delayed", "a node leads again right after each restart"),
    liveness_mutation(Rule::TtlsLogged, "ttls-logged", "leaders do not log the remaining times of long TTLs"),
    resource_mutation(
        Rule::LearnerRefuses,
        "learner-refuses",
        "a node takes replicas as if it had twice its memory",
    ),
    resource_mutation(
        Rule::MessagesBounded,
        "messages-bounded",
        "a message carries eight batches of entries",
    ),
    resource_mutation(Rule::PromiseWhole, "promise-whole", "the first part of a promise counts as all of it"),
    resource_mutation(Rule::UndecidedBounded, "undecided-bounded", "a leader proposes any number of bytes"),
    resource_mutation(Rule::BatchBounded, "batch-bounded", "a batch of the WAL takes any number of bytes"),
    resource_mutation(
        Rule::WorkSliced,
        "work-sliced",
        "expensive commands are admitted and applied all at once",
    ),
    resource_mutation(Rule::ReplayBounded, "replay-bounded", "checkpoints ignore the work of the log"),
    stop_mutation(
        Rule::HandoverAwaited,
        "handover-awaited",
        "a stopping node exits after nine seconds, without a word",
    ),
    stop_mutation(
        Rule::LeaveAnnounced,
        "leave-announced",
        "a stopping node does not announce that it has left",
    ),
    delta_mutation(
        Rule::WatermarkBelowLocks,
        "watermark-below-locks",
        "a delta has only the versions above the last cut",
        Profile::Steady,
    ),
    delta_mutation(
        Rule::LockedKeysSent,
        "locked-keys-sent",
        "a delta omits the deletions that are still in locks",
        Profile::Steady,
    ),
    delta_mutation(
        Rule::NamesListed,
        "names-listed",
        "a delta ignores a gap in the change log",
        Profile::Churn,
    ),
    change_mutation(
        Rule::ChangesComplete,
        "changes-complete",
        "a watch skips a value that was overwritten",
        Scenario::Hot,
    ),
    change_mutation(
        Rule::ChangesOnce,
        "changes-once",
        "a watch repeats the last event of a report",
        Scenario::Hot,
    ),
    change_mutation(
        Rule::ChangesOrdered,
        "changes-ordered",
        "a watch gets the events of a report in reverse",
        Scenario::Hot,
    ),
    change_mutation(
        Rule::ExpiriesDelivered,
        "expiries-delivered",
        "a watch omits expiries",
        Scenario::Deltas,
    ),
    change_mutation(
        Rule::GapsReported,
        "gaps-reported",
        "a collection is listed again without a word",
        Scenario::Deltas,
    ),
    change_mutation(Rule::LossesReported, "losses-reported", "a watch skips what was trimmed", Scenario::Hot),
    change_mutation(
        Rule::ListingContinued,
        "listing-continued",
        "a listing ends after its first page",
        Scenario::Load,
    ),
    change_mutation(
        Rule::RelistedSkipped,
        "relisted-skipped",
        "a watch delivers the changes that a new listing includes",
        Scenario::Deltas,
    ),
    change_mutation(
        Rule::WholeAwaitsReads,
        "whole-awaits-reads",
        "a transaction has no places where it has only read",
        Scenario::Transactions,
    ),
    change_mutation(
        Rule::WholeAwaitsLocks,
        "whole-awaits-locks",
        "a watermark ignores the locks",
        Scenario::Transactions,
    ),
    Mutation {
        replicas: Some(5),
        ..change_mutation(
            Rule::WholeAwaitsJointParts,
            "whole-awaits-joint-parts",
            "each part of a joint entry has only its own place",
            Scenario::Transactions,
        )
    },
    change_mutation(
        Rule::WholeAwaitsEnds,
        "whole-awaits-ends",
        "a copy counts as consistent from its start",
        Scenario::Transactions,
    ),
    Mutation {
        needs_watchers: true,
        ..mutation(
            Rule::ChangesNamed,
            "changes-named",
            "a watch is not told of a changed key",
            Profile::Steady,
        )
    },
    mutation(
        Rule::ReleaseEndsReads,
        "release-ends-reads",
        "a leader reads a partition after it has proposed the release",
        Profile::Messages,
    ),
    mutation(
        Rule::ReportsHeeded,
        "reports-heeded",
        "a leader ignores the joins that other members report, and so cancels each",
        Profile::Steady,
    ),
    mutation(
        Rule::OwnLogResumed,
        "own-log-resumed",
        "a released partition takes part in no election",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::JoinsReported,
        "joins-reported",
        "one member's report has a partition adopted",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::ReleaseLogged,
        "release-logged",
        "a joined partition without a leader resumes its own log",
        Profile::Messages,
    ),
    sync_mutation(
        Rule::ReleasesRemembered,
        "releases-remembered",
        "a shared log's snapshot omits the released partitions",
        Profile::Crash,
    ),
    sync_mutation(
        Rule::SkipAwaitsData,
        "skip-awaits-data",
        "a member skips entries of a shared log without having their effects",
        Profile::Crash,
    ),
    sync_mutation(
        Rule::PartsWhole,
        "parts-whole",
        "a follower drops the last part of an entry",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::PartsStored,
        "parts-stored",
        "the WAL omits the parts of a shared log's entries",
        Profile::Steady,
    ),
    sync_mutation(
        Rule::BasesKept,
        "bases-kept",
        "a shared log is written in full only when it is created",
        Profile::Crash,
    ),
    listing_mutation(
        Rule::ListingChangesChecked,
        "listing-changes-checked",
        "the check of a range ignores the change log",
    ),
    listing_mutation(
        Rule::ListingDeletionsChecked,
        "listing-deletions-checked",
        "the check of a range ignores deletions and expiries",
    ),
    listing_mutation(
        Rule::ListingIntentsChecked,
        "listing-intents-checked",
        "the check of a range ignores write intents",
    ),
    listing_mutation(
        Rule::ListingChecksAll,
        "listing-checks-all",
        "the partitions that the sweep of a check has left out pass",
    ),
    listing_mutation(
        Rule::ListingLocksFlagged,
        "listing-locks-flagged",
        "a read passes the write intent of a transaction that has listed keys",
    ),
    listing_mutation(
        Rule::ListingCutsAbort,
        "listing-cuts-abort",
        "a cut ignores an undecided transaction that has listed keys",
    ),
];

/// Finds a mutation by its command-line name.
pub fn find(name: &str) -> Option<&'static Mutation> {
    RULES.iter().find(|r| r.name == name)
}
