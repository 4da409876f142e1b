"""`plait queue export` and `plait queue import` move a whole queue to another broker."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random

import pytest
import trio

import plait
from plait.blocking import connect
from plait.broker_process import PLAIT, BrokerProcess
from plait.cli.commands.queue_export import Exporter
from plait.cli.commands.queue_import import Importer
from tests.integration.cli.command_line import COMMAND_S, CommandLine, environment

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def source(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandLine]:
    with BrokerProcess(tmp_path_factory.mktemp("source")) as broker:
        yield CommandLine(broker.address)


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandLine]:
    with BrokerProcess(tmp_path_factory.mktemp("target")) as broker:
        yield CommandLine(broker.address)


def contents(cli: CommandLine, name: str) -> list[plait.PeekedMessage]:
    with connect(cli.server) as client:
        queue = client.queue(name, create=False)
        page = queue.peek(limit=1_000)
        messages = list(page)
        while page.after is not None:
            page = queue.peek(limit=1_000, after=page.after)
            messages += page
    return messages


def values(cli: CommandLine, name: str) -> list[bytes]:
    """The values, without those of a transaction that is being aborted."""
    with connect(cli.server) as client:
        for transaction in client.transactions():
            client.abort_transaction(transaction["name"])
    return [message.value for message in contents(cli, name) if message.state != "held"]


def create(cli: CommandLine, name: str, **settings: object) -> None:
    with connect(cli.server) as client:
        client.queue(name, **settings)


def move(source: CommandLine, target: CommandLine, name: str) -> str:
    return target.run("queue", "import", name, "-", given=source.run("queue", "export", name, "-").encode())


def numbered(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


def test_due_times_and_expiry_stay_and_the_source_is_unchanged(source, target, tmp_path: Path) -> None:
    tomorrow = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    with connect(source.server) as client:
        queue = client.queue("times", message_ttl_ms=48 * HOUR_MS)
        queue.publish_many(["acked", "retrying", plait.Message("leased", ttl_s=7_200)])
        received = []
        while len(received) < 3:
            received += queue.receive(max_messages=3, lease_s=3_600)
        queue.ack(received[0].receipt)
        queue.nack(received[1].receipt, delay_s=600)
        queue.publish("delayed", delay_s=3_600, ttl_s=60, group="g")
        queue.publish("waiting", group="g")
        queue.publish("scheduled", deliver_at=tomorrow)
        queue.publish("was delayed", delay_s=0, expires_at=tomorrow)
        queue.change(delay_ms=HOUR_MS)
        queue.publish("delayed by the queue")
    before = contents(source, "times")
    file = str(tmp_path / "times.ndjson")
    assert source.json("queue", "export", "times", file) == {"exported": 7}
    create(target, "times", delay_ms=5 * HOUR_MS)
    assert target.json("queue", "import", "times", file) == {"imported": 7, "expired": 0}

    def facts(messages):
        return [(each.text, each.state, each.until_ms, each.expires_at_ms, each.deliveries) for each in messages]

    assert facts(contents(source, "times")) == facts(before)
    states = ["delayed", "ready", "delayed", "waiting", "delayed", "ready", "delayed"]
    assert all(each.expires_at_ms for each in before)
    assert facts(contents(target, "times")) == [
        (each.text, state, each.until_ms if state == "delayed" else None, each.expires_at_ms, 0)
        for each, state in zip(before, states, strict=True)
    ]


def random_message(random: Random, number: int) -> plait.Message:
    def content() -> bytes:
        return random.choice([b"", random.randbytes(9), 'é"\\\n\x7f\u2028'.encode(), b"null", b'{"a": 1.0}'])

    headers = [(random.choice(["a", "é", "", "base64"]), random.choice([None, content()])) for _ in range(3)]
    headers = [("number", b"%d" % number), *headers[: random.randrange(4)]]
    key = random.choice([None, content()])
    options = {"priority": random.randrange(10), "group": random.choice([None, None, "g", "h", "ü"])}
    if random.random() < 0.2:
        options["deliver_at"] = datetime.now(UTC) + timedelta(hours=random.randrange(1, 99))
    value = None if key is not None and random.random() < 0.1 else content()
    timestamp_ms = random.choice([-1, 0, random.randrange(1 << 45)])
    return plait.Message(value, key=key, headers=headers, timestamp_ms=timestamp_ms, **options)


@pytest.mark.verify
@pytest.mark.parametrize(("seed", "before", "after"), [(0, 3, 3), (1, 4, 1), (2, 2, 5)])
def test_random_messages_keep_their_content_and_order(source, target, seed, before, after) -> None:
    """Others lost binary bodies (https://github.com/antonwierenga/activemq-cli/issues/15) and headers
    (https://github.com/Particular/ServiceControl/issues/445), or cannot read beyond the first page without
    consuming (https://github.com/microsoft/AzureStorageExplorer/issues/7980).
    """
    random = Random(seed)
    name = f"random-{seed}"
    published = [random_message(random, number) for number in range(2_500)]
    with connect(source.server) as client:
        client.queue(name, partitions=before).publish_many(published)
    create(target, name, partitions=after)
    assert "imported 2,500 messages" in move(source, target, name)
    originals = {int(each.headers["number"]): each for each in contents(source, name)}
    copies = contents(target, name)
    assert sorted(int(each.headers["number"]) for each in copies) == list(range(2_500))
    last_offsets = {}
    homes = {}
    for copy in copies:
        number = int(copy.headers["number"])
        message, original = published[number], originals[number]
        assert (copy.value if copy.has_value else None, copy.key) == (message.value, message.key)
        assert (copy.timestamp_ms, copy.header_items) == (message.timestamp_ms, original.header_items)
        assert (copy.state, copy.until_ms) == (original.state, original.until_ms)
        assert last_offsets.get((original.partition, copy.partition), -1) < original.offset
        last_offsets[original.partition, copy.partition] = original.offset
        together = message.delivery["group"] or (original.partition if message.key is None else message.key)
        assert homes.setdefault(together, copy.partition) == copy.partition
        assert before != after or copy.partition == original.partition


@pytest.mark.parametrize("name", ["ids", "ids.fifo"])
def test_deduplication_ids_drop_nothing(source, target, name: str) -> None:
    """As in https://github.com/miranda-ng/miranda-ng/issues/1830, where an import took events for duplicates."""
    with connect(source.server) as client:
        client.queue(name).publish_many(plait.Message(each, dedup_id=each, group="g") for each in "aab")
    with connect(target.server) as client:
        client.queue(name).publish("other", dedup_id="a", group="g")
    move(source, target, name)
    copies = contents(target, name)
    assert [each.text for each in copies] == ["other", "a", "b"]
    assert all(("plait.dedup" in each.headers) == name.endswith(".fifo") for each in copies[1:])


async def test_open_transactions_hide_no_message_and_add_none(source, tmp_path: Path) -> None:
    async with plait.connect(source.server) as client:
        queue = await client.queue("open")
        await queue.publish("being acked")
        (received,) = await queue.receive(wait_s=20)
        async with client.transaction("open") as transaction:
            await transaction.publish(queue, "uncommitted")
            await transaction.ack(received)
            await transaction._prepare()
            await queue.publish("later")
            assert [each.state for each in await queue.peek()] == ["held", "held", "ready"]
            exported = await trio.to_thread.run_sync(source.run, "queue", "export", "open", "-")
    assert re.findall('"value":"(.*?)"', exported) == ["being acked", "later"]
    assert "left out 1 message" in source.aside


async def test_export_ends_beside_a_producer_and_notices_a_new_queue(source, tmp_path: Path) -> None:
    async with plait.connect(source.server) as client:
        queue = await client.queue("busy")
        await queue.publish_many(numbered(1_500))

        async def export(meanwhile) -> int:
            class Disturbed(Exporter):
                async def _write(self, data: bytes) -> None:
                    await meanwhile()

            return await Disturbed(client, queue, -1).run()

        async def recreate() -> None:
            await client.delete("busy")
            await client.queue("busy")

        assert await export(lambda: queue.publish_many(numbered(1_000))) == 1_500
        with pytest.raises(plait.NotFound, match="created again"):
            await export(recreate)


def test_export_replaces_no_file_and_fails_without_a_reader(source, target, tmp_path: Path) -> None:
    create(source, "empty")
    file = tmp_path / "empty.ndjson"
    assert "not_found" in source.run("queue", "export", "missing", str(file), code=1)
    assert "exported 0 messages" in source.run("queue", "export", "empty", str(file))
    assert file.stat().st_mode & 0o077 == 0
    assert "already exists" in source.run("queue", "export", "empty", str(file), code=2)
    assert "imported 0 messages" in source.run("queue", "import", "empty", str(file))
    assert "not_found" in target.run("queue", "import", "empty", str(file), code=1)
    reading, writing = os.pipe()
    os.close(reading)
    done = subprocess.run(
        [*PLAIT, "queue", "export", "empty", "-"],
        stdout=writing,
        stderr=subprocess.PIPE,
        env=environment(PLAIT_SERVER=source.server),
        timeout=COMMAND_S,
    )
    os.close(writing)
    assert (done.returncode, b"reader left" in done.stderr) == (1, True)


@pytest.fixture(scope="module")
def long_file(source: CommandLine, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An export of the numbers below 4,500, of which 4,200 has a priority and is the longest line."""
    with connect(source.server) as client:
        queue = client.queue("long")
        queue.publish_many(numbered(4_200))
        queue.publish(b"4200", priority=5, headers={"padding": "x" * 2_000})
        queue.publish_many(numbered(4_500)[4_201:])
    file = tmp_path_factory.mktemp("long") / "long.ndjson"
    source.run("queue", "export", "long", str(file))
    return file


def test_a_fault_late_in_the_file_stores_nothing(target, long_file: Path) -> None:
    create(target, "faults", max_record_bytes=1_000)
    report = target.run("queue", "import", "faults", str(long_file), code=1)
    assert re.search(r"line 4202 cannot be imported.*1000.*nothing was stored \[record_too_large\]", report)
    report = target.run("queue", "import", "faults", "-", given=long_file.read_bytes()[:200_000], code=1)
    assert re.search("cut off.*nothing was stored", report)
    report = target.run("queue", "import", "faults", str(long_file), "--from-line", "9000", code=1)
    assert "no message follows line 4501" in report
    assert contents(target, "faults") == []


def test_an_edited_file_is_imported_on_request_and_expired_messages_are_counted(target) -> None:
    create(target, "edited")
    lines = b'{"value": "old", "headers": {"plait.expires-at": 1}}\n{"value": "new"}'
    assert "--edited" in target.run("queue", "import", "edited", "-", given=lines, code=1)
    target.run("queue", "import", "edited", "-", "--edited", given=lines)
    assert "1 imported message had expired" in target.aside
    assert values(target, "edited") == [b"new"]


def test_a_refused_import_from_a_pipe_continues_without_loss_or_repeats(target, long_file: Path) -> None:
    create(target, "refused", max_priority=0)
    report = target.run("queue", "import", "refused", "-", given=long_file.read_bytes(), code=1)
    assert "max_priority from 0. Lines 1 to 4001 (4,000 messages) were stored, and no later ones" in report
    copy, line = re.search(r"the file (\S+) as its input, and --from-line (\d+)", report).groups()
    assert values(target, "refused") == numbered(4_000)
    target.run("queue", "set", "refused", "max_priority=9")
    assert "imported 500 messages" in target.run("queue", "import", "refused", copy, "--from-line", line)
    os.unlink(copy)
    assert values(target, "refused") == numbered(4_500)


@pytest.mark.parametrize(("has_committed", "stored"), [(False, 2_000), (True, 4_000)])
async def test_a_stop_during_a_commit_reports_its_outcome(
    target, long_file: Path, monkeypatch, capsys, has_committed: bool, stored: int
) -> None:
    send_commit = plait.Transaction._send_commit
    name = f"stopped-{stored}"

    async def stop_in_second_commit(transaction: plait.Transaction) -> None:
        if has_committed or not importer.stored:
            await send_commit(transaction)
        if importer.stored:
            scope.cancel()
            await trio.lowlevel.checkpoint()

    monkeypatch.setattr(plait.Transaction, "_send_commit", stop_in_second_commit)
    async with plait.connect(target.server) as client:
        queue = await client.queue(name)
        importer = Importer(client, queue, 1, is_edited=False)
        with long_file.open("rb") as file:
            with trio.CancelScope() as scope:
                await importer.run(file.fileno())
            assert f"repeat the command with --from-line {stored + 2}\n" in capsys.readouterr().err
            monkeypatch.undo()
            await Importer(client, queue, stored + 2, is_edited=False).run(file.fileno())
    assert await trio.to_thread.run_sync(values, target, name) == numbered(4_500)


async def test_ctrl_c_ends_the_last_transaction_and_says_how_to_continue(target, long_file: Path) -> None:
    async def is_in_transaction() -> bool:
        return any(each["state"] == "ongoing" for each in await client.transactions())

    async with plait.connect(target.server) as client:
        queue = await client.queue("full", max_backlog_records=2_000)
        command = [*PLAIT, "queue", "import", "full", str(long_file)]
        process = await trio.lowlevel.open_process(
            command, stderr=subprocess.PIPE, env=environment(PLAIT_SERVER=target.server)
        )
        with trio.fail_after(COMMAND_S):
            while not (await queue.peek(state="ready") and await is_in_transaction()):  # noqa: ASYNC110 - no event
                await trio.sleep(0.05)
            process.send_signal(signal.SIGINT)
            async with process.stderr:
                report = b"".join([data async for data in process.stderr]).decode()
            assert await process.wait() == 130
        assert "Lines 1 to 2001 (2,000 messages) were stored, and no later ones" in report
        assert not await is_in_transaction()


async def test_a_commit_without_an_answer_names_the_transaction(target, long_file: Path, monkeypatch) -> None:
    send_commit = plait.Transaction._send_commit

    async def lose_response(transaction: plait.Transaction) -> None:
        await send_commit(transaction)
        await client.aclose()
        raise plait.OutcomeUnknown("no response")

    monkeypatch.setattr(plait.Transaction, "_send_commit", lose_response)
    async with plait.connect(target.server) as client:
        importer = Importer(client, await client.queue("unknown"), 1, is_edited=False)
        with long_file.open("rb") as file, pytest.raises(plait.OutcomeUnknown) as raised:
            await importer.run(file.fileno())
    advice = r"all or none of lines 1 to 2001. Run `plait (.*?)`.*if a commit, use --from-line 2002"
    command = re.search(advice, raised.value.message)[1]
    assert "commit" in await trio.to_thread.run_sync(target.run, *command.split())


async def test_a_small_queue_takes_a_long_file_while_it_is_consumed(target, long_file: Path) -> None:
    async with plait.connect(target.server) as client:
        queue = await client.queue("small", max_backlog_records=1_000, overflow="block")
        received = []
        with long_file.open("rb") as file:
            async with trio.open_nursery() as nursery, queue.consume(prefetch=500) as consumer:
                nursery.start_soon(Importer(client, queue, 1, is_edited=False).run, file.fileno())
                while len(received) < 4_500:
                    message = await anext(consumer)
                    received.append(message.value)
                    message.ack_soon()
    assert sorted(received, key=int) == numbered(4_500)
