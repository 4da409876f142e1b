"""Compatibility alias of `plait.config.settings`."""

from plait.config.settings import *  # noqa: F403
