"""Actions that create, list, configure and delete queues."""

from __future__ import annotations

from gateways.sqs.request import Handlers

HANDLERS: Handlers = {}
