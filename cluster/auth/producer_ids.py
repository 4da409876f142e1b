"""Producer ids that name their user, so that any node can check a batch without a lookup.

Such an id is the bits 001, 21 bits of a hash of the user's name, and 40 bits of the allocated id. Ids of clients
that gave no name, and of earlier versions, are below 2**53 and belong to no user.
"""

from __future__ import annotations

from hashlib import sha256

SERIAL_BITS = 40
_HASH_BITS = 21


def owner_tag(user: str) -> int:
    """Return the first 24 bits of a user's producer ids."""
    return 1 << _HASH_BITS | int.from_bytes(sha256(user.encode()).digest()) % (1 << _HASH_BITS)


def bind_producer_id(allocated: int, user: str) -> int:
    return owner_tag(user) << SERIAL_BITS | allocated % (1 << SERIAL_BITS) if user else allocated


def is_foreign(producer_id: int, tag: int) -> bool:
    """Return whether an id is not one of the user with `tag`. A negative one stands for no id."""
    return producer_id >= 0 and producer_id >> SERIAL_BITS != tag


def replaces(offered: int, held: int) -> bool:
    """Return whether a transactional id must take the offered producer id, because its user has changed."""
    return offered >> SERIAL_BITS >> _HASH_BITS == 1 and offered >> SERIAL_BITS != held >> SERIAL_BITS
