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
"""Of a string's name. A stream has the lower limit of a topic."""
_ENCODED = re.compile(r"(.*)%db([0-9]{1,2})", re.DOTALL)
_ESCAPED = re.compile(r"[%\x00-\x1f\udc80-\udcff]|(?<=^plait)\.")
_KEY_BYTES_READ = NAME_BYTES_MAX + 1
"""A longer key is cut to this size, at which its name is still too long to exist."""


def name_of(database: int, key: bytes) -> str:
    """Return a key's name. If that is too long, nothing can be created under it."""
    return _name_of(database, key[:_KEY_BYTES_READ])


def key_of(name: str) -> tuple[int, bytes | None]:
    """Return the database and the key that have a name. The key is None if no key has it."""
    encoded = _ENCODED.fullmatch(name)
    database, key = (int(encoded[2]), unquote_to_bytes(encoded[1])) if encoded else (0, name.encode())
    return database, key if name_of(database, key) == name else None


@lru_cache(maxsize=4_096)
def _name_of(database: int, key: bytes) -> str:
    text = key.decode(errors="surrogateescape")
    if database == 0 and not _ENCODED.fullmatch(text):
        try:
            return check_resource_name("topic", text)
        except NameInvalid:
            pass
    return _ESCAPED.sub(lambda match: f"%{ord(match[0]) & 0xFF:02X}", text) + f"%db{database}"
