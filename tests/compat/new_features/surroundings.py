"""What the requests need beside the cluster: a broker to back up, and a token issuer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.compat.processes import CURRENT, Broker
from tests.integration.auth.identity import Provider


@dataclass(frozen=True)
class Surroundings:
    folder: Path
    other_broker: Broker
    """A current broker, from which the backups come."""
    provider: Provider


@contextmanager
def surroundings(folder: Path) -> Iterator[Surroundings]:
    with Broker(CURRENT, folder / "other") as other_broker:
        yield Surroundings(folder, other_broker, Provider())
