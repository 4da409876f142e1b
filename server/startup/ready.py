"""Tells operators and programs that the broker accepts clients: the ready file and the startup banner."""

from __future__ import annotations

import contextlib
import os
import sys
from collections.abc import Mapping, Sequence

import msgspec
from msgspec import Struct

from plait.config.settings import Settings
from plait.version import __version__


class Ready(Struct, frozen=True):
    cluster_id: str
    node_id: int
    addresses: dict[str, str]
    """The bound address of each listener, or "" for one that does not run."""
    console: str
    """The URL of the web console, or ""."""


def write_ready_file(settings: Settings, ready: Ready, shards: Sequence[Mapping[str, object]] = ()) -> None:
    if not settings.ready_file:
        return
    fields = {
        "pid": os.getpid(),
        **ready.addresses,
        "cluster_id": ready.cluster_id,
        "node_id": ready.node_id,
        "data": os.path.abspath(settings.data),
        "build": _build(),
        **({"shards": shards} if shards else {}),
    }
    temp_path = f"{settings.ready_file}.{os.getpid()}.tmp"
    with open(temp_path, "wb") as file:
        file.write(msgspec.json.encode(fields))
    os.replace(temp_path, settings.ready_file)  # atomic, so readers never see a partial file


def remove_ready_file(settings: Settings) -> None:
    if settings.ready_file:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(settings.ready_file)


def print_banner(settings: Settings, ready: Ready, shards: int = 1) -> None:
    import structlog

    if settings.log.format != "console":
        structlog.get_logger("plait.serve").info(
            "started", version=__version__, build=_build(), console=ready.console
        )
        return
    lines = "".join(f"  {name:7} {address or 'none'}\n" for name, address in ready.addresses.items())
    if ready.console:
        lines += f"  console {ready.console}\n"
    if shards > 1:
        lines += f"  shards  {shards}\n"
    print(
        f"Plait {__version__} is ready: node {ready.node_id} of cluster {ready.cluster_id}\n"
        f"{lines}  data    {os.path.abspath(settings.data)}\n  build   {_build()}\n"
        "Stop it with Ctrl-C.",
        file=sys.stderr,
        flush=True,
    )


def _build() -> str:
    from plait.wire.batch import checks

    return "compiled" if checks.IS_COMPILED else "pure Python"
