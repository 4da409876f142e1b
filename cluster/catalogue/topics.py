"""The catalogue's table of topics and queues, with one Raft group per partition.

Topic ids and group ids are never reused, so a recreated topic is distinct from the deleted one. Internal topics
are never deleted.

A change of policies can affect every topic, so it is *planned* in steps before it is applied, and only once for
each set of topics that are *alike*: with equal declarations and the same matching policies.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import cbor2
from msgspec import Struct
from msgspec.structs import replace

from cluster.catalogue.dead_letter_index import DeadLetterIndex, route_key
from cluster.catalogue.kafka_defaults import Defaults, defaults_among, with_defaults
from cluster.exchanges.virtual_hosts import VirtualHosts
from cluster.model.commands import ChangeTopic, ChangeTopicIf, CreateTopic, DeleteTopic, ResizeTopic, RestoreTopic
from cluster.model.names import INTERNAL_PREFIX, check_queue_name, check_topic_name, is_internal
from cluster.model.table_loading import swap_contents
from cluster.model.topic_settings import (
    Kind,
    QueueSettings,
    Settings,
    check_kind,
    settings_changed,
    settings_from,
    settings_to_mapping,
    settings_to_store,
)
from cluster.policies.patterns import PatternSet
from cluster.policies.settings import Overlay
from cluster.policies.table import Policies
from plait.wire.errors import AlreadyExists, InUse, LimitReached, NameInvalid, NotFound, SettingInvalid
from plait.wire.native.requests.backup import MARKER_PREFIX, is_restore_marker
from replication.machine.interface import Steps

TOPICS_MAX = 100_000
"""Maximum topics and queues per cluster."""
PARTITIONS_TOTAL_MAX = 200_000
"""Maximum partitions per cluster."""
RECENT_DECLARATIONS_MAX = 256
"""Maximum distinct declarations that are remembered for new topics to share."""
PLAN_STEP_TOPICS = 256
"""Topics that one step of planning examines."""
_ANY_TOPIC_ID = 0
_EXEMPT_PREFIXES = (INTERNAL_PREFIX, MARKER_PREFIX)

Expected = tuple[int, dict[str, str | int | bool]]
"""The id and the `attributes` that a topic or queue must have for a conditional change."""


class Restore(NamedTuple):
    """The state of a topic that is restored from a backup. It is loaded first, and later its expiry resumes."""

    source: str
    """Identifies what the topic is being loaded from. Empty once it is loaded."""
    deadline_ms: int
    """The topic's deadline as a Redis key, or 0. It takes effect when expiry resumes."""


class _Declaration(Struct, frozen=True, gc=False):
    """Declared settings that several topics share. `number` is a cheap key for them, on this node only."""

    number: int
    settings: Settings


class Topic(Struct, frozen=True, gc=False):
    """The metadata of a topic or queue."""

    topic_id: int
    kind: Kind
    name: str
    settings: Settings
    """The settings in effect, after policies and cluster defaults."""
    groups: tuple[int, ...]
    """The Raft group of each partition."""
    created_ms: int
    overlay: Overlay | None = None
    """Set if a policy or a cluster default applies."""
    restore: Restore | None = None
    """Set from the start of its restore until its expiry resumes."""

    @property
    def is_loading(self) -> bool:
        return self.restore is not None and bool(self.restore.source)

    @property
    def declared(self) -> Settings:
        """The settings that clients gave it, which a redeclaration compares."""
        return self.settings if self.overlay is None else self.overlay.declared

    @property
    def internal(self) -> bool:
        """Whether the topic is reserved for the broker."""
        return is_internal(self.name)


class Topics:
    """All topics and queues of the cluster. Only the catalogue modifies them."""

    def __init__(self, first_group: int) -> None:
        self._first_group = first_group
        self._next_topic_id = 1
        self._next_group = first_group
        self._topics: dict[int, Topic] = {}  # in id order
        self._by_name: dict[str, Topic] = {}
        self.restore_markers: set[str] = set()
        """The names of the topics that mark an unfinished restore."""
        self._by_group: dict[int, tuple[int, int]] = {}  # topic id and partition
        self._dead_letters = DeadLetterIndex()
        self._dead_letter_routes = DeadLetterIndex()
        self.exclusive: dict[str, dict[int, Topic]] = {}
        """Exclusive queues, keyed by owning connection and then by id."""
        # Topics rarely change, so their snapshot rows are cached.
        self._encoded: dict[int, bytes] = {}
        self._declarations: dict[int, _Declaration] = {}  # by topic id
        self._recent_declarations: dict[str, _Declaration] = {}
        self._next_declaration = 0
        self._kafka_defaults: Defaults = {}
        self.vhosts = VirtualHosts()
        self.policies = Policies(self.vhosts)
        self.planned: list[list[Topic]] | None = None
        """The result of `plan_policies` or `plan_inherit`, if that ran ahead for the command now being applied.

        The catalogue sets it for the duration of that command, so that `apply_policies` need not plan again.
        """

    def get(self, name: str) -> Topic | None:
        return self._by_name.get(name)

    @property
    def count(self) -> int:
        return len(self._by_name)

    def by_id(self, topic_id: int) -> Topic | None:
        return self._topics.get(topic_id)

    def partition_of(self, group: int) -> tuple[Topic, int] | None:
        """Return the topic and partition number of a Raft group."""
        location = self._by_group.get(group)
        if location is None:
            return None
        topic_id, partition = location
        return self._topics[topic_id], partition

    def all(self, kind: Kind | None = None) -> Iterator[Topic]:
        """Iterate over topics and queues in creation order, including internal topics."""
        return (topic for topic in self._topics.values() if kind is None or topic.kind == kind)

    def dead_letter_sources(self, name: str) -> list[Topic]:
        """Return the queues whose dead-letter queue is `name`, in creation order."""
        return [self._topics[topic_id] for topic_id in self._dead_letters.sources(name)]

    def newest_on_dead_letter_routes(self, routes: set[str], count: int) -> list[Topic]:
        """Return the last `count` queues that dead-letter along any `route_key` in `routes`, in creation order."""
        topic_ids = sorted(topic_id for route in routes for topic_id in self._dead_letter_routes.sources(route))
        return [self._topics[topic_id] for topic_id in topic_ids[-count:]]

    def group_is_deleted(self, group: int) -> bool:
        """Return whether a Raft group belonged to a topic that was deleted."""
        return self._first_group <= group < self._next_group and group not in self._by_group

    def is_deleted(self, topic_id: int) -> bool:
        """Return whether a topic id was allocated and later deleted."""
        return topic_id < self._next_topic_id and topic_id not in self._topics

    # Validation. These methods change nothing, and raise PlaitError for an invalid command.

    def check_create(self, command: CreateTopic) -> Topic | tuple[Kind, Settings]:
        """Return the existing topic, or the kind and settings with which to create it.

        Raises AlreadyExists if the existing topic differs in a setting that the command gives.
        """
        kind = check_kind(command.kind)
        if kind == "topic":
            check_topic_name(command.name)
        else:
            check_queue_name(command.name)
        settings = settings_from(kind, command.settings)
        _check_dead_letter(command.name, settings)
        existing = self._by_name.get(command.name)
        if existing is not None:
            _check_declaration(existing, kind, settings, command.settings)
            return existing
        if len(self._topics) >= TOPICS_MAX or len(self._by_group) + settings.partitions > PARTITIONS_TOTAL_MAX:
            raise LimitReached(
                f"{command.name} was not created: a cluster has at most {TOPICS_MAX:,} topics and queues and "
                f"{PARTITIONS_TOTAL_MAX:,} partitions; delete some first",
                reason="topics",
            )
        return kind, settings

    def check_restore(self, command: RestoreTopic) -> Topic | None:
        """Return the topic that an earlier command has created from the same source, if any.

        A restore of a whole cluster has a marker topic while it runs. The markers must suit the command's `scope`.
        """
        existing = self._by_name.get(command.name)
        unfinished_restores = len(self.restore_markers)
        if command.scope == "single":  # one topic, into a cluster that is in use
            is_expected = unfinished_restores == 0
        elif command.scope == "standby":  # a cluster that keeps restoring an archive
            is_expected = unfinished_restores == 1
        else:  # a whole cluster
            is_expected = unfinished_restores > 0
        if not is_expected:
            raise InUse(f"another command has begun or finished a restore; {command.name} was not restored")
        if existing is not None and existing.restore and existing.restore.source == command.source:
            return existing
        if existing is not None and (command.scope == "single" or existing.is_loading):
            raise AlreadyExists(f"{existing.kind} {existing.name} exists, and a restore never overwrites one")
        # Either the name is free, or a whole cluster is being restored and the topic exists but is not loading.
        # The caller creates it in both cases. In the second, that is a redeclaration, so the settings must match.
        return None

    def check_delete(self, command: DeleteTopic) -> Topic:
        existing = self._by_name.get(command.name)
        if existing is None or command.topic_id not in (_ANY_TOPIC_ID, existing.topic_id):
            raise NotFound(f"there is no topic or queue {command.name!r}; nothing was deleted")
        if existing.internal:
            raise NameInvalid(f"{command.name} is an internal topic and cannot be deleted")
        return existing

    def check_resize(self, command: ResizeTopic) -> tuple[Topic, Settings]:
        """Return the topic and its settings after the resize."""
        existing = self._by_name.get(command.name)
        if existing is None or existing.internal:
            raise NotFound(f"there is no topic or queue {command.name!r}; nothing was changed")
        values = settings_to_mapping(existing.declared)
        if command.partitions:
            values["partitions"] = command.partitions
        if command.replicas:
            values["replicas"] = command.replicas
        settings = settings_from(existing.kind, values)
        added = settings.partitions - len(existing.groups)
        if added < 0:
            raise SettingInvalid(
                f"{existing.name} has {len(existing.groups)} partitions, and cannot have fewer: keys would move; "
                "nothing was changed"
            )
        if len(self._by_group) + added > PARTITIONS_TOTAL_MAX:
            raise LimitReached(
                f"{existing.name} was not changed: a cluster has at most {PARTITIONS_TOTAL_MAX:,} partitions",
                reason="partitions",
            )
        return existing, settings

    def check_change(self, command: ChangeTopic) -> tuple[Topic, Settings]:
        """Return the topic and its settings after the change."""
        existing = self._by_name.get(command.name)
        if existing is None or existing.internal:
            raise NotFound(f"there is no topic or queue {command.name!r}; nothing was changed")
        settings = settings_changed(existing.kind, existing.declared, command.settings)
        _check_dead_letter(existing.name, settings)
        if isinstance(command, ChangeTopicIf):
            if command.topic_id != existing.topic_id:
                raise NotFound(f"{command.name} was deleted and recreated; nothing was changed")
            # A retry of an applied change finds its own attributes, not the expected ones, and must succeed.
            is_repeat = "attributes" in command.settings and settings == existing.declared
            if command.attributes != (existing.declared.attributes or {}) and not is_repeat:
                raise InUse(f"another request changed {command.name} first; nothing was changed; try again")
        return existing, settings

    # Updates

    def next_groups(self, count: int) -> tuple[int, ...]:
        return tuple(range(self._next_group, self._next_group + count))

    def allocate_groups(self, count: int) -> tuple[int, ...]:
        groups = self.next_groups(count)
        self._next_group += count
        return groups

    def add(self, kind: Kind, name: str, settings: Settings, groups: Sequence[int], created_ms: int) -> Topic:
        declaration = self._shared(settings)
        self._declarations[self._next_topic_id] = declaration
        topic = Topic(self._next_topic_id, kind, name, declaration.settings, tuple(groups), created_ms)
        self._next_topic_id += 1
        return self._store(self._with_policies(topic))

    def update(self, topic: Topic, settings: Settings, groups: Sequence[int]) -> Topic:
        """Replace a topic's declared settings, and add one partition for each Raft group id in `groups`."""
        declaration = self._shared(settings)
        self._declarations[topic.topic_id] = declaration
        changed = replace(topic, settings=declaration.settings, groups=(*topic.groups, *groups), overlay=None)
        return self._store(self._with_policies(changed))

    def _shared(self, settings: Settings) -> _Declaration:
        """Return one object for equal declarations, so that policies are applied to them only once."""
        key = repr(settings)  # unlike ==, this tells 1 from True
        if key not in self._recent_declarations:
            if len(self._recent_declarations) >= RECENT_DECLARATIONS_MAX:
                self._recent_declarations.clear()
            self._recent_declarations[key] = _Declaration(self._next_declaration, settings)
            self._next_declaration += 1
        return self._recent_declarations[key]

    def mark(self, topic: Topic, restore: Restore | None) -> Topic:
        """Set or clear a topic's restore state."""
        return self._store(replace(topic, restore=restore))

    def inherit(self, cluster_settings: Mapping[str, int | None]) -> None:
        """Apply the cluster's `kafka_*` settings, which are defaults for the topics of Kafka clients."""
        defaults = defaults_among(cluster_settings)
        if defaults != self._kafka_defaults:
            self._kafka_defaults = defaults
            self.apply_policies()

    def apply_policies(self, changed: PatternSet | None = None) -> None:
        """Derive the settings in effect again, for all topics or those that the `changed` patterns may match."""
        planned = self.planned if self.planned is not None else self.plan_policies(self.policies, changed)
        for alike in planned:
            if alike:
                self._replace_alike(alike)

    def plan_policies(self, policies: Policies, changed: PatternSet | None) -> Iterator[list[Topic]]:
        """Yield the topics that `policies` would change, in lists with equal settings. A list may be empty."""
        return self._plan(policies, self._kafka_defaults, changed)

    def plan_inherit(self, cluster_settings: Mapping[str, int | None]) -> Iterator[list[Topic]]:
        """Like `plan_policies`, for the topics that `inherit` would change."""
        defaults = defaults_among(cluster_settings)
        if defaults == self._kafka_defaults:
            return iter(())
        return self._plan(self.policies, defaults, changed=None)

    def _plan(self, policies: Policies, defaults: Defaults, changed: PatternSet | None) -> Iterator[list[Topic]]:
        all_names = list(self._by_name)
        for start in range(0, len(all_names), PLAN_STEP_TOPICS):
            step = all_names[start : start + PLAN_STEP_TOPICS]
            names = step if changed is None else changed.candidates(step)
            # The prefix test is for speed: it saves a call for nearly every name.
            ordinary = [name for name in names if not (name.startswith(_EXEMPT_PREFIXES) and _is_exempt(name))]
            for matched_alike in policies.alike(ordinary):
                for topics in self._by_declaration(matched_alike):
                    yield self._plan_alike(topics, policies, defaults)
            yield []  # lets the caller pause, even if no name of this step matched

    def _by_declaration(self, names: list[str]) -> Iterable[list[Topic]]:
        """Group topics by their declaration and their present dead-letter queue."""
        alike: defaultdict[tuple[int, str | None], list[Topic]] = defaultdict(list)
        for name in names:
            topic = self._by_name[name]
            alike[self._declarations[topic.topic_id].number, topic.settings.dead_letter].append(topic)
        return alike.values()

    def _plan_alike(self, topics: list[Topic], policies: Policies, defaults: Defaults) -> list[Topic]:
        """Return the topics with their new settings, or [] if those stay the same.

        The topics have the same declaration, dead-letter queue and matching patterns.
        """
        new = _with_overlay(topics[0], policies, defaults)
        # If nothing changes, `_with_overlay` keeps the first topic's overlay object, which the others normally
        # share. If one has an equal but distinct object, they are all stored again, which is harmless.
        if all(topic.overlay is new.overlay for topic in topics):
            return []
        return [replace(topic, settings=new.settings, overlay=new.overlay) for topic in topics]

    def _replace_alike(self, topics: list[Topic]) -> None:
        """Store planned topics. They share their old and new dead-letter queue, so the first stands for all."""
        new = topics[0]
        if new.settings.dead_letter != self._topics[new.topic_id].settings.dead_letter:
            self._dead_letters.move([topic.topic_id for topic in topics], new.settings.dead_letter)
        self._dead_letter_routes.put_all([topic.topic_id for topic in topics], _dead_letter_route(new))
        connection = _exclusive_connection(new)
        # Unlike `_store`, this leaves the snapshot rows alone: they have only the declared settings.
        for topic in topics:
            self._topics[topic.topic_id] = topic
            self._by_name[topic.name] = topic
            if connection:
                self.exclusive[connection][topic.topic_id] = topic

    def _with_policies(self, topic: Topic) -> Topic:
        return _with_overlay(topic, self.policies, self._kafka_defaults)

    def remove(self, topic: Topic) -> None:
        assert not topic.internal, f"{topic.name} is internal and must not be deleted"
        self.restore_markers.discard(topic.name)
        del self._topics[topic.topic_id], self._by_name[topic.name], self._encoded[topic.topic_id]
        del self._declarations[topic.topic_id]
        self._dead_letters.remove(topic.topic_id)
        self._dead_letter_routes.remove(topic.topic_id)
        if connection := _exclusive_connection(topic):
            del self.exclusive[connection][topic.topic_id]
            if not self.exclusive[connection]:
                del self.exclusive[connection]
        for group in topic.groups:
            del self._by_group[group]

    def _store(self, topic: Topic, encoded: bytes = b"") -> Topic:
        """Add or replace a topic in every index. `encoded` is its snapshot row, if the caller has it."""
        self._topics[topic.topic_id] = topic
        self._by_name[topic.name] = topic
        if topic.kind == "topic" and is_restore_marker(topic.name):
            self.restore_markers.add(topic.name)
        self._dead_letters.put(topic.topic_id, topic.settings.dead_letter)
        self._dead_letter_routes.put(topic.topic_id, _dead_letter_route(topic))
        if connection := _exclusive_connection(topic):
            self.exclusive.setdefault(connection, {})[topic.topic_id] = topic
        for partition, group in enumerate(topic.groups):
            self._by_group[group] = (topic.topic_id, partition)
        self._encoded[topic.topic_id] = encoded or _encode(topic)
        return topic

    # Snapshots

    @property
    def counters(self) -> tuple[int, int]:
        """The next topic id and the next Raft group id."""
        return self._next_topic_id, self._next_group

    def encoded(self) -> list[bytes]:
        """Return each topic encoded as CBOR, for the catalogue snapshot."""
        return list(self._encoded.values())

    def swap(self, other: Topics) -> None:
        """Exchange the contents with another table's. Each keeps its virtual hosts and policies."""
        swap_contents(self, other, "vhosts", "policies")

    def load(self, next_topic_id: int, next_group: int, encoded: Sequence[bytes]) -> Steps[None]:
        """Fill an empty table from the results of `counters` and `encoded`, and apply the policies."""
        self._next_topic_id = next_topic_id
        self._next_group = next_group
        previous = None
        for row in encoded:
            topic_id, kind, name, stored, groups, created_ms, *restore = cbor2.loads(row)
            # Validation is slow, so a row with the previous row's settings reuses `declaration` and
            # `is_current_format`. Rows with attributes never do, because == cannot tell 1 from True in those.
            if (kind, stored) != previous or "attributes" in stored:
                previous = (kind, stored)
                declaration = self._shared(settings_from(kind, stored))
                is_current_format = settings_to_store(declaration.settings) == stored
            self._declarations[topic_id] = declaration
            topic = Topic(topic_id, kind, name, declaration.settings, tuple(groups), created_ms)
            if restore:
                topic = replace(topic, restore=Restore(*restore))
            # A row in an older format is not cached as it is: b"" makes `_store` encode the topic again.
            self._store(self._with_policies(topic), row if is_current_format else b"")
            yield


def _with_overlay(topic: Topic, policies: Policies, defaults: Defaults) -> Topic:
    """Return the topic with policies and defaults applied. If nothing changes, it is the same object."""
    old = topic.overlay
    declared = topic.declared
    new = with_defaults(declared, policies.overlay(topic.name, declared), defaults)
    if new is None or _is_exempt(topic.name):
        return topic if old is None else replace(topic, settings=declared, overlay=None)
    if old and (old.policies, old.sources, old.effective) == (new.policies, new.sources, new.effective):
        return topic
    return replace(topic, settings=new.effective, overlay=new)


def _encode(topic: Topic) -> bytes:
    settings = settings_to_store(topic.declared)
    row = [
        topic.topic_id,
        topic.kind,
        topic.name,
        settings,
        topic.groups,
        topic.created_ms,
        *(topic.restore or ()),
    ]
    return cbor2.dumps(row, canonical=True)


def _is_exempt(name: str) -> bool:
    """Return whether policies and cluster defaults leave a topic alone."""
    return is_internal(name) or is_restore_marker(name)


def _exclusive_connection(topic: Topic) -> str | None:
    return topic.settings.exclusive if isinstance(topic.settings, QueueSettings) else None


def _dead_letter_route(topic: Topic) -> str | None:
    settings = topic.settings
    if not isinstance(settings, QueueSettings) or settings.dead_letter_exchange is None:
        return None
    return route_key(settings.dead_letter_exchange, settings.dead_letter_routing_key)


def _check_dead_letter(name: str, settings: Settings) -> None:
    if settings.dead_letter == name:
        raise SettingInvalid(f"setting dead_letter: {name} cannot receive its own dead letters")


def _check_declaration(existing: Topic, kind: Kind, settings: Settings, named: Collection[str]) -> None:
    """Raise AlreadyExists if the kind, the owning connection or a named setting differs."""
    if existing.kind != kind:
        raise AlreadyExists(f"{existing.name} is a {existing.kind}; no {kind} of that name was created")
    current = settings_to_mapping(existing.declared)
    requested = settings_to_mapping(settings)
    compared = [key for key in current if key in named or key == "exclusive"]
    keys = [key for key in compared if current[key] != requested[key]]
    if keys:
        differences = ", ".join(f"{key} is {current[key]!r}, not {requested[key]!r}" for key in keys)
        fixes = "; ".join(dict.fromkeys(_advice_for(kind, key) for key in keys))
        raise AlreadyExists(
            f"{kind} {existing.name} exists with other settings: {differences}; nothing was changed: {fixes}"
        )


def _advice_for(kind: Kind, key: str) -> str:
    if key == "exclusive":
        return "exclusive is fixed at creation, so choose another name"
    if key in ("partitions", "replicas"):
        return f"omit {key}, or change it with `plait {kind} resize` or `client.resize`"
    return f"omit the setting, or change it with `plait {kind} set` or `client.change`"
