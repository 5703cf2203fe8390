//! Backup, restore, export and import with TLS and users, from the command line and the dashboard.

use super::{GOLDEN, entries, path};
use crate::common::folder::{Folder, curl, run};
use crate::common::launch::wait_for;
use harness::address::address;

#[test]
#[ignore = "needs curl"]
fn backup_and_restore_use_tls_and_need_their_permissions() {
    let ip = address();
    let folder = Folder::of_ring("backup", &[ip]);
    let root = folder.user(&["add", "root", "--write", "", "--administer"]);
    let saver = folder.user(&["add", "saver", "--read", "", "--administer"]);
    let partial = folder.user(&["add", "partial", "--collection", "jobs", "--write", "", "--administer"]);
    folder.user(&["grant", "partial", "--write", "jobs"]);
    let writer = folder.user(&["add", "writer", "--write", "", "--monitor"]);
    let node = folder.spawn(ip, ip, Some("required"), &["--users", "users.toml"]);
    let run_as = |token: &str, args: &[&str]| {
        let target =
            ["--endpoint", &node.endpoint(), "--ca-file", "ca.pem", "--token", token, "--timeout=30s"];
        run(folder.kvnode().args(target).args(args))
    };
    let allowed = |token: &str, args: &[&str]| {
        let (exit, output) = run_as(token, args);
        assert_eq!(exit, Some(0), "{args:?}: {output}");
    };
    let denied = |token: &str, args: &[&str], permission: &str| {
        let (exit, output) = run_as(token, args);
        assert!(exit == Some(7) && output.contains(permission), "{args:?}: {output}");
    };
    wait_for("it serves", || match run_as(&root, &["get", "k"]) {
        (Some(3), _) => Ok(()),
        (_, output) => Err(output),
    });

    let golden = format!("{GOLDEN}/format-1.backup");
    denied(&saver, &["restore", &golden], "write all keys");
    denied(&partial, &["restore", &golden], "write all keys");
    denied(&writer, &["restore", &golden], "administer");
    allowed(&root, &["restore", &golden]);

    denied(&partial, &["backup", "saved"], "read all keys");
    denied(&writer, &["backup", "saved"], "administer");
    allowed(&saver, &["backup", "saved"]);
    // Other entries of the golden file expire.
    let lasting = |name: &str| {
        entries(name).into_iter().filter(|e| [1, 3, 4, 6, 905].contains(&e.version())).collect::<Vec<_>>()
    };
    assert!(lasting(&golden).len() == 5 && lasting(&path(&folder, "saved")) == lasting(&golden));

    allowed(&partial, &["put", "jobs-done", "7"]);
    allowed(&saver, &["export", "--prefix", "jobs", "exported.csv"]);
    allowed(&partial, &["delete", "jobs-done"]);
    assert_eq!(run_as(&saver, &["import", "exported.csv"]).0, Some(7));
    allowed(&partial, &["import", "exported.csv"]);
    assert_eq!(run_as(&saver, &["get", "jobs-done"]).1.trim(), "7");

    denied(&partial, &["raise-revision", "etcd", "--above", "5"], "write \"etcd\"");
    denied(&writer, &["raise-revision", "jobs", "--above", "5"], "administer");
    allowed(&partial, &["raise-revision", "jobs", "--above", "5"]);

    let url = format!("https://{}/ui/api/backup", node.endpoint());
    let download = |token: &str, args: &[&str]| {
        let bearer = format!("Authorization: Bearer {token}");
        curl(&folder, &[&["-H", &bearer, "-o", "downloaded", "-w", "%{http_code}", &url], args].concat()).1
    };
    assert_eq!(download("unknown", &["-X", "POST"]), "401");
    assert_eq!(download(&writer, &["-X", "POST"]), "403");
    assert_eq!(download(&saver, &["-X", "POST", "-H", "Sec-Fetch-Site: cross-site"]), "403");
    assert_eq!(download(&saver, &[]), "404");
    for version in ["--http1.1", "--http2"] {
        assert_eq!(download(&saver, &["-X", "POST", version]), "200");
        assert!(lasting(&path(&folder, "downloaded")) == lasting(&golden));
    }
}
