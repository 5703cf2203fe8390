//! Mutations that only rare interleavings expose. Each schedule runs with correct and with mutated nodes.

use core::time::Duration;
use dht::Config;
use dht::partition::Partition;
use messages::RequestId;
use ring::Time;
use sim::client_history::{ClientAction, ClientOutcome, History};
use sim::hosts::Hosts;
use sim::mutation::find;
use sim::network::{FaultId, address};
use sim::{Machine, Violation, order};
use store::{Change, Condition, Key, Value};

/// No schedule takes this long.
const END: Time = Time::from_millis(120_000);

/// A cluster and its client history.
struct Schedule<M> {
    hosts: Hosts<M>,
    count: u16,
    seen: History,
    written: i64,
}

impl<M: Machine> Schedule<M> {
    /// A ring with one partition, in which every gateway has written once.
    fn begin(hosts: Hosts<M>, count: u16) -> Result<Schedule<M>, Violation> {
        let mut s = Schedule { hosts: hosts.formed(count), count, seen: History::default(), written: 0 };
        for host in 1..=count {
            s.write(host, "k")?;
        }
        s.pass(500)?;
        Ok(s)
    }

    fn step(&mut self) -> Result<(), Violation> {
        assert!(self.hosts.cluster.now() < END, "the schedule is stuck\n{}", self.hosts.cluster.describe());
        self.hosts.try_step()
    }

    fn pass(&mut self, millis: u64) -> Result<(), Violation> {
        let end = self.hosts.cluster.now() + Duration::from_millis(millis);
        while self.hosts.cluster.now() < end {
            self.step()?;
        }
        Ok(())
    }

    /// The leader, ignoring the hosts in `without`.
    fn leader(&self, without: &[u16]) -> Option<u16> {
        (1..=self.count).filter(|h| !without.contains(h)).find(|h| {
            let leads = |m: &M| m.partitions().any(|p| p.log.is_serving());
            self.hosts.cluster.processes().any(|p| p.me.addr == address(*h) && leads(&p.machine))
        })
    }

    /// Waits for a leader other than `before`.
    fn next_leader(&mut self, before: u16) -> Result<u16, Violation> {
        loop {
            if let Some(next) = self.leader(&[before]) {
                return Ok(next);
            }
            self.pass(10)?;
        }
    }

    fn others(&self, than: &[u16]) -> Vec<u16> {
        (1..=self.count).filter(|h| !than.contains(h)).collect()
    }

    /// The roles of four hosts: the leader, the two followers, and the host without a replica.
    fn roles_of_four(&mut self) -> Result<(u16, [u16; 2], u16), Violation> {
        let leader = self.next_leader(0)?;
        let has_nothing = |h: &u16| self.at(*h, |_| ()).is_none();
        let standby = self.others(&[]).into_iter().find(has_nothing).expect("three of four have it");
        let [one, other] = self.others(&[leader, standby])[..] else { panic!("there are four") };
        Ok((leader, [one, other], standby))
    }

    /// Partitions a host from all others.
    fn isolate(&mut self, host: u16) -> [FaultId; 2] {
        let others = self.others(&[host]);
        [self.hosts.cut(&[host], &others), self.hosts.cut(&others, &[host])]
    }

    fn join(&mut self, cuts: [FaultId; 2]) {
        cuts.into_iter().for_each(|c| self.hosts.cluster.network().end(c));
    }

    /// Invokes an operation at a host and records it in the history.
    fn invoke(&mut self, host: u16, key: &str, action: ClientAction) -> (usize, RequestId) {
        let (name, at) = (Key::new(key.as_bytes()), self.hosts.cluster.timestamp());
        let op = self.seen.invoke(usize::from(host), name.clone(), action.clone(), at);
        let id = match action {
            ClientAction::Get => self.hosts.submit(host, messages::Request::Get { key: name }),
            ClientAction::Change(change) => {
                self.hosts.submit(host, messages::Request::Change { key: name, change })
            }
        };
        (op, id)
    }

    /// Waits for the answer.
    fn answer(&mut self, (op, id): (usize, RequestId)) -> Result<ClientOutcome, Violation> {
        loop {
            if let Some(reply) = self.hosts.take(id) {
                let (outcome, at) = (ClientOutcome::of(reply), self.hosts.cluster.timestamp());
                self.seen.complete(op, outcome.clone(), at);
                return Ok(outcome);
            }
            self.step()?;
        }
    }

    fn submit(&mut self, host: u16, key: &str, action: ClientAction) -> Result<ClientOutcome, Violation> {
        let pending = self.invoke(host, key, action);
        self.answer(pending)
    }

    /// Inspects a host's replica, if it has one.
    fn at<T>(&self, host: u16, what: impl Fn(&Partition) -> T) -> Option<T> {
        let p = self.hosts.cluster.processes().find(|p| p.me.addr == address(host))?;
        p.machine.partitions().next().map(what)
    }

    fn until(&mut self, condition: impl Fn(&Schedule<M>) -> bool) -> Result<(), Violation> {
        while !condition(self) {
            self.step()?;
        }
        Ok(())
    }

    fn put(&mut self) -> Change {
        self.written += 1;
        Change::Put { value: Value::int(self.written), condition: Condition::Always }
    }

    /// Writes a key, retrying until the write is acknowledged.
    fn write(&mut self, host: u16, key: &str) -> Result<(), Violation> {
        loop {
            let change = self.put();
            if let ClientOutcome::Changed { .. } = self.submit(host, key, ClientAction::Change(change))? {
                return Ok(());
            }
        }
    }

    /// Asks a host for a write of another key, and does not wait for the answer.
    fn leave_open(&mut self, host: u16) {
        let change = self.put();
        self.hosts.submit(host, messages::Request::Change { key: Key::new(b"other"), change });
    }
}

/// The leader is isolated, a new leader commits a write, and a client then reads at the old leader.
fn a_read_at_a_former_leader<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 3)?;
    let former = s.next_leader(0)?;
    s.isolate(former);
    // It would otherwise notice that it has no quorum, and resign.
    s.hosts.cluster.jump_clock(s.hosts.at(former), Duration::from_secs(5), false)?;
    let next = s.next_leader(former)?;
    s.write(next, "k")?;
    assert_eq!(s.at(former, |p| p.log.is_serving()), Some(true));
    s.submit(former, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// Like `a_read_at_a_former_leader`, but a follower's replies from before the election arrive during the
/// read.
fn a_read_that_meets_late_replies<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 3)?;
    let former = s.next_leader(0)?;
    let others = s.others(&[former]);
    let to_former = |hosts: &[u16]| hosts.iter().map(|host| (address(*host), address(former))).collect();
    s.hosts.cluster.network().clog(to_former(&others[..1]), Duration::from_secs(4));
    s.write(former, "k")?;
    s.submit(former, "k", ClientAction::Get)?;
    s.pass(20)?;
    s.hosts.cut(&[former], &others);
    s.hosts.cluster.network().clog(to_former(&others[1..]), Duration::from_secs(10));
    s.hosts.cluster.jump_clock(s.hosts.at(former), Duration::from_secs(5), false)?;
    let next = s.next_leader(former)?;
    s.write(next, "k")?;
    assert_eq!(s.at(former, |p| p.log.is_serving()), Some(true));
    s.submit(former, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// Like `a_read_at_a_former_leader`, but the old leader is reconnected before the read. The others answer its
/// leadership check, and only their promise counts tell it that they follow another node.
fn a_read_at_a_reconnected_leader<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 3)?;
    let former = s.next_leader(0)?;
    let cuts = s.isolate(former);
    s.hosts.cluster.jump_clock(s.hosts.at(former), Duration::from_secs(5), false)?;
    let next = s.next_leader(former)?;
    s.write(next, "k")?;
    for kind in ["Accept", "Decided", "Prepare"] {
        s.hosts.mute(&s.others(&[former]), &[former], kind);
    }
    s.join(cuts);
    assert_eq!(s.at(former, |p| p.log.is_serving()), Some(true));
    s.submit(former, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// An isolated leader has its own entries at the index where its successor commits a write. The successor is
/// then isolated, and the old leader is re-elected. This needs five nodes: with three, every remaining voter
/// would know that the write is chosen.
fn two_entries_for_one_index<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 5)?;
    let former = s.next_leader(0)?;
    let cuts = s.isolate(former);
    (0..3).for_each(|_| s.leave_open(former));
    let next = s.next_leader(former)?;
    s.write(next, "k")?;
    s.isolate(next);
    s.join(cuts);
    let third = s.others(&[former, next])[0];
    s.pass(3000)?;
    s.submit(third, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// Two of four nodes have no leader and reject a write until it is reported as not applied. The partition
/// then heals, and one of the two becomes leader.
fn a_write_that_no_leader_accepted<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 4)?;
    let first_leader = s.next_leader(0)?;
    let cuts = s.isolate(first_leader);
    s.leave_open(first_leader);
    let next = s.next_leader(first_leader)?;
    let [client, last] = s.others(&[first_leader, next])[..] else { panic!("there are four") };
    let isolated = [s.isolate(next), s.isolate(last)];
    s.join(cuts);
    s.pass(1500)?;
    let change = s.put();
    s.submit(client, "k", ClientAction::Change(change))?;
    isolated.into_iter().for_each(|cuts| s.join(cuts));
    s.pass(4000)?;
    s.submit(last, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// Half of the nodes take no part in Paxos. The leader proposes a write, and its only reachable follower then
/// suspects it, so there is no leader until the client has been given an outcome.
fn a_write_in_doubt<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 4)?;
    let leader = s.next_leader(0)?;
    let [client, one, other] = s.others(&[leader])[..] else { panic!("there are four") };
    for kind in ["Accept", "Prepare"] {
        s.hosts.mute(&[leader, client], &[one, other], kind);
        s.hosts.mute(&[one, other], &[leader, client], kind);
    }
    let last = s.at(client, |p| p.log.last());
    let change = s.put();
    let pending = s.invoke(client, "k", ClientAction::Change(change));
    s.until(|s| s.at(client, |p| p.log.last()) > last)?;
    let node = s.hosts.at(client);
    for random in [0, 2, 4] {
        s.hosts.cluster.suspect_wrongly(node, random)?;
    }
    s.answer(pending)?;
    s.hosts.heal();
    s.pass(4000)?;
    s.submit(one, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// A node becomes a member but receives no decided entries. The leader, cut off from the other member,
/// crashes after a write.
fn a_member_that_lacks_entries<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 4)?;
    let (leader, [other, gone], standby) = s.roles_of_four()?;
    let link = [(address(leader), address(standby))].into();
    s.hosts.cluster.network().mute_kind(link, "message Decided");
    let new = s.hosts.at(standby);
    s.hosts.crash(gone);
    s.until(|s| [leader, other].iter().all(|h| s.at(*h, |p| p.log.members().contains(new)) == Some(true)))?;
    let cuts = s.isolate(other);
    let change = s.put();
    s.submit(leader, "k", ClientAction::Change(change))?;
    s.hosts.crash(leader);
    s.join(cuts);
    s.pass(4000)?;
    s.submit(other, "k", ClientAction::Get)?;
    order::check(&s.seen)
}

/// A member leaves. The leader does not learn that the new membership is chosen, and the new members continue
/// without it. The leaving node still follows the old leader and reads through it.
fn a_read_at_a_removed_member<M: Machine>(hosts: Hosts<M>) -> Result<usize, Violation> {
    let mut s = Schedule::begin(hosts, 4)?;
    let (leader, [stays, leaves], standby) = s.roles_of_four()?;
    let links = |to: u16| s.others(&[to]).into_iter().map(|from| (address(from), address(to))).collect();
    let (to_leader, to_leaver) = ([links(leader), links(leader)], links(leaves));
    let mut muted = Vec::new();
    for (links, kind) in to_leader.into_iter().zip(["message Accepted", "message Decided"]) {
        muted.push(s.hosts.cluster.network().mute_kind(links, kind));
    }
    s.hosts.cluster.network().mute_kind(to_leaver, "message Removed");
    s.hosts.submit(leaves, messages::Request::Leave);
    let next = s.next_leader(leader)?;
    assert!([stays, standby].contains(&next));
    s.write(next, "k")?;
    let pending = s.invoke(leaves, "k", ClientAction::Get);
    s.pass(20)?;
    muted.into_iter().for_each(|m| s.hosts.cluster.network().end(m));
    s.answer(pending)?;
    order::check(&s.seen)
}

/// Runs a schedule with correct nodes, which must pass, and with mutated nodes, which must fail.
macro_rules! is_noticed {
    ($rule:literal, $config:expr, $schedule:ident) => {
        let (rule, config) = (find($rule).expect("there is such a rule"), $config);
        for seed in 1..=2 {
            let result = $schedule(Hosts::with(seed, config.clone()));
            assert!(result.is_ok(), "seed {seed}: {result:?}");
            let result = $schedule(Hosts::with_mutation(seed, config.clone(), rule));
            assert!(result.is_err(), "seed {seed}: the mutation {} was not detected", $rule);
        }
    };
}

/// The schedules steer the elections and memberships of the partition's own log.
fn one_partition() -> Config {
    Config { partitions: 1, shares_logs: false, ..Config::default() }
}

#[test]
fn reads_are_confirmed() {
    is_noticed!("reads-confirmed", one_partition(), a_read_at_a_former_leader);
}

#[test]
fn a_late_reply_confirms_no_later_read() {
    is_noticed!("check-replies-fresh", one_partition(), a_read_that_meets_late_replies);
}

#[test]
fn a_leadership_check_reveals_a_promise_to_another_node() {
    is_noticed!("promise-counts-grow", one_partition(), a_read_at_a_reconnected_leader);
}

#[test]
fn the_entry_with_the_highest_ballot_is_kept() {
    let config = Config { replication_factor: 5, ..one_partition() };
    is_noticed!("highest-ballot", config, two_entries_for_one_index);
}

#[test]
fn an_attempt_is_delivered_at_most_once() {
    let deadline = Duration::from_secs(1);
    let config = Config { replication_factor: 4, operation_deadline: deadline, ..one_partition() };
    is_noticed!("attempt-once", config, a_write_that_no_leader_accepted);
}

#[test]
fn an_unknown_outcome_is_not_reported_as_rejected() {
    let deadline = Duration::from_secs(1);
    let config = Config { replication_factor: 4, operation_deadline: deadline, ..one_partition() };
    is_noticed!("unknown-outcome-kept", config, a_write_in_doubt);
}

#[test]
fn a_member_votes_once_it_has_all_entries() {
    let deadline = Duration::from_secs(1);
    let config = Config { operation_deadline: deadline, ..one_partition() };
    is_noticed!("learners-caught-up", config, a_member_that_lacks_entries);
}

#[test]
fn a_removed_member_serves_no_stale_read() {
    for seed in 1..=20 {
        let result = a_read_at_a_removed_member(Hosts::with(seed, one_partition()));
        assert!(result.is_ok(), "seed {seed}: {result:?}");
    }
}
