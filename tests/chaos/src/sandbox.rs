//! Isolates a run in its own network, PID and mount namespaces.
//!
//! The program re-executes itself inside them as PID 1. However it exits (normally, by panic or signal, or because
//! the outer process died), the kernel kills every process of the run, which removes the network and the mounts.
//! No cleanup is needed, and the host is not modified.
//!
//! Assumes: root, `unshare`, `ip` and `nft`. Disk images also need loop devices and `mkfs.ext4`.

use crate::disk_image;
use harness::daemon::output;
use harness::{Res, binary};
use std::io::Read;
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

/// The first argument of the inner process.
pub(crate) const INSIDE: &str = "--inside";
/// The exit code if the machine does not support a run.
pub(crate) const SKIPPED: u8 = 77;

const UNSHARE: [&str; 6] = ["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
/// A script that checks up front for every feature that a run needs.
const PROBE: &str = "mkdir /run/netns && ip netns add n0 && ip link add br0 type bridge && \
     ip link add v0 type veth peer name eth0 netns n0 && nft add table bridge chaos && \
     nft add chain bridge chaos forward '{ type filter hook forward priority 0; }'";

/// Why runs are not possible here.
pub(crate) fn missing(needs_images: bool) -> Option<String> {
    let probe = |script: &str, lack: &str| {
        let script = format!("mount -t tmpfs none /run && {script}");
        let result = output(Command::new("unshare").args(UNSHARE).args(["sh", "-c", &script]));
        result.err().map(|e| format!("{lack}: {e}"))
    };
    probe(PROBE, "no network namespaces (needs root, ip and nft)").or_else(|| {
        needs_images.then(|| probe(disk_image::PROBE, "no disk images (needs loop devices and mkfs.ext4)"))?
    })
}

/// Re-executes this program inside the namespaces, with the same arguments.
pub(crate) fn run_inside() -> Res<ExitCode> {
    let me = std::env::current_exe().map_err(|e| format!("cannot find this program: {e}"))?;
    let mut child = Command::new("unshare")
        .args(UNSHARE)
        .arg(me)
        .arg(INSIDE)
        .args(std::env::args_os().skip(1))
        .env("WIRE_TEST_BINARY", binary::kvnode()?)
        .stdin(Stdio::piped())
        .spawn()
        .map_err(|e| format!("cannot run unshare: {e}"))?;
    // Held until the end. If this process dies, the pipe closes and the inner process exits.
    let pipe = child.stdin.take();
    let status = child.wait().map_err(|e| format!("cannot wait for the run: {e}"))?;
    drop(pipe);
    Ok(ExitCode::from(status.code().and_then(|c| u8::try_from(c).ok()).unwrap_or(1)))
}

/// Makes the inner process exit, ending the run, when the outer process dies or `limit` has passed.
pub(crate) fn spawn_watchdogs(limit: Duration) {
    std::thread::spawn(|| {
        let mut rest = Vec::new();
        // Whatever the result, the outer process is gone.
        let _ = std::io::stdin().read_to_end(&mut rest);
        eprintln!("the parent process has exited");
        std::process::exit(130);
    });
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        eprintln!("the run did not end within {limit:?}");
        std::process::exit(124);
    });
}
