# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.topics.group import *  # noqa: F403
