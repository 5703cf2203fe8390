//! Every way in which two partitions of three members pass between their own logs and a shared log.
//!
//! The model assumes that Paxos is correct, and uses the real `SharedTable`. `member` is the state of one
//! node, `world` has the steps and the faults, and `verdict` states the properties.
//!
//! Source: `docs/design/shared-logs.md`.

mod member;
mod verdict;
mod world;

use crate::search::{Findings, System, explore};
use verdict::{KEEPS_WRITES, ONE_COMMAND, READS_ARE_CURRENT, SERVES_AGAIN, SPARES_MAJORITY, STAYS_WHOLE};
use world::{Budget, Case, Step, Stepper, World};

/// The first five are the rows of the design page's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    OnlyReleaseReopens,
    AdoptAwaitsAll,
    TableKeepsReleases,
    SkipAwaitsData,
    ReleaseEndsReads,
    /// A member reports a `Join` only once it has synced it as decided.
    ReportAwaitsSync,
    /// A join that is not adopted is cancelled.
    JoinIsCancelled,
    /// The leader releases a partition that it cannot lead.
    UnledIsReleased,
    /// A read waits for the parts that a follower may know to be decided.
    ReadAwaitsSentParts,
    /// A damaged replica's log takes the decided parts, so that no older snapshot can repair it.
    DamagedLogTakesParts,
    /// A member that waits in vain for data campaigns, if its leader does not serve.
    StuckMemberCampaigns,
    /// A survey counts a member towards the quorum even if it has yet to learn of a join or a release.
    SurveyCountsLateMembers,
    /// A salvage restarts a partition whose replicas are all out of step, even if they are a quorum.
    OutOfStepIsSalvaged,
    /// A salvage applies the undecided parts of all partitions, whatever else the shared log has before them.
    SalvageReadsPastHandovers,
}

/// The bounds of one search. Partition 1 begins in the shared log.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    /// Whether partition 0 does too.
    begins_joined: bool,
    budget: Budget,
    /// How many members can lose unsynced state.
    crashing: usize,
}

const fn own(budget: Budget) -> Scenario {
    Scenario { begins_joined: false, budget, crashing: 1 }
}

const fn joined(budget: Budget) -> Scenario {
    Scenario { begins_joined: true, ..own(budget) }
}

const NONE: Budget = Budget {
    puts: 0,
    transfers: 0,
    joins: 0,
    releases: 0,
    elections: 0,
    crashes: 0,
    damages: 0,
    recoveries: 0,
};

const SCENARIOS: &[Scenario] = &[
    own(Budget { joins: 2, releases: 1, puts: 1, ..NONE }),
    own(Budget { joins: 1, releases: 1, puts: 1, transfers: 1, ..NONE }),
    own(Budget { joins: 1, releases: 1, puts: 1, crashes: 1, ..NONE }),
    own(Budget { joins: 1, transfers: 1, elections: 1, ..NONE }),
    own(Budget { joins: 1, releases: 1, transfers: 1, damages: 1, ..NONE }),
    joined(Budget { releases: 1, puts: 1, elections: 1, ..NONE }),
    joined(Budget { transfers: 1, damages: 1, elections: 1, ..NONE }),
    joined(Budget { transfers: 1, releases: 1, damages: 2, ..NONE }),
    own(Budget { joins: 1, releases: 1, transfers: 1, recoveries: 2, ..NONE }),
    Scenario { crashing: 3, ..own(Budget { joins: 1, puts: 1, crashes: 3, ..NONE }) },
    Scenario { crashing: 3, ..joined(Budget { releases: 1, puts: 1, crashes: 3, ..NONE }) },
];

const LARGE_SCENARIOS: &[Scenario] = &[
    joined(Budget { releases: 1, joins: 1, transfers: 1, crashes: 1, ..NONE }),
    own(Budget { joins: 2, releases: 1, transfers: 1, elections: 1, ..NONE }),
    own(Budget { joins: 1, releases: 1, transfers: 1, elections: 1, damages: 1, ..NONE }),
    joined(Budget { transfers: 1, releases: 1, damages: 1, elections: 1, crashes: 1, ..NONE }),
    joined(Budget { transfers: 1, damages: 1, elections: 2, ..NONE }),
];

struct Handover {
    scenario: Scenario,
    broken: Option<Rule>,
    /// The only property that counts, if there is one.
    wanted: Option<&'static str>,
}

impl System for Handover {
    type World = World;
    type Step = Step;
    type Case = Case;

    fn initial_worlds(&self) -> Vec<World> {
        World::initial(self.scenario)
    }

    fn for_each_step(&self, world: &World, visit: impl FnMut(Step, &World, &[Case])) {
        Stepper::new(world, self.broken).for_each_step(visit);
    }

    fn violation(&self, world: &World) -> Option<&'static str> {
        let violation = Stepper::new(world, self.broken).violation();
        if self.wanted.is_none_or(|wanted| violation == Some(wanted)) { violation } else { None }
    }
}

fn search(scenario: Scenario, broken: Option<Rule>, wanted: Option<&'static str>) -> Findings<Step, Case> {
    explore(Handover { scenario, broken, wanted })
}

/// Returns the cases that the scenarios have reached.
fn assert_correct(scenarios: &[Scenario]) -> Vec<Case> {
    let mut reached = Vec::new();
    for scenario in scenarios {
        let found = search(*scenario, None, None);
        println!("{} states: {scenario:?}", found.states);
        assert_eq!(found.violation, None, "{scenario:?}");
        reached.extend(found.reached);
    }
    reached
}

#[test]
fn a_handover_loses_nothing_and_seals_no_partition_for_good() {
    let reached = assert_correct(SCENARIOS);
    for case in Case::ALL {
        assert!(reached.contains(case), "no scenario reaches {case:?}");
    }
}

#[test]
#[ignore = "takes a minute"]
fn the_same_holds_for_handovers_within_larger_bounds() {
    assert!(assert_correct(LARGE_SCENARIOS).contains(&Case::AdoptedAgain));
}

#[test]
fn removing_any_one_rule_of_the_handover_breaks_its_property() {
    let write = Budget { puts: 1, ..NONE };
    let join = Budget { joins: 1, ..write };
    for (rule, property, scenario) in [
        (Rule::OnlyReleaseReopens, ONE_COMMAND, joined(write)),
        (Rule::AdoptAwaitsAll, KEEPS_WRITES, own(join)),
        (Rule::TableKeepsReleases, ONE_COMMAND, joined(Budget { releases: 1, ..write })),
        (Rule::SkipAwaitsData, KEEPS_WRITES, joined(write)),
        (Rule::ReleaseEndsReads, READS_ARE_CURRENT, joined(Budget { releases: 1, ..write })),
        (Rule::ReportAwaitsSync, KEEPS_WRITES, own(Budget { crashes: 1, ..join })),
        (Rule::JoinIsCancelled, SERVES_AGAIN, own(join)),
        (Rule::UnledIsReleased, SERVES_AGAIN, joined(Budget { damages: 1, ..write })),
        (Rule::ReadAwaitsSentParts, READS_ARE_CURRENT, joined(write)),
        (Rule::DamagedLogTakesParts, KEEPS_WRITES, joined(Budget { damages: 1, ..write })),
        (Rule::StuckMemberCampaigns, SERVES_AGAIN, joined(Budget { damages: 1, elections: 1, ..write })),
        (Rule::SurveyCountsLateMembers, SPARES_MAJORITY, own(join)),
        (Rule::OutOfStepIsSalvaged, SERVES_AGAIN, joined(Budget { recoveries: 1, ..write })),
        (Rule::SalvageReadsPastHandovers, STAYS_WHOLE, own(Budget { joins: 1, transfers: 1, ..NONE })),
    ] {
        let found = search(scenario, Some(rule), Some(property));
        let (_, steps) =
            found.violation.unwrap_or_else(|| panic!("the model finds no fault without {rule:?}"));
        println!("without {rule:?}, it is not true that {property}\n  after {steps:?}");
    }
}
