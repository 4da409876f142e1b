# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.replies import *  # noqa: F403
