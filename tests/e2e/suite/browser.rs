//! The dashboard in a real Chromium, with a real ring.

use harness::address::loopback;
use harness::binary::{kvnode, scratch, workspace};
use harness::process::{Node, ensure_free};
use harness::python::{BROWSER, interpreter, run};
use harness::{Res, Ring, cli, large_ring};
use std::process::Command;
use std::time::Duration;

const RING_NAME: (&str, &str) = ("KVNODE_RING_NAME", "production");

/// Why no browser can be driven here.
pub(crate) fn missing() -> Option<String> {
    let out = Command::new("chromium").arg("--version").output();
    match out {
        Ok(o) if o.status.success() => None,
        Ok(o) => Some(format!("chromium --version: {}", o.status)),
        Err(e) => Some(format!("chromium: {e}")),
    }
}

/// Runs a script that takes the arguments of `main.py`.
fn run_script(name: &str, nodes: &[Node], large: &str) -> Res<()> {
    let spare = loopback(99);
    ensure_free(spare)?;
    let [screens, program] =
        [scratch("screens")?, kvnode()?.to_owned()].map(|path| path.to_string_lossy().into_owned());
    let mut arguments = vec![screens, program, spare.to_string(), large.to_owned()];
    arguments.extend(nodes.iter().map(|n| format!("{}={}", n.endpoint(), n.pid())));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let script = workspace().join("tests/e2e/suite/browser").join(name);
    print!("{}", run(&interpreter(BROWSER)?, &script, &arguments)?);
    Ok(())
}

/// A durable ring with a name, and a zone for each node.
fn durable_ring(size: usize) -> Res<Vec<Node>> {
    let data = scratch("data")?;
    std::fs::remove_dir_all(&data).map_err(|e| format!("cannot clear {}: {e}", data.display()))?;
    let data = format!("{}/{{ip}}", data.display());
    Ring::processes(size).env(&[RING_NAME, ("KVNODE_DATA_DIR", &data), ("KVNODE_ZONE", "{ip}")]).start_nodes()
}

/// Covers keys on two nodes' dashboards, a conflict between two tabs, hostile values, a node that dies and
/// is replaced, and a drained node. The script itself kills the third node and starts the replacement.
pub(crate) fn dashboard() -> Res<()> {
    let nodes = Ring::processes(3).env(&[("KVNODE_ALLOW_BENCH", "true")]).start_nodes()?;
    run_script("main.py", &nodes, &large_ring::start(loopback(10))?.to_string())
}

/// Every view of a durable ring with zones at two widths, healthy and without a quorum. The script kills two
/// of the nodes.
pub(crate) fn outage() -> Res<()> {
    run_script("outage.py", &durable_ring(3)?, "")
}

/// The script deletes the node's data directory.
pub(crate) fn overview_of_one() -> Res<()> {
    run_script("overview.py", &durable_ring(1)?, "")
}

/// Also covers folders and hosts. The script kills an agent, and then two nodes.
pub(crate) fn overview_of_three() -> Res<()> {
    run_script("overview.py", &durable_ring(3)?, "")
}

/// The nodes share a few cores with the browser, so they get long timeouts. The script kills 30 of them.
pub(crate) fn overview_of_fifty() -> Res<()> {
    let settings = [
        RING_NAME,
        ("KVNODE_PING_INTERVAL", "2s"),
        ("KVNODE_SUSPECT_AFTER", "10s"),
        ("KVNODE_DEAD_AFTER", "15s"),
    ];
    run_script(
        "overview.py",
        &Ring::processes(50).env(&settings).timeout(Duration::from_mins(3)).start_nodes()?,
        "",
    )
}

/// Cross-site requests, including DNS rebinding, and the login at a node with users.
pub(crate) fn csrf_and_login() -> Res<()> {
    let users = scratch("users")?.join(format!("{}.toml", std::process::id()));
    let path = users.to_string_lossy();
    let root = cli::run(&["user", "--users", &path, "add", "root", "--write", "", "--administer"])?;
    if root.code != Some(0) {
        return Err(format!("no user was created: {}", root.stderr));
    }
    let tenant = cli::run(&["user", "--users", &path, "add", "red", "--etcd-key-space", "red"])?;
    let open = Ring::processes(1).start_node()?;
    let closed = Ring::single(loopback(3)).flags(&["--users", &path]).start_node()?;
    let script = workspace().join("tests/e2e/suite").join("browser").join("doors.py");
    let arguments = [open.endpoint(), closed.endpoint(), root.stdout, tenant.stdout];
    let done = run(&interpreter(BROWSER)?, &script, &arguments.each_ref().map(String::as_str));
    std::fs::remove_file(&users).map_err(|e| format!("cannot remove {path}: {e}"))?;
    done.map(drop)
}
