# An old module name, for type checkers. See plait/moved_modules.py.
from plait.wire.batch.records import *  # noqa: F403
