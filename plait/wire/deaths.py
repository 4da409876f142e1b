"""Compatibility alias of `plait.wire.dead_letters`."""

from plait.wire.dead_letters import *  # noqa: F403
