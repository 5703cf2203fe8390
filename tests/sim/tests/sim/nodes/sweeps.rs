//! A sweep reads all partitions with one request to each node, and names those that it could not read
//! linearizably.

use core::time::Duration;
use dht::Config;
use messages::cut::ClientSnapshotId;
use messages::scan::{At, Folders, Scan, ScanSpace, Shows};
use messages::sweep::Swept;
use messages::{Reply, Request};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::assert_matches;
use std::collections::BTreeSet;
use store::Key;
use store::collection::{KeyRange, PageBudget};

const BUDGET: PageBudget = PageBudget { keys_max: 1000, bytes_max: 1 << 20 };

/// Reads keys with their values in a snapshot.
pub(super) fn in_snapshot(id: ClientSnapshotId, space: ScanSpace) -> Request {
    let scan = Scan::new(space, KeyRange::all(), BUDGET);
    Request::ScanKeys(Box::new(Scan { shows: Shows::Values, at: At::Snapshot(id), ..scan }))
}

pub(super) fn of_prefix(prefix: &str) -> Scan {
    Scan::new(ScanSpace::Plain, KeyRange::prefix(prefix.as_bytes()), BUDGET)
}

fn listing() -> Request {
    Request::ScanKeys(Box::new(of_prefix("k/")))
}

fn sweep(h: &mut Hosts, host: u16, scan: Scan) -> Swept {
    let reply = h.call(host, Request::ScanKeys(Box::new(scan)));
    let Reply::Swept(swept) = reply else { panic!("a scan was answered {reply:?}") };
    *swept
}

pub(super) fn list(h: &mut Hosts, host: u16) -> Swept {
    sweep(h, host, of_prefix("k/"))
}

fn write_keys(h: &mut Hosts, host: u16, count: usize) {
    (0..count).for_each(|n| h.write(host, &format!("k/{n}")));
}

#[test]
fn a_listing_sends_one_request_to_each_node() {
    let mut h = Hosts::durable_ring(1, 3);
    write_keys(&mut h, 1, 11);
    h.advance_ms(5000);
    // This renews the votes that the first elections have outdated.
    list(&mut h, 2);
    list(&mut h, 2);
    let sent = |h: &mut Hosts| {
        let counts = h.cluster.coverage().reached();
        ["Sweep", "LeadershipCheck", "Attempt", "Accept"]
            .map(|name| counts.get(format!("message {name}").as_str()).copied().unwrap_or(0))
    };
    let before = sent(&mut h);
    let swept = list(&mut h, 2);
    assert_eq!((swept.page.found.len(), swept.page.next, swept.missing.is_empty()), (11, None, true));
    let new: Vec<u64> = sent(&mut h).iter().zip(before).map(|(after, before)| after - before).collect();
    assert_matches!(new[..], [2, ..=6, 0, 0]);
}

#[test]
fn a_node_that_is_cut_off_sweeps_its_own_replicas_unless_they_are_too_old() {
    let mut h = Hosts::durable_ring(1, 3);
    write_keys(&mut h, 1, 11);
    h.advance_ms(5000);
    h.isolate(2);
    h.advance_ms(5000);
    for age_max in [None, Some(Duration::from_secs(1))] {
        let Swept { page, missing, partitions, age } =
            sweep(&mut h, 2, Scan { at: At::Stale(age_max), ..of_prefix("k/") });
        assert!(page.found.is_empty() || age >= Some(Duration::from_secs(5)), "{age:?}");
        let (keys, missing) = (page.found.len(), missing.iter().count());
        assert_eq!((keys, missing), if age_max.is_none() { (11, 0) } else { (0, partitions) });
    }
}

#[test]
fn a_page_reads_few_keys_that_it_does_not_return() {
    let mut h = Hosts::with(7, Config { partitions: 128, ..Config::default() }).formed(3);
    write_keys(&mut h, 1, 600);
    h.advance_ms(5000);
    list(&mut h, 2);
    let mut names = Vec::from_iter((0..600).map(|n| Key::new(format!("k/{n}").as_bytes())));
    names.sort();
    let budget = PageBudget { keys_max: 20, ..BUDGET };
    for is_reversed in [false, true] {
        let swept = sweep(&mut h, 2, Scan { is_reversed, shows: Shows::Values, budget, ..of_prefix("k/") });
        assert!(swept.page.found.iter().all(|found| found.item.value.is_some()), "{swept:?}");
        assert!(swept.page.found.iter().map(|found| &found.item.key).eq(&names[..20]), "{swept:?}");
        assert!(swept.page.plan.keys_read <= 3 * 20, "{:?}", swept.page.plan);
        names.reverse();
    }
}

#[test]
fn a_count_returns_no_keys() {
    let mut h = Hosts::ring(8, 3);
    write_keys(&mut h, 1, 40);
    h.advance_ms(5000);
    list(&mut h, 2);
    let swept = sweep(&mut h, 2, Scan { shows: Shows::Count, ..of_prefix("k/1") });
    let (count, keys_read) = (swept.page.count, swept.page.plan.keys_read);
    assert_eq!((count, keys_read, swept.page.found.len(), swept.missing.is_empty()), (11, 0, 0, true));
}

#[test]
fn the_leaders_skip_the_rest_of_a_folder_in_both_directions() {
    let mut h = Hosts::ring(9, 3);
    (0..300).for_each(|n| h.write(1, &format!("k/{}/{n}", n % 3)));
    h.advance_ms(5000);
    list(&mut h, 2);
    for (is_reversed, expected) in [(false, ["k/0/", "k/1/", "k/2/"]), (true, ["k/2/", "k/1/", "k/0/"])] {
        let folders = Some(Folders { prefix: Key::new(b"k/"), delimiter: Key::new(b"/") });
        let scan = Scan { folders, is_reversed, ..of_prefix("k/") };
        let page = sweep(&mut h, 2, scan.clone()).page;
        let found: Vec<_> = page.found.iter().filter_map(|found| scan.folder_of(&found.item.key)).collect();
        assert_eq!((found, &page.next), (expected.map(str::as_bytes).to_vec(), &None));
        assert!(page.plan.keys_read <= 3 * u64::from(sim::hosts::PARTITIONS), "{:?}", page.plan);
    }
}

#[test]
fn a_deposed_leader_lists_nothing() {
    sweep_at_deposed_leader(listing());
}

#[test]
fn a_deposed_leader_gives_no_end_of_a_log() {
    let swept = sweep_at_deposed_leader(Request::ScanKeys(Box::new(Scan::of_ends())));
    assert!(swept.ends().iter().all(Option::is_none), "{swept:?}");
}

/// Checks that such a sweep reads no partition, and returns its result.
fn sweep_at_deposed_leader(request: Request) -> Swept {
    let mut h = Hosts::with(2, sim::hosts::durable_config()).with_own_logs().formed_durable(3);
    let deposed = h.at(1);
    h.cluster.pause(deposed);
    h.isolate(1);
    write_keys(&mut h, 2, 40);
    assert!(h.node(1).partitions().any(|p| p.log.is_leader()));
    let id = h.submit(1, request);
    h.cluster.resume(deposed).expect("no invariant is violated");
    let Some(Reply::Swept(swept)) = h.reply(id) else { panic!("the listing has failed") };
    assert_eq!(swept.missing.iter().count(), swept.partitions);
    *swept
}

#[test]
fn the_partitions_of_a_node_that_does_not_reply_are_left_to_the_caller() {
    let mut h = Hosts::new(3).with_own_logs().formed(3);
    write_keys(&mut h, 1, 40);
    h.advance_ms(5000);
    h.mute(&[3], &[1], "SweepReply");
    let swept = list(&mut h, 1);
    let led: Vec<_> = h.node(3).partitions().filter(|p| p.log.is_leader()).collect();
    assert!(!led.is_empty() && swept.missing.iter().eq(led.iter().map(|p| p.id)));
    assert_eq!(swept.page.found.len() + led.iter().map(|p| p.records.len()).sum::<usize>(), 40);
}

#[test]
fn a_lost_leadership_check_only_delays_a_listing() {
    let mut h = Hosts::ring(4, 5);
    write_keys(&mut h, 1, 40);
    h.advance_ms(5000);
    h.mute(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5], "LeadershipCheck");
    let swept = list(&mut h, 1);
    assert_eq!((swept.page.found.len(), swept.missing.is_empty()), (40, true));
}

#[test]
fn a_slow_node_replies_in_parts() {
    let config = Config { partitions: 256, slice_work_bytes: 1 << 10, ..Config::default() };
    let mut h = Hosts::with(5, config).with_own_logs().formed(3);
    write_keys(&mut h, 1, 5);
    h.advance_ms(5000);
    // Renewing the outdated votes would take a slow node longer than a sweep waits.
    list(&mut h, 1);
    h.advance_ms(500);
    list(&mut h, 1);
    let replies = h.cluster.coverage().reached()["message SweepReply"];
    let slow = h.at(2);
    h.cluster.slow_down(slow, Some(Duration::from_millis(5))).expect("no invariant is violated");
    let swept = list(&mut h, 1);
    assert_eq!((swept.page.found.len(), swept.missing.is_empty()), (5, true));
    assert!(h.cluster.coverage().reached()["message SweepReply"] > replies + 2);
}

#[test]
fn a_listing_leaves_out_some_followers_and_asks_them_soon_if_another_is_silent() {
    let mut h = Hosts::with(6, Config { partitions: 128, ..Config::default() }).with_own_logs().formed(7);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(100)));
    write_keys(&mut h, 1, 20);
    h.advance_ms(10_000);
    let listed = |h: &mut Hosts| {
        let sent = |h: &mut Hosts| {
            let counts = h.cluster.coverage().reached();
            ["message LeadershipCheck", "message Accept"].map(|name| counts.get(name).copied().unwrap_or(0))
        };
        let (before, began, swept) = (sent(h), h.cluster.now(), list(h, 1));
        assert_eq!((swept.page.found.len(), swept.missing.is_empty()), (20, true));
        (sent(h)[0] - before[0], sent(h)[1] - before[1], h.cluster.now().since(began))
    };
    // The first listings renew outdated votes.
    (0..3).for_each(|_| _ = listed(&mut h));
    h.advance_ms(1000);
    let followers = |host| {
        let led = h.node(host).partitions().filter(|p| p.log.is_leader());
        let checked = led.filter(|p| host == 1 || !p.log.members().contains(h.at(1)));
        checked.flat_map(|p| &p.log.members().nodes).collect::<BTreeSet<_>>().len().saturating_sub(1)
    };
    let (all, (checks, ..)) = (ring::to_u64((1..=7).map(followers).sum()), listed(&mut h));
    assert!(checks < all, "{checks} checks for {all} followers");
    let mut retries = 0;
    for silent in 1..=7 {
        let fault = h.mute(&[silent], &[1, 2, 3, 4, 5, 6, 7], "LeadershipCheckReply");
        let (sent, accepts, took) = listed(&mut h);
        assert!(
            took <= Duration::from_millis(40) && accepts == 0,
            "{took:?} and {accepts} without host {silent}"
        );
        retries += u32::from(sent > checks);
        h.reconnect(fault);
    }
    assert!(retries > 0);
}
