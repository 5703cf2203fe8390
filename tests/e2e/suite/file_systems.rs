//! A durable node on real file systems that another program fills. The mounts are in the case's own
//! namespace.

use harness::daemon::output;
use harness::poll::{ensure, until};
use harness::process::{Node, READY_WITHIN, bare_command};
use harness::{Res, Ring, address, machines};
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;

const VOLUME: &str = "/run/volume";
const DATA_DIR: &str = "/run/volume/data";
const BALLAST: &str = "/run/volume/ballast";
const KEYS: u32 = 20;

pub(crate) fn missing() -> Option<String> {
    machines::network_missing().or_else(|| {
        let probe =
            ["ext3", "ext4", "xfs", "btrfs"].map(|kind| format!("{} && umount {VOLUME}", mount_script(kind)));
        let script = format!("mount -t tmpfs none /run && {}", probe.join(" && "));
        let error = output(Command::new("unshare").args(["--mount", "sh", "-c", &script])).err()?;
        Some(format!("it needs loop devices, ext3, ext4, XFS and btrfs: {error}"))
    })
}

/// The image has the smallest size that XFS allows.
fn mount_script(kind: &str) -> String {
    format!(
        "mkdir -p {VOLUME} && rm -f /run/image && truncate -s 300M /run/image && mkfs.{kind} -q /run/image && \
         mount -o loop /run/image {VOLUME}"
    )
}

fn shell(script: &str) -> Res<()> {
    output(Command::new("sh").args(["-c", script])).map(drop)
}

/// Takes all free space, also what the file system frees only when it commits.
fn fill() -> Res<()> {
    let mut ballast = File::options().create(true).append(true).open(BALLAST).map_err(|e| e.to_string())?;
    for piece in [1 << 20, 4096, 4096] {
        let piece = vec![0xa5; piece];
        while ballast.write_all(&piece).is_ok() {}
        shell(&format!("sync -f {VOLUME}"))?;
    }
    Ok(())
}

fn free() -> Res<()> {
    fs::remove_file(BALLAST).map_err(|e| e.to_string())
}

fn start() -> Res<Node> {
    let ip = address::loopback(2);
    Ring::single(ip).flags(&["--data-dir", DATA_DIR]).spawn_node(0)
}

fn cli(node: &Node, args: &[&str]) -> Res<String> {
    output(bare_command()?.args(["--endpoint", &node.endpoint()]).args(args))
}

/// A node with the keys 0 to [`KEYS`], and with its spare segment.
fn start_with_keys() -> Res<Node> {
    let mut node = start()?;
    node.wait_ready()?;
    (0..=KEYS).try_for_each(|key| cli(&node, &["put", &key.to_string(), "value"]).map(drop))?;
    until("the spare segment is complete", READY_WITHIN, || {
        let size =
            |name| fs::metadata(format!("{DATA_DIR}/{name}")).map(|m| m.len()).map_err(|e| e.to_string());
        ensure(size("spare.tmp")? == size("0000000000000001.wal")?, || "it is too short".to_owned())
    })?;
    Ok(node)
}

fn wait_finding(node: &Node, finding: &str) -> Res<()> {
    until(&format!("status says {finding:?}"), READY_WITHIN, || {
        let status = cli(node, &["status"]).unwrap_or_else(|findings| findings);
        ensure(status.contains(finding), || status)
    })
}

fn wait_writable(node: &Node) -> Res<()> {
    until("writes resume", READY_WITHIN, || cli(node, &["put", "later", "value"])).map(drop)
}

/// The keys below `deleted` are gone, and the last one is not.
fn check_keys(node: &Node, deleted: u32) -> Res<()> {
    for key in 0..deleted {
        let read = cli(node, &["get", &key.to_string()]);
        ensure(read.as_ref().is_err_and(|e| e.contains("exit status: 3")), || format!("{key}: {read:?}"))?;
    }
    let kept = cli(node, &["get", &KEYS.to_string()])?;
    ensure(kept == "value", || kept)
}

/// On a full disk the node refuses puts, and serves reads and deletes, also after restarts.
fn serves_when_full(mount: &str) -> Res<()> {
    shell(mount)?;
    let mut node = start_with_keys()?;
    for round in 1..=2 {
        fill()?;
        wait_finding(&node, "the disk is nearly full")?;
        let put = cli(&node, &["put", "refused", "value"]);
        ensure(put.as_ref().is_err_and(|e| e.contains("KV-OP-004")), || format!("{put:?}"))?;
        let deleted = round * KEYS / 2;
        (deleted - KEYS / 2..deleted).try_for_each(|key| cli(&node, &["del", &key.to_string()]).map(drop))?;
        node.kill()?;
        fill()?;
        node = start()?;
        until("it serves after a restart", READY_WITHIN, || {
            check_keys(&node, deleted).map_err(|e| e + &node.log())
        })?;
    }
    free()?;
    wait_writable(&node)
}

pub(crate) fn ext4() -> Res<()> {
    serves_when_full(&mount_script("ext4"))
}

pub(crate) fn xfs() -> Res<()> {
    serves_when_full(&mount_script("xfs"))
}

/// It has no `fallocate`.
pub(crate) fn ext3() -> Res<()> {
    serves_when_full(&mount_script("ext3"))
}

pub(crate) fn btrfs_without_copy_on_write() -> Res<()> {
    serves_when_full(&format!("{} && mkdir {DATA_DIR} && chattr +C {DATA_DIR}", mount_script("btrfs")))
}

pub(crate) fn btrfs() -> Res<()> {
    shell(&mount_script("btrfs"))?;
    let mut node = start_with_keys()?;
    fill()?;
    wait_finding(&node, "the disk is nearly full")?;
    // These use the space of the spare segment.
    (0..KEYS / 2).try_for_each(|key| cli(&node, &["del", &key.to_string()]).map(drop))?;

    let mut next = KEYS / 2;
    while !node.log().contains("acknowledges nothing until there is space") {
        ensure(next < KEYS, || format!("no write has found the disk full:\n{}", node.log()))?;
        fill()?;
        // It may time out.
        cli(&node, &["--timeout", "2s", "del", &next.to_string()]).ok();
        next += 1;
    }
    wait_finding(&node, "the disk is full")?;
    free()?;
    wait_writable(&node)?;
    ensure(node.ended().is_none(), || node.log())?;

    node.kill()?;
    // Without the spare segment, the start has no space at all.
    fs::remove_file(format!("{DATA_DIR}/spare.tmp")).ok();
    fill()?;
    let mut node = start()?;
    node.wait_log("this node starts once there is space", READY_WITHIN)?;
    free()?;
    node.wait_ready()?;
    check_keys(&node, KEYS / 2)
}

pub(crate) fn without_a_size() -> Res<()> {
    shell(&format!("mkdir {VOLUME} && mount -t tmpfs -o size=0 none {VOLUME}"))?;
    let node = start_with_keys()?;
    cli(&node, &["status"]).map(drop)
}
