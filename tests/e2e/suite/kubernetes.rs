//! The Kubernetes manifest matches the schemas, and its commands and probes work against a node.

pub(crate) mod update;

use crate::deployment::Target;
use crate::users_file::create_login;
use harness::address::loopback;
use harness::poll::{ensure, until};
use harness::process::{CLIENT_PORT, Node, READY_WITHIN};
use harness::python::{MANIFESTS, interpreter, run};
use harness::{Res, Ring, binary, cli, grpc, http};
use serde_json::Value;
use std::net::SocketAddr;

/// The oldest supported Kubernetes version.
const OLDEST: &str = "1.30";
/// The README's command that precedes scaling down.
const LEAVE: [&str; 5] = ["/kvnode", "leave", "--local", "--timeout", "10m"];

fn texts(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Validates the manifest and returns the pod's variables and probes.
fn pod() -> Res<Value> {
    let (script, file) = ("tests/e2e/suite/manifest.py", "deploy/kubernetes/kvnode.yaml");
    let file = binary::workspace().join(file).to_string_lossy().into_owned();
    let output = run(&interpreter(MANIFESTS)?, &binary::workspace().join(script), &[&file, OLDEST])?;
    serde_json::from_str(&output).map_err(|e| format!("{script}: {e}: {output}"))
}

/// The path of an empty data directory.
fn new_volume(last: u8) -> Res<String> {
    let volume = binary::scratch(&format!("volume-{last}"))?;
    std::fs::remove_dir_all(&volume).map_err(|e| format!("{}: {e}", volume.display()))?;
    Ok(volume.to_string_lossy().into_owned())
}

/// Runs processes with the pods' variables, and with addresses in place of their names. A pod that waits for
/// the others is live but not ready. A pod that has left comes back with its old volume, as after scaling
/// down and up.
pub(crate) fn manifest() -> Res<()> {
    let spec = pod()?;
    let variables = spec["variables"].as_object().ok_or("the pod has no variables")?;
    let join = [2, 3, 4].map(|last| loopback(last).to_string()).join(",");
    let start = |last: u8, volume: &str| {
        let own = loopback(last).to_string();
        let mut env: Vec<(&str, &str)> =
            variables.iter().map(|(name, value)| (name.as_str(), value.as_str().unwrap_or(&own))).collect();
        env.extend([("JOIN_IP", join.as_str()), ("KVNODE_DATA_DIR", volume)]);
        Node::spawn_without_listen(loopback(last), &[], &env)
    };
    let probe = |node: &Node, expected: [u16; 2]| {
        texts(&spec["probes"]).into_iter().zip(expected).try_for_each(|(path, expected)| {
            let (status, body) = http::get(SocketAddr::from((node.ip(), CLIENT_PORT)), path)?;
            ensure(status == expected, || format!("{path} gives {status}: {body}"))
        })
    };
    let first = start(2, &new_volume(2)?)?;
    Target::at(&first.endpoint()).creates_no_ring()?;
    probe(&first, [503, 200])?;
    let volume = new_volume(4)?;
    let (_second, third) = (start(3, &new_volume(3)?)?, start(4, &volume)?);
    let last = Target::at(&third.endpoint());
    last.wait_fully_replicated()?;
    probe(&third, [200, 200])?;
    last.succeeds(&["put", "greeting", "hello"])?;

    last.succeeds(&["leave", "--timeout", "1m"])?;
    until("a pod that has left is live but not ready", READY_WITHIN, || probe(&third, [503, 200]))?;
    third.leave()?;
    until("two are left", READY_WITHIN, || grpc::sees_members(&first.endpoint(), 2))?;
    let _third = start(4, &volume)?;
    last.wait_durable_with_greeting()
}

/// Makes the files of the secret as the README does. The certificate names the service, and no pod's address.
fn make_secret(login_file: &str, token_file: &str) -> Res<String> {
    let directory = binary::empty_scratch("kubernetes-secret")?;
    let dir = directory.to_string_lossy().into_owned();
    cli::json(&["certs", "authority", "--dir", &dir, "--force"])?;
    cli::json(&["certs", "node", "kvnode", "--dir", &dir, "--force"])?;
    let token = create_login(&directory.join(login_file))?;
    std::fs::write(directory.join(token_file), token).map_err(|e| format!("{dir}: {e}"))?;
    Ok(dir)
}

/// The probes and `leave` run with nothing but the pod's environment, against mutual TLS and users.
pub(crate) fn secured() -> Res<()> {
    let spec = pod()?;
    secured_by(&spec, "root_token_variables", &make_secret("root.token", "root.token")?)?;
    secured_by(&spec, "secure_variables", &make_secret("users.toml", "token")?)
}

fn secured_by(spec: &Value, patch: &str, secret: &str) -> Res<()> {
    let variables = spec[patch].as_object().ok_or("the patch has no variables")?;
    let mounted = |value: &Value| value.as_str().unwrap_or_default().replace("/secrets", secret);
    let variables: Vec<(&str, String)> =
        variables.iter().map(|(name, v)| (name.as_str(), mounted(v))).collect();
    let addresses = [2, 3].map(|last| loopback(last).to_string());
    let [stays, goes] = addresses.each_ref().map(|own| {
        let mut env: Vec<(&str, &str)> = variables.iter().map(|(name, v)| (*name, v.as_str())).collect();
        env.extend([("KVNODE_TLS", "mutual"), ("LISTEN_ADDRESS", own), ("JOIN_IP", &addresses[0])]);
        env
    });
    let _first = Node::spawn_without_listen(loopback(2), &["--data-dir", &new_volume(2)?], &stays)?;
    let second = Node::spawn_without_listen(loopback(3), &["--data-dir", &new_volume(3)?], &goes)?;
    let succeeds = |words: &[&str], env: &[(&str, &str)]| {
        let out = cli::run_with(&words[1..], env)?;
        ensure(out.code == Some(0), || format!("{words:?} gave {out:?}")).map(|()| out.stdout)
    };
    let (readiness, liveness) = (texts(&spec["secure_probes"][0]), texts(&spec["secure_probes"][1]));
    until("the pod is ready", READY_WITHIN, || succeeds(&readiness, &goes))?;
    succeeds(&LEAVE, &goes)?;
    until("the other one is alone", READY_WITHIN, || {
        let status = succeeds(&["/kvnode", "status", "--local"], &stays)?;
        ensure(status.starts_with("1 node,"), || status)
    })?;
    until("a pod that has left is not ready", READY_WITHIN, || {
        ensure(succeeds(&readiness, &goes).is_err(), || "it is ready".to_owned())
    })?;
    succeeds(&liveness, &goes)?;
    // The probe no longer trusts the node. A restart would not help.
    cli::json(&["certs", "authority", "--dir", secret, "--force"])?;
    succeeds(&liveness, &goes)?;
    cli::json(&["certs", "node", "kvnode", "--dir", secret, "--force"])?;
    second.signal("STOP")?;
    let probe = [&liveness[..], &["--timeout", "500ms"]].concat();
    ensure(succeeds(&probe, &goes).is_err(), || "a node that hangs passes the liveness probe".to_owned())
}

/// The backup manifest fits the schemas, and its container's command saves a backup into the mounted volume.
pub(crate) fn cron_job() -> Res<()> {
    let script = binary::workspace().join("tests/e2e/suite/cron_job.py");
    let file = binary::workspace().join("deploy/kubernetes/backup.yaml");
    let output = run(&interpreter(MANIFESTS)?, &script, &[&file.to_string_lossy(), OLDEST])?;
    let job: Value = serde_json::from_str(&output).map_err(|e| format!("{e}: {output}"))?;

    let node = Ring::single(loopback(2)).join(&[loopback(2)])?;
    until("the node serves", READY_WITHIN, || Target::at(&node.endpoint()).succeeds(&["put", "k", "v"]))?;
    let volume = new_volume(2)?;
    std::fs::create_dir(&volume).map_err(|e| format!("{volume}: {e}"))?;
    let mounted = |word| if job["mount"] == word { volume.as_str() } else { word };
    let command: Vec<&str> = texts(&job["command"]).into_iter().skip(1).map(mounted).collect();
    let out = cli::run_with(&command, &[("KVNODE_ENDPOINT", &node.endpoint())])?;
    ensure(out.code == Some(0), || format!("{command:?} gave {out:?}"))?;

    let files: Vec<_> = std::fs::read_dir(&volume).map_err(|e| e.to_string())?.flatten().collect();
    let [saved] = files.as_slice() else { return Err(format!("the volume has {files:?}")) };
    cli::json(&["backup", "verify", &saved.path().to_string_lossy()]).map(drop)
}
