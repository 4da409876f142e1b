# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.queues.admin import *  # noqa: F403
from plait.client.queues.admin import REDRIVE_POLL_S

REDRIVE_LOOK_S = REDRIVE_POLL_S
