"""Which items each owner of a definitions file has applied (gateways/definitions/pruning.py).

A file for `plait apply` can name an owner, such as a team. Pruning then deletes the queues, users and other items
that this owner applied earlier and no longer lists.

An item is stored as a hash of its path of keys in the file, which keeps the table small.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from hashlib import sha256

import cbor2

from cluster.model.definition_commands import SetOwnedItems
from plait.wire.errors import BadRequest, LimitReached

OWNERS_MAX = 1_000
ITEMS_MAX = 500_000
"""Maximum items of all owners together."""
OWNER_CHARACTERS_MAX = 100
ID_BYTES = 8
PASSWORD_FILES = "(password files)"
"""A reserved owner, whose items are the passwords that files have set (gateways/definitions/password_files.py)."""


def item_id(place: Sequence[str]) -> bytes:
    """Hash an item's `place`, which is its path of keys in the file."""
    return sha256(cbor2.dumps(list(place))).digest()[:ID_BYTES]


def join_ids(ids: Iterable[bytes]) -> bytes:
    return b"".join(sorted(set(ids)))


def check_owner(owner: object) -> str:
    if not isinstance(owner, str) or not 0 < len(owner) <= OWNER_CHARACTERS_MAX:
        raise BadRequest(f"an owner is a name of 1 to {OWNER_CHARACTERS_MAX} characters, not {owner!r:.110}")
    return owner


class Owners:
    """The table of owned items. Only the catalogue modifies it."""

    def __init__(self) -> None:
        self.items: dict[str, bytes] = {}
        """By owner: the ids of its items, of ID_BYTES each, concatenated."""

    def all(self) -> Iterator[tuple[str, bytes]]:
        """Yield each owner with each of its ids."""
        for owner, ids in sorted(self.items.items()):
            for start in range(0, len(ids), ID_BYTES):
                yield owner, ids[start : start + ID_BYTES]

    def set(self, command: SetOwnedItems) -> bool:
        """Replace an owner's items. Return whether the state changed. Raises BadRequest or LimitReached."""
        owner = check_owner(command.owner)
        items = self.items | {owner: command.items}
        if not command.items:
            del items[owner]
        total_bytes = sum(len(ids) for ids in items.values())
        if len(items) > OWNERS_MAX or total_bytes > ITEMS_MAX * ID_BYTES:
            raise LimitReached(
                f"a cluster has at most {OWNERS_MAX:,} owners, with {ITEMS_MAX:,} items in all; prune some first",
                reason="owners",
            )
        is_changed = items != self.items
        self.items = items
        return is_changed
