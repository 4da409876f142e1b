# An old module name, for type checkers. See plait/moved_modules.py.
from plait.wire.headers.dead_letters import *  # noqa: F403
