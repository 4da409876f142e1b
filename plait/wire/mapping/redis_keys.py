"""The one-to-one mapping between Redis keys and names of topics and strings.

In database 0, a key that is a valid topic name is that name. Any other key is percent-encoded and gets the suffix
`%db<number>`. A suffix, unlike a prefix, lets a permission pattern such as `orders.*` cover all databases.
"""

from __future__ import annotations

import re
from functools import lru_cache
from urllib.parse import unquote_to_bytes

from plait.wire.errors import NameInvalid
from plait.wire.resource_names import check_resource_name

NAME_BYTES_MAX = 1_024
"""The limit for the name of a Redis string. A stream has the lower limit of a topic's name."""
_ENCODED = re.compile(r"(.*)%db([0-9]{1,2})", re.DOTALL)
_ESCAPED = re.compile(r"[%\x00-\x1f\udc80-\udcff]|(?<=^plait)\.")
"""What is percent-encoded: `%`, control characters, invalid UTF-8, and the dot of a leading `plait.`."""
_KEY_BYTES_READ = NAME_BYTES_MAX + 1
"""A longer key is cut to this size, at which its name is still too long to exist."""


def name_of(database: int, key: bytes) -> str:
    """Return a key's name. If that is too long, nothing can be created under it."""
    return _name_of(database, key[:_KEY_BYTES_READ])


def key_of(name: str) -> tuple[int, bytes | None]:
    """Reverse `name_of`: return the database and the key. The key is None if no key maps to this name."""
    encoded = _ENCODED.fullmatch(name)
    if encoded:
        database = int(encoded[2])
        key = unquote_to_bytes(encoded[1])
    else:
        database = 0
        key = name.encode()
    if name_of(database, key) != name:
        return database, None
    return database, key


@lru_cache(maxsize=4_096)
def _name_of(database: int, key: bytes) -> str:
    text = key.decode(errors="surrogateescape")
    if database == 0 and not _ENCODED.fullmatch(text):
        try:
            return check_resource_name("topic", text)
        except NameInvalid:
            pass
    # `& 0xFF` turns a surrogate escape back into the byte that it stands for.
    return _ESCAPED.sub(lambda match: f"%{ord(match[0]) & 0xFF:02X}", text) + f"%db{database}"
