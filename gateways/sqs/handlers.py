"""The handlers of all actions, by service."""

from __future__ import annotations

from gateways.sqs import messages, queues, redrive
from gateways.sqs.errors import SNS, SQS
from gateways.sqs.request import Handlers
from gateways.sqs.sns import handlers as sns

HANDLERS: dict[str, Handlers] = {
    SQS: {
        **queues.HANDLERS,
        **messages.HANDLERS,
        **redrive.HANDLERS,
    },
    SNS: sns.HANDLERS,
}
