"""Variants of the topic commands that spread new partitions evenly (cluster/placement/spread.py).

Each replica of the catalogue computes a placement itself. If the feature level alone chose the algorithm, an older
version that is started by mistake would place the partitions elsewhere, and could store that in a snapshot. These
commands have new numbers, so such a version stops at them instead.
"""

from __future__ import annotations

from msgspec.structs import astuple

from cluster.model.command_table import CATALOGUE, command
from cluster.model.commands import Command, CreateLocalTopic, CreateTopic, ResizeTopic, RestoreTopic


@command(CATALOGUE, 433, since=9)
class ResizeSpreadTopic(ResizeTopic, frozen=True):
    pass


@command(CATALOGUE, 434, since=9)
class RestoreSpreadTopic(RestoreTopic, frozen=True):
    pass


def is_spread(given: Command) -> bool:
    return isinstance(given, CreateLocalTopic | ResizeSpreadTopic | RestoreSpreadTopic)


def spread(given: Command) -> Command:
    """Return the form that spreads the topic. Other commands stay as they are."""
    match given:
        case RestoreTopic():
            return RestoreSpreadTopic(*astuple(given))
        case CreateTopic():  # its spreading variant is CreateLocalTopic without a `home` host
            return CreateLocalTopic(*astuple(given))
        case ResizeTopic():
            return ResizeSpreadTopic(*astuple(given))
    return given
