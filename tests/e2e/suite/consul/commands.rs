//! The unmodified commands `consul kv` and `consul lock`, on a durable ring with TLS and users.

use super::site::Site;
use crate::dns::TIMEOUT;
use harness::Res;
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::ring::NODES;
use harness::ring::faults::Fault;
use std::path::Path;

const EXPORT_FILE: &str = "/run/export.json";

impl Site {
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
        until("the contenders have their sessions", TIMEOUT, || {
            let list = self.call("session/list", &[])?;
            ensure(list.as_array().map(Vec::len) == Some(count), || list.to_string())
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

fn keys(site: &Site) -> Res<()> {
    site.kv("put -flags=16210313421097356768 app/a 1")?;
    site.kv("put app/dir/b 2")?;
    ensure(site.kv("put -cas -modify-index=1 app/a 3").is_err(), || "a stale index was accepted".to_owned())?;
    site.expect("get -keys app/", "app/a\napp/dir/")?;
    let exported = site.kv("export app")?;
    std::fs::write(EXPORT_FILE, &exported).map_err(|e| e.to_string())?;
    site.kv("delete -recurse app")?;
    site.expect("get -recurse app", "")?;
    site.kv(&format!("import @{EXPORT_FILE}"))?;
    site.expect("get -recurse app", "app/a:1\napp/dir/b:2")?;
    ensure(exported.contains("16210313421097356768"), || exported.clone())?;
    site.expect("export app", &exported)
}

/// The holder keeps its lock while the leader is killed, and the waiter gets it afterwards.
fn lock(site: &mut Site) -> Res<()> {
    let names = ["first", "second"];
    let _first = site.lock(0, "first", &["job"])?;
    wait_running(&names, 1)?;
    let _second = site.lock(0, "second", &["job"])?;
    site.wait_sessions(2)?;
    for node in 1..NODES {
        site.ring.inject(Fault::Kill, node)?;
        until("a write succeeds", TIMEOUT, || site.kv(&format!("put killed {node}")))?;
        site.ring.recover(Fault::Kill, node)?;
        ensure(running(&names) == ["first"], || format!("{:?} run after a kill", running(&names)))?;
    }
    end("first")?;
    ensure(wait_running(&names, 1)? == ["second"], || "the first runs again".to_owned())?;
    end("second")?;
    site.wait_sessions(0)
}

fn semaphore(site: &Site) -> Res<()> {
    let names = ["one", "two", "three"];
    let _all =
        (0..NODES).map(|node| site.lock(node, names[node], &["-n=2", "pool"])).collect::<Res<Vec<_>>>()?;
    site.wait_sessions(3)?;
    end(wait_running(&names, 2)?[0])?;
    wait_running(&names, 2)?.into_iter().try_for_each(end)?;
    site.wait_sessions(0)
}

pub(crate) fn kv_and_lock() -> Res<()> {
    let mut site = Site::start(&["--collection consul --write ''"])?;
    keys(&site)?;
    lock(&mut site)?;
    semaphore(&site)
}
