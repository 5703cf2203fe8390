//! Runs the commands in `docs/guide/discovery.md` as they are written.

use harness::binary::{kvnode, scratch, workspace};
use harness::poll::ensure;
use harness::process::ensure_free;
use harness::{Res, http};
use std::net::Ipv4Addr;
use std::process::Command;

/// Why these tests cannot run here, if they cannot.
pub(crate) fn missing() -> Option<String> {
    let lacks = |program: &str| Command::new(program).arg("-h").output().is_err();
    ["dig", "python3"].into_iter().find(|p| lacks(p)).map(|p| format!("there is no {p}"))
}

/// Runs the page's first command block and checks the output that it documents for each `dig`.
pub(crate) fn manual() -> Res<()> {
    let failed = |e: std::io::Error| e.to_string();
    let text = std::fs::read_to_string(workspace().join("docs/guide/discovery.md")).map_err(failed)?;
    let rest = text.split_once("```sh\n").ok_or("the manual has no commands")?.1;
    let commands = rest.split_once("```").ok_or("the commands have no end")?.0;
    let documented_output =
        |line: &str| Some(line.strip_prefix("dig")?.split_once("# ")?.1.trim().to_owned());
    let expected: Vec<String> = commands.lines().filter_map(documented_output).collect();
    ensure(expected.len() == 2, || format!("the manual asks for {expected:?}"))?;

    ensure_free(Ipv4Addr::LOCALHOST)?;
    let dir = scratch("discovery")?;
    let program = dir.join("kvnode");
    std::fs::copy(kvnode()?, &program).map_err(failed)?;
    // Background jobs are in the process group of `timeout` and are killed after the last command.
    let script = format!("trap 'trap \"\" TERM; kill 0' EXIT\n{commands}");
    let path = format!("{}:{}", dir.display(), std::env::var("PATH").unwrap_or_default());
    let ran = Command::new("timeout").args(["60", "sh", "-c", &script]).env("PATH", path).output();
    let ran = ran.map_err(failed)?;
    let printed_text = String::from_utf8_lossy(&ran.stdout);
    let is_present = |line: &String| printed_text.lines().any(|l| l == line);
    let log = String::from_utf8_lossy(&ran.stderr);
    ensure(expected.iter().all(is_present), || format!("expected {expected:?}, got {printed_text}\n{log}"))?;
    let gone = http::get((Ipv4Addr::LOCALHOST, 8080).into(), "/").is_err();
    ensure(gone, || "the service outlives its supervisor".to_owned())
}
