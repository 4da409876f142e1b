"""Creates the definitions of a test broker, and deletes what tests have added.

A *namespace* holds the names of one AMQP virtual host. The default one is "".
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Any

from msgspec import Struct

from node.broker.exchanges.admin import BindingInfo, ExchangeInfo
from node.broker.facade import Broker
from node.broker.namespace import Namespace
from node.redis_strings.operations import Operation
from plait.wire.errors import AlreadyExists, InUse, NotFound, PlaitError

STRINGS_PER_STEP = 500
REPLACEMENTS_MAX = 10


class Binding(Struct, forbid_unknown_fields=True):
    queue: str
    routing_key: str = ""
    arguments: dict[str, Any] = {}


class Exchange(Struct, forbid_unknown_fields=True):
    type: str = "direct"
    bindings: list[Binding] = []


class Definitions(Struct, forbid_unknown_fields=True):
    """The contents of --testing-definitions. `queues` and `topics` map each name to its settings."""

    queues: dict[str, dict[str, Any]] = {}
    topics: dict[str, dict[str, Any]] = {}
    exchanges: dict[str, Exchange] = {}


async def create(broker: Broker, definitions: Definitions, replaces: bool = False) -> None:
    """Create the queues, topics, exchanges and bindings. Raises a PlaitError that names the one that failed.

    With `replaces`, a queue or topic with other settings is deleted first. A running client may have created it.
    """
    what = ""
    try:
        for kind, table in (("queue", definitions.queues), ("topic", definitions.topics)):
            for name, settings in table.items():
                what = f"{kind} {name!r}"
                await _create_topic(broker, kind, name, settings, REPLACEMENTS_MAX if replaces else 0)
        for name, exchange in definitions.exchanges.items():
            what = f"exchange {name!r}"
            await broker.exchanges.declare("", ExchangeInfo(name, exchange.type)).wait()
            for bound in exchange.bindings:
                binding = BindingInfo(name, bound.queue, "queue", bound.routing_key, bound.arguments)
                await broker.exchanges.bind("", binding, client="").wait()
    except PlaitError as error:
        raise type(error)(f"{what} of --testing-definitions was not created: {error.message}") from None


async def _create_topic(broker: Broker, kind: str, name: str, settings: dict[str, Any], replacements: int) -> None:
    for _ in range(replacements):
        with suppress(AlreadyExists):
            await broker.admin.create(kind, name, settings).wait()
            return
        with suppress(NotFound):
            await broker.admin.delete(name, unmoved="discard").wait()
    await broker.admin.create(kind, name, settings).wait()


async def delete(broker: Broker, namespaces: Collection[str] | None) -> None:
    """Empty and delete some namespaces, or all. Users and cluster settings stay."""
    catalogue = broker.access.catalogue
    tables = catalogue.definitions
    everything = {"", *(vhost.namespace for vhost in tables.vhosts.all())}
    chosen = everything if namespaces is None else namespaces
    for namespace in sorted(chosen, reverse=True):  # the default namespace, "", comes last
        names = Namespace(namespace, broker.access.is_registered, qualified_names=False)
        topics = [topic for topic in catalogue.topics() if not topic.internal and names.has(topic.name)]
        deletions = [broker.admin.delete(topic.name, topic.topic_id, unmoved="discard") for topic in topics]
        for deleting in deletions:
            with suppress(NotFound):  # the queue of a closed connection may have deleted itself
                await deleting.wait()
        if not namespace:
            await _empty_default_namespace(broker)
        elif broker.access.is_registered(namespace):
            with suppress(InUse, NotFound):  # a client of the test is still running
                await broker.vhosts.delete(namespace).wait()


async def _remove_group_members(broker: Broker) -> None:
    """Empty the classic Kafka groups, or the next test's members would wait for the old ones to rejoin."""
    for listed in await broker.classic_groups.coordinated_here().wait():
        if not listed.is_classic or listed.state == "Empty":
            continue
        group = await broker.classic_groups.describe(listed.name).wait()
        if group is not None:
            await broker.classic_groups.leave(
                group.name, [(member.member_id, None) for member in group.members]
            ).wait()


async def _delete_strings(broker: Broker) -> None:
    cursor = 0
    while True:
        cursor, names = await broker.strings.scan(cursor, STRINGS_PER_STEP)
        if names:
            await broker.strings.run([Operation("delete", names)])
        if cursor == 0:
            return


async def _empty_default_namespace(broker: Broker) -> None:
    tables = broker.access.catalogue.definitions
    for exchange in await broker.exchanges.names("").wait():
        is_built_in = not exchange.name or exchange.name.startswith("amq.")
        if not is_built_in:
            with suppress(NotFound):
                await broker.exchanges.delete("", exchange.name, if_unused=False).wait()
    for policy in tables.policies.all(tables.vhosts.name_of("")):
        await broker.policies.delete("", policy.name, policy.operator).wait()
    for holder, limits in list(tables.quotas.limits.items()):
        await broker.quotas.change(holder.kind, holder.name, dict.fromkeys(limits)).wait()  # None removes a limit
    await _remove_group_members(broker)
    for group in tables.group_configs.names():
        resets = dict.fromkeys(tables.group_configs.of(group).overrides)  # None restores a default
        await broker.share_groups.configure(group, resets).wait()
    await _delete_strings(broker)
