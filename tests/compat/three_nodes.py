"""A cluster of three broker processes that keep their addresses across restarts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.compat.processes import Broker, Version
from tests.integration.clusters import free_port


@contextmanager
def three_nodes(version: Version, folder: Path, *protocols: str, **settings: str) -> Iterator[list[Broker]]:
    addresses = [{name: f"127.0.0.1:{free_port()}" for name in ("native", "peer", *protocols)} for _ in range(3)]
    shared = {"initial": ",".join(each["peer"] for each in addresses), "cluster_secret": "compatibility-test"}
    with ExitStack() as stack:
        yield [
            stack.enter_context(Broker(version, folder / f"node-{number}", **each, **shared, **settings))
            for number, each in enumerate(addresses, 1)
        ]
