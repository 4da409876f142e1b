"""OffsetCommit, OffsetFetch and OffsetDelete."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
