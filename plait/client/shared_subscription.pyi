# For type checkers, because `plait` does not export SharedOptions. See plait/moved_modules.py.
from plait.client.topics.shared_subscription import *  # noqa: F403
