//! The faults under which two servers that share a lock must keep working, and must never both be active.

use super::site::Site;
use harness::Res;
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::ring::faults::Fault;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_mins(2);
/// A fault outlasts a session with the shortest TTL, so a holder that cannot renew it loses its lock.
const FAULT_DURATION: Duration = Duration::from_secs(22);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);

/// Two servers, numbered 0 and 1.
pub(super) trait Pair: Sync {
    fn is_active(&self, server: usize) -> bool;
    /// Stores a new record, and returns its name.
    fn write(&self, server: usize) -> Res<String>;
    /// The names of all records.
    fn records(&self, server: usize) -> Res<Vec<String>>;
    /// Waits until the catalog lists this server, and no other, as healthy and active.
    fn wait_listed(&self, site: &Site, server: usize) -> Res<()>;
    /// Waits until this server is listed as a standby, and can take over.
    fn wait_standby(&self, site: &Site, server: usize) -> Res<()>;
}

/// Waits until a server is active, has stored a record, and is listed. Returns that server.
fn wait_serving(site: &Site, pair: &impl Pair, written: &mut Vec<String>, after: &str) -> Res<usize> {
    let began = Instant::now();
    let active = until(&format!("a server works after {after}"), TIMEOUT, || {
        sleep(SAMPLE_INTERVAL);
        let active = (0..2).find(|server| pair.is_active(*server)).ok_or("none is active")?;
        written.push(pair.write(active)?);
        Ok(active)
    })?;
    println!("server {active} works {:.1?} after {after}", began.elapsed());
    pair.wait_listed(site, active).map(|()| active)
}

fn inject_faults(site: &mut Site, pair: &impl Pair, mut servers: Vec<Daemon>) -> Res<()> {
    let mut written = Vec::new();
    let active = wait_serving(site, pair, &mut written, "the start")?;
    pair.wait_standby(site, 1 - active)?;
    for fault in [Fault::Pause, Fault::Kill] {
        // An agent stays with the node to which it has failed over, and a new one uses the first again.
        site.restart_agent()?;
        site.ring.inject(fault, site.nodes[0])?;
        sleep(FAULT_DURATION);
        wait_serving(site, pair, &mut written, &format!("{FAULT_DURATION:?} of {fault:?}"))?;
        site.ring.recover(fault, site.nodes[0])?;
    }

    site.nodes[1..].iter().try_for_each(|node| site.ring.inject(Fault::Kill, *node))?;
    until("no server is active without a quorum", TIMEOUT, || {
        sleep(SAMPLE_INTERVAL);
        ensure(!pair.is_active(0) && !pair.is_active(1), || "one is".to_owned())
    })?;
    site.ring.start_missing()?;
    let active = wait_serving(site, pair, &mut written, "the return of the quorum")?;

    pair.wait_standby(site, 1 - active)?;
    drop(servers.remove(active));
    let successor = wait_serving(site, pair, &mut written, "the death of the active server")?;
    ensure(successor != active, || "the killed server is still active".to_owned())?;
    let records = pair.records(successor)?;
    ensure(written.iter().all(|name| records.contains(name)), || {
        format!("of {written:?}, only {records:?} are left")
    })
}

/// Restarts the agent, pauses and kills the node in use, takes the quorum away, and kills the active server.
pub(super) fn run(site: &mut Site, pair: &impl Pair, servers: Vec<Daemon>) -> Res<()> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let observer = scope.spawn(|| -> Res<()> {
            while !stop.load(Ordering::Relaxed) {
                // The third sample rules out a handover between the first two.
                ensure(![1, 0, 1].into_iter().all(|server| pair.is_active(server)), || {
                    "both servers were active".to_owned()
                })?;
                sleep(SAMPLE_INTERVAL);
            }
            Ok(())
        });
        let result = inject_faults(site, pair, servers);
        stop.store(true, Ordering::Relaxed);
        observer.join().map_err(|_| "the observer panicked")?.and(result)
    })
}
