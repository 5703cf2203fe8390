//! Secrets reach neither the machine's other users nor the programs that a command starts.

use super::site::{SECRET, Site};
use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt;

#[test]
#[ignore = "slow, but in the gate"]
fn a_redirected_secret_token_export_or_backup_is_closed_to_other_users() {
    let site = Site::new();
    let node = site.node("");
    site.add_shop(&node);
    site.root(&node, "put key private").ok();
    for (line, mode) in [
        ("secret new", 0o600),
        ("secret root-token", 0o600),
        ("secret backup-keys", 0o600),
        ("secret credential --token-file shop.credential", 0o600),
        ("user add app --credential", 0o600),
        ("user token app -o json", 0o600),
        ("user --users users.toml add local", 0o600),
        ("export", 0o600),
        ("backup -", 0o600),
        ("secret ca", 0o644),
        ("user list", 0o644),
        ("export all.jsonl -o json", 0o644),
    ] {
        let file = File::create(site.0.path("redirected")).unwrap();
        file.set_permissions(Permissions::from_mode(0o644)).unwrap();
        let mut command = site.0.kvnode();
        command.args(format!("{line} {SECRET}").split(' ')).env("KVNODE_ENDPOINT", node.endpoint());
        let ran = command.stdout(file.try_clone().unwrap()).output().unwrap();
        let written = file.metadata().unwrap();
        assert!(ran.status.success() && written.len() > 0, "{line}: {ran:?}");
        assert_eq!(written.permissions().mode() & 0o777, mode, "{line}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_started_program_inherits_no_secret_of_a_node_and_a_service_no_token() {
    let site = Site::new();
    let node = site.node("");
    let given = [
        ("KVNODE_ENDPOINT", node.endpoint()),
        ("KVNODE_ERLANG_COOKIE", "cookie".to_owned()),
        ("KVNODE_ROOT_TOKEN", "token".to_owned()),
        ("KVNODE_SECRET", site.read("ring.secret")),
        ("KVNODE_TOKEN", site.secret("root-token")),
    ];
    for (line, expected) in [
        ("lock job", &["KVNODE_ENDPOINT", "KVNODE_TOKEN"][..]),
        ("register web 127.0.0.1:80", &["KVNODE_ENDPOINT"]),
    ] {
        let mut command = site.0.kvnode();
        let ran =
            command.args(line.split(' ')).args(["--", "/usr/bin/env"]).envs(given.clone()).output().unwrap();
        assert!(ran.status.success(), "{line}: {ran:?}");
        let printed = String::from_utf8(ran.stdout).unwrap();
        let names = given.iter().map(|(name, _)| *name).filter(|name| printed.contains(&format!("{name}=")));
        assert_eq!(Vec::from_iter(names), expected, "{line}");
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_value_of_a_secret_flag_leaves_the_process_list_and_reaches_no_started_program() {
    let Some(processes) = platform::PROCESS_DIRECTORY else {
        return crate::common::report_skip("this system has no directory of processes");
    };
    let site = Site::new();
    let (secret, token) = (site.run("secret new").ok(), "the-root-token-of-this-test");
    let flags = format!("--secret {secret} --root-token={token}");
    let node = site.nodes(&[harness::address::address()], &flags).spawn_node(0).unwrap();
    // This command finds the node's secret by its process.
    site.wait_output(&node, &format!("status --local={}", node.pid()), "in use at every live node");
    let shown = |file| std::fs::read_to_string(format!("{processes}/{}/{file}", node.pid())).unwrap();
    assert!(shown("cmdline").contains("--secret\0(hidden)\0--root-token=(hidden)"), "{}", shown("cmdline"));
    assert_eq!(shown("comm"), "kvnode\n");
    assert!(!node.log().contains("HIDDEN"), "{}", node.log());

    let line =
        format!("lock job --endpoint {} --secret {secret} --token {token} -- /usr/bin/env", node.endpoint());
    let variables = site.run(&line).ok();
    assert!(variables.contains('=') && !variables.contains(token), "{variables}");
}
