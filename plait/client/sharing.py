"""Compatibility alias of `plait.client.shared_subscription`."""

from plait.client.shared_subscription import *  # noqa: F403
from plait.client.shared_subscription import SubscriptionAdmin

HasSubscriptions = SubscriptionAdmin
