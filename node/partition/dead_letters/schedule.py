"""Keeps the delay and TTL of a redriven message that is no dead letter, such as one from a restored queue.

The source queue knows both as log times, which the moved message carries as headers. They come only from
replicated state, so a new leader builds the same batch, and the target recognizes the retry.
"""

from __future__ import annotations

from node.delivery.inflight_window import InflightWindow
from node.state.dead_letter_outbox import OUTBOX_PRODUCERS, Headers, is_outbox_of_queue, kept_headers
from plait.wire.batch import Record
from plait.wire.headers.dead_letters import REASON, SUBSCRIPTION
from plait.wire.headers.delivery import DELAY, DELIVER_AT, EXPIRES_AT, TIME_MS_MAX, TTL


def is_dead_letter(headers: Headers, producer_id: int, *, is_restored: bool) -> bool:
    """Headers alone do not tell, because a message keeps them when it is redriven or a client republishes it."""
    names = {name for name, _ in headers}
    if REASON not in names or producer_id < OUTBOX_PRODUCERS:
        return False
    if is_outbox_of_queue(producer_id) or SUBSCRIPTION in names:
        return True
    # An earlier redrive stored it. In a restored queue it was back at work; elsewhere it was only set aside.
    return not is_restored


def scheduled_headers(record: Record, window: InflightWindow, *, target_has_delay: bool) -> Headers:
    """Return the headers for a record that a redrive has locked.

    They lack its deduplication id, because the target may still remember that from the original.
    """
    headers = list(kept_headers(record))
    state = window.states.get(record.offset)
    deliver_at_ms = 0 if state is None else state.leased_ms  # see `moving_state`
    if deliver_at_ms:
        headers.append(_time_header(DELIVER_AT, deliver_at_ms))
    elif target_has_delay:
        headers.append(_time_header(DELAY, 0))
    for _, _, expires_at_ms in window.attributes.expiry.within(record.offset, record.offset):
        headers.append(_time_header(EXPIRES_AT, expires_at_ms))
        # AMQP consumers see this as `expiration`. It starts again in the target, where the earlier end applies.
        headers += [(name, value) for name, value in record.headers if name == TTL]
    return headers


def _time_header(name: str, time_ms: int) -> tuple[str, bytes]:
    return name, b"%d" % min(time_ms, TIME_MS_MAX)
