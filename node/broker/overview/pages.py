"""The overview as pages of uniform rows, for native clients such as `plait top`."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec import Struct

from node.broker.overview.results import Destination, Group, Overview, Subscription, stable_kind
from node.broker.results import Stuck

PAGE_ROWS = 500


class Row(Struct, frozen=True):
    """A queue, topic, subscription or consumer group. A figure is None if it is unknown or does not apply."""

    kind: str
    name: str
    topic: str | None
    published: int | None
    acked: int | None
    backlog: int | None
    leased: int | None
    consumers: int | None
    oldest_age_ms: int | None
    stuck: list[Stuck]


class Page(Struct, frozen=True):
    time_ms: int
    rows: list[Row]
    more: bool


def page_of(overview: Overview, kind: str, offset: int) -> Page:
    """Return the rows of one kind, or with "" of all kinds, from `offset` on."""
    selected = (each for each in _entries(overview) if kind in ("", each[0]))
    found = list(islice(selected, offset, offset + PAGE_ROWS + 1))
    return Page(overview.time_ms, [_row(*each) for each in found[:PAGE_ROWS]], len(found) > PAGE_ROWS)


def _entries(overview: Overview) -> Iterator[tuple[str, Destination | Subscription | Group, str | None]]:
    for each in overview.destinations:
        yield each.kind, each, None
        for subscription in each.subscriptions:
            yield stable_kind(subscription.kind), subscription, each.name
    for group in overview.groups:
        yield "group", group, None


def _row(kind: str, found: Destination | Subscription | Group, topic: str | None) -> Row:
    if isinstance(found, Group):
        return Row(kind, found.name, None, None, None, found.lag, None, found.members, None, found.stuck)
    published = found.published if isinstance(found, Destination) else None
    figures = found.acked, found.backlog, found.leased, found.consumers, found.oldest_age_ms
    return Row(kind, found.name, topic, published, *figures, found.stuck)
