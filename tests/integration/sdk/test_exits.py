"""Buffered records are stored when a block ends with SystemExit, and counted in a warning when dropped."""

import pickle
from contextlib import nullcontext

import anyio
import pytest

import plait
from plait.blocking import portal


def send(plait_broker, error, producer_block):
    with plait_broker.connect_blocking() as client:
        producer = client.queue("jobs").producer(linger_ms=60_000)
        with producer if producer_block else nullcontext():
            for number in range(100):
                producer.send(str(number))
            raise error


def stored(plait_broker):
    with plait_broker.connect_blocking() as client:
        return client.queue("jobs").backlog().records


@pytest.mark.parametrize("producer_block", [True, False])
def test_system_exit_flushes(plait_broker, producer_block):
    with pytest.raises(SystemExit):
        send(plait_broker, SystemExit(0), producer_block)
    assert stored(plait_broker) == 100


@pytest.mark.parametrize("producer_block", [True, False])
def test_ctrl_c_warns_with_the_count(plait_broker, producer_block, caplog, monkeypatch):
    monkeypatch.setattr(portal, "INBOX_LINGER_S", 60)
    with pytest.raises(KeyboardInterrupt):
        send(plait_broker, KeyboardInterrupt(), producer_block)
    assert "confirmed 100 records for 'jobs'" in caplog.text


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_async_block_flushes_on_system_exit_and_warns_on_cancellation(plait_broker, backend, caplog):
    async def main(cancel):
        async with plait_broker.connect() as client:
            with anyio.CancelScope() as scope:
                async with (await client.queue("jobs")).producer(linger_ms=60_000) as producer:
                    for number in range(100):
                        await producer.send(str(number))
                    if not cancel:
                        raise SystemExit(0)
                    scope.cancel()

    with pytest.raises(SystemExit):
        anyio.run(main, False, backend=backend)
    assert (stored(plait_broker), caplog.text.count("confirmed")) == (100, 0)
    anyio.run(main, True, backend=backend)
    assert "confirmed 100 records for 'jobs'" in caplog.text


def test_failure_that_nothing_raises_is_logged(plait_broker, caplog):
    with plait_broker.connect_blocking() as client:
        jobs = client.queue("jobs")
        producer = jobs.producer()
        jobs.delete()
        producer.send(b"one")
    assert "1 records for 'jobs' failed" in caplog.text


def test_invalid_record_is_counted_once(plait_broker, caplog):
    with plait_broker.connect_blocking() as client:
        client.queue("jobs", max_record_bytes=100).producer().send(b"x" * 200)
    assert "1 records for 'jobs' failed" in caplog.text


def test_pickling_a_blocking_object_is_explained(plait_broker):
    with plait_broker.connect_blocking() as client:
        jobs = client.queue("jobs")
        jobs.publish_many([b"one", b"two"])
        (received,) = jobs.receive(1)
        with jobs.consume() as consumer:
            for each in client, jobs, jobs.publish, jobs.producer(), received, consumer, next(consumer):
                with pytest.raises(TypeError, match="cannot be pickled"):
                    pickle.dumps(each)
        received.nack(60)
        with pytest.raises(plait.LeaseLost, match="already acked, nacked or rejected"):
            jobs.ack(received.receipt)
