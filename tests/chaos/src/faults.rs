//! The faults that a round can inject.

use crate::campaign::{Campaign, RECOVERY_TIMEOUT};
use crate::options::ChaosFault;
use crate::workload::Load;
use client::v1::Phase;
use harness::Res;
use harness::grpc::Grpc;
use harness::load::{Client as _, WriteOutcome};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// A node's `--operation-deadline`, 5 s, plus slack for a busy machine.
const ANSWER_LIMIT: Duration = Duration::from_secs(6);
/// The duration range of a network partition that is long enough for a request to reach its deadline.
const LONG_MS: (u64, u64) = (6700, 7500);
/// An MTU black hole must be detected and reported to all nodes within this time.
const MTU_REPORT_TIMEOUT: Duration = Duration::from_secs(15);
/// An isolated node has detected its isolation after this time.
const ISOLATION_DETECTED_AFTER: Duration = Duration::from_millis(1400);

impl Campaign {
    fn random_slot(&mut self) -> usize {
        self.draw.index(self.fleet.len())
    }

    pub(crate) fn shuffled_slots(&mut self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.fleet.len()).collect();
        for i in (1..order.len()).rev() {
            order.swap(i, self.draw.index(i + 1));
        }
        order
    }

    fn record_write_outage(&mut self, load: &Load, what: &str, from: Instant, to: Instant) {
        let blocked = load.blocked(from, to);
        self.log_event(format!("writes blocked for {blocked:?}"));
        self.tally.time(&format!("writes blocked, {what}"), blocked);
    }

    /// Kills one node with SIGKILL, then restarts or replaces it.
    pub(crate) fn kill(&mut self, load: &Load) -> Res<()> {
        let victim = self.random_slot();
        let began = Instant::now();
        match self.draw.below(4) {
            0 => {
                let pause = self.draw.millis(0, 400);
                self.log_event(format!("kill -9 of {victim}, restarted at its address after {pause:?}"));
                self.fleet.kill(victim)?;
                std::thread::sleep(pause);
                self.fleet.start_and_join(victim)?;
                self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
                self.record_write_outage(load, "kill -9 and instant restart", began, Instant::now());
                self.tally.time("time from kill -9 and instant restart to full replication", began.elapsed());
            }
            variant if self.fleet.is_durable => {
                self.kill_durable(victim, variant == 1)?;
                self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
                self.record_write_outage(load, "kill -9 and a later start", began, Instant::now());
            }
            variant => {
                self.log_event(format!("kill -9 of {victim}"));
                self.fleet.kill(victim)?;
                self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
                self.log_event("fully replicated without it".to_owned());
                self.record_write_outage(load, "kill -9", began, Instant::now());
                self.tally.time("time from kill -9 to full replication of the others", began.elapsed());
                let began = Instant::now();
                if variant == 1 {
                    self.fleet.assign_new_address(victim)?;
                }
                self.log_event(format!("a node starts at {}", self.fleet.address(victim)));
                self.fleet.start_and_join(victim)?;
                self.fleet.wait_fully_replicated(RECOVERY_TIMEOUT)?;
                self.record_write_outage(load, "a node joins", began, Instant::now());
                self.tally.time("time from start to full replication with a new node", began.elapsed());
            }
        }
        Ok(())
    }

    /// Kills a durable node. It returns, before or after its replicas were replaced, or it is removed and a
    /// new node takes its slot.
    fn kill_durable(&mut self, victim: usize, is_disk_lost: bool) -> Res<()> {
        let id = self.fleet.status(victim)?.node.unwrap_or_default().id;
        let pause = self.draw.millis(0, 5000);
        self.log_event(format!("kill -9 of {victim} for {pause:?}; its disk is lost: {is_disk_lost}"));
        self.fleet.kill(victim)?;
        std::thread::sleep(pause);
        if self.draw.chance(500) {
            self.fleet.assign_new_address(victim)?;
        }
        if is_disk_lost {
            self.fleet.volumes[victim].wipe()?;
        }
        self.log_event(format!("a node starts at {}", self.fleet.address(victim)));
        self.fleet.start_and_join(victim)?;
        if is_disk_lost {
            self.fleet.administer((victim + 1) % self.fleet.len(), &["remove", &id, "--yes"])?;
        }
        Ok(())
    }

    /// Pauses one node with SIGSTOP, for less or more than every timeout, then resumes it.
    pub(crate) fn pause(&mut self, load: &Load) -> Res<()> {
        let victim = self.random_slot();
        let length =
            if self.draw.chance(500) { self.draw.millis(100, 1200) } else { self.draw.millis(1200, 6000) };
        self.log_event(format!("SIGSTOP of {victim} for {length:?}"));
        let began = Instant::now();
        self.fleet.close(victim);
        self.fleet.signal(victim, "STOP")?;
        std::thread::sleep(length);
        self.fleet.signal(victim, "CONT")?;
        self.log_event("SIGCONT".to_owned());
        self.record_write_outage(load, "a pause", began, Instant::now());
        Ok(())
    }

    /// SIGTERM of one node and a start at the same address.
    pub(crate) fn restart(&mut self) -> Res<()> {
        let victim = self.random_slot();
        self.log_event(format!("SIGTERM of {victim}"));
        self.fleet.close(victim);
        self.fleet.signal(victim, "TERM")?;
        let began = Instant::now();
        self.fleet.wait_clean_exit(victim)?;
        self.tally.time("time to leave", began.elapsed());
        self.sleep(0, 500);
        self.fleet.start_and_join(victim)
    }

    /// Cuts some links for a while.
    pub(crate) fn partition(&mut self, shape: ChaosFault, load: &Load) -> Res<()> {
        let (cuts, closed, what) = self.shape(shape);
        let is_long = self.draw.chance(300);
        let (low, high) = if is_long { LONG_MS } else { (300, 3500) };
        let length = self.draw.millis(low, high);
        self.log_event(format!("{what} for {length:?}"));
        for slot in &closed {
            self.fleet.close(*slot);
        }
        let began = Instant::now();
        self.fleet.cut(&cuts)?;
        if is_long && shape == ChaosFault::One {
            let isolated = closed.first().copied().unwrap_or(0);
            self.check_isolated_node(isolated)?;
        }
        std::thread::sleep(length.saturating_sub(began.elapsed()));
        let healed = Instant::now();
        self.fleet.cut(&[])?;
        self.log_event("healed".to_owned());
        // Where no side has a majority of the nodes, keys may have no quorum on either.
        if !matches!(shape, ChaosFault::Halves | ChaosFault::Partial) {
            self.record_write_outage(load, "at the majority of a partition", began, healed);
        }
        Ok(())
    }

    /// Drops large packets between one node and the others, as in an overlay network with a wrong MTU. The
    /// others must report it, and from then on no call may fail, not even at that node.
    pub(crate) fn packets(&mut self, load: &Load) -> Res<()> {
        let victim = self.random_slot();
        let size = self.draw.pick(&[600, 999, 1300, 1450]).unwrap_or(999);
        self.log_event(format!("{victim} is reached by packets up to {size} bytes only"));
        let began = Instant::now();
        self.fleet.limit_packet_size(victim, size)?;
        let (name, other) = (self.fleet.address(victim).to_string(), (victim + 1) % self.fleet.len());
        loop {
            let findings = self.fleet.poll_status(other).map(|s| s.findings).unwrap_or_default();
            if findings.iter().any(|f| f.contains("only packets up to") && f.contains(&name)) {
                break;
            }
            if began.elapsed() > MTU_REPORT_TIMEOUT {
                return Err(format!("{name} was not reported within {MTU_REPORT_TIMEOUT:?}: {findings:?}"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        self.tally.time("time until the MTU problem is reported", began.elapsed());
        std::thread::sleep(Duration::from_secs(1));
        let named = Instant::now();
        std::thread::sleep(Duration::from_secs(4));
        let failed = load.recorder.failed_since(named);
        self.fleet.cut(&[])?;
        self.log_event("healed".to_owned());
        if failed.is_empty() { Ok(()) } else { Err(format!("calls failed: {failed:?}")) }
    }

    /// Returns the links to cut (directed), the slots that clients should not rely on, and a description.
    fn shape(&mut self, shape: ChaosFault) -> (Vec<(usize, usize)>, Vec<usize>, String) {
        let (n, order) = (self.fleet.len(), self.shuffled_slots());
        let (a, b) = (order[0], order[1]);
        let others = || order[1..].iter().copied();
        match shape {
            ChaosFault::Halves => {
                let (few, many) = order.split_at(n / 2);
                (both_ways(few, many), few.to_vec(), format!("{few:?} cut off from {many:?}"))
            }
            ChaosFault::OneWay => match self.draw.below(3) {
                0 => (others().map(|o| (a, o)).collect(), vec![a], format!("{a} cannot send")),
                1 => (others().map(|o| (o, a)).collect(), vec![a], format!("{a} cannot receive")),
                _ => (vec![(a, b)], vec![a, b], format!("{b} cannot receive from {a}")),
            },
            ChaosFault::Partial if self.draw.chance(500) && n >= 5 => {
                let (left, right) = order[1..].split_at(n / 2);
                let what = format!("{left:?} cut off from {right:?}, both reach {a}");
                (both_ways(left, right), left.to_vec(), what)
            }
            ChaosFault::Partial => {
                (both_ways(&[a], &[b]), vec![a], format!("{a} cut off from {b}, others reach both"))
            }
            ChaosFault::One
            | ChaosFault::Kill
            | ChaosFault::Pause
            | ChaosFault::Restart
            | ChaosFault::Packets
            | ChaosFault::All
            | ChaosFault::Rejoin
            | ChaosFault::Stall
            | ChaosFault::Rolling
            | ChaosFault::Upgrade
            | ChaosFault::Bank
            | ChaosFault::Outage(_)
            | ChaosFault::FullDisk
            | ChaosFault::Start => (both_ways(&[a], &order[1..]), vec![a], format!("{a} is isolated")),
        }
    }

    /// An isolated node has at most one replica of a key, so it must reject requests in time and apply
    /// nothing.
    fn check_isolated_node(&mut self, slot: usize) -> Res<()> {
        let Some(key) = self.cold.any() else { return Ok(()) };
        // Immediately after the cut, a request may still be answered from earlier state.
        std::thread::sleep(Duration::from_millis(200));
        let endpoint = format!("{}:{}", self.fleet.address(slot), harness::process::CLIENT_PORT);
        let spawn_request = |change: bool, after: Duration| {
            let (endpoint, key) = (endpoint.clone(), key.clone());
            std::thread::spawn(move || -> Res<(String, Duration)> {
                std::thread::sleep(after);
                let mut client = Grpc::new(&endpoint)?;
                let began = Instant::now();
                let outcome = if change {
                    match client.put(&format!("{key}-isolated-{}", after.as_millis()), "x") {
                        WriteOutcome::Done => "done".to_owned(),
                        WriteOutcome::NotDone(e) | WriteOutcome::Unknown(e) => e,
                    }
                } else {
                    client.get(&key).map_or_else(|e| e, |v| format!("answered {v:?}"))
                };
                Ok((outcome, began.elapsed()))
            })
        };
        let requests = [
            ("read", spawn_request(false, Duration::ZERO)),
            ("early write", spawn_request(true, Duration::ZERO)),
            ("late write", spawn_request(true, ISOLATION_DETECTED_AFTER)),
        ];
        for (what, thread) in requests {
            let (outcome, took) = thread.join().map_err(|_| "a request thread panicked".to_owned())??;
            let is_refused = outcome.contains("Unavailable");
            // A write sent before the node detects its isolation may already be on its way to the peers.
            let is_unknown = what == "early write" && outcome.contains("DeadlineExceeded");
            if !(is_refused || is_unknown) || took > ANSWER_LIMIT {
                return Err(format!("{what} at isolated node {slot}, after {took:?}: {outcome}"));
            }
            let word = if is_refused { "unavailable" } else { "unknown" };
            self.tally.count(&format!("{what}s at an isolated node answered {word}"), 1);
            self.tally.time(&format!("time until an isolated node answers a {what}"), took);
        }
        Ok(())
    }

    /// Kills the first node and restarts it with only itself as seed, as a container restart does.
    pub(crate) fn restart_first_node(&mut self, load: &Load) -> Res<()> {
        let ring = self.fleet.status(1)?.ring;
        let pause = if self.draw.chance(300) { Duration::ZERO } else { self.draw.millis(0, 3000) };
        self.log_event(format!("kill -9 of the first node, restarted after {pause:?}"));
        let began = Instant::now();
        self.fleet.kill(0)?;
        std::thread::sleep(pause);
        let own = self.fleet.address(0);
        self.fleet.start(0, &[own])?;
        let restarted = Instant::now();
        let mut seen = BTreeSet::new();
        // Clients that know only the first node do not wait for the ring to recover.
        if let Some(d) = self.fleet.node_endpoints.all().first() {
            d.set_open(true);
        }
        let limit = Duration::from_secs(30);
        loop {
            let status = self.fleet.poll_status(0);
            if let Ok(s) = &status
                && s.phase() == Phase::Member
                && seen.insert(s.ring.clone())
            {
                self.log_event(format!("the first node is in ring {}", s.ring));
            }
            if self.fleet.wait_fully_replicated(Duration::ZERO).is_ok() {
                break;
            }
            if restarted.elapsed() > limit {
                return Err(format!("the first node did not rejoin within {limit:?}; rings: {seen:?}"));
            }
        }
        self.tally.time("time from its start to full replication", restarted.elapsed());
        self.record_write_outage(load, "the first node restarts", began, Instant::now());
        if seen.iter().any(|r| *r != ring) {
            self.tally.count("the first node served in a ring of its own for a moment", 1);
        }
        let now = self.fleet.status(0)?.ring;
        if now == ring { Ok(()) } else { Err(format!("the ring is {now}, and was {ring}")) }
    }

    /// Pauses all nodes, or takes all links down, for a long time.
    pub(crate) fn stall(&mut self) -> Res<()> {
        let length = self.options.stall;
        if self.draw.chance(500) {
            self.log_event(format!("SIGSTOP of all for {length:?}"));
            self.fleet.signal_all("STOP")?;
            std::thread::sleep(length);
            self.fleet.signal_all("CONT")?;
        } else {
            self.log_event(format!("all links down for {length:?}"));
            self.fleet.set_links(false)?;
            std::thread::sleep(length);
            self.fleet.set_links(true)?;
        }
        self.log_event("over".to_owned());
        Ok(())
    }
}

fn both_ways(some: &[usize], others: &[usize]) -> Vec<(usize, usize)> {
    some.iter().flat_map(|a| others.iter().flat_map(|b| [(*a, *b), (*b, *a)])).collect()
}
