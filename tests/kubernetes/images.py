"""Builds the Dockerfile with Buildah, which needs no daemon. Needs root."""

import hashlib
import os
import shutil
import sys
import tempfile
from pathlib import Path

from tests.compare.install import NOT_BUILT, ROOT, cache, run

RELEASE = "c317a611"
"""The commit of the latest release."""
BASE = "localhost/plait-base"
CERTIFICATES = "/etc/ssl/certs/ca-certificates.crt"


def buildah(*arguments):
    return run("buildah", f"--root={cache()}/buildah", f"--runroot={cache()}/buildah-run", *arguments)


def debian_base():
    """Return a base image that is made from Debian's packages, so that no image registry is needed."""
    if BASE not in buildah("images", "--format={{.Name}}").split():
        print("building a base image with debootstrap", file=sys.stderr)
        container = buildah("from", "scratch")
        with tempfile.TemporaryDirectory() as folder:
            system, packages = (
                Path(folder, "system"),
                "python3,python3-pip,python3-venv,python3-dev,ca-certificates",
            )
            run("debootstrap", "--variant=minbase", f"--include={packages}", "bookworm", system)
            shutil.rmtree(system / "var/cache/apt")
            buildah("copy", container, system, "/")
        buildah("config", "--env=PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", container)
        buildah("commit", "--rm", container, BASE)
    return BASE


def build(source, name, archive, **arguments):
    """Write an archive for `docker load`. The build uses this machine's package index and CAs."""
    arguments |= {
        k: v for k in ("PIP_INDEX_URL", "PIP_EXTRA_INDEX_URL", "PIP_TRUSTED_HOST") if (v := os.environ.get(k))
    }
    flags = [f"--build-arg={key}={value}" for key, value in arguments.items()]
    flags += [f"--volume={CERTIFICATES}:{CERTIFICATES}:ro"] if os.path.exists(CERTIFICATES) else []
    buildah("build", "--isolation=chroot", "--format=docker", *flags, f"--tag={name}", source)
    (unfinished := archive.with_suffix(".new")).unlink(missing_ok=True)
    buildah("push", name, f"docker-archive:{unfinished}:{name}")
    buildah("rmi", name)
    unfinished.rename(archive)


def _cached(tag, digest, fill):
    archive = cache() / f"image-{tag}-{digest}.tar"
    if not archive.exists():
        print(f"building the image plait:{tag}", file=sys.stderr)
        for old in cache().glob(f"image-{tag}-*.tar"):
            old.unlink()
        with tempfile.TemporaryDirectory() as folder:
            build(fill(Path(folder)), f"plait:{tag}", archive, PYTHON_IMAGE=debian_base(), COMPILE=0)
    return archive


def current():
    """Return the archive of plait:current, which includes uncommitted changes."""
    names = run(
        "git", "ls-files", "--cached", "--others", "--exclude-standard", *NOT_BUILT, ":!scripts"
    ).splitlines()
    contents = (name.encode() + (ROOT / name).read_bytes() for name in sorted(names) if (ROOT / name).is_file())
    return _cached("current", hashlib.sha256(b"".join(contents)).hexdigest()[:16], lambda _: ROOT)


def released(commit):
    return _cached("released", commit, lambda folder: extract(commit, folder))


def pause():
    """Return the archive of plait:pause, which holds a pod's namespaces."""

    def fill(folder):
        (folder / "Dockerfile").write_text(f'FROM {BASE}\nUSER 65535\nENTRYPOINT ["sleep", "infinity"]\n')
        return folder

    return _cached("pause", "1", fill)


def extract(commit, folder):
    folder.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile() as archive:
        run("git", "archive", f"--output={archive.name}", commit)
        run("tar", "-xf", archive.name, "-C", folder)
    return folder
