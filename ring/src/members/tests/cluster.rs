//! Tests of many member tables on a simulated network.

use super::*;

#[test]
fn a_killed_node_is_dead_everywhere_within_1200_ms_and_not_before_it_is_suspected() {
    for n in [2u64, 3, 5, 12, 30] {
        for seed in 0..5 {
            let mut net = Net::new(n, seed);
            net.run(Duration::from_secs(5) + Duration::from_millis(seed * 37));
            assert_eq!(net.count(is_alarm), 0, "{n} nodes, seed {seed}");
            let killed = net.now;
            net.kill(2);
            net.run(Duration::from_secs(3));
            let dead = net.seen(MemberEvent::Dead(NodeId(2)));
            assert_eq!(dead.len(), usize::try_from(n).expect("few") - 1, "{n} nodes, seed {seed}");
            for (at, by) in dead {
                let took = at.since(killed);
                assert!(took <= Duration::from_millis(1200), "{by} took {took:?}, {n} nodes, seed {seed}");
                assert!(took >= Duration::from_millis(500), "{by} took {took:?}, {n} nodes, seed {seed}");
            }
            assert_eq!(net.count(is_death), usize::try_from(n).expect("few") - 1);
            assert!(!net.nodes[&NodeId(1)].is_live(NodeId(2)));
            assert_eq!(net.nodes[&NodeId(1)].dead_infos().count(), 1);
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn no_member_is_declared_dead_at_20_percent_loss() {
    for (n, seed) in [(3u64, 1), (5, 2), (8, 3), (40, 4)] {
        let mut net = Net::new(n, seed);
        net.loss_percent = 20;
        net.run(Duration::from_mins(1));
        assert_eq!(net.count(is_death), 0, "{n} nodes");
        assert!(net.count(is_alarm) <= 2, "{n} nodes: {} suspicions", net.count(is_alarm));
    }
}

#[test]
fn a_paused_node_refutes_its_death_and_suspects_no_peer() {
    for n in [2u64, 3, 5, 20] {
        let mut net = Net::new(n, n);
        net.run(Duration::from_secs(3));
        net.pause(2, Duration::from_secs(5));
        net.run(Duration::from_secs(4));
        assert_eq!(net.seen(MemberEvent::Dead(NodeId(2))).len(), usize::try_from(n).expect("few") - 1);
        net.run(Duration::from_secs(3));
        let all: Vec<u64> = (1..=n).collect();
        assert!(net.agree_on(&all), "{n} nodes");
        assert_eq!(net.events.iter().filter(|e| e.1 == NodeId(2) && is_alarm(&e.2)).count(), 0);
        assert!(net.nodes[&NodeId(1)].get(NodeId(2)).expect("known").info.incarnation > 1);
        let events = net.events.len();
        net.run(Duration::from_secs(20));
        assert_eq!(net.events.len(), events, "quiet afterwards");
    }
}

#[test]
fn a_short_stall_causes_no_suspicion() {
    let mut net = Net::new(5, 9);
    net.run(Duration::from_secs(3));
    for _ in 0..20 {
        net.pause(2, Duration::from_millis(300));
        net.run(Duration::from_secs(1));
    }
    assert_eq!(net.count(is_alarm), 0);
}

#[test]
fn tables_merge_after_a_network_partition() {
    for n in [2u64, 4, 6, 30] {
        let mut net = Net::new(n, n);
        net.run(Duration::from_secs(3));
        let (from, to) = (net.now, net.now + Duration::from_secs(10));
        net.is_cut = Box::new(move |now, a, b| now >= from && now < to && a.0 % 2 != b.0 % 2);
        net.run(Duration::from_secs(9));
        let odd: Vec<u64> = (1..=n).filter(|i| i % 2 == 1).collect();
        assert!(net.agree_on(&odd), "{n} nodes, cut");
        net.run(Duration::from_secs(1 + 5));
        assert!(net.agree_on(&(1..=n).collect::<Vec<_>>()), "{n} nodes, healed");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_hundred_nodes_know_each_other_soon_after_they_joined() {
    let mut net = Net::new(1, 5);
    for i in 2..=100 {
        net.join(i, Some(1 + (i * 7) % (i - 1)));
        net.run(Duration::from_millis(5));
    }
    net.run(Duration::from_secs(4));
    assert!(net.agree_on(&(1..=100).collect::<Vec<_>>()));
    assert_eq!(net.count(is_alarm), 0);
    let before = net.sent;
    net.run(Duration::from_secs(10));
    let per_node_second = (net.sent - before) / 1000;
    assert!(per_node_second < 60, "{per_node_second} messages per node and second");
    net.kill(50);
    net.run(Duration::from_secs(2));
    assert_eq!(net.seen(MemberEvent::Dead(NodeId(50))).len(), 99);
}

#[test]
#[ignore = "slow, but in the gate"]
fn high_latency_causes_no_probe_storm() {
    let mut net = Net::new(60, 3);
    net.run(Duration::from_secs(4));
    let mut per_node_second = |late| {
        net.late = late;
        net.run(Duration::from_secs(10));
        let before = net.sent;
        net.run(Duration::from_secs(10));
        (net.sent - before) / 600
    };
    let (typical, late) = (per_node_second(Duration::ZERO), per_node_second(Duration::from_millis(80)));
    assert!(late <= 3 * typical, "{typical} messages per node and second, but {late} with high latency");
}

#[test]
fn the_same_seed_gives_the_same_transcript() {
    let run = |seed| {
        let mut net = Net::new(15, seed);
        net.is_recorded = true;
        net.loss_percent = 5;
        net.run(Duration::from_secs(2));
        net.kill(3);
        net.pause(4, Duration::from_secs(2));
        net.run(Duration::from_secs(5));
        net.transcript
    };
    assert!(run(7).len() > 1000 && run(7) == run(7));
    assert!(run(7) != run(8));
}

#[test]
fn indirect_probes_mask_a_one_way_link_failure() {
    let mut net = Net::new(4, 3);
    net.run(Duration::from_secs(2));
    net.is_cut = Box::new(|_, a, b| a == NodeId(1) && b == NodeId(2));
    net.run(Duration::from_mins(1));
    assert_eq!(net.count(is_alarm), 0);
    assert!(net.agree_on(&[1, 2, 3, 4]));
}

#[test]
fn a_one_way_cut_between_two_gives_one_death_each_and_no_flapping() {
    let mut net = Net::new(2, 3);
    net.run(Duration::from_secs(2));
    net.is_cut = Box::new(|_, a, b| a == NodeId(1) && b == NodeId(2));
    net.run(Duration::from_mins(1));
    // Node 1 still receives the pings of node 2, but no answer to its own.
    for id in [1, 2] {
        assert_eq!(net.seen(MemberEvent::Dead(NodeId(id))).len(), 1);
    }
    assert_eq!(net.count(is_alarm), 4);
    assert!(net.nodes[&NodeId(1)].me().incarnation <= 3);
    net.is_cut = Box::new(|_, _, _| false);
    net.run(Duration::from_secs(2));
    assert!(net.agree_on(&[1, 2]));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_that_reaches_only_one_peer_stops_flapping() {
    let mut net = Net::new(10, 3);
    net.run(Duration::from_secs(2));
    net.is_cut = Box::new(|_, a, b| (a.0 == 1 && b.0 != 2) || (b.0 == 1 && a.0 != 2));
    net.run(Duration::from_mins(1));
    let early = net.events.len();
    net.run(Duration::from_mins(2));
    let late = net.events.len() - early;
    assert!(late < 200, "{early} events in the first minute, {late} in the next two");
}

#[test]
fn a_graceful_leave_is_not_reported_as_a_death() {
    let mut net = Net::new(5, 3);
    net.run(Duration::from_secs(2));
    let now = net.now;
    let leaving = net.nodes.get_mut(&NodeId(2)).expect("known");
    leaving.update_me(now, |me| me.state = MemberState::Leaving);
    net.flush(NodeId(2));
    net.run(Duration::from_secs(1));
    assert!(net.agree_on(&[1, 2, 3, 4, 5]));
    let now = net.now;
    net.nodes.get_mut(&NodeId(2)).expect("known").update_me(now, |me| me.state = MemberState::Left);
    net.flush(NodeId(2));
    net.run(Duration::from_millis(10));
    net.kill(2);
    net.run(Duration::from_secs(5));
    assert_eq!(net.seen(MemberEvent::Left(NodeId(2))).len(), 4);
    assert_eq!(net.count(is_alarm), 0);
    assert!(net.agree_on(&[1, 3, 4, 5]));
    assert_eq!(net.nodes[&NodeId(1)].dead_infos().count(), 0);
}

#[test]
fn updates_and_has_data_spread_when_other_traffic_suppresses_pings() {
    let mut net = Net::new(5, 3);
    net.run(Duration::from_secs(2));
    let now = net.now;
    let one = net.nodes.get_mut(&NodeId(1)).expect("known");
    one.update_me(now, |me| me.bytes = 77);
    one.set_has_data(true);
    net.flush(NodeId(1));
    for _ in 0..100 {
        net.run(Duration::from_millis(10));
        let now = net.now;
        for m in net.nodes.values_mut() {
            (1..=5).for_each(|i| m.record_contact(now, NodeId(i)));
        }
    }
    for i in 2..=5 {
        let m = &net.nodes[&NodeId(i)];
        assert_eq!(m.get(NodeId(1)).expect("known").info.bytes, 77);
        assert!(m.has_data());
    }
    net.run(Duration::from_secs(10));
    assert!(net.nodes.values().all(|m| m.iter().all(|o| o.round_trip.is_some())));
}

#[test]
fn a_lost_connection_brings_suspicion_sooner_for_the_dead_only() {
    let mut net = Net::new(3, 3);
    net.run(Duration::from_secs(2));
    let now = net.now;
    net.nodes.get_mut(&NodeId(1)).expect("known").connection_lost(now, NodeId(2));
    net.flush(NodeId(1));
    net.run(Duration::from_secs(1));
    assert_eq!(net.count(is_alarm), 0);
    net.kill(2);
    let now = net.now;
    net.nodes.get_mut(&NodeId(1)).expect("known").connection_lost(now, NodeId(2));
    net.flush(NodeId(1));
    net.run(Duration::from_secs(1));
    let suspected = net.seen(MemberEvent::Suspected(NodeId(2)));
    let by_one = suspected.iter().find(|s| s.1 == NodeId(1)).expect("suspected");
    assert!(by_one.0.since(now) <= Duration::from_millis(350));
}

#[test]
fn expired_entries_do_not_reappear() {
    let mut net = Net::new(3, 3);
    net.run(Duration::from_secs(2));
    net.kill(2);
    net.run(Duration::from_secs(3590));
    assert_eq!(net.nodes[&NodeId(1)].iter().count(), 2);
    net.run(Duration::from_mins(1));
    for i in [1, 3] {
        assert_eq!(net.nodes[&NodeId(i)].iter().count(), 1);
    }
}

#[test]
fn a_mass_join_tolerates_a_slow_node_but_detects_a_killed_one() {
    let mut net = Net::new(40, 1);
    net.run(Duration::from_secs(1));
    net.pause(2, Duration::from_secs(3));
    net.kill(3);
    net.run(Duration::from_secs(6));
    assert_eq!(net.seen(MemberEvent::Dead(NodeId(2))), []);
    assert_eq!(net.seen(MemberEvent::Dead(NodeId(3))).len(), 39);
}

/// Messages per node and second over ten seconds, while every node applies `change` once per second.
fn sent_while(net: &mut Net, change: impl Fn(&mut MemberInfo)) -> u64 {
    let before = net.sent;
    for _ in 0..10 {
        net.nodes.values_mut().for_each(|m| m.update_me(net.now, &change));
        net.run(Duration::from_secs(1));
    }
    (net.sent - before) / 10 / u64::try_from(net.nodes.len()).expect("few")
}

#[test]
fn frequent_load_updates_spread_with_few_messages() {
    for n in [3, 8, 40] {
        let mut net = Net::new(n, n);
        net.run(Duration::from_secs(10));
        let idle = sent_while(&mut net, |_| {});
        let loaded = sent_while(&mut net, |m| m.keys += 1);
        assert!(loaded <= idle + 10, "{n} nodes: {loaded} messages a second, {idle} when idle");
        net.run(Duration::from_secs(n / 10));
        assert!(net.nodes.values().flat_map(Members::in_ring).all(|m| m.keys == 11), "{n} nodes");
    }
}

#[test]
fn a_member_receives_new_figures_about_once() {
    for n in [8, 16, 40] {
        let mut net = Net::new(n, n);
        // A node's first change confirms its join, and spreads faster.
        net.nodes.values_mut().for_each(|m| m.update_me(net.now, |me| me.keys += 1));
        net.run(Duration::from_secs(10));
        let before = net.entries_sent;
        sent_while(&mut net, |m| m.keys += 1);
        let (sent, news) = (net.entries_sent - before, 10 * n * (n - 1));
        assert!((news / 4..news * 3 / 2).contains(&sent), "{n} nodes: {sent} entries for {news} changes");
    }
}

#[test]
fn a_ring_of_two_becomes_idle() {
    let mut net = Net::new(2, 1);
    net.run(Duration::from_secs(10));
    let sent = sent_while(&mut net, |_| {});
    assert!(sent <= 7, "{sent} messages a second");
}

#[test]
fn neither_end_of_a_slow_link_suspects_the_other_while_a_large_message_is_on_it() {
    let mut net = Net::new(2, 1);
    net.run(Duration::from_secs(2));
    net.is_cut = Box::new(|_, from, _| from == NodeId(1));
    for _ in 0..60 {
        net.nodes.get_mut(&NodeId(2)).expect("known").record_activity(net.now, NodeId(1));
        net.flush(NodeId(2));
        net.run(Duration::from_millis(100));
    }
    assert_eq!(net.count(is_alarm), 0);
    net.run(Duration::from_secs(4));
    assert!(net.nodes.values().all(|members| members.dead_infos().count() == 1), "the link is broken");
}
