//! Three nodes that run under callgrind, and whose clocks stand still.
//!
//! Callgrind slows a node down so much that its timers would do much of the work, and more on a busy machine.
//! Under valgrind, reading a clock is a system call, so strace can replace the result. The program needs no
//! support for this, and may be linked statically.

use benches::costs::Cost;
use benches::metrics::{Metrics, wait_settled};
use harness::binary::kvnode;
use harness::daemon::{Daemon, output, signal};
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, http};
use rustix::time::{ClockId, clock_gettime};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

pub(super) const TIMEOUT: Duration = Duration::from_mins(5);
/// A ring has settled if no leader changes for this long.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// Valgrind unmaps the vDSO, but `prctl` still reports its address, and rustix would crash there. If strace
/// makes that call fail at the start, rustix reads `/proc/self/auxv`, which valgrind corrects.
const STARTER: [&str; 5] = [
    "--daemonize",
    "--interruptible=anywhere",
    "--output=/dev/null",
    "--trace=prctl",
    "--inject=prctl:error=EINVAL",
];
/// Each accepted connection makes callgrind write its counts to a new file, and reset them.
const CALLGRIND: [&str; 5] = [
    "--tool=callgrind",
    "--instr-atstart=no",
    "--dump-before=accept4",
    "--compress-strings=no",
    "--separate-recs=1",
];
/// A slow node is not suspected, and the size of the machine changes nothing.
const SETTINGS: [(&str, &str); 6] = [
    ("KVNODE_OPERATION_DEADLINE", "60s"),
    ("KVNODE_SUSPECT_AFTER", "8s"),
    ("KVNODE_DEAD_AFTER", "60s"),
    ("KVNODE_MAX_MEMORY", "1GiB"),
    ("KVNODE_IO_THREADS", "0"),
    ("TOKIO_WORKER_THREADS", "1"),
];
/// The name of the profiles that have not been read yet.
const UNREAD: &str = "unread";

pub(super) struct CountedRing {
    ring: Ring,
    strace: Option<Daemon>,
    profiles: PathBuf,
    /// Threads that wait with a timeout still wake up, find nothing due, and wait again.
    idle_instructions_per_second: f64,
}

impl CountedRing {
    /// Starts the nodes. Profiles go to the directory `profiles`.
    pub(super) fn start(profiles: &Path) -> Res<CountedRing> {
        for tool in ["valgrind", "strace"] {
            output(Command::new(tool).arg("--version"))?;
        }
        let (program, file) = (kvnode()?, format!("--callgrind-out-file={}/{UNREAD}.%p", profiles.display()));
        let pipes = pipes_flag(profiles);
        let command = move || {
            let mut valgrind = Command::new("strace");
            valgrind.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
            valgrind.args(STARTER).arg("valgrind").args(CALLGRIND).args([&file, &pipes]).arg(program);
            valgrind
        };
        let ring = Ring::processes(3)
            .command(command)
            .env(&SETTINGS)
            .flags(&["--join-timeout", "0"])
            .timeout(TIMEOUT)
            .start()?;
        ring.pids().into_iter().try_for_each(end_starter)?;
        Ok(CountedRing {
            ring,
            strace: None,
            profiles: profiles.to_owned(),
            idle_instructions_per_second: 0.0,
        })
    }

    pub(super) fn client_addrs(&self) -> Vec<SocketAddr> {
        self.ring.client_addrs()
    }

    /// Stops the nodes' clocks once the leaders have settled.
    pub(super) fn freeze(&mut self) -> Res<()> {
        wait_settled(&self.client_addrs(), TIMEOUT)?;
        until("the leaders have settled", TIMEOUT, || check_settled(&self.ring))?;
        self.strace = Some(stop_clocks(&self.ring.pids())?);
        Ok(())
    }

    /// Switches callgrind on. Until then the nodes run several times faster.
    pub(super) fn start_counting(&mut self) -> Res<()> {
        for node in self.ring.nodes() {
            // vgdb cannot interrupt a process that strace traces, so requests keep the node running until it
            // sees the command.
            let mut vgdb = Command::new("vgdb");
            vgdb.args([pipes_flag(&self.profiles), format!("--pid={}", node.pid())]);
            let mut vgdb = Daemon::start("vgdb", vgdb.args(["--max-invoke-ms=0", "instrumentation", "on"]))?;
            let status = until("callgrind counts", TIMEOUT, || {
                connect(node)?;
                vgdb.ended().ok_or_else(|| vgdb.log())
            })?;
            ensure(status.success(), || vgdb.explain("vgdb has failed"))?;
        }
        self.take("start")?;
        let reading = self.take("start")?;
        thread::sleep(QUIET_TIME);
        let idle = self.take("idle")?.instructions - reading.instructions;
        self.idle_instructions_per_second = idle.max(0.0) / QUIET_TIME.as_secs_f64();
        Ok(())
    }

    /// The cost of one operation on all nodes together. `work` returns the number of its operations.
    pub(super) fn count(&self, name: &str, work: impl FnOnce() -> Res<u32>) -> Res<Cost> {
        let began = Instant::now();
        let operations = f64::from(work()?);
        let total = self.take(name)?;
        ensure(total.allocations > 0.0, || {
            "no allocation was counted; the program needs its symbols".to_owned()
        })?;
        let idle = self.idle_instructions_per_second * began.elapsed().as_secs_f64();
        Ok(Cost {
            instructions: (total.instructions - idle) / operations,
            allocations: total.allocations / operations,
        })
    }

    /// The cost since the last call. Its profiles get this name.
    fn take(&self, name: &str) -> Res<Cost> {
        self.ring.nodes().try_for_each(connect)?;
        let text =
            self.read_profiles(name).map_err(|e| format!("cannot read {}: {e}", self.profiles.display()))?;
        Cost::from_profiles(&text)
    }

    fn read_profiles(&self, name: &str) -> io::Result<String> {
        let mut text = String::new();
        for file in fs::read_dir(&self.profiles)? {
            let file = file?;
            if let Some(suffix) = file.file_name().to_string_lossy().strip_prefix(UNREAD) {
                text += &fs::read_to_string(file.path())?;
                fs::rename(file.path(), self.profiles.join(format!("{name}{suffix}")))?;
            }
        }
        Ok(text)
    }
}

/// Tells valgrind and vgdb where their pipes are. A node that is killed leaves them behind.
fn pipes_flag(directory: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", directory.display())
}

/// Opens a connection, and waits until the node has answered on it. An unknown path costs the least.
fn connect(node: &Node) -> Res<()> {
    http::open(node.client_addr(), "/nothing", None, TIMEOUT)?.text().map(drop)
}

/// Ends the strace that has started a node, because a process can have only one tracer.
fn end_starter(pid: u32) -> Res<()> {
    let tracer = || {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let field = status.lines().find_map(|line| line.strip_prefix("TracerPid:"))?;
        field.trim().parse::<u32>().ok().filter(|tracer| *tracer != 0)
    };
    signal("TERM", &[tracer().ok_or("strace may not trace the nodes; run this as root")?])?;
    until("strace has ended", TIMEOUT, || ensure(tracer().is_none(), || "it still traces".to_owned()))
}

fn check_settled(ring: &Ring) -> Res<()> {
    let led = || -> Res<Vec<f64>> {
        ring.nodes().map(|node| Metrics::scrape(node.client_addr())?.sum("kvnode_partitions_led")).collect()
    };
    let before = led()?;
    thread::sleep(QUIET_TIME);
    let (after, total) = (led()?, before.iter().sum::<f64>());
    // With a shared log, one node leads all partitions.
    let is_final = (total > 0.0 && after.contains(&total)) || after.iter().all(|count| *count > total / 4.0);
    ensure(after == before && is_final, || format!("the nodes lead {after:?} partitions"))
}

/// Makes all clocks of these processes show the present monotonic time from now on, and disarms their event
/// loops' alarms.
fn stop_clocks(pids: &[u32]) -> Res<Daemon> {
    // Otherwise a process could read a later time before strace has attached.
    signal("STOP", pids)?;
    let now = clock_gettime(ClockId::Monotonic);
    let [seconds, nanoseconds] =
        [now.tv_sec, now.tv_nsec].map(|field| u64::from_be_bytes(field.to_ne_bytes()));
    let mut strace = Command::new("strace");
    strace.args([
        "-f",
        "-o",
        "/dev/null",
        "--trace=clock_gettime,timerfd_settime",
        "--inject=timerfd_settime:retval=0",
    ]);
    strace.arg(format!("--inject=clock_gettime:poke_exit=@arg2={seconds:016x}{nanoseconds:016x}"));
    let strace = Daemon::start("strace", strace.args(pids.iter().map(|pid| format!("--attach={pid}"))))?;
    until("strace has attached", TIMEOUT, || {
        ensure(strace.log().matches(" attached").count() >= pids.len(), || strace.log())
    })?;
    signal("CONT", pids).map(|()| strace)
}
