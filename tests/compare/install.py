"""Installs the peers, an optimized Python and Plait's wheel into the cache directory."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.chaos.cloud import go_syncs
from tests.compare.processes import CompareFailed, clean_environment

ROOT = Path(__file__).resolve().parents[2]
PYTHON_VERSION = "3.14"
RABBITMQ_VERSION = "4.2.5"
KAFKA_VERSION = "4.3.1"
ELASTICMQ_VERSION = "1.7.1"
DEBEZIUM_VERSION = "3.7.1.Final"
POSTGRES_VERSION = "17"
KEYCLOAK_VERSION = "26.7.3"
MOTO_VERSION = "5.2.7"
MINIO_VERSION = "2025.01.20.14.49.07"
HELM_VERSION = "4.2.0"
KUBERNETES_VERSION = "1.34.3"
REDIS_VERSION = "8.8.0"
NATS_VERSION = "2.15.3"
CLIENTS = ("aio-pika==10.2.1", "confluent-kafka==2.16.2", "kafka-python==3.0.12", "nats-py==2.17.0", "pika==1.5.2")
NOT_BUILT = (":!docs", ":!tests", ":!examples", ":!deploy", ":!CHANGELOG.md", ":!CONTRIBUTING.md")
"""Git pathspecs of files that cannot change the wheel."""


def cache() -> Path:
    folder = Path(os.environ.get("PLAIT_COMPARE_CACHE") or Path.home() / ".cache/plait-compare").resolve()
    folder.mkdir(parents=True, exist_ok=True)
    return folder


def run(*command: str | Path) -> str:
    """Run a command in the checkout and return its output. Raises CompareFailed."""
    if not shutil.which(command[0]):
        raise CompareFailed(f"{command[0]} was not found. Install it, or add it to PATH.")
    done = subprocess.run(command, cwd=ROOT, env=clean_environment(), capture_output=True, text=True)
    if done.returncode != 0:
        raise CompareFailed(f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()


def rabbitmq() -> Path:
    """Return the conda environment that holds RabbitMQ and Erlang."""
    return _conda("rmq", "rabbitmq-server", RABBITMQ_VERSION)


def redis() -> Path:
    """Return the conda environment that holds redis-server and redis-benchmark."""
    return _conda("redis", "redis-server", REDIS_VERSION)


def nats() -> Path:
    """Return nats-server, which is built from Go's module proxy, with syncs that a profile can delay."""
    folder = cache() / f"nats-{NATS_VERSION}-delayed"
    if not (folder / "nats-server").exists():
        print(f"building nats-server {NATS_VERSION}", file=sys.stderr)
        folder.mkdir(exist_ok=True)
        module = f"github.com/nats-io/nats-server/v2@v{NATS_VERSION}"
        run("env", f"GOBIN={folder}", "go", "install", "-overlay", go_syncs.write_overlay(folder), module)
    return folder / "nats-server"


def minio() -> Path:
    return _conda("minio", "minio-server", MINIO_VERSION) / "bin/minio"


def helm() -> Path:
    return _conda("helm", "kubernetes-helm", HELM_VERSION) / "bin/helm"


def kubernetes() -> Path:
    """Return the directory of the programs of a control plane and a node."""
    others = f"kubernetes-client={KUBERNETES_VERSION}", "etcd", "coredns"
    return _conda("kubernetes", "kubernetes-server", KUBERNETES_VERSION, *others) / "bin"


def kafka(artifacts: tuple[str, ...] = ("kafka_2.13", "kafka-tools"), directory: str = "kafka") -> Path:
    """Return the directory of the jars that these Maven artifacts of Kafka need."""
    return maven(directory, "org.apache.kafka", artifacts, KAFKA_VERSION)


def kafka_streams() -> Path:
    return kafka(("kafka-streams",), "kafka-streams")


def elasticmq() -> Path:
    """Return the directory of ElasticMQ's jars."""
    return maven("elasticmq", "org.elasticmq", ("elasticmq-server_2.13",), ELASTICMQ_VERSION)


def debezium() -> Path:
    """Return the directory of the jars of Debezium's PostgreSQL connector."""
    return maven("debezium", "io.debezium", ("debezium-connector-postgres",), DEBEZIUM_VERSION)


def postgres() -> Path:
    """Return the directory of PostgreSQL's programs."""
    return _conda("postgres", "postgresql", POSTGRES_VERSION) / "bin"


def keycloak() -> Path:
    """Return Keycloak's start script."""
    folder = cache() / f"keycloak-{KEYCLOAK_VERSION}"
    if not (folder / "complete").exists():
        print(f"installing Keycloak {KEYCLOAK_VERSION}", file=sys.stderr)
        artifact = f"-Dartifact=org.keycloak:keycloak-quarkus-dist:{KEYCLOAK_VERSION}:tar.gz"
        with tempfile.TemporaryDirectory() as downloads:
            run("mvn", "-q", "-B", "dependency:copy", artifact, f"-DoutputDirectory={downloads}")
            run("tar", "-xf", *Path(downloads).iterdir(), "-C", cache())
        (folder / "complete").touch()
    return folder / "bin/kc.sh"


def moto() -> Path:
    """Return moto's server program."""
    folder = cache() / f"moto-{MOTO_VERSION}"
    if not (folder / "complete").exists():
        print(f"installing moto {MOTO_VERSION}", file=sys.stderr)
        run(base_python(), "-m", "venv", "--clear", folder)
        run(folder / "bin/python", "-m", "pip", "install", f"moto[sqs]=={MOTO_VERSION}", "flask", "flask-cors")
        (folder / "complete").touch()
    return folder / "bin/moto_server"


def maven(directory: str, group: str, artifacts: tuple[str, ...], version: str) -> Path:
    folder = cache() / directory
    if not (folder / f"libs/{artifacts[0]}-{version}.jar").exists():
        print(f"installing {artifacts[0]} {version}", file=sys.stderr)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        dependencies = "".join(
            f"<dependency><groupId>{group}</groupId><artifactId>{name}</artifactId>"
            f"<version>{version}</version></dependency>"
            for name in artifacts
        )
        (folder / "pom.xml").write_text(
            "<project><modelVersion>4.0.0</modelVersion><groupId>plait</groupId><artifactId>compare</artifactId>"
            f"<version>1</version><dependencies>{dependencies}</dependencies></project>"
        )
        run("mvn", "-q", "-B", "-f", folder / "pom.xml", "dependency:copy-dependencies", "-DoutputDirectory=new")
        (folder / "new").rename(folder / "libs")
    return folder / "libs"


def base_python() -> Path:
    if chosen := os.environ.get("PLAIT_COMPARE_PYTHON"):
        return Path(shutil.which(chosen) or chosen).absolute()
    return _conda("python", "python", PYTHON_VERSION) / "bin/python"


def wheel(python: Path) -> Path:
    """Return a wheel of the checkout, including uncommitted changes. Builds it only if the source has changed."""
    listed = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", *NOT_BUILT).split("\0")
    names = sorted(name for name in listed if (ROOT / name).is_file())
    contents = [name.encode() + (ROOT / name).read_bytes() for name in names]
    folder = cache() / "wheels" / _digest(python, *contents)
    if not any(folder.glob("*.whl")):
        print("building the wheel, which can take a few minutes", file=sys.stderr)
        with tempfile.TemporaryDirectory() as source:  # compiled modules must not end up in the checkout
            for name in names:
                Path(source, name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, Path(source, name))
            build = (python, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", folder, source)
            run("env", "PLAIT_COMPILE=1", *build)  # fail instead of measuring a pure Python wheel
    return next(folder.glob("*.whl"))


def venv(python: Path, wheel: Path, clients: tuple[str, ...] = CLIENTS) -> Path:
    """Return the interpreter of a virtual environment that holds the wheel and the peers' clients."""
    constraints = ROOT / "constraints.txt"
    folder = (
        cache() / "venvs" / _digest(python, wheel.read_bytes(), constraints.read_bytes(), str(clients).encode())
    )
    if not (folder / "complete").exists():
        print(f"installing {wheel.name} and the clients", file=sys.stderr)
        run(python, "-m", "venv", "--clear", folder)
        run(folder / "bin/python", "-m", "pip", "install", "--constraint", constraints, wheel, *clients)
        (folder / "complete").touch()
    return folder / "bin/python"


def python_with(clients: tuple[str, ...], chosen: Path | None) -> Path:
    """Return the chosen interpreter, or else one that holds the checkout's wheel and these clients."""
    if chosen is not None:
        return chosen.absolute()
    python = base_python()
    return venv(python, wheel(python), clients)


def _conda(name: str, package: str, version: str, *others: str) -> Path:
    prefix = cache() / name
    if not any(prefix.glob(f"conda-meta/{package}-{version}[.-]*.json")):
        print(f"installing {package} {version}", file=sys.stderr)
        shutil.rmtree(prefix, ignore_errors=True)
        channel = ("--override-channels", "--channel", "conda-forge")
        run("micromamba", "create", "--yes", "--prefix", prefix, *channel, f"{package}={version}", *others)
    return prefix


def _digest(python: Path, *contents: bytes) -> str:
    return hashlib.sha256(b"\0".join([bytes(python), run(python, "-VV").encode(), *contents])).hexdigest()[:16]
