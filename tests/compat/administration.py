"""What feature level 8 added for administrators: token issuers, deny rules and definitions files."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from confluent_kafka import KafkaException
from confluent_kafka import admin as kafka

import plait.blocking
from tests.compat.gateways import PASSWORD, Node
from tests.compat.processes import TIMEOUT_S, Version
from tests.compat.recorded import WRITTEN_AT_S
from tests.compat.scenario import DAY_S
from tests.integration.auth.identity import AUDIENCE, Provider

DEFINITIONS = Path(__file__).with_name("definitions.yaml")
ACLS = [
    kafka.AclBinding("TOPIC", "dave-", "PREFIXED", "User:dave", "*", "ALL", "ALLOW"),
    kafka.AclBinding("TOPIC", "dave-denied", "LITERAL", "User:dave", "*", "CREATE", "DENY"),
    kafka.AclBinding("TOPIC", "dave-reserved", "PREFIXED", "User:*", "*", "CREATE", "DENY"),
]


def populate(node: Node, version: Version) -> dict:
    """Return what the clients must remember."""
    assert _apply(node, version)

    provider = Provider()
    with node.native() as client:
        client.create_user("dave", PASSWORD)
        client.add_issuer(
            "company", url=provider.url, audience=AUDIENCE, keys=provider.key_set, users={"worker": "carol"}
        )

    admin = kafka.AdminClient(node.kafka_options)
    for created in admin.create_acls(ACLS).values():
        created.result(TIMEOUT_S)

    expiry_s = WRITTEN_AT_S + DAY_S
    return {
        "mapped token": provider.token("worker", exp=expiry_s),
        "unmapped token": provider.token("carol", exp=expiry_s),
    }


def check(node: Node, version: Version, saved: dict) -> None:
    assert _apply(node, version) == []
    _check_tokens(node, saved)
    _check_acls(node)


def _apply(node: Node, version: Version) -> list:
    """Return the changes."""
    output = version.run("plait", "apply", DEFINITIONS, "--json", "--server", node.admin_url)
    return json.loads(output)["changes"]


def _check_tokens(node: Node, saved: dict) -> None:
    def log_in(token: str):
        return plait.blocking.connect(node.address, token=token, namespace="declared", deadline_s=TIMEOUT_S)

    with log_in(saved["mapped token"]) as carol:
        carol.queue("jobs", create=False).publish(b"allowed")
        failed = carol.queue("failed", create=False)
        with pytest.raises(plait.PermissionDenied):
            failed.publish(b"denied")
    with pytest.raises(plait.AuthenticationFailed), log_in(saved["unmapped token"]):
        pass


def _check_acls(node: Node) -> None:
    admin = kafka.AdminClient(node.kafka_options)
    any_acl = kafka.AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")
    stored = admin.describe_acls(any_acl).result(TIMEOUT_S)
    assert {acl for acl in stored if acl.name.startswith("dave-")} == set(ACLS)

    dave = kafka.AdminClient(node.kafka_options | {"sasl.username": "dave"})

    def create_topic(name: str) -> None:
        dave.create_topics([kafka.NewTopic(name, 1)])[name].result(TIMEOUT_S)

    create_topic("dave-allowed")
    for name in ("dave-denied", "dave-reserved-1"):
        with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
            create_topic(name)
