"""What the tests of the chart share."""

import subprocess
import time
from pathlib import Path
from typing import Any

DEPLOY = Path(__file__).resolve().parents[4] / "deploy"
CHART = DEPLOY / "helm/kvnode"


def run(*words, **options):
    """Returns the output of a command that must succeed."""
    result = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False, **options)
    assert result.returncode == 0, f"{words} exited with {result.returncode}: {result.stdout}{result.stderr}"
    return result.stdout


def refused(reason, *words, **options):
    """Runs a command that must fail for this reason."""
    result = subprocess.run(words, capture_output=True, text=True, timeout=300, check=False, **options)
    assert result.returncode != 0 and reason in result.stderr, f"{words} was not refused with {reason!r}: {result}"


def zone_source(stateful_set: dict[str, Any]) -> str:
    """What its nodes take as their zone, in the words of zones.source."""
    (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
    (field,) = (variable["valueFrom"]["fieldRef"]["fieldPath"] for variable in container["env"] if variable["name"] == "KVNODE_ZONE")
    return {"spec.nodeName": "machine", "metadata.labels['topology.kubernetes.io/zone']": "label"}[field]


def until(what, check, seconds=90):
    """Repeats a check until it returns something true without a failed assertion, and returns that."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            if last := check():
                return last
        except AssertionError as error:
            last = error
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}: {last}"
        time.sleep(0.5)
