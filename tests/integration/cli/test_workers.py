"""The commands with which an operator looks at a worker, or works beside it."""

import os
import socket
from functools import partial

import anyio

import plait
from tests.integration.cli.command_line import CommandLine


def command_line(broker):
    async def run(*arguments, **options):
        command = partial(CommandLine(broker.address).run, "--namespace", broker.namespace, *arguments, **options)
        return await anyio.to_thread.run_sync(command)

    return run


async def test_a_worker_with_the_applications_client_appears_by_host_and_process(plait_broker):
    run, app, finish = command_line(plait_broker), plait.Worker(), anyio.Event()
    started = anyio.Semaphore(0)

    @app.queue("jobs", lease_ms=60_000)
    @app.subscription("orders", "billing")
    async def hold(value: bytes) -> None:
        started.release()
        await finish.wait()

    name = f"{socket.gethostname()}:{os.getpid()} shop"
    async with (
        plait.connect(plait_broker.address, namespace=plait_broker.namespace, name="shop") as client,
        anyio.create_task_group() as tasks,
    ):
        await (await client.queue("jobs")).publish("one")
        await (await client.topic("orders")).publish("one")
        tasks.start_soon(app.serve, client)
        with anyio.fail_after(60):
            await started.acquire()
            await started.acquire()
        assert name in await run("queue", "pending", "jobs")
        assert name in await run("subscription", "pending", "orders", "billing")
        table = await run("top", "--interval", "100ms")
        assert sorted(line.split()[0] for line in table.splitlines() if name in line) == ["jobs", "orders/billing"]
        assert "already_exists" in await run("queue", "create", "jobs", "--lease", "5s", code=1)
        finish.set()
        app.stop()


async def test_consume_joins_the_shared_subscription_of_its_name(plait_broker):
    consume = partial(command_line(plait_broker), "consume", "orders", "--subscription", "billing")
    async with plait_broker.connect() as client:
        orders = await client.topic("orders")
        await orders.create_subscription("billing")
        await orders.publish("one")
        assert "is a shared subscription" in await consume("--group", code=1)
        assert await consume() == "one\n"
        assert [(each["kind"], each["backlog_records"]) for each in await orders.subscriptions()] == [
            ("shared", 0)
        ]
