"""Parse delivery options from a batch's `plait.*` headers, and resolve them to record attributes.

The leader does this once, before it stores the batch. Records are parsed only if the decompressed batch contains
the header prefix.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from cluster.model.topic_settings import QueueSettings
from node.delivery.attributes import Special
from node.records.decompress import BATCH_OPEN_BYTES
from plait.wire.batch import BatchHeader, header_runs, open_body, read_headers, whole
from plait.wire.delivery import PREFIX, Delivery, read_delivery
from plait.wire.errors import BadRequest
from replication.runtime.environment import Buffer


class Wish(NamedTuple):
    """Consecutive records with the same delivery options, given by their indexes in the batch."""

    first: int
    last: int
    delivery: Delivery


PLAIN = Delivery()

READ_HERE_RECORDS = 250
"""Maximum records whose delivery options are parsed on the event loop."""
INLINE_HEADER_BYTES = 32 << 10
"""Maximum encoded header bytes searched for delivery options on the event loop."""


def wishes_of(
    batch: Buffer, header: BatchHeader, settings: QueueSettings, asked: list[Wish] | None = None
) -> list[Wish]:
    """Return a batch's option runs. The list is empty if it has none and the queue has no default delay or TTL.

    `parsed` is an earlier result of `parse_options`, if any. Raises BadRequest or BatchInvalid.
    """
    found = asked_of(batch, header, BATCH_OPEN_BYTES) if asked is None else asked
    timed = settings.delay_ms or settings.message_ttl_ms is not None
    return found or ([Wish(0, header.last_offset_delta, PLAIN)] if timed else [])


def asked_of(batch: Buffer, header: BatchHeader, open_bytes: int) -> list[Wish] | None:
    """Parse the delivery options in a batch's headers, decompressing at most `max_decoded_bytes`.

    With a limit below DECODED_BYTES_MAX, returns None if parsing would be too slow for the event loop.
    """
    body = whole(open_body(batch, header, open_bytes))
    if PREFIX not in body:
        return []
    if header.count > READ_HERE_RECORDS and open_bytes < BATCH_OPEN_BYTES:
        return None
    found: list[Wish] = []
    known: dict[bytes, Delivery] = {}  # cache by encoded headers, which most records share
    runs = header_runs(body, header.count)
    if open_bytes < BATCH_OPEN_BYTES and sum(len(headers) for _, headers in runs) > INLINE_HEADER_BYTES:
        return None
    for (first, headers), (behind, _) in pairwise((*runs, (header.count, b""))):
        delivery = known.get(headers)
        if delivery is None:
            delivery = known[headers] = _read(headers, first)
        if delivery.dedup:  # each record is deduplicated separately
            found.extend(Wish(place, place, delivery) for place in range(first, behind))
        elif found and found[-1].delivery == delivery:
            found[-1] = Wish(found[-1].first, behind - 1, delivery)
        else:
            found.append(Wish(first, behind - 1, delivery))
    return found


def _read(headers: bytes, place: int) -> Delivery:
    try:
        return read_delivery(read_headers(headers)) or PLAIN
    except BadRequest as error:
        raise BadRequest(f"record {place} of the batch: {error.message}") from error


def specials_of(wishes: Sequence[Wish], stamp_ms: int, settings: QueueSettings) -> Iterator[Special]:
    """Resolve delivery options and queue defaults at the given log time, omitting records without attributes."""
    for first, last, delivery in wishes:
        delay_ms = delivery.delay_ms
        if delay_ms is None:
            delay_ms = 0 if delivery.deliver_at_ms else settings.delay_ms
        deliver_at_ms = max(delivery.deliver_at_ms, stamp_ms + delay_ms)
        ttl_ms = _least(delivery.ttl_ms, settings.message_ttl_ms)
        expires_at_ms = _least(delivery.expires_at_ms or None, None if ttl_ms is None else deliver_at_ms + ttl_ms)
        special = Special(
            first,
            last,
            deliver_at_ms if deliver_at_ms > stamp_ms else 0,
            expires_at_ms or 0,
            delivery.priority,
            delivery.group,
            delivery.dedup,
            stamp_ms + settings.dedup_window_ms if delivery.dedup else 0,
        )
        if any(special[2:]):
            yield special


def _least(one: int | None, other: int | None) -> int | None:
    return min((each for each in (one, other) if each is not None), default=None)
