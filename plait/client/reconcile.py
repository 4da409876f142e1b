"""Brings the settings of a worker's queue or topic in line with a program's code, as far as the broker allows.

The rule: a declaration takes effect once. The broker stores it in the same request as the settings that it changes
(plait/wire/worker_settings.py), so a later change by an operator stays until the code changes again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from functools import lru_cache, partial
from hashlib import sha256
from typing import Any, NamedTuple, Protocol

import anyio

from plait.client.destination import Description
from plait.client.network.connection import Connection
from plait.client.runtime.backoff import JitteredBackoff
from plait.client.settings import log_warnings
from plait.wire.errors import InUse, LimitReached, NotFound, PlaitError, StorageFull, Unavailable
from plait.wire.names import NAME_BYTES_MAX
from plait.wire.native.features import FEATURE_WORKERS
from plait.wire.native.requests.core import Change
from plait.wire.native.requests.queue_admin import ChangeIf
from plait.wire.native.responses import Described
from plait.wire.queue_arguments import without_policy
from plait.wire.worker_settings import (
    DEFAULTS,
    GIVEN,
    declared_by_worker,
    without_worker_attributes,
    worker_attributes,
)

DEAD_LETTER_SUFFIX = ".dead"
RESIZED = ("partitions", "replicas")
"""The settings that only a resize changes."""
ATTEMPTS_MAX = 20
"""How often a change is planned, if other clients keep changing the attributes first."""
logger = logging.getLogger("plait.client.settings")


class Client(Protocol):
    """The part of `plait.Client` that this module uses."""

    _connection: Connection

    async def _look_up(self, name: str) -> Description: ...
    async def change(self, /, name: str, **settings: Any) -> Description: ...
    async def resize(self, name: str, *, partitions: int = 0, replicas: int = 0) -> Description: ...


class Plan(NamedTuple):
    changes: dict[str, Any]
    """The settings whose values must change."""
    remembered: dict[str, Any]
    """All of the worker attributes, as they are after the change."""


Planner = Callable[[Description, Collection[str]], Plan]
"""Takes the current state, and the names of the settings to leave out because the broker has refused them."""


class Reconciled(NamedTuple):
    description: Description
    refused: dict[str, PlaitError]
    """By setting."""


async def reconcile(client: Client, found: Description, planner: Planner) -> Reconciled:
    """Apply all settings of a plan that the broker accepts. Raises NotFound, or an outage's error."""
    refused: dict[str, PlaitError] = {}
    backoff = JitteredBackoff(client._connection.environment.random)
    for _ in range(ATTEMPTS_MAX):
        plan = planner(found, refused)
        if resized := plan.changes.keys() & RESIZED:
            name = min(resized)
            try:
                await client.resize(found.name, **{name: plan.changes[name]})
            except PlaitError as error:  # also while a partition is down, which must not idle the others
                refused[name] = error
        elif not plan.changes and plan.remembered == remembered_in(found):
            return Reconciled(found, refused)
        else:
            try:
                await _store(client, found, plan)
                return Reconciled(await client._look_up(found.name), refused)
            except InUse:
                await anyio.sleep(backoff.next_s())
            except PlaitError as error:
                raise_unless_refusal(error)
                if not plan.changes:  # the settings are right, although the broker does not remember why
                    return Reconciled(found, refused)
                refused |= await _change_separately(client, found, plan.changes, error)
        found = await client._look_up(found.name)
    raise Unavailable(f"Other clients keep changing the settings of {found.name!r}; try again.")


def raise_unless_refusal(error: PlaitError) -> None:
    """Raise an error after which the declaration must be repeated. A full broker needs its workers to run."""
    if isinstance(error, NotFound) or (error.retriable and not isinstance(error, LimitReached | StorageFull)):
        raise error


async def _store(client: Client, found: Description, plan: Plan) -> None:
    """Raises InUse if another client has changed the attributes since `found`."""
    others = plan.changes.get("attributes", own_settings(found)["attributes"])
    settings = plan.changes | {"attributes": {**(others or {}), **plan.remembered}}
    connection = client._connection

    def build_request() -> Change | ChangeIf:
        if not connection.supports(FEATURE_WORKERS):  # a broker of 0.5.0
            return Change(found.name, settings)
        return ChangeIf(found.name, settings, found.details["id"], found.settings["attributes"] or {})

    log_warnings((await connection.request(build_request, Described)).description)


async def _change_separately(
    client: Client, found: Description, changes: Mapping[str, Any], error: PlaitError
) -> dict[str, PlaitError]:
    """Apply what the broker accepts of changes that it has refused together. Return the remaining errors."""
    refused = dict.fromkeys(changes, error)
    if len(changes) == 1:
        return refused
    # The settings of the dead-letter target exclude each other, and `overflow` and `expired` can depend on them.
    target = [name for name in changes if name.startswith("dead_letter")]
    others = [[name] for name in changes if name not in target and name != "attributes"]
    for names in filter(None, [target, *others]):
        try:
            await client.change(found.name, **{name: changes[name] for name in names})
            refused = {name: cause for name, cause in refused.items() if name not in names}
        except PlaitError as refusal:
            raise_unless_refusal(refusal)
            refused |= dict.fromkeys(names, refusal)
    return refused


def own_settings(found: Description) -> dict[str, Any]:
    """Return the settings as clients gave them: without policies, and without what workers remember."""
    attributes = without_worker_attributes(without_policy(found.settings["attributes"] or {}))
    own: dict[str, Any] = found.settings | found.details.get("declared_settings", {})
    return own | {"attributes": attributes or None}


def remembered_in(found: Description) -> dict[str, Any]:
    return worker_attributes(found.settings["attributes"])


def is_default(found: Description, name: str, value: Any) -> bool:
    """Return whether a setting has the value that it has if no program and no operator gives one."""
    if name == "dead_letter" and value == default_dead_letter_name(found.name):
        return True
    return bool(value == DEFAULTS.get(name))


def with_one_dead_letter_target(found: Description, changes: Mapping[str, Any]) -> dict[str, Any]:
    """Let a new dead-letter exchange replace the dead-letter queue that a worker has set by default."""
    current = own_settings(found)["dead_letter"]
    if changes.get("dead_letter_exchange") is not None and current and is_default(found, "dead_letter", current):
        return {"dead_letter": None, **changes}
    return dict(changes)


def default_dead_letter_name(source: str) -> str:
    """Return "SOURCE.dead". If that is too long for a name, a hash replaces the end of `source`."""
    encoded, room_bytes = source.encode(errors="replace"), NAME_BYTES_MAX - len(DEAD_LETTER_SUFFIX)
    if len(encoded) > room_bytes:
        digest = "-" + sha256(encoded).hexdigest()[:16]
        source = encoded[: room_bytes - len(digest)].decode(errors="ignore") + digest
    return source + DEAD_LETTER_SUFFIX


def how_to_set(found: Description, name: str) -> str:
    return f"plait {found.kind} {'resize' if name in RESIZED else 'set'} {found.name}"


# Programs other than the worker


def belongs_to_worker(found: Description) -> bool:
    return declared_by_worker(found.settings["attributes"]) is not None and not found.settings.get("exclusive")


async def declare_beside_worker(client: Client, found: Description, settings: Mapping[str, Any]) -> Description:
    """Leave a worker's queue or topic as it would be if this program had created it before the worker started."""
    found, refused = await reconcile(client, found, partial(_plan_beside_worker, settings))
    own = own_settings(found)
    for name, value in settings.items():
        if name in own and own[name] != value:
            cause = refused[name].message if name in refused else "a worker, an operator or a program has set it"
            _warn_once(
                f"The {found.kind} {found.name} keeps {name}={own[name]!r} instead of {value!r}: {cause}. "
                f"To change it, use `{how_to_set(found, name)}`."
            )
    return found


def _plan_beside_worker(settings: Mapping[str, Any], found: Description, refused: Collection[str]) -> Plan:
    own = own_settings(found)
    remembered = remembered_in(found)
    given = set(str(remembered.get(GIVEN, "")).split())
    taken = {*given, *refused, *(declared_by_worker(remembered) or ())}
    changes = {}
    for name, value in settings.items():
        if name in taken or name not in own or is_default(found, name, value):
            continue
        if is_default(found, name, own[name]):
            changes[name] = value
        given.add(name)
    if given:
        remembered[GIVEN] = " ".join(sorted(given))
    return Plan(with_one_dead_letter_target(found, changes), remembered)


@lru_cache(maxsize=1_024)
def _warn_once(text: str) -> None:
    """A web application may declare its queue for every request."""
    logger.warning("%s", text)
