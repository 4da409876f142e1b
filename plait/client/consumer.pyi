# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.consumer import *  # noqa: F403
