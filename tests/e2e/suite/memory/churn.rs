//! Durable nodes in containers with the memory limit of the Kubernetes deployment, while the sizes of values
//! change, nodes come and go, and clients read large documents as JSON.
//!
//! It runs one round, or as many as begin within `WIRE_TEST_MEMORY_MINUTES`.

use super::PROGRAM_MIB;
use super::filler::Filler;
use harness::binary::workspace;
use harness::docker::{Container, Image, docker};
use harness::grpc::{self, Grpc, text};
use harness::poll::{ensure, until};
use harness::process::CLIENT_PORT;
use harness::{Res, cli, http};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

const MINUTES_VARIABLE: &str = "WIRE_TEST_MEMORY_MINUTES";
/// Each fill takes the next of these.
const VALUE_BYTES: [usize; 7] = [4000, 40_000, 10_000, 200_000, 1500, 2_000_000, 20_000];
const PERMANENT_NODES: usize = 3;
const VISITING_NODES: usize = 2;
const DOCUMENTS: usize = 60;
const DOCUMENT_BYTES: usize = 500_000;
const READERS: usize = 24;
const TIMEOUT: Duration = Duration::from_mins(5);
/// Between two rounds, the test rests until the nodes have used only this fraction of a core on average.
const CORE_DIVISOR: u32 = 3;
/// The unit of a process's CPU times.
const TICK: Duration = Duration::from_millis(10);

/// The memory limit of the deployment's containers.
fn shipped_limit_mib() -> Res<u64> {
    let path = workspace().join("deploy/kubernetes/kvnode.yaml");
    let manifest = std::fs::read_to_string(&path).map_err(|e| format!("{}: {e}", path.display()))?;
    let gib = || manifest.split_once("limits: { memory: ")?.1.split_once("Gi")?.0.parse::<u64>().ok();
    gib().map(|gib| gib << 10).ok_or_else(|| format!("{} has no memory limit in GiB", path.display()))
}

struct Member {
    container: Container,
    addr: SocketAddr,
    pid: String,
}

impl Member {
    fn start(image: &Image, limit_mib: u64, seed: Option<&Member>) -> Res<Member> {
        let (limit, join) = (format!("{limit_mib}m"), seed.map(|seed| format!("JOIN_IP={}", seed.addr.ip())));
        let mut settings = vec!["--memory", &limit, "--memory-swap", &limit, "--volume", "/data"];
        let variables = ["KVNODE_DATA_DIR=/data/kvnode", "KVNODE_SUSPECT_AFTER=2s", "KVNODE_DEAD_AFTER=5s"];
        settings
            .extend(variables.into_iter().chain(join.as_deref()).flat_map(|variable| ["--env", variable]));
        let container = Container::run(image, &settings)?;
        let inspect = |format| docker(&["inspect", "--format", format, container.id()]);
        let ip = inspect("{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}")?;
        let ip: Ipv4Addr = ip.parse().map_err(|e| format!("{ip}: {e}"))?;
        let pid = inspect("{{.State.Pid}}")?;
        Ok(Member { container, addr: (ip, CLIENT_PORT).into(), pid })
    }

    fn endpoint(&self) -> String {
        self.addr.to_string()
    }

    fn process_file(&self, name: &str) -> Res<String> {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.pid))
            .map_err(|e| format!("{}: {e}", self.addr))
    }

    fn check_alive(&self) -> Res<()> {
        let format = "running: {{.State.Running}}, killed for memory: {{.State.OOMKilled}}";
        let state = docker(&["inspect", "--format", format, self.container.id()])?;
        ensure(state == "running: true, killed for memory: false", || {
            format!("{} is {state}; its output:\n{}", self.addr, self.container.log())
        })
    }

    fn status_mib(&self, field: &str) -> Res<u64> {
        let status = self.process_file("status")?;
        let kib = || status.split_once(field)?.1.split_whitespace().next()?.parse::<u64>().ok();
        kib().map(|kib| kib >> 10).ok_or_else(|| format!("{} reports no {field}", self.addr))
    }

    fn cpu_time(&self) -> Res<Duration> {
        let stat = self.process_file("stat")?;
        // The times in user mode and in the kernel.
        let ticks = stat.split(' ').skip(13).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>();
        Ok(TICK * ticks.map_err(|e| format!("{stat}: {e}"))?)
    }

    fn metric(&self, name: &str) -> Res<u64> {
        let (_, page) = http::get(self.addr, "/metrics")?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.ok_or_else(|| format!("{} has no metric {name}", self.addr))
    }

    fn check_settled(&self, members: usize) -> Res<()> {
        grpc::sees_members(&self.endpoint(), members)?;
        grpc::sees_fully_replicated(&self.endpoint())?;
        let misplaced = self.metric("kvnode_partitions_misplaced")?;
        ensure(misplaced == 0, || format!("{} has {misplaced} misplaced partitions", self.addr))
    }
}

struct Churn {
    members: Vec<Member>,
    image: Image,
    limit_mib: u64,
    began: Instant,
    /// The CPU time of the nodes that have left.
    former_cpu_time: Duration,
    peak_mib: u64,
    complete_reads: usize,
}

fn document_keys() -> impl Iterator<Item = String> {
    (0..DOCUMENTS).map(|number| format!("documents/{number}"))
}

/// Reads all documents in one call. Returns whether the node has sent them all.
fn read_documents(addr: SocketAddr, in_transaction: bool) -> Res<bool> {
    let operations: Vec<_> = document_keys().map(|key| json!({ "get": { "key": key } })).collect();
    let (path, request) = match in_transaction {
        true => ("/kvnode/v1/transactions/execute", json!({ "operations": operations, "only_reads": true })),
        false => ("/kvnode/v1/kv/batch", json!({ "operations": operations })),
    };
    let (mut response, mut bytes) = (http::open(addr, path, Some(&request.to_string()), TIMEOUT)?, 0);
    while let Some(chunk) = response.next_chunk()? {
        bytes += chunk.len();
    }
    Ok(bytes > DOCUMENTS * DOCUMENT_BYTES)
}

impl Churn {
    fn settle(&self) -> Res<()> {
        let count = self.members.len();
        self.members
            .iter()
            .try_for_each(|m| until("the replicas have moved", TIMEOUT, || m.check_settled(count)))
    }

    fn add_nodes(&mut self, count: usize) -> Res<()> {
        for _ in 0..count {
            self.members.push(Member::start(&self.image, self.limit_mib, self.members.first())?);
        }
        self.settle()
    }

    fn remove_visitors(&mut self) -> Res<()> {
        while let [_, _, _, .., last] = &self.members[..] {
            let left = cli::run(&["leave", "--timeout", "5m", "--endpoint", &last.endpoint()])?;
            ensure(left.code == Some(0), || format!("{} did not leave: {}", last.addr, left.stderr))?;
            self.former_cpu_time += last.cpu_time()?;
            self.members.pop();
        }
        self.settle()
    }

    /// Many clients read through one node at once, and then a lone one.
    fn read(&mut self, gateway: usize) -> Res<()> {
        let addr = self.members[gateway % self.members.len()].addr;
        let mut results: Vec<Res<bool>> = std::thread::scope(|scope| {
            let readers: Vec<_> =
                (0..READERS).map(|n| scope.spawn(move || read_documents(addr, n % 2 == 0))).collect();
            readers
                .into_iter()
                .map(|reader| reader.join().map_err(|_| "a reader panicked".to_owned())?)
                .collect()
        });
        results.push(read_documents(addr, true));
        for is_complete in results {
            self.complete_reads += usize::from(is_complete?);
        }
        Ok(())
    }

    /// Prints the nodes' memory after a step and their peaks during it, and fails if one was killed.
    fn check(&mut self, step: &str) -> Res<()> {
        let (mut data_mib, mut resident_mib, mut peaks_mib) = (Vec::new(), Vec::new(), Vec::new());
        for member in &self.members {
            member.check_alive()?;
            data_mib.push(member.metric("kvnode_memory_bytes")? >> 20);
            resident_mib.push(member.status_mib("VmRSS:")?);
            peaks_mib.push(member.status_mib("VmHWM:")?);
            // This resets the peak.
            std::fs::write(format!("/proc/{}/clear_refs", member.pid), "5").map_err(|e| e.to_string())?;
        }
        println!(
            "{:>5} s, {step}: data {data_mib:?} MiB, resident {resident_mib:?} MiB, peaks {peaks_mib:?} MiB",
            self.began.elapsed().as_secs()
        );
        self.peak_mib = peaks_mib.into_iter().fold(self.peak_mib, u64::max);
        Ok(())
    }

    fn fill_and_read(&mut self, filler: &mut Filler, number: usize) -> Res<()> {
        let value_bytes = VALUE_BYTES[number % VALUE_BYTES.len()];
        filler.fill(value_bytes)?;
        self.check(&format!("full with values of {value_bytes} bytes"))?;
        self.read(number)?;
        self.check("after large reads")
    }

    fn round(&mut self, filler: &mut Filler, round: usize) -> Res<()> {
        self.fill_and_read(filler, 2 * round)?;
        self.add_nodes(VISITING_NODES)?;
        self.check("after the joins")?;
        self.fill_and_read(filler, 2 * round + 1)?;
        filler.verify()?;
        filler.thin_out()?;
        self.read(round)?;
        self.check("after deletes and large reads")?;
        self.remove_visitors()?;
        self.check("after the leaves")
    }

    /// Returns the number of rounds.
    fn run_for(&mut self, length: Duration) -> Res<usize> {
        self.add_nodes(PERMANENT_NODES)?;
        let endpoints: Vec<String> = self.members.iter().map(Member::endpoint).collect();
        let (kv, document) = (Grpc::new(&endpoints[0])?, text(&"x".repeat(DOCUMENT_BYTES)));
        for key in document_keys() {
            until("a document is written", TIMEOUT, || {
                kv.put_value(&key, document.clone()).map_err(|e| e.to_string())
            })?;
        }
        let (mut filler, mut rounds) = (Filler::connect(&endpoints)?, 0);
        loop {
            self.round(&mut filler, rounds)?;
            rounds += 1;
            if self.began.elapsed() >= length {
                return Ok(rounds);
            }
            let cpu_time =
                self.former_cpu_time + self.members.iter().map(Member::cpu_time).sum::<Res<Duration>>()?;
            std::thread::sleep((cpu_time * CORE_DIVISOR).min(length).saturating_sub(self.began.elapsed()));
        }
    }
}

/// No container is killed, and no node takes more than its `--max-memory` and the memory of the program.
pub(crate) fn run() -> Res<()> {
    let minutes = std::env::var(MINUTES_VARIABLE).map_or(Ok(0), |text| text.parse());
    let length = Duration::from_mins(minutes.map_err(|e| format!("{MINUTES_VARIABLE}: {e}"))?);
    let mut churn = Churn {
        members: Vec::new(),
        image: Image::build()?,
        limit_mib: shipped_limit_mib()?,
        began: Instant::now(),
        former_cpu_time: Duration::ZERO,
        peak_mib: 0,
        complete_reads: 0,
    };
    let rounds = churn.run_for(length);
    // A killed node explains any other failure.
    churn.members.iter().try_for_each(Member::check_alive)?;
    let rounds = rounds?;
    let allowed_mib = (churn.members[0].metric("kvnode_memory_limit_bytes")? >> 20) + PROGRAM_MIB;
    let Churn { peak_mib, limit_mib, complete_reads, .. } = churn;
    println!(
        "no container of {limit_mib} MiB was killed in {rounds} rounds with {complete_reads} complete large reads; \
         the peak was {peak_mib} MiB, and {allowed_mib} are allowed"
    );
    ensure(allowed_mib < limit_mib, || "the nodes do not see their containers' limit".to_owned())?;
    ensure(peak_mib <= allowed_mib, || format!("a node took {peak_mib} MiB"))?;
    ensure(complete_reads > 0, || "no large read was served".to_owned())
}
