"""Runs scripts/kubernetes-check."""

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
from tests.kubernetes.steps import RELEASE, Steps

DIAGNOSIS = """kubectl get pods; kubectl get events --field-selector=type=Warning | tail -8
for pod in $(kubectl get pods -o name); do kubectl logs --prefix --all-containers --tail=6 $pod || true; done"""


def in_kubernetes(archives, command):
    install.helm(), install.kubernetes(), install.minio()
    work = tempfile.mkdtemp(prefix="plait-kubernetes-")
    for each in images.pause(), *archives:
        os.symlink(each, Path(work, each.name))
    try:
        return isolation.run_isolated([sys.executable, "-u", "-m", "tests.kubernetes", "--inside", work, *command])
    finally:
        shutil.rmtree(work)


def inside(work, *command):
    for name in [each for each in os.environ if each.startswith("AWS_") or each.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    isolation.set_up(Path(work))
    node.start(Path(work), sorted(Path(work).glob("*.tar")))
    if command:
        return subprocess.run(command).returncode
    os.chdir(work)
    try:
        run_steps(Steps())
    except Exception:
        print(node.shell(DIAGNOSIS, check=False))
        traceback.print_exc()
        return 1
    return 0


def run_steps(steps):
    warnings.simplefilter("ignore")  # pika's, for each connection
    longest_s = 0
    for name in (each for each in vars(Steps) if not each.startswith("_")):
        began_s, was_loaded = time.monotonic(), bool(steps.loads)
        getattr(steps, name)()
        for each in steps.loads:
            each.catch_up()
        pauses = {type(each).__name__: each.longest_pauses_s(began_s) for each in steps.loads if was_loaded}
        longest_s = max([longest_s, *map(max, pauses.values())])
        listed = "".join(
            f"; {client} paused {sent:.1f} s, late {got:.1f} s" for client, (sent, got) in pauses.items()
        )
        print(f"{name.replace('_', ' ')}: passed in {time.monotonic() - began_s:.0f} s{listed}")
        assert not (found := node.shell("grep -rsh -A30 Traceback /var/log/pods", check=False)), found
    print(f"nothing confirmed was lost; the longest pause was {longest_s:.1f} s")


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        sys.exit(inside(*sys.argv[2:]))
    sys.exit(in_kubernetes([images.released(RELEASE), images.current()], sys.argv[1:]))
