"""Compatibility alias of `plait.client.queue_admin`."""

from plait.client.queue_admin import *  # noqa: F403
from plait.client.queue_admin import REDRIVE_POLL_S

REDRIVE_LOOK_S = REDRIVE_POLL_S
