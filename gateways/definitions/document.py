"""Splits a parsed definitions file into items, and collects its errors.

A *place* is the path of keys to an item or section, such as ("namespaces", "shop", "queues", "orders"). That item
has the *kind* "queues", which is the name of its section. Its *body* is the value at that place.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from cluster.catalogue.owners import PASSWORD_FILES, check_owner
from gateways.definitions.places import Note, Place
from gateways.definitions.schema import IN_CLUSTER, IN_NAMESPACE, NESTED, Binding, Table, convert, unknown_key
from gateways.kafka.errors import KafkaError
from gateways.sqs.errors import AwsError
from plait.wire.errors import BadRequest, LimitReached, PlaitError

OWNER = Place.of("owner")


class Document:
    def __init__(self, parsed: object) -> None:
        self.items: defaultdict[str, dict[Place, Any]] = defaultdict(dict)
        """The bodies by kind and place, without their nested sections."""
        self.sections: set[Place] = set()
        self.owner = ""
        self.errors: list[Note] = []
        self._binding_positions: dict[Place, Place] = {}
        """Maps a binding's place, (..., "bindings", label), to that of its errors, (..., "bindings", index)."""
        with self.errors_at(Place()):
            self._add_top_level(parsed)

    def lists(self, place: Place) -> bool:
        """Return whether the file has an item at this place."""
        return place in self.items[place.kind]

    def has_error_at(self, place: Place) -> bool:
        return any(error.place == place for error in self.errors)

    @contextmanager
    def errors_at(self, place: Place) -> Iterator[None]:
        """Catch an error that the `with` block raises, and add it to `errors` as a mistake at `place`.

        A temporary error of the cluster is raised instead, so that the client retries. LimitReached always counts
        as a mistake in the file.
        """
        try:
            yield
        except (PlaitError, KafkaError, AwsError) as error:
            if isinstance(error, PlaitError) and error.retriable and not isinstance(error, LimitReached):
                raise
            self.errors.append(Note(self._binding_positions.get(place, place), error.message))

    def _add_top_level(self, parsed: object) -> None:
        kinds = IN_NAMESPACE + IN_CLUSTER
        rest = self._add_sections(Place(), parsed, kinds)
        if OWNER.name in rest:
            with self.errors_at(OWNER):
                self.owner = check_owner(rest.pop(OWNER.name))
            if self.owner == PASSWORD_FILES:  # an owner name that Plait uses itself
                self.errors.append(Note(OWNER, "this name is reserved; choose another"))
        for key in rest:
            self.errors.append(Note(Place.of(key), unknown_key(key, (*kinds, OWNER.name))))
        for place in self.items["queues"]:
            if self.lists(place.parent.child("topics", place.name)):
                self.errors.append(Note(place, "a topic has the same name"))

    def _add_sections(self, place: Place, body: object, kinds: tuple[str, ...]) -> Table:
        """Add the items of these sections, and return the rest of the body."""
        rest = dict(convert(body, Table))
        for kind in kinds:
            items = rest.pop(kind, None)
            if items is None:
                continue
            section = place.child(kind)
            self.sections.add(section)
            with self.errors_at(section):
                if kind == "bindings":
                    self._add_bindings(section, items)
                else:
                    self._add_items(section, items)
        return rest

    def _add_items(self, section: Place, items: object) -> None:
        for name, body in convert(items, Table).items():
            place = section.child(name)
            with self.errors_at(place):
                if place.kind in NESTED:
                    self.items[place.kind][place] = self._add_sections(place, body, NESTED[place.kind])
                else:
                    self.items[place.kind][place] = body

    def _add_bindings(self, section: Place, items: object) -> None:
        """Add a list of bindings.

        A binding has no name, so its place ends with a label made from its destination, key and arguments. Its
        errors name its position in the list instead.
        """
        for index, body in enumerate(convert(items, list[Any])):
            position = section.child(str(index))
            with self.errors_at(position):
                place = section.child(convert(body, Binding).label)
                first_body = self.items["bindings"].setdefault(place, body)
                if first_body != body:
                    raise BadRequest("an earlier binding has the same destination, key and arguments")
                self._binding_positions[place] = position
