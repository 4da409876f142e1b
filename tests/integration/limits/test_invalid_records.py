"""An invalid record fails alone, and `plait publish --from` says what it stored."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator

import pytest

import plait
from plait.blocking import connect
from plait.broker_process import BrokerProcess
from plait.cli.commands.publish import FilePublisher, InputFile
from plait.client.publishing.accumulator import BATCH_BYTES
from plait.client.publishing.record_rules import RecordRules
from tests.integration.cli.command_line import CommandLine

LIMIT = {"max_record_bytes": 1_000}
INVALID = {
    "size": ("queue", LIMIT, {"value": bytes(2_000)}, plait.RecordTooLarge),
    "header": ("queue", {}, {"value": b"", "headers": {"plait.priority": b"10"}}, plait.BadRequest),
    "key": ("topic", {"cleanup": "compact"}, {"value": b""}, plait.BatchInvalid),
}


@pytest.fixture(scope="module")
def cli(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CommandLine]:
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield CommandLine(broker.address)


async def stored(target):
    if isinstance(target, plait.Topic):
        async with target.read(to_end=True) as reader:
            return {each.offset: each.value async for each in reader}
    page = await target.peek(1_000)
    found = list(page)
    while page.after is not None:
        page = await target.peek(1_000, after=page.after)
        found += page
    return {each.offset: each.value for each in found}


@pytest.mark.parametrize("case", INVALID)
def test_invalid_publishes_fail_alone_and_the_others_keep_their_order(cli: CommandLine, case: str) -> None:
    kind, settings, invalid, error = INVALID[case]
    values = [None if number % 250 == 1 else b"%900d" % number for number in range(3_000)]  # about ten batches

    async def main() -> None:
        async with plait.connect(cli.server) as client:
            target = await getattr(client, kind)(case, **settings)
            first = await target.publish(b"first", key=b"first")  # opens the in-flight window
            calls = [
                target.publish(value, key=value[-4:]) if value else target.publish(**invalid) for value in values
            ]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [type(each) for each in results] == [plait.Receipt if value else error for value in values]
            receipts = {each.offset: value for each, value in zip(results, values, strict=True) if value}
            assert list(receipts) == list(range(1, len(receipts) + 1))
            assert await stored(target) == {first.offset: b"first", **receipts}

    asyncio.run(main())


def test_receipts_and_counts_are_right_in_a_sorted_batch_after_the_limit_was_lowered(cli: CommandLine) -> None:
    async def main() -> None:
        async with plait.connect(cli.server) as client:
            queue = await client.queue("sorted")
            cli.run("queue", "set", "sorted", "max_record_bytes=1000")
            high, large, bad, low, good, mixed = await asyncio.gather(
                queue.publish(b"high", priority=9),
                queue.publish(bytes(2_000), priority=5),
                queue.publish(b"", headers={"plait.ttl": b"soon"}),
                queue.publish(b"low", priority=1),
                queue.publish_many([b"a", b"b"]),
                queue.publish_many([b"c", bytes(2_000)]),
                return_exceptions=True,
            )
            assert (type(large), type(bad), good) == (plait.RecordTooLarge, plait.BadRequest, 2)
            found = await stored(queue)
            assert (found[high.offset], found[low.offset]) == (b"high", b"low")
            assert len(found) == 4 + mixed.details["stored"]

    asyncio.run(main())


async def test_producer_reports_an_invalid_record_and_stores_the_others(cli: CommandLine) -> None:
    async with plait.connect(cli.server) as client:
        topic = await client.topic("streamed", **LIMIT)
        async with topic.producer(compression="zstd", linger_ms=60_000) as producer:
            for value in (b"a", bytes(2_000), b"b"):
                await producer.send(value)
            with pytest.raises(plait.RecordTooLarge):
                await producer.flush()
        assert await stored(topic) == {0: b"a", 1: b"b"}


@pytest.mark.parametrize(
    ("case", "line", "cause"),
    [
        ("size", b"y" * 2_000, "the limit is 1000"),
        ("header", b'{"value":"","headers":{"plait.priority":"10"}}', "not a number from 0 to 9"),
        ("key", b'{"value":""}', "has no key"),
        ("header", rb'{"value":"\ud83d\ude00 \\ud801 \ud800"}', r"\ud800 is an unpaired surrogate"),
    ],
    ids=["size", "header", "key", "surrogate"],
)
def test_publish_from_file_stops_exactly_at_an_invalid_line(cli, request, case, line, cause) -> None:
    kind, settings, *_ = INVALID[case]
    name = f"file-{request.node.callspec.id}"
    lines = [b'{"key":"%d","value":"%s"}' % (number, b"x" * 200) for number in range(6_000)]
    lines[3_000] = line
    with connect(cli.server) as client:
        target = getattr(client, kind)(name, **settings)
        flags = [] if case == "size" else ["--ndjson"]
        report = cli.run("publish", name, "--from", "-", *flags, given=b"\n".join(lines), code=1)
        assert "line 3001" in report
        assert cause in report
        assert "the lines before it were published, and no later ones" in report
        assert target.describe().details["partitions_detail"][0]["end"] == 3_000


def test_invalid_first_line_reports_that_nothing_was_sent(cli):
    cli.run("topic", "create", "first-line")
    report = cli.run("publish", "first-line", "--from", "-", "--ndjson", given=b"{\n", code=1)
    assert "line 1 is not JSON" in report
    assert "nothing was sent" in report


async def test_publish_from_file_says_where_to_resume_after_a_failed_batch(cli: CommandLine, tmp_path) -> None:
    lines = [b"%999d" % number for number in range(1, 7_000)]
    lines[4_999] *= 2
    (tmp_path / "lines").write_bytes(b"\n".join(lines))
    async with plait.connect(cli.server) as client:
        topic = await client.topic("resumed", **LIMIT)
        with (tmp_path / "lines").open("rb") as source:
            file = InputFile(source.fileno(), plait.Message(b""), None, BATCH_BYTES)
            async with topic.producer() as producer:
                publisher = FilePublisher(producer, RecordRules(), file)  # as if the limit had just been lowered
                with pytest.raises(plait.RecordTooLarge) as raised:
                    await publisher.run()
        found = re.search(r"lines (\d+) to (\d+) may be stored; resume from line \1 ", raised.value.message)
        first, last = map(int, found.groups())
        numbers = [int(value) for value in (await stored(topic)).values()]
        assert 1 < first <= 5_000 <= last
        assert numbers == [number for number in range(1, last + 1) if number != 5_000]
