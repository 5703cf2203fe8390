//! Power cuts of the whole ring, after each acknowledgement and at each disk operation.

use super::support::{
    assert_detects, assert_has_all, config, hosts, put_item, revision, ring, segments, step_to_reply,
    write_and_stop, write_keys,
};
use dht::Config;
use messages::{Reply, Request};
use sim::Machine;
use sim::hosts::Hosts;
use storage::memory_disk::Loss;
use store::{CollectionEdit, Key};

fn cut_power_at_each_acknowledgement<M: Machine>(h: Hosts<M>, count: u16) {
    let mut h = ring(h, count);
    let all: Vec<u16> = (1..=count).collect();
    for (round, host) in all.iter().cycle().take(12).enumerate() {
        let key = format!("key {round}");
        write_and_stop(&mut h, *host, &key);
        h.cut_all_power();
        // Any quorum must have the write.
        let quorum: Vec<u16> = all.iter().cycle().skip(round / 3).take(all.len() / 2 + 1).copied().collect();
        h.restart(&quorum);
        assert!(h.has(quorum[0], &key), "{key} is lost in a ring of {count}");
        h.restart(&all.iter().copied().filter(|host| !quorum.contains(host)).collect::<Vec<_>>());
        h.until("the ring is back", |h| h.is_fully_replicated(all.len()));
    }
}

/// etcd #14370 and NATS #7564.
#[test]
fn a_write_survives_a_power_cut_at_the_instant_of_its_acknowledgement() {
    (1..=3).for_each(|count| cut_power_at_each_acknowledgement(hosts(), count));
    assert_detects("batch-synced", "synced quorum", |h| cut_power_at_each_acknowledgement(h, 1));
}

/// Runs `workload` on a copy of the same ring for each disk operation of `host`, at which the power fails.
/// The workload returns when the host is down. `check` gets its result once the whole ring has restarted.
/// Returns the number of operations of an undisturbed run.
fn cut_power_at_each_operation<T>(
    prepare: impl Fn() -> (Hosts, u16),
    workload: impl Fn(&mut Hosts, u16) -> T,
    check: impl Fn(&mut Hosts, T),
) -> u64 {
    let mut operations = 0;
    loop {
        for loss in [Loss::All, Loss::Random] {
            let (mut h, host) = prepare();
            let all: Vec<u16> = h.cluster.volumes().map(|(id, _)| id).collect();
            h.volume(host).cut_power_after(operations, loss);
            let acknowledged = workload(&mut h, host);
            if h.is_running(host) {
                return operations;
            }
            h.cluster.cut_all_power(loss);
            h.restart(&all);
            h.until("the ring is back", |h| h.is_fully_replicated(all.len()));
            check(&mut h, acknowledged);
            assert_eq!(h.cluster.check_all_records(), Ok(()));
        }
        operations += 1;
    }
}

/// etcd #13766 and #17780. The simulator compares the replicas' states at equal indexes.
#[test]
fn a_power_cut_at_any_write_of_a_compaction_lowers_no_revision() {
    let prepare = || {
        let h = ring(hosts(), 3);
        let [leader, ..] = h.roles();
        (h, leader)
    };
    let workload = |h: &mut Hosts, host| {
        let mut highest = 0;
        for round in 0..8 {
            let compact = Request::Edit {
                collection: Key::new(b"jobs"),
                edit: CollectionEdit::Compact { revision: highest },
            };
            let id = h.submit(host, if round % 2 == 0 { put_item("jobs", "key") } else { compact });
            let Some(reply) = step_to_reply(h, id) else { break };
            highest = revision(reply);
        }
        highest
    };
    let check = |h: &mut Hosts, highest| {
        let collection =
            |host| h.replica(host)?.records.collections().iter().next().map(|(_, c)| c.revision());
        assert!((1..=3).filter_map(collection).max().unwrap_or(0) >= highest, "the revision fell");
        assert!(revision(h.call(1, put_item("jobs", "later"))) > highest);
    };
    assert!(cut_power_at_each_operation(prepare, workload, check) >= 16);
}

/// Consul #3362 and hashicorp/raft #229.
#[test]
fn a_power_cut_at_any_step_of_a_checkpoint_loses_nothing() {
    let prepare = || {
        let mut h = ring(Hosts::with(1, Config { wal_slack_bytes: 2 << 10, ..config() }), 1);
        write_keys(&mut h, 1, "before", 20);
        (h, 1)
    };
    // It ends once a checkpoint has replaced every segment.
    let workload = |h: &mut Hosts, host| {
        let (old_segments, mut keys) = (segments(h, host), Vec::new());
        while h.is_running(host) && segments(h, host).iter().any(|s| old_segments.contains(s)) {
            let key = format!("during {}", keys.len());
            let id = h.put(host, &key);
            if let Some(Reply::Changed { .. }) = step_to_reply(h, id) {
                keys.push(key);
            }
        }
        keys
    };
    let check = |h: &mut Hosts, mut keys: Vec<String>| {
        assert_eq!(h.status(1).durability.partitions_damaged, 0);
        keys.extend((0..20).map(|i| format!("before {i:03}")));
        assert_has_all(h, 1, &keys);
    };
    assert!(cut_power_at_each_operation(prepare, workload, check) >= 20);
}
