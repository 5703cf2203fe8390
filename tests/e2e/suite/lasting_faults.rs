//! kube-apiserver under load meets faults that do not heal, on kvnode and on etcd.
//!
//! Each fault hits the member that leads the etcd key space. kube-apiserver has the endpoints of all other
//! members, so none of its calls fails merely because it went to the sick one. Beside it, each healthy member
//! gets requests and readiness checks of its own.
//!
//! After [`GRACE`], none of these may fail on kvnode. etcd's results are only reported.
//!
//!     cargo xtask lasting-faults                   # everything
//!     cargo xtask lasting-faults kvnode 5 link     # one part

mod api_load;
mod cluster;
mod fault;
mod probes;
mod table;

use crate::kube_apiserver::server::{self, ApiServer, START_TIMEOUT};
use crate::kube_apiserver::workload::{History, Workload};
use api_load::ApiLoad;
use cluster::{Cluster, Store};
use fault::LastingFault;
use harness::daemon::output;
use harness::poll::ensure;
use harness::{Res, Ring};
use probes::{Probes, REQUEST_TIMEOUT};
use std::process::Command;
use std::time::{Duration, Instant};
use table::{Count, Row};

/// The variable that requests the comparison. Its words select parts of it.
const VARIABLE: &str = "WIRE_TEST_LASTING_FAULTS";
/// How long after the start of a fault requests may still fail.
const GRACE: Duration = Duration::from_secs(5);
/// How long a fault lasts after that.
const OBSERVED: Duration = Duration::from_secs(7);
const SIZES: [usize; 2] = [3, 5];
/// The writer whose history is checked starts a process for each call. Without a pause it would starve the
/// members of CPU time.
const WRITER_PAUSE: Duration = Duration::from_millis(200);

/// Why the comparison does not run, if so.
pub(crate) fn missing() -> Option<String> {
    if std::env::var_os(VARIABLE).is_none() {
        return Some("it runs under `cargo xtask lasting-faults`".to_owned());
    }
    output(Command::new("strace").arg("-V")).err()
}

/// A ring of three with a blocked peer port, and with a broken link.
pub(crate) fn short() -> Res<()> {
    run(&[Store::Kvnode], &[3], &[LastingFault::Inbound, LastingFault::Link])
}

/// Every fault on both stores and both sizes, or the parts that [`VARIABLE`] names.
pub(crate) fn compared() -> Res<()> {
    let words = std::env::var(VARIABLE).unwrap_or_default();
    let mut words: Vec<&str> = words.split_whitespace().collect();
    let stores = select(&[Store::Kvnode, Store::Etcd], &mut words);
    let (sizes, faults) = (select(&SIZES, &mut words), select(&LastingFault::ALL, &mut words));
    ensure(words.is_empty(), || format!("there is no store, size or fault {words:?}; see cargo xtask help"))?;
    run(&stores, &sizes, &faults)
}

/// The choices that `words` name, or all if they name none. Removes those words.
fn select<T: Copy + ToString>(choices: &[T], words: &mut Vec<&str>) -> Vec<T> {
    let named: Vec<T> = choices.iter().copied().filter(|c| words.contains(&c.to_string().as_str())).collect();
    words.retain(|word| !named.iter().any(|choice| choice.to_string() == *word));
    if named.is_empty() { choices.to_vec() } else { named }
}

fn run(stores: &[Store], sizes: &[usize], faults: &[LastingFault]) -> Res<()> {
    let mut ring = Ring::namespaces(sizes.iter().copied().max().unwrap_or(0))?.prepare()?;
    ring.secure()?;
    server::create_credentials(&ring)?;
    let (mut rows, mut problems) = (Vec::new(), Vec::new());
    for &size in sizes {
        ring.resize(size);
        for &store in stores {
            let result = run_cluster(store, &ring, faults, &mut rows);
            problems.extend(result.err().map(|e| format!("{store} with {size} members: {e}")));
        }
    }
    println!("\n{}", table::render(&mut rows));
    problems.extend(rows.iter().filter(|row| row.store == Store::Kvnode).flat_map(Row::problems));
    ensure(problems.is_empty(), || problems.join("\n"))
}

/// Takes one cluster and one kube-apiserver through the faults, with a recovery between them.
fn run_cluster(store: Store, ring: &Ring, faults: &[LastingFault], rows: &mut Vec<Row>) -> Res<()> {
    let mut cluster = Cluster::start(store, ring)?;
    let endpoints: Vec<String> = cluster.others().map(|index| ring.endpoint(index)).collect();
    let server = ApiServer::start_on(&endpoints, START_TIMEOUT)?;
    let mut history = History::default();
    for (position, &fault) in faults.iter().enumerate() {
        let row = observe(&mut cluster, fault, &mut history)
            .map_err(|e| server.explain(&format!("{fault}: {e}")))?;
        println!("{row}");
        rows.push(row);
        if position + 1 < faults.len() {
            cluster.recover().map_err(|e| format!("after {fault}: {e}"))?;
        }
    }
    Ok(())
}

/// Applies a fault under load, and ends it.
fn observe(cluster: &mut Cluster, fault: LastingFault, history: &mut History) -> Res<Row> {
    let was_leader = cluster.give_victim_leadership();
    let workload = Workload::start_paced(&fault.to_string(), REQUEST_TIMEOUT, WRITER_PAUSE)?;
    let load = ApiLoad::start()?;
    // Both ends of a broken link are healthy.
    let victim = (fault == LastingFault::Link).then_some(cluster.victim);
    let probes = Probes::start(cluster, cluster.others().chain(victim));

    let began = Instant::now();
    let applied = fault.apply(cluster, began + GRACE + OBSERVED)?;
    let (requests, readiness) = probes.finish(cluster)?;
    let (load_calls, ended) = (load.finish()?, Instant::now());
    applied.end(cluster)?;

    let report = workload.finish(history)?;
    history.verify()?;
    let lasting = began + GRACE..ended;
    Ok(Row {
        store: cluster.store,
        size: cluster.ring.size(),
        fault,
        was_leader,
        requests: Count::of(&requests, &lasting),
        readiness: Count::of(&readiness, &lasting),
        kube_calls: Count::of(&[load_calls, report.calls].concat(), &lasting),
        watch_ended: report.watch_ended,
        last_failure: (requests.iter().filter(|(_, result)| result.is_err()))
            .map(|(sent, _)| sent.saturating_duration_since(began))
            .max(),
    })
}
