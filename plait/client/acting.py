"""Compatibility alias of `plait.client.queue_admin`."""

from plait.client.queue_admin import *  # noqa: F403
