"""The SNS actions."""

from __future__ import annotations

from gateways.sqs.request import Handlers

HANDLERS: Handlers = {}
