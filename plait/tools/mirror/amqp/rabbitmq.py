"""Finds RabbitMQ's queues and routes: through its management API, or else, as far as possible, through AMQP."""

from __future__ import annotations

import re
import time
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from msgspec import convert
from msgspec.structs import replace
from pika import exceptions

from plait.tools.mirror.amqp.connection import ID_PROPERTY, RESOURCE_LOCKED, AmqpConnection
from plait.tools.mirror.amqp.management import Management
from plait.tools.mirror.amqp.topology import Queue, queue_in_plait
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import MirrorError
from plait.wire.errors import PlaitError
from plait.wire.mirror.queue_rules import Binding, Exchange, Policy, VirtualHost
from plait.wire.queue_arguments import ARGUMENTS

IMPORT_ADVICE = "pass --management URL, or run `plait import rabbitmq` first"
LISTED_S = 7.0
"""How long the management API may take to list a new connection."""
_CURRENT_COUNTS = "disable_stats=true&enable_queue_totals=true"
"""Asks for the queues' own counts and policies, instead of the statistics, which are up to 10 s old."""
_DIFFERENCE = re.compile(
    r"inequivalent arg '([^']+)'.* but current is (?:the value )?'(.*?)'(?: of type '(\w+)')?$"
)
"""Matches RabbitMQ's refusal to redeclare a queue. It captures an argument's name, current value and type."""


@dataclass
class Listed:
    """What RabbitMQ has in the virtual host."""

    queues: dict[str, Queue] = field(default_factory=dict)
    vhost: VirtualHost | None = None
    """None without the management API."""
    exchanges: list[dict[str, Any]] = field(default_factory=list)
    """As the API lists them, with all fields."""
    unreadable: str = ""
    """Why the management API cannot be used."""
    protocols: set[str] | None = None
    """Those of the broker's listeners, or None if the user may not see them."""
    is_in_minority: bool = False
    """Whether the node that answered is known to reach only half of its cluster, or less."""


class RabbitMq:
    def __init__(self, context: Context, connection: AmqpConnection) -> None:
        self._context = context
        self._connection = connection
        self._management = Management(context.job)
        self._management_has_answered = False
        self._other_cluster_name = ""
        """Another name by which the management API is known to call the same cluster."""
        self._probed: dict[str, Queue] = {}

    def read(self) -> Listed:
        """Read the virtual host.

        Without --management, the management API is tried at its usual port. If it has never answered there, this
        looks up the known names over AMQP instead.
        """
        try:
            overview = self._management.get_global("overview")
            self._check_same_cluster(overview)
            statistics = convert(self._management.get("queues"), list[Queue])
        except PlaitError as error:
            if self._context.job.management is not None or self._management_has_answered:
                raise
            return Listed(self._find_named(error.message), unreadable=error.message)
        self._management_has_answered = True
        exchanges = [exchange for exchange in self._management.get("exchanges") if exchange["name"]]
        vhost = self._vhost(exchanges, overview)
        queues = {
            name: queue.with_policies(vhost.policies, is_applied=True)
            for name, queue in self._queues(statistics).items()
        }
        listeners = overview.get("listeners")
        protocols = {listener["protocol"] for listener in listeners} if listeners else None
        return Listed(queues, vhost, exchanges, protocols=protocols, is_in_minority=self._is_in_minority())

    def _is_in_minority(self) -> bool:
        try:
            nodes = self._management.get_global("nodes?columns=running")
        except MirrorError:  # the user lacks the tag `monitoring`
            return False
        running = sum(bool(node.get("running")) for node in nodes)
        return bool(nodes) and 2 * running <= len(nodes)

    def _queues(self, statistics: list[Queue]) -> dict[str, Queue]:
        """The list with the current counts omits a queue without a leader, and asks a stream's local replica."""
        queues = {
            queue.name: queue for queue in convert(self._management.get("queues", _CURRENT_COUNTS), list[Queue])
        }
        for queue in statistics:
            if queue.is_unavailable:
                queues[queue.name] = replace(queues.get(queue.name, queue), state=queue.state)
            elif queue.name in queues and queue.type == "stream":
                queues[queue.name] = replace(queues[queue.name], messages=queue.messages, leader=queue.leader)
            elif queue.name in queues:
                queues[queue.name] = replace(
                    queues[queue.name], message_bytes=queue.message_bytes, messages_in_statistics=queue.messages
                )
        return queues

    def _check_same_cluster(self, overview: dict[str, Any]) -> None:
        """Raise unless the management API describes the broker that has the messages."""
        described = overview.get("cluster_name")
        connected = self._connection.cluster_name
        if not (described and connected) or described in (connected, self._other_cluster_name):
            return
        # Each node of a cluster that was never named gives its own name.
        deadline_s = time.monotonic() + LISTED_S
        while not self._own_connection():
            if time.monotonic() > deadline_s:
                raise MirrorError(f"the management API is that of the cluster {described}, not of {connected}")
            time.sleep(0.5)
        self._other_cluster_name = described

    def _own_connection(self) -> dict[str, Any]:
        """Return what the management API lists of the mirror's connection, or {}."""
        for each in self._management.get_global("connections?columns=client_properties,node"):
            if (each.get("client_properties") or {}).get(ID_PROPERTY) == self._connection.id:
                return dict(each)
        return {}

    def is_connected_to(self, node: str | None) -> bool:
        """Return whether the mirror's connection is known to be with this node."""
        return node is not None and self._own_connection().get("node") == node

    def _vhost(self, exchanges: list[dict[str, Any]], overview: dict[str, Any]) -> VirtualHost:
        policies = convert(self._management.get("policies"), list[Policy])
        operator_policies = convert(self._management.get("operator-policies"), list[Policy])
        definitions = {policy.name: policy.definition for policy in policies}
        bindings = convert(self._management.get("bindings"), list[Binding])
        vhost = VirtualHost(
            bindings=[_with_voids(each) for each in bindings if each.source],
            policies=[*policies, *(replace(policy, is_operator=True) for policy in operator_policies)],
            default_queue_type=self._default_queue_type(overview),
        )
        for exchange in exchanges:
            by_policy = definitions.get(exchange.get("policy", ""), {}).get("alternate-exchange", "")
            alternate = exchange["arguments"].get("alternate-exchange", by_policy)
            vhost.exchanges.append(Exchange(exchange["name"], exchange["type"], alternate))
        return vhost

    def _default_queue_type(self, overview: dict[str, Any]) -> str:
        name = self._context.job.other.path or "/"
        vhosts = self._management.get_global("vhosts")  # one that is being deleted has no name
        vhost: dict[str, Any] = next((each for each in vhosts if each.get("name") == name), {})
        queue_type = vhost.get("default_queue_type")
        if queue_type in (None, "undefined"):
            queue_type = overview.get("default_queue_type")
        return str(queue_type or "classic")

    def count_messages(self, name: str) -> int | None:
        """Return a queue's ready and unacknowledged messages, or None if RabbitMQ does not tell."""
        if not self._management_has_answered:
            return None
        return convert(self._management.get("queues", _CURRENT_COUNTS, name), Queue).messages

    def consumer_tags(self) -> dict[str, list[str]]:
        """Return the tags of each queue's consumers on running nodes, or {} without the management API."""
        tags: dict[str, list[str]] = {}
        if self._management_has_answered:
            with suppress(MirrorError):  # RabbitMQ refuses if its statistics are turned off
                for consumer in self._management.get("consumers"):
                    if consumer.get("activity_status") != "suspected_down":
                        tags.setdefault(consumer["queue"]["name"], []).append(consumer["consumer_tag"])
        return tags

    def _find_named(self, cause: str) -> dict[str, Queue]:
        """Look up the queues that --only names or Plait has. `cause` says why the management API failed."""
        context = self._context
        in_plait = {name for name, local in context.local.items() if local.created_by == "amqp"}
        names = {*context.job.only, *in_plait}
        if context.is_inbound:
            if not names:
                raise MirrorError(f"{cause}; {IMPORT_ADVICE}, or name the queues with --only")
            context.notice(f"{cause}, so only the queues that Plait has or --only names are found")
        for name in sorted(names - self._probed.keys()):
            try:
                if self._connection.inspect(name) is None:  # RabbitMQ has no such queue
                    continue
                queue = self._probe(name)
            except exceptions.ChannelClosedByBroker as error:
                if error.reply_code != RESOURCE_LOCKED:
                    raise
                queue = Queue(name, exclusive=True)  # only an exclusive queue is locked
            if name in in_plait:
                # An import has brought RabbitMQ's policies, and also its arguments, if they cannot be read.
                imported = queue_in_plait(name, context.local[name])
                policy = imported.effective_policy_definition
                queue = imported if queue is None else replace(queue, effective_policy_definition=policy)
            if queue is None:
                raise MirrorError(f"cannot read the arguments of {name} without `configure`; {IMPORT_ADVICE}")
            self._probed[name] = queue
        return self._probed

    def _probe(self, name: str) -> Queue | None:
        """Find out an existing queue's arguments, which AMQP has no request for. Return None if it is not allowed.

        This redeclares the queue until RabbitMQ agrees. Each refusal reveals the value of one argument.
        """
        flags = {"durable": True, "auto_delete": False}
        arguments: dict[str, Any] = {}
        attempts_max = len(ARGUMENTS) + len(flags)
        for _ in range(attempts_max):
            try:
                with self._connection.for_requests.short_channel() as channel:
                    channel.queue_declare(name, arguments=arguments, **flags)
            except exceptions.ChannelClosedByBroker as error:
                difference = _DIFFERENCE.search(error.reply_text)
                if difference is None:  # another refusal, as for lack of the `configure` permission
                    break
                argument, text, amqp_type = difference.groups()
                if argument in flags:
                    flags[argument] = _value(text, amqp_type)
                else:
                    arguments[argument] = _value(text, amqp_type)
            else:
                kind = arguments.get("x-queue-type", "classic")
                return Queue(name, kind, flags["durable"], flags["auto_delete"], arguments=arguments)
        return None


def _value(text: str, kind: str | None) -> Any:
    """Parse an argument's value, as RabbitMQ quotes it in an error. `kind` is its AMQP type."""
    if kind == "longstr":
        return text
    if text in ("true", "false"):
        return text == "true"
    return int(text) if text.removeprefix("-").isdigit() else text


def _with_voids(binding: Binding) -> Binding:
    """Restore the void values, which match any value of a header. The API lists them as the text "undefined"."""
    arguments = {name: None if value == "undefined" else value for name, value in binding.arguments.items()}
    return replace(binding, arguments=arguments)
