"""`kafka-acls` and `kafka-configs` for users print the same on Plait as on Kafka."""

import re
import time

import pytest

from tests.chaos.boxes import free_ports
from tests.compare.processes import Processes
from tests.conformance.kafka import start_peer
from tests.differential.histories import AGREE_S
from tests.integration.auth.logins import ADMIN, password_flags
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.java_tools import needs_java, running_tools

pytestmark = [pytest.mark.verify, pytest.mark.timeout(300), needs_java]

AUTHORIZER = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
)
LOGIN = f"""
security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    username="{ADMIN["user"]}" password="{ADMIN["password"]}";
"""
CHANGES = """
configs --alter --user shop --add-config SCRAM-SHA-256=[iterations=8192,password=one],SCRAM-SHA-512=[password=two]
configs --alter --user shop --add-config SCRAM-SHA-256=[iterations=8192,password=one]
configs --alter --user shop --add-config SCRAM-SHA-512=[password=two]
configs --alter --user shop --add-config producer_byte_rate=1000000,consumer_byte_rate=2000000
configs --alter --user-defaults --add-config producer_byte_rate=5000000
acls --add --allow-principal User:shop --producer --topic orders --transactional-id pay
acls --add --allow-principal User:shop --consumer --topic orders --group billing
acls --add --allow-principal User:shop --operation All --topic shop. --resource-pattern-type prefixed
acls --add --allow-principal User:shop --operation Describe --topic *
acls --remove --force --allow-principal User:shop --operation Write --topic orders
acls --remove --force --topic shop. --resource-pattern-type prefixed
configs --alter --user shop --delete-config SCRAM-SHA-512
configs --alter --user shop --delete-config consumer_byte_rate
"""
QUERIES = """
configs --describe --entity-type users
configs --describe --user shop
configs --describe --user nobody
configs --describe --user-defaults
acls --list
acls --list --principal User:shop
acls --list --topic shop.carts --resource-pattern-type match
"""


def run(tools, command):
    """Omits the administrator that only Plait's setup has. Sorts lines, because the tools print hash sets."""
    status, output = tools.run(command)
    # An exception's message is for people; scripts act on the status and the exception's class.
    if status:
        return status, re.findall(r"\w+Exception", output)
    lines = [line for line in output.splitlines() if "user-principal 'admin'" not in line]
    # The order of a user's mechanisms varies between runs of Kafka.
    return status, sorted(sorted(re.split(", | are ", line)) if "SCRAM" in line else [line] for line in lines)


def test_acls_and_users(tmp_path):
    port, controller_port = free_ports(2)
    (tmp_path / "login.properties").write_text(LOGIN)
    with (
        Processes(tmp_path / "kafka") as processes,
        running_broker(tmp_path / "plait", *password_flags(tmp_path)) as broker,
        running_tools(tmp_path, f"127.0.0.1:{port}") as kafka,
        running_tools(tmp_path, broker.bootstrap) as plait,
    ):
        start_peer(processes, *AUTHORIZER, port=port, controller_port=controller_port)
        plait.options += ["--command-config", "login.properties"]
        for change in CHANGES.strip().splitlines():
            assert run(plait, change) == run(kafka, change), change
            for query in QUERIES.strip().splitlines():
                found, deadline_s = run(plait, query), time.monotonic() + AGREE_S
                while (expected := run(kafka, query)) != found and time.monotonic() < deadline_s:
                    time.sleep(0.1)  # Kafka's broker applies a change after its controller has answered
                assert found == expected, (change, query)
        assert "operation=READ" in plait.run("acls --list --group billing")[1]
