"""What `helm upgrade` needs to stay the same in the objects of the chart."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import yaml

from tests.compare import install

CHART = "deploy/helm/plait"
IMMUTABLE_FIELDS = ("selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates")
"""Kubernetes refuses to change these in a StatefulSet."""


def rendered(source: Path, values: dict) -> dict:
    """Render the chart of a checkout. Return its immutable fields, and the names that a later chart must keep."""
    command = [install.helm(), "template", "mq", source / CHART, "--namespace=shop", "--values=-"]
    helm = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
    assert helm.returncode == 0, helm.stderr
    manifests = filter(None, yaml.safe_load_all(helm.stdout))
    objects = {f"{manifest['kind']} {manifest['metadata']['name']}": manifest for manifest in manifests}
    stateful_set = objects["StatefulSet mq"]["spec"]
    for claim in stateful_set["volumeClaimTemplates"]:
        # Kubernetes fills in these two, so stating them changes nothing.
        assert claim.pop("apiVersion", "v1") == "v1"
        assert claim.pop("kind", "PersistentVolumeClaim") == "PersistentVolumeClaim"
    return {
        "immutable": {field: stateful_set[field] for field in IMMUTABLE_FIELDS},
        "objects": {name: _ports_or_flags(manifest) for name, manifest in objects.items()},
    }


def _ports_or_flags(manifest: dict) -> list[str]:
    if manifest["kind"] == "Service":
        return [f"{port['name']} {port['port']}" for port in manifest["spec"]["ports"]]
    if manifest["kind"] == "StatefulSet":
        return manifest["spec"]["template"]["spec"]["containers"][0]["args"]
    return []
