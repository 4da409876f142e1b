# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.topics.subscription import *  # noqa: F403
