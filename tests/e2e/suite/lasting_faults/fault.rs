//! The faults that one member suffers until the test ends them.

use super::cluster::{Cluster, data_dir, disk};
use harness::daemon::{Daemon, output};
use harness::poll::ensure;
use harness::{Res, network};
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fmt, io};

/// How long a member in a crash loop is down, and how long it then runs.
const CRASH_LOOP: [Duration; 2] = [Duration::from_millis(500), Duration::from_millis(2500)];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LastingFault {
    /// SIGSTOP.
    Paused,
    /// A firewall drops what is sent to the member's peer port.
    Inbound,
    /// A firewall drops what the member sends to the peer ports of the others.
    Outbound,
    /// All packets between the member and one other are lost.
    Link,
    /// No sync returns.
    StalledDisk,
    /// Another program takes all free space.
    FullDisk,
    /// SIGKILL.
    Dead,
    /// SIGKILL soon after every start.
    CrashLoop,
    /// The data directory is deleted under the running member.
    DeletedData,
}

impl fmt::Display for LastingFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LastingFault::Paused => "paused",
            LastingFault::Inbound => "inbound",
            LastingFault::Outbound => "outbound",
            LastingFault::Link => "link",
            LastingFault::StalledDisk => "stalled-disk",
            LastingFault::FullDisk => "full-disk",
            LastingFault::Dead => "dead",
            LastingFault::CrashLoop => "crash-loop",
            LastingFault::DeletedData => "deleted-data",
        })
    }
}

/// What is needed to end a fault.
pub(super) enum Applied {
    Pause,
    Filter,
    Tracer(Daemon),
    Ballast(PathBuf),
    /// [`Cluster::recover`] restarts the member.
    Nothing,
}

impl LastingFault {
    /// In the order in which they run. A cluster does not recover from the last.
    pub(super) const ALL: [LastingFault; 9] = [
        LastingFault::Paused,
        LastingFault::Inbound,
        LastingFault::Outbound,
        LastingFault::Link,
        LastingFault::StalledDisk,
        LastingFault::FullDisk,
        LastingFault::Dead,
        LastingFault::CrashLoop,
        LastingFault::DeletedData,
    ];

    /// Applies the fault to the cluster's victim, and returns at `until`, with the fault still in effect.
    pub(super) fn apply(self, cluster: &mut Cluster, until: Instant) -> Res<Applied> {
        let victim = cluster.victim;
        let [ip, other_ip] = [victim, cluster.follower].map(|index| cluster.ring.ip(index));
        let applied = match self {
            LastingFault::Paused => signal(cluster, "STOP").map(|()| Applied::Pause),
            LastingFault::Inbound => network::block_inbound(ip).map(|()| Applied::Filter),
            LastingFault::Outbound => network::block_outbound(ip).map(|()| Applied::Filter),
            LastingFault::Link => network::cut_link(ip, other_ip).map(|()| Applied::Filter),
            LastingFault::StalledDisk => stall_syncs(&cluster.pid(victim)?).map(Applied::Tracer),
            LastingFault::FullDisk => fill(disk(victim).join("ballast")).map(Applied::Ballast),
            LastingFault::Dead => {
                cluster.kill(victim);
                Ok(Applied::Nothing)
            }
            LastingFault::CrashLoop => crash_repeatedly(cluster, until).map(|()| Applied::Nothing),
            LastingFault::DeletedData => {
                output(Command::new("rm").arg("-r").arg(data_dir(victim))).map(|_| Applied::Nothing)
            }
        }?;
        sleep(until.saturating_duration_since(Instant::now()));
        Ok(applied)
    }
}

impl Applied {
    /// Checks that the fault has had an effect, and removes its cause.
    pub(super) fn end(self, cluster: &Cluster) -> Res<()> {
        match self {
            Applied::Pause => signal(cluster, "CONT"),
            Applied::Filter => {
                ensure(network::has_dropped_packets()?, || "no packet was dropped".to_owned())?;
                network::reconnect()
            }
            // The member continues when its tracer is killed.
            Applied::Tracer(tracer) => {
                ensure(tracer.log().contains("sync("), || tracer.explain("no sync has stalled"))
            }
            Applied::Ballast(path) => {
                std::fs::remove_file(&path).map_err(|e| format!("cannot remove {}: {e}", path.display()))
            }
            Applied::Nothing => Ok(()),
        }
    }
}

fn signal(cluster: &Cluster, name: &str) -> Res<()> {
    output(Command::new("kill").args(["-s", name, &cluster.pid(cluster.victim)?])).map(drop)
}

/// Delays every sync of a process by ten minutes. A frozen file system would leave a process that cannot be
/// killed.
fn stall_syncs(pid: &str) -> Res<Daemon> {
    let mut strace = Command::new("strace");
    strace.args(["-qq", "-f", "-p", pid, "-e", "trace=fdatasync,fsync", "-e", "signal=none"]);
    Daemon::start("strace", strace.args(["-e", "inject=fdatasync,fsync:delay_enter=600000000"]))
}

fn fill(path: PathBuf) -> Res<PathBuf> {
    match File::create(&path).and_then(|mut file| io::copy(&mut io::repeat(1), &mut file)) {
        Err(e) if e.kind() == io::ErrorKind::StorageFull => Ok(path),
        other => Err(format!("cannot fill {}: {other:?}", path.display())),
    }
}

fn crash_repeatedly(cluster: &mut Cluster, until: Instant) -> Res<()> {
    let [down, up] = CRASH_LOOP;
    while Instant::now() < until {
        cluster.kill(cluster.victim);
        sleep(down);
        cluster.spawn(cluster.victim)?;
        sleep(up);
    }
    Ok(())
}
