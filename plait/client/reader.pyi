# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.topics.reader import *  # noqa: F403
