"""Accounts for a virtual host's queues. It changes nothing."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_args

from plait.client.exchange import ExchangeType
from plait.tools.mirror import keeping
from plait.tools.mirror.account import MESSAGES, OFFSETS, Account, Fate, Share, Unit
from plait.tools.mirror.amqp.brokers import Brokers
from plait.tools.mirror.amqp.connection import AmqpConnection
from plait.tools.mirror.amqp.streams import REPLICA_IS_BEHIND
from plait.tools.mirror.context import Context
from plait.tools.mirror.link import Task
from plait.tools.mirror.queue_accounts import (
    BEING_DEAD_LETTERED,
    HELD_BY_CLIENTS,
    account_of_plaits_queue,
    add_feeder,
)

UNAVAILABLE = "RabbitMQ cannot serve it; start the nodes that have its replicas"
DELAYED_TYPE = "x-delayed-message"
IN_EXCHANGES = Unit("delayed message", "delayed messages")


class QueueAccounts:
    def __init__(self, context: Context, brokers: Brokers, source: AmqpConnection, tasks: list[Task]) -> None:
        """`tasks` are those that are accounted for together."""
        self._context = context
        self._brokers = brokers
        self._source = source
        names = {task.name for task in tasks}
        self._feeders: dict[str, list[str]] = {}
        """By queue, the others whose dead letters can reach it."""
        for feeder in sorted(brokers.source.queues.keys() - names):
            for name in names.intersection(brokers.source.chain(feeder)):
                self._feeders.setdefault(name, []).append(feeder)
        in_target = {exchange.name: exchange for exchange in brokers.target.vhost.exchanges}
        self._differing_exchanges = [
            exchange.name
            for exchange in brokers.source.vhost.exchanges
            if in_target.get(exchange.name, exchange) != exchange
        ]
        self._missing_exchanges = [each for each in brokers.source.vhost.exchanges if each.name not in in_target]
        by_headers = {each.name for each in brokers.source.vhost.exchanges if each.type == "headers"}
        self._uncertain_bindings = [
            binding
            for binding in brokers.source.vhost.bindings
            if binding.source in by_headers and any(map(_is_uncertain, binding.arguments.values()))
        ]

    def of_queue(self, task: Task) -> Account:
        account = self._own_account(task.name)
        self.add_arrivals(account, task)
        is_missing = task.previous is not None and task.name not in self._brokers.target.queues
        if is_missing and not self._expires_only_when_empty(task.name):
            account.doubts.append("the target lacks it")
        return account

    def _expires_only_when_empty(self, name: str) -> bool:
        """Return whether a queue outlives its messages' delay. Its producers declare it before each message."""
        rules = self._brokers.source.queues.get(name)
        if rules is None or rules.expires_ms is None or not keeping.is_delay_queue(rules):
            return False
        return not keeping.may_expire_with_messages(rules, is_renewed=True)

    def add_arrivals(self, account: Account, task: Task) -> None:
        """Add what may still arrive at the source without a producer, and what could go wrong after the switch."""
        if task.item.skipped:
            return
        for feeder in self._feeders.get(task.name, ()):
            add_feeder(account, feeder, self._own_account(feeder).count(Fate.WAITING, MESSAGES))
            if self._brokers.source_queues[feeder].is_unavailable:
                account.doubts.append(f"{feeder} may still send dead letters here, and {UNAVAILABLE}")
        if not self._context.is_inbound:
            return
        brokers = self._brokers
        if brokers.listed.is_in_minority:
            account.doubts.append("this node of RabbitMQ lacks a majority, so it may not know all queues")
        for exchange in brokers.listed.exchanges:
            if exchange["type"] == DELAYED_TYPE and task.name in brokers.source.reached_from(exchange["name"]):
                _add_delayed(account, exchange)
        for name in self._differing_exchanges:
            if not task.was_finished and task.name in brokers.source.route(name, None).queues:
                account.doubts.append(
                    f"the exchange {name} has another type or alternate exchange in Plait, and would route "
                    "messages elsewhere; import its policy, or delete it there"
                )
        for binding in self._uncertain_bindings:
            is_reached = binding.destination == task.name
            if binding.destination_type != "queue":
                is_reached = task.name in brokers.source.route(binding.destination, None).queues
            if is_reached and not task.was_finished:
                account.doubts.append(
                    f"RabbitMQ does not list the binding of {binding.destination} to {binding.source} exactly; "
                    "check its arguments in Plait, and pass --force"
                )
        was_created = bool(task.run) or (task.previous is not None and not task.was_finished)
        for missing in self._missing_exchanges:
            will_be_missing = was_created or missing.type not in get_args(ExchangeType)
            if will_be_missing and task.name in brokers.source.route(missing.name, None).queues:
                account.doubts.append(f"Plait lacks the {missing.type} exchange {missing.name}, which leads to it")
        queue = brokers.source_queues.get(task.name)
        default_type = brokers.rabbitmq.vhost.default_queue_type
        has_default_type = queue is not None and queue.durable and queue.type == default_type
        if has_default_type and brokers.has_other_default_type() and not brokers.may_change_default_type():
            account.doubts.append(
                f"a declaration without a queue type would fail in Plait, whose default is not {default_type}; "
                "change that, or use another namespace"
            )

    def add_unreplicated(
        self, account: Account, task: Task, readable: int, reads_leader: Callable[[str], bool]
    ) -> None:
        """Add the offsets that a stream's leader counts, and that the replica which the mirror reads lacks."""
        stream = self._brokers.listed.queues.get(task.name)
        count = 0 if stream is None else (stream.messages or 0) - readable
        if self._context.is_inbound and count > 0 and not reads_leader(task.name):
            account.add(OFFSETS, count, Share(Fate.WAITING, count, REPLICA_IS_BEHIND))

    def _own_account(self, name: str) -> Account:
        if not self._context.is_inbound:
            return account_of_plaits_queue(self._context, name)
        account = Account()
        listed = self._brokers.listed
        queue = listed.queues.get(name)
        if queue is not None and queue.is_unavailable:
            return Account(doubts=[UNAVAILABLE])
        # Only AMQP's count of ready messages is always current. Another client's exclusive queue refuses to tell.
        counts = None if queue is None or queue.exclusive else self._source.inspect(name)
        ready = 0 if counts is None else counts.message_count
        if listed.unreadable:
            account.add(MESSAGES, ready, Share(Fate.WAITING, ready))
            account.doubts.append(
                "without RabbitMQ's management API, unlisted queues and held messages cannot be counted; "
                "pass --management URL"
            )
        elif queue is None:
            account.add(MESSAGES, 0)
        elif queue.messages is None or queue.messages_ready is None or queue.messages_unacknowledged is None:
            account.add(MESSAGES, ready, Share(Fate.WAITING, ready))
            account.doubts.append("RabbitMQ has not counted its messages; it is new, or its node is down")
        else:
            if counts is None:
                ready = queue.messages_ready
            elsewhere = max(0, queue.messages - queue.messages_ready - queue.messages_unacknowledged)
            account.add(
                MESSAGES,
                queue.messages - queue.messages_ready + ready,
                Share(Fate.WAITING, ready),
                Share(Fate.WAITING, queue.messages_unacknowledged, HELD_BY_CLIENTS),
                Share(Fate.WAITING, elsewhere, BEING_DEAD_LETTERED),
            )
        return account


def _is_uncertain(argument: object) -> bool:
    """Return whether the management API lists other values of a binding's argument in the same way.

    A void value looks like the text "undefined", a decimal like a float, and bytes like a note in text.
    """
    if isinstance(argument, str):
        return argument.startswith("Not UTF-8")
    return argument is None or isinstance(argument, float)


def _add_delayed(account: Account, exchange: dict[str, Any]) -> None:
    count = exchange.get("messages_delayed")
    if count is None:
        account.doubts.append(f"the delayed exchange {exchange['name']} does not tell how many messages it holds")
    else:
        cause = f"the exchange {exchange['name']} holds them until they are due"
        account.add(IN_EXCHANGES, count, Share(Fate.WAITING, count, cause))
