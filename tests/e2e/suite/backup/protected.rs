//! `--backup-to` with buckets that MinIO replicates, versions and locks.

use super::scheduled::{eventually, kvnode};
use super::text;
use harness::address::address;
use harness::binary::empty_scratch;
use harness::daemon::{Daemon, output};
use harness::poll::ensure;
use harness::process::Node;
use harness::{Res, Ring, cli};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

pub(super) const ROOT: &str = "test-root";
pub(super) const PASSWORD: &str = "test-secret-key";

pub(crate) fn missing() -> Option<String> {
    ["minio", "mc"].into_iter().find_map(|program| output(Command::new(program).arg("--help")).err())
}

pub(super) struct Minio {
    _daemon: Daemon,
    url: String,
    pub(super) folder: PathBuf,
}

impl Minio {
    pub(super) fn start() -> Res<Minio> {
        let (folder, address) = (empty_scratch("minio")?, format!("{}:9000", address()));
        let mut server = Command::new("minio");
        server
            .args(["server", "--quiet", "--address", &address])
            .arg(folder.join("data"))
            .env("HOME", &folder);
        server.envs([
            ("MINIO_ROOT_USER", ROOT),
            ("MINIO_ROOT_PASSWORD", PASSWORD),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ]);
        let minio =
            Minio { _daemon: Daemon::start("minio", &mut server)?, url: format!("http://{address}"), folder };
        eventually("MinIO answers", || minio.mc("ls test"))?;
        Ok(minio)
    }

    fn url_with_login(&self) -> String {
        self.url.replace("//", &format!("//{ROOT}:{PASSWORD}@"))
    }

    /// Runs MinIO's client, which knows this server as `test`. Returns the lines of its output.
    pub(super) fn mc(&self, line: &str) -> Res<Vec<Json>> {
        let mut mc = Command::new("mc");
        mc.current_dir(&self.folder).args(["--config-dir", "mc", "--quiet", "--json"]).args(line.split(' '));
        let printed = output(mc.env("MC_HOST_test", self.url_with_login()).env("MC_UPDATE", "off"))?;
        Ok(printed.lines().filter_map(|line| serde_json::from_str(line).ok()).collect())
    }

    pub(super) fn env<'a>(&'a self, user: &'a str) -> [(&'a str, &'a str); 3] {
        [("AWS_ENDPOINT_URL", &self.url), ("AWS_ACCESS_KEY_ID", user), ("AWS_SECRET_ACCESS_KEY", PASSWORD)]
    }

    fn node(&self, user: &str, destination: &str) -> Res<Node> {
        let data = self.folder.join("node").to_string_lossy().into_owned();
        Ring::processes(1)
            .flags(&["--backup-to", destination, "--backup-continuous=false", "--data-dir", &data])
            .env(&self.env(user))
            .start_node()
    }

    /// The names of the backups that a destination lists.
    fn backups(&self, destination: &str) -> Res<BTreeSet<String>> {
        let listed = kvnode(&self.env(ROOT), &["backup", "list", destination])?;
        Ok(listed["backups"].as_array().into_iter().flatten().map(file_name).collect())
    }

    fn check_restores(&self, destination: &str, keys: u64) -> Res<()> {
        let rehearsed = kvnode(&self.env(ROOT), &["restore", destination, "--rehearse"])?;
        ensure(rehearsed["keys"] == keys, || rehearsed.to_string())
    }
}

fn file_name(backup: &Json) -> String {
    backup["file"].as_str().and_then(|file| file.rsplit('/').next()).unwrap_or_default().to_owned()
}

/// Adds keys, and asks for a backup after each. Returns the names of those backups.
fn save(node: &Node, keys: core::ops::Range<u32>) -> Res<BTreeSet<String>> {
    let save_one = |key| {
        cli::put(&node.endpoint(), &format!("key-{key}"), "v")?;
        Ok(file_name(&kvnode(&[], &["backup", "--now", "--endpoint", &node.endpoint()])?))
    };
    keys.map(save_one).collect()
}

pub(crate) fn replicated() -> Res<()> {
    let minio = Minio::start()?;
    minio.mc("mb --with-versioning test/first test/replica")?;
    minio.mc(&format!(
        "replicate add test/first --remote-bucket {}/replica --replicate existing-objects",
        minio.url_with_login()
    ))?;
    let node = minio.node(ROOT, "s3://first/ring")?;
    let mut saved = save(&node, 0..4)?;
    saved.insert(file_name(&kvnode(
        &minio.env(ROOT),
        &["backup", "s3://first/ring", "--endpoint", &node.endpoint()],
    )?));
    let has_all = |destination: &str| {
        let listed = minio.backups(destination)?;
        ensure(listed.is_superset(&saved), || format!("{destination} lists {listed:?} of {saved:?}"))
    };
    eventually("the replica lists every backup", || has_all("s3://replica/ring"))?;
    ensure(minio.mc("find test/replica --name *.partial")?.len() >= saved.len(), || {
        "deletions were replicated".to_owned()
    })?;
    minio.check_restores("s3://replica/ring", 4)?;

    // Everything is deleted by accident, and brought back by removing all delete markers.
    minio.mc("rm --recursive --force test/first/ring")?;
    for marker in minio
        .mc("ls --recursive --versions test/first")?
        .iter()
        .filter(|version| version["isDeleteMarker"] == true)
    {
        let [key, version] = ["key", "versionId"].map(|name| marker[name].as_str().unwrap_or_default());
        minio.mc(&format!("rm --version-id {version} test/first/{key}"))?;
    }
    has_all("s3://first/ring")?;
    save(&node, 4..5)?;
    has_all("s3://first/ring")?;

    node.kill()?;
    save(&minio.node(ROOT, "s3://replica/ring")?, 5..6)?;
    has_all("s3://replica/ring")?;
    minio.check_restores("s3://replica/ring", 6)
}

pub(crate) fn locked() -> Res<()> {
    let minio = Minio::start()?;
    minio.mc("mb --with-lock test/locked")?;
    minio.mc("retention set --default compliance 1d test/locked")?;
    let actions =
        ["ListBucket", "ListBucketMultipartUploads", "GetObject", "PutObject", "AbortMultipartUpload"];
    let allowed = json!({
        "Effect": "Allow", "Action": actions.map(|action| format!("s3:{action}")),
        "Resource": ["arn:aws:s3:::locked", "arn:aws:s3:::locked/*"],
    });
    let policy = json!({ "Version": "2012-10-17", "Statement": [allowed] });
    std::fs::write(minio.folder.join("policy.json"), policy.to_string()).map_err(text)?;
    minio.mc("admin policy create test no-deletion policy.json")?;
    minio.mc(&format!("admin user add test writer {PASSWORD}"))?;
    minio.mc("admin policy attach test no-deletion --user writer")?;

    let node = minio.node("writer", "s3://locked/ring")?;
    let saved = save(&node, 0..15)?;
    let listed = minio.backups("s3://locked/ring")?;
    ensure(saved.len() == 15 && listed.is_superset(&saved), || format!("{listed:?} of {saved:?}"))?;
    minio.check_restores("s3://locked/ring", 15)?;
    let findings = harness::grpc::status(&node.endpoint())?.findings.join("\n");
    ensure(findings.contains("were not deleted") && !findings.contains("backup failed"), || findings)?;
    let versions = minio.mc("ls --recursive --versions test/locked")?;
    let keys: BTreeSet<_> = versions.iter().map(|version| version["key"].as_str()).collect();
    ensure(keys.len() == versions.len(), || format!("an object was overwritten: {versions:?}"))
}
