"""Generates the catalogue's log. A refused command is part of a log too, so the steps need not avoid those."""

from __future__ import annotations

import dataclasses
from base64 import b64encode
from collections.abc import Generator, Iterator
from contextlib import suppress
from typing import get_args

from msgspec import msgpack

from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.catalogue.command_features import feature_to_propose
from cluster.model.command_table import CATALOGUE
from cluster.model.features import FEATURES, FLOOR
from cluster.model.subscription_settings import SubscriptionSettings
from cluster.model.topic_settings import QueueSettings, TopicSettings
from cluster.policies.policy import KEYS
from node.records.entries import KIND_COMMANDS
from plait.wire.backup.histories import Claim
from plait.wire.errors import PlaitError
from plait.wire.mirror import registry
from plait.wire.native.requests.backup import MARKER_PREFIX
from plait.wire.passwords import IMPORTED
from plait.wire.quotas import QUOTAS
from replication.machine.interface import Proposal
from tests.snapshots.logs.generator import LogGenerator, step

KINDS = {kind.__name__: kind for kind in CATALOGUE.kinds.values()}
NAMESPACES = ("shop", "lab")
NAMES = ("orders", "dead", "shop.orders", "shop.dead", "lab.jobs", "/shop.orders", "größe")
EXCHANGES = ("events", "alerts", "amq.topic")
USERS = ("carol", "admin", "bob")
RACKS = ("", "east", "west", "north")
SETTINGS = {
    "topic": {
        "partitions": (2, 5),
        "replicas": (1, 2, 3),
        "retention_ms": (None, 60_000),
        "cleanup": ("compact",),
        "dead_letter": ("dead",),
        "leader_rack": ("east",),
        "attributes": ({"note": "text", "flag": True}, {"note": "text", "flag": 1}, {"kafka.created": True}),
    },
    "queue": {
        "partitions": (2, 3),
        "max_deliveries": (3,),
        "dead_letter": ("dead", "shop.dead"),
        "message_ttl_ms": (5_000,),
        "fair_by": ("key", "header:größe"),
        "max_deliver_records_per_s": (0.5, 3, 4.0, None),
        "max_deliver_records_per_key_per_s": (1 / 60, 2, None),
        "attributes": ({"x-queue-type": "quorum"}, {"zebra": "1", "a": "2"}),
    },
}
POLICY_KEYS = {
    "message-ttl": (1_000, 2_000),
    "max-length": (10,),
    "dead-letter-exchange": ("alerts",),
    "alternate-exchange": ("alerts",),
    "dead_letter": ("dead",),
    "max_deliveries": (4,),
    "retention_ms": (90_000,),
}
SUBSCRIPTION_SETTINGS = {
    "durable": (False, False),
    "dead_letter": ("dead",),
    "max_deliveries": (2, 3),
    "filter": ({"headers": [["zone", b"east"], ["kind", "order"]]}, {"pattern": "a.*"}),
    "paused": (True,),
}
ANY_VALUES = (
    *(None, True, False, 0, 1, 7, 1_000, 30_000, 1 << 20),
    *("dead", "key", "compact", "append", "soft", "drop-oldest", "dead-letter", "read_committed", "all", "1h"),
)


def declared() -> set[str]:
    return {*KINDS, *(f"mirror {change.__name__}" for change in get_args(registry.Change))}


def valid_values(settings: type) -> dict[str, tuple]:
    """Return some valid values of each declared setting, so that a new setting is in the logs without a step."""
    options = {}
    for setting in dataclasses.fields(settings):
        valid = []
        for value in ANY_VALUES:
            with suppress(PlaitError):
                setting.metadata["check"](setting.name, value)
                valid.append(value)
        if valid and setting.name not in ("partitions", "exclusive"):  # the steps choose these
            options[setting.name] = tuple(valid)
    return options


ALL_SETTINGS = {"topic": valid_values(TopicSettings), "queue": valid_values(QueueSettings)}
ALL_SUBSCRIPTION_SETTINGS = valid_values(SubscriptionSettings)
ALL_CLUSTER_SETTINGS = valid_values(ClusterSettings)
ALL_POLICY_KEYS = {
    name: valid for name, key in KEYS.items() if (valid := tuple(filter(key.values.has, ANY_VALUES)))
}


def base64(data: bytes) -> str:
    return b64encode(data).decode()


class CatalogueLog(LogGenerator):
    """A step returns a command, or yields several."""

    def level_of(self, proposal: Proposal) -> int:
        return feature_to_propose(CATALOGUE.decode(proposal.payload))

    def proposals(self, result) -> Iterator[Proposal]:
        for command in result if isinstance(result, Generator) else [result]:
            self.label = type(command).__name__
            if self.label == "ChangeMirrors" and self.chance(0.8):
                self.label = f"mirror {msgpack.decode(command.change)['type']}"
            yield Proposal(KIND_COMMANDS, 0, 0, CATALOGUE.encode(command))

    def command(self, kind: str, *fields, **named):
        """Build a command from the fields before its time, and the named ones after it."""
        return KINDS[kind](*fields, log_time_ms=self.now_ms, **named)

    def opening(self):
        yield self.command("Bootstrap", "cluster", initial_nodes={3: 30, 1: 10, 2: 20}, coordinators=2)
        for node_id in (2, 3, 1):
            yield self.register(node_id)
        yield self.command("ActivateFeatures", min(self.level, self.pick(5, 6, 8, FEATURES, FEATURES)))

    def register(self, node_id: int):
        fields = {"native": "host:1", "peer": "host:2", "rack": self.pick(*RACKS), "features": self.level}
        return self.command("RegisterNode", node_id, f"node-{node_id}", start=0, **fields)

    def values(self, options: dict[str, tuple], most: int = 3) -> dict[str, object]:
        return {name: self.pick(*options[name]) for name in self.some_of(options, most)}

    def vhost(self) -> str:
        return self.pick("/", self.one_of(vhost.name for vhost in self.state.definitions.vhosts.all()))

    def topic(self, kind: str | None = None):
        return self.one_of(topic for topic in self.state.topics(kind) if not topic.internal)

    def user(self) -> str:
        return self.one_of(user.name for user in self.state.definitions.users.all())

    # Nodes and replicas

    @step(2)
    def activate_next_level(self):
        self.require(self.state.features_used < self.level)
        return self.command("ActivateFeatures", self.state.features_used + 1)

    @step()
    def activate_without_old_nodes(self):
        self.require(self.state.features_used < FLOOR < self.level)  # 0.5.0 lacks this command
        return self.command("ActivateWithoutOldNodes", FLOOR, floor=FLOOR)

    @step(5)
    def change_nodes(self):
        node = self.one_of(self.state.nodes())
        joining = self.number(1, 999), "joined", "host:2", "host:1", self.pick(*RACKS), self.level
        return self.pick(
            self.register(self.pick(node.node_id, node.node_id, self.number(1, 20))),
            self.command("AddNode", *joining),
            self.command("AddShard", *joining, host=node.host_id, shard=1),
            self.command("SetShards", node.host_id, self.number(1, 3), shared_native="host:3"),
            self.command("ChangeNode", node.node_id, self.pick("active", "draining", "leaving")),
            self.command("SetLiveness", node.node_id, node.incarnation, self.chance()),
            self.command("AllocateProducers", node.node_id, node.incarnation),
        )

    @step()
    def remove_node(self):
        return self._remove(self.one_of(self.state.nodes()[2:]).node_id)

    def _remove(self, node_id: int):
        yield self.command("ChangeNode", node_id, "leaving")
        for group, assignment in list(self.state.assignments.items()):
            if assignment.replica_on(node_id):
                places = [[self.state.nodes()[0].node_id, 1]]
                yield self.command("Reassign", group, assignment.epoch, places, [])
                yield self.command("CompleteReassignment", group, assignment.epoch + 1)
        yield self.command("RemoveNode", node_id)

    @step(4)
    def move_replicas(self):
        group, assignment = self.one_of(self.state.assignments.items())
        places = [[node.node_id, self.pick(1, 1, 0)] for node in self.some_of(self.state.nodes(), 3)]
        move = group, assignment.epoch, places, self.some_of(assignment.nodes, 1)
        return self.pick(
            self.command("Reassign", *move),
            self.command("RequestMove", *move, replicas=self.pick(0, len(places))),
            self.command("ExplainedMove", *move, reason="load"),
            self.command("CompleteReassignment", group, assignment.epoch),
            self.command("SetHomes", [[group, self.number(0, 3)]]),
        )

    @step(1)
    def displace_a_requested_placement(self):
        group, assignment = self.one_of(self.state.assignments.items())
        first, last = self.state.nodes()[0].node_id, self.state.nodes()[-1].node_id
        yield self.command("RequestMove", group, assignment.epoch, [[first, 1]], [], replicas=1)
        yield self.command("ExplainedMove", group, assignment.epoch + 1, [[last, 1]], [], reason="repair")
        if self.pick(True, False):
            yield self.command("CompleteReassignment", group, assignment.epoch + 2)
            yield self.command("RequestMove", group, assignment.epoch + 2, [[first, 1]], [], replicas=1)

    @step(1)
    def pause_moves(self):
        return self.command("ChangeClusterSettings", {"moves_paused": self.pick(1, 1, 0)}, [])

    @step(3)
    def compare_replicas(self):
        mismatches = self.state.comparisons.mismatches
        group, _ = self.one_of(self.state.assignments.items())
        known = self.pick(group, *mismatches)
        reasons = dict.fromkeys(self.some_of([300, 2, 30]), "a node is down")
        rebuilding = self.some_of([3], 1)
        return self.pick(
            self.command("RequestComparison"),
            self.command("RecordComparison", self.state.comparisons.requests, 5, 1, 0, len(reasons), reasons),
            self.command(
                "RecordMismatch", group, 7, [1, 2, 3], [[1, 2], [3]], 1, rebuilding, [1], self.number(0, 300)
            ),
            self.command("KeepReplica", known, self.number(1, 3)),
            self.command("RecordRepair", known),
        )

    # Topics, queues and subscriptions

    @step(8)
    def create(self):
        kind = self.pick("topic", "queue")
        fields = kind, self.pick(*NAMES), self.values(self.pick(SETTINGS, ALL_SETTINGS)[kind])
        avoid = self.some_of([1, 2, 3], 1)
        restore = {"owner": "", "source": "backup", "deadline_ms": self.pick(0, self.now_ms), "scope": "single"}
        if kind == "queue" and self.chance(0.2):  # a backup has no exclusive queues
            return self.command("CreateTopic", kind, self.pick(*NAMES), {"exclusive": self.pick("1.1.1", "2.1.1")})
        return self.pick(
            self.command("CreateTopic", *fields, avoid=avoid),
            self.command("CreateOwnedTopic", *fields, avoid=avoid, owner=self.pick(*USERS)),
            self.command("CreateLocalTopic", *fields, avoid=avoid, owner="", home=self.number(0, 3)),
            self.command(self.pick("RestoreTopic", "RestoreSpreadTopic"), *fields, avoid=avoid, **restore),
        )

    @step()
    def mark_restore(self):
        name = f"{MARKER_PREFIX}{'0' * 16}"
        if self.state.topic(name):
            return self.command("DeleteTopic", name, 0)
        self.require(self.chance(0.2))
        return self.command("CreateTopic", "topic", name, {})

    @step(6)
    def change_topic(self):
        topic = self.topic()
        settings = self.values(self.pick(SETTINGS, ALL_SETTINGS)[topic.kind], 1)
        expected = {"topic_id": topic.topic_id, "attributes": topic.declared.attributes or {}}
        size = self.pick(0, len(topic.groups) + 1), self.number(0, 3)
        return self.pick(
            self.command("ChangeTopic", topic.name, settings),
            self.command("ChangeTopicIf", topic.name, settings, **expected),
            self.command(self.pick("ResizeTopic", "ResizeSpreadTopic"), topic.name, *size),
            self.command("FinishRestore", list(NAMES), self.chance()),
            self.command("DeleteTopic", topic.name, topic.topic_id),
        )

    @step(2)
    def subscribe(self):
        settings = self.values(self.pick(SUBSCRIPTION_SETTINGS, ALL_SUBSCRIPTION_SETTINGS))
        return self.command("Subscribe", self.topic("topic").name, self.pick("search", "billing"), settings)

    @step(4)
    def change_subscription(self):
        subscription = self.one_of(self.state.subscriptions.all())
        name = self.state.topic_by_id(subscription.topic_id).name, subscription.name
        number = subscription.subscription_id
        consumer = self.pick("1.1.1", "2.1.1", "3.9.1")
        return self.pick(
            self.command("ChangeSubscription", *name, self.values(SUBSCRIPTION_SETTINGS, 1)),
            self.command("RegisterConsumer", number, consumer),
            self.command(
                "UnregisterConsumer", number, self.pick(consumer, *subscription.consumers), self.chance()
            ),
            self.pick(
                self.command("ExpireSubscription", number, subscription.registrations),
                self.command("Unsubscribe", *name),
            ),
        )

    # Definitions

    @step(3)
    def change_hosts(self):
        name = self.pick(*NAMESPACES)
        vhost = self.pick(name, f"My {name}")
        fields = {"tags": (["b", "a"],), "description": ("text",), "unlimited": ({"queues": -1, "rate": -1},)}
        return self.pick(
            self.command("CreateVirtualHost", name, name),
            self.command("PutVirtualHost", vhost, name, self.values(fields)),
            self.command("PutVirtualHost", self.pick("/", vhost), "", self.values(fields)),
            self.command("PutVirtualHost", vhost, "", {"state": self.pick("closed", "deleted")}),
            self.command("DeleteVirtualHost", name),
        )

    @step(4)
    def change_policies(self):
        vhost = self.vhost()
        name = self.pick("second", "first")
        pattern = self.pick(".*", "^ord", "s$", "(?i)DEAD", r"^\w+$")
        definition = self.values(self.pick(POLICY_KEYS, ALL_POLICY_KEYS), 2)
        row = [name, pattern, self.pick("all", "queues"), self.number(0, 1), definition]
        is_operator = self.chance(0.2)
        return self.pick(
            self.command("PutPolicy", vhost, *row, is_operator),
            self.command("PutPolicies", vhost, [[*row, is_operator]]),
            self.command("DeletePolicy", vhost, name, is_operator),
        )

    @step(8)
    def change_exchanges(self):
        vhost = self.vhost()
        name = self.pick(*EXCHANGES)
        kind = self.pick("direct", "fanout", "topic", "headers", "x-consistent-hash")
        arguments = self.pick({}, {}, {"colour": "red", "x-match": "any", "ratio": 0.1}, {"size": 1.0})
        queue = self.one_of([*(topic.name for topic in self.state.topics()), "missing"])
        destination = self.pick(("queue", queue), ("queue", queue), ("exchange", self.pick(*EXCHANGES)))
        attributes = {self.pick("Policy", "Tags"): self.pick(None, "text" * self.number(1, 40))}
        return self.pick(
            self.command("DeclareExchange", vhost, name, kind, True, self.chance(0.3), False, arguments),
            self.command("Bind", vhost, name, *destination, self.pick("", "a", "a.*", "#", "1", "2"), arguments),
            self.command("Bind", vhost, name, *destination, "1", {}),
            self.command("ConfigureFanout", vhost, name, self.pick("", queue), self.chance(0.7), attributes),
        )

    @step(2)
    def remove_binding(self):
        binding = self.one_of(self.state.definitions.exchanges.bindings)
        fields = binding.to, binding.destination, binding.routing_key, binding.arguments
        return self.pick(
            self.command("Unbind", binding.vhost, binding.source, *fields),
            self.command("DeleteExchange", binding.vhost, binding.source, False),
        )

    @step(4)
    def change_limits(self):
        holder = self.pick(("user", self.pick("", *USERS)), ("namespace", self.pick("", *NAMESPACES)))
        settings = self.pick(
            {"default_replicas": (1, 2), "kafka_retention_ms": (None, 9_000)}, ALL_CLUSTER_SETTINGS
        )
        configs = {
            "share.isolation.level": ("read_committed", None),
            "consumer.session.timeout.ms": ("9000", None),
        }
        return self.pick(
            self.command("SetQuota", *holder, self.values(dict.fromkeys(QUOTAS, (None, 3, 9)))),
            self.command("ChangeClusterSettings", self.values(settings), self.some_of(settings, 1)),
            self.command("ChangeGroupConfigs", self.pick("workers", "auditors"), self.values(configs)),
            self.command("ClaimGroup", *self.group_claim()),
            self.command("ReleaseGroups", [self.group_claim() for _ in range(self.number(0, 4))]),
            self.command("SetOwnedItems", self.pick("team-b", "a-team", "z"), b"item-id." * self.number(0, 2)),
        )

    def group_claim(self) -> list[str]:
        return [self.pick("workers", "auditors"), self.pick("", "orders", "events"), self.pick("kim", "sam")]

    # Users

    def password_hash(
        self, mechanism: str = "SCRAM-SHA-256", salt: bytes = b"salt", iterations: int = 4096
    ) -> str:
        key = base64(b"key-%d" % self.number(1, 3))
        return f"{mechanism}${iterations}:{base64(salt)}${key}:{key}"

    def password(self) -> str:
        pair = f"{self.password_hash()} {self.password_hash('SCRAM-SHA-512')}"
        return self.pick(self.password_hash(), IMPORTED + base64(b"x" * 36), pair)

    @step(4)
    def put_user(self):
        name = self.pick(*USERS)
        tags = self.some_of(["monitoring", "impersonator", "administrator"], 3)
        mechanism = self.pick("SCRAM-SHA-256", "SCRAM-SHA-512")
        return self.pick(
            self.command("PutUser", name, self.password_hash(), self.chance(), tags),
            self.command(self.pick("PutAccount", "PutAccountKeepingLogins"), name, self.password(), False, tags),
            self.command("CreateAccount", name, self.password(), self.chance()),
            self.command("EnableAuthentication", self.password_hash(), b"decoy", self.chance()),
            self.command("SetCredential", name, mechanism, self.pick("", self.password_hash(mechanism))),
        )

    @step(6)
    def change_user(self):
        name = self.user()
        accounts = self.state.accounts
        saltings = accounts.saltings(name).items()
        rotated = [self.password_hash(mechanism, each.salt, each.iterations) for mechanism, each in saltings]
        key_id = "KEY" + "0" * 16 + str(self.number(1, 2))
        return self.pick(
            self.command("ChangePassword", name, self.password()),
            self.command("UpgradePassword", name, accounts.password_hash(name), self.password_hash()),
            self.command("RotatePassword", name, " ".join(rotated[: self.number(1, 2)]), self.pick(100, 90_000)),
            self.command("ChangeAdministrator", name, self.chance()),
            self.command("SetDefaultNamespace", name, self.pick("", *NAMESPACES)),
            self.command("EndLogins", name),
            self.command("CreateAccessKey", name, key_id, "s" * 40),
            self.command("DeleteAccessKey", name, self.pick(key_id, *(k.key_id for k in accounts.keys.of(name)))),
            self.command(self.pick("DeleteUser", "DeleteAccount"), name),
        )

    @step(4)
    def change_permissions(self):
        vhost = self.vhost()
        user = self.user()
        pattern = self.pick(".*", "orders")
        removes = self.chance(0.3)
        granted = {self.user(): {"configure": "", "write": pattern, "read": pattern}}
        return self.pick(
            self.command("SetPermissions", vhost, user, pattern, "", pattern),
            self.command("ChangePermissions", vhost, user, removes, "", pattern, ""),
            self.command("ChangeRights", vhost, user, removes, {self.pick("view", "group", "unknown"): pattern}),
            self.command("ChangeAcls", vhost, self.pick(user, "", "dave"), removes, "read topic orders"),
            self.command("ReplacePermissions", vhost, granted, [user]),
            self.command("ClearPermissions", vhost, user),
        )

    @step(2)
    def change_issuers(self):
        name = self.pick("second", "first")
        known = self.state.accounts.issuers.by_name.get(name)
        fields = {"users": ([["subject", "carol"]],), "expand_claim": (True,)}
        issuer = {"name": name, "url": f"https://{name}.example", "audience": "plait", **self.values(fields)}
        keys = [{"kty": "RSA", "n": str(self.number(1, 9)), "e": "AQAB"}]
        return self.pick(
            self.command("PutIssuer", issuer),
            self.command("SetIssuerKeys", name, known.revision if known else 0, keys),
            self.command("DeleteIssuer", name),
        )

    # Redis keys, archives and mirrors

    @step(4)
    def change_keys(self):
        self.requests += 1
        name = self.pick(*NAMES, "counter", "lab.lock")
        topic = self.state.topic(name)
        action = "expire" if topic else self.pick("set", "set", "delete", "expire")
        fields = action, [name], b"value", self.pick("never", "after", "after"), self.pick(50, 90_000), [], b""
        request = [self.number(1, 2), 1, self.requests]
        return self.command("ChangeKeys", *fields, self.chance(), topic.topic_id if topic else 0, request)

    @step()
    def maintain_keys(self):
        if self.chance(0.2):
            return self.command("MoveStrings", self.chance(), [])
        if self.chance(0.3):
            self.now_ms -= self.pick(10, 100_000)
            return self.command("RewindTime")
        return self.command("ExpireKeys")

    @step(3)
    def record_archive(self):
        name = self.pick("second", "first")
        url = f"file:///{name}"
        history = self.state.archives._histories.histories.get(name)
        number, parent = (history.last_number + 1, history.last_id) if history else (1, "")
        checkpoint = f"{name}-{number}"
        claim = Claim(
            url, name, not history, number, checkpoint, parent, "", "file:///nodes", *[self.chance()] * 2
        )
        role = self.pick("archive", "archive", "standby", "forgotten")
        return self.pick(
            self.command("RecordArchive", url, role, self.pick(0, 60_000), self.number(0, 2), self.now_ms, ""),
            self.command("RecordClaim", msgpack.encode(claim)),
            self.command("RecordCheckpoint", name, checkpoint, self.number(0, 1)),
        )

    @step(4)
    def change_mirrors(self):
        name = self.pick(self.topic().name, *self.state.mirrors.names)
        known = self.state.mirrors.names.get(name)
        run = self.pick("run-2", "run-1")
        route = registry.Route(self.pick("from", "to"), "kafka", "kafka://source")
        change = self.pick(
            registry.Claim(name, route, run, "identity"),
            registry.Report(run, "", [registry.Progress(name, self.number(0, 9), "")], self.chance()),
            registry.RequestFinish([name], registry.FinishRequest("request", 1, 100, False, ("*",))),
            registry.RefuseFinish([name], "request", "it lags"),
            registry.Advance({name: known.epoch if known else 0}, self.pick("opening", "finished")),
        )
        return self.command("ChangeMirrors", msgpack.encode(change))

    @step(2)
    def note_mirrors(self):
        names = list(self.state.mirrors.names)[::-1]
        groups = {name: {"late": "b", self.pick("billing", "audit"): "a"} for name in names}
        return self.pick(
            self.command("ApproveFinish", names, "request"),
            self.command("RecordCopiedGroups", self.pick("run-2", "run-1"), groups),
        )
