//! The catalogue of mutations: the rule that each violates, and the kind of run that detects it.

use crate::settings::{Profile, Scenario};

/// A protocol rule that a mutation violates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`RULES` describes each variant")]
pub enum Rule {
    PromiseKept,
    NoGaps,
    PromiseTells,
    HighestBallot,
    DecidedByQuorum,
    AnswerDecided,
    ReadsConfirmed,
    QuestionsOnce,
    NumbersGrow,
    MembershipNamed,
    CompleteVotes,
    FormerKeeps,
    FillingWhole,
    FillingChanges,
    ProofOfDeath,
    AttemptOnce,
    NumberStays,
    RefusalOfOne,
    UnknownStays,
    VersionsCompared,
    ReadsLocked,
    AbortWritten,
    EndAsDecided,
    LineageAbove,
    EventsAll,
    EventsOnce,
    EventsOrdered,
    RangesOneMoment,
    LeasesLast,
}

/// A mutation, and the settings of the runs that detect it.
#[derive(Debug)]
pub struct Entry {
    /// The rule that it violates.
    pub rule: Rule,
    /// Its name on the command line.
    pub name: &'static str,
    /// The faulty behaviour, as printed by `--break list`.
    pub how: &'static str,
    /// The profile that detects it.
    pub profile: Profile,
    /// The scenario that detects it.
    pub scenario: Scenario,
    /// The replication factor, where it matters.
    pub replicas: Option<u8>,
    /// Whether detection needs `--harsh`.
    pub is_harsh: bool,
}

const fn of(rule: Rule, name: &'static str, how: &'static str, profile: Profile) -> Entry {
    Entry { rule, name, how, profile, scenario: Scenario::Hot, replicas: None, is_harsh: false }
}

/// Marks a mutation as needing `--harsh` and the given replication factor.
const fn harshly(replicas: u8, entry: Entry) -> Entry {
    Entry { replicas: Some(replicas), is_harsh: true, ..entry }
}

const fn within(scenario: Scenario, entry: Entry) -> Entry {
    Entry { scenario, ..entry }
}

const fn of_collections(rule: Rule, name: &'static str, how: &'static str) -> Entry {
    within(Scenario::Collections, of(rule, name, how, Profile::Steady))
}

/// All mutations.
pub const RULES: [Entry; 29] = [
    harshly(3, of(Rule::PromiseKept, "promise-kept", "a nacked proposal gets a vote", Profile::Crash)),
    of(
        Rule::NoGaps,
        "no-gaps",
        "entries after a gap in the log get a vote",
        Profile::Messages,
    ),
    of(
        Rule::PromiseTells,
        "promise-tells",
        "a promise omits the accepted entries",
        Profile::Messages,
    ),
    harshly(
        5,
        of(Rule::HighestBallot, "highest-ballot", "a new leader prefers its own entries", Profile::Crash),
    ),
    harshly(
        5,
        of(Rule::DecidedByQuorum, "decided-by-quorum", "proposed entries count as chosen", Profile::Crash),
    ),
    of(Rule::AnswerDecided, "answer-decided", "a write is acknowledged when proposed", Profile::Messages),
    of(Rule::ReadsConfirmed, "reads-confirmed", "reads skip the leadership check", Profile::Messages),
    of(
        Rule::QuestionsOnce,
        "questions-once",
        "a stale reply satisfies the latest leadership check",
        Profile::Messages,
    ),
    harshly(3, of(Rule::NumbersGrow, "numbers-grow", "promise counts are reported as 0", Profile::Crash)),
    of(
        Rule::MembershipNamed,
        "membership-named",
        "messages of one membership are accepted in any other",
        Profile::Crash,
    ),
    of(
        Rule::CompleteVotes,
        "complete-votes",
        "a new member votes before it has caught up",
        Profile::Crash,
    ),
    of(Rule::FormerKeeps, "former-keeps", "a removed member drops its replica too early", Profile::Crash),
    of(Rule::FillingWhole, "filling-whole", "each snapshot chunk loses a record", Profile::Churn),
    of(
        Rule::FillingChanges,
        "filling-changes",
        "writes during a snapshot transfer are lost",
        Profile::Churn,
    ),
    Entry {
        replicas: Some(4),
        ..of(Rule::ProofOfDeath, "proof-of-death", "a probed node counts as proved dead", Profile::Messages)
    },
    harshly(
        3,
        of(Rule::AttemptOnce, "attempt-once", "an attempt is replayed after its reply", Profile::Crash),
    ),
    of(Rule::NumberStays, "number-stays", "each retry gets a new sequence number", Profile::Messages),
    of(Rule::RefusalOfOne, "refusal-of-one", "a rejection also covers earlier attempts", Profile::Crash),
    harshly(3, of(Rule::UnknownStays, "unknown-stays", "unknown is reported as rejected", Profile::Crash)),
    within(
        Scenario::Transactions,
        of(
            Rule::VersionsCompared,
            "versions-compared",
            "locks are granted without validating versions",
            Profile::Steady,
        ),
    ),
    within(
        Scenario::Transactions,
        of(Rule::ReadsLocked, "reads-locked", "keys that are only read are not locked", Profile::Steady),
    ),
    within(
        Scenario::Transactions,
        of(Rule::AbortWritten, "abort-written", "pending is reported as aborted", Profile::Messages),
    ),
    within(
        Scenario::Transactions,
        of(
            Rule::EndAsDecided,
            "end-as-decided",
            "only the deciding partition applies a commit",
            Profile::Steady,
        ),
    ),
    within(
        Scenario::Salvage,
        of(
            Rule::LineageAbove,
            "lineage-above",
            "forced recovery reuses log indexes",
            Profile::Steady,
        ),
    ),
    of_collections(Rule::EventsAll, "events-all", "a watch batch omits its first revision"),
    of_collections(Rule::EventsOnce, "events-once", "a watch delivers a revision twice"),
    of_collections(Rule::EventsOrdered, "events-ordered", "a watch batch is reversed"),
    of_collections(
        Rule::RangesOneMoment,
        "ranges-one-moment",
        "half of a range read is stale",
    ),
    of_collections(Rule::LeasesLast, "leases-last", "every lease expires after one second"),
];

/// Finds a mutation by its command-line name.
pub fn find(name: &str) -> Option<&'static Entry> {
    RULES.iter().find(|r| r.name == name)
}
