"""Drives a publisher at a fixed rate, or as fast as the broker confirms."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass

from tests.compare.processes import TIMEOUT_S, CompareFailed
from tests.compare.slow_hosts.publishers import PARTITIONS, OnConfirmed, Publisher

POLL_S = 0.002
GRACE_S = 5.0
"""How long a measurement waits for its last confirmations."""

Connect = Callable[[OnConfirmed], Publisher]


@dataclass(frozen=True)
class Rate:
    per_s: int
    size_bytes: int

    @property
    def mb_per_s(self) -> float:
        return self.per_s * self.size_bytes / 1e6


@dataclass(frozen=True)
class P99:
    ms: float
    is_lower_bound: bool
    """Some messages were refused or are still unconfirmed. They count with their age."""

    def __str__(self) -> str:
        return f"at least {self.ms:,.0f} ms" if self.is_lower_bound else f"{self.ms:,.0f} ms"


class PacedLoad:
    """Latency runs from when a message was due, so a broker gains nothing by holding up the client."""

    def __init__(self, connect: Connect, rate: Rate) -> None:
        self._rate = rate
        self._latencies_s: dict[int, float] = {}
        self._publisher = connect(self._on_confirmed)
        self._ended = threading.Event()
        self._thread = ThreadPoolExecutor(1)
        self._began_s = time.monotonic()
        self._running = self._thread.submit(self._run)

    @property
    def confirmed_bytes(self) -> int:
        return len(self._latencies_s) * self._rate.size_bytes

    def wait_until_flowing(self) -> None:
        first = self._due()
        if not self._wait_for(range(first, first + PARTITIONS), TIMEOUT_S):
            raise CompareFailed(f"a partition or queue confirmed nothing for {TIMEOUT_S:g} s")

    def p99_for(self, duration_s: float) -> P99:
        return self.p99_during(lambda: time.sleep(duration_s))

    def p99_during(self, action: Callable[[], object]) -> P99:
        first = self._due()
        action()
        numbers = range(first, self._due() + 1)
        is_complete = self._wait_for(numbers, GRACE_S)
        latencies_s = sorted(self._latencies_s.get(number, self._age_s(number)) for number in numbers)
        return P99(latencies_s[len(latencies_s) * 99 // 100] * 1_000, is_lower_bound=not is_complete)

    def close(self) -> None:
        self._ended.set()
        self._thread.shutdown()
        self._publisher.close()
        self._running.result()

    def _wait_for(self, numbers: range, timeout_s: float) -> bool:
        deadline_s = time.monotonic() + timeout_s
        for number in numbers:
            while number not in self._latencies_s:
                if time.monotonic() > deadline_s or self._running.done():
                    return False
                time.sleep(10 * POLL_S)
        return True

    def _run(self) -> None:
        body = os.urandom(self._rate.size_bytes)
        sent = 0
        while not self._ended.is_set():
            for _ in range(self._due() - sent):
                self._publisher.send(sent, body)
                sent += 1
            self._publisher.poll(POLL_S)

    def _due(self) -> int:
        """Return how many messages should have been sent by now."""
        return int((time.monotonic() - self._began_s) * self._rate.per_s) + 1

    def _age_s(self, number: int) -> float:
        return time.monotonic() - self._began_s - number / self._rate.per_s

    def _on_confirmed(self, number: int) -> None:
        self._latencies_s[number] = self._age_s(number)


def flood(connect: Connect, size_bytes: int, in_flight: int, duration_s: float) -> Rate:
    """Keep `in_flight` messages unconfirmed, and return the rate. Raises CompareFailed if one is not confirmed."""
    sent = 0
    confirmed = 0

    def count(_: int) -> None:
        nonlocal confirmed
        confirmed += 1

    body = os.urandom(size_bytes)
    with closing(connect(count)) as publisher:
        until_s = time.monotonic() + duration_s
        while time.monotonic() < until_s:
            while sent - confirmed < in_flight:
                publisher.send(sent, body)
                sent += 1
            publisher.poll(POLL_S)
        rate = Rate(round(confirmed / duration_s), size_bytes)
        while confirmed < sent:
            if time.monotonic() > until_s + TIMEOUT_S:
                raise CompareFailed(f"{sent - confirmed:,} of {sent:,} messages were not confirmed")
            publisher.poll(POLL_S)
    return rate
