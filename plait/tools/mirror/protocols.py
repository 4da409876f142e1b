"""Opens a protocol's link: the mirror's connections to both brokers.

Each link is imported on demand, so that only its own client library must be installed.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from plait.common.plural import plural
from plait.tools.mirror.context import Context, matches
from plait.tools.mirror.link import Item, Link, MirrorError
from plait.wire.errors import NotFound

NAMES_SHOWN = 20


@contextmanager
def open_link(context: Context) -> Iterator[Link]:
    protocol = context.job.other.protocol  # of the broker that is not Plait
    try:
        link = _link_class(protocol)(context)
    except ModuleNotFoundError as error:
        raise MirrorError(f"{error.name} is not installed; run: pip install 'plait[mirror]'") from None
    with link.translating(), context.resources:  # `translating` converts the client library's errors
        link.connect()
        yield link


def survey(link: Link) -> list[Item]:
    """List the source's queues and topics, and the unfinished copies in Plait whose source is gone."""
    context = link.context
    items = link.survey()
    listed = {item.name for item in items}
    context.surveyed = listed
    for name, local in context.local.items():
        record = context.mirrored.get(local.name)
        if name in listed or record is None or record.stage == "finished":
            continue
        is_this_route = record.route.direction == context.job.direction and context.is_other_broker(record.route)
        if is_this_route and context.is_inbound and context.wants(name):
            items.append(Item(name, local.is_queue, local.partitions, record.identity, is_gone=True))
    return items


def first_survey(link: Link) -> list[Item]:
    """Like `survey`, but raises NotFound if an --only pattern matches nothing."""
    items = survey(link)
    if unmatched := link.context.unmatched:
        raise NotFound(f"--only {min(unmatched)!r} matches nothing at {link.context.source.url}")
    for pattern in sorted(link.context.unmatched_exclusions):
        link.context.notice(f"--exclude {pattern!r} matches nothing so far")
    tell_of_other_names(link.context)
    return items


def tell_of_other_names(context: Context) -> None:
    """On the way back, list the names with messages that the last survey has left out, and no pattern has."""
    if context.is_inbound:
        return
    job = context.job
    others = []
    for name in sorted(context.local.keys() - context.surveyed):
        is_chosen = not job.only or any(matches(name, pattern) for pattern in job.only)
        if not is_chosen or any(matches(name, pattern) for pattern in job.exclude):
            continue
        if count := sum(status.messages for status in context.inspect_queue(name)):
            others.append(f"{name} ({plural(count, 'message')})")
    if others:
        more = f" and {len(others) - NAMES_SHOWN:,} more" if len(others) > NAMES_SHOWN else ""
        context.notice(
            "these names stay in Plait, as they have another kind or origin (--only overrides the origin): "
            f"{', '.join(others[:NAMES_SHOWN])}{more}"
        )


def _link_class(protocol: str) -> type[Link]:
    if protocol == "kafka":
        from plait.tools.mirror.kafka.link import KafkaLink

        return KafkaLink
    if protocol == "amqp":
        from plait.tools.mirror.amqp.link import AmqpLink

        return AmqpLink
    if protocol == "redis":
        from plait.tools.mirror.redis.link import RedisLink

        return RedisLink
    from plait.tools.mirror.sqs.link import SqsLink

    return SqsLink
