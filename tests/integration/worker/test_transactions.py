"""A handler that acknowledges its message in a transaction, and then fails or is stopped."""

import threading

import anyio
import pytest

import plait
import plait.blocking
from tests.integration.worker.serving import FAST, HANG_S, dead_letter, serving, until


@pytest.mark.parametrize("acks_late", [False, True])
async def test_stuck_thread_loses_its_transaction_and_its_message(client, monkeypatch, acks_late):
    monkeypatch.setattr("plait.worker.stopper.CLEANUP_S", 0.01)
    monkeypatch.setattr("plait.worker.stopper.STUCK_S", 0.01)
    app, release, errors = plait.Worker(), threading.Event(), []
    out = await client.queue("out")

    @app.queue("jobs", timeout_s=1, max_attempts=1)
    def handle(message: plait.blocking.Leased, client: plait.blocking.Client):
        try:
            with client.transaction("job") as transaction:
                transaction.publish(client.queue("out"), "charged")
                if not acks_late:
                    transaction.ack(message)
                release.wait(HANG_S)
                if acks_late:
                    transaction.ack(message)
        except plait.PlaitError as error:
            errors.append(type(error))

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert "TimeLimitExceeded" in (await dead_letter(client, "jobs.dead")).dead_letter_error
        release.set()
        await until(lambda: errors)
    assert errors == [plait.LeaseLost if acks_late else plait.TransactionAborted]
    assert not (await out.backlog()).records


async def test_failure_aborts_a_transaction_that_the_handler_has_left_open(client):
    app, numbers = plait.Worker(), []

    @app.queue("jobs", max_attempts=2, **FAST)
    async def handle(message: plait.Leased, attempt: plait.Attempt):
        numbers.append(attempt.number)
        transaction = await client.transaction("job").__aenter__()
        await transaction.ack(message)
        raise OSError("bank")

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        assert (await dead_letter(client, "jobs.dead")).dead_letter_error == "OSError: bank"
    assert numbers == [1, 2]


async def test_time_limit_after_the_commit_reports_no_retry_and_no_dead_letter(client, caplog):
    app, failures = plait.Worker(), []
    app.on_error(failures.append)

    @app.queue("jobs", timeout_s=1, max_attempts=1)
    async def handle(message: plait.Leased):
        async with transaction:
            await transaction.ack(message)
        await anyio.sleep_forever()

    async with client.transaction("job"):  # the first takes longest
        pass
    transaction = client.transaction("job")
    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        await until(lambda: "it was already acknowledged" in caplog.text)
    assert (failures, "dead-lettering" in caplog.text) == ([], False)


async def test_lost_lease_inside_a_transaction_is_not_the_job_s_failure(client, caplog):
    app, failures = plait.Worker(), []
    app.on_error(failures.append)

    @app.queue("jobs", max_attempts=1)
    async def handle(message: plait.Leased):
        async with client.transaction("job") as transaction:
            await transaction.ack(message)
            await client.delete("jobs")
            await until(lambda: not message.has_lease)

    await (await client.queue("jobs")).publish(b"one")
    async with serving(app, client):
        await until(lambda: "it may be handled again" in caplog.text)
    assert not failures


async def test_message_returns_if_a_transaction_that_outlives_the_handler_aborts(client):
    jobs, app, deliveries = await client.queue("jobs"), plait.Worker(), []

    @app.queue("jobs")
    async def handle(message: plait.Leased):
        if not deliveries:
            await shared.ack(message)
        deliveries.append(message.deliveries)

    async with serving(app, client), client.transaction("batch") as shared:
        await jobs.publish(b"one")
        await until(lambda: deliveries)
        await shared.abort()
        await until(lambda: len(deliveries) == 2)
    assert deliveries == [1, 2]


async def test_time_limit_lets_a_commit_finish(client, monkeypatch):
    jobs, app, failures, lock_acks = await client.queue("jobs"), plait.Worker(), [], plait.Transaction._lock_acks
    app.on_error(failures.append)

    async def lock_slowly(transaction):
        await lock_acks(transaction)
        await anyio.sleep(0.6)

    @app.queue("jobs", timeout_s=0.5, max_attempts=1)
    async def handle(message: plait.Leased):
        await transaction.ack(message)
        await transaction.commit()

    monkeypatch.setattr(plait.Transaction, "_lock_acks", lock_slowly)
    async with client.transaction("job") as transaction, serving(app, client):
        await jobs.request(b"one")
    assert (failures, (await jobs.backlog()).records) == ([], 0)


async def test_reply_that_cannot_be_sent_after_the_commit_reports_no_dead_letter(client):
    app, failures = plait.Worker(), []
    app.on_error(failures.append)

    @app.queue("jobs")
    async def handle(message: plait.Leased):
        async with client.transaction("job") as transaction:
            await transaction.ack(message)
        return object()

    async with serving(app, client):
        with pytest.raises(plait.RequestFailed, match="cannot send the result"):
            await (await client.queue("jobs")).request(b"one")
    assert not failures
