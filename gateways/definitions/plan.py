"""Applies a file to a copy of the catalogue, to find its errors and the commands that change something.

A `Place` identifies an item, such as a queue or a user. A file may name an *owner*, which is recorded for its
items. An item that the file does not list is pruned only with `--prune`, and never if another owner has
applied it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property
from typing import Any, Literal

from msgspec import Struct
from msgspec.structs import astuple

from cluster.auth.users import Permissions
from cluster.catalogue.backup import restore_commands
from cluster.catalogue.command_features import feature_to_propose
from cluster.catalogue.topics import Topic
from cluster.model.commands import ChangeTopic, Command, DeleteTopic
from cluster.model.definition_commands import ChangeClusterSettings, DeleteExchange, DeletePolicy, PutPolicies
from cluster.model.subscription_commands import Unsubscribe
from cluster.model.topic_settings import Settings
from cluster.policies.policy import Policy
from gateways.definitions.commands import exchanges, logins, permissions, removals, settings, topics
from gateways.definitions.document import OWNER, Document
from gateways.definitions.export import items_of
from gateways.definitions.password_files import record_file_passwords
from gateways.definitions.places import Place
from gateways.definitions.pruning import Ownership, find_unlisted, in_removal_order
from gateways.definitions.schema import Binding, convert
from gateways.definitions.state import State
from plait.wire.backup.entries import Entry
from plait.wire.errors import NotFound, PlaitError

Action = Literal["create", "change", "replace", "delete"]
_PUT: dict[str, Callable[[State, Place, Any], Iterable[Command]]] = {
    "settings": settings.put_setting,
    "namespaces": settings.put_namespace,
    "quotas": settings.put_quota,
    "user_quotas": settings.put_user_quotas,
    "groups": settings.put_group,
    "users": logins.put_user,
    "issuers": logins.put_issuer,
    "queues": topics.put_topic,
    "topics": topics.put_topic,
    "subscriptions": topics.put_subscription,
    "exchanges": exchanges.put_exchange,
    "bindings": exchanges.put_binding,
}


class Step(Struct):
    """Commands that run in order. Most change one item; a namespace's policies or permissions change together."""

    actions: dict[Place, Action]
    commands: list[Command]

    @property
    def place(self) -> Place:
        """The step's first item, which for most steps is the only one."""
        return next(iter(self.actions))

    @property
    def action(self) -> Action:
        return self.actions[self.place]


class Plan:
    """The steps that lead from the state `before` to the state `after`, which the file describes.

    Errors are added to `document.errors`. A plan with errors is incomplete.
    """

    def __init__(self, before: State, document: Document, prunes: bool) -> None:
        self.document = document
        self.prunes = prunes
        self.before = before
        self.after = before.copy()
        self.old_items = items_of(before)
        self.ownership = Ownership(before, document)
        self.steps: list[Step] = []
        self.interim_settings: defaultdict[int, list[Settings]] = defaultdict(list)
        """Maps a topic's id to each version of its settings that a step puts in effect, even if only briefly."""

        unlisted = find_unlisted(before, self.old_items, document, self.ownership)
        self.claim = self._record_owner(self.old_items)
        """Commands that record the file's owner. They run first, so an interrupted run leaves no item unowned."""
        self._add_steps(pruned=unlisted if prunes else [])
        self.new_items = items_of(self.after) if self.steps else self.old_items
        self.release = self._record_owner(self.new_items) + self._record_passwords()
        """Commands that run last: they end the ownership of deleted items, and record the file's passwords."""
        self.kept_unlisted = [place for place in unlisted if place in self.new_items]
        """The items that the file does not list, and that still exist after the steps."""

    def actions(self) -> list[tuple[Place, Action]]:
        return [action for step in self.steps for action in step.actions.items()]

    def _add_steps(self, pruned: list[Place]) -> None:
        """Add all steps. Additions come first and removals last, so that no message lacks a route meanwhile."""
        errors = self.document.errors
        earlier_errors = len(errors)
        self._put(self._differing("namespaces"))
        if len(errors) > earlier_errors:  # the items in a failed namespace would all fail too
            return
        self._put(self._differing("settings"))

        # No user may lack its rights in between. So a user becomes an administrator before it loses permissions,
        # and an administrator gets its permissions before it is demoted.
        users = self._differing("users")
        self._put(place for place in users if not self._was_administrator(place))
        self._put_permissions(pruned)
        self._put(place for place in users if self._was_administrator(place))
        self._put(self._differing("issuers", "user_quotas", "groups"))

        self._put(self._changed("quotas"))  # a raised limit must admit the new queues
        self._put(self._added("queues", "topics"))
        self._put(self._differing("exchanges", "bindings"))
        self._put(self._changed("queues", "topics"))
        self._put(self._differing("subscriptions"))
        if not errors and any(step.action == "replace" for step in self.steps):
            self._put(self._differing("bindings"))  # replacing a queue deletes the bindings that were added above
        self._put_policies()
        self._put(self._added("quotas"))  # a new limit must not refuse the new queues
        if pruned and not errors:
            self._prune(pruned)

    # Choosing items

    def _differing(self, *kinds: str) -> list[Place]:
        """Return the items that an export would not show exactly as the file does."""
        places = []
        for kind in kinds:
            for place, body in self.document.items[kind].items():
                if place not in self.old_items or self.old_items[place].body != body:
                    places.append(place)
        return places

    def _added(self, *kinds: str) -> list[Place]:
        return [place for place in self._differing(*kinds) if place not in self.old_items]

    def _changed(self, *kinds: str) -> list[Place]:
        return [place for place in self._differing(*kinds) if place in self.old_items]

    def _was_administrator(self, place: Place) -> bool:
        return self.before.access.is_administrator(place.name)

    def _action_of_put(self, place: Place) -> Action:
        return "change" if place in self.old_items else "create"

    # Making steps

    def _put(self, places: Iterable[Place]) -> None:
        """Add a step for each of these items that must be created, changed or replaced."""
        for place in places:
            body = self.document.items[place.kind][place]
            if any(map(self.document.has_error_at, _needed_by(place, body))):  # it would only repeat that error
                continue
            with self.document.errors_at(place):
                commands = self._simulate(_PUT[place.kind](self.after, place, body))
                action = self._action_of_put(place)
                # A change that cannot be made in place begins by deleting the item, so the first command tells.
                match commands:
                    case [DeleteTopic(name=name) | DeleteExchange(name=name), *_]:
                        action = "replace"
                        commands += self._restore_dependents(name)
                    case [Unsubscribe(), *_]:
                        action = "replace"
                self._add_step({place: action}, commands)

    def _put_permissions(self, pruned: list[Place]) -> None:
        """Add one step for each namespace's permissions, since one user's rules can take rights from another."""
        # None stands for permissions that are to be deleted.
        wanted: dict[Place, Permissions | None] = {place: None for place in pruned if place.kind == "permissions"}
        for place, body in self.document.items["permissions"].items():
            with self.document.errors_at(place):
                wanted[place] = permissions.parse_permissions(self.after, place, body)

        by_vhost: defaultdict[str, dict[Place, Action]] = defaultdict(dict)
        for place, new in wanted.items():
            vhost = self.after.names.vhost_at(place)
            if new != self.after.tables.users.permissions(place.user, vhost):
                by_vhost[vhost][place] = "delete" if new is None else self._action_of_put(place)
        for vhost, actions in by_vhost.items():
            by_user = {place.user: wanted[place] for place in actions}
            with self.document.errors_at(next(iter(actions))):
                self._add_step(actions, self._simulate(permissions.put_permissions(self.after, vhost, by_user)))

    def _put_policies(self) -> None:
        """Add one step for all policies of each namespace, since one policy can override another."""
        by_vhost: defaultdict[str, dict[Place, Policy]] = defaultdict(dict)
        for place in self._differing("policies", "operator_policies"):
            vhost = self.after.names.vhost_at(place)
            with self.document.errors_at(place):
                policy = settings.parse_policy(place, self.document.items[place.kind][place])
                if policy != self.after.tables.policies.get(vhost, policy.name, policy.operator):
                    by_vhost[vhost][place] = policy
        for vhost, policies in by_vhost.items():
            command = PutPolicies(vhost, [list(astuple(policy)) for policy in policies.values()])
            with self.document.errors_at(next(iter(policies))):
                self._add_step(
                    {place: self._action_of_put(place) for place in policies}, self._simulate([command])
                )

    def _prune(self, pruned: list[Place]) -> None:
        for place in in_removal_order(pruned, self.old_items):
            assert self.prunes, place
            assert not self.document.lists(place), place
            assert not self.ownership.other_owners(place), place
            with self.document.errors_at(place), suppress(NotFound):  # already deleted with another item
                commands = removals.remove_item(self.after, place, self.old_items[place].entry)
                self._add_step({place: "delete"}, self._simulate(commands))
        for place, body in self.document.items["exchanges"].items():
            # Pruning its last binding deletes an auto-delete exchange. The file lists it, so create it again. If
            # it still exists, the commands change nothing, and no step is added.
            if body.get("auto_delete"):
                self._add_step({place: "create"}, self._simulate(exchanges.put_exchange(self.after, place, body)))

    def _restore_dependents(self, name: str) -> list[Command]:
        """Restore the bindings, subscriptions and auto-delete exchanges that went with a replaced item."""
        commands = []
        for entry in self._dependents[name]:
            with suppress(PlaitError):  # some no longer fit, such as the subscriptions of a topic turned queue
                for command in restore_commands(entry, self.after.catalogue, now_ms=0, avoid=[]):
                    commands += self._simulate([command])
        return commands

    @cached_property
    def _dependents(self) -> defaultdict[str, list[Entry]]:
        """Maps the name of a queue, topic or exchange to the definitions that its deletion may remove."""
        return removals.dependents(self.before, self.old_items)

    def _record_owner(self, existing: Iterable[Place]) -> list[Command]:
        """Record the owner's items: those in the file, and those of `existing` that it alone already owns."""
        commands = []
        if self.document.owner and not self.document.errors:
            with self.document.errors_at(OWNER):
                commands = self._simulate([self.ownership.record(existing)])
        return commands

    def _record_passwords(self) -> list[Command]:
        commands = []
        if not self.document.errors:
            with self.document.errors_at(Place.of("users")):
                commands = self._simulate([record_file_passwords(self.after, self.document)])
        return commands

    def _add_step(self, actions: dict[Place, Action], commands: list[Command]) -> None:
        if commands:
            self.steps.append(Step(actions, commands))

    # Simulating commands

    def _simulate(self, commands: Iterable[Command]) -> list[Command]:
        """Apply commands to `after`, and return those that changed it. Raises PlaitError."""
        needed = []
        for command in commands:
            self.after.catalogue.check_level(feature_to_propose(command))  # as the real log's gate will
            result = self.after.apply(command)
            if not result.changed:
                continue
            needed.append(command)
            if isinstance(command, PutPolicies | DeletePolicy | ChangeClusterSettings):  # can affect any topic
                for topic in self.after.catalogue.topics():
                    self._note_settings(topic)
            elif isinstance(command, ChangeTopic) and isinstance(result.value, Topic):
                self._note_settings(result.value)
        return needed

    def _note_settings(self, topic: Topic) -> None:
        """Add an existing topic's simulated settings to `interim_settings`, if they have changed."""
        old = self.before.catalogue.topic_by_id(topic.topic_id)
        if old is None:
            return
        new = self.after.settings_of(topic)
        if new != self.before.settings_of(old) and new not in self.interim_settings[topic.topic_id]:
            self.interim_settings[topic.topic_id].append(new)


def _needed_by(place: Place, body: Any) -> list[Place]:
    """Return the places at which the file may define what a binding or a subscription refers to."""
    if place.kind == "subscriptions":
        return [place.parent]
    if place.kind != "bindings":
        return []
    namespace = place.parent.parent
    binding = convert(body, Binding)
    queues = [namespace.child(kind, binding.queue) for kind in ("queues", "topics")]
    return [place.parent, namespace.child("exchanges", binding.exchange), *queues]
