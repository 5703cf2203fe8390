//! A restarted first node rejoins its old ring instead of bootstrapping a second one, in which existing keys
//! would be missing.

use messages::{Reply, Request};
use sim::hosts::{Hosts, get};

/// Reads a key at the restarted host 1 until it is found. It must never be reported missing.
fn expect_rejoin(h: &mut Hosts, seed: u64) {
    for _ in 0..500 {
        let id = h.submit(1, get("key"));
        match h.reply(id) {
            Some(Reply::Value { value, .. }) => return assert!(value.is_some(), "seed {seed}: not found"),
            _ => h.advance_ms(10),
        }
    }
    panic!("seed {seed}: the node never rejoined");
}

fn leave(h: &mut Hosts, host: u16) {
    let id = h.submit(host, Request::Leave);
    assert_eq!(h.reply(id), Some(Reply::Left { is_clean: true }));
}

#[test]
fn a_first_node_without_join_addresses_rejoins() {
    for seed in crate::sample(1..11) {
        let mut h = Hosts::ring(seed, 3);
        h.write(1, "key");
        h.crash(1);
        h.advance_ms(seed % 5 * 400);
        h.start(1, &[], false);
        expect_rejoin(&mut h, seed);
    }
}

/// A stalled process accepts no connection, so no rejoin probe is waiting for it when it resumes.
#[test]
fn a_stall_during_startup_does_not_use_up_the_wait_for_the_old_ring() {
    for seed in crate::sample(1..11) {
        let mut h = Hosts::ring(seed, 3);
        h.write(1, "key");
        let cut = h.cut(&[2, 3], &[1]);
        let node = h.start(1, &[1], false);
        h.cluster.pause(node);
        h.advance_ms(2000);
        h.cluster.network().end(cut);
        h.cluster.resume(node).expect("no invariant is violated");
        expect_rejoin(&mut h, seed);
    }
}

#[test]
fn a_first_node_that_stopped_gracefully_rejoins_though_no_member_lists_its_address() {
    for seed in crate::sample(1..11) {
        let mut h = Hosts::ring(seed, 2);
        h.write(1, "key");
        h.start(3, &[2], false);
        h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
        h.start(2, &[3], false);
        h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
        leave(&mut h, 1);
        h.advance_ms(seed % 3 * 2000);
        h.start(1, &[1], false);
        expect_rejoin(&mut h, seed);
    }
}
