"""The token buckets of one rate limit, which the leader of partition 0 keeps for all partitions.

Rule: a bucket gains one token per interval, and holds those of one second, but at least one. When the buckets are
created, each has a single token. So neither a failover nor a new limit allows a burst.

Partitions that get fewer tokens than they want wait in a *line*, so that the nearest one cannot take them all.
"""

from __future__ import annotations

from collections import OrderedDict
from itertools import islice

from node.partition.permit_requests import Grant, PermitRequest
from replication.runtime.environment import NS_PER_MS

NS_PER_S = 1_000 * NS_PER_MS
ALL_RECORDS = b""
"""The only key of a limit that is not per key."""
KEYS_MAX = 1_000_000
"""Other keys wait while this many have a bucket that is not full."""
RETRY_MIN_NS = 20 * NS_PER_MS
RETRY_MAX_NS = NS_PER_S
"""A waiting partition asks at least this often, because another one may have returned a token."""
KEY_RETRY_MAX_NS = 30 * NS_PER_S
"""Replaces RETRY_MAX_NS for a limit per key, where 100,000 keys can be waiting."""
LATE_NS = NS_PER_S
"""A partition that is this late for its retry loses its place in the line."""
HANDED_OVER_KEYS_MAX = 1_000


class Buckets:
    def __init__(self, now_ns: int, *, is_per_key: bool) -> None:
        self._created_ns = now_ns
        self._retry_max_ns = KEY_RETRY_MAX_NS if is_per_key else RETRY_MAX_NS
        # When each bucket was empty, least recently used first. That time stays valid if the rate changes.
        self._empty_ns: OrderedDict[bytes, int] = OrderedDict()
        # By key: the waiting partitions in order, each with the time at which it loses its place.
        self._lines: OrderedDict[bytes, dict[int, int]] = OrderedDict()

    def tokens(self, key: bytes, interval_ns: int, now_ns: int) -> int:
        return self._saved_ns(key, interval_ns, now_ns) // interval_ns

    def serve(self, request: PermitRequest, now_ns: int) -> dict[bytes, Grant]:
        for key, permits in request.unused.items():
            if key in self._empty_ns:  # otherwise the bucket is full, or an earlier leader lent the permits
                self._empty_ns[key] -= permits * request.interval_ns
        self._forget(1 + 2 * len(request.wanted), request.interval_ns, now_ns)
        return {key: self._grant(key, request, now_ns) for key in request.wanted}

    def ages_ns(self, now_ns: int) -> dict[bytes, int]:
        """Return how long ago the most recently used buckets were empty, for a successor's `continue_from`."""
        newest = list(islice(reversed(self._empty_ns), HANDED_OVER_KEYS_MAX))
        return {key: now_ns - self._empty_ns[key] for key in reversed(newest)}

    def continue_from(self, ages_ns: dict[bytes, int], now_ns: int) -> None:
        for key, age_ns in ages_ns.items():
            self._empty_ns[key] = now_ns - age_ns

    def _saved_ns(self, key: bytes, interval_ns: int, now_ns: int) -> int:
        """Return the contents of a bucket, as the time in which it gains that much."""
        empty_ns = self._empty_ns.get(key, self._created_ns - interval_ns)
        return min(now_ns - empty_ns, _capacity_ns(interval_ns))

    def _grant(self, key: bytes, request: PermitRequest, now_ns: int) -> Grant:
        if len(self._empty_ns) >= KEYS_MAX and key not in self._empty_ns:
            return Grant(0, self._retry_max_ns)
        interval_ns = request.interval_ns
        partition = request.partition
        wanted = request.wanted[key]
        line = {other: until_ns for other, until_ns in self._lines.pop(key, {}).items() if until_ns > now_ns}
        line.setdefault(partition, now_ns)
        ahead = list(line).index(partition)
        saved_ns = self._saved_ns(key, interval_ns, now_ns)
        tokens = saved_ns // interval_ns
        permits = 0
        if tokens > ahead:  # each partition that is ahead can still get one
            even_share = max(1, tokens // len(line))
            permits = min(wanted, even_share)
            saved_ns -= permits * interval_ns
            self._empty_ns[key] = now_ns - saved_ns
            self._empty_ns.move_to_end(key)
            del line[partition]
            ahead = len(line)
        retry_ns = 0
        if permits < wanted:
            until_turn_ns = (ahead + 1) * interval_ns - saved_ns
            retry_ns = min(max(until_turn_ns, RETRY_MIN_NS), self._retry_max_ns)
            line[partition] = now_ns + retry_ns + LATE_NS
        if line:
            self._lines[key] = line
        return Grant(permits, retry_ns)

    def _forget(self, count: int, interval_ns: int, now_ns: int) -> None:
        """Drop up to `count` full buckets, and as many lines that all partitions have left."""
        for key, empty_ns in list(islice(self._empty_ns.items(), count)):
            if now_ns - empty_ns < _capacity_ns(interval_ns):
                break
            del self._empty_ns[key]
        for key, line in list(islice(self._lines.items(), count)):
            if max(line.values()) > now_ns:
                break
            del self._lines[key]


def _capacity_ns(interval_ns: int) -> int:
    return max(interval_ns, NS_PER_S)
