# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.admin import *  # noqa: F403
