//! Compares backup and restore of a durable ring of three nodes with `etcdctl snapshot` and three etcd members.
//!
//! Eight clients write while the backup is taken. Values do not compress. For plain keys, a second table compares export,
//! import and the restart of all nodes with backup and restore, each without other load.

use benches::closed_loop::{LoadResult, Servers, repeat};
use benches::etcd_calls::{first_read, preload};
use benches::keys::Keys;
use benches::usage::resident_bytes;
use benches::{VALUE_BYTES, durable_ring, etcd_cluster, key_text, random_bytes};
use client::{Client, Condition, Operation, Value};
use harness::binary::scratch;
use harness::process::bare_command;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::PutRequest;
use proto::etcd::etcdserverpb::kv_client::KvClient as EtcdClient;
use proto::v1::kv_client::KvClient;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

const WRITERS: usize = 8;
const BATCH_KEYS: usize = 1000;
/// The load runs for this long before the backup, to show the latency without one.
const BASELINE: Duration = Duration::from_secs(2);
/// Writers check this often whether to stop.
const SLICE: Duration = Duration::from_millis(20);
const SYSTEMS: [&str; 3] = ["etcd", "collection", "plain"];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Number of keys
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Measure only etcd, or only one kind of kvnode's keys
    #[arg(long, value_parser = SYSTEMS)]
    only: Option<String>,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn etcd_put(key: String) -> PutRequest {
    PutRequest { key: key.into(), value: random_bytes(VALUE_BYTES).into(), ..Default::default() }
}

async fn write(channel: Channel, key: String, is_plain: bool) -> Res<()> {
    if !is_plain {
        return EtcdClient::new(channel).put(etcd_put(key)).await.map(drop).map_err(text);
    }
    let value = Some(proto::client_api::value_to_wire(&Value::bytes(&random_bytes(VALUE_BYTES))));
    KvClient::new(channel)
        .put(proto::v1::PutRequest { key, value, ..Default::default() })
        .await
        .map(drop)
        .map_err(text)
}

async fn preload_plain(addrs: &[SocketAddr], keys: u32) -> Res<()> {
    let kv = Client::connect(addrs.iter().map(SocketAddr::to_string)).await.map_err(text)?;
    for first in (0..keys).step_by(BATCH_KEYS) {
        let put =
            |i| Operation::put(&key_text(i), &Value::bytes(&random_bytes(VALUE_BYTES)), Condition::Always);
        let batch: Vec<Operation> = (first..keys).take(BATCH_KEYS).map(put).collect();
        kv.batch(&batch).await.map_err(text)?.into_iter().try_for_each(|r| r.map(drop)).map_err(text)?;
    }
    Ok(())
}

/// How long a command ran, and the most memory that it had.
struct Run {
    time: Duration,
    resident_bytes_max: u64,
}

impl std::fmt::Display for Run {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.2?}; {} MiB", self.time, self.resident_bytes_max >> 20)
    }
}

fn timed(command: &mut Command) -> Res<Run> {
    let (began, mut resident_bytes_max) = (Instant::now(), 0);
    let mut child =
        command.env("ETCDCTL_API", "3").stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(text)?;
    while child.try_wait().map_err(text)?.is_none() {
        resident_bytes_max = resident_bytes_max.max(resident_bytes(&[child.id()]).unwrap_or(0));
        std::thread::sleep(Duration::from_millis(5));
    }
    let (time, out) = (began.elapsed(), child.wait_with_output().map_err(text)?);
    if !out.status.success() {
        return Err(format!("{command:?}: {}", String::from_utf8_lossy(&out.stderr)));
    }
    Ok(Run { time, resident_bytes_max })
}

/// `kvnode VERB FILE` at the first node.
fn file_command(ring: &Ring, verb: &str, file: &Path) -> Res<Command> {
    let mut command = bare_command()?;
    command.args([verb, "--endpoint", &ring.client_addrs()[0].to_string()]).arg(file);
    Ok(command)
}

/// Kills all nodes, and returns the time from their start until all are ready.
fn restart(ring: &mut Ring) -> Res<Duration> {
    ring.kill_all()?;
    let began = Instant::now();
    ring.spawn_missing()?;
    ring.wait_ready()?;
    Ok(began.elapsed())
}

struct Bench<'a> {
    runtime: Runtime,
    keys: u32,
    disk: &'a Path,
}

impl Bench<'_> {
    /// Writes while `work` runs.
    fn under_load<T>(
        &self,
        servers: &Servers,
        is_plain: bool,
        work: impl FnOnce() -> T,
    ) -> Res<(T, LoadResult)> {
        let (running, _) = tokio::sync::watch::channel(());
        let start = |(seed, channel): (u64, &Channel)| {
            let (channel, mut keys, running) =
                (channel.clone(), Keys::new(seed, self.keys), running.subscribe());
            self.runtime.spawn(async move {
                let mut sum = LoadResult::default();
                while running.has_changed().is_ok() {
                    sum.merge(
                        repeat(Instant::now() + SLICE, || write(channel.clone(), keys.draw(), is_plain))
                            .await,
                    );
                }
                sum
            })
        };
        let writers: Vec<_> = (1..).zip(servers.channels()).map(start).collect();
        let done = work();
        drop(running);
        let mut sum = LoadResult::default();
        for writer in writers {
            sum.merge(self.runtime.block_on(writer).map_err(text)?);
        }
        sum.reason.take().map_or(Ok((done, sum)), |reason| Err(format!("a write failed: {reason}")))
    }

    /// Fills the servers and runs the command that saves `file`. Returns the table's cells.
    fn save(&self, addrs: &[SocketAddr], is_plain: bool, command: &mut Command, file: &Path) -> Res<String> {
        let servers = self.runtime.block_on(async {
            for addr in addrs {
                first_read(&[*addr], "probe").await?;
            }
            let servers = Servers::connect(addrs.to_vec(), WRITERS, None).await?;
            match is_plain {
                true => preload_plain(addrs, self.keys).await,
                false => preload(&servers, 0..self.keys, etcd_put).await,
            }
            .map(|()| servers)
        })?;
        let ((), before) = self.under_load(&servers, is_plain, || std::thread::sleep(BASELINE))?;
        let (run, during) = self.under_load(&servers, is_plain, || timed(command))?;
        let (run, file_mib) = (run?, std::fs::metadata(file).map_err(text)?.len() >> 20);
        Ok(format!("{run} | {file_mib} MiB | {:.1?}; {:.1?}", before.latency(1000), during.latency(1000)))
    }

    /// The members are restored at the same time, as they would be on three machines.
    fn etcd(&self, file: &Path) -> Res<String> {
        let mut etcd = etcd_cluster(self.disk)?;
        let (addrs, mut save) = (etcd.client_addrs(), Command::new("etcdctl"));
        save.args(["--endpoints", &addrs[0].to_string(), "snapshot", "save"]).arg(file);
        let saved = self.save(&addrs, false, &mut save, file)?;
        etcd.kill_all();
        let [a, b, c] = [0, 1, 2].map(|index| etcd.prepare_restore(index, file));
        let (mut commands, began) = ([a?, b?, c?], Instant::now());
        let runs = std::thread::scope(|scope| {
            let threads = commands.each_mut().map(|command| scope.spawn(|| timed(command)));
            threads
                .into_iter()
                .map(|thread| thread.join().map_err(|_| "a thread panicked")?)
                .collect::<Res<Vec<Run>>>()
        })?;
        etcd.spawn_missing()?;
        if !self.runtime.block_on(first_read(&addrs, &key_text(self.keys - 1)))? {
            return Err("etcd has lost the last key".to_owned());
        }
        let slowest = runs.iter().max_by_key(|run| run.time).ok_or("etcd has no members")?;
        Ok(format!("{saved} | {slowest} | {:.2?}", began.elapsed()))
    }

    fn kvnode(&self, is_plain: bool, file: &Path) -> Res<String> {
        let ring = durable_ring(self.disk, &[])?;
        let addrs = ring.client_addrs();
        let saved = self.save(&addrs, is_plain, &mut file_command(&ring, "backup", file)?, file)?;
        drop(ring);
        let began = Instant::now();
        let ring = durable_ring(self.disk, &[])?;
        let (run, last) = (timed(&mut file_command(&ring, "restore", file)?)?, key_text(self.keys - 1));
        if is_plain {
            self.check_last_plain_key(&ring)?;
        } else if !self.runtime.block_on(first_read(&addrs, &last))? {
            return Err("the last key is lost".to_owned());
        }
        Ok(format!("{saved} | {run} | {:.2?}", began.elapsed()))
    }

    fn check_last_plain_key(&self, ring: &Ring) -> Res<()> {
        self.runtime.block_on(async {
            let kv = Client::connect([ring.client_addrs()[0].to_string()]).await.map_err(text)?;
            let entry = kv.get(&key_text(self.keys - 1)).await.map_err(text)?;
            entry.map(drop).ok_or_else(|| "the last key is lost".to_owned())
        })
    }

    /// Prints the table of the bulk paths. A restart is measured twice, because its time depends on the order of the log.
    fn bulk_paths(&self, file: &Path) -> Res<()> {
        let exported = self.disk.join("exported.jsonl");
        let run = |ring: &Ring, verb, file| timed(&mut file_command(ring, verb, file)?);
        let mut ring = durable_ring(self.disk, &[])?;
        self.runtime.block_on(preload_plain(&ring.client_addrs(), self.keys))?;
        let (backup, export) = (run(&ring, "backup", file)?, run(&ring, "export", &exported)?);
        let after_writes = restart(&mut ring)?;
        self.check_last_plain_key(&ring)?;
        drop(ring);
        let restore = run(&durable_ring(self.disk, &[])?, "restore", file)?;
        let mut ring = durable_ring(self.disk, &[])?;
        let import = run(&ring, "import", &exported)?;
        let after_import = restart(&mut ring)?;
        self.check_last_plain_key(&ring)?;

        println!("\n| {} plain keys | time; client memory | ratio |\n|---|---|---|", self.keys);
        let of_restore = |time: Duration| format!("{:.1} restores", time.div_duration_f64(restore.time));
        println!("| backup | {backup} | |");
        println!("| export | {export} | {:.1} backups |", export.time.div_duration_f64(backup.time));
        println!("| restore | {restore} | |");
        println!("| import | {import} | {} |", of_restore(import.time));
        for (name, time) in [("the import", after_import), ("writes in random order", after_writes)] {
            println!("| restart after {name} | {time:.2?} | {} |", of_restore(time));
        }
        [file, &exported].into_iter().try_for_each(std::fs::remove_file).map_err(text)
    }
}

pub(crate) fn run(Settings { keys, only }: Settings) -> Res<()> {
    let disk = scratch("backup")?;
    let (bench, file) = (Bench { runtime: benches::runtime()?, keys, disk: &disk }, disk.join("saved"));
    println!(
        "| {keys} keys | backup; client memory | file | slowest write before; during | restore; client memory | \
         restore and start, to the first read |\n|---|---|---|---|---|---|"
    );
    for name in SYSTEMS.into_iter().filter(|name| only.as_ref().is_none_or(|o| o == name)) {
        let cells = if name == "etcd" { bench.etcd(&file) } else { bench.kvnode(name == "plain", &file) }?;
        println!("| {name} | {cells} |");
        std::fs::remove_file(&file).map_err(text)?;
    }
    if only.is_none_or(|name| name == "plain") {
        bench.bulk_paths(&file)?;
    }
    Ok(())
}
