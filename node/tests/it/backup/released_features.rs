//! Opens all that 0.9 stores of a ring with users, histories, an index and quotas. `data/released/README.md`
//! describes it.

use crate::common::folder::{Folder, run};
use crate::common::launch::{self, wait_for};
use harness::address::address;
use harness::process::Node;

const SECRET: [&str; 2] = ["--secret-file", "ring.secret"];

struct Site {
    node: Node,
    folder: Folder,
}

impl Site {
    fn start(flags: &[&str]) -> Site {
        let folder = Folder::new("released-features");
        folder.unpack("features/0.9");
        let nodes = folder.hosts(launch::nodes_at(&[address()])).env(&[("WIRE_TEST_SKIP_PROBATION", "1")]);
        let site = Site { node: nodes.flags(&SECRET).flags(flags).spawn_node(0).unwrap(), folder };
        wait_for("the node is ready", || site.try_as(SECRET, "healthcheck"));
        site
    }

    fn try_as(&self, login: [&str; 2], line: &str) -> Result<String, String> {
        let mut command = self.folder.kvnode();
        match run(command.args(line.split(' ')).args(login).args(["--endpoint", &self.node.endpoint()])) {
            (Some(0), text) => Ok(text),
            (_, text) => Err(format!("{line}: {text}\n{}", self.node.log())),
        }
    }

    #[track_caller]
    fn prints(&self, line: &str, parts: &[&str]) {
        wait_for(line, || {
            let text = self.try_as(SECRET, line)?;
            if parts.iter().all(|part| text.contains(part)) { Ok(()) } else { Err(text) }
        });
    }

    fn assert_has_the_keys(&self) {
        self.prints("get order/1", &["paid"]);
        self.prints("get last", &["saved"]);
        self.prints("get item --collection tenant/b", &["kept"]);
        assert_eq!(self.try_as(SECRET, "ls order/").as_deref(), Ok("order/1\n"));
    }

    fn assert_has_everything(&self) {
        self.assert_has_the_keys();
        self.prints("keep-history", &["order/\tkeys\t30d", "tenant/\tcollections\t30d"]);
        self.prints("index list", &["state\torder/"]);
        self.prints(r#"find order/ --where state=="paid""#, &["order/1"]);
        self.prints("collection list -o json", &[r#""quota_keys":2"#, r#""quota_bytes":1048576"#]);

        let as_app = |line| self.try_as(["--token-file", "app.credential"], line);
        wait_for("the user may write through the role", || as_app("put second v --collection tenant/a"));
        as_app("put order/3 v").unwrap();
        assert!(as_app("put third v --collection tenant/a").unwrap_err().contains("KV-COL-008"));
        assert!(as_app("get item --collection tenant/b").unwrap_err().contains("KV-ACC-003"));
        self.prints("history order/3", &["v"]);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_directory_of_0_9_keeps_every_feature_before_and_after_its_upgrade_is_finished() {
    for is_finished in [false, true] {
        let site = Site::start(&["--data-dir", "data-0", "--backup-to", "destination"]);
        if is_finished {
            site.prints("upgrade finish", &["the upgrade is finished"]);
        }
        site.assert_has_everything();
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_standby_of_0_9_is_promoted_with_every_feature() {
    let site = Site::start(&["--data-dir", "standby", "--standby-of", "destination"]);
    site.try_as(SECRET, "promote --yes").unwrap();
    site.assert_has_everything();
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_backup_and_the_deltas_of_0_9_restore_every_feature_and_its_export_imports() {
    for source in ["ring.backup", "destination"] {
        let site = Site::start(&[]);
        site.try_as(SECRET, &format!("restore {source}")).unwrap();
        site.assert_has_everything();
    }
    let site = Site::start(&[]);
    site.try_as(SECRET, "import keys.jsonl").unwrap();
    site.assert_has_the_keys();
}
