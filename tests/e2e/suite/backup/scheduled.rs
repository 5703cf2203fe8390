//! The full backups of `--backup-to` with a real S3 server.

use super::proxy::{S3Fault, S3Proxy};
use super::text;
use client::Value;
use harness::address::loopback;
use harness::binary::{debug_kvnode, scratch};
use harness::daemon::output;
use harness::poll::{block_on, ensure, until};
use harness::s3::{self, S3};
use harness::{Res, Ring, cli};
use serde_json::Value as Json;
use std::hash::{BuildHasher, RandomState};
use std::process::Command;
use std::time::Duration;

/// Its path needs escaping in URLs and in XML.
const DESTINATION: &str = "s3://backups/r&d/ring é+1";
const FLAGS: [&str; 5] = ["--backup-to", DESTINATION, "--backup-every", "2s", "--backup-continuous=false"];
const TIMEOUT: Duration = Duration::from_secs(150);

type Env<'a> = &'a [(&'a str, &'a str)];

pub(crate) fn missing() -> Option<String> {
    s3::missing()
        .or_else(crate::clocks::missing)
        .or_else(|| output(Command::new("age").arg("--version")).err())
}

/// Polls rarely, because each check starts a process.
pub(super) fn eventually<T>(what: &str, mut check: impl FnMut() -> Res<T>) -> Res<T> {
    until(what, TIMEOUT, || check().inspect_err(|_| std::thread::sleep(Duration::from_millis(500))))
}

pub(super) fn kvnode(env: Env<'_>, args: &[&str]) -> Res<Json> {
    let out = cli::run_with(&[args, &["-o", "json", "--timeout=30s"]].concat(), env)?;
    ensure(matches!(out.code, Some(0 | 8)), || format!("{args:?}: {out:?}"))?;
    serde_json::from_str(&out.stdout).map_err(text)
}

fn refused(env: Env<'_>, args: &[&str], code: &str) -> Res<()> {
    let result = kvnode(env, args);
    ensure(result.as_ref().is_err_and(|e| e.contains(code)), || format!("expected {code}: {result:?}"))
}

fn field<'a>(json: &'a Json, name: &str) -> &'a str {
    json[name].as_str().unwrap_or_default()
}

fn backups(env: Env<'_>) -> Res<Vec<Json>> {
    Ok(kvnode(env, &["backup", "list", DESTINATION])?["backups"].as_array().cloned().unwrap_or_default())
}

/// Waits until the newest backup has this many keys, and returns its entry in the list.
fn wait_saved(env: Env<'_>, keys: u64) -> Res<Json> {
    let mut checked = Json::Null;
    eventually(&format!("a backup has {keys} keys"), || {
        checked = backups(env)?.pop().filter(|newest| *newest != checked).ok_or("there is no new backup")?;
        let found = kvnode(env, &["backup", "verify", field(&checked, "file")])?;
        ensure(found["keys"] == keys, || found.to_string()).map(|()| checked.clone())
    })
}

fn wait_finding(endpoint: &str, part: &str, is_expected: bool) -> Res<()> {
    eventually(&format!("whether {endpoint} reports \"{part}\" is {is_expected}"), || {
        let findings = harness::grpc::status(endpoint)?.findings.join("\n");
        ensure(findings.contains(part) == is_expected, || findings)
    })
}

fn wait_no_parts(s3: &S3) -> Res<()> {
    eventually("no parts are left", || {
        let (objects, uploads) = (s3.objects()?, s3.open_uploads()?);
        let files = objects.iter().filter(|key| key.contains(".backup")).count();
        // Each backup has its receipt.
        ensure(uploads.is_empty() && files == 2 * backups(&s3.env())?.len(), || {
            format!("{objects:?}, {uploads:?}")
        })
    })
}

/// Writes six keys that together need two parts.
fn fill(ring: &Ring) -> Res<()> {
    let (state, client) = (RandomState::new(), ring.client([0]).deadline(TIMEOUT));
    let value = Value::bytes(&(0..120_000).flat_map(|n| state.hash_one(n).to_le_bytes()).collect::<Vec<_>>());
    block_on(async {
        let kv = client.connect().await.map_err(text)?;
        for n in 0..6 {
            kv.put(&format!("large/{n}"), value.clone()).await.map_err(text)?;
        }
        Ok(())
    })
}

pub(crate) fn wrong_settings() -> Res<()> {
    let s3 = S3::start(loopback(9))?;
    for (wrong, finding) in [
        (("AWS_SECRET_ACCESS_KEY", "wrong"), "correct AWS_ACCESS_KEY_ID"),
        (("AWS_ACCESS_KEY_ID", "wrong"), "correct AWS_ACCESS_KEY_ID"),
        (("KVNODE_BACKUP_TO", "s3://missing/ring"), "create the bucket"),
    ] {
        let node = Ring::processes(1)
            .env(&s3.env())
            .env(&[("KVNODE_BACKUP_TO", DESTINATION), wrong])
            .start_node()?;
        wait_finding(&node.endpoint(), finding, true)?;
        wait_finding(&node.endpoint(), "awaits a restore", true)?;
        kvnode(&[], &["open", "--endpoint", &node.endpoint()])?;
        cli::put(&node.endpoint(), "k", "v")?;
        wait_finding(&node.endpoint(), "the last backup failed", true)?;
        ensure(!node.log().contains(s3.env()[2].1) && !node.log().contains("X-Amz"), || node.log())?;
    }
    ensure(s3.objects()?.is_empty(), || "something was written".to_owned())
}

pub(crate) fn faults() -> Res<()> {
    let s3 = S3::start(loopback(9))?;
    let (env, proxy) = (s3.env(), S3Proxy::start(s3.addr())?);
    let nodes = Ring::processes(3).flags(&FLAGS).env(&env).env(&[("AWS_ENDPOINT_URL", &proxy.url)]);
    let mut ring = nodes.start_durable(&scratch("data")?)?;
    fill(&ring)?;
    wait_saved(&env, 6)?;
    let earlier = backups(&env)?;
    for (rule, finding) in [
        (("PUT", "partNumber=2", S3Fault::Refuse(503, "SlowDown")), "throttles"),
        (("PUT", "partNumber=2", S3Fault::Refuse(507, "XMinioStorageFull")), "free some space"),
        (("PUT", "partNumber=2", S3Fault::Hang), "did not answer within"),
    ] {
        proxy.set(Some(rule));
        cli::put(&ring.endpoint(0), "failing", finding)?;
        ring.endpoints().iter().try_for_each(|endpoint| wait_finding(endpoint, finding, true))?;
    }
    proxy.set(Some(("GET", ".backup?", S3Fault::Corrupt)));
    wait_finding(&ring.endpoint(0), "the new backup is damaged", true)?;
    wait_no_parts(&s3)?;
    ensure(backups(&env)? == earlier, || "the failures have changed the backups".to_owned())?;
    proxy.set(None);
    let saved = wait_saved(&env, 7)?;
    wait_finding(&ring.endpoint(1), "backup", false)?;

    // The node that took the last backup takes the next one too, and dies in it.
    proxy.set(Some(("PUT", "partNumber=2", S3Fault::Hang)));
    cli::put(&ring.endpoint(0), "last", "v")?;
    eventually("an upload hangs", || ensure(proxy.was_hit() && s3.open_uploads()?.len() == 1, String::new))?;
    let uploader = ring
        .nodes()
        .position(|node| node.log().contains(field(&saved, "file")))
        .ok_or("no node logged it")?;
    ring.take(uploader)?.kill()?;
    let survivor = ring.endpoint((uploader + 1) % 3);
    wait_finding(&survivor, &format!("failed at {}:14195: the node stopped", ring.ip(uploader)), true)?;
    proxy.set(None);
    wait_saved(&env, 8)?;
    wait_finding(&survivor, "backup", false)?;
    wait_no_parts(&s3)?;
    ensure(backups(&env)?.starts_with(&earlier), || "an earlier backup is lost".to_owned())
}

pub(crate) fn wrong_clocks() -> Res<()> {
    let (s3, library) = (S3::start(loopback(9))?, crate::clocks::libfaketime()?);
    let (env, data) = (s3.env(), harness::binary::empty_scratch("data")?);
    for (keys, shift) in [(1, "+1d"), (2, "-1d"), (3, "+0d")] {
        let clock = [
            ("LD_PRELOAD", &*library.to_string_lossy()),
            ("FAKETIME", shift),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        let plan = Ring::processes(1).program(debug_kvnode()?).flags(&FLAGS).env(&env).env(&clock);
        let node = plan.flags(&["--data-dir", &data.to_string_lossy()]).start_node()?;
        cli::put(&node.endpoint(), &format!("at {shift}"), "v")?;
        wait_saved(&env, keys)?;
        wait_finding(&node.endpoint(), "backup", false)?;
        ensure(kvnode(&env, &["backup", "verify", DESTINATION])?["keys"] == keys, || {
            "it is not the newest".to_owned()
        })?;
    }
    let all = backups(&env)?;
    ensure(field(&all[0], "time") > field(&all[1], "time"), || format!("no clock was off: {all:?}"))?;
    refused(&env, &["backup", "verify", DESTINATION, "--at", "1h"], "KV-BAK-023")
}

/// Adds a secret, promotes it, waits for its first backup, and retires the first.
fn rotate(env: Env<'_>, newest: &Json) -> Res<()> {
    kvnode(env, &["secret", "add"])?;
    let listed = kvnode(env, &["secret", "list"])?;
    let id = |index: usize| listed["ids"][index].as_str().unwrap_or_default();
    kvnode(env, &["secret", "promote", id(1)])?;
    eventually("the new key gets a backup", || ensure(backups(env)?.last() != Some(newest), String::new))?;
    kvnode(env, &["secret", "retire", id(0)]).map(drop)
}

pub(crate) fn total_loss() -> Res<()> {
    let (s3, folder) = (S3::start(loopback(9))?, harness::binary::empty_scratch("files")?);
    let [secret, other, keys, copy, plain] = ["secret", "other", "keys", "copy", "plain"]
        .map(|name| folder.join(name).to_string_lossy().into_owned());
    [&secret, &other].iter().try_for_each(|file| kvnode(&[], &["secret", "new", file]).map(drop))?;
    let (of_node, endpoint) =
        ([&s3.env()[..], &[("KVNODE_SECRET_FILE", &*secret)]].concat(), loopback(2).to_string());
    let env = &[&of_node[..], &[("KVNODE_ENDPOINT", &*endpoint)]].concat();
    let plan = Ring::processes(1).flags(&FLAGS).env(&of_node);

    let lost = plan.spawn_nodes()?;
    eventually("the ring serves", || {
        kvnode(env, &["get", "k"]).err().filter(|e| e.contains("Some(3)")).ok_or_else(String::new)
    })?;
    let user = cli::run_with(&["user", "add", "shop", "--read", "k", "--credential"], env)?;
    kvnode(env, &["put", "k", "before the rotation"])?;
    let before = wait_saved(env, 1)?;
    rotate(env, &before)?;
    eventually("the new secret is in use", || kvnode(env, &["put", "later", "after the rotation"]))?;
    wait_saved(env, 2)?;
    drop(lost);

    refused(&s3.env(), &["backup", "verify", DESTINATION], "no secret was given")?;
    refused(env, &["backup", "verify", DESTINATION, "--secret-file", &other], "no line of the secret")?;
    let name = field(&before, "file").rsplit('/').next().unwrap_or_default();
    s3.curl(&format!("backups/r%26d/ring%20%C3%A9%2B1/{name}"), &["-o", &copy])?;
    std::fs::write(&keys, cli::run_with(&["secret", "backup-keys"], env)?.stdout).map_err(text)?;
    output(Command::new("age").args(["--decrypt", "--identity", &keys, "--output", &plain, &copy]))?;
    let (by_age, by_kvnode) =
        (kvnode(&[], &["backup", "verify", &plain])?, kvnode(env, &["backup", "verify", &copy])?);
    ensure(by_age["sha256"] == by_kvnode["sha256"] && by_age["users"] == 1, || {
        format!("{by_age}, {user:?}")
    })?;

    let _restored = plan.spawn_nodes()?;
    eventually("the backup is restored", || {
        kvnode(env, &["restore", DESTINATION, "--at", field(&before, "time")])
    })?;
    let credential = cli::run_with(&["secret", "credential", "--token", &user.stdout], env)?.stdout;
    let of_user = [("KVNODE_ENDPOINT", &*endpoint), ("KVNODE_TOKEN", &*credential)];
    let read = kvnode(&of_user, &["get", "k"])?;
    ensure(read["value"] == "before the rotation", || read.to_string())?;
    let imported = kvnode(env, &["import", DESTINATION, "--ring", field(&before, "ring")])?;
    ensure(imported["created"] == 1, || imported.to_string())
}
