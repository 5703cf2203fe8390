//! The dashboard in a real Chromium, with a real ring.

use harness::address::loopback;
use harness::binary::{kvnode, scratch, workspace};
use harness::process::ensure_free;
use harness::python::{BROWSER, interpreter, run};
use harness::{Res, Ring, cli, large_ring};
use std::process::Command;

/// Why no browser can be driven here.
pub(crate) fn missing() -> Option<String> {
    let out = Command::new("chromium").arg("--version").output();
    match out {
        Ok(o) if o.status.success() => None,
        Ok(o) => Some(format!("chromium --version: {}", o.status)),
        Err(e) => Some(format!("chromium: {e}")),
    }
}

/// Covers keys on two nodes' dashboards, a conflict between two tabs, hostile values, a node that dies and
/// is replaced, and a drained node. The script itself kills the third node and starts the replacement.
pub(crate) fn dashboard() -> Res<()> {
    let nodes = Ring::processes(3).env(&[("KVNODE_ALLOW_BENCH", "true")]).start_nodes()?;
    let spare = loopback(9);
    ensure_free(spare)?;
    let large = large_ring::start(loopback(10))?.to_string();
    let program = kvnode()?.to_string_lossy().into_owned();
    let mut arguments =
        vec![scratch("screens")?.to_string_lossy().into_owned(), program, spare.to_string(), large];
    arguments.extend(nodes.iter().map(|n| format!("{}={}", n.endpoint(), n.pid())));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let script = workspace().join("tests/e2e/suite").join("browser").join("main.py");
    print!("{}", run(&interpreter(BROWSER)?, &script, &arguments)?);
    Ok(())
}

/// Every view of a durable ring with zones at two widths, healthy and without a quorum. The script kills two of the nodes.
pub(crate) fn outage() -> Res<()> {
    let data = scratch("data")?;
    std::fs::remove_dir_all(&data).map_err(|e| format!("cannot clear {}: {e}", data.display()))?;
    let data = data.to_string_lossy();
    let nodes = Ring::processes(3)
        .env(&[("KVNODE_DATA_DIR", &format!("{data}/{{ip}}")), ("KVNODE_ZONE", "{ip}")])
        .start_nodes()?;
    let (screens, program) = (scratch("screens")?, kvnode()?.to_string_lossy().into_owned());
    let mut arguments = vec![screens.to_string_lossy().into_owned(), program, String::new(), String::new()];
    arguments.extend(nodes.iter().map(|n| format!("{}={}", n.endpoint(), n.pid())));
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let script = workspace().join("tests/e2e/suite").join("browser").join("outage.py");
    run(&interpreter(BROWSER)?, &script, &arguments).map(drop)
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
