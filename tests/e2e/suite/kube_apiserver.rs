//! An unmodified kube-apiserver that stores its objects in a ring with TLS and users.
//!
//! `kube-apiserver`, `kubeadm` (conda-forge: `kubernetes-server`) and `curl` must be on `PATH`. To restart it
//! with 1 GiB of secrets instead of 70 MB, which takes about 10 GiB of memory:
//!
//!     WIRE_TEST_KUBE_SECRETS=1534 cargo xtask test system kube_apiserver::it_restarts

pub(crate) mod key_spaces;
pub(crate) mod kubeadm;
pub(crate) mod moving;
pub(crate) mod server;
pub(crate) mod workload;

use harness::daemon::output;
use harness::poll::{ensure, until};
use harness::release::previous_program;
use harness::ring::faults::Fault;
use harness::{Res, Ring, binary, network};
use serde_json::{Value, json};
use server::{ApiServer, Read, START_TIMEOUT, TIMEOUT, call, list};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};
use workload::{CONFIG_MAPS, History, Workload};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// 100 of them exceed the 64 MiB that one range response may have.
const SECRET_BYTES: usize = 700_000;
const SECRET_WRITERS: usize = 4;
/// What each secret adds to the time that kube-apiserver gets to start.
const LOAD_TIME_PER_SECRET: Duration = Duration::from_millis(250);
/// A call that goes to a paused or partitioned node hangs, as it does with etcd. The workload gives up on it
/// after this.
const FAULT_CALL_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn missing() -> Option<String> {
    let absent = |program: &&str| output(Command::new(program).arg("--version")).err();
    ["kube-apiserver", "curl"].iter().find_map(absent).or_else(network::missing)
}

fn secured_ring() -> Res<Ring> {
    let mut ring = Ring::namespaces(3)?.prepare()?;
    ring.secure()?;
    server::create_credentials(&ring)?;
    Ok(ring)
}

/// Through a partition, a kill and a pause, writes continue, none is lost, and no cache or watch goes stale.
pub(crate) fn faults() -> Res<()> {
    // While only node 0 runs, kube-apiserver has to open all its etcd watches there.
    let mut ring = secured_ring()?;
    ring.start_node(0)?;
    let server = ApiServer::start(&ring)?;
    call("POST", CONFIG_MAPS, Some(&json!({ "metadata": { "name": "doomed" } })), TIMEOUT)?;
    until("the watch cache has the new object", TIMEOUT, || is_cached("doomed", true))?;
    ring.start_missing()?;

    let mut history = History::default();
    for (index, fault) in [Fault::Partition, Fault::Kill, Fault::Pause].into_iter().enumerate() {
        let mut run = || {
            let workload = Workload::start(&format!("fault{index}"), FAULT_CALL_TIMEOUT)?;
            ring.inject(fault, index)?;
            if fault == Fault::Partition {
                deletion_reaches_the_cache("doomed")?;
            }
            workload.wait_for_writes()?;
            ring.recover(fault, index)?;
            workload.wait_for_writes()?;
            workload.finish(&mut history)
        };
        let report = run().map_err(|e| server.explain(&format!("{fault:?}: {e}")))?;
        println!("{fault:?}: {report}");
    }

    // A new process has no cache, so it shows what the ring holds.
    drop(server);
    let server = ApiServer::start(&ring)?;
    history.verify().map_err(|e| server.explain(&e))
}

fn is_cached(name: &str, expected: bool) -> Res<()> {
    let is_listed = list(CONFIG_MAPS, Read::Cached)?.names.contains(name);
    ensure(is_listed == expected, || format!("{name} is {}", if is_listed { "listed" } else { "missing" }))
}

fn deletion_reaches_the_cache(name: &str) -> Res<()> {
    until("a deletion succeeds", TIMEOUT, || {
        match call("DELETE", &format!("{CONFIG_MAPS}/{name}"), None, FAULT_CALL_TIMEOUT) {
            // An attempt that timed out has deleted it.
            Err(e) if e.contains("\"NotFound\"") => Ok(()),
            result => result.map(drop),
        }
    })?;
    until("the watch cache drops the deleted object", TIMEOUT, || is_cached(name, false))
}

/// A rolling restart and a scale-in fail no call, end no watch and reset no watch cache.
pub(crate) fn graceful() -> Res<()> {
    let mut ring = secured_ring()?;
    ring.start_missing()?;
    let server = ApiServer::start(&ring)?;
    let history = &mut History::default();
    unnoticed(&server, history, "rolling-restart", |_| ring.rolling_restart())?;
    // To go below three nodes, the manual has the node leave before it gets SIGTERM.
    unnoticed(&server, history, "scale-in", |workload| {
        ring.leave(2)?;
        workload.wait_for_writes()?;
        ring.stop(2)
    })
}

/// A ring of the previous release is upgraded without a failed call, and then has all its nodes killed at
/// once. Every object is kept, and an API watch continues without a gap.
pub(crate) fn upgrade_and_outage() -> Res<()> {
    let mut ring = secured_ring()?;
    ring.use_data_dirs();
    ring.use_program(&previous_program()?);
    ring.start_missing()?;
    let server = ApiServer::start(&ring)?;
    let history = &mut History::default();
    let (old, new) = (previous_program()?, binary::kvnode()?);
    for (name, program) in [("upgrade", new), ("rollback", &old), ("second-upgrade", new)] {
        ring.use_program(program);
        unnoticed(&server, history, name, |_| ring.rolling_restart())?;
    }
    unnoticed(&server, history, "finish", |_| ring.finish_upgrade())?;

    survived(&server, history, "outage", || {
        ring.kill_all()?;
        ring.start_missing()
    })?;

    // A new process has no cache, so it shows what the ring holds.
    drop(server);
    let server = ApiServer::start(&ring)?;
    history.verify().map_err(|e| server.explain(&e))
}

/// A backup of one node is restored into three. The objects are as they were, and resource versions do not go
/// back.
pub(crate) fn restored() -> Res<()> {
    let mut ring = secured_ring()?;
    ring.start_node(0)?;
    let server = ApiServer::start(&ring)?;
    let create = |name: &str| {
        call(
            "POST",
            CONFIG_MAPS,
            Some(&json!({ "metadata": { "name": name }, "data": { "k": name } })),
            TIMEOUT,
        )
    };
    let version = |object: &Value| object["metadata"]["resourceVersion"].as_str()?.parse::<u64>().ok();
    let saved = create("saved")?;
    let file = binary::scratch("backups")?.join("ring.backup").to_string_lossy().into_owned();
    println!("{}", ring.administer(&["backup", &file])?);
    let lost = create("lost")?;
    drop(server);
    ring.kill_all()?;

    ring.start_missing()?;
    ring.administer(&["restore", &file])?;
    let server = ApiServer::start(&ring)?;
    let check = || {
        let found = call("GET", &format!("{CONFIG_MAPS}/saved"), None, TIMEOUT)?;
        ensure(found == saved, || format!("{saved} became {found}"))?;
        is_cached("saved", true).and_then(|()| is_cached("lost", false))?;
        let new = create("new")?;
        ensure(version(&new) > version(&lost), || format!("{new} is not newer than {lost}"))?;
        until("the watch cache has the new object", TIMEOUT, || is_cached("new", true))?;
        let old = version(&lost).ok_or("an object has no resource version")?;
        let event = call("GET", &format!("{CONFIG_MAPS}?watch=1&resourceVersion={old}"), None, TIMEOUT)?;
        ensure(event["object"]["code"] == 410, || format!("a watch from before the restore got {event}"))
    };
    check().map_err(|e| server.explain(&e))
}

/// Calls may fail during `change`, but no write is lost and the API watch continues. Returns the failures.
fn survived(
    server: &ApiServer,
    history: &mut History,
    name: &str,
    change: impl FnOnce() -> Res<()>,
) -> Res<Vec<String>> {
    let run = || {
        let workload = Workload::start(name, FAULT_CALL_TIMEOUT)?;
        change()?;
        workload.wait_for_writes()?;
        let report = workload.finish(history)?;
        println!("{name}: {report}");
        ensure(!report.watch_ended, || "the API watch ended".to_owned()).map(|()| report.failures)
    };
    run().map_err(|e| server.explain(&format!("{name}: {e}")))
}

fn unnoticed(
    server: &ApiServer,
    history: &mut History,
    name: &str,
    change: impl FnOnce(&Workload) -> Res<()>,
) -> Res<()> {
    let run = || {
        let log_offset = server.log().len();
        let workload = Workload::start(name, TIMEOUT)?;
        change(&workload)?;
        workload.wait_for_writes()?;
        let report = workload.finish(history)?;
        println!("{name}: {report}");
        ensure(report.failures.is_empty(), || format!("calls failed: {:?}", report.failures))?;
        ensure(!report.watch_ended, || "the API watch ended".to_owned())?;
        let errors = server.storage_errors(log_offset);
        ensure(errors.is_empty(), || format!("{} errors were logged, first: {}", errors.len(), errors[0]))?;
        history.verify()
    };
    run().map_err(|e| server.explain(&format!("{name}: {e}")))
}

/// At startup kube-apiserver lists each resource with `limit=10000`, however large the objects are.
pub(crate) fn large() -> Res<()> {
    let count: u32 = std::env::var("WIRE_TEST_KUBE_SECRETS")
        .map_or(Ok(100), |text| text.parse().map_err(|e| format!("WIRE_TEST_KUBE_SECRETS: {e}")))?;
    let mut ring = secured_ring()?;
    ring.start_missing()?;
    let server = ApiServer::start(&ring)?;
    let names: BTreeSet<String> = (0..count).map(|number| format!("secret-{number}")).collect();
    // Any multiple of four letters is base64.
    let data = json!({ "blob": "kube".repeat(SECRET_BYTES.div_ceil(3)) });
    create_secrets(&names, &data).map_err(|e| server.explain(&e))?;

    drop(server);
    let restarted = Instant::now();
    let server = ApiServer::start_within(&ring, START_TIMEOUT + LOAD_TIME_PER_SECRET * count)?;
    let cached = until("the secrets are cached", TIMEOUT, || list(SECRETS, Read::Cached))
        .map_err(|e| server.explain(&e))?;
    println!(
        "restarted with {} MB of secrets in {:.1?}",
        names.len() * SECRET_BYTES / 1_000_000,
        restarted.elapsed()
    );
    ensure(cached.names == names, || format!("{} of {count} secrets are listed", cached.names.len()))?;
    let last = names.last().ok_or("WIRE_TEST_KUBE_SECRETS is 0")?;
    let secret = call("GET", &format!("{SECRETS}/{last}?resourceVersion=0"), None, TIMEOUT)?;
    ensure(secret["data"] == data, || format!("{last} has other data than was written"))
}

fn create_secrets(names: &BTreeSet<String>, data: &Value) -> Res<()> {
    let write_share = |first: usize| {
        names.iter().skip(first).step_by(SECRET_WRITERS).try_for_each(|name| {
            call("POST", SECRETS, Some(&json!({ "metadata": { "name": name }, "data": data })), TIMEOUT)
                .map(drop)
        })
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> =
            (0..SECRET_WRITERS).map(|first| scope.spawn(move || write_share(first))).collect();
        writers.into_iter().try_for_each(|writer| writer.join().map_err(|_| "a writer panicked")?)
    })
}
