"""Installs, upgrades, scales, reinstalls and restores the chart. The test provides the API server and an S3 server.

installed.py PROGRAM KUBECONFIG FOLDER BUCKET_VARIABLE=VALUE...
"""

import contextlib
import http.client
import json
import os
import shutil
import socket
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

import yaml
from kubelet import ZONE, Api, Kubelet
from tools import CHART, DEPLOY, refused, run, until, zone_source

PROGRAM, KUBECONFIG, FOLDER, *BUCKET = sys.argv[1:]
PROGRAM = os.path.abspath(PROGRAM)
NAMESPACE, RELEASE, NAME = "shop", "store", "store-kvnode"
DESTINATION = "s3://backups/ring"
KUBECTL = ["kubectl", f"--namespace={NAMESPACE}"]
HELM = ["helm", f"--namespace={NAMESPACE}"]
INSTALL = [*HELM, "install", RELEASE, CHART]
UPGRADE = [*HELM, "upgrade", RELEASE, CHART, "--reuse-values"]
APPLY = [*KUBECTL, "apply", "--server-side", "--force-conflicts", "--filename=-"]
SETTINGS = f"--set=zones.source=label,backup.destination={DESTINATION},backup.envSecret=bucket"

os.chdir(FOLDER)
os.environ.update(KUBECONFIG=KUBECONFIG, HOME=FOLDER, HELM_MAX_HISTORY="0", no_proxy="*", NO_PROXY="*")
api = Api(KUBECONFIG)
kubelet = Kubelet(api, PROGRAM, Path(FOLDER), NAMESPACE)


def settle(what, check):
    until(what, lambda: kubelet.step() or check())


def run_until_ready(size: int, *words: str | Path) -> None:
    """Runs Helm with --wait, which must return only when that many nodes have become ready."""
    helm = subprocess.Popen([*words, "--wait"], stdout=subprocess.DEVNULL)
    try:
        settle("helm ends", lambda: helm.poll() is not None)
    finally:
        helm.kill()
    ready = [node.is_ready or kubelet.probe(node) for node in nodes().values()]
    assert helm.returncode == 0 and ready == [True] * size, (helm.returncode, ready)


def root(*args):
    return kubelet.exec(f"{NAME}-0", *args)


def nodes():
    return {uid: container for uid, container in kubelet.containers.items() if container.pod["metadata"]["labels"]["app.kubernetes.io/name"] == NAME}


def stateful_set():
    return api(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}")


def ring_status():
    # The exit code only says whether there are findings.
    result = subprocess.run([PROGRAM, "status", "--output=json"], env=kubelet.container(f"{NAME}-0").env, capture_output=True, check=False)
    assert result.stdout, result
    return json.loads(result.stdout)


def wait_for_ring(size):
    def is_whole():
        assert [node.is_ready for node in nodes().values()] == [True] * size, "not all pods are ready"
        status = ring_status()
        assert status["members_alive"] == size and status["fully_replicated"] and status["tolerated_failures"] == 1, status
        assert status["durability"]["survives_restart"], status
        assert (status["zones"]["count"], status["zones"]["tolerated_failures"]) == (3, 1), status
        return True

    settle(f"{size} nodes form a durable ring in three zones", is_whole)


def application(*args):
    return run(PROGRAM, *args, f"--endpoint={NAME}", "--token-file=app.credential").strip()


def https_status(name, path):
    """Asks a node as a client that has only the CA, and that verifies `name`."""
    connection = http.client.HTTPConnection(name)
    plain = socket.create_connection((kubelet.container(f"{NAME}-0").address, 8000), timeout=30)
    connection.sock = ssl.create_default_context(cafile="ca.pem").wrap_socket(plain, server_hostname=name)
    with contextlib.closing(connection):
        connection.request("GET", path)
        return connection.getresponse().status


def rendered(values):
    return run(*HELM, "template", RELEASE, CHART, "--kube-version=1.34.0", "--show-only=templates/statefulset.yaml", SETTINGS, f"--set={values}")


def planned_zone_source(*command: str | Path) -> str:
    release = json.loads(run(*command, "--dry-run=server", "--output=json"))
    (found,) = (part for part in yaml.safe_load_all(release["manifest"]) if part and part["kind"] == "StatefulSet")
    return zone_source(found)


def a_new_ring_takes_the_zone_label_only_with_three_zones() -> None:
    # The API server is older than 1.35, and a chart that sees the cluster also sees its version.
    chart = shutil.copytree(CHART, Path("chart-for-1.35"))
    helpers = chart / "templates/_helpers.tpl"
    helpers.write_text(helpers.read_text().replace(">=1.35.0-0", ">=1.30.0-0"))
    run(PROGRAM, "secret", "new", "unused.secret")

    def source(*flags: str) -> str:
        return planned_zone_source(*HELM, "install", RELEASE, chart, "--set-file=secret.value=unused.secret", *flags)

    assert source() == "label"
    assert source(f'--set-json=nodeSelector={{"{ZONE}": "a"}}') == "machine"
    assert source("--set=admissionPolicy=false") == "machine"
    for machine, change, undo in [
        ("c1", {"metadata": {"labels": {ZONE: "b"}}}, {"metadata": {"labels": {ZONE: "c"}}}),
        ("a5", {"metadata": {"labels": {ZONE: None}}}, {"metadata": {"labels": {ZONE: "a"}}}),
        ("c1", {"spec": {"taints": [{"key": "reserved", "effect": "NoSchedule"}]}}, {"spec": {"taints": None}}),
    ]:
        api(f"/api/v1/nodes/{machine}", "PATCH", change)
        assert source() == "machine", change
        api(f"/api/v1/nodes/{machine}", "PATCH", undo)


def one_command_installs_a_secured_ring():
    for file in "ring.secret", "other.secret":
        run(PROGRAM, "secret", "new", file)
    refused("The ring needs a secret", *INSTALL)
    run(*KUBECTL, "create", "secret", "generic", "bucket", *(f"--from-literal={pair}" for pair in [*BUCKET, "AWS_REGION=us-east-1"]))
    run_until_ready(3, *INSTALL, SETTINGS, "--set-file=secret.value=ring.secret")
    wait_for_ring(3)
    Path("ca.pem").write_text(root("secret", "ca"))
    for name in NAME, f"{NAME}.{NAMESPACE}.svc", f"{NAME}-ring.{NAMESPACE}.svc.cluster.local":
        assert https_status(name, "/events") == 401
    # What the PodMonitor asks for.
    assert https_status(NAME, "/metrics") == 200
    refused("TLS", PROGRAM, "get", "greeting", f"--endpoint={NAME}")
    Path("app.credential").write_text(root("user", "add", "app", "--write", "", "--credential"))
    until("the application writes", lambda: application("put", "greeting", "hello") or True)


def the_ring_saves_its_changes_continuously():
    until("the bucket has the key", lambda: "1 plain key" in root("backup", "verify", DESTINATION))
    # The next full backup is 15 minutes away.
    application("put", "later", "value")
    until("the bucket has the change", lambda: "2 plain keys" in root("backup", "verify", DESTINATION))


def no_upgrade_changes_the_secret():
    refused("secret.value differs", *UPGRADE, "--set-file=secret.value=other.secret")
    run(*KUBECTL, "create", "secret", "generic", "other", "--from-file=ring.secret=other.secret")
    refused("change the ring's Secret", *UPGRADE, "--set=secret.name=other,secret.value=")
    refused("change the ring's Secret", *APPLY, input=rendered("secret.name=other"))

    # The first step of a rotation, as in the README. Neither an upgrade nor a rollback takes it back.
    run(PROGRAM, "secret", "add", "--secret-file=ring.secret")
    secret = run(*KUBECTL, "create", "secret", "generic", NAME, "--from-file=ring.secret", "--dry-run=client", "--output=yaml")
    run(*KUBECTL, "replace", "--filename=-", input=secret)
    refused("secret.value differs", *UPGRADE)
    run(*HELM, "rollback", RELEASE, "1")
    run(*UPGRADE, "--set=secret.value=")
    assert kubelet.secret(NAME) == {"ring.secret": Path("ring.secret").read_text()}


def the_zones_change_only_on_purpose() -> None:
    # A new ring would take its machines, because the API server is older than 1.35.
    run(*UPGRADE, "--set=zones.source=auto")
    assert zone_source(stateful_set()) == "label"
    refused("Set zones.source to label to keep them", *APPLY, input=rendered("zones.source=auto"))
    run(*APPLY, "--dry-run=server", input=rendered("zones.source=machine"))


def a_running_ring_keeps_the_label_with_too_few_zones() -> None:
    api("/api/v1/nodes/c1", "PATCH", {"metadata": {"labels": {ZONE: "b"}}})
    assert planned_zone_source(*UPGRADE) == "label"
    api("/api/v1/nodes/c1", "PATCH", {"metadata": {"labels": {ZONE: "c"}}})
    assert planned_zone_source(*UPGRADE) == "label"


def an_upgrade_replaces_one_pod_at_a_time():
    before = nodes().keys()
    notes = run(*UPGRADE, "--set=image.tag=next,env.KVNODE_REPLACE_AFTER=10s")
    settle("the controller has seen the upgrade", lambda: (s := stateful_set())["status"]["observedGeneration"] == s["metadata"]["generation"])
    assert nodes().keys() == before and all(node.is_ready for node in nodes().values())

    (command,) = (line.split() for line in notes.splitlines() if "update-pods" in line)
    script = subprocess.Popen(command, cwd=DEPLOY.parent)
    ready = set()
    try:
        settle("update-pods ends", lambda: ready.add(sum(node.is_ready for node in nodes().values())) or script.poll() is not None)
    finally:
        script.kill()
    assert script.returncode == 0 and min(ready) == 2, (script.returncode, ready)
    assert {node.pod["spec"]["containers"][0]["image"] for node in nodes().values()} == {"kvnode:next"}
    wait_for_ring(3)
    assert application("get", "greeting") == "hello"


def the_ring_grows_and_shrinks_only_on_purpose():
    before, template = nodes().keys(), stateful_set()["spec"]["template"]
    revision = json.loads(run(*HELM, "status", RELEASE, "--output=json"))["version"]
    run_until_ready(5, *UPGRADE, "--set=replicas=5")
    wait_for_ring(5)
    assert before <= nodes().keys() and stateful_set()["spec"]["template"] == template

    refused("from 5 nodes to 3", *HELM, "upgrade", RELEASE, CHART, SETTINGS)
    refused("from 5 nodes to 3", *UPGRADE, "--set=replicas=3,shrinkFrom=4")
    refused("would shrink the ring", *APPLY, input=rendered("replicas=3"))
    run(*APPLY, "--dry-run=server", input=rendered("replicas=3,shrinkFrom=5"))
    refused("would shrink the ring", *HELM, "rollback", RELEASE, str(revision))
    assert stateful_set()["spec"]["replicas"] == 5

    run(*UPGRADE, "--set=replicas=3,shrinkFrom=5")
    wait_for_ring(3)
    assert application("get", "greeting") == "hello"

    # A confirmation that was left in the values does not count again.
    run(*KUBECTL, "scale", f"statefulset/{NAME}", "--replicas=5")
    refused("left from an earlier shrink", *UPGRADE)
    refused("would shrink the ring", *APPLY, input=rendered("replicas=3,shrinkFrom=5"))
    run(*UPGRADE, "--set=replicas=5,shrinkFrom=0")
    wait_for_ring(5)


def a_refused_rollback_spoils_no_upgrade() -> None:
    def refuse_rollback() -> str:
        """Returns the last revision that has succeeded."""
        revision = json.loads(run(*HELM, "status", RELEASE, "--output=json"))["version"]
        # The first revision has three nodes and another image. Since then, kubectl has set the size too.
        refused("would shrink the ring", *HELM, "rollback", RELEASE, "1", "--force-conflicts")
        refused("A rollback has failed", *UPGRADE, "--set=replicas=5,secret.value=")
        return str(revision)

    before = stateful_set()["spec"]
    run(*HELM, "rollback", RELEASE, refuse_rollback())
    run(*UPGRADE)
    assert stateful_set()["spec"] == before

    values = run(*HELM, "get", "values", RELEASE, f"--revision={refuse_rollback()}", "--output=yaml")
    run(*HELM, "upgrade", RELEASE, CHART, "--values=-", "--set=replicas=5,shrinkFrom=0", input=values)
    assert stateful_set()["spec"] == before


def an_agent_registers_its_machine():
    Path("agent.credential").write_text(
        root("user", "add", "agent", "--collection", "services", "--write", "", "--checks", "--monitor", "--credential")
    )
    run(*KUBECTL, "create", "secret", "generic", "agent", "--from-file=agent.credential")
    selector = '--set-json=agents.nodeSelector={"kubernetes.io/hostname": "a1"}'
    run(*UPGRADE, "--set=agents.enabled=true,agents.credentialSecret=agent", selector)
    settle("the agent is alive", lambda: f"a1 {kubelet.machines['a1']} alive" in " ".join(root("hosts").split()))
    settle("the agent is ready", lambda: all(container.is_ready for container in kubelet.containers.values()))
    token = {"X-Consul-Token": root("secret", "root-token").strip()}
    request = urllib.request.Request(f"http://{kubelet.machines['a1']}:8500/v1/agent/self", headers=token)
    with urllib.request.urlopen(request, timeout=30) as response:
        assert json.load(response)["Config"]["NodeName"] == "a1"


def uninstall():
    run(*HELM, "uninstall", RELEASE)
    settle("all pods are gone", lambda: not kubelet.containers)


def a_reinstalled_ring_has_its_secret_size_and_data():
    uninstall()
    refused("secret.value differs", *INSTALL, "--set=replicas=5", "--set-file=secret.value=other.secret")
    refused("from 5 nodes to 3", *INSTALL, SETTINGS)
    run(*INSTALL, SETTINGS, "--set=replicas=5")
    wait_for_ring(5)
    assert application("get", "greeting") == "hello"


def a_ring_that_has_lost_its_volumes_is_restored():
    uninstall()
    for volume in Path().glob(f"data-{NAME}-*"):
        shutil.rmtree(volume)
    run(*INSTALL, SETTINGS, "--set=backup.awaitRestore=true,shrinkFrom=5")
    wait_for_ring(3)
    assert ring_status()["awaits_restore"]
    root("restore", DESTINATION)
    until("the application reads", lambda: application("get", "greeting") == "hello")


with contextlib.ExitStack() as cleanup:
    cleanup.callback(kubelet.kill_all)
    controllers = "--controllers=statefulset,daemonset,deployment,replicaset,disruption,serviceaccount,persistentvolume-binder,garbagecollector"
    for program, *flags in ["kube-controller-manager", controllers], ["kube-scheduler"]:
        log = cleanup.enter_context(open(f"{program}.log", "w"))
        words = [program, f"--kubeconfig={KUBECONFIG}", "--leader-elect=false", "--secure-port=0", *flags]
        cleanup.callback(subprocess.Popen(words, stdout=log, stderr=log).kill)
    # Most machines are in one zone, so a spread over machines alone would rarely reach all three.
    for machine in "a1", "a2", "a3", "a4", "a5", "b1", "c1":
        kubelet.add_machine(machine, zone=machine[0])
    run("kubectl", "create", "namespace", NAMESPACE)
    for step in [
        a_new_ring_takes_the_zone_label_only_with_three_zones,
        one_command_installs_a_secured_ring,
        the_ring_saves_its_changes_continuously,
        no_upgrade_changes_the_secret,
        the_zones_change_only_on_purpose,
        a_running_ring_keeps_the_label_with_too_few_zones,
        an_upgrade_replaces_one_pod_at_a_time,
        the_ring_grows_and_shrinks_only_on_purpose,
        a_refused_rollback_spoils_no_upgrade,
        an_agent_registers_its_machine,
        a_reinstalled_ring_has_its_secret_size_and_data,
        a_ring_that_has_lost_its_volumes_is_restored,
    ]:
        print(step.__name__, flush=True)
        step()
