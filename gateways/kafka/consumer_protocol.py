"""Reads the topics and partitions in the member metadata and assignments of the "consumer" protocol type.

Every version starts with the same fields. The broker treats the rest, and data that does not parse, as opaque.
"""

from __future__ import annotations

from gateways.kafka.codec import Malformed, compile_decoder
from gateways.kafka.schema import parse_table

CONSUMER = "consumer"
_SUBSCRIPTION = """
    version int16
    topics []string
"""
_ASSIGNMENT = """
    version int16
    topics []
        name string
        partitions []int32
"""
_decode_subscription = compile_decoder(parse_table(_SUBSCRIPTION), 0, False)
_decode_assignment = compile_decoder(parse_table(_ASSIGNMENT), 0, False)


def subscribed_topics(metadata: bytes) -> list[str]:
    try:
        return list(_decode_subscription(memoryview(metadata), 0).topics)
    except Malformed:
        return []


def assigned_partitions(assignment: bytes) -> dict[str, list[int]]:
    try:
        return {each.name: list(each.partitions) for each in _decode_assignment(memoryview(assignment), 0).topics}
    except Malformed:
        return {}
