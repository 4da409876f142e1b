"""Any text works as a name, in every feature that stores, parses or prints names."""

import json
import os
import random

import anyio
import pytest
from prometheus_client.parser import text_string_to_metric_families

import plait
from node.broker.admin.topics import PAGE_PARTITIONS
from plait.wire.native.requests.core import ListNames
from plait.wire.native.responses import Listed
from plait.worker.sources import default_dead_letter_name
from tests.integration.brokers import NODES, Brokers
from tests.integration.cli.command_line import run_cli
from tests.integration.dead_letters.redrive_helpers import arrived
from tests.sampling import sampled

NAMESPACE = "n" * 40
PIECES = [*" \n\r\t\"'\\,%/#@:*.{}=-\x1b\u2028я😀", "%20", "/#1/2", "@host:5672", "[red]"]
AWKWARD = [
    "celery@host.celery.pidbox",
    "orders:eu",
    "a/b c",
    "*",
    "заказы",
    ' "a",\\n%20\n',
    "\x01" * 254,
    "€" * 84,
]
NAMES = [*AWKWARD, *("".join(random.Random(seed).choices(PIECES, k=25)) for seed in range(4))]


async def use(client, name):
    """Take a message through every feature. Prefixes keep the names apart and their endings intact."""
    last = await client.queue("l" + name)
    dead = await client.queue("d" + name, dead_letter=last.name)
    queue = await client.queue("q" + name, dead_letter=dead.name)
    topic = await client.topic("t" + name)
    await queue.publish(b"job")
    for source in (queue, dead):
        (message,) = await source.receive()
        await message.reject()
    await arrived(last, 1)
    (letter,) = await last.peek()
    assert [death.queue for death in letter.deaths] == [dead.name, queue.name]
    assert (await last.redrive()).moved == (await dead.redrive(to=queue.name)).moved == 1

    await topic.create_subscription("s" + name, dead_letter=dead.name)
    (message,) = await queue.receive()
    async with client.transaction(name) as transaction:
        await transaction.publish(topic, b"event")
        await transaction.ack(message)
    shared = topic.shared_subscription("s" + name)
    (message,) = await shared.receive()
    await shared.reject(message.receipt)
    await arrived(dead, 1)
    assert (await dead.redrive(from_=topic.name, subscription="s" + name)).moved == 1
    async with topic.subscribe("g" + name, group=True) as group:
        assert (await anext(group)).value == b"event"
        assert (await client.describe_group("g" + name))["topics"][0]["name"] == topic.name
        await group.commit()
    await queue.publish(b"kept")


async def check_stored(client, name):
    topic = await client.topic("t" + name, create=False)
    found = {each["subscription"]: each for each in await topic.subscriptions()}
    assert (found["s" + name]["backlog_records"], found["g" + name]["lag_records"]) == (1, 0)
    assert (await client.describe_transaction(name))["state"] == "committed"
    async with (await client.queue("q" + name, create=False)).consume() as consumer:
        assert (await anext(consumer)).value == b"kept"


async def for_each_name(brokers, step):
    async with plait.connect(brokers.addresses, namespace=NAMESPACE) as client, anyio.create_task_group() as tasks:
        for name in NAMES:
            tasks.start_soon(step, client, name)


@pytest.mark.verify
async def test_names_cross_nodes_and_survive_a_restart(tmp_path):
    brokers = Brokers(tmp_path)
    try:
        await brokers.start(*NODES)
        await for_each_name(brokers, use)
        brokers.kill_all()
        await brokers.start(*NODES)
        await for_each_name(brokers, check_stored)
        _, page = await brokers.page(1, "/metrics")
        samples = [sample for family in text_string_to_metric_families(page) for sample in family.samples]
        assert {sample.labels.get("topic") for sample in samples} >= {f"{NAMESPACE}.q{name}" for name in NAMES}
        assert not any(set(brokers.log(node)) & set("\x01\x1b\u2028") for node in NODES)
    finally:
        brokers.kill_all()


@pytest.mark.verify
async def test_names_work_in_every_feature(plait_broker):
    async with plait_broker.connect() as client, anyio.create_task_group() as tasks:

        async def use_and_check(name):
            await use(client, name)
            await check_stored(client, name)

        for name in NAMES:
            tasks.start_soon(use_and_check, name)


@pytest.mark.parametrize(
    "name", sampled(["--json", "-5", "007", "null", '["a"]', "a\n\x1b[2J я"], quick=["--json", "a\n\x1b[2J я"])
)
def test_cli_takes_and_prints_names_as_text(plait_broker, name):
    def cli(*arguments):
        env = {**os.environ, "PLAIT_SERVER": plait_broker.address, "PLAIT_NAMESPACE": plait_broker.namespace}
        done = run_cli(arguments, stdin=b"", env=env, cwd=None, timeout_s=30)
        assert done.returncode == 0, done.stderr
        assert b"\x1b" not in done.stdout + done.stderr
        return done.stdout.decode()

    assert len(cli("queue", "create", "--", name).splitlines()) == 1
    assert len(cli("publish", "--", name, "hello").splitlines()) == 1
    cli("queue", "create", "source", f"--dead-letter={name}")
    listed = {each["name"]: each["settings"]["dead_letter"] for each in json.loads(cli("queue", "list", "--json"))}
    assert listed == {name: None, "source": name}
    assert len(cli("queue", "list").splitlines()) == 3
    assert cli("consume", "--", name) == "hello\n"


async def test_errors_show_names_without_the_namespace(plait_broker):
    async with plait_broker.connect() as client:
        for name in ("заказы", "me@host:5672", " a"):
            with pytest.raises(plait.NotFound, match=f"no topic or queue '{name}'"):
                await client.describe(name)


async def test_list_returns_all_pages(plait_broker):
    async with plait_broker.connect() as client:
        await client.queue("wide", partitions=PAGE_PARTITIONS)
        await client.topic("between")
        await client.queue("later")
        assert [each.name for each in await client.list("queue")] == ["later", "wide"]
        first = await client._connection.request(lambda: ListNames("queue", 0), Listed)
        assert [each["name"] for each in first.items] == ["wide"]


async def test_worker_shortens_its_default_dead_letter_name_to_fit(plait_broker):
    assert default_dead_letter_name("x" * 250) == "x" * 250 + ".dead"
    async with plait_broker.connect() as client:
        for last in "ab":
            await client.queue(default_dead_letter_name("я" * 127 + last))
        assert len(await client.list()) == 2
