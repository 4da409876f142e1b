"""CreateTopics, DeleteTopics and CreatePartitions."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
