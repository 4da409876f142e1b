"""The requests about jobs that a mixed cluster refuses, and those that it serves in the old way."""

from __future__ import annotations

from functools import partial

import trio
from msgspec import msgpack

import plait
from plait.client.destination import Receipt
from plait.client.queues.jobs import get_job
from plait.django import backend
from plait.tasks.enqueue import Envelope, Target, enqueue
from plait.tasks.link import Link, Operation
from plait.wire.headers.jobs import TASK
from plait.wire.jobs import Outcome
from plait.worker.messages import HandlerMessage
from tests.compat.new_features.refusals import Refusal, Sample
from tests.compat.new_features.routes import PASSWORD, Routes
from tests.compat.processes import TIMEOUT_S


def _login(via: Routes) -> dict[str, object]:
    return {"address": via.broker.address, "user": "admin", "password": PASSWORD, "deadline_s": TIMEOUT_S}


def _call(via: Routes, operation: Operation):
    link = Link(_login(via))
    try:
        return link.call(operation)
    finally:
        link.close()


def _queue_with_a_message(via: Routes, name: str, _: Sample) -> None:
    with via.sdk() as client:
        client.queue(name).publish(b"later", delay_s=3_600)


def enqueue_job(via: Routes, name: str, _: Sample) -> None:
    target = Target(name, lambda client: client.queue(name))
    with via.sdk():  # it turns the error into a refusal
        _call(via, partial(enqueue, target, [(b"{}", Envelope.of("work", {}))]))


def cancel_message(via: Routes, name: str, _: Sample) -> None:
    with via.sdk() as client:
        assert client.queue(name).cancel(Receipt(0, 0, 0)).status == "cancelled"


def retry_message(via: Routes, name: str, _: Sample) -> None:
    with via.sdk() as client:
        assert client.queue(name).retry(Receipt(0, 0, 0)).status == "waiting"


def list_jobs(via: Routes, name: str, _: Sample) -> None:
    with via.sdk() as client:
        assert not client.queue(name).jobs()


ENQUEUE = [Refusal(enqueue_job, _queue_with_a_message, is_visible=False)]
LOOK_UP = [Refusal(send, _queue_with_a_message, is_visible=False) for send in (cancel_message, retry_message)]
LIST = [Refusal(list_jobs, _queue_with_a_message, is_visible=False)]


def enqueue_in_django(via: Routes, name: str) -> None:
    """The task is stored once, either as a job that can be looked up or as a plain message."""
    job = _call(via, partial(backend._publish, name, "shop.tasks.work", b"{}", {}))
    if job is not None:
        assert _call(via, lambda connected: get_job(connected.client._connection, job)).status == "waiting"
    with via.sdk() as client:
        (message,) = client.queue(name).receive(2, wait_s=TIMEOUT_S)
        assert (TASK in message.headers) == (job is not None)
        message.ack()


def work_on_a_job(via: Routes, name: str) -> None:
    """Report progress, fail and succeed, as a worker does with a job that an older leader has accepted."""

    async def work() -> None:
        async with plait.connect(**_login(via)) as client:
            queue = await client.queue(name)
            await queue.publish(b"{}")
            async with queue.consume() as consumer:
                for action in ("return", "ack"):
                    message = HandlerMessage(await anext(consumer))
                    message.send_progress("0.5")
                    await message.settle(action, msgpack.encode(Outcome("worker")))
            assert (await queue.backlog()).records == 0

    trio.run(work)
