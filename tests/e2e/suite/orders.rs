//! The services of `examples/orders` on durable nodes, through kills, a scale-out and a rolling restart.
//!
//! `orders.py` places and pays orders, and keeps checking the books in snapshots and in the search index.

use harness::address::loopback;
use harness::binary::{empty_scratch, scratch, workspace};
use harness::daemon::Daemon;
use harness::poll::{ensure, until};
use harness::ring::faults::Fault;
use harness::{Res, Ring};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_mins(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    Payments,
    Timers,
    Shipping,
    Search,
}

/// The programs are killed before the nodes.
struct Site {
    auditor: Daemon,
    services: Vec<(Service, Daemon)>,
    launcher: Launcher,
    ring: Ring,
}

struct Launcher {
    /// Those of the first three nodes.
    endpoints: String,
    index_file: PathBuf,
    /// It is 0 until the first start has chosen a free one.
    payments_port: u16,
}

impl Launcher {
    fn command(&self, program: &str, script: &str) -> Command {
        let modules = ["client/python/src", "examples/orders"].map(|folder| workspace().join(folder));
        let mut command = Command::new(program);
        command.arg(workspace().join(script)).env("KVNODE_ENDPOINT", &self.endpoints);
        command.env("PYTHONPATH", format!("{}:{}", modules[0].display(), modules[1].display()));
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        command
    }

    fn start(&mut self, service: Service) -> Res<Daemon> {
        let name = format!("{service:?}").to_lowercase();
        let python = || self.command("python3", &format!("examples/orders/{name}.py"));
        match service {
            Service::Timers | Service::Shipping => Daemon::start(&name, &mut python()),
            Service::Search => Daemon::start(&name, python().arg(&self.index_file)),
            Service::Payments => {
                let mut command = self.command("node", "examples/orders/payments.mjs");
                let daemon = Daemon::start(&name, command.arg(self.payments_port.to_string()))?;
                self.payments_port = until("the payments are served", TIMEOUT, || {
                    let log = daemon.log();
                    let port = log.split_once("listening at ").and_then(|(_, rest)| rest.split_once('\n'));
                    port.and_then(|(port, _)| port.parse().ok()).ok_or_else(|| log.clone())
                })?;
                Ok(daemon)
            }
        }
    }
}

impl Site {
    fn check_services(&mut self) -> Res<()> {
        self.services.iter_mut().try_for_each(|(service, daemon)| {
            ensure(daemon.is_running(), || format!("{service:?} has ended:\n{}", daemon.log()))
        })
    }

    /// Waits for two reports, because the orders of the first may be from before the fault.
    fn await_progress(&mut self, after: &str) -> Res<()> {
        let reports = |auditor: &Daemon| auditor.log().matches("progress {").count();
        let wanted = reports(&self.auditor) + 2;
        until(&format!("orders are shipped and cancelled after {after}"), TIMEOUT, || {
            if !self.auditor.is_running() {
                return Ok(Err(format!("the audit has failed after {after}:\n{}", self.auditor.log())));
            }
            if let Err(why) = self.check_services() {
                return Ok(Err(why));
            }
            ensure(reports(&self.auditor) >= wanted, || self.auditor.explain("they are not")).map(Ok)
        })??;
        println!("the books are exact after {after}");
        Ok(())
    }

    /// Kills all processes of a service, and starts new ones.
    fn replace(&mut self, service: Service) -> Res<()> {
        for (_, daemon) in self.services.iter_mut().filter(|(each, _)| *each == service) {
            daemon.kill()?;
            until("the service ends", TIMEOUT, || daemon.ended().ok_or_else(|| "it still runs".to_owned()))?;
            *daemon = self.launcher.start(service)?;
        }
        self.await_progress(&format!("a kill of {service:?}"))
    }
}

pub(crate) fn stays_exact() -> Res<()> {
    use Service::{Payments, Search, Shipping, Timers};

    let ring = Ring::processes(3).timeout(TIMEOUT).start_durable(&scratch("data")?)?;
    ring.administer(&["index", "add", "tenant", "customer", "created", "--prefix", "shop/tenant/"])?;
    ring.administer(&["keep-history", "shop/"])?;
    let files = empty_scratch("files")?;
    let stop_file = files.join("stop");
    let mut launcher = Launcher {
        endpoints: ring.endpoints().join(","),
        index_file: files.join("index.db"),
        payments_port: 0,
    };
    let services = [Payments, Timers, Timers, Shipping, Shipping, Search]
        .into_iter()
        .map(|service| Ok((service, launcher.start(service)?)))
        .collect::<Res<_>>()?;
    let mut command = launcher.command("python3", "tests/e2e/suite/orders.py");
    command.arg(format!("http://127.0.0.1:{}", launcher.payments_port));
    let auditor = Daemon::start("auditor", command.args([&launcher.index_file, &stop_file]))?;
    let mut site = Site { auditor, services, launcher, ring };
    site.await_progress("the start")?;

    [Search, Payments, Timers, Shipping].into_iter().try_for_each(|service| site.replace(service))?;

    site.ring.inject(Fault::Kill, 0)?;
    site.await_progress("a kill of a node")?;
    site.ring.recover(Fault::Kill, 0)?;
    site.ring.kill_all()?;
    site.ring.start_missing()?;
    site.await_progress("a kill of all nodes")?;

    site.ring.add(loopback(5))?;
    site.ring.add(loopback(6))?;
    site.ring.wait_healthy()?;
    site.await_progress("a scale-out")?;

    site.ring.rolling_restart()?;
    site.await_progress("a rolling restart")?;

    std::fs::write(&stop_file, "").map_err(|e| e.to_string())?;
    let status = until("the last audit ends", TIMEOUT, || {
        site.auditor.ended().ok_or_else(|| site.auditor.explain("it has not"))
    })?;
    println!("{}", site.auditor.log());
    ensure(status.success(), || site.auditor.explain("the last audit has failed"))?;
    site.check_services()?;
    // A rebuilt index would hide a change that was lost or torn before.
    let is_rebuilt = site.services.iter().any(|(_, daemon)| daemon.log().contains("building the index"));
    ensure(!is_rebuilt, || "the index was built again instead of resuming".to_owned())
}
