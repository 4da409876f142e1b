# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.receive import *  # noqa: F403
