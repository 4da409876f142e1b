"""Where an item stands in a definitions file, and which name it has in the cluster's metadata (the catalogue).

A file nests *sections* and *items*. In the place ("exchanges", "events", "bindings", "b"):

- the item's `name` is "b", and its `kind` is "bindings";
- its `section` is ("exchanges", "events", "bindings");
- its `parent` is the item ("exchanges", "events").
"""

from __future__ import annotations

from typing import NamedTuple

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from node.broker.namespace import Namespace

ABSOLUTE = "::"
"""Marks a name that is not relative to its item's namespace. Administrators can refer across namespaces."""
EVERY_USER = "*"


class Place(tuple[str, ...]):
    """The path to an item or a section, such as ("namespaces", "shop", "queues", "orders")."""

    __slots__ = ()

    @classmethod
    def of(cls, *keys: str, namespace: str = "") -> Place:
        if namespace:
            return cls(("namespaces", namespace, *keys))
        return cls(keys)

    def child(self, *keys: str) -> Place:
        return Place((*self, *keys))

    @property
    def name(self) -> str:
        return self[-1]

    @property
    def kind(self) -> str:
        """The name of the item's section."""
        return self[-2]

    @property
    def section(self) -> Place:
        return Place(self[:-1])

    @property
    def parent(self) -> Place:
        """The item that contains this one, such as a binding's exchange."""
        return Place(self[:-2])

    @property
    def namespace(self) -> str:
        return self[1] if self[0] == "namespaces" else ""

    @property
    def user(self) -> str:
        """The user of a permission or a quota. The file's "*" becomes "", as the catalogue stores it."""
        return "" if self.name == EVERY_USER else self.name

    def __str__(self) -> str:
        return "/".join(self)


class Note(NamedTuple):
    """An error, a risk or a warning."""

    place: Place
    message: str
    other_keys: tuple[str, ...] = ()
    """The queues that a note on dead letters names."""


class Names:
    """Translates between a file's names and the catalogue's keys, which include the namespace."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._vhosts = catalogue.definitions.vhosts
        self._views: dict[str, Namespace] = {}

    def view(self, namespace: str) -> Namespace:
        """Return the object that adds and removes a namespace's prefix. "" is the default namespace."""
        if namespace not in self._views:
            self._views[namespace] = Namespace(namespace, self._is_registered, qualified_names=False)
        return self._views[namespace]

    def key_at(self, place: Place) -> str:
        return self.view(place.namespace).qualify(place.name)

    def vhost_at(self, place: Place) -> str:
        return self._vhosts.name_of(place.namespace)

    def place_of(self, kind: str, key: str) -> Place:
        namespace, name = self.view("").owner(key)  # "shop.orders" gives ("shop", "orders"), in any view
        return Place.of(kind, name, namespace=namespace)

    def place_of_topic(self, topic: Topic) -> Place:
        return self.place_of(f"{topic.kind}s", topic.name)

    def place_of_subscription(self, topic_key: str, key: str) -> Place:
        topic = self.place_of("topics", topic_key)
        return topic.child("subscriptions", self.reference_to(topic.namespace, key))

    def place_in_vhost(self, vhost: str, *keys: str) -> Place:
        return Place.of(*keys, namespace=self._vhosts.namespace_of(vhost))

    def reference_to(self, namespace: str, key: str) -> str:
        """Return how an item in `namespace` refers to `key`: by its short name if it can, or else as "::key"."""
        view = self.view(namespace)
        name = view.unqualify(key)
        # A short name that itself starts with "::" would be misread as an absolute one.
        if view.has(key) and not name.startswith(ABSOLUTE):
            return name
        return ABSOLUTE + key

    def resolve(self, namespace: str, reference: str) -> str:
        """Invert `reference_to`."""
        if reference.startswith(ABSOLUTE):
            return reference.removeprefix(ABSOLUTE)
        return self.view(namespace).qualify(reference)

    def _is_registered(self, namespace: str) -> bool:
        return bool(namespace) and self._vhosts.of_namespace(namespace) is not None
