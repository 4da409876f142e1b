"""Runs scripts/kubernetes-check."""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
import warnings
from pathlib import Path

from tests.compare import install
from tests.kubernetes import images, isolation, node
from tests.kubernetes.helm_steps import OpenSteps, SecuredSteps
from tests.kubernetes.template_steps import Ipv6Steps, TemplateSteps

SCENARIOS = {"secured": SecuredSteps, "open": OpenSteps, "template": TemplateSteps, "ipv6": Ipv6Steps}
"""Each gets a new Kubernetes and an empty working directory. Its public methods are its steps, in order."""
PAUSE_S_MAX = 5
DIAGNOSIS = """kubectl get pods; kubectl get events --field-selector=type=Warning | tail -8
for pod in $(kubectl get pods -o name); do kubectl logs --prefix --all-containers --tail=6 $pod || true; done"""


def in_kubernetes(archives, command, scenario="secured"):
    """Run the scenario's steps, or else a command in its network. Return the exit code."""
    install.helm(), install.kubernetes(), install.minio()
    work = tempfile.mkdtemp(prefix="plait-kubernetes-")
    for each in images.pause(), *archives:
        os.symlink(each, Path(work, each.name))
    try:
        program = sys.executable, "-u", "-m", "tests.kubernetes"
        return isolation.run_isolated([*program, "--inside", work, scenario, *command])
    finally:
        shutil.rmtree(work)


def inside(work, scenario, *command):
    for name in [each for each in os.environ if each.startswith("AWS_") or each.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    steps = SCENARIOS[scenario]
    isolation.set_up(Path(work), steps.network)
    node.start(Path(work), sorted(Path(work).glob("*.tar")), steps.network)
    if command:
        return subprocess.run(command).returncode
    os.chdir(work)
    os.symlink(install.ROOT / "deploy", "deploy")
    node.shell("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    try:
        run_steps(steps())
    except Exception:
        print(node.shell(DIAGNOSIS, check=False))
        traceback.print_exc()
        return 1
    return 0


def run_steps(steps):
    warnings.simplefilter("ignore")  # pika's, for each connection
    longest_s = 0
    for name, step in vars(type(steps)).items():
        if name.startswith("_") or not callable(step):
            continue
        began_s, was_loaded = time.monotonic(), bool(steps.loads)
        step(steps)
        for each in steps.loads:
            each.catch_up()
        pauses = {type(each).__name__: each.longest_pauses_s(began_s) for each in steps.loads if was_loaded}
        longest_s = max([longest_s, *map(max, pauses.values())])
        listed = "".join(
            f"; {client} paused {sent:.1f} s, late {got:.1f} s" for client, (sent, got) in pauses.items()
        )
        print(f"{name.replace('_', ' ')}: passed in {time.monotonic() - began_s:.0f} s{listed}")
        assert not (found := node.shell("grep -rsh -A30 Traceback /var/log/pods", check=False)), found
    for load in steps.loads:
        load.stop()
    if longest_s:
        print(f"nothing confirmed was lost; the longest pause was {longest_s:.1f} s")
    assert longest_s <= PAUSE_S_MAX, f"a client waited for more than {PAUSE_S_MAX} s"


def main(arguments):
    parser = argparse.ArgumentParser("scripts/kubernetes-check")
    parser.add_argument("--only", choices=SCENARIOS)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args(arguments)
    archives = [images.released(images.RELEASE), images.current()]
    if options.command or options.only:
        return in_kubernetes(archives, options.command, options.only or "secured")
    for scenario in SCENARIOS:
        print(f"== {scenario}", flush=True)
        code = in_kubernetes(archives, [], scenario)
        if code:
            return code
    return 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        sys.exit(inside(*sys.argv[2:]))
    sys.exit(main(sys.argv[1:]))
