"""What test_compose.py shares with other tests."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import yaml

from plait.config.settings import VARIABLES_OF_OTHERS, fields

ROOT = Path(__file__).resolve().parents[3]
COMPOSE: dict[str, Any] = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
NODES = ("node1", "node2", "node3")
DOCKERFILE = (ROOT / "Dockerfile").read_text()
KNOWN = {field.variable for field in fields()} | {f"PLAIT_{name}" for name in VARIABLES_OF_OTHERS}
DEFAULT = re.compile(r"\$\{\w+:-([^}]*)\}")


def filled(text: str) -> str:
    """As docker compose fills it in, with nothing in the environment."""
    return DEFAULT.sub(r"\1", text)


def variables(node: str) -> dict[str, str]:
    """What a node is told, by its service and by its image."""
    told = {name: filled(value) for name, value in COMPOSE["services"][node]["environment"].items()}
    image = dict(re.findall(r"(PLAIT_\w+)=(\S+)", DOCKERFILE.rpartition("\nFROM ")[2]))
    return {**image, **told}
