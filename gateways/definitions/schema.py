"""The structure of a definitions file (docs/reference/definitions.md)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from typing import Any, TypeVar

import msgspec
from msgspec import Struct

from gateways.kafka.errors import KafkaError
from gateways.sqs.errors import AwsError
from plait.config.values import parse_duration_ms, parse_size
from plait.wire.errors import BadRequest, LimitReached, PlaitError

T = TypeVar("T")
Table = dict[str, Any]
Place = tuple[str, ...]
"""The keys that lead to an item. It identifies the item, and all but its last key identify its section."""
EVERY_USER = "*"
IN_NAMESPACE = "queues", "topics", "exchanges", "policies", "operator_policies", "permissions", "quotas", "groups"
IN_CLUSTER = "settings", "users", "user_quotas", "issuers", "namespaces"
NESTED = {"namespaces": IN_NAMESPACE, "topics": ("subscriptions",), "exchanges": ("bindings",)}


class Body(Struct, forbid_unknown_fields=True, omit_defaults=True):
    pass


class Host(Body):
    vhost: str = ""
    description: str = ""
    tags: list[str] = []
    default_queue_type: str = "classic"
    protected_from_deletion: bool = False


class User(Body):
    tags: list[str] = []
    namespace: str = ""
    password_hash: str = ""
    """The CLI makes it from `password_file`."""


class Issuer(Body):
    url: str
    audience: str
    user_claim: str = "sub"
    users: list[tuple[str, str]] = []
    close_on_expiry: bool = True
    keys: list[Table] = []
    audience_claim: str = "aud"
    expand_claim: bool = False
    kubernetes: bool = False


class Permission(Body):
    configure: list[str] | str = []
    write: list[str] | str = []
    read: list[str] | str = []
    view: list[str] | str = []
    group: list[str] | str = []
    create: list[str] | str = []
    acls: list[str] | str = []


class Policy(Body):
    pattern: str
    definition: Table
    apply_to: str = "all"
    priority: int = 0


class Exchange(Body):
    type: str = ""
    durable: bool = True
    auto_delete: bool = False
    internal: bool = False
    arguments: Table = {}
    sns: Table | None = None


class Binding(Body):
    queue: str = ""
    exchange: str = ""
    routing_key: str | int = ""
    arguments: Table = {}
    sns: Table | None = None

    @property
    def label(self) -> str:
        """The last key of its place. The file has a list."""
        parts = [f"queue {self.queue!r}" if self.queue else f"exchange {self.exchange!r}"]
        parts += [f"key {str(self.routing_key)!r}"] if self.routing_key != "" else []
        parts += [repr(msgspec.to_builtins(self.arguments, order="sorted"))] if self.arguments else []
        return ", ".join(parts)


class Document:
    """A file's items by kind, and its errors."""

    def __init__(self, parsed: object) -> None:
        self.items: defaultdict[str, dict[Place, Any]] = defaultdict(dict)
        self.sections: set[Place] = set()
        self.errors: list[tuple[Place, str]] = []
        self._positions: dict[Place, Place] = {}
        with self.at(()):
            for key in self._split((), parsed, IN_NAMESPACE + IN_CLUSTER):
                self.errors.append(((key,), _unknown(key, IN_NAMESPACE + IN_CLUSTER)))

    @contextmanager
    def at(self, place: Place) -> Iterator[None]:
        """Record an error of the file. Raise a temporary one of the cluster, so that the client retries."""
        try:
            yield
        except (PlaitError, KafkaError, AwsError) as error:
            if isinstance(error, PlaitError) and error.retriable and not isinstance(error, LimitReached):
                raise
            self.errors.append((self._positions.get(place, place), error.message))

    def _split(self, place: Place, body: object, kinds: tuple[str, ...]) -> Table:
        """Add the items of these sections, and return the rest."""
        rest = dict(convert(body, Table))
        for kind in kinds:
            if (section := rest.pop(kind, None)) is not None:
                self.sections.add(here := (*place, kind))
                with self.at(here):
                    (self._add_bindings if kind == "bindings" else self._add)(here, section)
        return rest

    def _add(self, section: Place, items: object) -> None:
        nested = NESTED.get(section[-1])
        for name, body in convert(items, Table).items():
            with self.at(place := (*section, name)):
                self.items[section[-1]][place] = self._split(place, body, nested) if nested else body

    def _add_bindings(self, section: Place, items: object) -> None:
        for index, body in enumerate(convert(items, list[Any])):
            with self.at(position := (*section, str(index))):
                place = *section, convert(body, Binding).label
                if self.items["bindings"].setdefault(place, body) != body:
                    raise BadRequest("an earlier binding has the same destination, key and arguments")
                self._positions[place] = position


def convert(value: object, kind: type[T]) -> T:
    """An empty value is an empty map. Raises BadRequest."""
    known = getattr(kind, "__struct_fields__", ())
    for key in value if known and isinstance(value, dict) else ():
        if key not in known:
            raise BadRequest(_unknown(str(key), known + IN_NAMESPACE * (kind is Host)))
    try:
        return msgspec.convert({} if value is None else value, kind)
    except msgspec.ValidationError as error:
        text = str(error).replace("`object", "`map").replace("`array", "`list").replace(" - at `$.", " in `")
        advice = "; put the text in quotes" * ("str`, got" in text)
        raise BadRequest(text[0].lower() + text[1:] + advice) from None


def with_units(values: Table) -> Table:
    """Parse the durations and sizes that are given as text, such as 7d or 1GiB. Raises BadRequest."""
    parsed = dict(values)
    for name, value in values.items():
        try:
            if isinstance(value, str) and "bytes" in name:
                parsed[name] = parse_size(value)
            elif isinstance(value, str) and name.endswith("_ms"):
                parsed[name] = parse_duration_ms(value)
        except ValueError as error:
            raise BadRequest(f"{name} is {value!r:.60}: {error}") from None
    return parsed


def namespace_of(place: Place) -> str:
    return place[1] if place[0] == "namespaces" else ""


def _unknown(key: str, known: tuple[str, ...]) -> str:
    known = tuple(each.replace("password_hash", "password_file") for each in known)
    close = get_close_matches(key[:100], known, n=1, cutoff=0.7)
    return f"unknown key {key!r:.100}; " + (f"did you mean {close[0]}?" if close else f"use {', '.join(known)}")
