//! When nodes crash, are isolated or leave during writes, clients get a definite outcome wherever possible.

use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Failure, Reply, Request, RequestId};
use sim::hosts::{Hosts, get};
use sim::network::address;
use sim::rng::{RngStream, SimRng};
use std::assert_matches;
use std::collections::BTreeMap;
use store::{Change, CommitId, CommitSessionId, Key, Value};

const HOSTS: u16 = 5;

/// Clients in a closed loop, each with one write at a time.
struct Load {
    ring: Hosts,
    hosts: Vec<u16>,
    draw: SimRng,
    open: BTreeMap<RequestId, (usize, u16)>,
    keys: usize,
    /// How long each write of unknown outcome had been pending.
    unknown: Vec<Duration>,
    done: usize,
}

impl Load {
    fn new(seed: u64, clients: usize, keys: usize) -> Load {
        let ring = Hosts::ring(seed, HOSTS);
        let draw = SimRng::new(seed, RngStream::Workload);
        let hosts = (1..=HOSTS).collect();
        let mut load = Load { ring, hosts, draw, open: BTreeMap::new(), keys, unknown: Vec::new(), done: 0 };
        for client in 0..clients {
            load.write(client);
        }
        load
    }

    fn write(&mut self, client: usize) {
        let runs = |h: &&u16| self.ring.cluster.processes().any(|p| p.me.addr == address(**h));
        let hosts: Vec<u16> = self.hosts.iter().filter(runs).copied().collect();
        let host = self.draw.pick(&hosts).expect("some serve");
        let id = self.ring.put(host, &format!("key-{}", client % self.keys));
        self.open.insert(id, (client, host));
    }

    fn has_left(&self, host: u16) -> bool {
        self.ring.cluster.processes().all(|p| p.me.addr != address(host))
    }

    fn run_for(&mut self, millis: u64) {
        let end = self.ring.cluster.now() + Duration::from_millis(millis);
        while self.ring.cluster.now() < end {
            self.ring.advance_ms(5);
            let answered: Vec<RequestId> = self.open.keys().copied().collect();
            for id in answered {
                let Some(reply) = self.ring.take(id) else { continue };
                let Some((client, host)) = self.open.remove(&id) else { continue };
                match reply {
                    Some(Reply::Failed(Failure::Unknown { waited })) => self.unknown.push(waited),
                    Some(Reply::Changed { .. }) => self.done += 1,
                    Some(_) => {}
                    // Only a node that crashed or left may drop a request.
                    None => {
                        assert!(!self.hosts.contains(&host) || self.has_left(host), "a request was forgotten")
                    }
                }
                self.write(client);
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn write_outcomes_are_known_after_failover() {
    for (seed, keys) in [(1, 24), (2, 24), (3, 3)] {
        let mut load = Load::new(seed, 24, keys);
        load.run_for(1000);
        for host in 1..=2 {
            load.hosts.retain(|h| *h != host);
            load.ring.crash(host);
            load.run_for(4000);
            load.ring.start(host, &[host % HOSTS + 1], false);
            load.run_for(2000);
            load.hosts.push(host);
        }
        assert!(load.done > 1000, "seed {seed}: hardly anything was written: {}", load.done);
        assert_eq!(load.unknown, [Duration::ZERO; 0], "seed {seed}");
    }
}

#[test]
fn an_isolated_node_rejects_writes_and_applies_none() {
    let mut h: Hosts = Hosts::ring(7, HOSTS);
    let cuts = [h.cut(&[1], &[2, 3, 4, 5]), h.cut(&[2, 3, 4, 5], &[1])];
    h.advance_ms(2000);
    let keys: Vec<String> = (0..30).map(|i| format!("lonely-{i}")).collect();
    let requests: Vec<RequestId> = keys.iter().map(|k| h.put(1, k)).collect();
    for id in requests {
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Failed(Failure::Unavailable { .. })));
    }
    cuts.into_iter().for_each(|c| h.cluster.network().end(c));
    h.advance_ms(5000);
    for key in &keys {
        assert!(!h.has(2, key), "{key} was reported as not applied");
    }
    h.write(1, "lonely-0");
    assert!(h.has(2, "lonely-0"));
}

#[test]
fn a_gateway_backs_off_while_there_is_no_leader() {
    const KEYS: u64 = 30;
    let mut h: Hosts = Hosts::ring(3, 3);
    // Promises are dropped, so the crashed node's partitions stay leaderless.
    let links = (1..=3).flat_map(|from| (1..=3).map(move |to| (address(from), address(to)))).collect();
    let mute = h.cluster.network().mute_kind(links, "message Promise");
    h.crash(3);
    h.advance_ms(1500);
    let attempts =
        |h: &mut Hosts| h.cluster.coverage().reached().get("message Attempt").copied().unwrap_or(0);
    let before = attempts(&mut h);
    let requests: Vec<RequestId> = (0..KEYS).map(|i| h.put(1, &format!("key-{i}"))).collect();
    let replies: Vec<_> = requests.into_iter().map(|id| h.reply(id)).collect();
    let is_refused = |r: &&Option<Reply>| matches!(r, Some(Reply::Failed(Failure::Unavailable { .. })));
    assert!(replies.iter().filter(is_refused).count() > 3, "{replies:?}");
    let sent = attempts(&mut h) - before;
    assert!(sent < KEYS * 100, "{sent} attempts for {KEYS} keys");
    h.cluster.network().end(mute);
    h.write(1, "key-0");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_leaving_node_answers_its_pending_requests() {
    let mut load = Load::new(3, 60, 60);
    load.run_for(1000);
    let leave = load.ring.submit(1, Request::Leave);
    load.run_for(5500);
    assert_eq!(load.ring.take(leave), Some(Some(Reply::Left { is_clean: true })), "it has not left");
    assert!(load.done > 1000, "hardly anything was written: {}", load.done);
    assert_eq!(load.unknown, [Duration::ZERO; 0]);
}

#[test]
fn a_leaving_node_learns_the_outcome_of_writes_whose_replies_were_lost() {
    let mut h: Hosts = Hosts::ring(4, HOSTS);
    let keys: Vec<String> = (0..40).map(|i| format!("key-{i}")).collect();
    keys.iter().for_each(|k| h.write(1, k));
    let links = (2..=HOSTS).map(|from| (address(from), address(1))).collect();
    let mute = h.cluster.network().mute_kind(links, "message AttemptReply");
    let requests: Vec<RequestId> = keys.iter().map(|k| h.put(1, k)).collect();
    let leave = h.submit(1, Request::Leave);
    h.advance_ms(2000);
    h.cluster.network().end(mute);
    for id in requests {
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Changed { .. }));
    }
    assert_eq!(h.reply(leave), Some(Reply::Left { is_clean: true }));
}

#[test]
fn a_commit_is_remembered_though_clocks_jump() {
    let mut h = Hosts::ring(1, 3);
    let steps =
        vec![Step { key: Key::new(b"count"), change: Some(Change::AddOnNumber { by: Value::int(1) }) }];
    let id = h.submit(1, Request::Transact(Box::new(TxRequest { steps, ..TxRequest::default() })));
    let Some(Reply::Transacted(open)) = h.reply(id) else { panic!("the transaction did not begin") };
    let commit = |h: &mut Hosts, is_repeated| {
        let op = Some(CommitId { session: CommitSessionId(7), seq: 1 });
        let request = TxRequest {
            log: open.log.clone(),
            commit: true,
            op,
            is_retry: is_repeated,
            ..TxRequest::default()
        };
        let id = h.submit(1, Request::Transact(Box::new(request)));
        assert_matches!(h.reply(id), Some(Reply::Transacted(t)) if matches!(t.outcome, TxOutcome::Committed(_)));
    };
    commit(&mut h, false);
    h.advance_ms(1000);
    for host in 1..=3 {
        h.cluster.jump_clock(h.at(host), Duration::from_secs(100), true).expect("no invariant is violated");
    }
    h.advance_ms(1000);
    commit(&mut h, true);
    let id = h.submit(2, get("count"));
    assert_matches!(h.reply(id), Some(Reply::Value { value, .. }) if value == Some(Value::int(1)));
}
