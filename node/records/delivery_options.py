"""Parse delivery options from a batch's `plait.*` headers, and resolve them to record attributes.

The leader does this once, before it stores the batch. Records are parsed only if the decompressed batch contains
the name of an option.

A *run* is a range of consecutive records with equal headers or options. A large compressed batch is decompressed
in several *sections*. Other batches have one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from cluster.model.rules import STRICT_PRIORITY_DEFAULT, strict_level
from cluster.model.topic_settings import QueueSettings, Settings, TopicSettings
from node.delivery.attributes import RecordAttributes
from node.records.decompress import DECODED_BYTES_MAX, INLINE_BYTES_MAX
from node.records.job_options import HELD_UNTIL_MS, ORDINARY_JOB, JobOptions, decode_job_options, read_job_options
from plait.wire.amqp.properties import decode_properties
from plait.wire.amqp.tables import MALFORMED
from plait.wire.batch import BatchHeader, as_bytes, header_runs, read_headers, sections
from plait.wire.errors import BadRequest
from plait.wire.headers.delivery import (
    DEDUP,
    GROUP,
    ONCE,
    PREFIX,
    PRIORITY,
    PRIORITY_MAX,
    Delivery,
    read_delivery,
)
from plait.wire.headers.jobs import AFTER, TASK, UNIQUE
from plait.wire.headers.protocols import AMQP_PROPERTIES
from plait.wire.queue_arguments import AMQP_PRIORITY
from plait.wire.tenants import SQS_FIFO_SUFFIX
from replication.runtime.environment import Buffer


class OptionRun(NamedTuple):
    """Consecutive records with the same delivery options, given by their indexes in the batch."""

    first: int
    last: int
    delivery: Delivery
    amqp_priority: int = 0
    """The priority that an AMQP publisher gave them, which replaces that of `delivery`; or 0."""
    message_id: str = ""
    """The MESSAGE_ID header of a record with a deduplication id."""
    job: bytes = b""
    """The encoded `JobOptions`, if the records are jobs."""

    @property
    def job_options(self) -> JobOptions:
        return NO_JOB_OPTIONS if self.job in (b"", ORDINARY_JOB) else decode_job_options(self.job)


Options = tuple[Delivery, int, str, bytes]
"""The fields of an `OptionRun` after its indexes."""
OptionCache = dict[bytes, Options]
"""By encoded headers, which most records share."""

MESSAGE_ID = "sqs.id"
"""The header with the id that the SQS gateway gave a message. A duplicate's sender gets the original's id."""
MESSAGE_ID_BYTES = 36
CONTENT_BASED_DEDUPLICATION = "sqs.ContentBasedDeduplication"
"""The attribute in which the SQS gateway stores that setting of a FIFO queue."""

NO_OPTIONS = Delivery()
NO_JOB_OPTIONS = JobOptions()
_NO_HEADERS = b"\0"
"""The encoding of an empty list of headers."""
_OPTION_NAME = re.compile("|".join(map(re.escape, sorted({*ONCE, GROUP, PRIORITY, TASK, AFTER}))).encode())
"""Matches the header name of any delivery option.

ONCE is the set of delay, TTL and deduplication headers. They apply only once: in the message's first queue.
"""

INLINE_PARSE_RECORDS = 250
"""Maximum records whose delivery options are parsed on the event loop."""
INLINE_HEADER_BYTES = 32 << 10
"""Maximum encoded header bytes searched for delivery options on the event loop."""


def option_runs_of(
    batch: Buffer, header: BatchHeader, settings: QueueSettings, parsed: list[OptionRun] | None = None
) -> list[OptionRun]:
    """Return a batch's delivery options by record range, or [] if no options or queue defaults apply.

    `parsed` is an earlier result of `parse_options`, if any. Raises BadRequest or BatchInvalid.
    """
    is_strict = settings.rules.has_strict_priorities
    if parsed is None:
        parsed = parse_options(batch, header, DECODED_BYTES_MAX, is_strict=is_strict)
    if parsed:
        return parsed
    # No record has options. If the queue has defaults, they still need a run to which they can be applied.
    has_defaults = settings.delay_ms or settings.message_ttl_ms is not None or is_strict
    return [OptionRun(0, header.last_offset_delta, NO_OPTIONS)] if has_defaults else []


def has_no_options(batch: Buffer, header: BatchHeader) -> bool:
    """Return True if a batch's check, or a quick search of an uncompressed one, shows that it has no options."""
    return header.lacks_options or (
        len(batch) <= INLINE_BYTES_MAX
        and header.compression == "none"
        and not contains_option_name(as_bytes(batch))
    )


def contains_option_name(data: bytes) -> bool:
    """Return whether `data` contains the name of a delivery option.

    The search for the prefix is quick, but also matches other broker headers, such as a routed message's exchange.
    """
    return PREFIX in data and _OPTION_NAME.search(data) is not None


def parse_options(
    batch: Buffer,
    header: BatchHeader,
    max_decoded_bytes: int,
    cache: OptionCache | None = None,
    *,
    is_strict: bool = False,
    is_topic: bool = False,
) -> list[OptionRun] | None:
    """Parse the delivery options in a batch's headers, decompressing at most `max_decoded_bytes`.

    With a limit below DECODED_BYTES_MAX, returns None if parsing would be too slow for the event loop.
    `is_strict` says that the queue has strict priorities, where an AMQP message without a priority gets
    STRICT_PRIORITY_DEFAULT. With `is_topic`, AMQP's own priority and expiration are not options: as in a RabbitMQ
    stream, they are only passed on to the consumers.
    """
    if header.lacks_options and not is_strict:
        return []
    option_runs: list[OptionRun] = []
    section_start = 0
    is_on_event_loop = max_decoded_bytes < DECODED_BYTES_MAX  # only callers on the event loop lower the limit
    # A large compressed batch is read in sections, each with a BatchHeader of its own.
    for body, section_header in sections(batch, header, max_decoded_bytes):
        # Each of `runs` is (its first index in the section, its encoded headers). With strict priorities, the
        # headers must be read even if they have no option, to find the AMQP messages without a priority.
        if is_strict or contains_option_name(as_bytes(body)):
            if is_on_event_loop and header.count > INLINE_PARSE_RECORDS:
                return None
            runs = header_runs(body, section_header.count)
        elif section_header is header:  # this section is the whole batch
            return []
        else:  # another section may have options, so treat this one as a single run without headers
            runs = [(0, _NO_HEADERS)]
        if is_on_event_loop and sum(len(headers) for _, headers in runs) > INLINE_HEADER_BYTES:
            return None
        runs_in_batch = [(section_start + first, headers) for first, headers in runs]
        _add_options(option_runs, runs_in_batch, section_start + section_header.count, cache, is_strict, is_topic)
        section_start += section_header.count
    # One run without options that covers the whole batch is reported as no runs.
    return [] if option_runs == [OptionRun(0, header.count - 1, NO_OPTIONS)] else option_runs


def _add_options(
    option_runs: list[OptionRun],
    runs: list[tuple[int, bytes]],
    end: int,
    cache: OptionCache | None,
    is_strict: bool,
    is_topic: bool,
) -> None:
    """Append the options of the (first index, encoded headers) runs, of which the last stops before `end`."""
    cache = {} if cache is None else cache
    # Each run stops where the next begins. A dummy run at `end` stops the last.
    for (first, headers), (stop, _) in pairwise((*runs, (end, b""))):
        options = cache.get(headers)
        if options is None:
            options = _read(headers, first, is_strict, is_topic)
            cache[headers] = options
        delivery, _, _, job = options
        previous = option_runs[-1] if option_runs else None
        if delivery.dedup or job not in (b"", ORDINARY_JOB):  # these options apply to each record separately
            option_runs.extend(OptionRun(index, index, *options) for index in range(first, stop))
        elif previous and previous[2:] == options:
            option_runs[-1] = OptionRun(previous.first, stop - 1, *options)  # extends the previous run
        else:
            option_runs.append(OptionRun(first, stop - 1, *options))


def _read(headers: bytes, index: int, is_strict: bool, is_topic: bool) -> Options:
    """Parse the headers of the record at `index`."""
    pairs = read_headers(headers)
    try:
        delivery = read_delivery(pairs) or NO_OPTIONS
        job = read_job_options(dict(pairs), delivery)
    except BadRequest as error:
        raise BadRequest(f"record {index} of the batch: {error.message}") from error
    amqp_priority = 0
    if delivery.priority:
        text = bytes(dict(pairs).get(AMQP_PRIORITY) or b"")
        is_number = text.isdigit() and len(text) <= 3  # an AMQP priority is at most 255
        # An AMQP message has two headers: its exact priority, and Plait's, which is capped at PRIORITY_MAX. If
        # they disagree, a native client has republished it with a new priority, and the exact one is outdated.
        if is_number and min(int(text), PRIORITY_MAX) == delivery.priority:
            amqp_priority = int(text)
    message_id = b""
    if delivery.dedup:
        message_id = bytes(dict(pairs).get(MESSAGE_ID) or b"")[:MESSAGE_ID_BYTES]
    if is_strict and not delivery.priority and _has_property(pairs, "priority") is False:
        amqp_priority = STRICT_PRIORITY_DEFAULT
    if is_topic and amqp_priority:
        delivery = delivery._replace(priority=0)
        amqp_priority = 0
    if is_topic and delivery.ttl_ms is not None and _has_property(pairs, "expiration"):
        delivery = delivery._replace(ttl_ms=None)
    return delivery, amqp_priority, message_id.decode(errors="replace"), job


def _has_property(pairs: Iterable[tuple[str, bytes | None]], name: str) -> bool | None:
    """Return whether a message's AMQP properties include one, or None if it has no AMQP properties."""
    properties = dict(pairs).get(AMQP_PROPERTIES)
    try:
        return None if properties is None else name in decode_properties(properties)
    except MALFORMED:  # a native client can store any header
        return None


def check_message_options(name: str, settings: Settings, headers: bytes) -> None:
    """Raise BadRequest if a topic or queue cannot honour the options in one message's encoded headers."""
    options = _read(headers, 0, is_strict=False, is_topic=isinstance(settings, TopicSettings))
    runs = [OptionRun(0, 0, *options)]
    error = unsupported_options(name, settings, runs)
    if error is None and is_fifo_queue(name, settings):
        error = missing_fifo_options(name, settings, runs)
    if error is not None:
        raise error


def unsupported_options(name: str, settings: Settings, runs: Sequence[OptionRun]) -> BadRequest | None:
    """Return an error if a topic or queue cannot honour the options that a client has set."""
    if isinstance(settings, TopicSettings):
        refused = [run for run in runs if _queue_only(run)]
        if not refused:
            return None
        headers = ", ".join(_queue_only(refused[0]))
        return refusal(
            refused, f"{name} is a topic, which cannot honour {headers}; nothing was stored: use a queue"
        )
    if settings.max_priority or settings.rules.has_strict_priorities:
        return None
    # RabbitMQ accepts its own priority property for a queue without priorities.
    refused = [run for run in runs if run.delivery.priority and not run.amqp_priority]
    if not refused:
        return None
    return refusal(refused, f"{name} cannot honour {PRIORITY}; nothing was stored: raise its max_priority from 0")


def is_fifo_queue(name: str, settings: Settings | None) -> bool:
    """Return whether a queue is an SQS FIFO queue. To an AMQP client that declares one, the name means nothing."""
    return name.endswith(SQS_FIFO_SUFFIX) and isinstance(settings, QueueSettings) and not settings.rules.by_amqp


def missing_fifo_options(name: str, settings: Settings, runs: Sequence[OptionRun]) -> BadRequest | None:
    """Return an error if a FIFO queue could not order or deduplicate some records. `runs` must cover them all."""
    # Only the SQS gateway derives a deduplication id from the content.
    needs_id = (settings.attributes or {}).get(CONTENT_BASED_DEDUPLICATION) == "true"
    refused = [run for run in runs if not run.delivery.group or (needs_id and not run.delivery.dedup)]
    if not refused:
        return None
    if refused[0].delivery.group:
        return refusal(
            refused,
            f"{name} has ContentBasedDeduplication, which applies only to SQS and SNS; nothing was stored: "
            f"give the message a deduplication id ({DEDUP})",
        )
    return refusal(
        refused,
        f"{name} is a FIFO queue, which orders messages by their group; nothing was stored: "
        f"give the message a group ({GROUP})",
    )


def _queue_only(run: OptionRun) -> list[str]:
    """Return the headers of the options that only a queue honours."""
    of_jobs = {UNIQUE: run.job_options.unique, AFTER: run.job_options.after}
    return [*run.delivery.queue_only(), *(header for header, value in of_jobs.items() if value)]


def refusal(runs: Iterable[OptionRun], message: str) -> BadRequest:
    """Build the error for a batch. It lists the records at fault, so that the SDK can resend the others."""
    return BadRequest(message, indexes=[index for run in runs for index in range(run.first, run.last + 1)])


def topic_attributes(option_runs: Sequence[OptionRun], until_ms: int) -> list[RecordAttributes]:
    """Return the attributes of a topic's records, whose deduplication ids are remembered until `until_ms`."""
    return [
        RecordAttributes(
            run.first, run.last, dedup=run.delivery.dedup, dedup_until_ms=until_ms, message_id=run.message_id
        )
        for run in option_runs
        if run.delivery.dedup
    ]


def resolve_attributes(
    option_runs: Sequence[OptionRun], log_time_ms: int, settings: QueueSettings
) -> Iterator[RecordAttributes]:
    """Combine delivery options with queue defaults, turning delays and TTLs into absolute log times."""
    for run in option_runs:
        first, last, delivery, amqp_priority, message_id, job = run
        priority = min(delivery.priority, settings.max_priority)
        if settings.rules.has_strict_priorities:
            priority = strict_level(amqp_priority or delivery.priority)
        elif amqp_priority:
            priority = settings.rules.priority_level(amqp_priority, settings.max_priority)
        delay_ms = delivery.delay_ms
        if delay_ms is None:  # the queue's default delay applies, unless the message names a delivery time
            delay_ms = 0 if delivery.deliver_at_ms else settings.delay_ms
        deliver_at_ms = max(delivery.deliver_at_ms, log_time_ms + delay_ms)
        if job and run.job_options.after:
            deliver_at_ms = HELD_UNTIL_MS
        ttl_ms = _least(delivery.ttl_ms, settings.message_ttl_ms)
        ttl_end_ms = None if ttl_ms is None else deliver_at_ms + ttl_ms
        expires_at_ms = _least(delivery.expires_at_ms or None, ttl_end_ms)
        # In `RecordAttributes`, a time of 0 means none.
        attrs = RecordAttributes(
            first,
            last,
            deliver_at_ms if deliver_at_ms > log_time_ms else 0,
            expires_at_ms or 0,
            priority,
            delivery.group,
            delivery.dedup,
            log_time_ms + settings.dedup_window_ms if delivery.dedup else 0,
            message_id,
            job=job,
        )
        _, _, *options = attrs  # without `first` and `last`
        if any(options):
            yield attrs


def _least(left: int | None, right: int | None) -> int | None:
    """Return the lower of two limits, where None means no limit."""
    if left is None:
        return right
    if right is None:
        return left
    return min(left, right)
