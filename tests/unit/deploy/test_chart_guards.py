"""The guards give the same answer under Helm, which reads the StatefulSet, and from `helm template` alone."""

import os
import shutil
import subprocess

import pytest

from tests.kubernetes.chart import CHART, render
from tests.unit.deploy.chart_helpers import container, needs_helm, objects

pytestmark = needs_helm
SECURED = {}
OPEN = {"insecure": True}
OPEN_WITH_SECRET = OPEN | {"secrets": {"cluster": "mq-cluster"}}
STOPPED = {"replicas": 0}
CUT_OFF = "would cut restarted pods off"


def refusal_of_hook(installed, values, folder, has_pods=False):
    (folder / "getent").symlink_to(shutil.which("true" if has_pods else "false"))
    hook = container(objects(values), "mq-guard")
    variables = {"PATH": f"{folder}:{os.environ['PATH']}"}
    if installed:
        variables |= installed["ConfigMap", hook["envFrom"][0]["configMapRef"]["name"]]["data"]
    done = subprocess.run(hook["command"] + hook["args"], env=variables, capture_output=True, text=True)
    assert bool(done.returncode) == bool(done.stderr)
    return done.stderr.strip()


def refusal_of_helm(installed, values, folder):
    """Renders a copy of the chart, in which a value stands in for `lookup`."""
    chart = shutil.copytree(CHART, folder / "chart")
    checks = chart / "templates/checks.yaml"
    lookup = 'lookup "apps/v1" "StatefulSet" .Release.Namespace $name'
    checks.write_text(checks.read_text().replace(lookup, ".Values.global"))
    spec = installed["StatefulSet", "mq"]["spec"]
    try:
        render(values | {"global": {"spec": spec, "status": {"replicas": spec["replicas"]}}}, chart=chart)
    except ValueError as error:
        return str(error)
    return ""


def test_the_first_sync_passes(tmp_path):
    assert refusal_of_hook(None, SECURED, tmp_path) == ""


def test_pods_that_are_still_stopping_count_as_running(tmp_path):
    assert CUT_OFF in refusal_of_hook(objects(OPEN | STOPPED), SECURED, tmp_path, has_pods=True)


@pytest.mark.verify
@pytest.mark.parametrize("refusal_of", [refusal_of_hook, refusal_of_helm])
@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        (SECURED, SECURED, ""),
        (SECURED, OPEN, "cannot be turned off"),
        (SECURED, OPEN | STOPPED, "cannot be turned off"),
        (STOPPED, OPEN, "cannot be turned off"),
        (SECURED, {"initialReplicas": 1}, "set it to 3"),
        (SECURED, {"replicas": 5}, ""),
        ({"recoveredFrom": 4, "replicas": 5}, {"recoveredFrom": 4, "replicas": 6}, ""),
        (OPEN, SECURED, CUT_OFF),
        (OPEN, OPEN_WITH_SECRET, CUT_OFF),
        (OPEN, STOPPED, ""),
        (OPEN | STOPPED, SECURED, ""),
        (OPEN_WITH_SECRET, OPEN, CUT_OFF),
        (OPEN_WITH_SECRET, SECURED, CUT_OFF),
        (OPEN_WITH_SECRET, {"peerTlsMode": "accept"}, ""),
    ],
)
def test_only_harmful_changes_are_refused(before, after, expected, refusal_of, tmp_path):
    refusal = refusal_of(objects(before), after, tmp_path)
    assert expected in refusal
    assert bool(refusal) == bool(expected)
