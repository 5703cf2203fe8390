//! A node serves only the ring that it was meant for.

use core::time::Duration;
use dht::{Config, DhtNode};
use messages::api::{AddressReport, Phase, RemoveOutcome};
use messages::collections::{Query, QueryData};
use messages::compat::{Level, Protocol};
use messages::{Effect, Event, Message, Reply, Request, RequestId};
use ring::{NodeId, NodeKind, NodeRef, RingId, Time};
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::address;
use std::assert_matches;
use store::collection::{Op, Put, Txn};
use store::{CollectionEdit, Key, LeaseId, Value};

#[test]
fn a_second_node_joins_an_empty_ring_and_a_pending_watch_survives() {
    for seed in 1..=5 {
        let mut h = Hosts::new(seed);
        h.start(1, &[1], true);
        let collection = Key::new(b"jobs");
        let query = Query::Changes { after: 1, include_previous: false };
        let watch = h.submit(1, Request::Query { collection: collection.clone(), query });
        h.advance_ms(50);
        h.start(2, &[1], false);
        h.until("the second node joins", |h| h.is_fully_replicated(2));
        assert_eq!(h.take(watch), None, "seed {seed}: the watch ended before the node had joined");

        let (key, value) = (Key::new(b"job"), Some(Value::int(1)));
        let put = Op::Put(Put { key, value, lease: Some(LeaseId(0)), include_previous: false });
        h.call(2, Request::Edit { collection, edit: CollectionEdit::Txn(Txn::unconditional(put)) });
        let Some(Reply::Queried(result)) = h.reply(watch) else { panic!("seed {seed}: the watch failed") };
        let data = result.expect("the query is valid").data;
        assert_matches!(data, QueryData::Changes { revisions, .. } if revisions.len() == 1, "seed {seed}");
    }
}

#[test]
fn writes_that_start_at_any_moment_of_a_join_succeed() {
    for delay_ms in (0..400).step_by(10) {
        let mut h = Hosts::new(delay_ms);
        h.start(1, &[1], true);
        h.start(2, &[1], false);
        h.advance_ms(delay_ms);
        let put = h.put(1, "key");
        assert_matches!(h.reply(put), Some(Reply::Changed { .. }), "after {delay_ms} ms");
        h.until("the second node joins", |h| h.is_fully_replicated(2));
        assert!(h.has(2, "key"), "after {delay_ms} ms");
    }
}

/// Hosts 1 to 3 were a ring with data, which keeps probing the lost host 3. Host 4 is another ring.
fn two_rings_and_a_free_address(seed: u64) -> Hosts {
    let mut h = Hosts::ring(seed, 3);
    h.write(1, "first ring");
    h.start(4, &[4], true);
    h.crash(3);
    h.advance_ms(2000);
    h
}

#[test]
fn a_new_node_at_a_lost_address_of_a_foreign_ring_joins_the_ring_of_its_join_address() {
    for (seed, seeds) in (1..).zip([&[4][..], &[3, 4], &[4, 9]]) {
        let mut h = two_rings_and_a_free_address(seed);
        h.write(4, "second ring");
        // The foreign ring's probes arrive first.
        h.delay(&[3, 4], Duration::from_millis(200));
        h.start(3, seeds, false);
        h.advance_ms(3000);
        assert_eq!(h.status(3).ring, h.status(4).ring, "{seeds:?}");
        assert!(h.has(3, "second ring") && !h.has(3, "first ring"), "{seeds:?}");
    }
}

#[test]
fn a_node_that_has_joined_an_empty_ring_is_not_lured_into_a_foreign_one() {
    let mut h = two_rings_and_a_free_address(1);
    let foreign = h.status(1).ring;
    h.start(3, &[4], false);
    h.advance_ms(5000);
    assert_eq!(h.status(3).ring, h.status(4).ring);
    assert_ne!(h.status(3).ring, foreign);
}

#[test]
fn a_restarted_node_follows_a_rejoin_probe_if_its_join_addresses_are_down() {
    let mut h = two_rings_and_a_free_address(1);
    h.start(3, &[9], false);
    assert!(h.has(3, "first ring"));
}

#[test]
fn a_memory_only_node_that_is_cut_off_cannot_remove_the_majority() {
    let mut h = Hosts::ring(1, 3);
    let majority = [h.at(2), h.at(3)];
    h.isolate(1);
    h.advance_ms(3000);
    for node in majority {
        assert_matches!(h.remove(1, node), RemoveOutcome::Pending(_));
    }
    h.write(2, "key");
    h.heal();
    h.until("the ring is whole", |h| h.is_fully_replicated(3));
    assert!(h.has(1, "key"));
}

/// The configuration of a node with `--create`.
fn creating() -> Config {
    Config { waits_for_seeds: false, ..Config::default() }
}

/// One core outside the simulator, so that a test can play its transport.
struct Driven {
    me: NodeRef,
    core: DhtNode,
    now: Time,
    sent: Vec<(NodeRef, Message)>,
    events: Vec<Event>,
    last_reply: Option<Reply>,
}

impl Driven {
    fn start(host: u16, seeds: &[u16], config: Config) -> Driven {
        let me = NodeRef { id: NodeId::new(NodeKind::Memory, host.into()), addr: address(host) };
        let core = DhtNode::new(Config { partitions: PARTITIONS, ..config }, me, None, host.into(), Time(0));
        let mut node =
            Driven { me, core, now: Time(0), sent: Vec::new(), events: Vec::new(), last_reply: None };
        let seeds = seeds.iter().copied().map(address).collect();
        node.request(Request::Start { seeds, skip_probation: false, replication_factor: None });
        node
    }

    fn drain(&mut self) {
        while let Some(effect) = self.core.poll_effect() {
            match effect {
                Effect::Send { to, message, .. } => self.sent.push((to, message)),
                Effect::Reply { reply, .. } => self.last_reply = Some(reply),
                Effect::Emit(event) => self.events.push(event),
            }
        }
    }

    fn request(&mut self, request: Request) -> Reply {
        self.core.handle_request(self.now, RequestId(0), request);
        self.drain();
        self.last_reply.take().expect("the reply is immediate")
    }

    fn report(&mut self, host: u16, report: AddressReport) {
        self.core.handle_address(self.now, address(host), report);
        self.drain();
    }

    fn advance_ms(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now = self.now + Duration::from_millis(10);
            self.core.handle_timeout(self.now);
            self.drain();
        }
    }

    /// Passes on what this node has sent to the address of `other`, and drops the rest.
    fn deliver_to(&mut self, other: &mut Driven) {
        let addr = other.me.addr;
        for (_, message) in self.sent.drain(..).filter(|(to, _)| to.addr == addr) {
            other.core.handle_message(other.now, self.me, message);
            other.drain();
        }
    }

    fn foreign_ring(&mut self) -> Option<RingId> {
        let Reply::Status(status) = self.request(Request::Status) else { panic!("there is no status") };
        status.foreign_ring
    }
}

#[test]
fn a_first_node_creates_no_ring_before_every_join_address_has_answered() {
    let mut node = Driven::start(1, &[1, 2, 3], Config::default());
    node.report(2, AddressReport::Vacant);
    node.report(3, AddressReport::Occupied);
    node.advance_ms(10_000);
    assert_eq!(node.core.phase(), Phase::Probation);
    assert_eq!(node.events, [Event::AwaitingSeeds(vec![address(2), address(3)])]);
    let mut others = [2, 3].map(|host| Driven::start(host, &[1], Config::default()));
    for (count, phase) in [(1, Phase::Probation), (2, Phase::Member)] {
        for _ in 0..20 {
            let sent = core::mem::take(&mut node.sent);
            for other in &mut others[..count] {
                node.sent.clone_from(&sent);
                node.deliver_to(other);
                other.deliver_to(&mut node);
            }
            node.advance_ms(100);
        }
        assert_eq!(node.core.phase(), phase);
    }

    let mut creator = Driven::start(1, &[1, 2], creating());
    creator.report(2, AddressReport::Occupied);
    creator.advance_ms(1000);
    assert_eq!(creator.core.phase(), Phase::Member);
}

#[test]
fn a_first_node_creates_no_ring_while_a_join_name_does_not_resolve() {
    let mut node = Driven::start(1, &[1], Config::default());
    for (is_unresolved, phase) in [(true, Phase::Probation), (false, Phase::Member)] {
        node.request(Request::SeedsUnresolved(is_unresolved));
        node.advance_ms(3000);
        assert_eq!(node.core.phase(), phase);
    }
}

#[test]
fn no_node_creates_a_ring_beside_one_that_it_cannot_join() {
    for (seeds, waits_for_seeds) in [(&[1][..], true), (&[1, 2], false)] {
        let mut node = Driven::start(1, seeds, Config { waits_for_seeds, ..Config::default() });
        for _ in 0..10 {
            node.report(2, AddressReport::LockedOut);
            node.advance_ms(2000);
            assert_eq!(node.core.phase(), Phase::Probation);
        }
        node.advance_ms(4000);
        assert_eq!(node.core.phase(), Phase::Member, "that ring has ended");
        node.report(2, AddressReport::LockedOut);
        node.advance_ms(1000);
        assert_eq!(node.core.phase(), Phase::Member, "a stray node stops no ring");
    }
}

#[test]
fn a_joining_node_follows_no_rejoin_probe_while_its_join_address_is_occupied_but_silent() {
    let (mut foreign, mut node) =
        (Driven::start(1, &[1, 2], creating()), Driven::start(2, &[3], Config::default()));
    let mut asks_foreign_ring = |report| {
        node.report(3, report);
        [&mut foreign, &mut node].into_iter().for_each(|n| n.advance_ms(3000));
        foreign.deliver_to(&mut node);
        node.sent.iter().any(|(to, message)| to.addr == address(1) && matches!(message, Message::Join { .. }))
    };
    assert!(!asks_foreign_ring(AddressReport::Occupied));
    assert!(asks_foreign_ring(AddressReport::Vacant));
}

#[test]
fn another_ring_is_reported_once_it_stays_at_a_known_address() {
    let mut node = Driven::start(1, &[1, 2], creating());
    node.advance_ms(1000);
    let ring = RingId(7);
    let sight_for_ms = |node: &mut Driven, host, millis| {
        for _ in 0..millis / 100 {
            node.report(host, AddressReport::OtherRing { node: NodeId(9), ring });
            node.advance_ms(100);
        }
        node.foreign_ring()
    };
    assert_eq!(sight_for_ms(&mut node, 3, 3000), None, "the address is not one of this ring");
    assert_eq!(sight_for_ms(&mut node, 2, 1000), None, "an empty ring may be about to join");
    assert_eq!(sight_for_ms(&mut node, 2, 2000), Some(ring));
    assert_eq!(node.events.iter().filter(|e| matches!(e, Event::ForeignRing { .. })).count(), 1);
    node.advance_ms(11_000);
    assert_eq!(node.foreign_ring(), None);
}

#[test]
fn a_node_of_the_previous_release_is_told_that_the_ring_is_too_new_and_never_becomes_a_member() {
    let mut ring = Driven::start(1, &[1], Config::default());
    let mut old = Driven::start(2, &[1], Config { peer_protocol_max: Protocol::OLDEST, ..Config::default() });
    ring.core.handle_peer_protocol(old.me, Protocol::OLDEST);
    for _ in 0..40 {
        old.deliver_to(&mut ring);
        assert!(ring.sent.iter().all(|(_, message)| Protocol::OLDEST.carries(message)));
        ring.deliver_to(&mut old);
        [&mut ring, &mut old].into_iter().for_each(|n| n.advance_ms(50));
    }
    assert_eq!(old.events.last(), Some(&Event::FeatureLevelUnsupported { level: Level::NEWEST }));
    assert!(ring.events.contains(&Event::OldNodeRefused(old.me)));
    assert_matches!(ring.request(Request::Members), Reply::Members(members) if members.len() == 1);
}
