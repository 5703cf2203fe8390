"""Checks the backup manifest against the published schemas.

cron_job.py FILE VERSION; prints the container's command and the mount path of its volume as JSON.
"""

import json
import sys

import kubernetes_validate
import yaml

path, oldest = sys.argv[1:]
with open(path, encoding="utf-8") as file:
    claim, job = yaml.safe_load_all(file)
for version in (oldest, kubernetes_validate.latest_version()):
    for part in (claim, job):
        kubernetes_validate.validate(part, version, strict=True)

pod = job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
(container,) = pod["containers"]
(volume,) = (v for v in pod["volumes"] if "persistentVolumeClaim" in v)
assert volume["persistentVolumeClaim"]["claimName"] == claim["metadata"]["name"]
(mount,) = (m for m in container["volumeMounts"] if m["name"] == volume["name"])
print(json.dumps({"command": container["command"], "mount": mount["mountPath"]}))
