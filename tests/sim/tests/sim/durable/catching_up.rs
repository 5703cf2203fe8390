//! What the other members keep for one that is absent: its log entries, and its replicas.

use super::support::{config, ring};
use core::time::Duration;
use dht::{Config, Replay};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use sim::volume::DATA_DIR;
use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use storage::DataDir;
use store::{Change, Condition, Key, Value};

fn overwrite(h: &mut Hosts, host: u16, key: &str, value_bytes: usize, times: usize) {
    let change = Change::Put { value: Value::bytes(&vec![7; value_bytes]), condition: Condition::Always };
    let put = || Request::Change { key: Key::new(key.as_bytes()), change: change.clone() };
    for done in (0..times).step_by(200) {
        for id in (done..times).take(200).map(|_| h.submit(host, put())).collect::<Vec<_>>() {
            assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
        }
    }
}

/// A ring whose last member is down.
fn ring_with_absent_member() -> (Hosts, [u16; 3]) {
    let config = Config { wal_slack_bytes: 32 << 20, snapshot_chunk_bytes_max: 256 << 10, ..config() };
    let mut h = ring(Hosts::with_segment_bytes(1, config, 256 << 10).with_own_logs(), 3);
    let roles = h.roles();
    h.crash(roles[2]);
    (h, roles)
}

#[test]
fn a_small_retained_entry_counts_more_than_its_payload() {
    let (mut h, [a, ..]) = ring_with_absent_member();
    overwrite(&mut h, a, "hot", 1, 200);
    assert!(h.log(a).retained_bytes() > 200 * size_of::<paxos::Entry<store::Command>>());
}

#[test]
fn a_start_retains_no_more_log_than_its_memory_allows() {
    let (mut h, [a, ..]) = ring_with_absent_member();
    (0..10).for_each(|_| overwrite(&mut h, a, "hot", 64 << 10, 10));
    let dir = DataDir::open_read_only(Arc::new(h.copy(a)), Path::new(DATA_DIR)).expect("a directory");
    let retained_bytes = |memory_bytes_max| {
        let mut replay = Replay::within(&Config { memory_bytes_max, ..config() });
        dir.replay(|batch, end_position, _| replay.apply(batch, end_position)).expect("an intact log");
        replay.partitions().map(|p| p.log.retained_bytes()).sum::<usize>()
    };
    assert!(retained_bytes(64 << 20) > 6 << 20);
    assert!(retained_bytes(4 << 20) < 4 << 20);
}

#[test]
fn a_node_above_its_limit_keeps_the_elections_that_a_member_has_missed() {
    let config = Config { snapshot_chunk_bytes_max: 256 << 10, ..config() };
    let mut h = ring(Hosts::with_segment_bytes(1, config, 256 << 10).with_own_logs(), 3);
    (0..20).for_each(|key| overwrite(&mut h, 1, &key.to_string(), 64 << 10, 1));
    h.advance_ms(1000);
    h.cut_all_power();
    h.cluster.config_mut().memory_bytes_max = 1 << 20;
    h.restart(&[1, 2, 3]);
    h.advance_ms(5000);
    let [leader, a, b] = h.roles();
    let last = h.log(leader).last();
    h.crash(leader);
    h.advance_ms(3000);
    for log in [h.log(a), h.log(b)] {
        assert!(log.last() > last && log.retained_entries() >= log.last() - last);
    }
}

#[test]
fn a_loading_member_is_replaced_only_when_it_gets_no_further() {
    let config = Config { partitions: 8, replace_after: Duration::from_secs(5), ..config() };
    let mut h = ring(Hosts::with(1, config), 4);
    let loading = h.at(4);
    let held = |h: &Hosts| h.cluster.memberships().values().filter(|m| m.contains(loading)).count();
    let before = held(&h);
    assert!(before > 0);
    h.crash(4);
    // The second round is a start that follows a crash of the first.
    for expected in [before, 0] {
        for loaded_bytes in 1..20 {
            h.cluster.report_loading(9, loading, loaded_bytes);
            h.advance_ms(1000);
        }
        assert_eq!(held(&h), expected);
    }
}
