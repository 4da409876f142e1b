"""What test_delivery_policy.py shares with other tests."""

from __future__ import annotations


class ManualClock:
    def __init__(self) -> None:
        self.now_ns = 0

    def monotonic_ns(self) -> int:
        return self.now_ns
