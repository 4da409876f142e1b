"""Decides which items `--prune` may delete, and records which items a file with an `owner` has applied.

An item's *place* is its path in the file, such as ("exchanges", "logs"). Its *section* is the map or list that
holds it, here ("exchanges",). Bindings are nested in their source exchange, which is their *parent*.

An item is *unlisted* only if all of these hold:

1. The file does not list it, and no other owner's file does.
2. It is within the file's reach. A file with an owner reaches what that owner has applied before. Any other file
   reaches the sections that it has.
3. It does not come and go with its clients.

Users and namespaces can be unlisted, but are never deleted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from cluster.catalogue.owners import item_id, join_ids
from cluster.model.definition_commands import SetOwnedItems
from gateways.definitions.document import Document
from gateways.definitions.export import Items
from gateways.definitions.places import Place
from gateways.definitions.state import State
from plait.wire.backup.entries import Entry, ExchangeEntry, PolicyEntry
from plait.wire.native.requests.exchanges import PREDECLARED

_REMOVAL_ORDER = (
    "bindings",
    "subscriptions",
    "policies",
    "operator_policies",
    "exchanges",
    "queues",
    "topics",
    "groups",
    "quotas",
    "user_quotas",
    "issuers",
    "settings",
)


class Ownership:
    """The owners of the items before the change."""

    def __init__(self, state: State, document: Document) -> None:
        self._document = document
        self._owners: defaultdict[bytes, list[str]] = defaultdict(list)
        for owner, item in state.tables.owners.all():
            self._owners[item].append(owner)

    def is_own(self, place: Place) -> bool:
        return self._document.owner in self._owners_of(place)

    def other_owners(self, place: Place) -> list[str]:
        return [owner for owner in self._owners_of(place) if owner != self._document.owner]

    def record(self, existing: Iterable[Place]) -> SetOwnedItems:
        """Return the command that records the owner's items.

        These are the items that its file lists, and the existing ones that only it owns, for a later prune to
        delete.
        """
        places = [place for body_by_place in self._document.items.values() for place in body_by_place]
        places += [place for place in existing if self._owners_of(place) == [self._document.owner]]
        return SetOwnedItems(self._document.owner, join_ids(map(item_id, places)))

    def _owners_of(self, place: Place) -> list[str]:
        if not self._owners:
            return []
        return self._owners.get(item_id(place), [])


def find_unlisted(state: State, items: Items, document: Document, ownership: Ownership) -> list[Place]:
    used_exchanges = {(binding.host, binding.source) for binding in state.temporary_bindings()}

    def belongs_to_clients(entry: Entry) -> bool:
        """Return whether an item comes and goes with its clients.

        That includes an exchange to which a temporary queue is bound. Frameworks such as Celery declare such
        exchanges themselves, and stop working if they are deleted.
        """
        if isinstance(entry, ExchangeEntry):
            return not entry.durable or (entry.host, entry.name) in used_exchanges
        return state.is_temporary(entry)

    def is_within_reach(place: Place) -> bool:
        if document.owner:
            return ownership.is_own(place)
        if place.kind == "bindings" and place.parent.name in PREDECLARED and not document.lists(place.parent):
            # A file need not list a built-in exchange, such as amq.topic. If it leaves one out, but has an
            # `exchanges` section, it still reaches that exchange's bindings.
            return place.parent.section in document.sections
        return place.section in document.sections

    unlisted = []
    for place, item in items.items():
        if document.lists(place) or ownership.other_owners(place):
            continue
        if is_within_reach(place) and not belongs_to_clients(item.entry):
            unlisted.append(place)
    return unlisted


def in_removal_order(places: Iterable[Place], items: Items) -> list[Place]:
    """Sort items into the order of their deletion, leaving out users, namespaces and permissions."""

    def rank(place: Place) -> tuple[int, int]:
        """Order by kind, and policies by rising priority.

        If a policy of high priority went first, one of lower priority would briefly apply in its place.
        """
        entry = items[place].entry
        priority = entry.priority if isinstance(entry, PolicyEntry) else 0
        return _REMOVAL_ORDER.index(place.kind), priority

    return sorted((place for place in places if place.kind in _REMOVAL_ORDER), key=rank)
