"""Lease watches, postponing and pausing, against a scripted broker."""

from __future__ import annotations

from contextlib import asynccontextmanager

import anyio
import pytest

import plait
from plait.client.messages.types import Leased
from plait.wire.errors import FEATURE_LEVEL, Unavailable
from plait.wire.native.features import FEATURE_POSTPONE
from plait.wire.native.requests.core import Cancel, Settle
from tests.unit.plait.client.client_helpers import connect
from tests.unit.plait.client.peer import Peer

LEASE_S = 6


@pytest.fixture
def peer() -> Peer:
    return Peer()


@asynccontextmanager
async def consuming(peer: Peer, records: int = 1, **options):
    async with connect(peer) as client:
        queue = await client.queue("jobs")
        await queue.publish_many([b"job"] * records)
        async with queue.consume(lease_s=LEASE_S, **options) as consumer:
            yield consumer


def watch(consumer: plait.Consumer, message: Leased) -> list[float]:
    """Return a list that gets the time of each callback."""
    calls: list[float] = []
    consumer.watch_lease(message, lambda: calls.append(anyio.current_time()))
    return calls


def settles(peer: Peer) -> list[tuple[str, int]]:
    return [(each.action, each.span_ms) for each in peer.requests if isinstance(each, Settle)]


async def test_watch_is_silent_while_the_lease_is_renewed_and_after_the_ack(peer, autojump_clock):
    async with consuming(peer) as consumer:
        message = await anext(consumer)
        calls = watch(consumer, message)
        await anyio.sleep(10 * LEASE_S)
        await message.ack()
        peer.break_all()
        await anyio.sleep(2 * LEASE_S)
    assert calls == []


async def test_watch_reports_a_lost_connection_once_unless_it_was_stopped(peer, autojump_clock):
    async with consuming(peer, 3) as consumer:
        watched, unwatched, late = [await anext(consumer) for _ in range(3)]
        calls = watch(consumer, watched)
        stop = consumer.watch_lease(unwatched, lambda: calls.append(-1))
        stop()
        lost_s = anyio.current_time()
        peer.break_all()
        await anyio.sleep(1)
        late_calls = watch(consumer, late)
        assert late_calls == []
        await anyio.sleep(2 * LEASE_S)
    assert (calls, late_calls) == ([lost_s], [pytest.approx(lost_s + 1)])


async def test_watch_reports_before_an_unconfirmed_lease_ends(peer, autojump_clock):
    async with consuming(peer) as consumer:
        calls = watch(consumer, await anext(consumer))
        await anyio.sleep(LEASE_S + 0.1)  # just after a renewal
        ends_s = anyio.current_time() - 0.1 + LEASE_S
        peer.script = lambda _: "ignore"
        await anyio.sleep(LEASE_S + 1)
        (called_s,) = calls
        assert ends_s - 1 < called_s < ends_s


async def test_refused_renewal_is_reported_only_for_the_lost_delivery(peer, autojump_clock):
    async with consuming(peer, 2) as consumer:
        lost, kept = [await anext(consumer) for _ in range(2)]
        calls = {"lost": watch(consumer, lost), "kept": watch(consumer, kept)}
        del peer.logs["jobs"].leased[lost.offset]
        peer.serve_consumers()
        calls["again"] = watch(consumer, await anext(consumer))
        await anyio.sleep(LEASE_S / 2)
        assert len(calls["lost"]) == 1
        await anyio.sleep(3 * LEASE_S)
        assert {name: len(each) for name, each in calls.items()} == {"lost": 1, "kept": 0, "again": 0}


async def test_watch_follows_a_manual_extension(peer, autojump_clock):
    async with consuming(peer, 2, auto_extend=False) as consumer:
        start_s = anyio.current_time()
        plain, extended = [await anext(consumer) for _ in range(2)]
        calls = watch(consumer, plain), watch(consumer, extended)
        await extended.extend(20)
        await anyio.sleep(30)
    assert [round(called_s - start_s) for (called_s,) in calls] == [LEASE_S, 20]


async def test_closing_reports_open_messages_before_they_are_requeued(peer, autojump_clock):
    reported = []
    async with consuming(peer, 4) as consumer:
        messages = [await anext(consumer) for _ in range(4)]
        for message in messages:
            consumer.watch_lease(message, lambda at=message.offset: reported.append((at, peer.count(Cancel))))
        await messages[1].ack(up_to=True)
        assert messages[2].reserve_settlement()  # as a transaction does
    assert reported == [(3, 0)]


async def test_failing_callback_is_logged_and_spares_the_others(peer, caplog, autojump_clock):
    async with consuming(peer, 2) as consumer:
        consumer.watch_lease(await anext(consumer), lambda: 1 / 0)
        calls = watch(consumer, await anext(consumer))
        peer.break_all()
        assert (await anext(consumer)).deliveries == 2
    assert len(calls) == 1
    assert "ZeroDivisionError" in caplog.text


async def test_postpone_is_one_release_with_the_delay(peer, autojump_clock):
    peer.features.append(FEATURE_POSTPONE)
    async with consuming(peer) as consumer:
        await consumer.postpone(await anext(consumer), 90)
        assert settles(peer) == [("release", 90_000)]
        message = await anext(consumer)
        peer.break_all()
        await anyio.sleep(1)
        with pytest.raises(plait.LeaseLost):
            await consumer.postpone(message, 1)


@pytest.mark.parametrize("old", ["broker", "cluster"])
async def test_postpone_holds_the_message_if_the_broker_cannot_delay_it(peer, old, autojump_clock):
    def refuse_delays(request):
        if isinstance(request, Settle) and request.action == "release" and request.span_ms:
            assert old == "cluster", "a broker of 0.5.0 would release it at once"
            return Unavailable("upgrade node 2", reason=FEATURE_LEVEL)
        return "carry out"

    if old == "cluster":
        peer.features.append(FEATURE_POSTPONE)
    peer.script = refuse_delays
    async with consuming(peer) as consumer:
        start_s = anyio.current_time()
        await consumer.postpone(await anext(consumer), 3_700)
        message = await anext(consumer)
        assert anyio.current_time() - start_s == pytest.approx(3_700)
        carried_out = [
            (action, span_ms) for action, span_ms in settles(peer) if action != "release" or not span_ms
        ]
        assert carried_out == [("extend", 3_660_000), ("extend", 160_000), ("release", 0)]
        await consumer.postpone(message, 50)
    assert settles(peer)[-1] == ("release", 0), "closing must not count the delivery"


async def test_pause_releases_prefetched_messages_and_survives_a_reconnect(peer, autojump_clock):
    async with consuming(peer, 3) as consumer:
        log = peer.logs["jobs"]
        await anext(consumer)
        consumer.pause()
        with anyio.move_on_after(2 * LEASE_S):
            pytest.fail(f"got {await anext(consumer)}")
        assert list(log.leased) == [0]
        peer.break_all()
        with anyio.move_on_after(2 * LEASE_S):
            pytest.fail(f"got {await anext(consumer)}")
        assert not log.leased
        consumer.resume()
        assert [(await anext(consumer)).offset for _ in range(3)] == [0, 1, 2]


async def test_pause_and_the_suspension_before_a_move_are_independent(peer, autojump_clock):
    async with consuming(peer) as consumer:
        attachment = consumer._attachment
        for ends_first, ends_last in [(attachment.resume, consumer.resume), (consumer.resume, attachment.resume)]:
            consumer.pause()
            attachment.suspend()
            ends_first()
            with anyio.move_on_after(1):
                pytest.fail(f"got {await anext(consumer)}")
            ends_last()
            consumer.release_soon(await anext(consumer))
