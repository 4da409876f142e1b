"""An in-memory network with seeded delays and chunk sizes.

As with TCP, a cut link silently buffers data until it is healed. A killed process resets its connections, while a
host that loses power (`crash(host, silent=True)`) sends nothing. The `weather` hook injects the frame faults of
tests/sim/cluster/frame_faults.py.
"""

from __future__ import annotations

from bisect import insort
from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Protocol

import trio
import trio.abc

from replication.runtime.environment import Buffer, Stream
from replication.runtime.turn import Turn
from tests.sim.timers import running_timers, sleep

WINDOW_BYTES = 256 * 1024
"""Bytes that one direction of a stream holds before its sender has to wait."""
DELAY_S = (0.000_1, 0.002)
"""Minimum and maximum delay of a chunk of data."""
CONNECT_TIMEOUT_S = 3.0
"""Time after which an attempt to connect over a cut link fails."""
PORT_FIRST = 40_000
"""Start of the range of automatically assigned ports."""
HOST = "sim"
"""The name under which any host reaches itself, besides its own."""


class Stretch(Protocol):
    """Injects faults into one direction of one connection."""

    def judge(self, data: bytes) -> Sequence[tuple[float, bool, bytes]]:
        """(extra delay in seconds, whether later pieces may overtake it, bytes) of each piece that will arrive."""


class Weather(Protocol):
    """Decides which connections get faults."""

    def stretches(self, source: str, target: str, port: int) -> tuple[Stretch | None, Stretch | None]:
        """Return the (outbound, return) fault injectors for a new connection to the port. None means no faults."""


class _Pipe:
    """One direction of a stream."""

    __slots__ = (
        "_changed",
        "_last",
        "_reader",
        "broken",
        "internet",
        "link",
        "pieces",
        "reader_gone",
        "size",
        "stretch",
    )

    def __init__(self, internet: Internet, source: str, target: str, stretch: Stretch | None) -> None:
        self.internet = internet
        self.link = (source, target)
        self.stretch = stretch
        self.pieces: deque[tuple[float, bytes]] = deque()
        """(arrival time, bytes), in order of arrival. b"" marks the end of the stream."""
        self.size = 0
        self.broken = False
        self.reader_gone = False
        self._last = 0.0  # arrival of the last piece that none may overtake
        self._changed: trio.Event | None = None
        self._reader: trio.lowlevel.Task | None = None  # the waiting reader

    def put(self, data: bytes) -> None:
        """Send data, which a fault may drop."""
        if self.stretch is None or not data:
            self._send(0.0, False, data)
        else:
            for delay_s, overtaken, piece in self.stretch.judge(data):
                self._send(delay_s, overtaken, piece)

    def _send(self, delay_s: float, overtaken: bool, data: bytes) -> None:
        if self.internet.slow_hosts:
            delay_s += max(self.internet.slow_hosts.get(host, 0.0) for host in self.link)
        arrival = trio.current_time() + delay_s + self.internet.random.uniform(*self.internet.delay_s)
        if overtaken and arrival > self._last:
            insort(self.pieces, (arrival, data), key=_arrival)
        else:
            self._last = arrival = max(self._last, arrival)
            if self.pieces and self.pieces[-1][0] > arrival:
                insort(self.pieces, (arrival, data), key=_arrival)
            else:
                self.pieces.append((arrival, data))
        self.size += len(data)
        if self._reader is not None and not self.internet.is_cut(*self.link):
            self._wake_at(arrival)

    def notify(self) -> None:
        """Wake all tasks that wait on this pipe."""
        self._wake_reader()
        if self._changed is not None:
            self._changed.set()
            self._changed = None

    async def change(self) -> None:
        """Wait for a notification."""
        if self._changed is None:
            self._changed = trio.Event()
        await self._changed.wait()

    async def wait_for_arrival(self) -> None:
        """Wait until there may be something to take, or the pipe broke."""
        wait_s = self.wait_s()
        if wait_s < float("inf"):
            self._wake_at(trio.current_time() + wait_s)
        self._reader = trio.lowlevel.current_task()

        def abort(_: object) -> trio.lowlevel.Abort:
            self._reader = None
            return trio.lowlevel.Abort.SUCCEEDED

        await trio.lowlevel.wait_task_rescheduled(abort)

    def _wake_at(self, at_s: float) -> None:
        timers = running_timers()
        if timers is not None:
            timers.call_at(at_s, self._wake_reader)
        else:
            trio.lowlevel.spawn_system_task(self._wake_later, at_s)

    async def _wake_later(self, at_s: float) -> None:
        await trio.sleep_until(at_s)
        self._wake_reader()

    def _wake_reader(self) -> None:
        """Wake the reader, even if it has nothing to read."""
        if self._reader is not None:
            task, self._reader = self._reader, None
            trio.lowlevel.reschedule(task)

    def take(self, size_bytes: int) -> bytes:
        """Return part of the first chunk, or all data that has arrived. The end marker is never consumed."""
        arrival, data = self.pieces[0]
        if not data:
            return b""
        internet = self.internet
        if internet.whole_share and internet.random.random() < internet.whole_share:
            return self._take_all(size_bytes)
        taken = data[: internet.random.randrange(1, min(size_bytes, len(data)) + 1)]
        self.pieces.popleft()
        if len(taken) < len(data):
            self.pieces.appendleft((arrival, data[len(taken) :]))
        self._taken(len(taken))
        return taken

    def _take_all(self, size_bytes: int) -> bytes:
        now = trio.current_time()
        taken: list[bytes] = []
        while size_bytes and self.pieces and self.pieces[0][0] <= now and self.pieces[0][1]:
            arrival, data = self.pieces.popleft()
            if len(data) > size_bytes:
                self.pieces.appendleft((arrival, data[size_bytes:]))
                data = data[:size_bytes]
            size_bytes -= len(data)
            taken.append(data)
        joined = b"".join(taken)
        self._taken(len(joined))
        return joined

    def _taken(self, size_bytes: int) -> None:
        self.size -= size_bytes
        self.notify()

    def wait_s(self) -> float:
        """Seconds until a reader has something; infinite while the link is cut or nothing was sent."""
        if not self.pieces or self.internet.is_cut(*self.link):
            return float("inf")
        return max(self.pieces[0][0] - trio.current_time(), 0.0)


def _arrival(piece: tuple[float, bytes]) -> float:
    return piece[0]


class SimStream(Stream):
    """One end of a connection."""

    def __init__(self, incoming: _Pipe, outgoing: _Pipe) -> None:
        self.turn = Turn()
        self._unsent = b""
        self._in = incoming
        self._out = outgoing
        self._closed = False
        self._ended = False
        self._sending = _OneAtATime()
        self._receiving = _OneAtATime()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See trio.abc.SendStream."""
        await trio.lowlevel.checkpoint()
        rest, self._unsent = self._unsent + bytes(data), b""
        with self._sending:
            self._check_sending()
            while rest:
                self._check_sending()
                room = WINDOW_BYTES - self._out.size
                if room > 0:
                    self._out.put(rest[:room])
                    rest = rest[room:]
                else:
                    await self._out.change()

    def send_nowait(self, data: Buffer) -> bool:
        """See environment.Stream."""
        assert not self._unsent, "send_all must come first"
        assert not self._sending.is_busy, "send_all is running"
        try:
            self._check_sending()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            return False
        room = max(0, WINDOW_BYTES - self._out.size)
        if room and data:
            self._out.put(bytes(data[:room]))
        self._unsent = bytes(data[room:])
        return not self._unsent

    async def receive_each(self, on_data: Callable[[bytes], bool]) -> bool:
        """See environment.Stream."""
        receive = self._take_next if self._in.internet.reads_at_once else self.receive_some
        while data := await receive(WINDOW_BYTES):
            with self.turn:
                if not on_data(data):
                    return True
        return False

    async def wait_send_all_might_not_block(self) -> None:
        """See trio.abc.SendStream."""
        await trio.lowlevel.checkpoint()
        with self._sending:
            self._check(self._out)
            while not self._out.reader_gone and self._out.size >= WINDOW_BYTES:
                await self._out.change()
                self._check(self._out)

    async def send_eof(self) -> None:
        """See trio.abc.HalfCloseableStream."""
        await trio.lowlevel.checkpoint()
        with self._sending:
            self._check(self._out)
            if not self._ended:
                self._ended = True
                self._out.put(b"")

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See trio.abc.ReceiveStream."""
        if max_bytes is not None and not isinstance(max_bytes, int):
            raise TypeError("max_bytes must be a whole number")
        if max_bytes is not None and max_bytes < 1:
            raise ValueError("max_bytes must be at least 1")
        await trio.lowlevel.checkpoint()
        with self._receiving:
            return await self._take_next(max_bytes or 65_536)

    async def _take_next(self, max_bytes: int) -> bytes:
        while True:
            self._check(self._in)
            if self._in.wait_s() <= 0:
                return self._in.take(max_bytes)
            await self._in.wait_for_arrival()

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        if not self._closed:
            self._closed = True
            self._in.reader_gone = True
            if not self._ended and not self._out.broken:
                self._out.put(b"")
            self._in.notify()
            self._out.notify()
        await trio.lowlevel.checkpoint()

    def _check_sending(self) -> None:
        self._check(self._out)
        if self._ended:
            raise trio.ClosedResourceError("the end was sent")
        if self._out.reader_gone:
            raise trio.BrokenResourceError("the peer has closed")

    def _check(self, pipe: _Pipe) -> None:
        if self._closed:
            raise trio.ClosedResourceError("this stream is closed")
        if pipe.broken:
            raise trio.BrokenResourceError("connection reset by peer")


class _OneAtATime:
    """Raises BusyResourceError if a second task uses the same direction of a stream."""

    def __init__(self) -> None:
        self.is_busy = False

    def __enter__(self) -> None:
        if self.is_busy:
            raise trio.BusyResourceError("another task is using this stream")
        self.is_busy = True

    def __exit__(self, *_: object) -> None:
        self.is_busy = False


class SimListener(trio.abc.Listener[trio.abc.Stream]):
    """A listening port."""

    def __init__(self, internet: Internet, address: tuple[str, int], turn: Turn) -> None:
        self.internet = internet
        self._turn = turn
        self.address = address
        self._arrived: deque[SimStream] = deque()
        self._changed = trio.Event()
        self.closed = False

    def offer(self, stream: SimStream) -> None:
        """Queue an incoming connection."""
        stream.turn = self._turn
        self._arrived.append(stream)
        self._changed.set()

    async def accept(self) -> trio.abc.Stream:
        """See trio.abc.Listener."""
        await trio.lowlevel.checkpoint()
        while not self._arrived:
            if self.closed:
                raise trio.ClosedResourceError("this listener is closed")
            self._changed = trio.Event()
            await self._changed.wait()
        return self._arrived.popleft()

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        self.close()
        await trio.lowlevel.checkpoint()

    def close(self) -> None:
        """Release the port."""
        self.closed = True
        self.internet.listeners.pop(self.address, None)
        self._changed.set()


class Internet:
    """All hosts of a simulation and the links between them."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.delay_s = DELAY_S
        """Minimum and maximum delay of a chunk of data."""
        self.slow_hosts: dict[str, float] = {}
        """Seconds added to every piece that a host sends or receives."""
        self.whole_share = 0.0
        """Probability that a read returns all data that has arrived instead of part of the first chunk."""
        self.reads_at_once = False
        """Whether `receive_each` lets no other task run before it reads. That tries fewer orders."""
        self.weather: Weather | None = None
        self.listeners: dict[tuple[str, int], SimListener] = {}
        self._cut: dict[tuple[str, str], None] = {}
        self._pipes: list[_Pipe] = []
        self._port = PORT_FIRST

    def network(self, host: str) -> SimNetwork:
        """The network as that host sees it."""
        return SimNetwork(self, host)

    def cut(self, source: str, target: str) -> None:
        """Block traffic from `source` to `target`. The reverse direction is a separate link."""
        self._cut[source, target] = None
        self._notify()

    def mend(self, source: str, target: str) -> None:
        """Restore one link, and deliver its buffered data."""
        if (source, target) in self._cut:
            del self._cut[source, target]
            self._notify()

    def heal(self) -> None:
        """Restore all links, and deliver their buffered data."""
        self._cut.clear()
        self.slow_hosts.clear()
        self._notify()

    def is_cut(self, source: str, target: str) -> bool:
        """Whether traffic from `source` to `target` is blocked."""
        return (source, target) in self._cut

    def reset(self, host: str, *, between: str | None = None) -> None:
        """Reset the host's connections, or only those with the host `between`. Both ends see the reset."""
        for pipe in self._of(host):
            if between is None or between in pipe.link:
                pipe.broken = True
                pipe.notify()
        self._pipes = [pipe for pipe in self._pipes if not pipe.broken]

    def crash(self, host: str, *, silent: bool = False) -> None:
        """Free a crashed host's ports and reset its connections. With `silent`, they stall without a reset."""
        for address in [address for address in self.listeners if address[0] == host]:
            self.listeners[address].close()
        if not silent:
            self.reset(host)
            return
        for pipe in self._of(host):
            pipe.pieces.clear()
            pipe.link = ("nowhere", "nowhere")
        self._cut["nowhere", "nowhere"] = None

    def join(self, source: str, target: str, port: int = 0) -> tuple[SimStream, SimStream]:
        """Create a connection to a port of the target, and return (client end, server end)."""
        stretches = self.weather.stretches(source, target, port) if self.weather is not None else (None, None)
        there = _Pipe(self, source, target, stretches[0])
        back = _Pipe(self, target, source, stretches[1])
        self._pipes += [there, back]
        return SimStream(back, there), SimStream(there, back)

    def pick_port(self) -> int:
        """Return an unused port."""
        self._port += 1
        return self._port

    def _of(self, host: str) -> list[_Pipe]:
        return [pipe for pipe in self._pipes if host in pipe.link]

    def _notify(self) -> None:
        for pipe in self._pipes:
            pipe.notify()


class SimNetwork:
    """`environment.Network` of one host."""

    def __init__(self, internet: Internet, host: str) -> None:
        self._internet = internet
        self._host = host
        self.turn = Turn()
        """The turn of the node that uses this network."""

    async def listen(self, host: str, port: int) -> Sequence[trio.abc.Listener[trio.abc.Stream]]:
        """See environment.Network. Ignores `host` and always listens on this host."""
        await trio.lowlevel.checkpoint()
        address = (self._host, port or self._internet.pick_port())
        if address in self._internet.listeners:
            raise OSError(f"{address}: address already in use")
        listener = self._internet.listeners[address] = SimListener(self._internet, address, self.turn)
        return [listener]

    async def connect(self, host: str, port: int) -> trio.abc.Stream:
        """See environment.Network."""
        target = self._host if host == HOST else host
        internet = self._internet
        await sleep(internet.random.uniform(*internet.delay_s))
        if internet.is_cut(self._host, target) or internet.is_cut(target, self._host):
            await sleep(CONNECT_TIMEOUT_S)
            raise OSError(f"{target}:{port}: connection timed out")
        listener = internet.listeners.get((target, port))
        if listener is None:
            raise ConnectionRefusedError(f"{target}:{port}: connection refused")
        mine, theirs = internet.join(self._host, target, port)
        mine.turn = self.turn
        listener.offer(theirs)
        return mine

    def address_of(self, listener: trio.abc.Listener[trio.abc.Stream]) -> tuple[str, int]:
        """See environment.Network."""
        assert isinstance(listener, SimListener)
        return listener.address
