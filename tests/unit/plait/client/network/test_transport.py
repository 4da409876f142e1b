"""The client's transports over real sockets, on asyncio and trio."""

import socket
import struct
from contextlib import asynccontextmanager
from random import Random

import anyio
import pytest

from plait.client.network.environment import connect_tcp
from plait.client.network.transport import transport_for

LARGE = Random(1).randbytes(1 << 20)


def on_both_loops(test):
    @pytest.mark.parametrize("backend", ["asyncio", "trio"])
    def run(backend):
        async def limited():
            with anyio.fail_after(60):
                await test()

        anyio.run(limited, backend=backend)

    return run


@asynccontextmanager
async def connected():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        stream = await connect_tcp(*listener.getsockname())
        try:
            with listener.accept()[0] as peer:
                yield stream, peer
        finally:
            await stream.aclose()


@on_both_loops
async def test_full_socket_pauses_writing_and_keeps_order():
    chunks = [LARGE[number:] for number in range(24)]
    expected = b"".join(chunks)
    started = anyio.Event()

    def outgoing():
        started.set()
        return chunks.pop(0) if chunks else None

    async with connected() as (stream, peer), anyio.create_task_group() as tasks:
        tasks.start_soon(transport_for(stream).run, pytest.fail, outgoing)
        await started.wait()
        await anyio.wait_all_tasks_blocked()
        assert chunks
        with peer.makefile("rb") as file:
            assert await anyio.to_thread.run_sync(file.read, len(expected)) == expected
        tasks.cancel_scope.cancel()


@on_both_loops
async def test_bytes_after_the_handshake_arrive_before_the_end():
    def send_and_close():
        peer.sendall(LARGE)
        peer.close()

    async with connected() as (stream, peer), anyio.create_task_group() as tasks:
        tasks.start_soon(anyio.to_thread.run_sync, send_and_close)
        received = [await stream.receive(1)]
        assert received == [LARGE[:1]]
        with pytest.raises(anyio.EndOfStream):
            await transport_for(stream).run(received.append, lambda: None)
    assert b"".join(received) == LARGE


@on_both_loops
async def test_reset_ends_the_connection():
    async with connected() as (stream, peer):
        peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.close()
        with pytest.raises(anyio.BrokenResourceError):
            await transport_for(stream).run(pytest.fail, lambda: None)


@on_both_loops
async def test_callbacks_can_use_anyio_and_their_errors_are_raised():
    def fail(*_):
        raise LookupError(anyio.current_time())

    for on_data, outgoing in [(fail, lambda: None), (lambda _: None, fail)]:
        async with connected() as (stream, peer):
            peer.sendall(b"x")
            with pytest.raises((LookupError, ExceptionGroup)) as raised:
                await transport_for(stream).run(on_data, outgoing)
            assert raised.type is LookupError or raised.group_contains(LookupError)
