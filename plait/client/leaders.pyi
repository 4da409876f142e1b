# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.publishing.leaders import *  # noqa: F403
