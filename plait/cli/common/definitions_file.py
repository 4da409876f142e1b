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

from plait.config.exit_codes import print_error
from plait.password_file import read_password_file, space_warning
from plait.wire.errors import BadRequest
from plait.wire.passwords import hash_password

if TYPE_CHECKING or not yaml.__with_libyaml__:
    from yaml import SafeDumper, SafeLoader
else:
    from yaml import CSafeDumper as SafeDumper
    from yaml import CSafeLoader as SafeLoader

_TAG = "tag:yaml.org,2002:"
_PLAIN = re.compile(r"(?i)true|false|null|~|<<|-?(0|[1-9][0-9]*)(\.[0-9]*(e[-+][0-9]+)?)?|-?\.inf|\.nan|")


class _Loader(SafeLoader):
    """Keys are text and unique. So are the values that YAML 1.1 converts, such as no, 010, 1_0 and dates."""

    def resolve(self, kind: Any, value: Any, implicit: Any) -> Any:
        if kind is yaml.ScalarNode and not _PLAIN.fullmatch(value):
            return f"{_TAG}str"
        return super().resolve(kind, value, implicit)  # type: ignore[no-untyped-call]  # not in the stubs

    def flatten_mapping(self, node: yaml.MappingNode) -> None:
        seen = set()
        for key, _ in node.value:
            if not isinstance(key.value, str) or key.value in seen:
                problem = f"{key.value!r} is given twice" if isinstance(key.value, str) else "a key must be text"
                raise yaml.MarkedYAMLError(problem=problem, problem_mark=key.start_mark)
            seen.add(key.value)
            key.tag = key.tag if key.tag == f"{_TAG}merge" else f"{_TAG}str"
        super().flatten_mapping(node)
        node.value = list({key.value: (key, value) for key, value in node.value}.values())


class DefinitionsFile:
    """A file in YAML, JSON or TOML. Raises ValueError, which names the place."""

    def __init__(self, name: str, data: bytes) -> None:
        self._name = name
        self._root: yaml.Node | None = None
        try:
            self.content = self._parse(data.decode(json.detect_encoding(data)))
        except yaml.MarkedYAMLError as error:
            line = error.problem_mark.line + 1 if error.problem_mark else 1
            text = ", ".join(filter(None, (error.context, error.problem)))
            if "token" in text:
                text += "; indent with spaces, and put text that starts with a symbol in quotes"
            raise ValueError(f"{name}:{line}: {text}") from None
        except UnicodeDecodeError as error:
            raise ValueError(f"{name}:{len(data[: error.end].splitlines())}: save the file as UTF-8") from None
        except (ValueError, yaml.YAMLError, RecursionError) as error:
            raise ValueError(f"{name}: {' '.join(str(error).split())}") from None
        if not isinstance(self.content, dict):
            raise ValueError(f"{name}: expected a map with sections such as `queues`; `plait export` writes one")
        if self.content.keys() & {"rabbit_version", "vhosts"}:
            raise ValueError(f"{name} is an export of RabbitMQ; use `plait import rabbitmq`")
        self.passwords: dict[str, str] = {}
        """By user. `content` has no `password_file`."""
        users = self.content.get("users")
        if isinstance(users, dict):
            for user, body in users.items():
                if isinstance(body, dict) and "password_file" in body:
                    users[user] = dict(body)  # an anchor may share it with other users
                    self.passwords[user] = self._read_password(user, users[user].pop("password_file"))

    def _parse(self, text: str) -> Any:
        if self._name.lower().endswith(".toml"):
            return tomllib.loads(text)
        loader = _Loader(text)
        try:
            self._root = loader.get_single_node()
        except yaml.YAMLError:
            with suppress(ValueError):  # YAML refuses JSON's surrogate pairs
                return json.loads(text)
            raise
        return self._root and loader.construct_document(self._root)

    def _read_password(self, user: str, password_file: object) -> str:
        path = str(Path(self._name).parent / os.path.expanduser(str(password_file)))
        try:
            password = read_password_file(path)
            hash_password(password, b"", iterations=1)  # refuses an invalid one
        except BadRequest as error:
            raise ValueError(f"{self.describe(['users', user, 'password_file'])}: {error.message}") from None
        warning = space_warning(password, path)
        if warning:
            print_error(warning)
        return password

    def describe(self, place: Sequence[str]) -> str:
        """Return FILE:LINE: PLACE."""
        node, line = self._root, ""
        for key in place:
            children = node.value if isinstance(node, yaml.CollectionNode) else []
            if isinstance(node, yaml.SequenceNode):
                found = [(each, each) for index, each in enumerate(children) if str(index) == key]
            else:
                found = [each for each in children if each[0].value == key]
            if not found:
                break
            line, node = f":{found[0][0].start_mark.line + 1}", found[0][1]
        return f"{self._name}{line}: {'/'.join(place)}"


def to_yaml(content: object) -> str:
    return yaml.dump(content, Dumper=SafeDumper, sort_keys=False, allow_unicode=True, width=1_000)
