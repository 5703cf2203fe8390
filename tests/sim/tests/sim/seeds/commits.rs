//! The promises of transactions, with commits that are repeated late and across upgrades, restores and forced
//! recoveries.

use dht::Config;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Failure, Reply, Request};
use sim::coverage::{Coverage, EXPECTED_COMMITS};
use sim::hosts::Hosts;
use sim::settings::commits;
use sim::{Machine, Profile, Scenario, Settings, SimOutcome, mutation, run_nodes};
use store::{Change, CommitId, CommitSessionId, Condition, Key, Value};

fn passes(seed: u64) -> SimOutcome {
    let settings = Settings::draw(seed, Profile::All, Scenario::Commits, commits::nodes(seed), 200);
    let outcome = run_nodes(&settings.with_storage(commits::storage(seed)), false);
    assert_eq!(outcome.violation, None, "{}", outcome.settings.replay_command());
    outcome
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_few_seeds_keep_the_promises_and_reach_every_case() {
    let (mut coverage, mut missing) = (Coverage::default(), EXPECTED_COMMITS.to_vec());
    for seed in 1..=60 {
        coverage.merge(&passes(seed).coverage);
        missing.retain(|point| coverage.get(point) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("never reached: {missing:?}");
}

#[test]
fn the_same_seed_twice_gives_the_same_transcript() {
    assert_eq!(passes(1).digest, passes(1).digest);
}

/// A single node answers every call at once. Its seed restores no backup into a larger ring.
#[test]
fn the_calm_period_ends_although_no_calls_overlap() {
    let outcome = run_nodes(&Settings::draw(1, Profile::Steady, Scenario::Commits, 1, 20), false);
    assert_eq!(outcome.violation, None);
    assert_eq!(["calm period", "restore into a new ring"].map(|point| outcome.coverage.get(point)), [1, 0]);
}

fn is_applied(reply: &Reply) -> bool {
    matches!(reply, Reply::Transacted(t) if matches!(&t.outcome, TxOutcome::Committed(versions) if !versions.is_empty()))
}

/// Opens a transaction that adds to a key. Returns the commit, with or without the mark of a repetition.
fn open<M: Machine>(h: &mut Hosts<M>, host: u16) -> impl Fn(bool) -> Request + use<M> {
    let steps = vec![Step { key: Key::new(b"k"), change: Some(Change::AddOnNumber { by: Value::int(1) }) }];
    let reply = h.call(host, Request::Transact(Box::new(TxRequest { steps, ..TxRequest::default() })));
    let Reply::Transacted(open) = reply else { panic!("{reply:?}") };
    let op = Some(CommitId { session: CommitSessionId(1), seq: 1 });
    move |is_retry| {
        Request::Transact(Box::new(TxRequest {
            log: open.log.clone(),
            commit: true,
            op,
            is_retry,
            ..TxRequest::default()
        }))
    }
}

/// Commits without one replica, continues the ring from that replica alone, and repeats the commit.
fn repeat_a_commit_that_a_forced_recovery_has_lost<M: Machine>(hosts: Hosts<M>) -> Reply {
    let mut h = hosts.formed(3);
    h.write(1, "first");
    let [leader, follower, survivor] = h.roles();
    let commit = open(&mut h, leader);
    h.isolate(survivor);
    assert!(is_applied(&h.call(leader, commit(false))));
    h.crash(leader);
    h.crash(follower);
    h.advance_ms(20_000);
    let reply = h.call(survivor, Request::ForceRecovery { is_dry_run: false });
    assert!(matches!(reply, Reply::Recovered(_)) && !h.has(survivor, "k"), "{reply:?}");
    h.call(survivor, commit(true))
}

#[test]
fn only_the_recovery_id_keeps_a_commit_from_running_again_after_its_id_is_lost() {
    let config = Config { partitions: 1, ..Config::default() };
    let reply = repeat_a_commit_that_a_forced_recovery_has_lost(Hosts::with(1, config.clone()));
    assert_eq!(reply, Reply::Failed(Failure::CommitUnknown));
    let rule = mutation::find("recovery-id-checked").expect("the mutation exists");
    assert!(is_applied(&repeat_a_commit_that_a_forced_recovery_has_lost(Hosts::with_mutation(
        1, config, rule
    ))));
}

/// Restores a backup into the ring in which a transaction has read, and repeats its commit.
fn repeat_a_commit_after_a_restore<M: Machine>(hosts: Hosts<M>) -> Reply {
    let mut h = hosts.formed(3);
    // A partition that has never seen a transaction has no ids to forget.
    let steps =
        vec![Step { key: Key::new(b"k"), change: Some(Change::Delete { condition: Condition::Always }) }];
    h.call(1, Request::Transact(Box::new(TxRequest { steps, commit: true, ..TxRequest::default() })));
    let commit = open(&mut h, 1);
    let mut step = |request| {
        let Reply::Backup(result) = h.call(1, Request::Backup(Box::new(request))) else {
            panic!("no restore")
        };
        result.expect("the ring is empty")
    };
    let begun = step(BackupRequest::BeginRestore { backup: 1, first_version: 1 << 32 });
    let BackupReply::RestoreBegun { restore, .. } = begun else { panic!("{begun:?}") };
    step(BackupRequest::FinishRestore { restore });
    h.call(1, commit(true))
}

#[test]
fn only_the_forgotten_index_keeps_a_commit_from_running_after_a_restore_into_its_ring() {
    let config = Config { partitions: 1, ..Config::default() };
    let reply = repeat_a_commit_after_a_restore(Hosts::with(1, config.clone()));
    assert_eq!(reply, Reply::Failed(Failure::CommitUnknown));
    let rule = mutation::find("restore-checked").expect("the mutation exists");
    assert!(is_applied(&repeat_a_commit_after_a_restore(Hosts::with_mutation(1, config, rule))));
}
