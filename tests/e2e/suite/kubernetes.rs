//! The Kubernetes manifest matches the schemas, and its commands and probes work against a node.

use crate::users_file::user;
use harness::poll::{ensure, until};
use harness::process::{CLIENT_PORT, Node, READY_WITHIN, loopback, start_ring};
use harness::python::{MANIFESTS, interpreter, run};
use harness::{Res, binary, cli, grpc, http};
use serde_json::Value;
use std::net::SocketAddr;

/// The oldest supported Kubernetes version.
const OLDEST: &str = "1.25";

fn texts(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().filter_map(Value::as_str).collect()
}

/// Validates the manifest and returns the pod's variables, probes and hooks.
fn pod() -> Res<Value> {
    let (script, file) = ("tests/e2e/suite/manifest.py", "deploy/kubernetes/kvnode.yaml");
    let file = binary::workspace().join(file).to_string_lossy().into_owned();
    let told = run(&interpreter(MANIFESTS)?, &binary::workspace().join(script), &[&file, OLDEST])?;
    serde_json::from_str(&told).map_err(|e| format!("{script}: {e}: {told}"))
}

/// Runs the pod's probes and preStop hook against a real node.
pub(crate) fn manifest() -> Res<()> {
    let told = pod()?;
    let help = cli::run(&["--help"])?.stdout;
    for variable in texts(&told["variables"]) {
        ensure(help.contains(variable), || format!("{variable} is no setting"))?;
    }
    let nodes = start_ring(2)?;
    let (stays, goes) = (&nodes[0], &nodes[1]);
    for path in texts(&told["probes"]) {
        let (status, body) = http::get(SocketAddr::from((goes.ip(), CLIENT_PORT)), path)?;
        ensure(status == 200, || format!("{path} gives {status}: {body}"))?;
    }
    let words = texts(&told["before_stop"]);
    ensure(words.first() == Some(&"/kvnode"), || format!("the image has no {words:?}"))?;
    let left = cli::run(&[&words[1..], &["--endpoint", &goes.endpoint()]].concat())?;
    ensure(left.code == Some(0), || format!("{words:?} gave {left:?}"))?;
    until("the other one is alone", READY_WITHIN, || grpc::sees_members(&stays.endpoint(), 1))
}

/// Makes the files of the secret as the README does. The certificate names the service, and no pod's address.
fn make_secret() -> Res<String> {
    let directory = binary::scratch("kubernetes-secret")?;
    let dir = directory.to_string_lossy().into_owned();
    cli::json(&["certs", "authority", "--dir", &dir, "--force"])?;
    cli::json(&["certs", "node", "kvnode", "--dir", &dir, "--force"])?;
    let users = directory.join("users.toml");
    std::fs::write(&users, "").map_err(|e| format!("{dir}: {e}"))?;
    let token = user(&users, &["add", "pods", "--administer"])?;
    std::fs::write(directory.join("token"), token).map_err(|e| format!("{dir}: {e}"))?;
    Ok(dir)
}

/// The probes and the preStop hook run with nothing but the pod's environment, against mutual TLS and users.
pub(crate) fn secured() -> Res<()> {
    let (told, secret) = (pod()?, make_secret()?);
    let variables = told["secure_variables"].as_object().ok_or("the patch has no variables")?;
    let mounted = |value: &Value| value.as_str().unwrap_or_default().replace("/secrets", &secret);
    let variables: Vec<(&str, String)> =
        variables.iter().map(|(name, v)| (name.as_str(), mounted(v))).collect();
    let addresses = [2, 3].map(|last| loopback(last).to_string());
    let [stays, goes] = addresses.each_ref().map(|own| {
        let mut env: Vec<(&str, &str)> = variables.iter().map(|(name, v)| (*name, v.as_str())).collect();
        env.extend([("KVNODE_TLS", "mutual"), ("LISTEN_ADDRESS", own), ("JOIN_IP", &addresses[0])]);
        env
    });
    let _first = Node::start_with(loopback(2), &[], &stays)?;
    let second = Node::start_with(loopback(3), &[], &goes)?;
    let succeeds = |words: &[&str], env: &[(&str, &str)]| {
        let out = cli::run_with(&words[1..], env)?;
        ensure(out.code == Some(0), || format!("{words:?} gave {out:?}")).map(|()| out.stdout)
    };
    let (readiness, liveness) = (texts(&told["secure_probes"][0]), texts(&told["secure_probes"][1]));
    until("the pod is ready", READY_WITHIN, || succeeds(&readiness, &goes))?;
    succeeds(&texts(&told["before_stop"]), &goes)?;
    until("the other one is alone", READY_WITHIN, || {
        let status = succeeds(&["/kvnode", "status", "--local"], &stays)?;
        ensure(status.starts_with("1 node,"), || status)
    })?;
    until("a pod that has left is not ready", READY_WITHIN, || {
        ensure(succeeds(&readiness, &goes).is_err(), || "it is ready".to_owned())
    })?;
    succeeds(&liveness, &goes)?;
    // The probe no longer trusts the node. A restart would lose data, and would not help.
    cli::json(&["certs", "authority", "--dir", &secret, "--force"])?;
    succeeds(&liveness, &goes)?;
    cli::json(&["certs", "node", "kvnode", "--dir", &secret, "--force"])?;
    second.signal("STOP")?;
    let probe = [&liveness[..], &["--timeout", "500ms"]].concat();
    ensure(succeeds(&probe, &goes).is_err(), || "a node that hangs passes the liveness probe".to_owned())
}
