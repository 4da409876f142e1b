"""Deploys the output of `helm template` in the order of Argo CD, which cannot tell an install from an upgrade."""

import json
from dataclasses import dataclass, field

import yaml

from tests.kubernetes.chart import CHART, render
from tests.kubernetes.node import shell, wait_until


class HookFailed(Exception):
    """Has the job's log."""


@dataclass
class Phases:
    before: list[dict] = field(default_factory=list)
    resources: list[dict] = field(default_factory=list)
    after: list[dict] = field(default_factory=list)


def weight(manifest):
    return int(_annotation(manifest, "helm.sh/hook-weight") or 0)


def phases_of(manifests):
    """Hooks for tests and rollbacks belong to no phase."""
    phases = Phases()
    for manifest in sorted(manifests, key=weight):
        events = _annotation(manifest, "helm.sh/hook")
        if not events:
            phases.resources.append(manifest)
        if "pre-install" in events or "pre-upgrade" in events:
            phases.before.append(manifest)
        if "post-install" in events or "post-upgrade" in events:
            phases.after.append(manifest)
    return phases


def sync(values, chart=CHART):
    """Raises HookFailed."""
    phases = phases_of(filter(None, yaml.safe_load_all(render(values, chart=chart))))
    for hook in phases.before:
        _run_hook(hook)
    shell("kubectl apply -f -", "".join(map(json.dumps, phases.resources)))
    shell("kubectl rollout status statefulset/plait --timeout=10m")
    for hook in phases.after:
        _run_hook(hook)


def _annotation(manifest, name):
    return manifest["metadata"].get("annotations", {}).get(name, "")


def _run_hook(hook):
    name = f"{hook['kind']}/{hook['metadata']['name']}"
    shell(f"kubectl delete {name} --ignore-not-found; kubectl create -f -", json.dumps(hook))
    if hook["kind"] != "Job":
        return

    def conditions():
        return set(shell(f"kubectl get {name} -o jsonpath='{{.status.conditions[*].type}}'").split())

    wait_until(lambda: conditions() & {"Complete", "Failed"}, name)
    if "Failed" in conditions():
        raise HookFailed(shell(f"kubectl logs {name}"))
