"""Applies a file to a copy of the catalogue, to find its errors and the commands that change something."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from typing import Any

from msgspec import Struct

from cluster.catalogue.backup import restore_commands
from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.commands import ChangeTopic, Command, DeleteTopic, encode_command
from cluster.model.definition_commands import ChangeClusterSettings, DeleteExchange, DeletePolicy, PutPolicies
from cluster.model.subscription_commands import Unsubscribe
from cluster.policies.settings import may_discard
from gateways.definitions.commands import ItemCommands
from gateways.definitions.export import Exporter
from gateways.definitions.risks import likely_mistakes, lost_routes, risks_of_change
from gateways.definitions.schema import Document, Place
from node.broker.admin.previews import Change, with_limits
from plait.backup_protocol.entries import BindingEntry, Entry, ExchangeEntry, SubscriptionEntry
from plait.wire.errors import NotFound, PlaitError
from plait.wire.native.requests.exchanges import PREDECLARED

_PRUNED = (
    *("bindings", "subscriptions", "policies", "operator_policies", "exchanges", "queues", "topics", "groups"),
    *("permissions", "quotas", "user_quotas", "issuers", "settings"),
)


class Step(Struct):
    place: Place
    action: str
    commands: list[Command]
    changes: dict[str, tuple[Any, Any]] = {}
    """The old and the new value of each field that differs."""


class Plan:
    """It shares nothing with the node, so it can be made in a thread. Errors go to the document."""

    def __init__(self, copy: Catalogue, document: Document, user: str, record_limit_bytes: int) -> None:
        self._catalogue, self._document = copy, document
        self.exporter = Exporter(copy, record_limit_bytes)
        self._commands = ItemCommands(copy, self.exporter, user)
        self.key_of = self._commands.key
        self._before = self.exporter.items()
        self._topics = {e.topic_id: (e, with_limits(e.settings, copy.shared_settings)) for e in copy.topics()}
        self.steps: list[Step] = []
        self._bindings = [
            BindingEntry(e.host, e.source, e.to, e.destination, e.routing_key, dict(e.arguments), {})
            for e in copy.definitions.exchanges.bindings
        ]
        """Unlike the items, these include the bindings of exclusive queues."""
        self._in_use = {(each.host, each.source) for each in self._bindings if self.exporter.is_temporary(each)}
        self.unlisted = [place for place, (entry, _) in self._before.items() if self._is_unlisted(place, entry)]
        self.discarding: defaultdict[int, list[Change]] = defaultdict(list)
        """By topic id: the settings that may remove messages, also those that last only until a later step."""
        self.risks: list[tuple[Place, str]] = []
        self.warnings: list[tuple[Place, str]] = []

    def make(self, prune: bool) -> None:
        """What is new comes first and removals last, so that no message lacks a route meanwhile."""
        document = self._document
        for place in document.items["queues"]:
            if (*place[:-2], "topics", place[-1]) in document.items["topics"]:
                document.errors.append((place, "a topic has the same name"))
        errors = len(document.errors)
        self._put("namespaces")
        if len(document.errors) > errors:  # all that they contain would fail too
            return
        self._put("settings", "users", "issuers", "user_quotas", "groups")
        # A raised limit must admit the new queues, and a new one must not refuse them.
        self._put("quotas", existing=True)
        self._put("queues", "topics", existing=False)
        self._put("exchanges", "bindings")
        self._put("queues", "topics", existing=True)
        self._put("subscriptions")
        if self.risks and not document.errors:  # a replaced queue has lost its new bindings
            self._put("bindings")
        self._put_policies()
        self._put("permissions")
        self._put("quotas", existing=False)
        if prune and not document.errors:
            self._prune()
        self._describe()

    def _is_unlisted(self, place: Place, entry: Entry) -> bool:
        """Frameworks such as Celery declare exchanges for their temporary queues, and stop without them."""
        sections, items = self._document.sections, self._document.items
        if isinstance(entry, ExchangeEntry) and (not entry.durable or (entry.host, entry.name) in self._in_use):
            return False
        if (
            isinstance(entry, BindingEntry)
            and entry.source in PREDECLARED
            and place[:-2] not in items["exchanges"]
        ):
            return place[:-3] in sections and not self.exporter.is_temporary(entry)
        return place[:-1] in sections and place not in items[place[-2]] and not self.exporter.is_temporary(entry)

    def _prune(self) -> None:
        for place in sorted((each for each in self.unlisted if each[-2] in _PRUNED), key=self._removal_order):
            with self._document.at(place), suppress(NotFound):  # it went with another item
                self._step(place, self._commands.removal(place, self._before[place].entry), "delete")
        for place, body in self._document.items["exchanges"].items():
            if body.get("auto_delete"):  # it may have gone with its last binding
                self._step(place, self._commands.exchanges(place, body), "create")

    def _removal_order(self, place: Place) -> tuple[int, int]:
        """The lowest policy goes first, or it would apply for a moment."""
        return _PRUNED.index(place[-2]), getattr(self._before[place].entry, "priority", 0)

    def _differing(self, *kinds: str) -> list[tuple[Place, Any]]:
        items = (each for kind in kinds for each in self._document.items[kind].items())
        return [(at, body) for at, body in items if at not in self._before or self._before[at].body != body]

    def _put(self, *kinds: str, existing: bool | None = None) -> None:
        for place, body in self._differing(*kinds):
            if existing in (None, place in self._before):
                with self._document.at(place):
                    self._step(place, getattr(self._commands, place[-2])(place, body))

    def _put_policies(self) -> None:
        """Set a namespace's policies in one command, which the first of their steps has."""
        joined: dict[str, tuple[Step, PutPolicies]] = {}
        for place, body in self._differing("policies", "operator_policies"):
            with self._document.at(place):
                for command in self._commands.policies(place, body):
                    self.steps.append(step := Step(place, "change" if place in self._before else "create", []))
                    _, put = joined.setdefault(command.host, (step, PutPolicies(command.host, [], 0)))
                    put.policies.extend(command.policies)
        for step, put in joined.values():
            with self._document.at(step.place):
                step.commands += filter(self._changes, [put])

    def _step(self, place: Place, commands: Iterable[Command], action: str = "") -> None:
        if not (needed := list(filter(self._changes, commands))):
            return
        if not action and isinstance(first := needed[0], DeleteTopic | DeleteExchange | Unsubscribe):
            action = "replace"
            needed += [] if isinstance(first, Unsubscribe) else self._reattach(first.name)
        if action == "replace" or (action == "delete" and place[-2] in ("topics", "subscriptions")):
            loss = {"exchanges": "publishes meanwhile", "topics": "its records and readers' positions"}
            self.risks.append((place, f"would be {action}d, which loses {loss.get(place[-2], 'its backlog')}"))
        self.steps.append(Step(place, action or ("change" if place in self._before else "create"), needed))

    def _reattach(self, name: str) -> list[Command]:
        """Restore the bindings, subscriptions and auto-delete exchanges that went with a replaced item."""
        needed: list[Command] = []
        for entry in self._attached[name]:
            with suppress(PlaitError):  # it does not suit the replacement
                needed += filter(self._changes, restore_commands(entry, self._catalogue, 0, []))
        return needed

    @cached_property
    def _attached(self) -> defaultdict[str, list[Entry]]:
        """By the name of a queue, topic or exchange: the entries that its deletion may remove."""
        found, exchanges = defaultdict[str, list[Entry]](list), {}
        temporary = filter(self.exporter.is_temporary, self._bindings)
        for entry in *(each.entry for each in self._before.values()), *temporary:
            if isinstance(entry, SubscriptionEntry):
                found[entry.topic].append(entry)
            elif isinstance(entry, ExchangeEntry) and entry.auto_delete:
                exchanges[entry.host, entry.name] = [entry]
            elif isinstance(entry, BindingEntry):
                found[entry.source].append(entry)
                found[entry.destination] += [*exchanges.get((entry.host, entry.source), ()), entry]
        return found

    def _changes(self, command: Command) -> bool:
        """Apply a command, and return whether it changed the catalogue. Raises PlaitError."""
        catalogue = self._catalogue
        result = catalogue.apply_command(catalogue.applied_index + 1, encode_command(command))
        if result.error is not None:
            raise result.error
        if result.changed and isinstance(command, PutPolicies | DeletePolicy | ChangeClusterSettings):
            self._note_settings(self._topics)
        elif result.changed and isinstance(command, ChangeTopic | DeleteTopic) and isinstance(result.value, Topic):
            self._note_settings([result.value.topic_id])
        return result.changed

    def _note_settings(self, topic_ids: Iterable[int]) -> None:
        for topic, old in filter(None, map(self._topics.get, topic_ids)):
            now = self._catalogue.topic_by_id(topic.topic_id)
            new = with_limits(now.settings, self._catalogue.shared_settings) if now else None
            if new is None or (new is not old and may_discard(old, new)):
                noted, change = self.discarding[topic.topic_id], Change(topic, old, new)
                noted += [] if change in noted else [change]

    def _describe(self) -> None:
        after = self.exporter.items() if self.steps else self._before
        self.unlisted = [each for each in self.unlisted if each in after]
        for step in (each for each in self.steps if each.action != "delete"):
            old, new = (
                _flat(each[step.place].body) if step.place in each else {} for each in (self._before, after)
            )
            step.changes = {key: (old.get(key), new.get(key)) for key in old | new if old.get(key) != new.get(key)}
            if any(getattr(each, "password_hash", "") for each in step.commands):
                step.changes["password"] = None, "from password_file"
            if step.action == "change" and step.place in self._before and step.place in after:
                found = risks_of_change(self.exporter, self._before[step.place], after[step.place])
                self.risks += [(step.place, each) for each in found]
        self.risks += lost_routes(self._catalogue, self._bindings, after) if self.steps else ()
        for place, item in after.items():
            if place[:-1] in self._document.sections:
                self.warnings += [(place, each) for each in likely_mistakes(self._catalogue, item)]


def _flat(body: Any, prefix: str = "") -> dict[str, Any]:
    if not isinstance(body, dict) or (prefix and not body):
        return {prefix.removesuffix(".") or "value": body}
    return {key: value for name, each in body.items() for key, value in _flat(each, f"{prefix}{name}.").items()}
