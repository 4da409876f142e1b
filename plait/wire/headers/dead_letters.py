"""The `plait.dead-letter.*` headers, which record why and where a message was dead-lettered.

The headers `reason`, `queue`, `offset` and so on describe the latest event. `earlier` lists previous events, one
per line, newest first. Its fields are separated by spaces, so a queue name's spaces, newlines and percent signs
are percent-encoded there. A redriven message keeps these headers.

The partitions of the earlier events have a header of their own, because 0.5.0 ignores a line with a seventh field.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain, repeat
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

from plait.wire.names import QUALIFIED_NAME_BYTES_MAX

PREFIX = "plait.dead-letter."
REASON = PREFIX + "reason"
QUEUE = PREFIX + "queue"
OFFSET = PREFIX + "offset"
DELIVERIES = PREFIX + "deliveries"
TIME = PREFIX + "time"
FIRST_DELIVERY = PREFIX + "first-delivery"
EARLIER = PREFIX + "earlier"
PARTITION = PREFIX + "partition"
EARLIER_PARTITIONS = PREFIX + "earlier-partitions"
"""The partition of each line of `earlier`, or "-" if it is unknown, separated by spaces."""
SUBSCRIPTION = PREFIX + "subscription"
"""Header naming the shared subscription that last dead-lettered a topic's message."""
ERROR = PREFIX + "error"
"""Header with the text that the consumer gave when it rejected the message. It describes the latest event only."""
UNSEEN = PREFIX + "unseen"
"""Header counting dead-letter events since the last delivery or the publish. Omitted if fewer than two."""

_NAMES = (REASON, QUEUE, OFFSET, DELIVERIES, TIME, FIRST_DELIVERY)
"""Header names in the order of Death's first fields, which is also the field order in an `earlier` line."""
EARLIER_DEATHS_MAX = 10
"""Maximum earlier events kept per message. The oldest are dropped."""
WORD_BYTES_MAX = QUALIFIED_NAME_BYTES_MAX
"""Maximum size of a field in an earlier event, before percent-encoding."""
ERROR_BYTES_MAX = 2_048
"""Maximum size of the error text of a reject, in UTF-8."""
_PARTITION_DIGITS_MAX = 9
_OMITTED = " [...] "

Headers = Sequence[tuple[str, bytes | None]]


class Death(NamedTuple):
    """One event in a message's dead-letter history."""

    reason: str
    """One of "max-deliveries", "rejected", "expired" and "overflow"."""
    queue: str
    """The queue or topic that dead-lettered the message."""
    offset: int
    deliveries: int
    time_ms: int
    """When the message was dead-lettered, in Unix milliseconds."""
    first_delivery_ms: int = 0
    """When that queue first delivered the message, or 0 if it never did."""
    partition: int | None = None
    """The partition that has `offset`, or None if a broker before 0.6.0 has dead-lettered the message."""

    def headers(self) -> list[tuple[str, bytes]]:
        """Encode the event as message headers."""
        return [
            (name, str(value).encode())
            for name, value in zip((*_NAMES, PARTITION), self, strict=True)
            if value is not None and (name != FIRST_DELIVERY or value)
        ]


def died(headers: Headers, death: Death, unseen_before: int = 0) -> list[tuple[str, bytes | None]]:
    """Return a message's headers with a new dead-letter event added. Existing history is untrusted input.

    `unseen_before` counts the immediately preceding events after which the message was never delivered.
    """
    kept = [header for header in headers if not header[0].startswith(PREFIX)]
    events = _events(headers)[:EARLIER_DEATHS_MAX]
    earlier = [(EARLIER, b"\n".join(b" ".join(map(_quote, line)) for line, _ in events))] if events else []
    if any(partition is not None for _, partition in events):
        partitions = (b"-" if partition is None else b"%d" % partition for _, partition in events)
        earlier.append((EARLIER_PARTITIONS, b" ".join(partitions)))
    unseen = [(UNSEEN, str(unseen_before + 1).encode())] if unseen_before else []
    return [*kept, *death.headers(), *unseen, *earlier]


def shorten_error(error: str, size_bytes: int = ERROR_BYTES_MAX) -> str:
    """Fit text into `size_bytes` of UTF-8 by cutting out its middle, since a traceback ends with its cause."""
    encoded = error.encode(errors="backslashreplace")
    if len(encoded) <= size_bytes:
        return encoded.decode()
    half = (size_bytes - len(_OMITTED)) // 2
    return encoded[:half].decode(errors="ignore") + _OMITTED + encoded[-half:].decode(errors="ignore")


def read_deaths(headers: Headers, namespace: str = "") -> list[Death]:
    """Return a message's dead-letter history, newest first, or an empty list if it has none.

    If given, `namespace` is stripped from the queue names.
    """
    prefix = f"{namespace}." if namespace else ""
    deaths = []
    for (reason, queue, *numbers), partition in _events(headers):
        offset, deliveries, time_ms, first_delivery_ms = map(_number, numbers)
        name = _text(queue).removeprefix(prefix)
        deaths.append(Death(_text(reason), name, offset, deliveries, time_ms, first_delivery_ms, partition))
    return deaths


def unseen_deaths(headers: Headers) -> list[Death]:
    """Return the dead-letter events since the message was last delivered, newest first."""
    deaths = read_deaths(headers)
    if not deaths or deaths[0].deliveries:
        return []
    return deaths[: max(1, _number(dict(headers).get(UNSEEN) or b""))]


def _events(headers: Headers) -> list[tuple[list[bytes], int | None]]:
    """Return the six raw fields and the partition of each dead-letter event, newest first."""
    values = {name: value or b"" for name, value in headers if name.startswith(PREFIX)}
    if REASON not in values:
        return []
    fields = [values.get(name, b"")[:WORD_BYTES_MAX] or b"0" for name in _NAMES]
    lines = (line.split(b" ") for line in values.get(EARLIER, b"").split(b"\n")[:EARLIER_DEATHS_MAX])
    partitions = values.get(EARLIER_PARTITIONS, b"").split(b" ", EARLIER_DEATHS_MAX)
    events = [(fields, _partition(values.get(PARTITION, b"")))]
    for line, partition in zip(lines, chain(partitions, repeat(b"")), strict=False):
        if len(line) == len(_NAMES):
            events.append((list(map(_unquote, line)), _partition(partition)))
    return events


def _partition(field: bytes) -> int | None:
    return int(field) if len(field) <= _PARTITION_DIGITS_MAX and field.isdigit() else None


def _quote(field: bytes) -> bytes:
    return field.replace(b"%", b"%25").replace(b" ", b"%20").replace(b"\n", b"%0A")


def _unquote(field: bytes) -> bytes:
    return unquote_to_bytes(field[: 3 * WORD_BYTES_MAX])[:WORD_BYTES_MAX]


def _text(field: bytes) -> str:
    return field.decode(errors="replace")


def _number(field: bytes) -> int:
    return int(field) if field.isdigit() else 0
