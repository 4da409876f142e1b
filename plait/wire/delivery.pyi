# An old module name, for type checkers. See plait/moved_modules.py.
from plait.wire.headers.delivery import *  # noqa: F403
