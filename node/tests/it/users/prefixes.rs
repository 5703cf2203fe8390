//! Users who had a collection through a prefix of its name keep it through an upgrade or a restore, and gain no other.

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::common::report_skip;
use crate::common::rooted::ROOT_TOKEN;
use harness::address::address;
use harness::process::Node;
use harness::release;
use std::process::Command;

fn may_write(folder: &Folder, node: &Node, token: &str, collection: &str) -> bool {
    let ran = folder.run_as(token, node, &format!("put k v --collection {collection}"));
    assert!(matches!(ran.code, Some(0 | 7)), "{ran:?}");
    ran.code == Some(0)
}

#[test]
#[ignore = "slow"]
fn an_upgrade_and_a_restore_grant_the_collections_that_a_prefix_has_covered() {
    if let Err(reason) = release::previous_program() {
        return report_skip(&reason);
    }
    let (folder, ips) = (Folder::new("prefixes-upgrade"), [address()]);
    let local = folder.user(&["add", "local", "--write", "job"]);
    let nodes = || {
        folder.durable_nodes(&ips).flags(&["--users", "users.toml"]).env(&[("KVNODE_ROOT_TOKEN", ROOT_TOKEN)])
    };
    let directory = folder.path("");
    let previous = nodes().command(move || {
        let mut command = Command::new(release::previous_program().unwrap());
        command.env_clear().current_dir(&directory);
        command
    });
    let old = launch::ready(previous.spawn_node(0).unwrap());
    folder.root(&old, "user role set worker --write job").ok();
    let [direct, by_role] = ["direct --write job", "by-role --role worker"]
        .map(|user| folder.root(&old, &format!("user add {user}")).ok());
    assert!(may_write(&folder, &old, &direct, "jobs"));
    folder.root(&old, "put k v --collection other").ok();
    drop(old);

    let node = &launch::ready(nodes().spawn_node(0).unwrap());
    let all = [&local, &direct, &by_role];
    assert!(all.iter().all(|token| may_write(&folder, node, token, "jobs")));
    folder.root(node, "backup unfinished.backup").ok();
    folder.run_as(&direct, node, "upgrade finish").fails(7, "administer");
    folder.root(node, "upgrade finish").fails(4, "grant --collection jobs --write \"\" -- local");
    assert!(!folder.root(node, "user list").ok().contains("jobs"));

    folder.user(&["grant", "--collection", "jobs", "--write", "", "--", "local"]);
    let finished =
        launch::wait_for("the node has read the file", || match folder.root(node, "upgrade finish") {
            ran if ran.code == Some(0) => Ok(ran),
            ran => Err(ran.err),
        });
    let listed = ["user direct", "role worker"].map(|holder| format!("{holder}: --collection jobs --write"));
    assert!(listed.iter().all(|line| finished.err.contains(line)), "{finished:?}");
    wait("the rule has changed", || !may_write(&folder, node, &direct, "jobs-new"));
    for token in all {
        let allowed = ["jobs", "jobs-later", "other"].map(|name| may_write(&folder, node, token, name));
        assert_eq!(allowed, [true, false, false]);
    }

    let [restored] = folder.rooted_ring(&[]);
    let ran = folder.root(&restored, "restore unfinished.backup --with-users");
    assert!(listed.iter().all(|line| ran.err.contains(line)), "{ran:?}");
    for token in [&direct, &by_role] {
        assert_eq!(
            ["jobs", "jobs-later"].map(|name| may_write(&folder, &restored, token, name)),
            [true, false]
        );
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_restore_gives_no_collection_to_a_prefix_that_covered_only_plain_keys() {
    let folder = Folder::new("prefixes-restore");
    let [node] = folder.rooted_ring(&[]);
    let token = folder.root(&node, "user add app --write job").ok();
    folder.root(&node, "put k v --collection jobs").ok();
    folder.root(&node, "backup ring.backup").ok();
    folder.root(&node, "user remove app").ok();
    folder.root(&node, "restore ring.backup --only-users").ok();
    folder.run_as(&token, &node, "put job/1 v").ok();
    assert!(!may_write(&folder, &node, &token, "jobs"));
}
