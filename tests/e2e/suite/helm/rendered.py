"""Checks the chart without a cluster, as GitOps renders it.

rendered.py VERSION
"""

import shutil
import sys
import tempfile
from pathlib import Path

import kubernetes_validate
import yaml
from tools import CHART, DEPLOY, refused, run, zone_source

OLDEST = "1.30"
RULES = DEPLOY / "prometheus/alerts.yml"
EVERYTHING = [
    "--set=replicas=5,shrinkFrom=7,zones.required=true,zones.source=label,storage.className=fast,secret.name=own",
    "--set=image.repository=mirror/kvnode,image.tag=next,image.pullSecrets={pull},resources.limits.memory=8Gi",
    "--set=backup.destination=s3://backups/ring,backup.envSecret=bucket,backup.region=eu-west-1,backup.awaitRestore=true",
    "--set=backup.standbyOf=s3://backups/source",
    "--set=monitoring.enabled=true,monitoring.labels.release=prometheus,monitoring.ca=-----BEGIN CERTIFICATE-----",
    f"--set-file=monitoring.rules={RULES}",
    "--set=agents.enabled=true,agents.credentialSecret=agent,agents.args={--meta=rack=7},agents.tolerations[0].operator=Exists",
    "--set=serviceAccountName=role,priorityClassName=high,podAnnotations.a=b,nodeSelector.disk=ssd,tolerations[0].key=store",
    "--set=extraVolumes[0].name=ca,extraVolumes[0].configMap.name=bucket,extraVolumeMounts[0].name=ca,extraVolumeMounts[0].mountPath=/ca",
    "--set=tlsNames={kv.example.com},clusterDomain=example.internal",
    '--set-json=env={"KVNODE_REQUESTS_MAX": 2000000, "KVNODE_ALLOW_BENCH": true, "KVNODE_LOG": "debug"}',
]


def by_name(text):
    return {(part["kind"], part["metadata"]["name"]): part for part in yaml.safe_load_all(text) if part}


def render(release, *flags):
    return by_name(run("helm", "template", release, CHART, f"--kube-version={OLDEST}.0", *flags))


def container(parts, name="kvnode"):
    (only,) = parts["StatefulSet", name]["spec"]["template"]["spec"]["containers"]
    return only


def variables(parts, name="kvnode"):
    return {variable["name"]: variable.get("value") or variable["valueFrom"] for variable in container(parts, name)["env"]}


def it_passes_lint_and_fits_the_schemas():
    for flags in [], EVERYTHING:
        run("helm", "lint", "--strict", CHART, *flags)
        for part in render("shop", *flags).values():
            if not part["apiVersion"].startswith("monitoring.coreos.com/"):
                for version in OLDEST, kubernetes_validate.latest_version():
                    kubernetes_validate.validate(part, version, strict=True)


def it_has_the_programs_version():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == sys.argv[1], chart


def it_agrees_with_the_manifests():
    chart = render("kvnode", "--set=backup.envSecret=kvnode-backup-env,admissionPolicy=false,waitPod=false")
    manifests = by_name(run("kubectl", "kustomize", DEPLOY / "kubernetes-production"))
    # Only the chart spreads the pods over zones.
    del chart["StatefulSet", "kvnode"]["spec"]["template"]["spec"]["affinity"]
    # Rings from the manifests may rely on the region that EKS sets.
    container(chart)["env"] = [variable for variable in container(chart)["env"] if variable["name"] != "AWS_REGION"]
    # The manifests spell out a default, and reset a field of earlier releases.
    container(manifests)["env"].remove({"name": "KVNODE_TLS", "value": "required"})
    manifests["StatefulSet", "kvnode"]["spec"]["updateStrategy"].pop("rollingUpdate", None)
    for parts in chart, manifests:
        for field in "env", "volumeMounts":
            container(parts)[field].sort(key=lambda item: item["name"])
    assert chart.keys() == manifests.keys(), (chart.keys(), manifests.keys())
    for key, part in chart.items():
        assert part["spec"] == manifests[key]["spec"], f"the chart has\n{part['spec']}\nthe manifests have\n{manifests[key]['spec']}"


def values_reach_the_objects():
    parts = render("shop", *EVERYTHING)
    env = variables(parts, "shop-kvnode")
    assert (env["KVNODE_REQUESTS_MAX"], env["KVNODE_ALLOW_BENCH"], env["KVNODE_LOG"]) == ("2000000", "true", "debug"), env
    assert (env["AWS_REGION"], env["KVNODE_BACKUP_CONTINUOUS"], env["KVNODE_AWAIT_RESTORE"]) == ("eu-west-1", "true", "true"), env
    assert env["KVNODE_STANDBY_OF"] == "s3://backups/source", env
    assert env["KVNODE_TLS_NAMES"].endswith(",shop-kvnode-ring.$(NAMESPACE).svc.example.internal,kv.example.com"), env
    assert container(parts, "shop-kvnode")["resources"]["requests"] == {"cpu": "250m", "memory": "8Gi"}
    assert {"name": "ca", "configMap": {"name": "bucket"}} in parts["StatefulSet", "shop-kvnode"]["spec"]["template"]["spec"]["volumes"]
    assert {"name": "ca", "mountPath": "/ca"} in container(parts, "shop-kvnode")["volumeMounts"]
    rules = yaml.safe_load(RULES.read_text().replace('job="kvnode"', 'job="default/shop-kvnode",namespace="default"'))
    assert parts["PrometheusRule", "shop-kvnode"]["spec"] == rules
    for kind in "PodMonitor", "PrometheusRule":
        assert parts[kind, "shop-kvnode"]["metadata"]["labels"]["release"] == "prometheus"


def the_zone_is_the_machine_unless_three_zones_are_certain() -> None:
    for version, values, source in [
        ("1.34.3", "zones.required=true", "machine"),
        ("1.35.0-eks", "zones.required=false", "machine"),
        ("1.35.0-eks", "zones.required=true", "label"),
        ("1.35.0-eks", "zones.required=true,zones.source=machine", "machine"),
        ("1.35.0-eks", "zones.source=label", "label"),
    ]:
        parts = render("kvnode", f"--kube-version={version}", f"--set={values}")
        assert zone_source(parts["StatefulSet", "kvnode"]) == source, (version, values)


def alerts_name_their_ring_beside_a_healthy_one() -> None:
    """One ring loses its quorum, and all pods of another are gone. All releases have the same name."""
    metrics = {
        "healthy": {"up": "1x15", "kvnode_partitions_without_quorum": "0x15"},
        "broken": {"up": "1x15", "kvnode_partitions_without_quorum": "400x15"},
        "gone": {"up": "1x4 stale", "kvnode_partitions_without_quorum": "0x4 stale"},
    }
    series, expected = [], []
    with tempfile.TemporaryDirectory() as folder:
        for namespace, values in metrics.items():
            parts = render("kvnode", *EVERYTHING, f"--namespace={namespace}")
            Path(folder, f"{namespace}.yml").write_text(yaml.safe_dump(parts["PrometheusRule", "kvnode"]["spec"]))
            # The Prometheus Operator then names the job after the PodMonitor.
            assert "jobLabel" not in parts["PodMonitor", "kvnode"]["spec"]
            labels = f'job="{namespace}/kvnode",namespace="{namespace}"'
            series += [{"series": f'{name}{{{labels},instance="{namespace}"}}', "values": text} for name, text in values.items()]
            if alert := {"broken": "KvnodeNoQuorum", "gone": "KvnodeAllNodesGone"}.get(namespace):
                expected.append({"labels": f'{{alertname="{alert}",{labels}}}', "value": 1})
        firing = {"expr": 'count by (alertname, job, namespace) (ALERTS{alertstate="firing"})', "eval_time": "10m", "exp_samples": expected}
        test = {"rule_files": [f"{name}.yml" for name in metrics], "tests": [{"interval": "1m", "input_series": series, "promql_expr_test": [firing]}]}
        Path(folder, "test.yml").write_text(yaml.safe_dump(test))
        run("promtool", "test", "rules", "test.yml", cwd=folder)


def the_agents_can_stay_at_the_old_version():
    def agents(*flags):
        return render("kvnode", *EVERYTHING, *flags)["DaemonSet", "kvnode-agent"]["spec"]

    assert agents()["template"]["spec"]["containers"][0]["image"] == "mirror/kvnode:next"
    assert agents("--set=image.tag=later,agents.imageTag=next") == agents()
    assert container(render("kvnode", *EVERYTHING, "--set=agents.imageTag=old"))["image"] == "mirror/kvnode:next"


def it_can_be_an_optional_dependency_under_several_names() -> None:
    is_enabled = {"cache": True, "locks": True, "spare": False}
    dependencies = [{"name": "kvnode", "version": sys.argv[1], "alias": alias, "condition": f"{alias}.enabled"} for alias in is_enabled]
    values = {alias: {"enabled": enabled, "fullnameOverride": alias} for alias, enabled in is_enabled.items()}
    with tempfile.TemporaryDirectory() as folder:
        shutil.copytree(CHART, Path(folder, "charts/kvnode"))
        Path(folder, "Chart.yaml").write_text(yaml.safe_dump({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": dependencies}))
        Path(folder, "values.yaml").write_text(yaml.safe_dump(values))
        parts = by_name(run("helm", "template", "shop", folder, f"--kube-version={OLDEST}.0"))
    assert {name for kind, name in parts if kind == "StatefulSet"} == {"cache", "locks"}
    assert len(parts) == 2 * len(render("kvnode"))


def it_renders_no_secret_and_nothing_random():
    parts = render("shop", *EVERYTHING)
    assert parts == render("shop", "--is-upgrade", *EVERYTHING)
    assert all(kind != "Secret" for kind, _ in parts)


def it_refuses_wrong_values():
    for values, reason in [
        ("secret.value=kvnode-secret-1.x", "could replace the ring's secret"),
        ("replicas=2", "replicas"),
        ("replica=5", "replica"),
        ("replicas=5,shrinkFrom=5", "Remove shrinkFrom"),
        ("backup.destination=/backups", "destination"),
        ("backup.standbyOf=/backups", "standbyOf"),
        ("resources.limits=null", "limits"),
        ("env.KVNODE_SECRET=x", "Remove env.KVNODE_SECRET"),
        ("agents.enabled=true", "agents.credentialSecret"),
        ("monitoring.enabled=true", "monitoring.ca"),
    ]:
        refused(reason, "helm", "template", "kvnode", CHART, f"--kube-version={OLDEST}.0", f"--set={values}")
    refused("shorter release name", "helm", "template", "x" * 46, CHART, f"--kube-version={OLDEST}.0")


it_passes_lint_and_fits_the_schemas()
it_has_the_programs_version()
it_agrees_with_the_manifests()
values_reach_the_objects()
the_zone_is_the_machine_unless_three_zones_are_certain()
alerts_name_their_ring_beside_a_healthy_one()
the_agents_can_stay_at_the_old_version()
it_can_be_an_optional_dependency_under_several_names()
it_renders_no_secret_and_nothing_random()
it_refuses_wrong_values()
