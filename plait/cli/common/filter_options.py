"""Which messages of a topic are wanted, as options of commands (docs/subscriptions.md)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from cyclopts import Group, Parameter

from plait.cli.common.options import header_pair
from plait.wire.filters import Filter

READING = Group("How a topic is read", sort_key=40)
WANTED = Group("Which messages (topics only)", sort_key=50)


@Parameter(name="*", group=WANTED)
@dataclass(frozen=True)
class Wanted:
    """Of `plait consume` and `plait subscription create`."""

    header: Annotated[
        list[str] | None,
        Parameter(negative="", help="Only with this header, as NAME=VALUE; may be given again: all must match."),
    ] = None
    pattern: Annotated[
        str, Parameter(help="Only with a key like this: words between dots, * is one of them, # any number.")
    ] = ""
    pattern_header: Annotated[str, Parameter(help="The pattern is about this header instead of the key.")] = ""

    def filter(self) -> Filter | None:
        """What they ask for; None: everything. Raises ValueError, SettingInvalid."""
        pairs = dict(header_pair(each) for each in self.header or ())
        if self.pattern_header and not self.pattern:
            raise ValueError("--pattern-header says what --pattern is about: give that, too")
        if not pairs and not self.pattern:
            return None
        return Filter(pairs, pattern=self.pattern, header=self.pattern_header)


@Parameter(name="*", group=READING)
@dataclass(frozen=True)
class Reading:
    """Of `plait consume`: how a topic is read."""

    subscription: Annotated[
        str | None, Parameter(help="Go on where this subscription was, and remember where it got to.")
    ] = None
    from_: Annotated[
        str | None,
        Parameter(
            name="--from",
            help="beginning, end, an offset, or a time such as 2026-01-31T12:00:00Z. Default beginning.",
        ),
    ] = None
    shared: Annotated[
        bool,
        Parameter(
            negative="", help="The subscription is shared: consumed like a queue, each message acknowledged."
        ),
    ] = False
    passing: Annotated[
        bool, Parameter(negative="", help="With --shared, if there is none yet: it goes with its last consumer.")
    ] = False
    group: Annotated[
        bool,
        Parameter(
            negative="",
            help="Share the subscription's partitions with all that read it with --group; implies --follow.",
        ),
    ] = False
    partition: Annotated[int | None, Parameter(help="Only this partition.")] = None
    nearest: Annotated[
        bool,
        Parameter(
            negative="",
            help="What the broker that is asked has itself, if it has a replica, however far behind the leader.",
        ),
    ] = False

    def check(self) -> None:
        """Raises ValueError for what does not go together."""
        if self.subscription is not None and self.partition is not None:
            raise ValueError("a subscription reads all partitions: leave out --partition or --subscription")
        if (self.group or self.shared) and self.subscription is None:
            raise ValueError("--group and --shared are for a subscription: name it with --subscription")
        if self.passing and not self.shared:
            raise ValueError("--passing is for a shared subscription: say --shared, too")
        if self.group and self.shared:
            raise ValueError("a shared subscription needs no group: leave out --group or --shared")
