"""Flag groups for reading and filtering a topic."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from cyclopts import Group, Parameter

from plait.cli.common.completers import SubscriptionName
from plait.cli.common.options import parse_header
from plait.wire.filters import Filter

READ_GROUP = Group("Reading (topics only)", sort_key=40)
FILTER_GROUP = Group("Filters (topics only)", sort_key=50)


@Parameter(name="*", group=FILTER_GROUP)
@dataclass(frozen=True)
class FilterFlags:
    """Message filters of `plait consume` and `plait subscription create`."""

    header: Annotated[
        list[str] | None,
        Parameter(
            negative="",
            metavar="NAME=VALUE",
            help="Only messages with this header, as NAME=VALUE. Repeatable; all must match.",
        ),
    ] = None
    pattern: Annotated[
        str, Parameter(help="Only keys matching this dot-separated pattern: * matches one word, # zero or more.")
    ] = ""
    pattern_header: Annotated[str, Parameter(help="Match --pattern against this header instead of the key.")] = ""

    def filter(self) -> Filter | None:
        """Build the filter, or return None if no flag is set. Raises ValueError or SettingInvalid."""
        pairs = dict(parse_header(each) for each in self.header or ())
        if self.pattern_header and not self.pattern:
            raise ValueError("--pattern-header requires --pattern")
        if not pairs and not self.pattern:
            return None
        return Filter(pairs, pattern=self.pattern, header=self.pattern_header)


@Parameter(name="*", group=READ_GROUP)
@dataclass(frozen=True)
class ReadFlags:
    """Flags of `plait consume` that select how a topic is read."""

    subscription: Annotated[
        SubscriptionName | None,
        Parameter(help="Resume from this subscription and save progress to it. Joins it if it is a shared one."),
    ] = None
    from_: Annotated[
        str | None,
        Parameter(
            name="--from",
            metavar="POSITION",
            help="Start at: earliest (default), latest, an offset, an age (1h) or a time (2026-01-31T12:00:00Z).",
        ),
    ] = None
    shared: Annotated[
        bool,
        Parameter(
            negative="",
            help="Share --subscription with competing consumers, which acknowledge each message as on a queue.",
        ),
    ] = False
    ephemeral: Annotated[
        bool,
        Parameter(
            negative="", help="If --shared creates the subscription, delete it when its last consumer leaves."
        ),
    ] = False
    group: Annotated[
        bool,
        Parameter(
            negative="",
            help="Join the subscription's consumer group, which divides the partitions. Implies --follow.",
        ),
    ] = False
    partition: Annotated[int | None, Parameter(help="Read only this partition.")] = None
    nearest: Annotated[
        bool,
        Parameter(
            negative="",
            help="Read from the connected node's replica, if any, even if it lags behind the leader.",
        ),
    ] = False

    def check(self) -> None:
        """Raise ValueError if the flags conflict."""
        if self.subscription is not None and self.partition is not None:
            raise ValueError("a subscription reads all partitions; remove --partition or --subscription")
        if (self.group or self.shared) and self.subscription is None:
            raise ValueError("--group and --shared require --subscription")
        if self.ephemeral and not self.shared:
            raise ValueError("--ephemeral requires --shared")
        if self.group and self.shared:
            raise ValueError("--group and --shared cannot be combined; remove one")
