"""Runs the same random confluent-kafka programs on the Kafka gateway and on Kafka, and compares the outcomes.

PLAIT_HISTORIES sets the number of seeds of each kind of history.
"""

from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic

from gateways.kafka.topic_configs import CONFIGS, INTERNAL_CONFIG
from tests.chaos.boxes import free_ports
from tests.compare.processes import Processes
from tests.conformance import kafka as servers
from tests.differential.histories import HISTORIES
from tests.differential.kafka_admin_histories import AdminHistory
from tests.differential.kafka_admin_program import AdminProgram
from tests.differential.kafka_histories import client_history, removal_history
from tests.differential.kafka_program import Program, alter, outcome, overrides, result, wait_for
from tests.integration.kafka.broker import running_broker

pytestmark = pytest.mark.verify
AT_ONCE = 10
"""Histories per test. They run concurrently, because they mostly wait."""
FIRST_SEEDS = range(0, HISTORIES or 20, AT_ONCE)
ADMIN_AT_ONCE = 25
QUERIES = {"read", "lookup", "committed"}
AGREE_S = 15
"""How long a query is repeated. Kafka writes transaction markers after it has responded."""
REMOVAL_S = 1.5
"""How long Plait is given to remove too much."""
KAFKA_SETTINGS = (
    "auto.create.topics.enable=false",
    "log.initial.task.delay.ms=0",
    "log.retention.check.interval.ms=200",
    "log.cleaner.backoff.ms=200",
    "log.cleaner.dedupe.buffer.size=2000000",
    "log.segment.delete.delay.ms=0",
    "offsets.topic.num.partitions=2",
    "transaction.state.log.num.partitions=2",
    "group.consumer.heartbeat.interval.ms=200",
    "group.consumer.min.heartbeat.interval.ms=200",
)
CONFIG_VALUES = (
    *(
        "",
        "0",
        "1",
        "-1",
        "-2",
        "-3",
        "+7",
        "007",
        " 9 ",
        "\u0667",
        "1048576",
        "20971520",
        str(2**31 - 1),
        str(2**31),
    ),
    *(
        str(2**63 - 1),
        str(-(2**63)),
        "0.50",
        ".5",
        "1.",
        "1.00",
        "1.0E-4",
        "12e-5",
        "0.3f",
        "0x1p-2",
        "-0.0",
        "NaN",
    ),
    *("true", "FALSE", "delete , compact", "compact,compact", "gzip", "uncompressed", "LogAppendTime"),
    *("*", "*,", "0:1, 1:2", "0:1,,0:2"),
)


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    """(admin client, address) of Kafka and of Plait."""
    if not (shutil.which("mvn") and shutil.which("java")):
        pytest.skip("Maven and Java are needed to install Kafka")
    servers.install_peer()
    port, controller_port = free_ports(2)
    with (
        Processes(tmp_path_factory.mktemp("kafka") / "server") as processes,
        running_broker(tmp_path_factory.mktemp("plait"), "--kafka-auto-create-topics=false") as plait,
    ):
        servers.start_peer(processes, *KAFKA_SETTINGS, port=port, controller_port=controller_port)
        addresses = f"127.0.0.1:{port}", plait.bootstrap
        wait_for_coordinators(addresses[0])
        yield [(AdminClient({"bootstrap.servers": each, "log_level": 0}), each) for each in addresses]


def wait_for_coordinators(address):
    """Kafka answers NOT_COORDINATOR while it creates its offsets topic, which crashes librdkafka's admin client.

    See https://github.com/confluentinc/librdkafka/issues/5040.
    """

    def answers(group):
        with closing(Consumer({"bootstrap.servers": address, "group.id": group, "log_level": 0})) as consumer:
            return isinstance(outcome(consumer.committed, [TopicPartition("none", 0)], 5), list)

    wait_for(lambda: answers("a") and answers("b"))  # one group for each partition of that topic


@contextmanager
def played(brokers, name, steps):
    """Run each step on Kafka and then on Plait, and yield the two programs."""
    start_ms, done = time.time_ns() // 1_000_000, []
    with ExitStack() as stack:
        programs = [stack.enter_context(closing(Program(*broker, name, start_ms))) for broker in brokers]
        try:
            for method, *arguments in steps:
                done.append(f"{method}{tuple(arguments)}")
                deadline_s = time.monotonic() + (AGREE_S if method in QUERIES else 0)
                while True:
                    kafka, plait = (outcome(getattr(each, method), *arguments) for each in programs)
                    if kafka == plait or time.monotonic() > deadline_s:
                        break
                    time.sleep(0.2)
                done[-1] += f" -> {kafka!r:.100}"
                if kafka != plait:
                    raise AssertionError(difference(kafka, plait))
            yield programs
        except AssertionError as error:
            raise AssertionError("\n".join([name, *done, str(error)])) from error


def difference(kafka, plait) -> str:
    if isinstance(kafka, dict) and isinstance(plait, dict):
        pairs = {key: (kafka.get(key, "absent"), plait.get(key, "absent")) for key in kafka | plait}
        return "\n".join(f"{key!r:.60} {difference(*pair)}" for key, pair in pairs.items() if pair[0] != pair[1])
    at = 0
    if isinstance(kafka, list) and isinstance(plait, list):
        while kafka[at : at + 1] == plait[at : at + 1]:
            at += 1
        kafka, plait = kafka[at:], plait[at:]
    return f"from item {at}\nKafka: {kafka!r:.300}\nPlait: {plait!r:.300}"


def concurrently(play, first_seed, count=AT_ONCE):
    with ThreadPoolExecutor(count) as pool:
        futures = [pool.submit(play, seed) for seed in range(first_seed, first_seed + count)]
    if failures := [f"{type(error).__name__}: {error}" for each in futures if (error := each.exception())]:
        pytest.fail("\n\n".join(failures), pytrace=False)
    return [each.result() for each in futures]


@pytest.mark.parametrize("first_seed", FIRST_SEEDS)
def test_clients_get_the_same_outcomes(brokers, first_seed):
    def play(seed):
        with played(brokers, f"clients-{seed}", client_history(seed)):
            pass

    concurrently(play, first_seed)


@pytest.mark.parametrize("first_seed", FIRST_SEEDS)
def test_plait_removes_only_what_kafka_removes(brokers, first_seed):
    def play(seed):
        with played(brokers, f"removal-{seed}", removal_history(seed)) as (kafka, plait):
            time.sleep(REMOVAL_S)
            for committed in (True, False):
                kept = plait.read(0, None, committed, 1_000_000)
                assert kept == sorted(set(kept)), "records are repeated or out of order"
                deadline_s = time.monotonic() + AGREE_S
                # Plait may keep more, because Kafka promises no time by which a record is removed.
                while early := set(kafka.read(0, None, committed, 1_000_000)) - set(kept):
                    assert time.monotonic() < deadline_s, f"only Kafka has {sorted(each[1] for each in early)}"
                    time.sleep(0.2)
            return len(plait.offsets[0]) - len(kept)

    print("records removed:", concurrently(play, first_seed))


@pytest.mark.parametrize("first_seed", range(0, HISTORIES or ADMIN_AT_ONCE, ADMIN_AT_ONCE))
def test_admin_requests_have_the_same_effects(brokers, first_seed):
    addresses = [address for _, address in brokers]
    concurrently(
        lambda seed: play_admin(addresses, AdminHistory(seed, f"admin-{seed}")), first_seed, ADMIN_AT_ONCE
    )


def play_admin(addresses, history):
    """After each step, compare its result, whether the clients work, and the configs, records and offsets."""
    done = [history.topics[0]]

    def check(what, expected, actual):
        if expected != actual:
            raise AssertionError(f"{what}: {difference(expected, actual)}")

    with ExitStack() as stack:
        kafka, plait = (
            stack.enter_context(closing(AdminProgram(each, history.topics, history.groups))) for each in addresses
        )
        try:
            for method, *arguments in [("start",), *history.steps()]:
                done.append(f"{method}{tuple(arguments)!r:.1500}")
                check("result", *(getattr(each, method)(*arguments) for each in (kafka, plait)))
                kafka.wait_until_applied()
                check("clients", kafka.round_trip(), plait.round_trip())
                # Kafka removes a deleted topic's offsets in the background.
                actual, deadline_s = plait.state(), time.monotonic() + (AGREE_S if method == "delete" else 0)
                while (expected := kafka.state()) != actual and time.monotonic() < deadline_s:
                    time.sleep(0.2)
                check("state", expected, actual)
        except AssertionError as error:
            raise AssertionError("\n".join([*done, str(error)])) from error


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
def test_plait_accepts_the_config_values_that_kafka_accepts(brokers):
    (kafka, _), (plait, _) = brokers
    for admin in (kafka, plait):
        result(admin.create_topics([NewTopic("configs", 1)]))
    wait_for(lambda: outcome(overrides, kafka, "configs") == {})
    names = result(kafka.describe_configs([ConfigResource("topic", "configs")])).keys()
    assert names == result(plait.describe_configs([ConfigResource("topic", "configs")])).keys()

    differences = []
    for name in CONFIGS:
        topics = [NewTopic(f"configs-{at}", 1, config={name: value}) for at, value in enumerate(CONFIG_VALUES)]
        expected, actual = (admin.create_topics(topics, validate_only=True) for admin in (kafka, plait))
        for topic, value in zip(topics, CONFIG_VALUES, strict=True):
            refusal = actual[topic.topic].exception()
            # Plait only accepts more, and no program that works on Kafka sets such a value.
            if expected[topic.topic].exception():
                continue
            if refusal:
                differences.append((name, value, refusal))
                continue
            for admin in (kafka, plait):
                result(admin.alter_configs([ConfigResource("topic", "configs", set_config={name: value})]))
            wait_for(lambda: overrides(kafka, "configs").keys() == {name})  # noqa: B023 - called at once
            described = overrides(kafka, "configs")
            # Known difference: Kafka keeps the spelling of this internal number. Plait treats it like every other
            # number.
            if name == INTERNAL_CONFIG:
                described[name] = str(int(described[name]))
            if described != overrides(plait, "configs"):
                differences.append((value, described, overrides(plait, "configs")))
            for admin in (kafka, plait):
                alter(admin, "configs", {name: value})
                alter(admin, "configs", {name: None})
            wait_for(lambda: not overrides(kafka, "configs"))
    assert not differences
