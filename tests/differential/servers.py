"""Runs temporary RabbitMQ and Redis servers on loopback.

`scripts/servers` installs them. Tests are skipped if their server is missing.
"""

from __future__ import annotations

import shutil
import socket
import subprocess
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from glob import glob
from pathlib import Path

import pika
import pytest
import redis

from plait.common.child_process import kill_and_reap
from tests.chaos.boxes import free_ports

READY_S = 120.0
"""Longest that a server may take to be ready: RabbitMQ takes 5 s, on a busy machine 20."""
READY_POLL_S = 0.05
LOG_TAIL_BYTES = 4_000
"""How much of a server's log is shown when it does not start."""


@contextmanager
def redis_server(folder: Path) -> Iterator[redis.Redis]:
    """A Redis that listens at a socket in `folder`, and keeps nothing on disk."""
    program = _installed("redis-server", shutil.which("redis-server"))
    address = str(folder / "redis.socket")
    options = ["--port", "0", "--unixsocket", address, "--save", "", "--appendonly", "no", "--dir", str(folder)]
    with _child([program, *options], folder / "redis.log", {}) as child:
        client = redis.Redis(unix_socket_path=address, decode_responses=True)
        _until_ready(child, folder / "redis.log", client.ping, redis.ConnectionError)
        yield client
        client.close()


@contextmanager
def rabbitmq_server(folder: Path) -> Iterator[pika.BlockingConnection]:
    """A RabbitMQ with a connection to it. It and its epmd listen on loopback only, at ports that were free."""
    # what /usr/sbin has works for root and rabbitmq only, with the machine's own data
    programs = glob("/usr/lib/rabbitmq/lib/rabbitmq_server-*/sbin/rabbitmq-server")
    program = _installed("rabbitmq-server", programs[0] if programs else None)
    epmd = _installed("epmd", shutil.which("epmd"))
    port, names_port, nodes_port = free_ports(3)
    log = folder / "rabbitmq.log"
    environment = rabbitmq_environment(folder, port, names_port, nodes_port)
    with (
        _child([epmd, "-address", "127.0.0.1", "-port", str(names_port)], folder / "epmd.log", environment),
        _child([program], log, environment) as child,
    ):
        _until_ready(child, log, lambda: socket.create_connection(("127.0.0.1", port)).close(), OSError)
        with warnings.catch_warnings():  # what is to come after this class has threads, and no order of channels
            warnings.simplefilter("ignore", DeprecationWarning)
            connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, heartbeat=0))
        yield connection
        connection.close()


@contextmanager
def conda_rabbitmq(prefix: Path, folder: Path, port: int) -> Iterator[dict[str, str]]:
    """The RabbitMQ of a conda environment, on loopback. Yields the variables that `rabbitmqctl` needs."""
    names_port, nodes_port = free_ports(2)
    programs, log = prefix / "lib/rabbitmq/sbin", folder / "rabbitmq.log"
    environment = rabbitmq_environment(folder, port, names_port, nodes_port)
    environment |= {"PATH": f"{programs}:{prefix}/bin:/usr/bin:/bin", "LANG": "C.UTF-8"}
    environment["RABBITMQ_CTL_ERL_ARGS"] = environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"]
    with (
        _child(["epmd", "-address", "127.0.0.1", "-port", str(names_port)], folder / "epmd.log", environment),
        _child(["rabbitmq-server"], log, environment) as child,
    ):
        _until_ready(child, log, lambda: socket.create_connection(("127.0.0.1", port)).close(), OSError)
        yield environment


def rabbitmq_environment(folder: Path, port: int, names_port: int, nodes_port: int) -> dict[str, str]:
    """Override all settings that RabbitMQ would otherwise take from the machine."""
    settings = folder / "rabbitmq.conf"
    settings.write_text(
        f"listeners.tcp.local = 127.0.0.1:{port}\ndisk_free_limit.absolute = 1MB\nlog.console = true\n"
    )
    for name in ("rabbitmq-env.conf", "enabled_plugins"):
        (folder / name).write_text("")
    return {
        "HOME": str(folder),  # for Erlang's cookie
        "RUNNING_UNDER_SYSTEMD": "true",  # the script becomes the server, instead of starting it
        "RABBITMQ_NODENAME": f"plait-tests-{port}@localhost",
        "RABBITMQ_CONF_ENV_FILE": str(folder / "rabbitmq-env.conf"),
        "RABBITMQ_CONFIG_FILE": str(settings),
        "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
        "RABBITMQ_MNESIA_BASE": str(folder / "mnesia"),
        "RABBITMQ_LOG_BASE": str(folder / "log"),
        "RABBITMQ_DIST_PORT": str(nodes_port),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none",
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(names_port),
    }


def _installed(name: str, program: str | None) -> str:
    if program is None:
        pytest.skip(f"there is no {name} here to compare Plait with: scripts/servers installs it")
    return program


@contextmanager
def _child(command: list[str], log: Path, environment: dict[str, str]) -> Iterator[subprocess.Popen[bytes]]:
    """A process that ends with the block, and with the tests however they end."""
    with log.open("wb") as output:
        child = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *command],
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8", **environment},
        )
    try:
        yield child
    finally:
        kill_and_reap(child)


def _until_ready(
    child: subprocess.Popen[bytes], log: Path, connect: Callable[[], object], refused: type[Exception]
) -> None:
    deadline_s = time.monotonic() + READY_S
    while True:
        try:
            connect()
            return
        except refused:
            if child.poll() is not None or time.monotonic() > deadline_s:
                tail = log.read_bytes()[-LOG_TAIL_BYTES:].decode(errors="replace")
                pytest.fail(f"{log.stem} did not start (code {child.poll()}):\n{tail}")
            time.sleep(READY_POLL_S)
