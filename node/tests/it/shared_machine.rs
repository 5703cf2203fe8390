//! Nodes that share their machine: with processes that take its memory, and with containers that hide it.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::common::folder::Folder;
use crate::common::launch::{self, Requests};
use crate::common::report_skip;
use harness::address::address;
use harness::process::Node;
use std::assert_matches;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;

/// A node that reads the file `meminfo` of the folder instead of the kernel's.
fn node_in(folder: &Folder, max_memory: &str) -> Node {
    let meminfo = folder.path("meminfo");
    let command = move || {
        let mut command = Command::new("unshare");
        command.args(["-rm", "sh", "-ec", r#"mount --bind "$0" /proc/meminfo; exec "$@""#]);
        command.arg(&meminfo).arg(env!("CARGO_BIN_EXE_kvnode"));
        command
    };
    let plan = launch::new_ring_at(&[address()]).history(None).command(command);
    plan.flags(&["--max-memory", max_memory]).start_node().unwrap()
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_limit_in_per_cent_gives_way_to_other_processes_and_a_size_does_not() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success()) {
        return report_skip("needs namespaces");
    }
    let folder = Folder::new("shared-machine");
    let meminfo = File::create(folder.path("meminfo")).unwrap();
    let set_available_mib = |mib: u32| {
        let text = format!("MemTotal: 1048576 kB\nMemAvailable: {:9} kB\n", mib << 10);
        meminfo.write_all_at(text.as_bytes(), 0).unwrap();
    };
    set_available_mib(10);
    let (sharing, sized) = (node_in(&folder, "70%"), node_in(&folder, "700MiB"));
    let value = "v".repeat(1 << 20);
    let put = |node: &Node, n: usize| {
        let body = format!(r#"{{"key":"k{n}","value":"{value}"}}"#);
        node.http("POST", "/kvnode/v1/kv/put", &[], &body).status
    };
    let refusal = (0..24).map(|n| (n, put(&sharing, n))).find(|(_, status)| *status != 200);
    assert_matches!(refusal, Some((8..=16, 507)));
    assert!((0..24).all(|n| put(&sized, n) == 200));
    let status = sharing.run_cli(&["status"]).1;
    assert!(status.contains("refused"), "{status}");
    sharing.wait_log("short of memory", launch::TIMEOUT).unwrap();
    assert_eq!(sharing.run_cli(&["del", "k0"]).0, Some(0));

    set_available_mib(900);
    sharing.wait_log("has memory again", launch::TIMEOUT).unwrap();
    launch::wait("writes are accepted", || put(&sharing, 0) == 200);
    assert!((24..32).all(|n| put(&sharing, n) == 200));
}

#[test]
#[ignore = "slow, but in the gate"]
fn containers_with_boot_ids_of_their_own_count_as_one_machine_unless_they_have_a_zone() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success()) {
        return report_skip("needs namespaces");
    }
    let folder = Folder::new("boot-ids");
    let start = |boot_id: &str, flags: &[&str]| {
        let file = folder.path(boot_id);
        std::fs::write(&file, boot_id).unwrap();
        let command = move || {
            let mut command = Command::new("unshare");
            command.args([
                "-rm",
                "sh",
                "-ec",
                r#"mount --bind "$0" /proc/sys/kernel/random/boot_id; exec "$@""#,
            ]);
            command.arg(&file).arg(env!("CARGO_BIN_EXE_kvnode"));
            command
        };
        launch::new_ring_at(&[address()]).history(None).command(command).flags(flags).start_node().unwrap()
    };
    for (boot_id, flags, zone) in
        [("a1", &[][..], "machine:unknown"), ("b2", &["--zone", "host-1"], "host-1")]
    {
        let node = start(boot_id, flags);
        let members = node.run_cli(&["members", "-o", "json"]).1;
        assert!(members.contains(&format!("\"{zone}\"")), "{members}");
        assert_eq!(node.log().contains("hides its machine's boot ID"), flags.is_empty());
    }
}
