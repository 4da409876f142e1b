# For type checkers, because `plait` does not export ClientEnvironment. See plait/moved_modules.py.
from plait.client.network.environment import *  # noqa: F403
