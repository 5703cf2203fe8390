//! The files and commands that deploy a node give it the time to stop, use its volume, and publish no port by
//! accident.
#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use crate::networks::isolated;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A platform has to wait this much longer than `--stop-timeout`.
const EXIT_TIME: Duration = Duration::from_secs(10);

fn files_under(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flat_map(|entry| files_under(&entry.unwrap().path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

/// The deployments and the manual, each with its path. Continued lines are joined.
fn texts() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let paths =
        ["deploy", "docs", "examples", "README.md"].map(|name| files_under(&root.join(name))).concat();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path).ok()?.replace("\\\n", " ");
        Some((path.strip_prefix(root).unwrap().display().to_string(), text))
    };
    paths.into_iter().filter_map(read).collect()
}

/// The numbers that follow a setting.
fn seconds(text: &str, setting: &str) -> Vec<u64> {
    let number = |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    text.split(setting).skip(1).filter_map(number).collect()
}

/// The options of each `docker run` that starts a node.
fn docker_options(text: &str) -> Vec<String> {
    let options = |line: &str| {
        let (docker, command) = line.split_once(" run -")?;
        let is_docker = docker.ends_with("docker") || docker.contains("docker --host ");
        let command = is_docker.then_some(command)?.split(" #").next()?;
        let words: Vec<&str> = command.split_whitespace().collect();
        let image = words.iter().rposition(|word| *word == "kvnode")?;
        let is_node = words.get(image + 1).is_none_or(|word| word.starts_with('-'));
        is_node.then(|| words[..image].join(" "))
    };
    text.lines().filter_map(options).collect()
}

/// The seconds from the signal to the kill, for each way in which a file starts a node. Without a setting, it
/// is the platform's default.
fn grace_periods(path: &str, text: &str) -> Vec<u64> {
    let shortest =
        |text: &str, setting: &str, default: u64| seconds(text, setting).into_iter().min().unwrap_or(default);
    if path.ends_with(".yml") && text.contains("JOIN_IP")
        || text.contains("stop_grace_period: ") && !path.ends_with(".md")
    {
        vec![shortest(text, "stop_grace_period: ", 10)]
    } else if path.ends_with("templates/wait.yaml") {
        // This pod runs a command, and no node.
        Vec::new()
    } else if text.contains("volumeClaimTemplates:") || text.contains("terminationGracePeriodSeconds: ") {
        vec![shortest(text, "terminationGracePeriodSeconds: ", 30) - shortest(text, "sleep: { seconds: ", 0)]
    } else if path.ends_with(".service") && text.contains("kvnode --") {
        vec![shortest(text, "TimeoutStopSec=", 90)]
    } else {
        docker_options(text).iter().map(|options| shortest(options, "--stop-timeout ", 10)).collect()
    }
}

#[test]
fn every_deployment_waits_for_the_stop_timeout() {
    let needed = (dht::Config::default().stop_timeout + EXIT_TIME).as_secs();
    let mut checked = Vec::new();
    for (path, text) in texts() {
        for period in grace_periods(&path, &text) {
            assert!(period >= needed, "{path} kills a node after {period} s, but it may need {needed} s");
            checked.push(path.clone());
        }
    }
    for path in [
        "deploy/debian/files/kvnode.service",
        "deploy/docker-compose.yml",
        "deploy/kubernetes/kvnode.yaml",
        "deploy/three-hosts/README.md",
        "deploy/three-hosts/host",
        "deploy/three-hosts/stack.yml",
        "docs/guide/production.md",
    ] {
        assert!(checked.iter().any(|found| found == path), "no node was found in {path}: {checked:?}");
    }
}

#[test]
fn the_systemd_unit_has_a_writable_directory_for_the_members_file() {
    let unit = include_str!("../../../deploy/debian/files/kvnode.service");
    let value = |key: &str| unit.lines().find_map(|line| line.strip_prefix(key)).unwrap();
    let state = value("Environment=XDG_STATE_HOME=/var/lib/");
    assert!(state != "kvnode" && value("StateDirectory=").split(' ').any(|name| name == state), "{unit}");
}

#[test]
fn the_swarm_stack_stops_nodes_with_a_signal_that_may_be_repeated() {
    let (_, stack) = texts().into_iter().find(|(path, _)| path == "deploy/three-hosts/stack.yml").unwrap();
    assert!(stack.lines().any(|line| line.trim() == "stop_signal: SIGPWR"));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_with_the_variables_of_the_image_keeps_its_data_in_a_mounted_volume() {
    assert!(include_str!("../../../Dockerfile").contains(" KVNODE_DEFAULT_DATA_DIR=/data\n"));
    isolated(
        r#"
        mkdir volume data
        export KVNODE_DEFAULT_DATA_DIR="$(pwd -P)/data" WIRE_TEST_PARTITIONS=16 WIRE_TEST_SKIP_PROBATION=1
        # A bind mount within one file system has the device of its parent.
        mount --bind volume data
        "$0" &
        retry kvnode put greeting hello
        kill -KILL $!
        wait $! || true
        "$0" &
        retry kvnode healthcheck
        [ "$(kvnode get greeting)" = hello ]
        "#,
    );
}

#[test]
fn compose_publishes_its_ports_on_the_loopback_address_by_default() {
    let files = texts().into_iter().filter(|(path, _)| path.starts_with("deploy/docker-compose"));
    let text: String = files.map(|(_, text)| text).collect();
    let ports: Vec<&str> = text.lines().filter_map(|line| line.trim().strip_prefix("ports:")).collect();
    assert_eq!(ports.len(), 3);
    for list in ports {
        assert!(list.split(',').all(|port| port.contains("\"${PUBLISH_ADDRESS:-127.0.0.1}:")), "{list}");
    }
}

#[test]
fn three_hosts_publish_on_all_interfaces_only_with_a_login_or_on_request() {
    let mut published = 0;
    for (path, text) in texts().into_iter().filter(|(path, _)| path.starts_with("deploy/three-hosts/")) {
        let has_login = text.contains("/run/secrets/") || path.ends_with("/stack.open.yml");
        assert!(!path.ends_with(".yml") || text.contains("ports:") == has_login, "{path}");
        for port in text.split_whitespace().filter(|word| word.contains("8000:8000")) {
            assert!(port.contains(":8000:8000"), "{path} publishes {port}");
            published += 1;
        }
    }
    assert!(published > 0);
}
