"""The requests and the progress of the restores that the HTTP API starts.

A node runs each in a child process, from a checkpoint of its own archive. These records travel between that
process, the node and the other nodes.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

TIME_MS_MAX = 253_402_300_799_000
"""The end of the year 9999."""
FullName = Annotated[str, Meta(min_length=1, max_length=1_000, description="With its namespace: shop.orders.")]


class RestoreRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """Restores a queue or topic from the last checkpoint up to `at_ms`, or from the latest."""

    name: FullName
    new_name: FullName
    at_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX)] | None = None
    checkpoint: Annotated[int, Meta(ge=1, lt=1 << 32, description="In place of at_ms.")] | UnsetType = UNSET
    into_existing: (
        Annotated[bool, Meta(description="Add the messages to the live queue new_name.")] | UnsetType
    ) = UNSET


class RestoreJob(Struct):
    """`percent` is the progress of the current `step`. `messages` and `checkpoint_ms` are set when it is done."""

    request: RestoreRequest
    started_ms: int
    state: Literal["running", "done", "failed"] = "running"
    step: str = "starting"
    percent: int = 0
    messages: int | None = None
    checkpoint_ms: int | None = None
    warnings: list[str] = []
    error: str = ""


class RestoreSource(Struct):
    """The archive of `plait serve --archive`. `error` says why its oldest checkpoint could not be read."""

    url: str
    keep_ms: int | None
    restores: list[RestoreJob]
    oldest_ms: int | None = None
    error: str = ""


class NamesQuery(Struct, frozen=True, forbid_unknown_fields=True):
    """Chooses a checkpoint as a restore does. `q` is text that the names must contain."""

    q: Annotated[str, Meta(max_length=1_000)] = ""
    at_ms: Annotated[int, Meta(ge=0, le=TIME_MS_MAX)] | None = None
    checkpoint: Annotated[int, Meta(ge=1, lt=1 << 32)] | None = None


class ArchivedNames(Struct, frozen=True):
    """Up to 100 of a checkpoint's `total` matching queues and topics, the shortest names first."""

    names: list[str]
    total: int
    checkpoint: int
    checkpoint_ms: int
