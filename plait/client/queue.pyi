# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.queue import *  # noqa: F403
