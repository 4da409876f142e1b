# For type checkers, because `plait` does not export DeliveryOptions. See plait/moved_modules.py.
from plait.client.messages.delivery import *  # noqa: F403
