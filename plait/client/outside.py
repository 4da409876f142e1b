"""Compatibility alias of `plait.client.environment`."""

from plait.client.environment import *  # noqa: F403
