"""Checks a Kubernetes manifest against the published schemas, and that its parts name each other.

manifest.py FILE VERSION...; prints as JSON the configuration of a pod.
"""

import json
import os
import sys

import kubernetes_validate
import yaml

path, *versions = sys.argv[1:]
with open(path, encoding="utf-8") as file:
    parts = list(yaml.safe_load_all(file))
for version in [*versions, kubernetes_validate.latest_version()]:
    for part in parts:
        kubernetes_validate.validate(part, version, strict=True)

by_kind = {}
for part in parts:
    by_kind.setdefault(part["kind"], {})[part["metadata"]["name"]] = part["spec"]
(nodes,) = by_kind["StatefulSet"].values()
(budget,) = by_kind["PodDisruptionBudget"].values()
pod = nodes["template"]
(container,) = pod["spec"]["containers"]
labels = pod["metadata"]["labels"]
ports = {port["name"] for port in container["ports"]}
variables = {variable["name"]: variable.get("value") for variable in container["env"]}

assert nodes["selector"]["matchLabels"] == labels
assert budget["selector"]["matchLabels"] == labels
for name, service in by_kind["Service"].items():
    assert service["selector"] == labels, name
    assert {port["targetPort"] for port in service["ports"]} <= ports, name
ring = by_kind["Service"][nodes["serviceName"]]
assert ring["clusterIP"] == "None" and ring["publishNotReadyAddresses"]
(name,) = by_kind["StatefulSet"]
pods = [f"{name}-{n}.{nodes['serviceName']}" for n in range(nodes["replicas"])]
assert variables["JOIN_IP"].split(",") == [nodes["serviceName"], *pods]
assert nodes["podManagementPolicy"] == "Parallel"
assert list(container["lifecycle"]["preStop"]) == ["sleep"]
(claim,) = nodes["volumeClaimTemplates"]
(mount,) = container["volumeMounts"]
assert mount["name"] == claim["metadata"]["name"]
assert os.path.dirname(variables["KVNODE_DATA_DIR"]) == mount["mountPath"]
assert pod["spec"]["securityContext"]["fsGroup"] == pod["spec"]["securityContext"]["runAsGroup"]
assert container["resources"]["requests"]["memory"] == container["resources"]["limits"]["memory"]

with open(os.path.join(os.path.dirname(path), "secure.yaml"), encoding="utf-8") as file:
    (secured,) = yaml.safe_load(file)["spec"]["template"]["spec"]["containers"]
assert secured["name"] == container["name"]
with open(os.path.dirname(path) + "-root-token/root-token.yaml", encoding="utf-8") as file:
    (rooted,) = yaml.safe_load(file)["spec"]["template"]["spec"]["containers"]
assert rooted["name"] == container["name"]
merged = {variable["name"]: variable for variable in secured["env"] + rooted["env"]}

print(json.dumps({
    "variables": variables,
    "probes": [container[probe]["httpGet"]["path"] for probe in ("readinessProbe", "livenessProbe")],
    "secure_variables": {variable["name"]: variable["value"] for variable in secured["env"]},
    "root_token_variables": {name: v["value"] for name, v in merged.items() if v.get("$patch") != "delete"},
    "secure_probes": [secured[probe]["exec"]["command"] for probe in ("readinessProbe", "livenessProbe")],
}))
