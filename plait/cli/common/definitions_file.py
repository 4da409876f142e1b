"""Reads and writes the file of `plait apply`. The broker checks what it means."""

from __future__ import annotations

import json
import os
import re
import tomllib
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import yaml

from plait.common.exit_codes import print_error
from plait.common.text import decode_text
from plait.config.password_file import read_password_file, space_warning
from plait.wire.errors import BadRequest
from plait.wire.passwords import hash_password

if TYPE_CHECKING or not yaml.__with_libyaml__:
    from yaml import SafeDumper, SafeLoader
else:
    from yaml import CSafeDumper as SafeDumper
    from yaml import CSafeLoader as SafeLoader

_TAG = "tag:yaml.org,2002:"
_PLAIN = re.compile(r"(?i)true|false|null|~|<<|-?(0|[1-9][0-9]*)(\.[0-9]*(e[-+][0-9]+)?)?|-?\.inf|\.nan|")
"""The unquoted scalars that YAML may convert: booleans, nulls, the merge key, decimal numbers, empty text."""


class _Loader(SafeLoader):
    """A stricter YAML loader.

    Keys are always text, and must be unique. Values that YAML 1.1 converts by surprise, such as no, 010, 1_0 and
    dates, stay text.
    """

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and not _PLAIN.fullmatch(value):
            return f"{_TAG}str"
        return super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call]  # not in the stubs

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        """Check a map's keys, and make them text. PyYAML calls this for each map, to resolve its merges (<<)."""
        seen = set()
        for key, _ in node.value:
            if not isinstance(key.value, str) or key.value in seen:
                problem = f"{key.value!r} is given twice" if isinstance(key.value, str) else "a key must be text"
                raise yaml.MarkedYAMLError(problem=problem, problem_mark=key.start_mark)
            seen.add(key.value)
            if key.tag != f"{_TAG}merge":
                key.tag = f"{_TAG}str"
        super().flatten_mapping(node)
        # A merge can bring in a key that the map also has. Keep only the last, which wins anyway. Otherwise the
        # check above would find a duplicate when this map is itself merged into another.
        last_pairs = {key.value: (key, value) for key, value in node.value}
        node.value = list(last_pairs.values())


class DefinitionsFile:
    """A parsed file in YAML, JSON or TOML. The constructor raises ValueError, which says where the mistake is."""

    def __init__(self, name: str, data: bytes) -> None:
        self._name = name
        self._root: yaml.Node | None = None
        try:
            self.content = self._parse(decode_text(data))
        except yaml.MarkedYAMLError as error:
            line = error.problem_mark.line + 1 if error.problem_mark else 1
            text = ", ".join(filter(None, (error.context, error.problem)))
            if "token" in text:  # as in "found character that cannot start any token"
                text += "; indent with spaces, and put text that starts with a symbol in quotes"
            raise ValueError(f"{name}:{line}: {text}") from None
        except UnicodeDecodeError as error:
            line = len(data[: error.end].splitlines())
            raise ValueError(f"{name}:{line}: save the file as UTF-8") from None
        except (ValueError, yaml.YAMLError, RecursionError) as error:
            raise ValueError(f"{name}: {' '.join(str(error).split())}") from None
        if not isinstance(self.content, dict):
            raise ValueError(f"{name}: expected a map with sections such as `queues`; `plait export` writes one")
        if self.content.keys() & {"rabbit_version", "vhosts"}:
            raise ValueError(f"{name} is an export of RabbitMQ; use `plait import rabbitmq`")
        self.passwords: dict[str, str] = {}
        """The content of each user's `password_file`, by user. That key is removed from `content`."""
        users = self.content.get("users")
        if isinstance(users, dict):
            for user, body in users.items():
                if isinstance(body, dict) and "password_file" in body:
                    # Copy the map before changing it, because a YAML anchor may share it with other users.
                    users[user] = dict(body)
                    self.passwords[user] = self._read_password(user, users[user].pop("password_file"))

    def _parse(self, text: str) -> Any:
        if self._name.lower().endswith(".toml"):
            return tomllib.loads(text)
        loader = _Loader(text)
        try:
            self._root = loader.get_single_node()
        except yaml.YAMLError:
            # JSON is normally parsed as YAML, which gives line numbers. But YAML refuses JSON's surrogate pairs.
            with suppress(ValueError):
                return json.loads(text)
            raise
        return None if self._root is None else loader.construct_document(self._root)

    def _read_password(self, user: str, password_file: object) -> str:
        path = str(Path(self._name).parent / os.path.expanduser(str(password_file)))
        try:
            password = read_password_file(path)
            hash_password(password, b"", iterations=1)  # only to check that the password is valid
        except BadRequest as error:
            raise ValueError(f"{self.describe(['users', user, 'password_file'])}: {error.message}") from None
        warning = space_warning(password, path)
        if warning:
            print_error(warning)
        return password

    def describe(self, place: Sequence[str]) -> str:
        """Format a path of keys as FILE:LINE: PATH. The line is that of the deepest key that the file has."""
        node = self._root
        location = self._name
        for key in place:
            child = _find_child(node, key)
            if child is None:
                break
            node, line = child
            location = f"{self._name}:{line}"
        return f"{location}: {'/'.join(place)}"


def _find_child(node: yaml.Node | None, key: str) -> tuple[yaml.Node, int] | None:
    """Return the node under a map's key or a list's index, and the line on which that entry starts."""
    if isinstance(node, yaml.SequenceNode):
        for index, item in enumerate(node.value):
            if str(index) == key:
                return item, item.start_mark.line + 1
    elif isinstance(node, yaml.MappingNode):
        for key_node, value_node in node.value:
            if key_node.value == key:
                return value_node, key_node.start_mark.line + 1
    return None


def to_yaml(content: object) -> str:
    return yaml.dump(content, Dumper=SafeDumper, sort_keys=False, allow_unicode=True, width=1_000)
