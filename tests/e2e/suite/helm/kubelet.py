"""Stands in for the kubelets, the volumes and the DNS of a cluster, inside the private network of tests/machines.

Each pod is a process at a loopback address, with the pod's arguments, variables, Secrets and readiness probe. Folders replace
its mounts. The image, the security context and the resource limits have no effect.
"""

import base64
import json
import os
import re
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path

from tools import run

ZONE = "topology.kubernetes.io/zone"


class Api:
    """Calls the API directly, because polling with kubectl would take the CPU that the nodes need."""

    def __init__(self, kubeconfig):
        config = json.loads(Path(kubeconfig).read_text())
        cluster = config["clusters"][0]["cluster"]
        self.server, self.token = cluster["server"], config["users"][0]["user"]["token"]
        context = ssl.create_default_context(cafile=cluster["certificate-authority"])
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))

    def __call__(self, path, method="GET", body=None):
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(self.server + path, body and json.dumps(body).encode(), headers, method=method)
        with self.opener.open(request, timeout=60) as response:
            return json.load(response)


@dataclass
class Container:
    pod: dict
    address: str
    env: dict
    process: subprocess.Popen
    is_ready: bool = False
    is_stopping: bool = False


class Kubelet:
    def __init__(self, api, program, folder, namespace):
        assert os.environ.get("MACHINES", "").startswith("kvnode-machines-"), "only a private /etc/hosts may be replaced"
        self.api, self.program, self.folder = api, program, folder
        self.path = f"/api/v1/namespaces/{namespace}"
        self.machines, self.containers, self.started = {}, {}, 0
        self.hosts = folder / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        run("mount", "--bind", self.hosts, "/etc/hosts")

    def add_machine(self, name, zone):
        self.machines[name] = f"127.0.2.{len(self.machines) + 1}"
        room = {"cpu": "8", "memory": "32Gi", "pods": "20"}
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name, ZONE: zone}}
        self.api("/api/v1/nodes", "POST", {"metadata": metadata, "status": {"capacity": room, "allocatable": room}})
        # A new machine is tainted as not ready.
        self.api(f"/api/v1/nodes/{name}", "PATCH", {"spec": {"taints": None}})
        spec = {"capacity": {"storage": "4Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}
        self.api("/api/v1/persistentvolumes", "POST", {"metadata": {"name": name}, "spec": spec})

    def container(self, name):
        (found,) = (c for c in self.containers.values() if c.pod["metadata"]["name"] == name)
        return found

    def exec(self, name, *args):
        return run(self.program, *args, env=self.container(name).env)

    def secret(self, name):
        return {key: base64.b64decode(value).decode() for key, value in self.api(f"{self.path}/secrets/{name}")["data"].items()}

    def mounts(self, pod):
        """The folder of each mount path. That of a claim outlives the pod."""
        volumes = {volume["name"]: volume for volume in pod["spec"].get("volumes", [])}
        folders = {}
        for mount in pod["spec"]["containers"][0].get("volumeMounts", []):
            volume = volumes[mount["name"]]
            claim = volume.get("persistentVolumeClaim", {}).get("claimName")
            folder = folders[mount["mountPath"]] = self.folder / (claim or f"{pod['metadata']['uid']}-{mount['name']}")
            folder.mkdir(exist_ok=True)
            if "secret" in volume:
                for key, value in self.secret(volume["secret"]["secretName"]).items():
                    (folder / key).write_text(value)
                    (folder / key).chmod(volume["secret"]["defaultMode"])
        return folders

    def start(self, pod):
        metadata, machine, (spec,) = pod["metadata"], pod["spec"]["nodeName"], pod["spec"]["containers"]
        self.started += 1
        address = self.machines[machine] if pod["spec"].get("hostNetwork") else f"127.0.1.{self.started}"
        fields = {
            "status.podIP": address,
            "status.hostIP": self.machines[machine],
            "spec.nodeName": machine,
            "metadata.namespace": metadata["namespace"],
            # As from Kubernetes 1.35 on.
            f"metadata.labels['{ZONE}']": self.api(f"/api/v1/nodes/{machine}")["metadata"]["labels"][ZONE],
        }
        env, mounts = {}, self.mounts(pod)

        def expand(text):
            text = re.sub(r"(?:^|(?<==))/\w+(?=/)", lambda path: str(mounts[path[0]]), text)
            return re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], text)

        for source in spec.get("envFrom", []):
            env.update(self.secret(source["secretRef"]["name"]))
        for variable in spec["env"]:
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                env[variable["name"]] = fields[source["fieldRef"]["fieldPath"]]
            elif key := source.get("secretKeyRef"):
                env[variable["name"]] = self.secret(key["name"])[key["key"]]
            else:
                env[variable["name"]] = expand(variable["value"])
        with open(self.folder / f"{metadata['name']}.log", "a") as log:
            process = subprocess.Popen([self.program, *map(expand, spec.get("args", []))], env=env, stdout=log, stderr=log)
        # In a real pod, a command reaches the node at 127.0.0.1.
        self.containers[metadata["uid"]] = Container(pod, address, {**env, "KVNODE_ENDPOINT": address}, process)

    def publish_names(self):
        lines = ["127.0.0.1 localhost"]
        for service in self.api(f"{self.path}/services")["items"]:
            name, spec = service["metadata"]["name"], service["spec"]
            for container in self.containers.values():
                pod = container.pod
                is_selected = spec["selector"].items() <= pod["metadata"]["labels"].items()
                if is_selected and (container.is_ready or spec.get("publishNotReadyAddresses")):
                    lines.append(f"{container.address} {name}")
                    if pod["spec"].get("subdomain") == name:
                        lines.append(f"{container.address} {pod['spec']['hostname']}.{name}")
        # A write in place keeps the mount, and the padding overwrites the earlier text without truncating the file.
        with open(self.hosts, "r+") as hosts:
            hosts.write("\n".join(lines).ljust(4000, "\n"))

    def probe(self, container):
        (spec,) = container.pod["spec"]["containers"]
        probe = spec["readinessProbe"]
        if "exec" in probe:
            words = [self.program, *probe["exec"]["command"][1:]]
            return subprocess.run(words, env=container.env, capture_output=True, timeout=60, check=False).returncode == 0
        (port,) = (port["containerPort"] for port in spec["ports"] if port["name"] == probe["tcpSocket"]["port"])
        with socket.socket() as client:
            return client.connect_ex((container.address, port)) == 0

    def report(self, container, is_ready):
        container.is_ready = is_ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]}
        self.api(f"{self.path}/pods/{container.pod['metadata']['name']}/status", "PATCH", {"status": status})

    def remove(self, pod):
        options = {"gracePeriodSeconds": 0, "preconditions": {"uid": pod["metadata"]["uid"]}}
        try:
            self.api(f"{self.path}/pods/{pod['metadata']['name']}", "DELETE", options)
        except urllib.error.HTTPError as error:
            if error.code not in (404, 409):
                raise

    def step(self):
        """Starts, probes and stops what the API server asks for. A pod is probed only until it is ready."""
        for pod in self.api(f"{self.path}/pods")["items"]:
            metadata = pod["metadata"]
            container = self.containers.get(metadata["uid"])
            if "deletionTimestamp" in metadata:
                if not container or container.process.poll() is not None:
                    self.containers.pop(metadata["uid"], None)
                    self.remove(pod)
                elif not container.is_stopping:
                    container.is_stopping = True
                    container.process.terminate()
                    self.report(container, False)
            elif not container:
                if "nodeName" in pod["spec"]:
                    self.start(pod)
            elif container.process.poll() is not None:
                raise RuntimeError((self.folder / f"{metadata['name']}.log").read_text())
            elif not container.is_ready and self.probe(container):
                self.report(container, True)
        self.publish_names()

    def kill_all(self):
        for container in self.containers.values():
            container.process.kill()
