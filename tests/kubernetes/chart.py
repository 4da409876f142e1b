"""Renders the Helm chart. `python -m tests.kubernetes.chart` writes the plain manifests."""

import json
import subprocess

from tests.compare import install
from tests.compare.install import ROOT

CHART = ROOT / "deploy/helm/plait"
MANIFESTS = {
    ROOT / "deploy/kubernetes/plait.yaml": {"insecure": True, "secrets": {"cluster": "plait-cluster"}},
    ROOT / "deploy/kubernetes/secure/plait.yaml": {},
}
HEADER = """\
# A three-node cluster. Set the image and create the Secrets as docs/operations/kubernetes.md says.
# Generated from deploy/helm/plait by `python -m tests.kubernetes.chart`.
"""


def render(values, *flags, name="plait", chart=CHART):
    """Raises ValueError with Helm's message."""
    command = [install.helm(), "template", name, chart, "--values=-", *flags]
    done = subprocess.run(command, input=json.dumps(values), capture_output=True, text=True)
    if done.returncode:
        raise ValueError(done.stderr)
    return done.stdout


def manifest(path):
    lines = render(MANIFESTS[path] | {"image": "plait"}, "--no-hooks").splitlines(keepends=True)
    return HEADER + "".join(line for line in lines if line.strip() and not line.startswith("# Source:"))


if __name__ == "__main__":
    for each in MANIFESTS:
        each.write_text(manifest(each))
