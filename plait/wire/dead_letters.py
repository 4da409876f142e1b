"""Why a message is a dead letter, and how it came to be one: headers that the broker writes, and what they say.

    plait.dead-letter.reason, .queue, .offset, ...    the last time that it died
    plait.dead-letter.earlier                         the times before, a line each, the newest first

A message that is taken back to its queue keeps them; if it dies again, they become a line.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

PREFIX = "plait.dead-letter."
REASON = PREFIX + "reason"
QUEUE = PREFIX + "queue"
OFFSET = PREFIX + "offset"
DELIVERIES = PREFIX + "deliveries"
TIME = PREFIX + "time"
FIRST_DELIVERY = PREFIX + "first-delivery"
EARLIER = PREFIX + "earlier"
SUBSCRIPTION = PREFIX + "subscription"
"""Of a message of a topic: which shared subscription gave it up the last time."""
UNSEEN = PREFIX + "unseen"
"""How often it has died since a consumer had it, or since it was published; left out where that is not twice."""

_NAMES = (REASON, QUEUE, OFFSET, DELIVERIES, TIME, FIRST_DELIVERY)
"""In the order of Death's fields, and of the words of a line."""
EARLIER_DEATHS_MAX = 10
"""Earlier deaths that a dead letter tells of; the oldest ones are forgotten."""
WORD_BYTES_MAX = 200
"""Bytes of one word about an earlier death: as many as the longest name of a queue has."""

Headers = Sequence[tuple[str, bytes | None]]


class Death(NamedTuple):
    """One time that a message was given up."""

    reason: str
    """"max-deliveries", "rejected", "expired" or "overflow"."""
    queue: str
    """Where that was."""
    offset: int
    deliveries: int
    time_ms: int
    """When; ms since 1970 UTC."""
    first_delivery_ms: int = 0
    """When it was first delivered there; 0: never."""

    def headers(self) -> list[tuple[str, bytes]]:
        """As a dead letter carries it."""
        return [
            (name, str(value).encode())
            for name, value in zip(_NAMES, self, strict=True)
            if name != FIRST_DELIVERY or value
        ]


def died(headers: Headers, death: Death, unseen_before: int = 0) -> list[tuple[str, bytes | None]]:
    """The headers of a message that has died once more. What they say of earlier deaths may be anybody's.

    `unseen_before`: how many of them, the last ones, and this one have come without a consumer having had it.
    """
    kept = [header for header in headers if not header[0].startswith(PREFIX)]
    lines = _lines(headers)[:EARLIER_DEATHS_MAX]
    earlier = [(EARLIER, b"\n".join(b" ".join(line) for line in lines))] if lines else []
    unseen = [(UNSEEN, str(unseen_before + 1).encode())] if unseen_before else []
    return [*kept, *death.headers(), *unseen, *earlier]


def read_deaths(headers: Headers, namespace: str = "") -> list[Death]:
    """Each time that a message has died, the last one first; none for one that is no dead letter.

    The headers have whole names of queues; with a `namespace` they are as its clients know them.
    """
    prefix = f"{namespace}." if namespace else ""
    return [
        Death(_text(reason), _text(queue).removeprefix(prefix), *map(_number, numbers))
        for reason, queue, *numbers in _lines(headers)
    ]


def unseen_deaths(headers: Headers) -> list[Death]:
    """Those deaths of a dead letter since which no consumer has had it, the last one first."""
    deaths = read_deaths(headers)
    if not deaths or deaths[0].deliveries:
        return []
    return deaths[: max(1, _number(dict(headers).get(UNSEEN) or b""))]


def _lines(headers: Headers) -> list[list[bytes]]:
    """Six words for each death, the last one first."""
    said = {name: value or b"" for name, value in headers if name.startswith(PREFIX)}
    if REASON not in said:
        return []
    words = [b"".join(said.get(name, b"").split())[:WORD_BYTES_MAX] or b"0" for name in _NAMES]
    lines = (line.split(b" ") for line in said.get(EARLIER, b"").split(b"\n")[:EARLIER_DEATHS_MAX])
    return [words, *([word[:WORD_BYTES_MAX] for word in line] for line in lines if len(line) == len(_NAMES))]


def _text(word: bytes) -> str:
    return word.decode(errors="replace")


def _number(word: bytes) -> int:
    return int(word) if word.isdigit() else 0
