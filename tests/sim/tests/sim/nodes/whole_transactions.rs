//! How long a watch of whole transactions waits, and which transactions pay for it.

use super::txn_support::*;
use core::time::Duration;
use dht::Config;
use dht::assembler::{Assembler, AssemblyLimits};
use messages::key_watch::{Assembly, KeyWatch, WatchSource};
use messages::message::PartitionOp;
use messages::scan::Scan;
use messages::{Message, Reply, Request};
use ring::PartitionId;
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use store::history::{Rule, Rules, Scope};

/// Far less than the time for which a leader keeps a poll.
const PROMPT: Duration = Duration::from_millis(50);

/// A ring of three that keeps the history of `w/`.
fn ring(shares_logs: bool) -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: 16, shares_logs, ..Config::default() }).formed(3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(200)));
    let (scope, prefix) = (Scope::Keys, name("w/"));
    let rule = Rule { scope, prefix, created: 1, changed: 1, retention_ms: 1 << 40, bytes_max: 1 << 30 };
    let rules = Rules { revision: 1, all: vec![rule] };
    (1..=3).for_each(|host| assert_eq!(h.call(host, Request::SetHistoryRules(rules.clone())), Reply::Ok));
    h.advance_ms(3000);
    h
}

/// A watcher at host 1 of an idle ring.
struct Watcher {
    watch: KeyWatch,
    assembler: Assembler,
}

impl Watcher {
    fn start(h: &mut Hosts) -> Watcher {
        let watch = KeyWatch::new(WatchSource::History(Scope::Keys, name("w/")), [name("w/")].into());
        let reply = h.call(1, Request::WatchKeys(Box::new(watch.clone())));
        let Reply::KeyChanges(start) = reply else { panic!("{reply:?}") };
        let assembly = Assembly { is_consistent: true, ..Assembly::default() };
        Watcher { watch, assembler: Assembler::new(start.position, assembly, AssemblyLimits::of(usize::MAX)) }
    }

    /// The number of events in the next batch that has any, and the time that it took.
    fn next(&mut self, h: &mut Hosts) -> (usize, Duration) {
        let began = h.cluster.now();
        loop {
            let (events, waited) = (self.assembler.take(1).events.len(), h.cluster.now().since(began));
            if events > 0 {
                assert!(self.assembler.is_consistent());
                return (events, waited);
            }
            assert!(waited < Duration::from_secs(30), "{:?}", self.assembler);
            let reply = h.call(1, Request::WatchKeys(Box::new(self.assembler.request(&self.watch))));
            let Reply::KeyChanges(changes) = reply else { panic!("{reply:?}") };
            self.assembler.accept(*changes);
        }
    }
}

#[test]
fn one_sweep_reads_the_ends_of_all_logs() {
    for shares_logs in [false, true] {
        let mut h = ring(shares_logs);
        (0..20).for_each(|n| h.write(2, &format!("w/{n}")));
        h.advance_ms(3000);
        let reply = h.call(1, Request::ScanKeys(Box::new(Scan::of_ends())));
        let Reply::Swept(swept) = reply else { panic!("{reply:?}") };
        let ends = swept.ends();
        assert!(swept.missing.is_empty() && swept.page.found.is_empty() && ends.len() == 16, "{swept:?}");
        for (id, end) in (0..).map(PartitionId).zip(ends) {
            let replica = h.node(2).partitions().find(|p| p.id == id);
            assert_eq!(end, replica.map(|p| p.log.chosen()), "{id:?}");
        }
    }
}

#[test]
fn keys_that_are_unwatched_or_only_read_do_not_delay_a_transaction() {
    for shares_logs in [false, true] {
        let mut h = ring(shares_logs);
        let mut watcher = Watcher::start(&mut h);
        for n in 0..12 {
            h.write(3, &format!("read/{n}"));
            let (other, read) = (format!("other/{n}"), format!("read/{n}"));
            let steps = vec![add(&format!("w/{n}"), 1), add("w/sum", 1), add(&other, 1), get(&read)];
            commit(&mut h, 2, one_call(steps));
            let (events, waited) = watcher.next(&mut h);
            assert!(events == 2 && waited < PROMPT, "{events} events after {waited:?}");
            h.advance_ms(100);
        }
    }
}

#[test]
fn a_coordinator_that_finishes_nothing_does_not_delay_a_transaction() {
    let mut h = ring(false);
    let mut watcher = Watcher::start(&mut h);
    h.hold(&[2], &[1, 3], |m| matches!(m, Message::Attempt { op: PartitionOp::FinishPlaced(..), .. }));
    commit(&mut h, 2, one_call((0..12).map(|n| add(&format!("w/{n}"), 1)).collect()));
    h.advance_ms(100);
    assert!(h.node(1).partitions().any(|p| !p.records.has_no_locks()), "all finishes have arrived");
    let (events, waited) = watcher.next(&mut h);
    assert!(events == 12 && waited < PROMPT * 4, "{events} events after {waited:?}");
}

#[test]
fn only_a_transaction_that_may_write_a_key_with_a_history_has_places() {
    for (prefix, has_places) in [("other/", false), ("w/", true)] {
        let mut h = ring(false);
        h.hold(&[2], &[1, 3], |m| matches!(m, Message::Attempt { op: PartitionOp::FinishPlaced(..), .. }));
        let steps = (0..12).map(|n| add(&format!("{prefix}{n}"), 1)).chain([get("w/read")]).collect();
        commit(&mut h, 2, one_call(steps));
        h.advance_ms(400);
        assert_eq!(h.node(1).partitions().any(|p| !p.records.has_no_locks()), has_places, "{prefix}");
    }
}
