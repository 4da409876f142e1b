"""The server's codecs and positional layouts. No other compatibility test imports server modules.

After a rename, update the imports and attribute names here. The string keys and the fixtures stay as they are.
"""

from __future__ import annotations

import inspect

from cluster.catalogue import command_features  # noqa: F401 - it registers all of the catalogue's commands
from cluster.consumer_groups import commands as group_commands
from cluster.model import commands, features
from cluster.model.nodes import Node
from cluster.transactions import commands as transaction_commands
from cluster.transactions.table import Decision, Outcome
from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import DeliveryRules, Pending
from node.rpc.registry import RPC_TYPES
from node.state.commands.declaration import DECLARATIONS
from plait.wire.native.frames import FrameReader
from plait.wire.native.parser import REQUESTS
from replication.peers import codec, protocol
from tests.partition_commands import Command

FEATURES = features.FEATURES


def field_orders() -> dict[str, list[str]]:
    """Return the fields of everything that is stored or sent by position, keyed by its tag."""
    tables = {
        "catalogue command": commands.CATALOGUE.kinds,
        "group command": group_commands.GROUP_COMMANDS.kinds,
        "transaction command": transaction_commands.TRANSACTION_COMMANDS.kinds,
        "rpc": RPC_TYPES,
        "raft message": dict(enumerate(codec.KINDS, 1)),
        "client request": {tag: layout.kind for tag, layout in REQUESTS.items()},
        "row": {
            "node": Node,
            "record attributes": RecordAttributes,
            "delivery rules": DeliveryRules,
            "outcome": Outcome,
        },
    }
    declared = [each for each in Command if each in DECLARATIONS]
    found = {"partition command tags": _names_by_tag({each.value: each.name for each in declared})}
    for name, table in tables.items():
        found |= {f"{name} {tag}": list(inspect.signature(cls).parameters) for tag, cls in table.items()}
        if name != "row":
            found[f"{name} tags"] = _names_by_tag({tag: cls.__name__ for tag, cls in table.items()})
    for tag, layout in REQUESTS.items():  # the correlation id is first on the wire, and last in the signature
        found[f"client request {tag}"] = [name for name, _ in layout.checks]
    return found | {f"partition command {each.value}": [] for each in declared}


def _names_by_tag(names: dict[int, str]) -> list[str]:
    return [names.get(tag, str(tag)) for tag in range(max(names) + 1)]


def field_names() -> dict[str, list[str]]:
    """Return the fields that clients receive by name."""
    return {"pending lease": list(Pending._fields), "transaction decision": list(Decision._fields)}


def reencode_frame(frame: bytes) -> bytes:
    """Decode a handshake or control frame into the server's objects and encode those again."""
    reader = FrameReader()
    reader.feed(frame)
    ((head, payload),) = reader.frames()
    if not payload:
        read = protocol.read_hello if head[0] == protocol.HELLO else protocol.read_welcome
        return protocol.encode_handshake(read(head).to_header())
    kind, (heartbeat, *rows), raw = protocol.unseal(head, payload)
    parts = []
    rows = [codec.encode_message(group, message, parts) for group, message in codec.decode_messages(rows, raw)]
    return bytes(protocol.seal(kind, [heartbeat, *rows], parts))


def reencode_request(tag: int, fields: list, payload: bytes) -> tuple[list, bytes]:
    fields, parts = RPC_TYPES[tag].decode_request(fields, memoryview(payload)).encode_request()
    return fields, b"".join(parts)


def reencode_response(tag: int, fields: list, payload: bytes) -> tuple[list, bytes]:
    fields, parts = RPC_TYPES[tag].encode_response(RPC_TYPES[tag].decode_response(fields, memoryview(payload)))
    return fields, b"".join(parts)
