# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.browse import *  # noqa: F403
