//! An update of the manifest's pods, under the real API server and controllers. The test plays the kubelet,
//! and runs no container.

use crate::kube_apiserver::server::{self, ApiServer, TIMEOUT};
use harness::daemon::{Daemon, output};
use harness::poll::{ensure, until};
use harness::{Res, Ring, binary};
use serde_json::{Value, json};
use std::process::Command;

const KUBECONFIG: &str = "/run/kubeconfig";
const PODS: usize = 3;
const BAD_IMAGE: &str = "kvnode:bad";
const GOOD_IMAGE: &str = "kvnode:good";

pub(crate) fn missing() -> Option<String> {
    let absent = |program: &&str| output(Command::new(program).arg("--help")).err();
    ["kubectl", "kube-controller-manager"].iter().find_map(absent).or_else(crate::kube_apiserver::missing)
}

fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.env("KUBECONFIG", KUBECONFIG).env("KUBECACHEDIR", "/run/kube-cache");
    command.env("no_proxy", "*").env("NO_PROXY", "*");
    command
}

fn kubectl(args: &[&str]) -> Res<String> {
    output(command("kubectl").args(args))
}

fn deployed(name: &str) -> String {
    binary::workspace().join("deploy/kubernetes").join(name).display().to_string()
}

#[derive(Debug, PartialEq)]
struct Pod {
    name: String,
    uid: String,
    image: String,
    is_ready: bool,
}

fn pods() -> Res<Vec<Pod>> {
    let list = server::call("GET", "/api/v1/namespaces/default/pods", None, TIMEOUT)?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pod = |pod: &Value| Pod {
        name: text(&pod["metadata"]["name"]),
        uid: text(&pod["metadata"]["uid"]),
        image: text(&pod["spec"]["containers"][0]["image"]),
        is_ready: (pod["status"]["conditions"].as_array().into_iter().flatten())
            .any(|condition| condition["type"] == "Ready" && condition["status"] == "True"),
    };
    Ok(list["items"].as_array().into_iter().flatten().map(pod).collect())
}

/// Reports a pod as running, as its kubelet would.
fn report(name: &str, is_ready: bool) -> Res<()> {
    let status = if is_ready { "True" } else { "False" };
    let ready = json!({ "type": "Ready", "status": status, "lastTransitionTime": "2020-01-01T00:00:00Z" });
    let patch = json!({ "status": { "phase": "Running", "conditions": [ready] } }).to_string();
    kubectl(&["patch", "pod", name, "--subresource=status", "--patch", &patch]).map(drop)
}

fn set_image(image: &str) -> Res<()> {
    kubectl(&["set", "image", "statefulset/kvnode", &format!("kvnode={image}")]).map(drop)
}

fn install() -> Res<()> {
    kubectl(&["apply", "--filename", &deployed("kvnode.yaml")])?;
    wait_for_pods(PODS)
}

fn wait_for_pods(count: usize) -> Res<()> {
    until("the pods exist", TIMEOUT, || ensure(pods()?.len() == count, || "some are missing".to_owned()))
}

/// The manifest does not shrink a ring that was scaled up, and the script waits for a pod that was scaled
/// away.
fn check_scaling() -> Res<()> {
    let scale = |count: usize| kubectl(&["scale", "statefulset/kvnode", &format!("--replicas={count}")]);
    scale(PODS + 1)?;
    wait_for_pods(PODS + 1)?;
    let applied = kubectl(&["apply", "--server-side", "--filename", &deployed("kvnode.yaml")]);
    ensure(applied.as_ref().is_err_and(|e| e.contains(".spec.replicas")), || format!("{applied:?}"))?;

    // The finalizer keeps the pod terminating, as a long handover would.
    kubectl(&[
        "patch",
        "pod",
        "kvnode-3",
        "--patch",
        r#"{"metadata":{"finalizers":["kvnode.test/handover"]}}"#,
    ])?;
    scale(PODS)?;
    set_image("kvnode:next")?;
    let before = pods()?;
    let ran = output(command(&deployed("update-pods")).arg("5"));
    let after = pods()?;
    ensure(after == before && ran.as_ref().is_err_and(|e| e.contains("terminating: kvnode-3")), || {
        format!("{before:?} became {after:?}: {ran:?}")
    })
}

/// With one pod down, neither a new image nor the script stops another. A good image then reaches all pods,
/// one at a time.
pub(crate) fn keeps_a_quorum() -> Res<()> {
    let mut ring = Ring::namespaces(1)?.prepare()?;
    ring.secure()?;
    server::create_credentials(&ring)?;
    ring.start_missing()?;
    let _server = ApiServer::start(&ring)?;
    std::fs::write(KUBECONFIG, server::kubeconfig().to_string()).map_err(|e| e.to_string())?;
    let mut controllers = command("kube-controller-manager");
    controllers.args(["--kubeconfig", KUBECONFIG, "--leader-elect=false", "--secure-port=0"]);
    controllers.arg("--controllers=statefulset,disruption,serviceaccount");
    let _controllers = Daemon::start("controllers", &mut controllers)?;
    install()?;
    for (name, is_ready) in [("kvnode-0", false), ("kvnode-1", true), ("kvnode-2", true)] {
        report(name, is_ready)?;
    }
    let before = pods()?;

    set_image(BAD_IMAGE)?;
    until("the script replaces the pod that is down, and gives up", TIMEOUT, || {
        let ran = output(command(&deployed("update-pods")).arg("3"));
        let is_replaced = pods()?.first().is_some_and(|pod| pod.image == BAD_IMAGE);
        ensure(is_replaced && ran.as_ref().is_err_and(|e| e.contains("stopped after")), || format!("{ran:?}"))
    })?;
    report("kvnode-0", false)?;
    let after = pods()?;
    ensure(after[1..] == before[1..], || format!("{before:?} became {after:?}"))?;

    set_image(GOOD_IMAGE)?;
    let mut script = Daemon::start("update-pods", &mut command(&deployed("update-pods")))?;
    let mut fewest_ready = PODS;
    until("the script ends", 3 * TIMEOUT, || {
        let pods = pods()?;
        fewest_ready = fewest_ready.min(pods.iter().filter(|pod| pod.is_ready).count());
        for pod in pods.iter().filter(|pod| pod.image == GOOD_IMAGE && !pod.is_ready) {
            // A slow start gives the script the chance to evict another pod too early.
            std::thread::sleep(std::time::Duration::from_secs(2));
            fewest_ready = fewest_ready.min(self::pods()?.iter().filter(|pod| pod.is_ready).count());
            report(&pod.name, true)?;
        }
        ensure(!script.is_running(), || script.log())
    })?;
    kubectl(&["wait", "statefulset/kvnode", "--for", "jsonpath={.status.readyReplicas}=3"])?;
    let updated = pods()?.iter().filter(|pod| pod.image == GOOD_IMAGE && pod.is_ready).count();
    ensure(updated == PODS && fewest_ready == PODS - 1 && script.log().contains("up to date"), || {
        script.explain(&format!("{updated} pods were updated, and at one time {fewest_ready} were ready"))
    })?;
    check_scaling()
}
