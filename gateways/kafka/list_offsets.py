"""ListOffsets, OffsetForLeaderEpoch and DeleteRecords."""

from gateways.kafka.session import Handlers

HANDLERS: Handlers = {}
