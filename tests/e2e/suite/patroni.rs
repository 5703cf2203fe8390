//! Two unmodified Patroni instances with PostgreSQL, which hold their leader lock in a ring with TLS and
//! users.

pub(crate) mod instance;

use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::ring::NODES;
use harness::ring::faults::Fault;
use harness::ring::secured::CA_FILE;
use harness::{Res, Ring};
use instance::{FIRST, Instance, SECOND, TIMEOUT, TTL_SECONDS};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Runs `scenario` while rows are inserted at both instances. `primary` must commit every one and `standby`
/// none. Returns the ids of the committed rows.
fn with_one_primary(
    primary: Instance,
    standby: Instance,
    scenario: impl FnOnce() -> Res<()>,
) -> Res<Vec<String>> {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| -> Res<Vec<String>> {
            let mut committed = Vec::new();
            loop {
                let is_last = stop.load(Ordering::Relaxed);
                committed.push(primary.insert().map_err(|e| format!("the primary refused a write: {e}"))?);
                ensure(standby.insert().is_err(), || "both instances accept writes".to_owned())?;
                if is_last {
                    return Ok(committed);
                }
                std::thread::sleep(Duration::from_millis(200));
            }
        });
        let result = scenario();
        stop.store(true, Ordering::Relaxed);
        let committed = writer.join().map_err(|_| "the writer panicked")??;
        result.map(|()| committed)
    })
}

/// The index of the node that Patroni talks to.
fn node_in_use(patroni: &Daemon, ring: &Ring) -> Res<usize> {
    let log = patroni.log();
    let line = log.lines().rfind(|line| line.contains("Selected new etcd server")).unwrap_or_default();
    (0..NODES)
        .find(|&index| line.contains(&ring.endpoint(index)))
        .ok_or_else(|| patroni.explain("Patroni has logged no etcd server"))
}

/// Waits until the primary has renewed its lock several more times.
fn wait_for_renewals(primary: &Daemon) -> Res<()> {
    let renewals = || primary.log().matches("the leader with the lock").count();
    let before = renewals();
    until("the primary renews its lock", TIMEOUT, || {
        ensure(renewals() >= before + 3, || primary.explain("it logs no renewals"))
    })
}

/// Faults of the node that the primary uses cause no failover. The death of the primary does, and loses no
/// row.
pub(crate) fn faults() -> Res<()> {
    let mut ring = Ring::namespaces(3)?.prepare()?;
    ring.secure()?;
    let token = ring.add_user("patroni", &["--collection", "etcd", "--write", ""])?;
    ring.start_missing()?;
    let etcd = json!({
        "hosts": ring.endpoints(), "protocol": "https", "cacert": CA_FILE, "username": "patroni", "password": token,
    });
    let store = format!("etcd3: {etcd}");
    let first = FIRST.start(&store)?;
    FIRST.wait_role("primary").map_err(|e| first.explain(&e))?;
    FIRST.sql("CREATE TABLE rows (id uuid DEFAULT gen_random_uuid())")?;
    let second = SECOND.start(&store)?;
    SECOND.wait_role("synchronous").map_err(|e| second.explain(&e))?;

    let mut committed = with_one_primary(FIRST, SECOND, || {
        for fault in [Fault::Kill, Fault::Pause, Fault::Partition] {
            let (index, started) = (node_in_use(&first, &ring)?, Instant::now());
            ring.inject(fault, index)?;
            wait_for_renewals(&first).map_err(|e| format!("{fault:?}: {e}"))?;
            println!("{fault:?}: three renewals took {:.1?}", started.elapsed());
            ring.recover(fault, index)?;
        }
        ring.rolling_restart()?;
        wait_for_renewals(&first)
    })
    .map_err(|e| first.explain(&e))?;
    for (patroni, sign) in [(&first, "demot"), (&second, "promot")] {
        let log = patroni.log().to_lowercase();
        let line = log.lines().find(|line| line.contains(sign));
        ensure(line.is_none(), || patroni.explain(&format!("a needless change of role: {line:?}")))?;
    }

    drop(first);
    let killed = Instant::now();
    SECOND.wait_role("primary").map_err(|e| second.explain(&e))?;
    println!("failover took {:.1?} with a TTL of {TTL_SECONDS} s", killed.elapsed());
    committed.push(until("the new primary accepts writes", TIMEOUT, || SECOND.insert())?);
    let first = FIRST.start(&store)?;
    committed.extend(
        with_one_primary(SECOND, FIRST, || FIRST.wait_role("replica")).map_err(|e| first.explain(&e))?,
    );

    let rows = SECOND.sql("SELECT id FROM rows")?;
    let rows: BTreeSet<&str> = rows.lines().collect();
    let lost: Vec<&String> = committed.iter().filter(|id| !rows.contains(id.as_str())).collect();
    println!("{} rows were committed", committed.len());
    ensure(lost.is_empty(), || format!("committed rows are lost: {lost:?}"))
}
