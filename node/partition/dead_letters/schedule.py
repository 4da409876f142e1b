"""Keeps a message's delay and TTL when a redrive moves it, unless it is a dead letter.

A redrive can also move ordinary messages, such as those of a queue restored from a backup. The source queue knows
when their delay and TTL end, and the moved message carries those times as headers. They come only from replicated
state, so a new leader builds the same batch, and the target recognizes the retry.
"""

from __future__ import annotations

from node.delivery.inflight_window import InflightWindow
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS, Headers, is_outbox_of_queue, kept_headers
from plait.wire.batch import Record
from plait.wire.headers.dead_letters import REASON, SUBSCRIPTION
from plait.wire.headers.delivery import DELAY, DELIVER_AT, EXPIRES_AT, TIME_MS_MAX, TTL


def is_dead_letter(headers: Headers, producer_id: int, *, is_restored: bool) -> bool:
    """Return whether a message is in its queue because it was dead-lettered.

    Its headers alone do not tell, because it keeps them when it is redriven or a client republishes it. So the
    producer id counts too: ids from OUTBOX_PRODUCERS on belong to the broker's three kinds of mover, which are a
    queue's dead-letter outbox, a shared subscription's outbox, and a redrive.

    `is_restored` says whether the queue was restored from a backup.
    """
    names = {name for name, _ in headers}
    if REASON not in names or producer_id < OUTBOX_PRODUCERS:
        return False
    if is_outbox_of_queue(producer_id) or SUBSCRIPTION in names:
        return True  # a queue or a shared subscription dead-lettered it into this queue
    # The mover was an earlier redrive, which brought a former dead letter here. Its purpose is unknown, so guess
    # from the kind of queue that is being redriven now:
    # - A restored queue is redriven to recover ordinary messages. Assume that this one was back for another try.
    # - Any other is usually a dead-letter queue. Assume that the message came from another, and is still dead.
    return not is_restored


def scheduled_headers(record: Record, window: InflightWindow, *, target_has_delay: bool) -> Headers:
    """Return the headers with which a redrive sends a record, including the ends of its delay and TTL.

    The deduplication id is left out, because the target may still remember it from the original publish.
    """
    headers = list(kept_headers(record))
    state = window.states.get(record.offset)
    # While a record is being moved, `leased_ms` holds the end of its delay.
    deliver_at_ms = 0 if state is None else state.leased_ms
    if deliver_at_ms:
        headers.append(_time_header(DELIVER_AT, deliver_at_ms))
    elif target_has_delay:  # the target's default delay must not apply
        headers.append(_time_header(DELAY, 0))
    # This loop runs once if the record expires, and otherwise not at all.
    for _, _, expires_at_ms in window.attributes.expiry.within(record.offset, record.offset):
        headers.append(_time_header(EXPIRES_AT, expires_at_ms))
        # Keep the TTL header, which AMQP consumers see as `expiration`. It does not prolong the message's life,
        # because the target applies whichever of the two ends first.
        headers += [(name, value) for name, value in record.headers if name == TTL]
    return headers


def _time_header(name: str, time_ms: int) -> tuple[str, bytes]:
    return name, b"%d" % min(time_ms, TIME_MS_MAX)
