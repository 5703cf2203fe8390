//! The load on which the shipped binary is trained for profile-guided optimisation.
//!
//! The compiler optimises code that never ran for size, so the load is broad: frequent calls come from
//! [`calls`], and the rarer ones from the churn's clients. Its keys, values and mix differ from those of the
//! benchmarks, which would otherwise overstate the gain. The number of frequent calls is fixed, so a busy
//! machine only takes longer.

mod calls;

use super::churn::clients::Clients;
use super::churn::gateway::Step;
use super::churn::ring_of_all_protocols;
use benches::metrics::settled;
use benches::secure;
use calls::{Connections, MIX, TrainingClient};
use harness::binary::empty_scratch;
use harness::poll::{ensure, until};
use harness::ring::NODES;
use harness::{Res, Ring};
use std::path::Path;
use std::time::{Duration, Instant};
use tls::Files;
use tokio::task::JoinSet;

/// The number of callers, and how often each runs through the mix. Nodes batch the calls of many, but not
/// those of few.
const PHASES: [(usize, usize); 2] = [(3, 3), (48, 2)];
/// Calls fail when the machine stalls. Of each kind, at most one in so many may.
const CALLS_PER_FAILURE_MIN: usize = 5;
const TIMEOUT: Duration = Duration::from_mins(2);

pub(crate) fn run() -> Res<()> {
    for (is_durable, io_threads, with_tls) in
        [(false, "0", false), (true, "0", false), (false, "2", false), (true, "2", true)]
    {
        let (began, folder) = (Instant::now(), empty_scratch("train")?);
        let mut plan = ring_of_all_protocols().flags(&["--io-threads", io_threads]);
        let names: Vec<_> = plan.prepare()?.places().iter().map(|place| place.ip().to_string()).collect();
        let files = with_tls.then(|| secure::make(&folder, &names)).transpose()?;
        for (name, value) in files.iter().flat_map(secure::environment) {
            plan = plan.env(&[(name, &value)]);
        }
        let mut ring = settled(if is_durable { plan.start_durable(&folder) } else { plan.start() }?)?;
        let calls = benches::runtime()?.block_on(load(&ring, files.as_ref())).map_err(|e| e.to_string())?;
        if io_threads == "0" {
            maintain(&mut ring, &folder)?;
        }
        // A node that is killed writes no counters.
        (0..NODES).try_for_each(|index| ring.stop(index))?;
        println!(
            "durable: {is_durable}, IO threads: {io_threads}, TLS: {with_tls}: {calls} calls in {:.0?}",
            began.elapsed()
        );
    }
    Ok(())
}

/// Returns the number of frequent calls that have succeeded.
async fn load(ring: &Ring, files: Option<&Files>) -> Step<usize> {
    let (addrs, mut nodes) = (ring.client_addrs(), Vec::new());
    Clients::start(&addrs).await?;
    for (index, addr) in addrs.into_iter().enumerate() {
        nodes.push(Connections::open(addr, files, index == 0).await?);
    }
    let (mut failures, mut passes_total) = (Vec::new(), 0);
    for (callers, passes) in PHASES {
        let numbered = (0..).zip(nodes.iter().cycle().take(callers));
        let tasks: JoinSet<_> =
            numbered.map(|(seed, node)| repeat(TrainingClient::new(node.clone(), seed), passes)).collect();
        failures.extend(tasks.join_all().await.concat());
        passes_total += callers * passes;
    }
    let mut succeeded = 0;
    for (name, weight, _) in MIX {
        let errors: Vec<_> = failures.iter().filter(|(failed, _)| *failed == name).collect();
        let made = weight * passes_total;
        ensure(errors.len() * CALLS_PER_FAILURE_MIN <= made, || {
            format!("{name}: {} of {made} calls have failed, the first with: {}", errors.len(), errors[0].1)
        })?;
        succeeded += made - errors.len();
    }
    Ok(succeeded)
}

/// Returns the name and the error of each call that has failed.
async fn repeat(mut caller: TrainingClient, passes: usize) -> Vec<(&'static str, String)> {
    let mut failures = Vec::new();
    for (name, weight, call) in MIX.repeat(passes) {
        for _ in 0..weight {
            let result = tokio::time::timeout(TIMEOUT, call(&mut caller)).await;
            failures.extend(result.unwrap_or_else(|e| Err(e.into())).err().map(|e| (name, e.to_string())));
        }
    }
    failures
}

/// Runs the code that handles all data at once: a backup, an export and an import, and a replay or a
/// transfer.
fn maintain(ring: &mut Ring, folder: &Path) -> Res<()> {
    let [backup, export] = ["ring.backup", "keys.jsonl"].map(|name| folder.join(name).display().to_string());
    for args in [
        &["backup", &backup][..],
        &["export", "--prefix", "user", &export],
        &["import", "--overwrite", "--yes", &export],
    ] {
        until(args[0], TIMEOUT, || ring.administer(args))?;
    }
    ring.stop(NODES - 1)?;
    ring.start_node(NODES - 1)
}
