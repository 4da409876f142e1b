# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.topics.shared_subscription import *  # noqa: F403
from plait.client.topics.shared_subscription import SubscriptionAdmin

HasSubscriptions = SubscriptionAdmin
