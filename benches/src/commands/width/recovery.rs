//! Backups, restarts and restores, on servers of their own.
//!
//! A restart and a restore replace the processes. So these figures include the servers' idle use, and have
//! the precision of the kernel's ticks. They also include the commands, because `etcdctl` restores without a
//! server.

use super::meter::{Profiler, Round};
use super::rows::{Interface, Operation};
use crate::commands::size::cluster::{Cluster, System};
use crate::commands::size::writes::Writer;
use benches::usage::CpuClock;
use harness::Res;
use harness::binary::{empty_scratch, scratch};
use std::collections::BTreeMap;
use std::time::Duration;

const VALUE_BYTES: usize = 110;

/// The clusters that have been started, each with its number of keys.
#[derive(Default)]
pub(super) struct Recovery(BTreeMap<Interface, (Cluster, u32)>);

impl Recovery {
    /// The CPU time for one operation, in ms. A cluster only grows, and is replaced after a failure.
    pub(super) fn measure(
        &mut self,
        via: Interface,
        operation: Operation,
        size: usize,
        round: &Round,
    ) -> Res<f64> {
        let system = if via == Interface::Etcdctl { System::Etcd } else { System::Plain };
        let keys = u32::try_from(size).map_err(|e| e.to_string())?;
        let (mut cluster, present) = match self.0.remove(&via) {
            Some(started) => started,
            None => (Cluster::start(system, &scratch("width")?)?, 0),
        };
        if present < keys {
            Writer::connect(system, &cluster.addrs())?.write(present..keys, VALUE_BYTES)?;
            cluster.wait_for_keys(keys)?;
        }
        let mut used = Duration::ZERO;
        // Only a backup has processes that `perf` can attach to.
        let profiler = match &round.profile {
            Some(file) if operation == Operation::Backup => Some(Profiler::start(file, &cluster.pids())?),
            _ => None,
        };
        for _ in 0..round.runs {
            used += run(&mut cluster, operation, keys)?;
        }
        drop(profiler);
        self.0.insert(via, (cluster, keys));
        Ok(used.as_secs_f64() * 1e3 / f64::from(round.runs))
    }
}

fn run(cluster: &mut Cluster, operation: Operation, keys: u32) -> Res<Duration> {
    let (clock, file) = (CpuClock::new()?, empty_scratch("width/backup")?.join("backup"));
    let cpu_time =
        |pids: Vec<u32>| -> Res<Duration> { Ok(clock.cpu_time(&pids)? + clock.ended_children_time()?) };
    if operation == Operation::Restore {
        cluster.back_up(&file)?;
    }
    if operation != Operation::Backup {
        cluster.kill_all()?;
    }
    let before = cpu_time(cluster.pids())?;
    if operation == Operation::Backup {
        cluster.back_up(&file)?;
    } else if operation == Operation::Restore {
        cluster.restore(&file, keys)?;
    } else {
        cluster.start_missing(keys)?;
    }
    Ok(cpu_time(cluster.pids())?.saturating_sub(before))
}
