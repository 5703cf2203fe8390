//! A standby reaches exactly its point, wherever a step is cut off and however late its messages arrive.

use super::support::{ALL, FIRST_VERSION, back_up, backup_step, begin_restore, empty_ring};
use core::time::Duration;
use messages::api::Closure;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::api::standby::{StandbyReply, StandbyRequest};
use messages::{Failure, Message, Reply, Request};
use sim::hosts::{Hosts, get};
use std::assert_matches;
use store::backup::BackupEntry;
use store::collection::CollectionItem;
use store::standby::{StagedChange, StandbyStep};
use store::{Key, LeaseId, Value};

/// The source's entries at a point. Each point changes some entries of the one before it, adds some, and
/// lacks some.
fn point(number: u32) -> Vec<BackupEntry> {
    let key = |n: u32| Key::new(format!("key {n:03}").as_bytes());
    let (version, lease) = (u64::from(number), LeaseId(number.into()));
    let mut entries = Vec::new();
    for n in 10 * number..10 * number + 30 {
        let (value, collection) = (Value::int(number.into()), Key::new(format!("c{}", n / 8).as_bytes()));
        entries.push(BackupEntry::Key { key: key(n), value: value.clone(), version, ttl_ms: None });
        let item = CollectionItem {
            key: key(n),
            value: Some(value),
            create_revision: 1,
            mod_revision: version,
            version: number,
            lease,
        };
        entries.push(BackupEntry::Item { collection: collection.clone(), item });
        entries.push(BackupEntry::Lease { collection: collection.clone(), lease, ttl_s: 3600 });
        entries.push(BackupEntry::Quota { collection, quota_bytes: 9000 + version });
    }
    entries.sort_by_cached_key(|entry| format!("{entry:?}"));
    entries.dedup();
    entries
}

/// Loads point 1, moves on to point 2, stages point 3 without committing it, and promotes.
fn steps() -> Vec<(u64, StandbyStep)> {
    let puts = |number| StandbyStep::Stage(point(number).into_iter().map(StagedChange::Put).collect());
    let deletes = |number| {
        StandbyStep::Stage(point(number).iter().map(|entry| StagedChange::Delete(entry.position())).collect())
    };
    vec![
        (1, StandbyStep::Reset { first_version: 10 }),
        (1, puts(1)),
        (1, StandbyStep::Apply),
        (2, StandbyStep::Begin { point: 1, first_version: 10 }),
        (2, puts(2)),
        (2, deletes(1)),
        (2, StandbyStep::Apply),
        (3, StandbyStep::Begin { point: 2, first_version: 10 }),
        (3, puts(3)),
        (2, StandbyStep::Promote { first_version: FIRST_VERSION, now_ms: 0 }),
    ]
}

fn request((stage, step): &(u64, StandbyStep)) -> BackupRequest {
    BackupRequest::Standby(StandbyRequest::Step { stage: *stage, step: step.clone() })
}

fn take(h: &mut Hosts, host: u16, step: &(u64, StandbyStep)) {
    let result = (0..5).map(|_| backup_step(h, host, request(step))).find(Result::is_ok);
    assert_eq!(result, Some(Ok(BackupReply::Standby(StandbyReply::Done))), "stage {}", step.0);
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    CoordinatorDies,
    PowerFails,
    /// The coordinator's attempts arrive after so many further steps of another coordinator.
    LateBy(usize),
}

/// Host 1 coordinates until the fault strikes, so many events into a step. Host 2 then repeats that step, and
/// takes the others.
fn run(interrupted: usize, events: u32, fault: Fault) {
    let (mut h, steps) = (empty_ring(u64::from(events) + 1, 3, 3), steps());
    h.delay(&ALL, Duration::from_millis(u64::from(events % 7)));
    steps[..interrupted].iter().for_each(|step| take(&mut h, 1, step));
    let is_attempt = |message: &Message| matches!(message, Message::Attempt { .. });
    let mut held = matches!(fault, Fault::LateBy(_)).then(|| h.hold(&[1], &[2, 3], is_attempt));
    h.submit(1, Request::Backup(Box::new(request(&steps[interrupted]))));
    (0..events).for_each(|_| h.step());
    match fault {
        Fault::CoordinatorDies => h.cut_power(1),
        Fault::PowerFails => {
            h.cut_all_power();
            h.restart(&ALL);
            h.advance_ms(3000);
        }
        Fault::LateBy(_) => {}
    }
    for (later, step) in steps[interrupted..].iter().enumerate() {
        take(&mut h, 2, step);
        if let Some(hold) = held.take_if(|_| matches!(fault, Fault::LateBy(by) if by == later)) {
            h.cluster.release(hold);
            h.advance_ms(50);
        }
    }
    held.into_iter().for_each(|hold| h.cluster.release(hold));
    h.advance_ms(6000);
    assert!(back_up(&mut h, 3) == Ok(point(2)), "{fault:?} after {events} events of step {interrupted}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_standby_reaches_its_point_whichever_step_is_cut_off() {
    for interrupted in 0..steps().len() {
        for (events, fault) in [
            (3, Fault::CoordinatorDies),
            (12, Fault::PowerFails),
            (40, Fault::CoordinatorDies),
            (90, Fault::PowerFails),
        ] {
            run(interrupted, events, fault);
        }
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_step_that_arrives_late_changes_nothing() {
    for interrupted in 0..steps().len() {
        (0..steps().len() - interrupted).for_each(|by| run(interrupted, 5, Fault::LateBy(by)));
    }
}

#[test]
fn a_standby_refuses_clients_backups_and_restores_through_a_restart() {
    let mut h = empty_ring(1, 3, 3);
    steps()[..5].iter().for_each(|step| take(&mut h, 1, step));
    h.cut_all_power();
    h.restart(&ALL);
    h.start_durable(4, &[1]);
    h.until("the new node has its replicas", |h| h.is_fully_replicated(4));
    assert_matches!(h.call(4, get("key 010")), Reply::Failed(_));
    assert_eq!(back_up(&mut h, 1), Err(BackupError::Failed(Failure::AwaitingRestore)));
    assert_eq!(begin_restore(&mut h, 2, 1), Err(BackupError::Standby));
    steps()[5..].iter().for_each(|step| take(&mut h, 4, step));
    assert_eq!(back_up(&mut h, 4), Ok(point(2)));
}

#[test]
fn a_demoted_ring_refuses_clients_through_a_restart_and_is_promoted_again_as_a_standby() {
    let mut h = empty_ring(1, 3, 3);
    steps().iter().for_each(|step| take(&mut h, 1, step));
    let demoted = backup_step(&mut h, 1, BackupRequest::Standby(StandbyRequest::Demote(4)));
    assert_eq!(demoted, Ok(BackupReply::Standby(StandbyReply::Done)));
    h.cut_all_power();
    h.restart(&ALL);
    h.start_durable(4, &[1]);
    let has_replicas = |h: &Hosts| h.node(4).partitions().next().is_some();
    h.until("the new node has its replicas", |h| has_replicas(h) && h.is_fully_replicated(4));
    for host in 1..=4 {
        assert_eq!(h.call(host, get("key 020")), Reply::Failed(Failure::Closed(Closure::Demoted)), "{host}");
    }
    assert_eq!(back_up(&mut h, 4), Ok(point(2)));

    let puts = StandbyStep::Stage(point(3).into_iter().map(StagedChange::Put).collect());
    let promote = StandbyStep::Promote { first_version: FIRST_VERSION, now_ms: 0 };
    for step in [StandbyStep::Reset { first_version: 10 }, puts, StandbyStep::Apply, promote] {
        assert_matches!(h.call(2, get("key 030")), Reply::Failed(_));
        take(&mut h, 1, &(5, step));
    }
    h.advance_ms(1000);
    assert_eq!(back_up(&mut h, 4), Ok(point(3)));
    (1..=4).for_each(|host| assert_matches!(h.call(host, get("key 030")), Reply::Value { .. }));
}

#[test]
fn a_stop_is_never_undone_and_hides_no_other_closure() {
    let mut h = empty_ring(1, 3, 3);
    steps().iter().for_each(|step| take(&mut h, 1, step));
    let replaced = Closure::Replaced { by: ring::RingId(7) };
    for (set, shown) in
        [(Some(Closure::Stopping), Closure::Stopping), (Some(replaced), replaced), (None, Closure::Stopping)]
    {
        assert_eq!(h.call(1, Request::SetClosure(set)), Reply::Ok);
        assert_eq!(h.call(1, get("key 020")), Reply::Failed(Failure::Closed(shown)));
    }
    let demoted = backup_step(&mut h, 2, BackupRequest::Standby(StandbyRequest::Demote(4)));
    assert_eq!(demoted, Ok(BackupReply::Standby(StandbyReply::Done)));
    h.advance_ms(2000);
    assert_eq!(h.status(1).availability.closure, Some(Closure::Demoted));
}
