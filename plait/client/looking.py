"""Compatibility alias of `plait.client.browse`."""

from plait.client.browse import *  # noqa: F403
from plait.client.browse import Browsable

Looking = Browsable
