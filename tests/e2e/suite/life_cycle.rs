//! Everything on, through a ring's life.
//!
//! The nodes have data directories, TLS, users and zones, and serve DNS and Erlang. Each node's clients
//! ([`observers`]) are waiting for it before it starts, and [`writers`] run throughout. After each phase, and
//! while each fault lasts, every healthy node must serve every interface. Outside the faults no write may
//! fail.
//!
//! There are three rings, because only a ring that an earlier release has created can be upgraded, and only
//! an empty one can be restored into:
//! 1. This release bootstraps and grows under writes.
//! 2. The previous release does the same. That ring is upgraded, grows, is backed up, suffers faults, shrinks
//!    and is lost.
//! 3. This release bootstraps and grows without any data, and the backup is restored.

mod observers;
mod writers;

use crate::dns::{self, PORT};
use client::{Client, Value};
use harness::poll::{ensure, until};
use harness::release::previous_program;
use harness::ring::faults::Fault;
use harness::ring::secured::CA_FILE;
use harness::{Res, Ring, binary, cli, network};
use observers::{COOKIE, Observers, SERVICE, Tokens};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use writers::{Acknowledged, Writers};

const NODES_MAX: usize = 5;
/// The limit of each wait. It allows for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);

fn text(error: impl ToString) -> String {
    error.to_string()
}

/// A ring with its clients.
struct Life {
    ring: Ring,
    runtime: Runtime,
    tokens: Tokens,
    /// The port of the service's only instance. It grows with every check.
    service_port: u16,
    began: Instant,
}

pub(crate) fn run() -> Res<()> {
    let mut life = Life::prepare()?;
    let (observers, writers) = life.bootstrap_and_grow(binary::kvnode()?)?;
    life.lose_ring(observers, writers)?;

    let (observers, writers) = life.bootstrap_and_grow(&previous_program()?)?;
    let clients = (&observers, &writers);
    life.phase("upgrade", clients, |ring| {
        ring.use_program(binary::kvnode()?);
        ring.rolling_restart()
    })?;
    life.phase("upgrade finish", clients, |ring| ring.finish_upgrade())?;
    life.phase("growth to five", clients, |ring| grow(ring, NODES_MAX))?;

    let file = binary::scratch("backups")?.join("ring.backup").to_string_lossy().into_owned();
    let (before, saved_port) = (writers.acknowledged(), life.service_port);
    let mut after = before;
    life.phase("backup", clients, |ring| {
        ring.administer(&["backup", &file])?;
        after = writers.acknowledged();
        cli::json(&["backup", "verify", &file]).map(drop)
    })?;

    life.faults(clients)?;
    life.phase("shrinking to three", clients, |ring| {
        (3..NODES_MAX).rev().try_for_each(|index| {
            ring.leave(index)?;
            ring.stop(index)?;
            ring.resize(index);
            ring.wait_healthy()
        })
    })?;
    let revision = observers.revision();
    life.lose_ring(observers, writers)?;

    life.restore(&file, [before, after], saved_port, revision)
}

fn grow(ring: &mut Ring, size: usize) -> Res<()> {
    ring.resize(size);
    ring.start_missing()
}

impl Life {
    fn prepare() -> Res<Life> {
        let dns = format!("{{ip}}:{PORT}");
        let erlang = ["--erlang-listen", "{ip}", "--erlang-cookie", COOKIE, "--erlang-user", "erlang"];
        let flags =
            [&erlang[..], &["--dns-listen", &dns, "--zone", "{zone}", "--replace-after", "5s"]].concat();
        let mut ring = Ring::namespaces(NODES_MAX)?.flags(&flags).prepare()?;
        ring.secure()?;
        ring.use_data_dirs();
        ring.add_user("erlang", &["--write", "erlang/"])?;
        let tokens = Tokens {
            consul: ring.add_user("consul", &["--collection", "services", "--read", ""])?,
            etcd: ring.add_user("etcd", &["--collection", "etcd", "--read", ""])?,
        };
        Ok(Life {
            ring,
            runtime: Runtime::new().map_err(text)?,
            tokens,
            service_port: 0,
            began: Instant::now(),
        })
    }

    fn report(&self, phase: &str) {
        println!("{:5.1} s: {phase}", self.began.elapsed().as_secs_f64());
    }

    fn observe(&self) -> Observers {
        Observers::start(&self.ring, NODES_MAX, &self.tokens, &self.runtime)
    }

    fn client(&self, index: usize) -> Res<Client> {
        self.runtime.block_on(self.ring.client([index]).route_to_leader(false).connect()).map_err(text)
    }

    fn bootstrap_and_grow(&mut self, program: &Path) -> Res<(Observers, Writers)> {
        let observers = self.observe();
        self.ring.use_program(program);
        self.ring.resize(1);
        self.ring.spawn(0)?;
        let writers = Writers::start(&self.ring, NODES_MAX, &self.runtime)?;
        self.phase("bootstrap", (&observers, &writers), |ring| ring.wait_healthy())?;
        self.phase("growth to three", (&observers, &writers), |ring| grow(ring, 3))?;
        Ok((observers, writers))
    }

    fn lose_ring(&mut self, observers: Observers, writers: Writers) -> Res<()> {
        drop((observers, writers));
        self.ring.destroy()
    }

    /// Makes a planned change, which must fail no write and leave a whole ring.
    fn phase(
        &mut self,
        name: &str,
        clients: (&Observers, &Writers),
        change: impl FnOnce(&mut Ring) -> Res<()>,
    ) -> Res<()> {
        let run = || {
            change(&mut self.ring)?;
            self.check(clients, &(0..self.ring.size()).collect::<Vec<_>>())?;
            self.check_zones()?;
            let failures = clients.1.take_failures();
            ensure(failures.is_empty(), || {
                format!("{} writes failed: {:?}", failures.len(), failures.first())
            })
        };
        run().map_err(|e| format!("{name}: {e}")).map(|()| self.report(name))
    }

    /// Checks the healthy nodes while a fault lasts, and all nodes after it. Writes may fail meanwhile.
    fn fault(
        &mut self,
        name: &str,
        clients: (&Observers, &Writers),
        healthy: &[usize],
        inject: impl FnOnce(&mut Ring) -> Res<()>,
        end: impl FnOnce(&mut Ring) -> Res<()>,
    ) -> Res<()> {
        inject(&mut self.ring)?;
        if !healthy.is_empty() {
            self.check(clients, healthy).map_err(|e| format!("{name}: {e}"))?;
        }
        self.phase(&format!("recovery from {name}"), clients, |ring| {
            end(ring)?;
            ring.start_missing()?;
            clients.1.wait_for_progress()?;
            clients.1.take_failures();
            Ok(())
        })
    }

    fn faults(&mut self, clients: (&Observers, &Writers)) -> Res<()> {
        let all: Vec<usize> = (0..NODES_MAX).collect();
        let replicas = self.ring.replicas("etcd")?;
        let (leader, follower) = (self.ring.ip(replicas[0]), self.ring.ip(replicas[1]));
        let others: Vec<usize> = all.iter().copied().filter(|index| *index != replicas[0]).collect();
        let reconnect = |_: &mut Ring| network::reconnect();
        self.fault("a blocked peer port", clients, &others, |_| network::block_inbound(leader), reconnect)?;
        self.fault("a broken link", clients, &all, |_| network::cut_link(leader, follower), reconnect)?;
        let kill_zone =
            |ring: &mut Ring| [0, 3].into_iter().try_for_each(|index| ring.inject(Fault::Kill, index));
        self.fault("the loss of a zone", clients, &[1, 2, 4], kill_zone, |_| Ok(()))?;
        self.fault("a crash of all nodes", clients, &[], Ring::kill_all, |_| Ok(()))
    }

    /// Checks that each of these nodes serves every interface, with all that has been acknowledged.
    fn check(&mut self, (observers, writers): (&Observers, &Writers), nodes: &[usize]) -> Res<()> {
        let kv = self.client(nodes[0])?;
        let lease = writers.abandon_lease(&kv, &self.runtime)?;
        self.move_service(&kv)?;
        writers.wait_for_progress()?;
        let acknowledged = writers.acknowledged();
        for &index in nodes {
            let check = || {
                self.check_service(observers, index, self.service_port)?;
                observers.check_watch(index, &writers.revisions())?;
                observers.check_erlang(index, acknowledged.increments)?;
                writers.check(&self.client(index)?, &self.runtime)?;
                self.check_access(index)
            };
            check().map_err(|e| format!("node {index}: {e}"))?;
        }
        lease.check_expiry(&kv, &self.runtime)
    }

    /// Replaces the service's instance with one at the next port.
    fn move_service(&mut self, kv: &Client) -> Res<()> {
        self.service_port += 1;
        let key = |port| format!("{SERVICE}/10.2.1.7:{port}");
        let edit = || {
            let edit = client::Edit::new().delete(client::Span::key(&key(self.service_port - 1)));
            edit.put(&key(self.service_port), &Value::string(""))
        };
        let services = kv.collection("services");
        until("the service moves", TIMEOUT, || self.runtime.block_on(services.edit(edit())).map_err(text))
            .map(drop)
    }

    /// Checks that DNS and the waiting Consul query name the instance at this port, and no other.
    fn check_service(&self, observers: &Observers, index: usize, port: u16) -> Res<()> {
        observers.check_consul(index, port)?;
        until("DNS has the instance", TIMEOUT, || {
            let (_, records) =
                dns::dig((self.ring.ip(index), PORT).into(), &format!("{SERVICE}.service.kvnode SRV"))?;
            let ports: Vec<&str> = records.iter().filter_map(|record| record.split(' ').nth(2)).collect();
            ensure(ports == [port.to_string()], || format!("it answers {records:?}, not port {port}"))
        })
    }

    /// Checks that the node is ready, and refuses plain text, a client without a token, and a write of a
    /// reader.
    fn check_access(&self, index: usize) -> Res<()> {
        let endpoint = self.ring.endpoint(index);
        let run = |args: &[&str]| cli::run(&[args, &["--endpoint", &endpoint]].concat());
        until("it is ready", TIMEOUT, || {
            let out = run(&["healthcheck", "--ca-file", CA_FILE])?;
            ensure(out.code == Some(0), || format!("{out:?}"))
        })?;
        let put = ["put", "intruder", "v"];
        for (flags, code) in [
            (&[][..], "KV-TLS-"),
            (&["--ca-file", CA_FILE], "KV-ACC-"),
            (&["--ca-file", CA_FILE, "--token", &self.tokens.consul], "KV-ACC-003"),
        ] {
            let out = run(&[&put, flags].concat())?;
            ensure(out.code != Some(0) && out.stderr.contains(code), || format!("no {code}: {out:?}"))?;
        }
        Ok(())
    }

    /// Checks that a ring of three or more survives the loss of a zone, and a restart.
    fn check_zones(&self) -> Res<()> {
        until("the ring is durable and spread over its zones", TIMEOUT, || {
            let status = self.ring.query(0, &["status"])?;
            let is_spread = self.ring.size() < 3 || status["zones"]["tolerated_failures"] == 1;
            ensure(is_spread && status["durability"]["survives_restart"] == true, || status.to_string())
        })
    }

    /// Restores a backup that began and ended at these points, into a new ring that has grown while it was
    /// empty.
    fn restore(
        &mut self,
        file: &str,
        period: [Acknowledged; 2],
        service_port: u16,
        revision: i64,
    ) -> Res<()> {
        let observers = self.observe();
        grow(&mut self.ring, 1)?;
        observers.wait_connected(0)?;
        grow(&mut self.ring, 3)?;
        (0..3).try_for_each(|index| observers.wait_connected(index))?;
        self.report("bootstrap and growth without data");

        self.ring.administer(&["restore", file])?;
        for index in 0..3 {
            writers::check_restored(&self.client(index)?, &self.runtime, period)?;
            self.check_service(&observers, index, service_port)?;
            observers.check_watch_is_compacted(index)?;
        }
        // As the manual says, clients start again after a restore.
        drop(observers);
        self.service_port = service_port;
        let writers = Writers::start(&self.ring, NODES_MAX, &self.runtime)?;
        let first =
            until("a write", TIMEOUT, || writers.revisions().first().copied().ok_or_else(String::new))?;
        ensure(first > revision, || format!("revision {first} follows the lost ring's {revision}"))?;
        let observers = Observers::start_at(&self.ring, NODES_MAX, &self.tokens, &self.runtime, first);
        self.phase("restore", (&observers, &writers), |_| Ok(()))
    }
}
