//! The unmodified commands `consul kv` and `consul lock`, on a durable ring with TLS and users.

use crate::dns::TIMEOUT;
use harness::Res;
use harness::daemon::{Daemon, output};
use harness::faults::{CA_FILE, Fault, NODES, Ring};
use harness::poll::{ensure, until};
use std::path::Path;
use std::process::Command;

const EXPORT_FILE: &str = "/run/export.json";

struct Setup {
    ring: Ring,
    token: String,
}

impl Setup {
    fn consul(&self, node: usize, args: &[&str]) -> Command {
        let mut command = Command::new("consul");
        command.args(args).env("CONSUL_HTTP_ADDR", format!("https://{}", self.ring.endpoint(node)));
        command
            .env("CONSUL_CACERT", CA_FILE)
            .env("CONSUL_HTTP_TOKEN", &self.token)
            .env("CHECKPOINT_DISABLE", "1");
        command
    }

    fn kv(&self, args: &str) -> Res<String> {
        output(self.consul(0, &["kv"]).args(args.split(' ')))
    }

    fn expect(&self, args: &str, expected: &str) -> Res<()> {
        let got = self.kv(args)?;
        ensure(got == expected, || format!("consul kv {args} printed {got:?}, not {expected:?}"))
    }

    /// Runs a command under a lock. The file `/run/NAME` exists while it runs, and removing that ends it.
    fn lock(&self, node: usize, name: &str, flags: &[&str]) -> Res<Daemon> {
        let script = format!("touch /run/{name}; while [ -e /run/{name} ]; do sleep 0.1; done");
        Daemon::start(
            name,
            self.consul(node, &["lock", "-verbose", "-monitor-retry=60"]).args(flags).arg(script),
        )
    }

    fn wait_sessions(&self, count: usize) -> Res<()> {
        let url = format!("https://{}/v1/session/list?token={}", self.ring.endpoint(0), self.token);
        until("the contenders have their sessions", TIMEOUT, || {
            let list =
                output(Command::new("curl").args(["-sS", "--noproxy", "*", "--cacert", CA_FILE, &url]))?;
            ensure(list.matches("\"ID\"").count() == count, || list)
        })
    }
}

fn running<'a>(names: &[&'a str]) -> Vec<&'a str> {
    names.iter().copied().filter(|name| Path::new("/run").join(name).exists()).collect()
}

fn wait_running<'a>(names: &[&'a str], count: usize) -> Res<Vec<&'a str>> {
    let found = until("the commands run", TIMEOUT, || {
        Some(running(names)).filter(|r| r.len() >= count).ok_or_else(String::new)
    })?;
    ensure(found.len() == count, || format!("{found:?} run at once"))?;
    Ok(found)
}

fn end(name: &str) -> Res<()> {
    std::fs::remove_file(Path::new("/run").join(name)).map_err(|e| format!("{name}: {e}"))
}

fn keys(setup: &Setup) -> Res<()> {
    setup.kv("put -flags=16210313421097356768 app/a 1")?;
    setup.kv("put app/dir/b 2")?;
    ensure(setup.kv("put -cas -modify-index=1 app/a 3").is_err(), || {
        "a stale index was accepted".to_owned()
    })?;
    setup.expect("get -keys app/", "app/a\napp/dir/")?;
    let exported = setup.kv("export app")?;
    std::fs::write(EXPORT_FILE, &exported).map_err(|e| e.to_string())?;
    setup.kv("delete -recurse app")?;
    setup.expect("get -recurse app", "")?;
    setup.kv(&format!("import @{EXPORT_FILE}"))?;
    setup.expect("get -recurse app", "app/a:1\napp/dir/b:2")?;
    ensure(exported.contains("16210313421097356768"), || exported.clone())?;
    setup.expect("export app", &exported)
}

/// The holder keeps its lock while the leader is killed, and the waiter gets it afterwards.
fn lock(setup: &mut Setup) -> Res<()> {
    let names = ["first", "second"];
    let _first = setup.lock(0, "first", &["job"])?;
    wait_running(&names, 1)?;
    let _second = setup.lock(0, "second", &["job"])?;
    setup.wait_sessions(2)?;
    for node in 1..NODES {
        setup.ring.inject(Fault::Kill, node)?;
        until("a write succeeds", TIMEOUT, || setup.kv(&format!("put killed {node}")))?;
        setup.ring.recover(Fault::Kill, node)?;
        ensure(running(&names) == ["first"], || format!("{:?} run after a kill", running(&names)))?;
    }
    end("first")?;
    ensure(wait_running(&names, 1)? == ["second"], || "the first runs again".to_owned())?;
    end("second")?;
    setup.wait_sessions(0)
}

fn semaphore(setup: &Setup) -> Res<()> {
    let names = ["one", "two", "three"];
    let _all =
        (0..NODES).map(|node| setup.lock(node, names[node], &["-n=2", "pool"])).collect::<Res<Vec<_>>>()?;
    setup.wait_sessions(3)?;
    end(wait_running(&names, 2)?[0])?;
    wait_running(&names, 2)?.into_iter().try_for_each(end)?;
    setup.wait_sessions(0)
}

pub(crate) fn kv_and_lock() -> Res<()> {
    let mut ring = Ring::prepare(&[])?;
    ring.use_data_dirs();
    ring.secure()?;
    let token = ring.add_user("app", &["--collection", "consul", "--write", ""])?;
    ring.start_missing()?;
    let mut setup = Setup { ring, token };
    keys(&setup)?;
    lock(&mut setup)?;
    semaphore(&setup)
}
