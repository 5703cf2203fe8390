//! Backups on request, encrypted manual ones, rehearsals, and the mistakes that must not displace a backup.

use super::site::{SECRET, Site};
use crate::common::folder::curl;
use crate::common::launch::{self, wait};
use harness::address::{address, addresses};
use serde_json::Value as Json;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::Stdio;
use std::time::Duration;

const TO_DIRECTORY: &str = "--backup-to backups";

fn site() -> Site {
    let site = Site::new();
    fs::create_dir(site.0.path("backups")).unwrap();
    site
}

fn json(text: &str) -> Json {
    serde_json::from_str(text).unwrap()
}

/// The command exits with 0, and prints JSON.
fn offline(site: &Site, line: &str) -> Json {
    json(&site.run(&format!("{line} {SECRET} -o json")).ok())
}

#[test]
fn a_requested_backup_has_the_last_write() {
    let site = site();
    let node = site.node(&format!("{TO_DIRECTORY} --backup-continuous=false"));
    site.root(&node, "backup --now").fails(9, "never held any data");
    site.add_shop(&node);
    site.at(&node, "backup --now --token-file shop.credential").fails(7, "KV-ACC-003");
    let saved = ["a", "b", ""].map(|key| {
        if !key.is_empty() {
            site.root(&node, &format!("put {key} v")).ok();
        }
        json(&site.root(&node, "backup --now -o json").ok())
    });
    let newest = offline(&site, "backup verify backups");
    assert!(newest["keys"] == 2 && newest["file"] == saved[1]["file"], "{newest}");
    assert!(saved[2]["unchanged"] == true && saved[2]["file"] == saved[1]["file"], "{saved:?}");

    fs::rename(site.0.path("backups"), site.0.path("unmounted")).unwrap();
    site.root(&node, "backup --now").fails(9, "check that the directory exists");
}

#[test]
fn a_manual_backup_of_a_ring_with_a_secret_is_unencrypted_only_on_request() {
    let site = site();
    let node = site.node("");
    site.root(&node, "put k v --collection jobs").ok();
    site.root(&node, "backup --now").fails(2, "no --backup-to");
    site.at(&node, "backup file --encrypt").fails(2, "needs the ring's secret");
    for target in ["file", "file", "backups", "jobs --collection jobs"] {
        site.root(&node, &format!("backup {target}")).ok();
    }
    let line = format!("backup - {SECRET} --endpoint {}", node.endpoint());
    fs::write(site.0.path("piped"), site.0.kvnode().args(line.split(' ')).output().unwrap().stdout).unwrap();
    for source in ["file", "backups", "jobs", "piped"] {
        site.run(&format!("backup verify {source}")).fails(9, "no secret was given");
        assert_eq!(offline(&site, &format!("backup verify {source}"))["collection_keys"], 1);
    }

    site.write("job.credential", &site.secret(&format!("credential --token {}", site.secret("root-token"))));
    site.at(&node, "backup plain --token-file job.credential").fails(2, "--unencrypted");
    site.at(&node, "backup file --unencrypted --token-file job.credential").fails(4, "KV-BAK-024");
    site.at(&node, "backup plain --unencrypted --token-file job.credential").ok();
    site.run("backup verify plain").ok();
}

#[test]
fn keep_counts_encrypted_backups_and_the_unencrypted_ones_before_them() {
    let site = site();
    let node = site.node("");
    site.root(&node, "put k v --collection jobs").ok();
    let mut kept = Vec::new();
    for part in ["", "--collection jobs"] {
        let saved = ["--unencrypted", "", ""].map(|flag| {
            json(&site.root(&node, &format!("backup backups --keep 1 {part} {flag} -o json")).ok())
        });
        kept.push(site.0.path(saved[2]["file"].as_str().unwrap()));
    }
    assert_eq!(fs::read_dir(site.0.path("backups")).unwrap().count(), 2);
    assert!(kept.iter().all(|file| fs::read(file).unwrap().starts_with(b"age-encryption.org/")));
    assert_eq!(offline(&site, "backup verify backups")["collection_keys"], 1);
}

#[test]
#[ignore = "slow, but in the gate"]
fn the_dashboard_downloads_encrypted_backups() {
    let site = site();
    let node = site.node("");
    site.root(&node, "put k v --collection jobs").ok();
    site.write("ca.pem", &site.secret("ca"));
    let login = format!("Authorization: Bearer {}", site.secret("root-token"));
    for route in ["backup", "collections/backup?collection=jobs"] {
        let url = format!("https://{}/ui/api/{route}", node.endpoint());
        let downloaded = curl(&site.0, &["-f", "-X", "POST", "-H", &login, "-o", "downloaded", &url]);
        assert_eq!(downloaded.0, Some(0), "{downloaded:?}");
        site.run("backup verify downloaded").fails(9, "no secret was given");
        assert_eq!(offline(&site, "backup verify downloaded")["collection_keys"], 1);
    }
}

#[test]
#[ignore = "slow"]
fn a_rehearsal_serves_the_old_data_and_touches_nothing() {
    let (site, service) = (site(), TcpListener::bind((address(), 0)).unwrap());
    let node = site.node(TO_DIRECTORY);
    site.add_shop(&node);
    site.root(&node, "put shop/k old").ok();
    site.write("ca.pem", &site.secret("ca"));
    let bearer = format!("Bearer {}", site.secret("root-token"));
    let check = format!(
        r#"{{"Name": "web", "Check": {{"TCP": "{}", "Interval": "1s"}}}}"#,
        service.local_addr().unwrap()
    );
    let url = format!("https://{}/v1/agent/service/register", node.endpoint());
    let registered =
        curl(&site.0, &["-f", "-X", "PUT", "-H", &format!("Authorization: {bearer}"), "-d", &check, &url]);
    assert_eq!(registered.0, Some(0), "{registered:?}");
    service.set_nonblocking(true).unwrap();
    wait("the ring runs the check", || service.accept().is_ok());
    let headers = [("authorization", &*bearer), ("content-type", "application/json")];
    let saved = site.0.https(&node, None, "/ui/api/backup/save", &headers, Some("{}")).unwrap().body;
    let ip = node.ip();
    node.kill().unwrap();
    while service.accept().is_ok() {}

    let (files, production) =
        (|| fs::read_dir(site.0.path("backups")).unwrap().count(), TcpListener::bind((ip, 14195)).unwrap());
    let (before, mut command) = (files(), site.0.kvnode());
    command.args(format!("restore backups --rehearse --keep-running -o json {SECRET}").split(' '));
    command.envs([
        ("KVNODE_JOIN", &*ip.to_string()),
        ("KVNODE_BACKUP_TO", "backups"),
        ("KVNODE_DATA_DIR", "data"),
    ]);
    let (mut rehearsal, mut line) = (command.stdout(Stdio::piped()).spawn().unwrap(), String::new());
    BufReader::new(rehearsal.stdout.take().unwrap()).read_line(&mut line).unwrap();
    let report = json(&line);
    let read = |login: &str| {
        site.run(&format!("get shop/k --endpoint {} {login}", report["endpoint"].as_str().unwrap()))
    };
    let (of_user, of_stranger) = (read("--token-file shop.credential"), read("--ca-file ca.pem"));
    std::thread::sleep(Duration::from_secs(4));
    harness::daemon::signal("INT", &[rehearsal.id()]).unwrap();
    assert!(rehearsal.wait().unwrap().success());
    assert_eq!((of_user.ok().as_str(), of_stranger.code), ("old", Some(7)));
    assert!(
        report["file"] == json(&saved)["file"] && report["age_seconds"].is_u64() && report["keys"] == 1,
        "{report}"
    );
    production.set_nonblocking(true).unwrap();
    assert!(service.accept().is_err() && production.accept().is_err());
    assert!(files() == before && !site.0.path("data").exists());
}

#[test]
#[ignore = "slow"]
fn a_copy_of_the_ring_is_reported_until_the_original_takes_over() {
    let (site, [ip, other_ip]) = (site(), addresses());
    let start = |ip, directory: &str| {
        let node = site
            .nodes(&[ip], &format!("{SECRET} {TO_DIRECTORY} --data-dir {directory}"))
            .spawn_node(0)
            .unwrap();
        site.wait_ready(&node, SECRET);
        node
    };
    let save = |node: &_, key: &str| {
        site.root(node, &format!("put {key} v")).ok();
        site.root(node, "backup --now")
    };
    let original = start(ip, "data");
    save(&original, "early").ok();
    original.kill().unwrap();
    let mut copying = std::process::Command::new("cp");
    assert!(
        copying.arg("-a").args(["data", "copy"].map(|name| site.0.path(name))).status().unwrap().success()
    );
    let original = start(ip, "data");
    save(&original, "late").ok();
    original.kill().unwrap();

    let copy = start(other_ip, "copy");
    save(&copy, "test").fails(0, "two copies of this ring");
    site.wait_status(&copy, "--take-over");
    copy.kill().unwrap();
    site.run(&format!("restore backups --rehearse {SECRET}")).fails(2, "two copies of the ring");
    let original = start(ip, "data");
    assert_eq!(site.root(&original, "backup --now --take-over").err, "");
    assert_eq!(offline(&site, "restore backups --rehearse")["keys"], 2);
    site.root(&original, "backup backups --unencrypted").fails(0, "is not encrypted");
}

#[test]
#[ignore = "slow"]
fn a_lost_backup_key_is_a_finding_and_a_retired_one_supplies_no_restore() {
    let site = site();
    let (node, old) = (site.node(TO_DIRECTORY), site.id());
    site.root(&node, "put k v").ok();
    let file = || json(&site.root(&node, "backup --now -o json").ok())["file"].as_str().unwrap().to_owned();
    let (before, new) = (file(), site.secret("add"));
    site.secret(&format!("promote {new}"));
    site.wait_status(&node, &format!("secret {new} in use"));
    file();
    site.secret(&format!("retire {old}"));
    let planted = site.0.path(&before.replacen("-000000", "-900000", 1));
    fs::copy(site.0.path(&before), &planted).unwrap();
    site.run(&format!("backup verify backups {SECRET}")).fails(2, "retired key");
    fs::remove_file(planted).unwrap();

    let whole = site.read("ring.secret");
    site.write("ring.secret", whole.lines().next().unwrap());
    wait("the loss is noticed", || {
        site.root(&node, "backup --now").err.contains("the secret cannot decrypt")
    });
    site.wait_status(&node, "the secret cannot decrypt");
    site.write("ring.secret", &whole);
    wait("the finding ends", || site.root(&node, "backup --now").err.is_empty());
}

#[test]
#[ignore = "slow"]
fn every_node_reports_the_backup_faults_of_the_others() {
    let site = site();
    let good = site.node(TO_DIRECTORY);
    let join = |flags: &str| {
        let node =
            site.nodes(&[address()], &format!("{SECRET} {flags}")).spawn_joining(0, &[good.ip()]).unwrap();
        site.wait_ready(&node, SECRET);
        node
    };
    site.root(&good, "put k v").ok();
    let (unmounted, without) = (join("--backup-to missing"), join("--await-restore"));
    for node in [&good, &without] {
        site.wait_status(node, &format!("{} cannot use the destination of backups", unmounted.endpoint()));
    }
    fs::rename(site.0.path("backups"), site.0.path("away")).unwrap();
    site.root(&unmounted, "backup --now").fails(9, "missing");
    site.wait_status(&without, "the last backup failed at");

    without.wait_log("--await-restore has no effect", launch::TIMEOUT).unwrap();
    site.root(&good, "backup file").ok();
    site.root(&without, "restore file").fails(4, "kvnode leave --endpoint");
}
