"""Actions that send, receive and delete messages."""

from __future__ import annotations

from gateways.sqs import receive, send, settle
from gateways.sqs.request import Handlers

HANDLERS: Handlers = {**send.HANDLERS, **receive.HANDLERS, **settle.HANDLERS}
