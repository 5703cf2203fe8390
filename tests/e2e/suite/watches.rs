//! `kvnode watch` ends with an error when its node is in another ring, however the node got there.

use harness::address::loopback;
use harness::binary::scratch;
use harness::daemon::signal;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN, bare_command};
use harness::{Res, Ring, cli, grpc};
use std::fs::File;
use std::path::PathBuf;
use std::process::Child;

/// A running `kvnode watch` of the collection `config`.
struct Watcher {
    child: Child,
    output: PathBuf,
}

impl Watcher {
    fn start(node: &Node, token: &str) -> Res<Watcher> {
        let output = scratch("watches")?.join(format!("{}.log", std::process::id()));
        let file = File::create(&output).map_err(|e| e.to_string())?;
        let mut command = bare_command()?;
        command.args(["watch", "--collection", "config", "--endpoint", &node.endpoint()]);
        command.env("KVNODE_TOKEN", token).stdout(file.try_clone().map_err(|e| e.to_string())?).stderr(file);
        let watcher = Watcher { child: command.spawn().map_err(|e| e.to_string())?, output };
        watcher.prints("watching").map(|()| watcher)
    }

    fn prints(&self, text: &str) -> Res<()> {
        until(&format!("the watch prints {text:?}"), READY_WITHIN, || {
            let printed = std::fs::read_to_string(&self.output).unwrap_or_default();
            ensure(printed.contains(text), || printed)
        })
    }

    fn signal(&self, name: &str) -> Res<()> {
        signal(name, &[self.child.id()])
    }

    fn ends_in_another_ring(mut self) -> Res<()> {
        self.prints("the watch began in ring")?;
        let status = self.child.wait().map_err(|e| e.to_string())?;
        ensure(status.code() == Some(4), || format!("the watch ended with {status}"))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn put(node: &Node, token: &str) -> Res<()> {
    until("a write", READY_WITHIN, || {
        let args = ["put", "k", "v", "--collection", "config", "--endpoint", &node.endpoint()];
        let out = cli::run_with(&args, &[("KVNODE_TOKEN", token)])?;
        ensure(out.code == Some(0), || out.stderr)
    })
}

/// The user may not see the status of the ring.
pub(crate) fn recreated_for_a_restricted_user() -> Res<()> {
    let users = scratch("watches")?.join("users.toml");
    let _ = std::fs::remove_file(&users);
    let users = users.display().to_string();
    let token =
        cli::run(&["user", "--users", &users, "add", "app", "--collection", "config", "--write", ""])?.stdout;
    for (token, flags) in [("", &[][..]), (token.as_str(), &["--users", users.as_str()])] {
        let ring = Ring::processes(1).seeds(0).flags(flags);
        let node = ring.start_node()?;
        let watcher = Watcher::start(&node, token)?;
        put(&node, token)?;
        watcher.prints("put k v")?;
        // The new ring passes the watch's revision first, so that only its id tells it apart.
        watcher.signal("STOP")?;
        node.kill()?;
        let recreated = ring.start_node()?;
        (0..2).try_for_each(|_| put(&recreated, token))?;
        watcher.signal("CONT")?;
        watcher.ends_in_another_ring()?;
    }
    Ok(())
}

/// The connection stays open while `kvnode dissolve` moves the node into another ring.
pub(crate) fn dissolved() -> Res<()> {
    let discarded = Ring::single(loopback(4)).join(&[loopback(4)])?;
    put(&discarded, "")?;
    // Both rings need data before they meet, or the empty one joins the other by itself.
    discarded.signal("STOP")?;
    let stays = Ring::single(loopback(2)).flags(&["--create"]).join(&[loopback(2), loopback(4)])?;
    put(&stays, "")?;
    discarded.signal("CONT")?;
    let ring = until("the rings meet", READY_WITHIN, || {
        let status = grpc::status(&discarded.endpoint())?;
        ensure(!status.foreign_ring.is_empty(), || format!("{status:?}")).map(|()| status.ring)
    })?;
    let watcher = Watcher::start(&discarded, "")?;
    let done = cli::run(&["dissolve", &ring, "--endpoint", &discarded.endpoint(), "--yes"])?;
    ensure(done.code == Some(0), || done.stderr)?;
    watcher.ends_in_another_ring()
}
