"""Reads the services of docker-compose.yml, with the defaults of their image."""

from __future__ import annotations

import json
import os
import re
from dataclasses import dataclass

import yaml

from tests.tidy.repository import ROOT


@dataclass(frozen=True)
class Service:
    name: str
    command: list[str]
    health_check: list[str]
    environment: dict[str, str]
    published: dict[int, int]
    """Container port to host port."""

    def listeners(self) -> dict[str, int]:
        """Map each listener, such as "amqp", to its container port."""
        return {
            name.removeprefix("PLAIT_").lower(): int(value.removeprefix("0.0.0.0:"))
            for name, value in self.environment.items()
            if value.startswith("0.0.0.0:")
        }

    def host_ports(self) -> dict[str, int]:
        """Map each published listener to its port on the host."""
        names = {port: name for name, port in self.listeners().items()}
        unused = sorted(set(self.published) - set(names))
        assert not unused, f"{self.name} publishes the ports {unused}, but does not listen on them"
        return {names[inside]: outside for inside, outside in self.published.items()}


def read_services() -> list[Service]:
    image = (ROOT / "Dockerfile").read_text().rpartition("\nFROM ")[2]
    entrypoint = json.loads(image.partition("\nENTRYPOINT ")[2].splitlines()[0])
    defaults = dict(re.findall(r"(PLAIT_\w+)=(\S+)", image))
    return [
        Service(
            name,
            [*entrypoint, *service.get("command", [])],
            service["healthcheck"]["test"][1:],
            defaults | {key: _interpolate(value) for key, value in service["environment"].items()},
            {
                int(inside): int(outside)
                for _, outside, inside in (_interpolate(entry).split(":") for entry in service["ports"])
            },
        )
        for name, service in yaml.safe_load((ROOT / "docker-compose.yml").read_text())["services"].items()
    ]


def _interpolate(text: str) -> str:
    return re.sub(r"\$\{(\w+):-([^}]*)\}", lambda match: os.environ.get(match[1]) or match[2], text)
