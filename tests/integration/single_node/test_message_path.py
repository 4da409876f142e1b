"""The path of a message in the architecture page is the one that a message takes."""

import re
import sys

import trio

import plait
from gateways.native.server import NativeGateway
from tests.integration.nodes import running_node
from tests.tidy.repository import ROOT, text_of

ROW = re.compile(r"^\|[\w ]*\| `(\S+\.py)` \| `([\w.]+)` \|", re.MULTILINE)


async def test_a_message_passes_through_the_documented_functions_in_order(tmp_path):
    documented, calls = ROW.findall(text_of("docs/internals/architecture.md")), []

    def record(frame, event, _):
        if event == "call":
            calls.append((frame.f_code.co_filename.removeprefix(f"{ROOT}/"), frame.f_code.co_qualname))

    async with running_node(tmp_path) as node, trio.open_nursery() as nursery:
        gateway = NativeGateway(node._environment, node.broker, "127.0.0.1", 0)
        host, port = await gateway.start()
        nursery.start_soon(gateway.run)
        async with plait.connect(f"{host}:{port}") as client:
            queue = await client.queue("jobs")
            async with queue.consume() as consumer:
                try:
                    for profile in (None, record):  # the first message sets up the producer
                        sys.setprofile(profile)
                        await queue.publish(b"job")
                        await (await anext(consumer)).ack()
                finally:
                    sys.setprofile(None)
        nursery.cancel_scope.cancel()

    assert len(documented) >= 20
    remaining = iter(calls)
    for function in documented:
        assert function in remaining, f"{function} was not called after the function in the row before it"
