"""Which names a topic, queue, subscription, group or transaction may have.

A "pinned name" is NAME@CLUSTER_ID:TOPIC_ID. Clients send it so that a request fails if the topic was recreated.
"""

import re

from plait.wire.errors import NameInvalid
from plait.wire.names import NAME_BYTES_MAX
from plait.wire.native.pinning import parse_pinned

RESERVED_CHARACTER = "\x1f"
"""No name from a client may contain this, so the broker can use it to escape or join names in its own keys.

Such internal names can appear in dead-letter headers, redrive targets, pinned names and coordinator keys, within
`QUALIFIED_NAME_BYTES_MAX`.
"""
NAMESPACE_CHARACTERS_MAX = 40
INTERNAL_PREFIX = "plait."
"""Name prefix of internal topics, which users cannot create or delete."""

_NAMESPACE_PREFIX = re.compile(rf"[A-Za-z0-9_-]{{1,{NAMESPACE_CHARACTERS_MAX}}}\.")
_FORBIDDEN = re.compile(rf"[\x00{RESERVED_CHARACTER}\ud800-\udfff]")


def check_resource_name(kind: str, name: str) -> str:
    if not isinstance(name, str) or not name:
        raise NameInvalid(f"a {kind} needs a name that is a string of 1 to {NAME_BYTES_MAX} bytes in UTF-8")
    if forbidden := _FORBIDDEN.search(name):
        raise NameInvalid(f"{kind} name {name[:100]!r} contains {forbidden[0]!r}; remove that character")
    prefix = _NAMESPACE_PREFIX.match(name)
    size_bytes = len(name.encode()) - (prefix.end() if prefix else 0)
    if size_bytes > NAME_BYTES_MAX:
        raise NameInvalid(
            f"{kind} name {name[:60]!r}... has {size_bytes} bytes in UTF-8, not counting a namespace: "
            f"at most {NAME_BYTES_MAX} are allowed"
        )
    if parse_pinned(name) is not None:
        raise NameInvalid(
            f"{kind} name {name!r} ends like a pinned name ('@', 16 hexadecimal digits, ':' and a number); "
            "choose another one"
        )
    if name in (".", ".."):
        raise NameInvalid(f"{kind} name {name!r} is a special directory name; choose another one")
    if name.startswith(INTERNAL_PREFIX):
        raise NameInvalid(f"{kind} name {name!r}: names that begin with {INTERNAL_PREFIX!r} are reserved")
    return name
