//! Tests of one or two member tables, with the other members scripted.

use super::*;
use proptest::prelude::*;

/// The table of node `i`, with `others` as live members on its local network.
fn lone(config: DetectorConfig, i: u64, others: impl Iterator<Item = u64>) -> Members {
    let mut m = Members::new(config, info(i, 1, MemberState::Alive), i);
    m.merge(Time::from_millis(1000), others.map(|o| info(o, 1, MemberState::Alive)).collect());
    m.table.others.values_mut().for_each(|other| other.round_trip = Some(Duration::ZERO));
    m
}

/// Runs one table alone until `end`. Returns its events.
fn run_alone(
    m: &mut Members,
    end: Time,
    mut each: impl FnMut(&mut Members, Time),
) -> Vec<(Time, MemberEvent)> {
    let mut events = Vec::new();
    while let Some(now) = m.next_timeout().filter(|t| *t <= end) {
        m.handle_timeout(now);
        each(m, now);
        while let Some(output) = m.poll_output() {
            if let MembersOutput::Event(e) = output {
                events.push((now, e));
            }
        }
    }
    events
}

#[test]
fn a_local_stall_does_not_count_as_silence() {
    let mut m = lone(DetectorConfig::default(), 1, 2..5);
    run_alone(&mut m, Time::from_millis(1400), |_, _| ());
    let late = Time::from_millis(6400);
    m.handle_timeout(late);
    let events = run_alone(&mut m, late + Duration::from_secs(2), |_, _| ());
    let first = events.iter().find(|e| is_alarm(&e.1)).expect("they are still silent");
    assert!(first.0.since(late) >= Duration::from_millis(500), "{first:?}");
    assert_eq!(events.iter().filter(|e| is_death(&e.1)).count(), 3);
}

#[test]
fn a_death_report_is_ignored_after_recent_direct_contact() {
    let mut m = lone(DetectorConfig::default(), 1, 2..5);
    while m.poll_output().is_some() {}
    let now = Time::from_millis(1100);
    m.record_contact(now, NodeId(2));
    let dead = info(2, 1, MemberState::Dead);
    let rumour = Gossip::Table { members: vec![dead.clone()], has_data: false };
    m.handle_gossip(now + Duration::from_millis(400), node(3), rumour.clone());
    let outputs: Vec<_> = core::iter::from_fn(|| m.poll_output()).collect();
    let [
        MembersOutput::Send(a, Gossip::Ping { updates, .. }),
        MembersOutput::Send(b, Gossip::Table { members, .. }),
    ] = outputs.as_slice()
    else {
        panic!("{outputs:?}");
    };
    assert_eq!((*a, *b), (node(2), node(3)));
    assert!(updates.contains(&dead));
    assert_eq!(*members, [info(2, 1, MemberState::Alive)]);
    assert!(m.is_live(NodeId(2)));
    m.handle_gossip(now + Duration::from_millis(600), node(3), rumour);
    assert!(!m.is_live(NodeId(2)), "the report is accepted once the contact is old");
}

#[test]
fn a_death_report_after_a_recent_indirect_ack_is_ignored_and_passed_to_the_relay() {
    let mut m = lone(DetectorConfig::default(), 1, 2..5);
    let now = Time::from_millis(3500);
    run_alone(&mut m, now, |m, now| {
        [3, 4].into_iter().for_each(|other| m.record_answer(now, NodeId(other)));
        m.handle_gossip(now, node(3), Gossip::IndirectAck { probe: m.probe, target: NodeId(2) });
    });
    assert_eq!(m.relay_to(NodeId(2)), Some(node(3)));
    let report = Gossip::Table { members: vec![info(2, 1, MemberState::Dead)], has_data: false };
    m.handle_gossip(now, node(4), report.clone());
    assert!(m.is_live(NodeId(2)));
    let outputs: Vec<_> = core::iter::from_fn(|| m.poll_output()).collect();
    assert!(outputs.contains(&MembersOutput::Send(node(3), report.clone())), "{outputs:?}");
    m.handle_gossip(now + Duration::from_millis(600), node(4), report);
    assert!(!m.is_live(NodeId(2)), "the report is accepted once the ack is old");
}

#[test]
fn a_false_death_report_does_not_reset_the_age_of_a_broken_link() {
    // The report arrives before the detour is in use, and afterwards.
    for (reported_ms, is_in_use) in [(2100, false), (3500, true)] {
        let mut m = lone(DetectorConfig::default(), 1, 2..4);
        let run_until = |m: &mut Members, end: Time| {
            run_alone(m, end, |m, now| {
                m.record_answer(now, NodeId(3));
                if now >= Time::from_millis(1600) && m.get(NodeId(2)).unwrap().is_in_ring() {
                    m.handle_gossip(now, node(3), Gossip::IndirectAck { probe: m.probe, target: NodeId(2) });
                }
            })
        };
        let report = |about| Gossip::Table { members: vec![about], has_data: false };

        let reported_at = Time::from_millis(reported_ms);
        run_until(&mut m, reported_at);
        assert!(m.has_detours());
        // The report is believed only if the last indirect ack is old.
        m.table.others.entry(NodeId(2)).and_modify(|other| other.last_contact = Time::from_millis(1000));
        m.handle_gossip(reported_at, node(3), report(info(2, 1, MemberState::Dead)));
        assert!(!m.is_live(NodeId(2)));

        let refuted_at = reported_at + Duration::from_millis(1500);
        run_until(&mut m, refuted_at);
        assert_eq!(m.relay_to(NodeId(2)).is_some(), is_in_use);
        m.handle_gossip(refuted_at, node(3), report(info(2, 2, MemberState::Alive)));

        let end = refuted_at + Duration::from_secs(1);
        run_until(&mut m, end);
        assert_eq!(m.relayed(end, end.since(reported_at)).collect::<Vec<_>>(), [NodeId(2)]);
    }
}

#[test]
fn the_death_timeout_backs_off_after_indirect_refutations() {
    let mut m = lone(DetectorConfig::default(), 1, 2..4);
    let mut incarnation = 1;
    let events = run_alone(&mut m, Time::from_millis(600_000), |m, now| {
        m.record_answer(now, NodeId(3));
        if m.dead_infos().count() == 1 {
            incarnation += 1;
            let members = vec![info(2, incarnation, MemberState::Alive)];
            m.handle_gossip(now, node(3), Gossip::Table { members, has_data: false });
        }
    });
    let deaths = events.iter().filter(|e| is_death(&e.1)).count();
    assert!((5..25).contains(&deaths), "{deaths} deaths in ten minutes");
}

/// Delivers gossip between two tables until they stop or `max` messages have passed. Returns the count.
fn exchange_gossip(now: Time, a: &mut Members, b: &mut Members, max: usize) -> usize {
    let mut count = 0;
    loop {
        let before = count;
        for _ in 0..2 {
            while let Some(output) = a.poll_output() {
                if let MembersOutput::Send(to, gossip) = output
                    && to == b.me().node
                    && count < max
                {
                    count += 1;
                    b.handle_gossip(now, a.me().node, gossip);
                }
            }
            core::mem::swap(a, b);
        }
        if count == before {
            return count;
        }
    }
}

#[test]
fn anti_entropy_terminates_even_between_full_tables() {
    for knows in [true, false] {
        let config = DetectorConfig { members_max: 3, ..DetectorConfig::default() };
        let mut a = lone(config.clone(), 1, if knows { 2..5 } else { 10..13 });
        let mut b = lone(config, 2, if knows { [1, 20, 21] } else { [20, 21, 22] }.into_iter());
        exchange_gossip(Time::from_millis(1001), &mut a, &mut b, 1000);
        let now = Time::from_millis(2000);
        a.handle_gossip(
            now,
            node(2),
            Gossip::Digest { entries: vec![(NodeId(9), 1, MemberState::Alive)], has_data: false },
        );
        let count = exchange_gossip(now, &mut a, &mut b, 1000);
        assert!((1..10).contains(&count), "{count} messages");
        assert_eq!(a.iter().count(), 3);
    }
}

#[test]
fn a_full_table_forgets_its_oldest_replaced_member_for_a_new_node_but_no_missed_one() {
    let durable = |i: u64, state| {
        let id = NodeId::new(crate::NodeKind::Durable, i << 32);
        MemberInfo { node: NodeRef { id, ..node(i) }, ..info(i, 2, state) }
    };
    let id = |i| durable(i, MemberState::Dead).node.id;
    let known = |m: &Members| Vec::from_iter((2..8).filter(|i| m.get(id(*i)).is_some()));
    let mut m = lone(DetectorConfig { members_max: 3, ..DetectorConfig::default() }, 1, 0..0);
    for i in 2..5 {
        m.merge(Time::from_millis(1000 * i), vec![durable(i, MemberState::Dead)]);
    }
    m.set_replaced(|absent| absent != id(2));
    for (new, expected) in [(5, [2, 4, 5]), (6, [2, 5, 6]), (7, [2, 5, 6])] {
        m.merge(Time::from_millis(1000 * new), vec![durable(new, MemberState::Alive)]);
        assert_eq!(known(&m), expected);
    }
}

#[test]
fn large_tables_converge_over_several_digests() {
    let config = DetectorConfig { table_members_max: 64, ..DetectorConfig::default() };
    let mut a = lone(config.clone(), 1, 2..500);
    let mut b = lone(config, 2, 1..2);
    let mut now = Time::from_millis(1000);
    for _ in 0..200 {
        now = now + Duration::from_secs(1);
        let digest = Gossip::Digest {
            entries: b.in_ring().map(|i| (i.node.id, i.incarnation, i.state)).collect(),
            has_data: false,
        };
        a.handle_gossip(now, node(2), digest);
        exchange_gossip(now, &mut a, &mut b, 1000);
        if b.iter().count() == 498 {
            return;
        }
    }
    panic!("{} entries", b.iter().count());
}

#[test]
fn a_leaving_node_announces_it_and_stops_probing() {
    let mut m = lone(DetectorConfig::default(), 1, 2..6);
    m.handle_timeout(Time::from_millis(1000));
    while m.poll_output().is_some() {}
    m.update_me(Time::from_millis(1001), |me| me.state = MemberState::Left);
    let me = m.me().clone();
    let reported: Vec<u64> = core::iter::from_fn(|| m.poll_output())
        .map(|output| match output {
            MembersOutput::Send(to, Gossip::Ping { updates, .. }) if updates == [me.clone()] => to.id.0,
            other @ (MembersOutput::Send(..) | MembersOutput::Event(_)) => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(reported, [2, 3, 4, 5]);
    assert_eq!(m.next_timeout(), None);
}

#[test]
fn only_ring_neighbours_are_monitored_in_a_large_ring() {
    let config = DetectorConfig { fanout: 0, digest_interval: Duration::from_hours(1), ..Default::default() };
    let mut m = lone(config, 1, 2..100);
    let events = run_alone(&mut m, Time::from_millis(6000), |_, _| ());
    let dead: BTreeSet<u64> = events
        .iter()
        .filter_map(|e| if let MemberEvent::Dead(id) = e.1 { Some(id.0) } else { None })
        .collect();
    let mut ring: Vec<(Position, u64)> =
        (1..100).map(|i| (info(i, 1, MemberState::Alive).position, i)).collect();
    ring.sort_unstable();
    let here = ring.iter().position(|(_, i)| *i == 1).expect("in it");
    let near = [1, 2, 3, 96, 97, 98].map(|d| ring[(here + d) % 99].1);
    assert!(near.iter().all(|i| dead.contains(i)), "{near:?} {dead:?}");
    assert!(dead.len() <= 14, "and the neighbours' neighbours once those were dead: {dead:?}");
}

#[test]
fn a_stale_indirect_ack_is_ignored() {
    let mut m = lone(DetectorConfig::default(), 1, 2..4);
    let mut old = None;
    while old.is_none() {
        let now = m.next_timeout().expect("others are known");
        m.handle_timeout(now);
        while let Some(output) = m.poll_output() {
            if let MembersOutput::Send(_, Gossip::PingRequest { probe, .. }) = output {
                old = Some(probe);
            }
        }
    }
    let contact_at = Time::from_millis(1450);
    m.record_contact(contact_at, NodeId(2));
    run_alone(&mut m, Time::from_millis(1800), |_, _| ());
    let probe = old.expect("asked");
    m.handle_gossip(Time::from_millis(1800), node(3), Gossip::IndirectAck { probe, target: NodeId(2) });
    assert_eq!(m.get(NodeId(2)).expect("known").last_contact, contact_at);
}

fn table(entries: &[(u64, u64, u8)]) -> Vec<MemberInfo> {
    let states = [MemberState::Alive, MemberState::Leaving, MemberState::Left, MemberState::Dead];
    entries.iter().map(|(i, inc, s)| info(*i, *inc, states[usize::from(*s)])).collect()
}

proptest! {
    #[test]
    fn merging_is_commutative_and_idempotent(
        a in proptest::collection::vec((2u64..9, 0u64..4, 0u8..4), 0..20),
        b in proptest::collection::vec((2u64..9, 0u64..4, 0u8..4), 0..20),
    ) {
        let merged = |parts: &[&[(u64, u64, u8)]]| {
            let me = info(1, 1, MemberState::Alive);
            let mut m = Members::new(DetectorConfig::default(), me, 0);
            for (at, part) in (1000..).zip(parts) {
                m.merge(Time::from_millis(at), table(part));
            }
            m.iter().map(|m| m.info.clone()).collect::<Vec<_>>()
        };
        prop_assert_eq!(merged(&[&a, &b]), merged(&[&b, &a]));
        prop_assert_eq!(merged(&[&a, &b]), merged(&[&a, &b, &a, &b, &b]));
    }
}

/// Nodes learn of a death, and so expire it, at different times. Gossip must not revive an expired entry.
#[test]
fn dead_entries_expire_from_all_tables() {
    let (c, min) = (DetectorConfig::default(), |m: u64| Time(0) + Duration::from_mins(m));
    let mut tables: Vec<MemberTable> = (0..3)
        .map(|i| {
            let mut t = MemberTable::new();
            t.apply(&c, min(0), info(9, 1, MemberState::Alive));
            t.apply(&c, min(20 * i), info(9, 1, MemberState::Dead));
            t
        })
        .collect();
    for m in 41..400 {
        for i in 0..tables.len() {
            tables[i].forget(&c, min(m));
            let others = tables.iter().enumerate().filter(|(j, _)| *j != i);
            let reported: Vec<MemberInfo> = others
                .flat_map(|(_, t)| t.gossiped(&c, min(m)).map(|e| e.info.clone()).collect::<Vec<_>>())
                .collect();
            for entry in reported {
                tables[i].apply(&c, min(m), entry);
            }
        }
    }
    assert!(tables.iter().all(|t| t.others.is_empty()));
}

#[test]
fn the_death_of_a_returned_member_is_gossiped() {
    let (c, mut t) = (DetectorConfig::default(), MemberTable::new());
    for (incarnation, state) in [(1, MemberState::Dead), (2, MemberState::Alive), (3, MemberState::Dead)] {
        t.apply(&c, Time(0), info(9, incarnation, state));
    }
    assert_eq!(t.gossiped(&c, Time(0)).count(), 1);
}

#[test]
fn the_hash_ring_is_rebuilt_for_membership_changes_but_not_for_load() {
    let mut m = lone(DetectorConfig::default(), 1, 2..=3);
    let mut after = |update: MemberInfo| {
        m.merge(Time::from_millis(2000), vec![update]);
        m.poll_hash_ring(Time(0), 3, core::time::Duration::ZERO)
            .map(|ring| ring.iter().map(|(_, n)| n.id).collect::<BTreeSet<_>>())
    };
    let ids = |all: &[u64]| Some(all.iter().map(|i| node(*i).id).collect());
    assert_eq!(after(info(4, 1, MemberState::Alive)), ids(&[1, 2, 3, 4]));
    assert_eq!(after(info(4, 2, MemberState::Alive)), None);
    assert_eq!(after(info(4, 3, MemberState::Leaving)), ids(&[1, 2, 3]));
    let restarted = NodeRef { addr: node(2).addr, ..node(5) };
    assert_eq!(after(MemberInfo { node: restarted, ..info(5, 1, MemberState::Alive) }), ids(&[1, 3, 5]));
}

#[test]
fn a_detour_outlasts_a_death_only_if_that_is_soon_refuted() {
    let relay_after_death_of = |ms: u64| {
        let mut m = lone(DetectorConfig::default(), 1, 2..=3);
        let relay_answers = |m: &mut Members, now| m.record_answer(now, NodeId(3));
        m.record_detour(Time::from_millis(1000), NodeId(2), NodeId(3));
        run_alone(&mut m, Time::from_millis(1800), relay_answers);
        assert_eq!(m.relay_to(NodeId(2)), Some(node(3)));
        m.merge(Time::from_millis(1800), vec![info(2, 1, MemberState::Dead)]);
        run_alone(&mut m, Time::from_millis(1800 + ms), relay_answers);
        m.merge(Time::from_millis(1800 + ms), vec![info(2, 2, MemberState::Alive)]);
        m.relay_to(NodeId(2))
    };
    assert_eq!([500, 5000].map(relay_after_death_of), [Some(node(3)), None]);
}

#[test]
fn a_slow_relay_that_acks_first_replaces_a_better_one_only_if_that_is_silent() {
    let mut m = lone(DetectorConfig::default(), 1, 2..=4);
    for id in [3, 4] {
        let mut leadership = crate::members::Leadership::default();
        leadership.fitness.standing.is_slow = id == 4;
        m.table.others.entry(NodeId(id)).and_modify(|relay| relay.info.leadership = Some(leadership.into()));
    }
    m.record_detour(Time::from_millis(1000), NodeId(2), NodeId(3));
    let relays = [1300, 1600].map(Time::from_millis).map(|now| {
        m.probe(now, NodeId(2));
        m.handle_gossip(now, node(4), Gossip::IndirectAck { probe: u64::MAX, target: NodeId(2) });
        m.detour_via(NodeId(2))
    });
    assert_eq!(relays, [Some(node(3)), Some(node(4))]);
}

#[test]
fn a_relay_is_sought_first_among_the_members_with_an_intact_link() {
    let mut m = lone(DetectorConfig::default(), 1, 2..=7);
    m.set_relay_candidates((3..=7).map(NodeId).collect());
    (3..=5).for_each(|id| m.record_detour(Time::from_millis(1000), NodeId(id), NodeId(6)));
    let now = Time::from_millis(3000);
    run_alone(&mut m, now, |m, now| (2..=7).for_each(|id| m.record_answer(now, NodeId(id))));
    assert!((3..=5).all(|id| m.relay_to(NodeId(id)) == Some(node(6))));
    m.table.others.entry(NodeId(2)).and_modify(|other| other.last_relay = Some(NodeId(3)));
    m.connection_lost(now, NodeId(2));
    let outputs: Vec<_> = core::iter::from_fn(|| m.poll_output()).collect();
    let is_asked = |id: &u64| {
        outputs
            .iter()
            .any(|o| matches!(o, MembersOutput::Send(to, Gossip::PingRequest { .. }) if *to == node(*id)))
    };
    assert_eq!((3..=7).filter(is_asked).collect::<Vec<_>>(), [6, 7]);
}

/// A table whose link to node 2 had congested before it broke.
fn after_congestion() -> Members {
    let mut m = lone(DetectorConfig::default(), 1, 2..=3);
    m.table.others.entry(NodeId(2)).and_modify(|other| other.round_trip = Some(Duration::from_secs(2)));
    m
}

#[test]
fn a_member_that_sends_but_never_answers_is_allowed_a_long_round_trip_only_once() {
    let events = run_alone(&mut after_congestion(), Time::from_millis(20_000), |m, now| {
        m.record_contact(now, NodeId(2));
        m.record_answer(now, NodeId(3));
    });
    let (at, _) = events.iter().find(|e| is_alarm(&e.1)).expect("node 2 is suspected");
    assert!((Time::from_millis(7000)..Time::from_millis(8000)).contains(at), "{at}");
}

#[test]
fn a_detour_does_not_wait_for_the_round_trip_of_a_congested_link() {
    let mut m = after_congestion();
    m.record_detour(Time::from_millis(1000), NodeId(2), NodeId(3));
    run_alone(&mut m, Time::from_millis(3600), |m, now| m.record_answer(now, NodeId(3)));
    assert_eq!(m.relay_to(NodeId(2)), Some(node(3)));
}

#[test]
fn pings_from_before_a_members_return_do_not_shorten_its_allowance() {
    let mut m = after_congestion();
    let relay_answers = |m: &mut Members, now| m.record_answer(now, NodeId(3));
    assert!(run_alone(&mut m, Time::from_millis(20_000), relay_answers).iter().any(|e| is_death(&e.1)));
    m.merge(Time::from_millis(20_000), vec![info(2, 2, MemberState::Alive)]);
    let events = run_alone(&mut m, Time::from_millis(26_000), relay_answers);
    assert!(!events.iter().any(|e| is_alarm(&e.1)), "{events:?}");
}

#[test]
fn a_member_behind_a_congested_link_is_silent_only_after_its_round_trip_and_then_overdue() {
    let mut m = after_congestion();
    let seen = [3000, 3850, 4500].map(Time::from_millis).map(|end| {
        run_alone(&mut m, end, |m, now| m.record_answer(now, NodeId(3)));
        m.contact(end, &m.table.others[&NodeId(2)])
    });
    assert_eq!(seen, [Contact::Answering, Contact::Silent, Contact::Overdue]);
}
