"""Invalid input on the native protocol, over real sockets.

Each case gets a stable error code, affects no other client and leaves the broker healthy.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random

import pytest
import trio

import plait
from plait.wire.batch import BatchBuilder, BatchLimits, checksum, encode_batch
from plait.wire.native.declaration import Request
from plait.wire.native.frames import encode_frame
from plait.wire.native.requests import browse, core
from plait.wire.native.requests.subscriptions import Subscribe
from plait.wire.native.responses import Deliver, Failed
from replication.runtime.real import RealClock
from tests.integration.limits.native_bad_input_helpers import LIMITS, WAIT_S, expect, served_broker
from tests.unit.gateways.native.raw import RawClient
from tests.unit.gateways.native.scripted import frame


class SkippingClock(RealClock):
    """Real time plus an offset, so that the test decides when a long timeout expires."""

    skipped_s = 0

    def monotonic_ns(self) -> int:
        return super().monotonic_ns() + self.skipped_s * 1_000_000_000

    async def sleep_until(self, deadline_ns: int) -> None:
        while self.monotonic_ns() < deadline_ns:  # noqa: ASYNC110 - the offset may change at any time
            await trio.sleep(0.01)


async def code_of(client: RawClient, request: Request, *, payload: bytes = b"") -> str:
    """Send a request and return the code of its ERROR response."""
    await client.send(request, payload=payload)
    failed = await client.fails()
    assert failed is not None
    assert failed[0] == request.correlation
    return failed[1]


# protocol violations


async def test_malformed_streams_end_their_own_connection_only(tmp_path: Path) -> None:
    bad = [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",  # the beginning of TLS
        b"\0" * 64,
        b"\xff" * 64,
        b"\0\0\0\x02\0\0",
        b"\0\0\0\x05\0\x09\x80\0\0",
        b"\0\0\0\x05\0\x03\x9b\xff\xff",
        b"\0\0\0\x0c\0\x0a" + b"\x81" * 10,
        b"".join(encode_frame([5, 0])),
        b"".join(encode_frame(["x"])),
    ]
    async with served_broker(tmp_path) as broker:
        bystander = await broker.client()
        for sent in bad:
            for client in (await broker.connect(), await broker.client()):
                await client.stream.send_all(sent)
                assert await client.fails() == (0, "bad_request")
                assert await client.hear() is None
        assert await bystander.is_served()


async def test_unsupported_protocol_versions_are_rejected(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        for low, high in ((2, 9), (0, 0), (255, 255)):
            client = await broker.connect()
            await client.send(core.Hello(low, high, correlation=1))
            assert await client.fails() == (0, "unsupported_version")
            assert await client.hear() is None


async def test_namespaces_are_isolated_and_validated(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        for namespace in ("a.b", "x" * 41, "plait", "ä", "a b"):
            client = await broker.connect()
            await client.send(core.Hello(namespace=namespace, correlation=1))
            assert await client.fails() == (0, "name_invalid")
        one = await (await broker.connect()).hello("one")
        two = await (await broker.connect()).hello("two")
        await expect(one, core.Create("topic", "events", {}, correlation=2))
        assert await code_of(two, core.Describe("events", correlation=3)) == "not_found"
        assert (await expect(two, core.ListNames("", correlation=4))).fields == [[]]
        (listed,) = (await expect(one, core.ListNames("", correlation=5))).fields
        assert [each["name"] for each in listed] == ["events"]
        answer = await two.ask(core.Describe("events", correlation=6))
        assert isinstance(answer, Failed)
        assert "two." not in answer.message


async def test_subscription_is_browsed_in_its_own_namespace(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        one = await (await broker.connect()).hello("one")
        await expect(one, core.Create("topic", "events", {}, correlation=2))
        await expect(one, Subscribe("events", "billing", {}, correlation=3))
        await expect(one, core.Publish("events", 0, correlation=4), payload=encode_batch([b"paid"], 1_000))
        peek = browse.Peek("events", 0, "billing", "offset", 9, 0, 10, "", "", None, 0, 1 << 62, correlation=5)
        (page,) = (await expect(one, peek)).fields
        assert [each["value"] for each in page["messages"]] == [b"paid"]
        (page,) = (await expect(one, browse.Pending("events", 0, "billing", 0, 10, "", 0, correlation=6))).fields
        assert page["ranges"] == []
        (found,) = (await expect(one, browse.Trace("events", 0, "billing", 0, correlation=7))).fields
        assert found["state"] == "ready"


async def test_random_bytes_from_many_clients_at_once(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        random = Random(7)

        async def rave(sent: bytes) -> None:
            client = await broker.client()
            with suppress(trio.BrokenResourceError):  # the broker closed the connection during the send
                assert isinstance(client.stream, trio.SocketStream)
                await client.stream.send_all(sent)
                await client.stream.send_eof()
                while await client.hear() is not None:
                    pass
            await client.stream.aclose()

        async with trio.open_nursery() as nursery:
            for number in range(100):
                sent = bytearray(frame(core.Describe("nothing", correlation=number + 1)) * 20)
                for _ in range(number % 5):
                    sent[random.randrange(len(sent))] = random.randrange(256)
                nursery.start_soon(rave, random.randbytes(500) if number % 3 == 0 else bytes(sent))
        assert broker.counters.internal_errors == 0


# limits


@pytest.mark.parametrize(
    ("value_bytes", "code"), [(999, None), (1_000, None), (1_001, "record_too_large"), (3_500, "record_too_large")]
)
async def test_a_record_at_and_above_its_limit(tmp_path: Path, value_bytes: int, code: str | None) -> None:
    async with served_broker(tmp_path) as broker:
        client = await broker.client()
        for number, kind in enumerate(("queue", "topic"), 2):
            await expect(client, core.Create(kind, kind, {}, correlation=number))
            request = core.Publish(kind, 0, correlation=number)
            payload = encode_batch([bytes(value_bytes)], 1_000)
            if code is None:
                await expect(client, request, payload=payload)
            else:
                assert await code_of(client, request, payload=payload) == code


async def test_a_batch_at_and_above_its_limit(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        client = await broker.client()
        await expect(client, core.Create("topic", "t", {}, correlation=2))
        values = [bytes(900)] * 4
        room = LIMITS.max_batch_bytes - len(encode_batch([*values, bytes(100)], 1_000))
        at_limit = encode_batch([*values, bytes(100 + room)], 1_000)
        above = encode_batch([*values, bytes(101 + room)], 1_000)
        assert len(at_limit) == LIMITS.max_batch_bytes
        await expect(client, core.Publish("t", 0, correlation=3), payload=at_limit)
        assert await code_of(client, core.Publish("t", 0, correlation=4), payload=above) == "record_too_large"


async def test_a_frame_above_its_limit_is_refused_before_it_is_read(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        client = await broker.client()

        async def flood() -> None:
            with suppress(trio.BrokenResourceError):  # the broker has closed
                await client.stream.send_all((1 << 31).to_bytes(4, "big") + bytes(16 << 20))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(flood)
            assert await client.fails() == (0, "bad_request")
            nursery.cancel_scope.cancel()
        await client.stream.aclose()


async def test_connections_above_their_limit(tmp_path: Path) -> None:
    async with served_broker(tmp_path, connections_max=3) as broker:
        clients = [await broker.client() for _ in range(3)]
        turned_away = await broker.connect()
        assert await turned_away.fails() == (0, "limit_reached")
        assert await turned_away.hear() is None
        for client in clients:
            assert await client.is_served()
            await client.stream.aclose()
        while broker.counters.connections_now:
            await trio.lowlevel.checkpoint()


async def test_consumers_and_waiting_fetches_above_their_limits(tmp_path: Path) -> None:
    async with served_broker(tmp_path, consumers_max=2, fetches_waiting_max=2) as broker:
        client = await broker.client()
        await expect(client, core.Create("queue", "jobs", {}, correlation=2))
        await expect(client, core.Create("topic", "events", {}, correlation=3))
        for tag in (1, 2):
            await expect(client, core.Consume(tag, "jobs", "", 1, 0, correlation=4))
        assert await code_of(client, core.Consume(3, "jobs", "", 1, 0, correlation=5)) == "limit_reached"
        waiting = core.Fetch("events", 0, 0, 1_000, 600_000, correlation=6)
        await client.send(waiting, waiting)
        assert await code_of(client, core.Fetch("events", 0, 0, 1_000, 600_000, correlation=7)) == "limit_reached"
        assert await client.is_served()


# batches


def patched(batch: bytes, at: int, layout: str, value: int, *, crc: bool = True) -> bytes:
    """The batch with one field of its header changed, and the CRC made right again."""
    changed = bytearray(batch)
    struct.pack_into(layout, changed, at, value)
    if crc:
        struct.pack_into(">I", changed, 17, checksum(bytes(changed)))
    return bytes(changed)


def bomb() -> bytes:
    builder = BatchBuilder(1_000, compression="gzip")
    builder.append(bytes(3_000_000))
    return builder.build()


GOOD = encode_batch([b"one", b"two"], 1_000)
BAD_BATCHES: dict[str, tuple[Callable[[], bytes], set[str]]] = {
    "nothing": (lambda: b"", {"batch_invalid"}),
    "a few bytes": (lambda: b"hello", {"batch_invalid"}),
    "the end is missing": (lambda: GOOD[:-1], {"batch_invalid"}),
    "a byte too many": (lambda: GOOD + b"\0", {"batch_invalid"}),
    "two batches": (lambda: GOOD + GOOD, {"batch_invalid"}),
    "a flipped bit": (lambda: GOOD[:-3] + bytes([GOOD[-3] ^ 1]) + GOOD[-2:], {"batch_invalid"}),
    "a wrong CRC": (lambda: patched(GOOD, 17, ">I", 0, crc=False), {"batch_invalid"}),
    "magic 1": (lambda: patched(GOOD, 16, ">b", 1), {"batch_invalid"}),
    "no records": (lambda: patched(GOOD, 57, ">i", 0), {"batch_invalid"}),
    "more records than there are": (lambda: patched(GOOD, 57, ">i", 3), {"batch_invalid"}),
    "a negative count": (lambda: patched(GOOD, 57, ">i", -1), {"batch_invalid"}),
    "another last delta": (lambda: patched(GOOD, 23, ">i", 5), {"batch_invalid"}),
    "unknown compression": (lambda: patched(GOOD, 21, ">h", 7), {"batch_invalid"}),
    "gzip that is none": (lambda: patched(GOOD, 21, ">h", 1), {"batch_invalid"}),
    "snappy that is none": (lambda: patched(GOOD, 21, ">h", 2), {"batch_invalid"}),
    "lz4 that is none": (lambda: patched(GOOD, 21, ">h", 3), {"batch_invalid"}),
    "zstd that is none": (lambda: patched(GOOD, 21, ">h", 4), {"batch_invalid"}),
    "a transaction": (lambda: patched(GOOD, 21, ">h", 0x10), {"batch_invalid"}),
    "a marker": (lambda: patched(GOOD, 21, ">h", 0x20), {"batch_invalid"}),
    "a record that lies about its length": (
        lambda: patched(GOOD, 61, ">b", 0x7E),
        {"batch_invalid"},
    ),
    "a bomb": (bomb, {"batch_invalid", "record_too_large"}),
}


@pytest.mark.parametrize("kind", ["queue", "topic"])
async def test_damaged_batches_are_refused_and_nothing_of_them_is_stored(tmp_path: Path, kind: str) -> None:
    async with served_broker(tmp_path) as broker:
        client = await broker.client()
        await expect(client, core.Create(kind, "jobs", {}, correlation=2))
        for what, (make, codes) in BAD_BATCHES.items():
            code = await code_of(client, core.Publish("jobs", 0, correlation=3), payload=make())
            assert code in codes, what
        (description,) = (await expect(client, core.Describe("jobs", correlation=4))).fields
        assert description["partitions_detail"][0]["end"] == 0


# names, kinds, settings, positions


async def test_invalid_names_kinds_and_positions_are_rejected(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        client = await broker.client()
        await expect(client, core.Create("queue", "jobs", {}, correlation=2))
        await expect(client, core.Create("topic", "events", {"partitions": 2}, correlation=2))
        await expect(client, core.Publish("events", 0, correlation=2), payload=GOOD)
        wrong: list[tuple[Request, str]] = [
            (core.Create("queue", "", {}, correlation=3), "name_invalid"),
            (core.Create("queue", "..", {}, correlation=3), "name_invalid"),
            (core.Create("queue", "a\0b", {}, correlation=3), "name_invalid"),
            (core.Create("queue", "ä" * 128, {}, correlation=3), "name_invalid"),
            (core.Create("queue", "x" * 256, {}, correlation=3), "name_invalid"),
            (core.Create("topic", "plait.offsets", {}, correlation=3), "name_invalid"),
            (core.Create("topic", "new", {"partitons": 3}, correlation=3), "setting_invalid"),
            (core.Create("topic", "new", {"partitions": "3"}, correlation=3), "setting_invalid"),
            (core.Create("topic", "new", {"partitions": 0}, correlation=3), "setting_invalid"),
            (core.Create("topic", "new", {"partitions": 1 << 60}, correlation=3), "setting_invalid"),
            (core.Create("topic", "new", {"partitions": [[1], {"a": None}]}, correlation=3), "setting_invalid"),
            (core.Create("queue", "new", {"dead_letter": 5}, correlation=3), "setting_invalid"),
            (core.Create("topic", "jobs", {}, correlation=3), "already_exists"),
            (core.Create("topic", "events", {"partitions": 3}, correlation=3), "already_exists"),
            (core.Describe("nothing", correlation=3), "not_found"),
            (core.Delete("nothing", correlation=3), "not_found"),
            (core.Subscriptions("nothing", correlation=3), "not_found"),
            (core.Locate("nothing", 0, "end", correlation=3), "not_found"),
            (core.Locate("events", 2, "end", correlation=3), "not_found"),
            (core.Fetch("nothing", 0, 0, 1, 0, correlation=3), "not_found"),
            (core.Fetch("events", 2, 0, 1, 0, correlation=3), "not_found"),
            (core.Fetch("jobs", 0, 0, 1, 0, correlation=3), "wrong_kind"),
            (core.Fetch("events", 0, 3, 1_000, 0, correlation=3), "offset_out_of_range"),
            (core.Commit("sub", "nothing", [(0, 0)], correlation=3), "not_found"),
            (core.Commit("sub", "jobs", [(0, 0)], correlation=3), "wrong_kind"),
            (core.Commit("sub", "events", [(2, 0)], correlation=3), "not_found"),
            (core.Commit("s\0b", "events", [(0, 0)], correlation=3), "name_invalid"),
            (core.Committed("sub", "nothing", correlation=3), "not_found"),
            (core.Consume(1, "nothing", "", 1, 0, correlation=3), "not_found"),
            (core.Consume(1, "events", "", 1, 0, correlation=3), "wrong_kind"),
            (
                core.Consume(1, "jobs", "other", 1, 0, correlation=3),
                "wrong_kind",
            ),  # only topics have subscriptions
            (core.Consume(1, "events", "other", 1, 0, correlation=3), "not_found"),
            (core.Settle(1, 0, "ack", 0, [(1, 0, 0)], correlation=3), "not_found"),
            (core.Cancel(1, correlation=3), "not_found"),
        ]
        for request, code in wrong:
            assert (request, await code_of(client, request)) == (request, code)
        for name, partition, code in (("nothing", 0, "not_found"), ("events", 2, "not_found")):
            assert await code_of(client, core.Publish(name, partition, correlation=4), payload=GOOD) == code
        listed = (await expect(client, core.ListNames("", correlation=5))).fields[0]
        assert sorted(each["name"] for each in listed) == ["events", "jobs"]


async def test_sequence_gaps_and_stale_epochs_are_rejected(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        client = await broker.client()
        await expect(client, core.Create("topic", "events", {}, correlation=2))
        producer_id, epoch = (await expect(client, core.NewProducer(correlation=3))).fields

        def batch(sequence: int, epoch: int = epoch) -> bytes:
            builder = BatchBuilder(producer_id=producer_id, producer_epoch=epoch, base_sequence=sequence)
            builder.append(b"x", timestamp_ms=1_000)
            return builder.build()

        publish = core.Publish("events", 0, correlation=4)
        first = await expect(client, publish, payload=batch(0))
        again = await expect(client, publish, payload=batch(0))
        assert again.fields[:2] == first.fields[:2]
        assert (first.fields[4], again.fields[4]) == (False, True)
        assert await code_of(client, publish, payload=batch(2)) == "sequence_out_of_order"
        await expect(client, publish, payload=batch(0, epoch + 1))
        assert await code_of(client, publish, payload=batch(1)) == "producer_fenced"


async def test_consumer_cannot_settle_leases_it_does_not_hold(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        one, two = await broker.client(), await broker.client()
        await expect(one, core.Create("queue", "jobs", {}, correlation=2))
        await expect(one, core.Publish("jobs", 0, correlation=3), payload=GOOD)
        await expect(one, core.Consume(1, "jobs", "", 10, 0, correlation=4))
        delivered = await one.hear()
        assert isinstance(delivered, Deliver)
        lease_id = delivered.runs[0].lease_id
        await expect(two, core.Consume(1, "jobs", "", 10, 0, correlation=4))
        for action in ("ack", "return", "extend"):
            settle = core.Settle(1, 0, action, 1_000, [(lease_id, 7, 9), (lease_id + 1, 0, 1)], correlation=5)
            answer = await expect(two, settle)
            assert answer.fields == [0, [[0, 1], [7, 9]]], action
        assert await code_of(two, core.Settle(1, 1, "ack", 0, [(lease_id, 0, 1)], correlation=6)) == "not_found"
        assert (await expect(one, core.Settle(1, 0, "ack", 0, [(lease_id, 0, 1)], correlation=7))).fields == [
            2,
            [],
        ]


# slow and disconnected clients


@pytest.mark.verify
async def test_silent_connections_time_out_while_others_are_served(tmp_path: Path) -> None:
    silent, timeout_s = 2_000, 2 * WAIT_S
    async with served_broker(tmp_path, handshake_timeout_s=timeout_s) as broker:
        clock = broker.gateway.clock = SkippingClock()
        clients = [await broker.connect() for _ in range(silent)]
        await broker.check_health()
        assert broker.counters.handshakes_late == 0
        clock.skipped_s = timeout_s
        for client in clients:
            assert await client.fails() == (0, "timed_out")
            assert await client.hear() is None
            await client.stream.aclose()
        assert broker.counters.handshakes_late == silent


async def test_partial_frame_times_out(tmp_path: Path) -> None:
    async with served_broker(tmp_path, frame_stall_s=0.2) as broker:
        client = await broker.client()
        await client.stream.send_all(frame(core.Publish("jobs", 0, correlation=2), GOOD)[:-1])
        assert await client.fails() == (0, "timed_out")
        assert await client.hear() is None


async def test_stalled_consumer_is_disconnected_and_its_records_requeued(tmp_path: Path) -> None:
    records, size_bytes = 60, 400_000
    limits = BatchLimits(max_record_bytes=1 << 20, max_batch_bytes=1 << 20)
    async with served_broker(
        tmp_path, limits, send_stall_s=0.5, outbox_bytes_high=1 << 20, outbox_bytes_low=1 << 18
    ) as broker:
        producer = await broker.client()
        await expect(producer, core.Create("queue", "jobs", {}, correlation=2))
        slow = await broker.connect()
        assert isinstance(slow.stream, trio.SocketStream)
        slow.stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
        await slow.hello()
        await expect(slow, core.Consume(1, "jobs", "", 10_000, 0, correlation=3))
        for _ in range(records):
            await expect(
                producer, core.Publish("jobs", 0, correlation=4), payload=encode_batch([bytes(size_bytes)], 1_000)
            )
        good = await broker.client()
        await expect(good, core.Consume(1, "jobs", "", 10_000, 0, correlation=5))
        offsets: set[int] = set()
        while len(offsets) < records:
            delivered = await good.hear()
            assert isinstance(delivered, Deliver)
            for each in delivered.runs:
                offsets.update(range(each.run.first_offset, each.run.last_offset + 1))
        assert broker.counters.connections_stalled == 1


async def test_abrupt_disconnects_leak_nothing(tmp_path: Path) -> None:
    async with served_broker(tmp_path) as broker:
        good = await broker.client()
        await expect(good, core.Create("queue", "jobs", {}, correlation=2))
        await expect(good, core.Publish("jobs", 0, correlation=3), payload=GOOD)
        for _ in range(20):
            client = await broker.client()
            assert isinstance(client.stream, trio.SocketStream)
            await expect(client, core.Consume(1, "jobs", "", 10, 0, correlation=4))
            assert isinstance(await client.hear(), Deliver)
            await client.send(
                core.Fetch("jobs", 0, 0, 1, 60_000, correlation=5), core.Describe("jobs", correlation=6)
            )
            client.stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            await client.stream.aclose()  # close with RST instead of FIN
        await expect(good, core.Consume(1, "jobs", "", 10, 0, correlation=7))
        delivered = await good.hear()
        assert isinstance(delivered, Deliver)
        assert delivered.runs[0].deliveries == 21
        assert broker.counters.connections_now == 1


@pytest.mark.parametrize("nearest", [False, True])
async def test_closed_subscriptions_free_their_long_polls(tmp_path: Path, nearest: bool) -> None:
    async with (
        served_broker(tmp_path, fetches_waiting_max=6) as broker,
        plait.connect("{}:{}".format(*broker._address)) as client,
    ):
        topic = await client.topic("events", partitions=2)
        await topic.publish("event")
        for number in range(12):
            options = {"group": bool(number % 2), "nearest": nearest}
            async with topic.subscribe(f"g{number}", from_="beginning", **options) as subscription:
                assert (await anext(subscription)).value == b"event"
        await client.describe("events")
        assert [each._session.long_polls for each in broker.gateway._connections.values()] == [0]
