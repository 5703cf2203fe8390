//! One node gets a tenth of a CPU, as in a throttled container. The ring must not wait for it.

use core::time::Duration;
use messages::{Reply, RequestId};
use sim::hosts::Hosts;
use std::collections::BTreeMap;

const CLIENTS: usize = 30;
/// A throttled container runs for a tenth of each period.
const PERIOD_MILLIS: u64 = 100;

/// Counts the writes completed at hosts 1 and 2 in `millis`, while host 3 runs `runs_millis` per period.
fn writes(h: &mut Hosts, millis: u64, runs_millis: u64) -> usize {
    let mut open: BTreeMap<RequestId, usize> = BTreeMap::new();
    let mut done = 0;
    let third = h.at(3);
    let end = h.cluster.now() + Duration::from_millis(millis);
    let mut written = 0;
    while h.cluster.now() < end {
        let phase = h.cluster.now().0 / 1000 % PERIOD_MILLIS;
        let is_paused = h.cluster.processes().any(|p| p.me.id == third && p.is_paused);
        if is_paused && phase < runs_millis {
            h.cluster.resume(third).expect("no invariant is violated");
        } else if !is_paused && phase >= runs_millis {
            h.cluster.pause(third);
        }
        for client in 0..CLIENTS {
            if open.values().all(|c| *c != client) {
                written += 1;
                let host = if client % 2 == 0 { 1 } else { 2 };
                open.insert(h.put(host, &format!("key-{}", written % 1000)), client);
            }
        }
        h.advance_ms(1);
        for (id, client) in core::mem::take(&mut open) {
            match h.take(id) {
                None => {
                    open.insert(id, client);
                }
                Some(reply) => done += usize::from(matches!(reply, Some(Reply::Changed { .. }))),
            }
        }
    }
    h.cluster.resume(third).expect("no invariant is violated");
    done
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_that_runs_a_tenth_of_the_time_costs_the_others_less_than_half_of_their_writes() {
    // In these runs messages take longer, so there are fewer of them.
    for seed in crate::sample(3..6) {
        let mut h: Hosts = Hosts::ring(seed, 3);
        let before = writes(&mut h, 5000, PERIOD_MILLIS);
        writes(&mut h, 10_000, PERIOD_MILLIS / 10);
        let after = writes(&mut h, 5000, PERIOD_MILLIS / 10);
        println!("seed {seed}: {before} writes in 5 s before, {after} after");
        assert!(after * 100 >= before * 60, "seed {seed}: {before} writes before, {after} after");
    }
}
