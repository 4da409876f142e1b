"""The structure of a definitions file (docs/reference/definitions.md)."""

from __future__ import annotations

from difflib import get_close_matches
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta, Struct

from plait.wire.errors import BadRequest
from plait.wire.native.requests.users import KEEP_OLD_MS_MAX

T = TypeVar("T")
Table = dict[str, Any]
KEEP_OLD_MS_DEFAULT = 24 * 3_600_000
"""How long a replaced password stays valid, so that programs can restart with the new one."""
IN_NAMESPACE = "queues", "topics", "exchanges", "policies", "operator_policies", "permissions", "quotas", "groups"
"""The sections that a namespace can contain."""
IN_CLUSTER = "settings", "users", "user_quotas", "issuers", "namespaces"
NESTED = {"namespaces": IN_NAMESPACE, "topics": ("subscriptions",), "exchanges": ("bindings",)}
"""The sections that the items of a section can contain."""


class Body(Struct, forbid_unknown_fields=True, omit_defaults=True):
    pass


class Vhost(Body):
    """A namespace, with the fields of its AMQP virtual host."""

    vhost: str = ""
    description: str = ""
    tags: list[str] = []
    default_queue_type: str = "classic"
    protected_from_deletion: bool = False


class User(Body):
    tags: list[str] = []
    namespace: str = ""
    password_hash: str = ""
    """A file gives `password_file` instead. The CLI hashes that password, with the user's current salts."""
    keep_old_ms: Annotated[int, Meta(ge=0, le=KEEP_OLD_MS_MAX)] = KEEP_OLD_MS_DEFAULT


class Issuer(Body):
    url: str
    audience: str
    user_claim: str = "sub"
    users: list[tuple[str, str]] = []
    close_on_expiry: bool = True
    keys: list[Table] = []
    audience_claim: str = "aud"
    expand_claim: bool | None = None
    """None leaves the choice to the broker, as `plait issuer add` does."""
    kubernetes: bool = False
    claim_is_user: bool = False
    """Confirms that `users` is empty on purpose, so that a token's claim names its user. It is not stored."""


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
        """A name that identifies this binding within its exchange, since the file lists bindings without names."""
        parts = [f"queue {self.queue!r}" if self.queue else f"exchange {self.exchange!r}"]
        if self.routing_key != "":
            parts.append(f"key {str(self.routing_key)!r}")
        if self.arguments:
            parts.append(repr(msgspec.to_builtins(self.arguments, order="sorted")))
        return ", ".join(parts)


def convert(value: object, kind: type[T]) -> T:
    """Check a parsed value and convert it to `kind`. An empty YAML value is an empty map. Raises BadRequest."""
    if value is None:
        value = {}
    _check_keys(value, kind)
    try:
        return msgspec.convert(value, kind, strict=False)  # reads quoted numbers and booleans
    except msgspec.ValidationError as error:
        raise BadRequest(_in_yaml_terms(str(error))) from None


def _check_keys(value: object, kind: type) -> None:
    fields = getattr(kind, "__struct_fields__", ())
    if not fields or not isinstance(value, dict):
        return
    for key in value:
        if key not in fields:
            # A namespace may also contain sections, so the error suggests their names too.
            sections = IN_NAMESPACE if kind is Vhost else ()
            raise BadRequest(unknown_key(str(key), fields + sections))


def _in_yaml_terms(problem: str) -> str:
    """Reword msgspec's error, so that "Expected `array` - at `$.tags`" becomes "expected `list` in `tags`"."""
    problem = problem.replace("`object", "`map").replace("`array", "`list").replace(" - at `$.", " in `")
    if "str`, got" in problem:  # as in "Expected `str`, got `int`"
        problem += "; put the text in quotes"
    return problem[0].lower() + problem[1:]


def as_texts(values: object) -> dict[str, str]:
    """Convert a map's values to text, as Kafka and AWS take them. Any other value becomes JSON."""
    return {
        name: value if isinstance(value, str) else msgspec.json.encode(value, order="sorted").decode()
        for name, value in convert(values, Table).items()
    }


def unknown_key(key: str, known: tuple[str, ...]) -> str:
    # The file's author writes `password_file`, which the CLI replaces with `password_hash`.
    choices = [name.replace("password_hash", "password_file") for name in known]
    similar = get_close_matches(key[:100], choices, n=1, cutoff=0.7)
    advice = f"did you mean {similar[0]}?" if similar else f"use {', '.join(choices)}"
    return f"unknown key {key!r:.100}; {advice}"
