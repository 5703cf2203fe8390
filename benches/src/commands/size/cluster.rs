//! The same operations on a ring and on a cluster of etcd. A size is that of the largest member.

use benches::etcd_cluster;
use benches::metrics::{Metrics, settled};
use benches::usage::{directory_bytes, peak_resident_bytes, reset_peak_resident_bytes};
use harness::daemon::output;
use harness::poll::{ensure, until};
use harness::process::bare_command;
use harness::ring::NODES;
use harness::ring::faults::Fault;
use harness::{Etcd, Res, Ring, http};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const RECOVERS_WITHIN: Duration = Duration::from_mins(10);
/// More frequent scrapes would add much to the CPU time that is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum System {
    Etcd,
    Collection,
    Plain,
}

pub(crate) enum Cluster {
    Etcd(Etcd),
    Ring(Ring),
}

fn run_with_file(ring: &Ring, verb: &str, file: &Path) -> Res<()> {
    output(bare_command()?.args([verb, "--timeout", "60s", "--endpoint", &ring.endpoint(0)]).arg(file))
        .map(drop)
}

impl Cluster {
    pub(crate) fn start(system: System, disk: &Path) -> Res<Cluster> {
        let cluster = match system {
            System::Etcd => Cluster::Etcd(etcd_cluster(disk)?),
            System::Collection | System::Plain => {
                let plan = Ring::processes(NODES).flags(&["--max-memory", "8GiB"]).timeout(RECOVERS_WITHIN);
                Cluster::Ring(settled(plan.start_durable(disk)?)?)
            }
        };
        cluster.wait_for_keys(0).map(|()| cluster)
    }

    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        match self {
            Cluster::Etcd(etcd) => etcd.client_addrs(),
            Cluster::Ring(ring) => ring.client_addrs(),
        }
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        match self {
            Cluster::Etcd(etcd) => etcd.pids(),
            Cluster::Ring(ring) => ring.pids(),
        }
    }

    pub(super) fn kill(&mut self, index: usize) -> Res<()> {
        match self {
            Cluster::Etcd(etcd) => etcd.kill(index),
            Cluster::Ring(ring) => ring.inject(Fault::Kill, index)?,
        }
        Ok(())
    }

    pub(crate) fn kill_all(&mut self) -> Res<()> {
        match self {
            Cluster::Etcd(etcd) => etcd.kill_all(),
            Cluster::Ring(ring) => ring.kill_all()?,
        }
        Ok(())
    }

    /// Starts the members that do not run, and waits until all have so many keys.
    pub(crate) fn start_missing(&mut self, keys: u32) -> Res<()> {
        match self {
            Cluster::Etcd(etcd) => etcd.spawn_missing()?,
            Cluster::Ring(ring) => ring.spawn_missing()?,
        }
        self.wait_for_keys(keys)
    }

    /// Waits until each member is ready, has caught up and holds so many keys.
    pub(crate) fn wait_for_keys(&self, keys: u32) -> Res<()> {
        let (health, count, backlog) = match self {
            Cluster::Etcd(_) => {
                ("/health", "etcd_debugging_mvcc_keys_total", "etcd_server_proposals_pending")
            }
            Cluster::Ring(_) => ("/readyz", "kvnode_keys", "kvnode_partitions_recovering"),
        };
        let check = |addr| {
            http::get(addr, health).and_then(|(status, body)| ensure(status == 200, || body))?;
            let metrics = Metrics::scrape(addr)?;
            let (found, left) = (metrics.sum(count)?, metrics.sum(backlog)?);
            ensure(found >= f64::from(keys) && left == 0.0, || {
                format!("it has {found}, and {backlog} is {left}")
            })
        };
        self.addrs().into_iter().try_for_each(|addr| {
            let poll = || check(addr).inspect_err(|_| std::thread::sleep(POLL_INTERVAL));
            until(&format!("{addr} has {keys} keys"), RECOVERS_WITHIN, poll)
        })
    }

    pub(crate) fn back_up(&self, file: &Path) -> Res<()> {
        match self {
            Cluster::Etcd(etcd) => {
                let args = ["--endpoints", &etcd.endpoint(0), "snapshot", "save"];
                output(Command::new("etcdctl").env("no_proxy", "*").env("NO_PROXY", "*").args(args).arg(file))
                    .map(drop)
            }
            Cluster::Ring(ring) => run_with_file(ring, "backup", file),
        }
    }

    /// Replaces the members, which do not run, by new ones with the keys of a backup.
    pub(crate) fn restore(&mut self, file: &Path, keys: u32) -> Res<()> {
        match self {
            Cluster::Etcd(etcd) => {
                let commands =
                    (0..NODES).map(|index| etcd.prepare_restore(index, file)).collect::<Res<Vec<_>>>()?;
                // On three machines, they would run at the same time.
                let threads: Vec<_> =
                    commands.into_iter().map(|mut c| std::thread::spawn(move || output(&mut c))).collect();
                for thread in threads {
                    thread.join().map_err(|_| "a thread panicked")??;
                }
            }
            Cluster::Ring(ring) => {
                let mut directories = (0..NODES).filter_map(|index| ring.data_dir(index));
                directories.try_for_each(std::fs::remove_dir_all).map_err(|e| e.to_string())?;
                ring.start_missing()?;
                run_with_file(ring, "restore", file)?;
            }
        }
        self.start_missing(keys)
    }

    pub(super) fn reset_peak_memory(&self) -> Res<()> {
        self.pids().into_iter().try_for_each(reset_peak_resident_bytes)
    }

    pub(super) fn peak_memory_bytes(&self) -> Res<u64> {
        self.pids().into_iter().try_fold(0, |most, pid| Ok(peak_resident_bytes(pid)?.max(most)))
    }

    pub(super) fn directory_bytes(&self) -> Res<u64> {
        let mut directories = (0..NODES).filter_map(|index| match self {
            Cluster::Etcd(etcd) => Some(etcd.data_dir(index)),
            Cluster::Ring(ring) => ring.data_dir(index),
        });
        directories.try_fold(0, |most, directory| Ok(directory_bytes(&directory)?.max(most)))
    }

    /// What a member has received from the others since it started.
    pub(super) fn received_bytes(&self, index: usize) -> Res<f64> {
        Metrics::scrape(self.addrs()[index])?.sum(match self {
            Cluster::Etcd(_) => "etcd_network_peer_received_bytes_total",
            Cluster::Ring(_) => "kvnode_peer_received_bytes_total",
        })
    }

    /// etcd has no such figure.
    pub(super) fn longest_iteration_seconds(&self) -> Res<Option<f64>> {
        let Cluster::Ring(ring) = self else { return Ok(None) };
        let longest = |addr| Metrics::scrape(addr)?.sum("kvnode_loop_iteration_max_seconds");
        ring.client_addrs().into_iter().try_fold(0.0, |most, addr| Ok(longest(addr)?.max(most))).map(Some)
    }
}
