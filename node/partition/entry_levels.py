"""The feature levels of a partition's log entries (see node/records/entries.py for their formats)."""

from __future__ import annotations

import cbor2

from cluster.model.features import LEVEL_11
from cluster.model.level_rules import PLAIN, UNDECLARED, Each, Kind, Kinds, Record, Row, level_of, tuple_row
from node.delivery.attributes import RecordAttributes
from node.records import entries
from node.records.redis.stream_ids import Stamp, Trim
from node.state.commands.table import COMMAND_LEVELS
from replication.machine.interface import Proposal

_ATTRIBUTES = tuple_row(RecordAttributes, job=LEVEL_11)
_STAMP = tuple_row(Stamp, trims=Record(tuple[int, Trim]), program=LEVEL_11)
BATCH_FLAGS = Kinds(
    {
        entries.HAS_ATTRIBUTES: Kind("HAS_ATTRIBUTES", PLAIN, Row({"attributes": Each(_ATTRIBUTES)})),
        entries.HAS_STAMP: Kind("HAS_STAMP", PLAIN, Row({"stamp": _STAMP})),
        entries.KEEPS_SENDERS: Kind("KEEPS_SENDERS", PLAIN, Row({})),
        entries.HAS_PRODUCERS: Kind("HAS_PRODUCERS", PLAIN, Row({})),
        entries.KEEPS_PRODUCERS: Kind("KEEPS_PRODUCERS", PLAIN, Row({})),
        entries.DEDUPLICATES_ANYWHERE: Kind("DEDUPLICATES_ANYWHERE", LEVEL_11, Row({})),
        entries.HAS_OUTCOMES: Kind("HAS_OUTCOMES", LEVEL_11, Row({})),
    }
)
BATCH_VERSIONS = Kinds(
    {
        entries.VERSION: Kind("batch VERSION", PLAIN, Row({})),
        entries.VERSION_ATTRIBUTES: Kind("batch VERSION_ATTRIBUTES", PLAIN, Row({})),
        entries.VERSION_PRODUCERS: Kind("batch VERSION_PRODUCERS", PLAIN, Row({})),
    }
)
_COMMAND_ENTRY = Row({"log_time_ms": PLAIN, "commands": Each(COMMAND_LEVELS)})
COMMAND_VERSIONS = Kinds(
    {
        entries.VERSION: Kind("commands VERSION", PLAIN, _COMMAND_ENTRY),
        entries.VERSION_DISCARDS: Kind("commands VERSION_DISCARDS", PLAIN, _COMMAND_ENTRY),
    }
)
_FLAG_BITS = [1 << position for position in range(8)]


def entry_level(proposal: Proposal) -> int:
    """Return the feature level that an entry needs, judged by the bytes that would enter the log."""
    if proposal.kind == entries.KIND_COMMANDS:
        return level_of(COMMAND_VERSIONS, cbor2.loads(proposal.payload))
    if proposal.kind != entries.KIND_BATCH:
        return UNDECLARED
    envelope = entries.read_envelope(proposal.payload)
    levels = [level_of(BATCH_VERSIONS, [envelope.version])]
    levels += [level_of(BATCH_FLAGS, [flag]) for flag in _FLAG_BITS if envelope.flags & flag]
    if attributes := entries.read_attributes(proposal.payload):
        # A batch may have thousands. A greater value never needs a lower level, so each field's greatest decides.
        greatest = [max(values) for values in zip(*attributes, strict=True)]
        levels.append(level_of(_ATTRIBUTES, entries.without_unset_fields(RecordAttributes(*greatest))))
    if stamp := entries.read_stamp(proposal.payload):
        levels.append(level_of(_STAMP, cbor2.loads(stamp)))
    return max(levels)
