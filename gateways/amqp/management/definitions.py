"""The export and import of definitions."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from email import message_from_bytes
from functools import partial
from typing import TypeVar

import msgspec
import structlog
import trio

from gateways.amqp.errors import AmqpError
from gateways.amqp.exchanges import bind
from gateways.amqp.management import cluster, exchanges, policies, queues, users, vhosts
from gateways.amqp.management.call import ROOT, ApiError, Call, Json
from gateways.amqp.scope import Scope
from node.broker import BindingInfo
from node.monitoring.totals import in_slices
from plait.rabbitmq_definitions import (
    Binding,
    Definitions,
    InHost,
    Parameter,
    Permission,
    Resource,
    parse_definitions,
)
from plait.wire.errors import BadRequest, PlaitError
from plait.wire.native.requests.exchanges import PREDECLARED

T = TypeVar("T")
H = TypeVar("H", bound=InHost)
TASKS = 32
"""Queues that an import declares at a time."""
FAILURES_SHOWN = 10
_logger = structlog.get_logger("plait.gateways.rabbitmq_api")


async def export(call: Call, vhost: str | None = None) -> Json:
    """Like RabbitMQ's, this leaves out exclusive queues. It has no password hashes."""
    call.require_administrator()
    clock = call.env.clock
    declared = [queues.declaration(each) async for each in in_slices(clock, await queues.find_all(call, vhost))]
    exclusive = {(each["vhost"], each["name"]) for each in declared if each.pop("exclusive")}
    own = [each for each in await exchanges.find_all(call, vhost) if each[1].name not in PREDECLARED]
    sections = {
        "parameters": await policies.parameters(call, vhost=vhost),
        "policies": await policies.find_all(call, vhost, operator=False),
        "queues": [each for each in declared if (each["vhost"], each["name"]) not in exclusive],
        "exchanges": [exchanges.declaration(*each) async for each in in_slices(clock, own)],
        "bindings": [
            exchanges.binding_declaration(host, each)
            async for host, each in exchanges.find_bindings(call, vhost)
            if each.to == "exchange" or (host, each.destination) not in exclusive
        ],
    }
    head = {"rabbit_version": cluster.API_VERSION, **cluster.VERSIONS}
    if vhost is not None:
        for rows in sections.values():
            for row in rows:
                del row["vhost"]
        return head | sections
    found = await users.find_all(call)
    return (
        head
        | sections
        | {
            "vhosts": [{"name": name} for name in call.vhosts()],
            "users": [*map(users.row, found)],
            "permissions": users.permission_rows(found),
            "topic_permissions": [],
            "global_parameters": [],
        }
    )


async def load(call: Call, vhost: str | None = None) -> None:
    """Import all that can be imported, and then report what could not. It can be repeated."""
    call.require_administrator()
    if vhost is not None:
        await call.scope(vhost)
    try:
        found = await call.env.tasks.offload("definitions", lambda: _parse(_uploaded(call)))
    except ValueError as error:
        raise BadRequest(f"the body cannot be imported: {error}") from None
    run = _Import(call, vhost)
    if vhost is None:
        await run.each("vhost", found.vhosts, lambda each: vhosts.create(call, each.name))
    operators = [each for each in found.parameters if each.component == policies.OPERATOR_COMPONENT]
    await run.in_hosts(
        "policy", found.policies, lambda at, each: policies.store(at, each, each.supported(), False)
    )
    await run.in_hosts("operator policy", operators, _store_operator_policy)
    await run.in_hosts(
        "exchange", [each for each in found.exchanges if each.name not in PREDECLARED], exchanges.declare
    )
    await run.in_hosts("queue", found.queues, _declare_if_missing, TASKS)
    await run.in_hosts("binding", [each for each in found.bindings if each.source], _bind)
    if vhost is None:
        # The importing user is left as it is, so that a file from another broker cannot lock it out.
        others = [each for each in found.users if each.name != call.user]
        await run.each("user", others, partial(users.store, call))
        await run.each("permission", found.permissions, lambda each: users.grant(call, each.vhost or ROOT, each))
    for kind, host, name, reason in found.unsupported(vhost or ROOT):
        _logger.warning("not imported", kind=kind, vhost=host, name=name, why=reason)
        if kind != "policy":
            run.failures.append(f"{kind} {name!r:.100}: {reason}")
    if failures := run.failures:
        shown = "; ".join(failures[:FAILURES_SHOWN])
        raise BadRequest(f"{len(failures):,} of the definitions failed, and all others were imported: {shown}")


class _Import:
    def __init__(self, call: Call, vhost: str | None) -> None:
        self.failures: list[str] = []
        self._call = call
        self._vhost = vhost

    async def each(
        self, kind: str, items: Sequence[T], create: Callable[[T], Awaitable[object]], tasks: int = 1
    ) -> None:
        """Raises a temporary failure, and records the others."""
        remaining, interrupted = iter(items), list[PlaitError]()

        async def work() -> None:
            for item in remaining:
                label = f"{kind} {_name(item)!r:.100}"
                try:
                    await create(item)
                except AmqpError as error:
                    self.failures.append(f"{label}: {error.reason}")
                except ApiError:
                    self.failures.append(f"{label}: its vhost does not exist; create it first")
                except msgspec.ValidationError as error:
                    self.failures.append(f"{label}: {error}")
                except PlaitError as error:
                    self.failures.append(f"{label}: {error.message}")
                    interrupted.extend([error] * error.retriable)
                if interrupted:
                    return

        async with trio.open_nursery() as nursery:
            for _ in range(tasks):
                nursery.start_soon(work)
        if interrupted:
            raise interrupted[0]

    async def in_hosts(
        self, kind: str, items: Sequence[H], create: Callable[[Scope, H], Awaitable[object]], tasks: int = 1
    ) -> None:
        async def in_host(item: H) -> None:
            await create(await self._call.scope(self._vhost or item.vhost or ROOT), item)

        await self.each(kind, items, in_host, tasks)


def _name(item: object) -> str:
    if isinstance(item, Binding):
        return f"{item.source} -> {item.destination}"
    return item.user if isinstance(item, Permission) else getattr(item, "name", "")


async def _store_operator_policy(scope: Scope, parameter: Parameter) -> None:
    found = parameter.as_policy()
    await policies.store(scope, found, found.supported(), True)


async def _declare_if_missing(scope: Scope, queue: Resource) -> None:
    """As in RabbitMQ, an existing queue is kept even if it differs."""
    if scope.broker.topology.listed(queue.name) is None:
        await queues.declare(scope, queue)


async def _bind(scope: Scope, each: Binding) -> None:
    await bind(
        scope, BindingInfo(each.source, each.destination, each.destination_type, each.routing_key, each.arguments)
    )


def _parse(data: bytes) -> Definitions:
    """Raises ValueError."""
    found = parse_definitions(data)
    try:
        msgspec.json.encode(found)
    except (UnicodeError, RecursionError):
        raise ValueError("it has text that is not valid Unicode, or is nested too deeply") from None
    return found


def _uploaded(call: Call) -> bytes:
    """Return the body, or the file in a form as `curl -F file=@definitions.json` sends it."""
    content_type = call.http.headers.get(b"content-type", b"")
    if not content_type.lower().startswith(b"multipart/form-data"):
        return call.http.body
    form = message_from_bytes(b"Content-Type: %s\r\n\r\n%s" % (content_type, call.http.body))
    files = [
        each.get_payload(decode=True)
        for each in form.walk()
        if each.get_param("name", header="content-disposition") == "file"
    ]
    return files[0] if files and isinstance(files[0], bytes) else b""
