//! Changes of the number of copies and of the placement rule.

use super::placement::{memberships, settle, three_zones, write_keys};
use dht::Config;
use messages::api::layout::{LayoutChange, LayoutRefusal, LayoutReport};
use messages::compat::Level;
use messages::message::PartitionOp;
use messages::{Failure, Message, Reply, Request, RequestId};
use ring::layout::{Copies, PlacementRule};
use ring::{NodeRef, Position};
use sim::hosts::{Hosts, durable_config};
use sim::release::Release;
use std::assert_matches;
use std::collections::BTreeSet;
use store::key::RING_COLLECTION;
use store::{Change, Condition, Key, Value};

fn copies(number: u32) -> LayoutChange {
    LayoutChange { copies: Copies::try_from(number).ok(), rule: None }
}

fn rule(rule: PlacementRule) -> LayoutChange {
    LayoutChange { copies: None, rule: Some(rule) }
}

fn up_to(last: u16) -> Vec<u16> {
    (1..=last).collect()
}

fn sizes(h: &Hosts) -> BTreeSet<usize> {
    memberships(h).values().map(|(_, members)| members.len()).collect()
}

/// Waits until a host reports that the ring has reached its layout, while every write must succeed.
fn follow(h: &mut Hosts, host: u16) {
    for round in 0..2000 {
        let id = h.put(host, &format!("during-{round}"));
        assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
        let report = h.change_layout(host, LayoutChange::default());
        if report.partitions_pending == 0 && report.outdated.is_empty() {
            return;
        }
        h.advance_ms(20);
    }
    panic!("{:?}", h.change_layout(host, LayoutChange::default()));
}

fn fill(h: &mut Hosts, keys: usize, value_bytes: usize) {
    for i in 0..keys {
        let change = Change::Put { value: Value::bytes(&vec![7; value_bytes]), condition: Condition::Always };
        let reply = h.call(1, Request::Change { key: Key::new(format!("large-{i}").as_bytes()), change });
        assert_matches!(reply, Reply::Changed { .. });
    }
    h.advance_ms(12_000);
}

/// Restarts some hosts of a durable ring of `count` with this release.
fn upgrade(h: &mut Hosts, hosts: &[u16], count: u16) {
    h.install(hosts, Release::Current);
    for &host in hosts {
        h.stop(host);
        h.restart(&[host]);
        h.until("it is back", |h| h.is_fully_replicated(count.into()));
    }
    h.advance_ms(3000);
}

#[test]
fn five_copies_survive_two_failures_and_go_back_to_three() {
    let mut h = Hosts::ring(1, 7);
    let keys = write_keys(&mut h, 1);
    assert!(h.change_layout(2, copies(5)).is_changed);
    follow(&mut h, 2);
    assert_eq!(sizes(&h), [5].into());
    let status = h.status(4);
    assert_eq!((status.replication_factor, status.space.factor(), status.tolerated_failures), (5, 3, 2));
    [1, 2].into_iter().for_each(|host| h.crash(host));
    h.time_to_read(3, &keys);
    assert!(h.change_layout(3, copies(3)).is_changed);
    settle(&mut h, &[3, 4, 5, 6, 7]);
    assert_eq!(sizes(&h), [3].into());
    h.time_to_read(7, &keys);
}

#[test]
fn every_number_of_copies_is_reached_from_every_other() {
    let mut h = Hosts::ring(2, 7);
    let keys = write_keys(&mut h, 1);
    for number in [7, 1, 5, 4, 1, 7, 3] {
        assert!(h.change_layout(1, copies(number)).is_changed);
        follow(&mut h, 1);
        assert_eq!(sizes(&h), [usize::try_from(number).unwrap()].into());
    }
    h.time_to_read(7, &keys);
}

#[test]
fn a_scan_of_the_founding_slots_finds_each_copy_once() {
    let mut h = Hosts::ring(1, 5);
    let keys = write_keys(&mut h, 1);
    h.change_layout(1, copies(5));
    settle(&mut h, &up_to(5));
    for host in up_to(5) {
        let scan = Request::Scan { from: 0, to: Position::MAX, after: None };
        let Reply::Scanned { keys: found, .. } = h.call(host, scan) else { panic!("no page") };
        assert_eq!(found.len(), keys.len(), "at host {host}");
    }
}

fn submit_change(h: &mut Hosts, host: u16, number: u32) -> RequestId {
    h.submit(host, Request::ChangeLayout { change: copies(number), is_dry_run: false })
}

fn report_of(h: &mut Hosts, id: RequestId) -> LayoutReport {
    let reply = h.reply(id);
    let Some(Reply::Layout(report)) = reply else { panic!("{reply:?}") };
    *report
}

/// The numbers of copies that these hosts follow.
fn followed(h: &Hosts, hosts: &[u16]) -> BTreeSet<u8> {
    hosts.iter().map(|host| h.node(*host).layout().copies.get()).collect()
}

/// The hosts that hold no replica of the layout's record.
fn hosts_without_record(h: &mut Hosts, count: u16) -> Vec<u16> {
    let located = h.call(1, Request::Locate { key: Key::new(RING_COLLECTION) });
    let Reply::Located(location) = located else { panic!("{located:?}") };
    let (_, members) = &memberships(h)[&location.partition];
    (1..=count).filter(|host| members.iter().all(|member| member.id != h.at(*host))).collect()
}

fn is_write(message: &Message) -> bool {
    matches!(message, Message::Attempt { op: PartitionOp::Execute(..), .. })
}

#[test]
fn of_two_changes_at_once_one_is_refused_unless_they_agree() {
    let mut h = Hosts::ring(1, 7);
    write_keys(&mut h, 1);
    let ids = [(1, 5), (2, 1)].map(|(host, number)| submit_change(&mut h, host, number));
    let mut reports = ids.map(|id| report_of(&mut h, id));
    reports.sort_by_key(|report| report.is_changed);
    let [refused, made] = reports;
    assert_eq!((refused.refusal, made.is_changed), (Some(LayoutRefusal::Overtaken), true));
    settle(&mut h, &up_to(7));
    assert_eq!(followed(&h, &up_to(7)), [made.wanted.copies.get()].into());
    assert_eq!(sizes(&h), [made.wanted.copies.count()].into());

    let ids = [1, 2].map(|host| submit_change(&mut h, host, 4));
    let [first, second] = ids.map(|id| report_of(&mut h, id));
    assert!((first.refusal, second.refusal) == (None, None) && first.is_changed != second.is_changed);
}

#[test]
fn every_node_reads_a_change_before_gossip_has_brought_it() {
    let mut h = Hosts::ring(1, 5);
    write_keys(&mut h, 1);
    let reader = *hosts_without_record(&mut h, 5).last().unwrap();
    h.hold(&up_to(5), &[reader], |message| matches!(message, Message::Gossip(_) | Message::Greeting(_)));
    assert!(h.change_layout(1, copies(5)).is_changed);
    assert_eq!(followed(&h, &[reader]), [3].into());
    assert_eq!(h.change_layout(reader, LayoutChange::default()).before.copies.get(), 5);
}

#[test]
fn a_node_that_is_cut_off_changes_nothing_and_still_reports_its_view() {
    let mut h = Hosts::ring(1, 5);
    write_keys(&mut h, 1);
    h.separate(&[1], &[2, 3, 4, 5]);
    // The first request arrives before the node suspects anyone.
    for number in [1, 1, 3] {
        let report = h.change_layout(1, copies(number));
        assert_eq!((report.is_changed, report.refusal), (false, Some(LayoutRefusal::NoQuorum)));
    }
    let read = h.call(1, Request::ChangeLayout { change: LayoutChange::default(), is_dry_run: true });
    assert_matches!(&read, Reply::Layout(report) if report.before.copies.get() == 3);
    h.heal();
    settle(&mut h, &up_to(5));
    assert_eq!(followed(&h, &up_to(5)), [3].into());
}

#[test]
fn a_change_at_a_node_that_was_just_cut_off_does_not_return_with_it() {
    for lost in up_to(4) {
        let mut h = Hosts::durable_ring(1, 4);
        write_keys(&mut h, 1);
        h.isolate(lost);
        submit_change(&mut h, lost, 1);
        h.advance_ms(300);
        h.crash(lost);
        h.heal();
        h.advance_ms(3000);
        assert_eq!(h.change_layout(lost % 4 + 1, copies(3)).refusal, None);
        h.restart(&[lost]);
        h.advance_ms(3000);
        assert_eq!(followed(&h, &up_to(4)), [3].into(), "host {lost} was lost");
    }
}

#[test]
fn confirming_the_layout_cancels_a_write_that_is_still_on_its_way() {
    for is_confirmed in [false, true] {
        let mut h = Hosts::ring(1, 5);
        write_keys(&mut h, 1);
        let gateway = hosts_without_record(&mut h, 5)[0];
        let hold = h.hold(&[gateway], &up_to(5), is_write);
        let id = submit_change(&mut h, gateway, 1);
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Failed(Failure::Unknown { .. })));
        if is_confirmed {
            let report = h.change_layout(gateway % 5 + 1, copies(3));
            assert_eq!((report.is_changed, report.refusal), (false, None));
        }
        h.cluster.release(hold);
        h.advance_ms(4000);
        // Without the confirmation, only the record's replicas can tell the others of the change.
        assert_eq!(followed(&h, &up_to(5)), [if is_confirmed { 3 } else { 1 }].into());
    }
}

#[test]
fn a_paused_node_does_not_overwrite_a_later_change() {
    let mut h = Hosts::ring(1, 5);
    write_keys(&mut h, 1);
    let paused = hosts_without_record(&mut h, 5)[0];
    let hold = h.hold(&[paused], &up_to(5), is_write);
    let id = submit_change(&mut h, paused, 1);
    h.advance_ms(100);
    h.cluster.pause(h.at(paused));
    assert!(h.change_layout(paused % 5 + 1, copies(5)).is_changed);
    h.cluster.release(hold);
    h.cluster.resume(h.at(paused)).unwrap();
    assert_eq!(report_of(&mut h, id).refusal, Some(LayoutRefusal::Overtaken));
    settle(&mut h, &up_to(5));
    assert_eq!(sizes(&h), [5].into());
}

#[test]
fn a_change_is_decided_before_the_upgrade_is_finished() {
    let mut h = Hosts::with(1, durable_config());
    h.install(&up_to(4), Release::Previous);
    let mut h = h.formed_durable(4);
    h.write(1, "first");
    upgrade(&mut h, &[1], 4);
    assert!(h.change_layout(1, copies(4)).is_changed);
    follow(&mut h, 1);
    assert_eq!((sizes(&h), h.node(1).feature_level()), ([4].into(), Level::OLDEST));
}

#[test]
fn a_dry_run_forecasts_the_tolerance_of_zones_that_the_status_reports_afterwards() {
    let mut h = Hosts::with(1, Config { partitions: 16, ..Config::default() });
    h.cluster.set_topology(three_zones());
    let mut h = h.formed(6);
    write_keys(&mut h, 1);
    for (number, before, after) in [(4, 1, 0), (5, 0, 1), (3, 1, 1), (1, 1, 0)] {
        let id = h.submit(1, Request::ChangeLayout { change: copies(number), is_dry_run: true });
        let report = report_of(&mut h, id);
        assert_eq!((report.tolerated_zones_before, report.tolerated_zones), (Some(before), Some(after)));
        assert!(h.change_layout(1, copies(number)).is_changed);
        settle(&mut h, &up_to(6));
        assert_eq!(h.status(1).zones.tolerated_failures, Some(after), "with {number} copies");
    }
    assert_eq!(Hosts::ring(1, 3).change_layout(1, copies(1)).tolerated_zones, None, "it has no zones");
}

#[test]
fn copies_that_do_not_fit_are_refused() {
    let config = Config { partitions: 64, memory_bytes_max: 4 << 20, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(5);
    fill(&mut h, 520, 7000);
    let report = h.change_layout(1, copies(5));
    assert_matches!(report.refusal, Some(LayoutRefusal::TooFull(..)), "{report:?}");
    assert!(!report.is_changed && h.change_layout(1, copies(1)).is_changed);

    let mut h = Hosts::durable_ring(1, 4);
    h.advance_ms(2000);
    assert_eq!(h.change_layout(1, copies(5)).refusal, Some(LayoutRefusal::TooFewDurable(4)));
}

#[test]
fn a_full_ring_can_decide_on_fewer_copies() {
    let config = Config { partitions: 16, memory_bytes_max: 2 << 20, ..Config::default() };
    let mut h = Hosts::with(1, config).formed(3);
    let is_refused = |i: usize| {
        let change = Change::Put { value: Value::bytes(&[7; 7000]), condition: Condition::Always };
        h.advance_ms(5);
        h.call(1, Request::Change { key: Key::new(&i.to_be_bytes()), change }) == Reply::Failed(Failure::Full)
    };
    assert!((0..1000).any(is_refused));
    h.advance_ms(3000);
    assert!(h.change_layout(2, copies(1)).is_changed);
}

#[test]
fn the_layout_outlasts_a_power_cut_and_reaches_a_node_that_was_down() {
    let mut h = Hosts::durable_ring(1, 5);
    let keys = write_keys(&mut h, 1);
    h.crash(5);
    h.advance_ms(3000);
    assert!(h.change_layout(1, copies(5)).is_changed);
    h.cut_all_power();
    h.restart(&[5, 4, 3, 2, 1]);
    settle(&mut h, &up_to(5));
    assert_eq!(sizes(&h), [5].into());
    h.time_to_read(5, &keys);
}

#[test]
fn the_moves_stay_throttled_after_a_restart() {
    let mut h = Hosts::with(1, Config { partitions: 64, ..durable_config() }).formed_durable(5);
    write_keys(&mut h, 1);
    h.advance_ms(6000);
    assert!(h.change_layout(1, copies(5)).is_changed);
    h.until("all know the layout", |h| up_to(5).iter().all(|host| h.node(*host).layout().copies.get() == 5));
    // They store it meanwhile. The disks may not all be idle at once before the moves have ended.
    h.advance_ms(20);
    h.cut_all_power();
    h.restart(&up_to(5));
    let mut most = 0;
    for _ in 0..3000 {
        h.advance_ms(2);
        most = (1..=5).map(|host| h.stats(host).snapshots_outgoing).fold(most, usize::max);
    }
    assert_eq!(most, 2);
    follow(&mut h, 1);
}

#[test]
fn a_node_joins_with_any_number_that_the_ring_has_had() {
    let mut h = Hosts::ring(1, 3);
    h.write(1, "first");
    h.cluster.require_replication_factor(Some(7));
    h.start(7, &[1], false);
    h.advance_ms(2000);
    assert_eq!(h.cluster.serving().len(), 3, "the ring has never changed its number");
    h.crash(7);
    for number in [7, 5] {
        assert!(h.change_layout(1, copies(number)).is_changed);
    }
    for (host, required) in [(4, 3), (5, 5), (6, 7)] {
        h.cluster.require_replication_factor(Some(required));
        h.start(host, &[1], false);
    }
    h.advance_ms(5000);
    assert_eq!((h.cluster.serving().len(), sizes(&h)), (6, [5].into()));
}

#[test]
fn an_empty_ring_keeps_its_layout_when_it_is_created_again() {
    let mut h = Hosts::ring(1, 1);
    assert!(h.change_layout(1, copies(5)).is_changed);
    let before = h.rings();
    (2..=6).for_each(|host| _ = h.start(host, &[1], false));
    settle(&mut h, &up_to(6));
    assert!(h.rings() != before && sizes(&h) == [5].into());
}

#[test]
fn a_small_ring_keeps_a_chosen_rule_through_an_upgrade() {
    let mut h = Hosts::with(1, durable_config());
    h.install(&up_to(3), Release::Previous);
    let mut h = h.formed_durable(3);
    h.write(1, "first");
    assert!(h.change_layout(1, rule(PlacementRule::Scattered)).is_changed);
    upgrade(&mut h, &up_to(3), 3);
    assert_eq!(h.finish_upgrade(1, false).level, Level::NEWEST);
    h.advance_ms(1000);
    assert_eq!(h.status(3).placement_rule, PlacementRule::Scattered);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_larger_ring_switches_its_rule_only_by_command_and_can_switch_back() {
    let mut h = Hosts::with(1, Config { partitions: 64, ..durable_config() }).formed_durable(9);
    let keys = write_keys(&mut h, 1);
    assert!(h.change_layout(1, rule(PlacementRule::Scattered)).is_changed);
    follow(&mut h, 1);
    settle(&mut h, &up_to(9));
    assert_eq!(h.status(3).placement_rule, PlacementRule::Scattered);
    let members = |h: &Hosts| memberships(h).into_values().map(|m| m.1).collect::<Vec<BTreeSet<NodeRef>>>();
    let groups = |h: &Hosts| members(h).into_iter().collect::<BTreeSet<_>>().len();
    let (before, groups_before) = (members(&h), groups(&h));
    assert!(h.change_layout(1, rule(PlacementRule::Successors)).is_changed);
    let mut most = 0;
    for _ in 0..300 {
        h.advance_ms(1);
        most = (1..=9).map(|host| h.stats(host).snapshots_outgoing).fold(most, usize::max);
    }
    assert_eq!(most, 2, "the moves are throttled");
    follow(&mut h, 1);
    assert!(groups(&h) * 3 < groups_before * 2, "{} of {groups_before}", groups(&h));
    assert!(h.change_layout(1, rule(PlacementRule::Scattered)).is_changed);
    follow(&mut h, 1);
    assert_eq!(members(&h), before);
    h.time_to_read(9, &keys);
}

#[test]
fn a_restart_in_place_moves_no_other_replica() {
    let mut h = Hosts::with(1, Config { partitions: 64, ..Config::default() }).formed(8);
    write_keys(&mut h, 1);
    settle(&mut h, &up_to(8));
    let addresses = |h: &Hosts| -> Vec<BTreeSet<_>> {
        memberships(h).into_values().map(|(_, members)| members.iter().map(|n| n.addr).collect()).collect()
    };
    let before = addresses(&h);
    h.start(5, &[1], false);
    settle(&mut h, &up_to(8));
    assert_eq!(addresses(&h), before);
}

#[test]
fn a_repair_that_a_full_disk_blocks_uses_another_node() {
    let mut h = Hosts::with(1, Config { partitions: 64, ..durable_config() }).formed_durable(6);
    let keys = write_keys(&mut h, 1);
    let lost = h.at(6);
    h.crash(6);
    h.advance_ms(3000);
    h.cluster.set_nearly_full(2, true);
    h.write(1, "after");
    h.advance_ms(3000);
    assert_eq!(h.status(1).availability.impaired.len(), 1);
    h.remove(1, lost);
    h.advance_ms(10_000);
    assert_eq!(sizes(&h), [3].into());
    assert!(h.change_layout(1, LayoutChange::default()).partitions_pending > 0, "some target has refused");
    h.time_to_read(1, &keys);
}
