"""List the public surface of the importable Plait: SDK, CLI, settings, errors and log events."""

from __future__ import annotations

import ast
import dataclasses
import inspect
import re
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import get_overloads

import plait
from plait.cli.app import build

LOG_LEVELS = {"debug", "info", "warning", "error", "exception", "critical"}


def parameters(function) -> list[str]:
    """Describe each parameter as "KIND name" or "KIND name=default"."""
    return [
        f"{each.kind.name} {each.name}" + ("" if each.default is each.empty else f"={_text(each.default)}")
        for each in inspect.signature(function).parameters.values()
        if each.name != "self"
    ]


def _text(value: object) -> str:
    return re.sub(r" at 0x[0-9a-f]+", "", repr(value))


def members(cls: type) -> dict[str, object]:
    """Describe the public methods and attributes of a class, including attributes that methods assign."""
    found: dict[str, object] = {}
    for base in reversed(cls.__mro__):
        if base.__module__.startswith("plait."):
            found |= dict.fromkeys([*inspect.get_annotations(base), *_assigned(base)], "attribute")
            for name in vars(base):
                value = getattr(cls, name, None)
                if inspect.isfunction(value):
                    found[name] = {"async": inspect.iscoroutinefunction(value), "parameters": parameters(value)}
                else:
                    found[name] = "attribute"
    protocol = re.compile(r"__(init|len|getitem|await|a?(enter|exit|iter|next))__")
    return {name: value for name, value in found.items() if name[0] != "_" or protocol.fullmatch(name)}


def _assigned(cls: type) -> Iterator[str]:
    for function in filter(inspect.isfunction, vars(cls).values()):
        if function.__name__ == "__init__" and not dataclasses.is_dataclass(cls):
            yield from re.findall(r"self\.(\w+)(?:: [^=\n]+)? = ", inspect.getsource(function))


def subscribe_overloads() -> list[list[str]]:
    """Describe the options of `Topic.subscribe`, whose own signature hides them in `**how`."""
    return [parameters(overload) for overload in get_overloads(plait.Topic.subscribe)]


def commands(app=None, path: str = "plait") -> dict[str, dict]:
    """Map each command, hidden or not, to its flags and positional arguments."""
    app = app or build()
    found: dict[str, dict] = {path: {"flags": [], "positional": [], "required": 0}}
    if app.default_command:
        arguments = [each for each in app.assemble_argument_collection() if each.parse and not each.children]
        flags = {name for each in arguments for name in each.names if name.startswith("-")}
        flags |= {f"${name}" for each in arguments for name in each.parameter.env_var or ()}
        found[path] = {
            "flags": sorted(flags),
            "positional": [each.index for each in arguments if each.index is not None],
            "required": sum(bool(each.required) for each in arguments),
        }
    for name in app:
        if not name.startswith("-"):
            found |= commands(app[name], f"{path} {name}")
    return found


def errors() -> dict[str, dict]:
    classes = {name: getattr(plait, name) for name in plait.__all__}
    return {
        name: {
            "code": cls.code,
            "retriable": cls.retriable,
            "unknown": cls.unknown,
            "bases": {base.__name__: True for base in cls.__mro__[1:-3]},
        }
        for name, cls in classes.items()
        if inspect.isclass(cls) and issubclass(cls, plait.PlaitError)
    }


@cache
def syntax_nodes() -> list[ast.Call | ast.Constant]:
    """Return the calls and constants of all source files, whatever the files are named."""
    root = Path(plait.__file__).parents[1]
    packages = ("plait", "replication", "cluster", "node", "gateways", "server")
    trees = (ast.parse(path.read_bytes()) for package in packages for path in (root / package).rglob("*.py"))
    return [node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Call | ast.Constant)]


def strings(nodes) -> set[str]:
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}


@cache
def source_strings() -> set[str]:
    return strings(syntax_nodes())


@cache
def _calls_by_name() -> dict[str, list[ast.Call]]:
    found = defaultdict(list)
    for node in syntax_nodes():
        if isinstance(node, ast.Call):
            found[getattr(node.func, "attr", getattr(node.func, "id", ""))].append(node)
    return found


def calls(*names: str) -> Iterator[ast.Call]:
    for name in names:
        yield from _calls_by_name()[name]


def log_events() -> dict[str, list[str]]:
    """Map each log event text to its field keys."""
    found = defaultdict(set)
    for call in calls(*LOG_LEVELS):
        for event in strings(ast.walk(call.args[0])) if call.args else ():
            found[event] |= {keyword.arg for keyword in call.keywords if keyword.arg}
    return {event: sorted(keys) for event, keys in found.items()}


def error_details() -> dict[str, list[str]]:
    """Map each error class to the detail keys that it is raised with."""
    return {
        name: sorted({key.arg for call in calls(name) for key in call.keywords if key.arg}) for name in errors()
    }
