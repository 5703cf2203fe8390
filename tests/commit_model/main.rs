//! An exhaustive model of the life of a commit id.
//!
//! `partition` is a small state machine with the store's rules, and `comparison` checks each of its steps
//! against the real store. `world` adds a client, coordinators and faults, which are written after the real
//! ones but not compared with them. `search` visits every state within the bounds of a `scenario`. `joint` is
//! a second model, of joint entries, and `handover` a third, of partitions that join and leave a shared log.
//!
//! Source: `docs/design/commits.md`.

mod comparison;
mod handover;
mod joint;
mod partition;
mod properties;
mod real;
mod rules;
mod scenario;
mod search;
mod world;

use partition::{Call, Entry, Need, Partition, Ticket};
use properties::{AT_MOST_ONCE, search, search_for};
use real::RealPartition;
use rules::{Rule, Rules};
use scenario::{LARGE_SCENARIOS, SCENARIOS, Scenario, Shape};
use store::Action;
use store::transaction::once::{ONCE_IDS_MAX, OnceTicket};
use world::{Case, Step};

const EXECUTE: Scenario = Scenario { call: Call::Execute, ..Scenario::of(Shape::OneCall) };

/// Returns the cases that the scenarios have reached.
fn assert_safe(scenarios: &[Scenario]) -> Vec<Case> {
    let mut reached = Vec::new();
    for scenario in scenarios {
        let (found, comparisons) = search(*scenario, Rules::All);
        println!("{} states, {comparisons} comparisons with the store: {scenario:?}", found.states);
        assert_eq!(found.violation, None, "{scenario:?}");
        reached.extend(found.reached);
    }
    reached
}

#[test]
fn a_commit_is_applied_at_most_once_and_its_verdict_holds_under_any_delay() {
    let reached = assert_safe(SCENARIOS);
    for case in Case::ALL {
        assert!(reached.contains(case), "no scenario reaches {case:?}");
    }
}

#[test]
#[ignore = "takes a minute"]
fn the_same_holds_within_larger_bounds() {
    assert!(assert_safe(LARGE_SCENARIOS).contains(&Case::RerunCommits));
}

#[test]
fn removing_any_one_rule_breaks_a_property() {
    let is_needed = |rule: &Rule| {
        SCENARIOS.iter().any(|scenario| {
            let (found, _) = search(*scenario, Rules::Without(*rule));
            let Some((property, steps)) = found.violation else { return false };
            println!(
                "without {rule:?}, it is not true that {property}\n  in {scenario:?}\n  after {steps:?}"
            );
            true
        })
    };
    let needless: Vec<&Rule> = Rule::ALL.iter().filter(|rule| !is_needed(rule)).collect();
    assert!(needless.is_empty(), "the model finds no fault without {needless:?}");
}

#[test]
fn execute_is_safe_if_no_sending_outlives_its_id() {
    let reached = assert_safe(&[Scenario { has_bounded_delay: true, ..EXECUTE }]);
    for case in [Case::RepetitionFindsCommit, Case::FenceFindsCommit, Case::RerunCommits] {
        assert!(reached.contains(&case), "{case:?}");
    }
}

#[test]
fn execute_is_applied_twice_after_an_unbounded_pause() {
    let found = search_for(EXECUTE, Rules::All, AT_MOST_ONCE);
    let (_, steps) = found.violation.unwrap();
    println!("{steps:?}");
    assert!(steps.contains(&Step::Forget), "{steps:?}");
}

/// The comparison of all other steps relies on this, because it cannot fill a real table each time.
#[test]
fn a_full_table_of_the_store_displaces_an_id_as_the_model_does() {
    let (mut real, mut model) = (RealPartition::new(), Partition::default());
    let ticket = Ticket { call: Call::Commit, id: 0, point: 0 };
    let commit = Entry::Conclude { by: 0, ticket, need: Need::Nothing, has_locks: false };
    model.apply(Rules::All, commit);
    real.apply(commit, &Partition::default(), &model);
    let OnceTicket { mut id, point } = real::once_ticket(0, model.position);
    id.session.0 += 1;
    for _ in 0..ONCE_IDS_MAX {
        id.seq += 1;
        real.execute(Action::FenceOnce(OnceTicket { id, point }));
    }
    assert_eq!(real.records.commit_ids_len(), ONCE_IDS_MAX);
    model.apply(Rules::All, Entry::Displace);
    assert_eq!(comparison::compare_states(real, &model), Ok(()));
}
