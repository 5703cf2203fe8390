//! Files, directories and pipes as the destination of a backup.

use super::{connect, done, endpoint, entries, noise, path, refused};
use crate::common::folder::Folder;
use crate::common::launch::{self, Requests, kvnode, wait};
use harness::process::Node;
use std::fs;
use std::process::{Command, Stdio};

fn names(folder: &Folder) -> Vec<String> {
    let entries = fs::read_dir(folder.path("")).unwrap();
    let mut names: Vec<String> = entries.map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn last_success(node: &Node) -> f64 {
    let metrics = node.http_get("/metrics").unwrap().body;
    let value = metrics.lines().find_map(|l| l.strip_prefix("kvnode_backup_last_success_timestamp_seconds "));
    value.unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_goes_to_a_pipe_or_a_directory_and_a_failed_one_replaces_nothing() {
    let folder = Folder::new("backup-destinations");
    let (source, target) = (launch::node(), launch::node());
    let kv = connect(&source).await;
    kv.put("large", noise(1, 1 << 20)).await.unwrap();

    // A full disk, a missing directory and a pipe in place of a file.
    let file = path(&folder, "good");
    fs::write(&file, "earlier").unwrap();
    let mut limited = Command::new("/bin/sh");
    limited.args(["-c", "trap '' XFSZ; ulimit -f 64; exec \"$0\" \"$@\"", env!("CARGO_BIN_EXE_kvnode")]);
    let out = limited.env_clear().args(["backup", &file, &endpoint(&source)]).output().unwrap();
    assert!(
        out.status.code() == Some(9) && String::from_utf8_lossy(&out.stderr).contains("KV-BAK-006"),
        "{out:?}"
    );
    assert_eq!(refused(&source, &["backup", &path(&folder, "missing/")]), "KV-BAK-006");
    assert_eq!(refused(&source, &["backup", &file, "--keep", "1"]), "KV-CFG-001");
    let pipe = path(&folder, "pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    assert_eq!(refused(&source, &["backup", &pipe]), "KV-CFG-001");
    fs::remove_file(pipe).unwrap();

    // A signal, while the backup waits for a node that is paused.
    source.signal("STOP").unwrap();
    let mut command = kvnode();
    let command = command.args(["backup", &file, &endpoint(&source), "--timeout=60s"]).stderr(Stdio::null());
    let mut waiting = command.spawn().unwrap();
    wait("the temporary file exists", || names(&folder).len() == 2);
    harness::daemon::signal("TERM", &[waiting.id()]).unwrap();
    assert_eq!(waiting.wait().unwrap().code(), Some(5));
    source.signal("CONT").unwrap();
    assert_eq!(
        (names(&folder), fs::read_to_string(&file).unwrap()),
        (vec!["good".to_owned()], "earlier".to_owned())
    );
    wait("the node is ready", || source.is_ready());
    assert!(last_success(&source) < 1.0);

    let kept = ["kvnode-20010101T000000Z.backup", "kvnode-notes.backup"];
    for name in [kept[0], kept[1], "kvnode-20000101T000000Z.backup"] {
        fs::write(folder.path(name), "").unwrap();
    }
    let saved = done(&source, &["backup", &path(&folder, ""), "--keep", "2"]);
    let saved = saved["file"].as_str().unwrap();
    assert_eq!(names(&folder), ["good", kept[0], saved.rsplit('/').next().unwrap(), kept[1]]);
    assert!(last_success(&source) > 1e9);

    connect(&target).await;
    let mut command = kvnode();
    let command =
        command.args(["backup", "-", &endpoint(&source)]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut writer = command.spawn().unwrap();
    let out = kvnode()
        .args(["restore", "-", &endpoint(&target)])
        .stdin(writer.stdout.take().unwrap())
        .output()
        .unwrap();
    assert!(writer.wait().unwrap().success() && out.status.success(), "{out:?}");
    done(&target, &["backup", &file]);
    assert!(entries(saved).len() == 1 && entries(saved) == entries(&file));
}

#[test]
fn a_file_with_data_is_replaced_only_by_data_of_the_same_ring_and_collection() {
    let (folder, node, other) = (Folder::new("backup-replaced"), launch::node(), launch::node());
    let file = path(&folder, "nightly");
    done(&other, &["backup", &file]);
    for node in [&node, &other] {
        done(node, &["put", "k", "v", "--collection", "jobs"]);
    }
    let [_, good] = [(); 2].map(|()| done(&node, &["backup", &file]));
    assert_eq!(refused(&other, &["backup", &file]), "KV-BAK-024");
    assert_eq!(refused(&node, &["backup", &file, "--collection", "jobs"]), "KV-BAK-024");
    done(&node, &["del", "k", "--collection", "jobs"]);
    assert_eq!(refused(&node, &["backup", &file]), "KV-BAK-024");
    assert_eq!(done(&node, &["backup", "verify", &file])["sha256"], good["sha256"]);
    assert_eq!(names(&folder), ["nightly"]);
}
