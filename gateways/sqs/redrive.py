"""Actions on dead-letter queues and message move tasks."""

from __future__ import annotations

from gateways.sqs.request import Handlers

HANDLERS: Handlers = {}
