"""Pending."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
