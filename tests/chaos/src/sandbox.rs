//! Isolates a run in a private network of `tests/machines`, which has its own PID and mount namespaces.
//!
//! The program re-executes itself inside them. However it exits (normally, by panic or signal, or because
//! the outer process died), the kernel kills every process of the run, which removes the network and the
//! mounts. No cleanup is needed, and the host is not modified.
//!
//! Assumes: root, `unshare`, `ip` and `nft`. Disk images also need loop devices and `mkfs.ext4`.

use crate::disk_image;
use harness::daemon::output;
use harness::machines::in_private_network;
use harness::{Res, binary, network};
use std::process::{ExitCode, Stdio};
use std::time::Duration;

/// The first argument of the inner process.
pub(crate) const INSIDE: &str = "--inside";
/// The exit code if the machine does not support a run.
pub(crate) const SKIPPED: u8 = 77;

/// Why runs are not possible here.
pub(crate) fn missing(needs_images: bool) -> Option<String> {
    let probe_images = || output(in_private_network("sh".as_ref()).args(["-c", disk_image::PROBE]));
    network::missing().or_else(|| {
        let error = needs_images.then(probe_images)?.err()?;
        Some(format!("no disk images (needs loop devices and mkfs.ext4): {error}"))
    })
}

/// Re-executes this program inside the namespaces, with the same arguments.
pub(crate) fn run_inside() -> Res<ExitCode> {
    let me = std::env::current_exe().map_err(|e| format!("cannot find this program: {e}"))?;
    let status = in_private_network(&me)
        .arg(INSIDE)
        .args(std::env::args_os().skip(1))
        .env("WIRE_TEST_BINARY", binary::kvnode()?)
        .stdin(Stdio::null())
        .status()
        .map_err(|e| format!("cannot start the run: {e}"))?;
    Ok(ExitCode::from(status.code().and_then(|c| u8::try_from(c).ok()).unwrap_or(1)))
}

/// Makes the inner process exit, ending the run, when `limit` has passed.
pub(crate) fn spawn_watchdog(limit: Duration) {
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        eprintln!("the run did not end within {limit:?}");
        std::process::exit(124);
    });
}
