# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.messages.delivery import *  # noqa: F403
