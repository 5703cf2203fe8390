//! `user grant`, `user revoke` and `user set`, and the command that a permission error suggests.

use super::{NodeWithUsers, run};
use crate::common::folder::Folder;
use crate::common::launch::wait;
use std::fs;
use std::process::Command;

#[test]
#[ignore = "needs bash"]
fn pasting_the_fix_of_a_permission_error_adds_that_permission_and_keeps_the_others() {
    let ring = NodeWithUsers::start();
    let keys = ["orders/1", "-a b", "it's $HOME; `echo`\n\u{1b}[1m ä"];
    let mut calls: Vec<Vec<&str>> = keys.iter().map(|key| vec!["put", "--", key, "v"]).collect();
    calls.extend([vec!["put", "/app/x", "v", "--collection", "my jobs"], vec!["status"]]);
    for call in &calls {
        let (code, printed) = ring.client(&ring.shop, call);
        assert_eq!(code, Some(7), "{printed}");
        let start = printed.find("'kvnode user grant ").expect(&printed);
        let arguments = &printed[start + "'kvnode".len()..printed.rfind('\'').unwrap()];
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("\"$0\"{arguments}"), env!("CARGO_BIN_EXE_kvnode")]);
        let pasted = shell.env("KVNODE_USERS", &ring.file).output().unwrap();
        assert!(pasted.status.success(), "{arguments}: {pasted:?}");
    }
    for call in calls.iter().chain([&vec!["put", "w/1", "v"]]) {
        wait("the call is allowed", || ring.client(&ring.shop, call).0 != Some(7));
    }
    let listed: serde_json::Value = serde_json::from_str(&ring.user(&["list", "-o", "json"]).1).unwrap();
    let shop = &listed["users"][1];
    assert_eq!(shop["read"], serde_json::json!(["r/"]));
    assert_eq!(shop["write"], serde_json::json!([&["w/"], &keys[..]].concat()));
    assert_eq!(shop["collections"], serde_json::json!({ "my jobs": { "read": [], "write": ["/app/x"] } }));
}

#[test]
fn grant_revoke_and_set_change_single_permissions_and_say_which() {
    let folder = Folder::new("grants");
    let path = folder.path("users.toml");
    let user = |line: &str, code, expected: &str| {
        let args: Vec<&str> = ["user"].into_iter().chain(line.split(' ')).collect();
        let (exit, printed) = run(&args, &[("KVNODE_USERS", path.to_str().unwrap())]);
        assert!(exit == Some(code) && printed.contains(expected), "{line}: {printed}");
        fs::read_to_string(&path).unwrap()
    };
    let first = user("add shop --read prices/ --write carts/", 0, "kvnode_");
    user("grant shop --collection etcd --write /shop/", 0, "");
    user("grant shop --read carts/1 --write /shop/", 0, "for etcd's keys, add --collection etcd");
    let granted = user("grant shop --read carts/1", 0, "already had");
    for (line, cause) in [
        ("revoke shop --read prices/ --write cart/", "was not granted --write cart/"),
        ("revoke shop --collection etc --write /shop/", "--collection etcd --write /shop/"),
        ("revoke shop", "no permission was given"),
        ("grant shop --collection etcd --monitor", "--read"),
        ("grant shpo --monitor", "there is no user shpo"),
    ] {
        assert_eq!(user(line, 2, cause), granted, "{line}");
    }
    user("revoke shop --read carts/1 --write /shop/", 0, "still has --write carts/");
    let last =
        user("revoke shop --collection etcd --write /shop/", 0, "removed --collection etcd --write /shop/");
    assert_eq!(last, first, "the revocation has left a trace in the file");
    user("set shop --write carts/ --monitor", 0, "removed --read prices/");
    user("set shop --monitor -o json", 0, r#""removed":["--write carts/"]"#);
}
