# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.publishing.producer import *  # noqa: F403
