"""The handlers of SNS's actions."""

from __future__ import annotations

from gateways.sqs.request import Handlers
from gateways.sqs.sns import publish, subscriptions, tags, topics

HANDLERS: Handlers = {**topics.HANDLERS, **subscriptions.HANDLERS, **publish.HANDLERS, **tags.HANDLERS}
