"""Runs the commands of docker-compose.yml as plain processes on loopback, and checks the cluster.

A published listener binds its host port. Other listeners get free ports, and service names become 127.0.0.1.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import plait.blocking
from tests.compose.clients import HOST, check_ports
from tests.compose.services import Service, read_services
from tests.integration.clusters import free_port

HEALTHY_TIMEOUT_S = 120
STOP_TIMEOUT_S = 30


class Processes:
    def __init__(self, services: list[Service], folder: Path) -> None:
        self._folder = folder
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._ports = {
            (service.name, port): service.published.get(port) or free_port()
            for service in services
            for port in service.listeners().values()
        }

    def start(self, *services: Service) -> None:
        """Start services and wait until their health checks pass."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PLAIT_")}
        for service in services:
            own = {name: self._on_loopback(service, value) for name, value in service.environment.items()}
            own["PLAIT_DATA"] = str(self._folder / service.name)
            with (self._folder / f"{service.name}.log").open("ab") as log:
                self._running[service.name] = subprocess.Popen(
                    [sys.executable, "-m", *service.command], env=inherited | own, stdout=log, stderr=log
                )
        deadline = time.monotonic() + HEALTHY_TIMEOUT_S
        for service in services:
            check = [word.replace(f"{HOST}:", f"{service.name}:") for word in service.health_check[1:]]
            check = [sys.executable, *(self._on_loopback(service, word) for word in check)]
            while subprocess.run(check, capture_output=True, check=False).returncode:
                for name, process in self._running.items():
                    assert process.poll() is None, f"{name} exited with code {process.returncode}"
                assert time.monotonic() < deadline, f"{service.name} is not healthy after {HEALTHY_TIMEOUT_S} s"
                time.sleep(0.5)
            print(f"-- {service.name} is healthy", flush=True)

    def stop(self, signal_number: int, *names: str) -> list[int]:
        """Signal the named services, or all, and return their exit codes."""
        names = names or tuple(self._running)
        for name in names:
            self._running[name].send_signal(signal_number)
        codes = [self._running[name].wait(STOP_TIMEOUT_S) for name in names]
        for name in names:
            del self._running[name]
        return codes

    def _on_loopback(self, service: Service, text: str) -> str:
        def translate(match: re.Match[str]) -> str:
            port = self._ports.get((service.name if match[1] == "0.0.0.0" else match[1], int(match[2])))
            assert port or match[1] == HOST, f"{service.name} refers to {match[0]}, where nothing listens"
            return f"{HOST}:{port or match[2]}"

        return re.sub(r"([\w.]+):(\d+)", translate, text)


def check(processes: Processes, services: list[Service]) -> None:
    first, *others = services
    address = f"{HOST}:{first.host_ports()['native']}"
    processes.start(*services)
    check_ports(services)
    with plait.blocking.connect(address) as client:
        client.queue("jobs").publish(b"before the kill")
    processes.stop(signal.SIGKILL, first.name)
    print(f"-- {first.name} was killed", flush=True)
    check_ports(others)
    processes.start(first)
    with plait.blocking.connect(address) as client:
        assert client.queue("jobs").backlog().records == 1
    codes = processes.stop(signal.SIGTERM)
    assert not any(codes), f"exit codes after a graceful stop: {codes}"


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that `timeout` leaves no nodes behind
    services = read_services()
    with tempfile.TemporaryDirectory() as folder:
        processes = Processes(services, Path(folder))
        try:
            check(processes, services)
        except BaseException:
            for log in sorted(Path(folder).glob("*.log")):
                print(f"== {log.name}", *log.read_text().splitlines()[-40:], sep="\n", file=sys.stderr)
            raise
        finally:
            processes.stop(signal.SIGKILL)


if __name__ == "__main__":
    main()
