"""Runs the same histories of users and ACLs on the Kafka gateway and on Kafka with its standard authorizer.

They run one at a time, because `User:*` and the name `*` affect all of them. PLAIT_HISTORIES sets their number.
"""

from __future__ import annotations

from contextlib import ExitStack, closing

import pytest

from gateways.kafka.acls import ALLOW, OPERATIONS, PREFIXED, RESOURCES
from tests.chaos.boxes import free_ports
from tests.compare.processes import Processes
from tests.conformance.kafka import start_peer
from tests.differential.histories import HISTORIES
from tests.differential.kafka_acl_histories import AclHistory
from tests.differential.kafka_acl_program import AclProgram, log_in
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.java_tools import needs_java
from tests.integration.kafka.raw import RawClient

pytestmark = [pytest.mark.verify, needs_java]
KAFKA_SETTINGS = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms=SCRAM-SHA-256",
    "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config="
    "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    "connection.failed.authentication.delay.ms=0",
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    *(f"share.coordinator.state.topic.{each}=1" for each in ("num.partitions", "replication.factor", "min.isr")),
)
IMPLIED_BY = {"describe": ("read", "write", "delete", "alter"), "describe_configs": ("alter_configs",)}
ALSO_GIVEN_BY = {
    "topic describe": ("create", "describe_configs"),
    "topic describe_configs": ("read", "write", "create", "describe"),
    "group read": ("read",),
    "group delete": ("read",),
    "group describe": ("read", "describe", "describe_configs"),
    "group describe_configs": ("read", "describe", "describe_configs"),
    "group alter_configs": (),
    "transactional_id write": ("write",),
    "transactional_id describe": ("write",),
    "cluster idempotent_write": ("read", "write"),
}
"""The operations on topics, besides All, with which Plait may allow more (docs/reference/permissions.md)."""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    """(administrator's connection, users' address) of Kafka and of Plait."""
    folder, (port, sasl_port, controller_port) = tmp_path_factory.mktemp("acls"), free_ports(3)
    listeners = f"PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://127.0.0.1:{sasl_port}"
    settings = (
        f"listeners={listeners},CONTROLLER://127.0.0.1:{controller_port}",
        f"advertised.listeners={listeners}",
    )
    with (
        Processes(folder / "kafka") as processes,
        running_broker(folder / "plait", *password_flags(folder)) as plait,
    ):
        start_peer(processes, *KAFKA_SETTINGS, *settings, port=port, controller_port=controller_port)
        with RawClient(f"127.0.0.1:{port}") as anonymous, log_in(plait.bootstrap, **ADMIN) as admin:
            yield (anonymous, f"127.0.0.1:{sasl_port}"), (admin, plait.bootstrap)


@pytest.mark.parametrize("seed", range(HISTORIES or 20))
def test_users_and_acls_have_the_same_effects(brokers, seed):
    differences = list(play(brokers, AclHistory(seed, f"acl-{seed}")))
    assert not differences, "\n".join(differences)


def play(brokers, history):
    """Yield the differences."""
    with ExitStack() as stack:
        kafka, plait = (stack.enter_context(closing(AclProgram(*each, history.name))) for each in brokers)
        for method, *arguments in history.steps():
            expected, actual = (getattr(each, method)(*arguments) for each in (kafka, plait))
            acls = kafka.describe()
            assert acls == plait.describe(), (method, arguments)
            if method == "probe" and expected and actual:
                own = [each for each in acls if each.principal in (f"User:{arguments[0]}", "User:*")]
                for probe, *pair in zip(kafka.probes, expected, actual, strict=True):
                    if pair[0] != pair[1] and not may_differ(probe, own, history.name, *pair):
                        yield f"{probe[:2]}: Kafka {pair[0]}, Plait {pair[1]}\n  {probe.body} {own}"
            elif expected != actual:
                yield f"{method}: Kafka {expected}, Plait {actual}\n  {arguments} {acls}"


def may_differ(probe, acls, name, kafka, plait):
    """Known difference: where grants decide, Plait may allow more than Kafka, because they serve all protocols."""
    # Known difference: Kafka also serves this with ClusterAction, the right of its own brokers. Plait's nodes do
    # not replicate through Kafka's API.
    if probe.api == "OffsetForLeaderEpoch":
        brokers_only = [(RESOURCES["cluster"], OPERATIONS[each]) for each in ("all", "cluster_action")]
        if any((each.resource_type, each.operation) in brokers_only for each in acls):
            return True
    return not allows_less(kafka, plait) and any(left_to_grants(acls, each, name) for each in probe.by_grant)


def allows_less(kafka, plait):
    """Return whether Plait refuses a request that Kafka serves, or omits a name that Kafka lists."""
    if any("error_code" in each for each in kafka):
        return False
    names = {each for each in kafka if "authorized_operations" not in each}
    return any("error_code" in each for each in plait) or not names.issubset(plait)


def left_to_grants(acls, needed, name):
    """Return whether no ACL decides an operation, and the user has a right with which Plait may allow it."""
    resource, operation = needed.split()

    def having(resource, *operations):
        numbers = [OPERATIONS[each] for each in ("all", *operations)]
        return [each for each in acls if each.resource_type == RESOURCES[resource] and each.operation in numbers]

    def allowing(*arguments):
        return [each for each in having(*arguments) if each.permission_type == ALLOW]

    def matches(acl):
        if acl.pattern_type == PREFIXED:
            return name.startswith(acl.resource_name)
        return acl.resource_name in (name, "*", "kafka-cluster")

    deciding = allowing(resource, operation, *IMPLIED_BY.get(operation, ())) + having(resource, operation)
    if any(map(matches, deciding)):
        return False
    if needed == "group alter_configs" and any(map(matches, allowing("group", "read"))):
        return True
    return needed not in ALSO_GIVEN_BY or bool(allowing("topic", *ALSO_GIVEN_BY[needed]))
