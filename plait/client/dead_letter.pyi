# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.settings import *  # noqa: F403
