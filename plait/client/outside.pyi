# An old module name, for type checkers. See plait/moved_modules.py.
from plait.client.network.environment import *  # noqa: F403
from plait.client.network.environment import ClientEnvironment

Outside = ClientEnvironment
