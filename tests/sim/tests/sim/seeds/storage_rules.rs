//! Schedules for the two storage rules whose violation seeded runs rarely expose. Each must pass with correct
//! nodes and fail with mutated ones.

use messages::storage::WalRecord;
use sim::hosts::{Hosts, durable_config};
use sim::{Machine, Violation, mutation};

fn cut_power_and_restart<M: Machine>(h: &mut Hosts<M>) -> Result<(), Violation> {
    h.cut_power(1);
    assert!(h.cluster.start_durable(1, 1, &[1], false)?.is_ok(), "the node starts");
    h.until("the node serves", |h| h.is_fully_replicated(1));
    Ok(())
}

fn cut_power_before_checkpoints_are_synced<M: Machine>(h: Hosts<M>) -> Result<(), Violation> {
    let mut h = h.formed_durable(1);
    for round in 0..200 {
        h.write(1, &format!("acknowledged {round}"));
        h.put(1, "unacknowledged");
        let is_written = |h: &mut Hosts<M>| h.volume(1).batch_in_flight().is_some_and(|b| b.1);
        h.step_until("a batch is written", is_written);
        let is_checkpoint = |r: &WalRecord| matches!(r, WalRecord::Checkpoint { .. });
        if h.volume(1).batch_in_flight().is_some_and(|b| b.0.records.iter().any(is_checkpoint)) {
            cut_power_and_restart(&mut h)?;
        }
    }
    assert!((0..200).all(|round| h.has(1, &format!("acknowledged {round}"))));
    Ok(())
}

fn fail_a_sync_then_cut_power<M: Machine>(h: Hosts<M>) -> Result<(), Violation> {
    let mut h = h.formed_durable(1);
    for round in 0..20 {
        h.volume(1).disk().fail_sync_after(0);
        h.put(1, "unacknowledged");
        h.until("the node exits", |h| !h.is_running(1));
        assert!(h.cluster.start_durable(1, 1, &[1], false)?.is_ok(), "the node starts from the page cache");
        h.write(1, &format!("acknowledged {round}"));
        cut_power_and_restart(&mut h)?;
        assert!(h.has(1, &format!("acknowledged {round}")));
    }
    Ok(())
}

fn mutated(name: &str) -> Hosts<sim::mutant::MutantNode> {
    Hosts::with_mutation(1, durable_config(), mutation::find(name).expect("the mutation exists"))
}

#[test]
fn segments_stay_until_the_checkpoint_that_replaces_them_is_synced() {
    assert_eq!(cut_power_before_checkpoints_are_synced(Hosts::with(1, durable_config())), Ok(()));
    let broken = cut_power_before_checkpoints_are_synced(mutated("segments-kept"));
    assert_eq!(broken.map_err(|v| v.invariant), Err("restart"));
}

#[test]
fn the_recovered_tail_is_synced_again() {
    assert_eq!(fail_a_sync_then_cut_power(Hosts::with(1, durable_config())), Ok(()));
    let broken = fail_a_sync_then_cut_power(mutated("tail-synced"));
    assert_eq!(broken.map_err(|v| v.invariant), Err("restart"));
}
