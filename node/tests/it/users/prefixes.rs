//! Users who had a collection through a prefix of its name keep it through an upgrade or a restore, and gain
//! no other.

use crate::common::folder::Folder;
use crate::common::launch::{self, wait};
use crate::common::report_skip;
use crate::common::rooted::ROOT_TOKEN;
use harness::address::addresses;
use harness::process::Node;
use harness::release;
use harness::ring::builder::Builder;
use std::assert_matches;
use std::collections::BTreeMap;

fn may_write(folder: &Folder, node: &Node, token: &str, collection: &str) -> bool {
    let ran = folder.run_as(token, node, &format!("put k v --collection {collection}"));
    assert_matches!(ran.code, Some(0 | 7), "{ran:?}");
    ran.code == Some(0)
}

/// A stopped ring of 0.8. `data/released/README.md` describes its users.
struct StoredRing {
    folder: Folder,
    nodes: Builder,
    tokens: BTreeMap<String, String>,
}

impl StoredRing {
    fn unpack(flags: &[&str]) -> StoredRing {
        let folder = Folder::new("prefixes");
        folder.unpack("users/0.8");
        let tokens = serde_json::from_slice(&std::fs::read(folder.path("tokens.json")).unwrap()).unwrap();
        let nodes = folder.durable_nodes(&addresses::<3>()).flags(&["--root-token", ROOT_TOKEN]).flags(flags);
        StoredRing { folder, nodes, tokens }
    }

    fn spawn(&self) -> [Node; 3] {
        [0, 1, 2].map(|index| self.nodes.spawn_node(index).unwrap())
    }

    fn may_write(&self, node: &Node, user: &str, collection: &str) -> bool {
        may_write(&self.folder, node, &self.tokens[user], collection)
    }

    #[track_caller]
    fn assert_access_is_kept(&self, node: &Node) {
        for user in ["direct", "by-role"] {
            let allowed = ["jobs", "jobs-old", "other"].map(|name| self.may_write(node, user, name));
            assert_eq!(allowed, [true, true, false], "{user}");
        }
        self.folder.run_as(&self.tokens["reader"], node, "get k --collection jobs-old").ok();
        assert!(!self.may_write(node, "reader", "jobs"));
    }

    #[track_caller]
    fn assert_converted(&self, node: &Node) {
        // A read creates no collection, which the conversion would grant.
        wait("a prefix covers no new collection", || {
            self.folder.run_as(&self.tokens["direct"], node, "get k --collection jobs-new").code == Some(7)
        });
        self.assert_access_is_kept(node);
    }
}

/// Kills all nodes as soon as one has logged `step`, and starts them again.
fn crash_after(step: &str) {
    let ring = StoredRing::unpack(&[]);
    let nodes = ring.spawn();
    wait(step, || nodes.iter().any(|node| node.log().contains(step)));
    drop(nodes);
    for node in &ring.spawn().map(launch::ready) {
        ring.assert_access_is_kept(node);
        ring.assert_converted(node);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn users_of_0_8_keep_their_collections_through_a_crash_when_their_grants_are_stored() {
    crash_after("granted a collection that a prefix has covered");
}

#[test]
#[ignore = "slow"]
fn users_of_0_8_keep_their_collections_through_a_crash_before_or_after_the_conversion() {
    for step in ["kvnode starts", "joined the ring and serving", "feature level was raised"] {
        crash_after(step);
    }
}

#[test]
#[ignore = "slow"]
fn users_of_0_8_are_converted_also_by_nodes_that_require_no_login() {
    let ring = StoredRing::unpack(&[]);
    for dir in ["data-0", "data-1", "data-2"] {
        assert!(ring.folder.kvnode().args(["data", "unsecure", dir]).output().unwrap().status.success());
    }
    let open = ring.folder.durable_nodes(&addresses::<3>());
    let nodes = [0, 1, 2].map(|index| open.spawn_node(index).unwrap());
    nodes.iter().for_each(|node| node.wait_log("feature level was raised", launch::TIMEOUT).unwrap());
    drop(nodes);
    ring.assert_converted(&ring.spawn().map(launch::ready)[0]);
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_earlier_rule_holds_until_the_users_file_has_its_grants() {
    let ring = StoredRing::unpack(&["--users", "users.toml"]);
    let (folder, fix) = (&ring.folder, "grant --collection jobs --write");
    let nodes = ring.spawn().map(launch::ready);
    nodes[0].wait_log(fix, launch::TIMEOUT).unwrap();
    drop(nodes);

    let [node, ..] = &ring.spawn().map(launch::ready);
    ring.assert_access_is_kept(node);
    assert!(ring.may_write(node, "local", "jobs") && ring.may_write(node, "local", "jobs-2"));
    folder.root(node, "backup pending.backup").ok();
    folder.run_as(&ring.tokens["direct"], node, "upgrade finish").fails(7, "administer");
    folder.root(node, "upgrade finish").fails(4, fix);

    for collection in ["jobs", "jobs-2", "jobs-old"] {
        folder.user(&["grant", "--collection", collection, "--write", "", "--", "local"]);
    }
    ring.assert_converted(node);
    assert_eq!(["jobs", "jobs-new"].map(|name| ring.may_write(node, "local", name)), [true, false]);

    // The first backup is of 0.8.
    for backup in ["ring.backup", "pending.backup"] {
        let [restored] = folder.rooted_ring(&[]);
        let ran = folder.root(&restored, &format!("restore {backup} --with-users"));
        let listed =
            ["user direct", "role worker"].map(|holder| format!("{holder}: --collection jobs --write"));
        assert!(listed.iter().all(|line| ran.err.contains(line)), "{ran:?}");
        ring.assert_converted(&restored);
    }
}

#[test]
#[ignore = "slow"]
fn the_previous_release_refuses_no_user_while_its_ring_leaves_level_6() {
    let Ok(previous) = release::previous_program().inspect_err(|reason| report_skip(reason)) else { return };
    let ring = StoredRing::unpack(&[]);
    let old = ring.folder.with_program(ring.nodes.clone(), &previous);
    let [mut first, second, _third] =
        [0, 1, 2].map(|index| old.spawn_node(index).unwrap()).map(launch::ready);
    first.signal("TERM").unwrap();
    first.wait_exit(launch::TIMEOUT).unwrap();
    let first = ring.nodes.spawn_node(0).unwrap();
    wait("the old node has the new rule", || {
        assert!(ring.may_write(&second, "by-role", "jobs"));
        ring.folder.run_as(&ring.tokens["direct"], &second, "get k --collection jobs-new").code == Some(7)
    });
    [&first, &second].into_iter().for_each(|node| ring.assert_converted(node));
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
