"""Finds the source's queues, and creates them in Plait with their exchanges, bindings and policies.

This is part of `plait mirror`, which copies messages from RabbitMQ, the *source*, into Plait. `context.local` has
the queues and topics that Plait already has, by name.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from msgspec import Struct, convert
from pika import exceptions

from plait.mirror.amqp.connection import RESOURCE_LOCKED, AmqpConnection
from plait.mirror.amqp.management import Management
from plait.mirror.context import Context
from plait.mirror.link import MirrorError
from plait.mirror_protocol.operations import Local
from plait.wire.errors import PlaitError
from plait.wire.queue_arguments import ARGUMENTS, POLICY_PREFIX, given_arguments

IMPORT_ADVICE = "pass --management URL, or run `plait import rabbitmq` first"
_DIFFERENCE = re.compile(
    r"inequivalent arg '([^']+)'.* but current is (?:the value )?'(.*?)'(?: of type '(\w+)')?$"
)
"""Matches RabbitMQ's refusal to redeclare a queue. It captures an argument's name, current value and type."""


class Queue(Struct):
    """A queue or stream, with the fields that RabbitMQ's management API lists."""

    name: str
    type: str = "classic"
    durable: bool = True
    auto_delete: bool = False
    exclusive: bool = False
    arguments: dict[str, Any] = {}
    effective_policy_definition: Any = None
    messages: int | None = None
    messages_unacknowledged: int | None = None
    message_bytes: int | None = None

    def setting(self, name: str) -> Any:
        """Return a setting from the queue's arguments, or else from its policy, or None."""
        return self.arguments.get(f"x-{name}", (self.effective_policy_definition or {}).get(name))


def queue_in_plait(name: str, local: Local) -> Queue:
    """Describe one of Plait's queues or topics as RabbitMQ would."""
    arguments = given_arguments(local.attributes)
    durable = arguments.pop("durable", True)
    kind = arguments.setdefault("x-queue-type", "quorum" if local.is_queue else "stream")
    prefix = POLICY_PREFIX + "x-"  # Plait stores a policy's settings as attributes with this prefix
    policy = {key.removeprefix(prefix): value for key, value in local.attributes.items() if key.startswith(prefix)}
    return Queue(
        name, kind, durable, exclusive=local.is_temporary, arguments=arguments, effective_policy_definition=policy
    )


class Definitions:
    def __init__(self, context: Context, rabbitmq: AmqpConnection) -> None:
        self._context = context
        self._rabbitmq = rabbitmq
        self._management = Management(context.job)
        self._queues: dict[str, Queue] = {}
        self._management_has_answered = False
        """Whether the management API has ever answered."""
        self._routes: set[tuple[str, str, str]] = set()
        """The exchange, destination and routing key of each binding in RabbitMQ's last export."""

    def list_queues(self) -> dict[str, Queue]:
        """Return RabbitMQ's queues by name.

        Without --management, the management API is tried at its usual port. If it has never answered there, this
        looks up the known names over AMQP instead.
        """
        try:
            listed = convert(self._management.get("queues"), list[Queue])
        except PlaitError as error:
            if self._context.job.management is not None or self._management_has_answered:
                raise
            return self._find_named(error.message)
        self._management_has_answered = True
        self._queues = {queue.name: queue for queue in listed}
        return self._queues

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
        if not names:
            raise MirrorError(f"{cause}; {IMPORT_ADVICE}, or name the queues with --only")
        context.notice(f"{cause}, so only the queues that Plait has or --only names are found")
        for name in sorted(names - self._queues.keys()):
            try:
                if self._rabbitmq.inspect(name) is None:  # RabbitMQ has no such queue
                    continue
                if name in in_plait:
                    self._queues[name] = queue_in_plait(name, context.local[name])
                else:
                    self._queues[name] = self._probe(name)
            except exceptions.ChannelClosedByBroker as error:
                if error.reply_code != RESOURCE_LOCKED:
                    raise
                self._queues[name] = Queue(name, exclusive=True)  # only an exclusive queue is locked
        return self._queues

    def _probe(self, name: str) -> Queue:
        """Find out an existing queue's arguments, which AMQP has no request for.

        This redeclares the queue until RabbitMQ agrees. Each refusal reveals the value of one argument.
        """
        flags = {"durable": True, "auto_delete": False}
        arguments: dict[str, Any] = {}
        attempts_max = len(ARGUMENTS) + len(flags)
        for _ in range(attempts_max):
            try:
                with self._rabbitmq.short_channel() as channel:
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
        raise MirrorError(f"cannot read the arguments of {name} without `configure`; {IMPORT_ADVICE}")

    def create(self, names: list[str], dry_run: bool = False) -> dict[str, str]:
        """Create the queues and their routes in Plait, where missing.

        Return why any queue was refused, by name.
        """
        exported = self._export()
        bindings = exported.get("bindings", [])
        self._note_removed(bindings)
        refused = {}
        for name in names:
            # Without the export, the bindings of a dead-letter exchange are unknown, and cannot be created.
            if not exported and self._needs_unknown_route(name):
                refused[name] = f"its expired messages would have no route in Plait; {IMPORT_ADVICE}"
                self._context.notice(f"queue {name}: {refused[name]}")
        queues = self._with_dead_letter_queues([name for name in names if name not in refused], bindings)
        sections = {
            "queues": [_definition(queue) for queue in queues.values()],
            "exchanges": exported.get("exchanges", []),
            "bindings": [
                binding
                for binding in bindings
                if binding["destination_type"] != "queue" or binding["destination"] in queues
            ],
            **self._policies(exported),
        }
        vhost_name = self._context.gateway.path or "/"
        document = {kind: [item | {"vhost": vhost_name} for item in items] for kind, items in sections.items()}
        for unmapped in self._context.plait.import_rabbitmq(document, dry_run):
            if unmapped["failed"] and unmapped["kind"] == "queue":
                refused[unmapped["name"]] = unmapped["reason"]
            self._context.notice(f"{unmapped['kind']} {unmapped['name']}: {unmapped['reason']}")
        return refused

    def _note_removed(self, bindings: list[dict[str, Any]]) -> None:
        """Tell the operator of bindings that RabbitMQ has dropped.

        The mirror does not remove them from Plait, whose own clients may have declared the same binding.
        """
        routes = {(binding["source"], binding["destination"], binding["routing_key"]) for binding in bindings}
        for exchange, destination, key in sorted(self._routes - routes):
            if destination in self._context.local:
                self._context.notice(
                    f"RabbitMQ no longer binds {destination} to {exchange} by {key!r}, but Plait does"
                )
        self._routes = routes

    def _needs_unknown_route(self, name: str) -> bool:
        """Return whether a queue that Plait lacks sends its expired messages to a dead-letter exchange."""
        queue = self._queues.get(name)
        if queue is None or name in self._context.local:
            return False
        return queue.setting("dead-letter-exchange") is not None and queue.setting("message-ttl") is not None

    def _export(self) -> dict[str, Any]:
        """Return RabbitMQ's exported definitions, or an empty dictionary if they cannot be read."""
        try:
            exported: dict[str, Any] = self._management.get("definitions") if self._management_has_answered else {}
        except MirrorError:  # only administrators may export the definitions
            exported = {}
        if not exported:
            self._context.notice(
                "exchanges, bindings and policies cannot be read; copy them with `plait import rabbitmq`"
            )
        return exported

    def _policies(self, exported: dict[str, Any]) -> dict[str, list[Any]]:
        """Return the policies to import.

        A policy can remove messages. So none is imported if Plait has a lasting queue or topic that RabbitMQ
        lacks, since that belongs to another application, and a policy might match it.
        """
        operator_policies = [
            parameter
            for parameter in exported.get("parameters", ())
            if parameter["component"] == "operator_policy"
        ]
        policies = {"policies": exported.get("policies", []), "parameters": operator_policies}
        unrelated = [
            name for name, local in self._context.local.items() if not (name in self._queues or local.is_temporary)
        ]
        if unrelated and any(policies.values()):
            self._context.notice(
                f"policies are left to `plait import rabbitmq`, because they could also apply to {unrelated[0]}"
            )
            return {}
        return policies

    def _with_dead_letter_queues(self, names: list[str], bindings: list[dict[str, Any]]) -> dict[str, Queue]:
        """Return the named queues, and all that their dead letters can reach.

        Without the latter, Plait would drop a copied message when it expires.
        """
        reached: dict[str, Queue] = {}
        seen = set()
        waiting = [("queue", name) for name in names]
        while waiting:
            kind, name = waiting.pop()
            if (kind, name) in seen:
                continue
            seen.add((kind, name))
            if kind == "exchange":
                for binding in bindings:
                    if binding["source"] == name:
                        waiting.append((binding["destination_type"], binding["destination"]))
                continue
            queue = self._queues.get(name)
            if queue is None or queue.exclusive or queue.auto_delete:
                continue
            reached[name] = queue
            exchange = queue.setting("dead-letter-exchange")
            if exchange:
                waiting.append(("exchange", exchange))
            elif exchange is not None:  # the default exchange, whose routing key names a queue
                waiting.append(("queue", queue.setting("dead-letter-routing-key")))
        return reached


def _value(text: str, kind: str | None) -> Any:
    """Parse an argument's value, as RabbitMQ quotes it in an error. `kind` is its AMQP type."""
    if kind == "longstr":
        return text
    if text in ("true", "false"):
        return text == "true"
    return int(text) if text.removeprefix("-").isdigit() else text


def _definition(queue: Queue) -> dict[str, Any]:
    return {
        "name": queue.name,
        "type": queue.type,
        "durable": queue.durable,
        "auto_delete": False,  # auto-delete queues are not mirrored
        "arguments": queue.arguments,
    }
