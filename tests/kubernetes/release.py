"""Runs scripts/release."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

from plait import __version__
from tests.compare.install import ROOT, helm, run
from tests.compare.processes import CompareFailed
from tests.kubernetes import images
from tests.kubernetes.__main__ import in_kubernetes

TRIAL = """
import pathlib, sys, tempfile, plait.blocking
from plait.broker_process import BrokerProcess
assert plait.__file__.startswith(sys.prefix) and plait.__version__ == sys.argv[1]
with tempfile.TemporaryDirectory() as folder, BrokerProcess(pathlib.Path(folder), []) as broker:
    with plait.blocking.connect(broker.ready["native"]) as client:
        client.queue("jobs").publish(b"hello")
        assert client.queue("jobs").receive(wait_s=60)[0].value == b"hello"
"""


def new_venv(python, folder, *packages):
    run(python, "-m", "venv", "--clear", folder)
    run("env", "PLAIT_COMPILE=0", folder / "bin/pip", "install", *packages)
    return folder / "bin/python"


def build_packages(source, pythons, work, dist):
    """The wheels are built from the source archive, which shows that it is complete."""
    tools = new_venv(sys.executable, work / "tools", "build", "auditwheel", "patchelf", "twine")
    run("env", "PLAIT_COMPILE=0", tools, "-Im", "build", f"--outdir={dist}", source)
    built, (archive,) = dict.fromkeys(dist.iterdir(), pythons[0]), dist.glob("*.tar.gz")
    for number, python in enumerate(pythons):
        wheels, path = work / f"wheels-{number}", f"PATH={tools.parent}:{os.environ['PATH']}"
        run(
            "env",
            "PLAIT_COMPILE=1",
            python,
            "-m",
            "pip",
            "wheel",
            "--no-deps",
            "--no-cache-dir",
            "-w",
            wheels,
            archive,
        )
        run("env", path, "auditwheel", "repair", "-w", dist, *wheels.iterdir())  # PyPI needs a manylinux tag
        built = dict.fromkeys(dist.iterdir(), python) | built
    run(tools, "-Im", "twine", "check", "--strict", *built)
    for file, python in built.items():
        run("env", f"--chdir={work}", new_venv(python, work / "clean", file), "-c", TRIAL, __version__)
        print(f"{file.name}: installed, and delivered a message")


def build_image_and_chart(source, name, dist):
    image, chart = dist / f"plait-image-{__version__}.tar", source / "deploy/helm/plait"
    base = images.debian_base() if (given := os.environ.get("PYTHON_IMAGE")) == "debootstrap" else given
    images.build(source, name, image, **({"PYTHON_IMAGE": base} if base else {}))
    values = chart / "values.yaml"
    values.write_text(values.read_text().replace('\nimage: ""', f"\nimage: {name}"))
    run(helm(), "package", chart, f"--destination={dist}")
    trial = 'helm install trial "$0" --set insecure=true --wait && helm test trial --logs'
    if in_kubernetes([image], ["sh", "-c", trial, dist / f"plait-{__version__}.tgz"]):
        raise CompareFailed("the image and the chart failed on Kubernetes")


def main(repository="plait", *pythons):
    os.environ["SOURCE_DATE_EPOCH"] = run("git", "log", "-1", "--format=%ct")
    with tempfile.TemporaryDirectory() as folder:
        source, dist = images.extract("HEAD", Path(folder, "source")), Path(folder, "dist")
        build_packages(source, pythons or ["python3"], Path(folder), dist)
        build_image_and_chart(source, f"{repository}:{__version__}", dist)
        checksums = run("env", f"--chdir={dist}", "sha256sum", *sorted(os.listdir(dist)))
        (dist / "SHA256SUMS").write_text(f"{checksums}\n")
        shutil.move(dist, ROOT / "dist")
    print(checksums)


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except CompareFailed as error:
        sys.exit(f"scripts/release: {error}")
