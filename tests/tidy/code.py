"""Lint rules for Python source. Each takes a file's name and text and yields violations."""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import lru_cache

REAL_ENVIRONMENT = tuple(
    f"replication/runtime/{name}.py"
    for name in ("real", "portable", "cgroups", "poller", "sockets", "tls", "download")
)
"""The only server modules that may use the operating system directly."""

MESSAGE_PATH = ("gateways/", "node/partition/", "node/routing/", "node/state/", "replication/")
"""The packages whose code runs for every message."""
ATTRIBUTES_MAX = 29
"""CPython keeps the attributes of a larger object in a dictionary, where they are slower to read than slots."""

BANNED_IMPORTS = {
    "time": "use Environment.clock",
    "random": "use Environment.random (the type is `from random import Random`)",
    "secrets": "use Environment.random",
    "uuid": "use Environment.random",
    "os": "use Environment.disk",
    "io": "use Environment.disk",
    "pathlib": "use Environment.disk",
    "shutil": "use Environment.disk",
    "tempfile": "use Environment.disk",
    "mmap": "use Environment.disk",
    "fcntl": "use Environment.disk",
    "socket": "use Environment.network",
    "select": "use Environment.network",
    "ssl": "use Environment.network",
    "threading": "use Environment.tasks.offload",
    "_thread": "use Environment.tasks.offload",
    "concurrent": "use Environment.tasks.offload",
    "multiprocessing": "use Environment.tasks",
    "subprocess": "the server starts no processes",
    "signal": "server/lifecycle.py handles signals",
    "asyncio": "the server runs on trio",
    "pickle": "unpickling can execute code; use cbor2",
}
"""Modules that the server's packages must not import, and what to do instead."""

ALLOWED_NAMES = {"random": {"Random"}, "io": {"BytesIO"}, "threading": {"local"}}
"""Types that may be imported from banned modules."""

BANNED_CALLS = {
    "open": "use Environment.disk",
    "input": "the server is not interactive",
    "print": "log it (structlog), or return it",
    "eval": "call the code directly",
    "exec": "call the code directly",
    "hash": "it varies between runs; use a stable key",
    "id": "it varies between runs; assign explicit ids",
    "trio.run": "only server/main.py starts a loop",
    "trio.current_time": "use Environment.clock",
    "trio.sleep": "use Environment.clock.sleep_until",
    "trio.sleep_until": "use Environment.clock.sleep_until",
    "trio.sleep_forever": "wait for a trio.Event",
    "trio.open_file": "use Environment.disk",
    "trio.open_process": "the server starts no processes",
    "trio.run_process": "the server starts no processes",
    "trio.open_tcp_stream": "use Environment.network",
    "trio.open_tcp_listeners": "use Environment.network",
    "trio.serve_tcp": "use Environment.network",
    "trio.to_thread.run_sync": "use Environment.tasks.offload",
    "trio.from_thread.run": "use Environment.tasks.offload",
    "trio.from_thread.run_sync": "use Environment.tasks.offload",
}
"""Calls that the server's packages must not make, and what to do instead."""

BANNED_ATTRIBUTES = {"trio.socket": "use Environment.network", "trio.Path": "use Environment.disk"}
CLOCK_READS = ("datetime.now", "datetime.utcnow", "datetime.today", "date.today")
"""The methods of the module `datetime` that read the clock. The rest of it is allowed."""


FUNCTION_LINES_MAX = 70
CALLED_BY_LIBRARIES = (
    "on_message_begin on_url on_header on_headers_complete on_message_complete",  # httptools
    "get_buffer buffer_updated pause_writing resume_writing",  # asyncio
    "OutboxConfig",  # Django
    "add_arguments create_module pytest_configure task_scheduled",  # Django, importlib, pytest, trio
)


@lru_cache(maxsize=1)
def _nodes(text: str) -> list[ast.AST]:
    """Return all nodes, the module first. The rules for one file share them."""
    return list(ast.walk(ast.parse(text)))


def long_functions(name: str, text: str) -> Iterator[str]:
    for node in _nodes(text):
        is_function = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        if is_function and (lines := node.end_lineno - node.lineno + 1) > FUNCTION_LINES_MAX:
            yield f"{name}:{node.lineno}: {node.name} has {lines} lines; the limit is {FUNCTION_LINES_MAX}"


def large_classes_without_slots(name: str, text: str) -> Iterator[str]:
    for node in _nodes(text):
        if isinstance(node, ast.ClassDef) and not _declares_slots(node):
            count = len(_assigned_attributes(node))
            if count > ATTRIBUTES_MAX:
                yield f"{name}:{node.lineno}: {node.name} has {count} attributes; split it, or declare __slots__"


def _declares_slots(node: ast.ClassDef) -> bool:
    return any(isinstance(each, ast.Assign) and ast.unparse(each.targets[0]) == "__slots__" for each in node.body)


def _assigned_attributes(node: ast.ClassDef) -> set[str]:
    return {
        each.attr
        for each in ast.walk(node)
        if isinstance(each, ast.Attribute)
        and isinstance(each.ctx, ast.Store)
        and ast.unparse(each.value) == "self"
    }


def count_words(texts: Iterable[str]) -> Counter[str]:
    return Counter(re.findall(r"\w+", "\n".join((*texts, *CALLED_BY_LIBRARIES))))


def unused_definitions(name: str, text: str, words: Counter[str]) -> Iterator[str]:
    """Report a function or class whose name occurs only once in `words`. A decorator may register one."""
    for node in _nodes(text):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and words[node.name] < 2:
            decorators = set(map(_dotted, node.decorator_list)) - {"property", "staticmethod", "classmethod"}
            if not (decorators or node.name.startswith("__")):
                yield f"{name}:{node.lineno}: {node.name} is never used; delete it, or see CALLED_BY_LIBRARIES"


def missing_docstring(name: str, text: str) -> Iterator[str]:
    """Report a non-empty module without a docstring."""
    tree = _nodes(text)[0]
    if tree.body and ast.get_docstring(tree) is None:
        yield f"{name}:1: missing module docstring"


def environment_bypasses(name: str, text: str) -> Iterator[str]:
    """Report server code that bypasses `Environment`."""
    for node in _nodes(text):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield from _banned_import(name, node.lineno, alias.name, None)
        elif isinstance(node, ast.ImportFrom) and node.level == 0 and node.module:
            for alias in node.names:
                yield from _banned_import(name, node.lineno, node.module, alias.name)
        elif isinstance(node, ast.Call) and (called := _dotted(node.func)) in BANNED_CALLS:
            yield f"{name}:{node.lineno}: {called}() is banned in server code: {BANNED_CALLS[called]}"
        elif isinstance(node, ast.Attribute) and (used := _dotted(node)) in BANNED_ATTRIBUTES:
            yield f"{name}:{node.lineno}: {used} is banned in server code: {BANNED_ATTRIBUTES[used]}"
        elif isinstance(node, ast.Attribute) and ".".join(used.split(".")[-2:]) in CLOCK_READS:
            yield f"{name}:{node.lineno}: {used} is banned in server code: use Environment.clock"


def unexplained_broad_excepts(name: str, text: str) -> Iterator[str]:
    """Report `except Exception` or broader without a comment or re-raise."""
    if "except" not in text:
        return
    lines = text.splitlines()
    for node in _nodes(text):
        if not isinstance(node, ast.ExceptHandler):
            continue
        wide = node.type is None or _dotted(node.type) in ("Exception", "BaseException")
        reraises = isinstance(node.body[-1], ast.Raise) and node.body[-1].exc is None
        beside = lines[node.lineno - 2 : node.body[0].lineno]
        if wide and not reraises and not any("# " in line for line in beside):
            yield f"{name}:{node.lineno}: broad except: explain it in a comment or catch a specific exception"


def unexplained_type_ignores(name: str, text: str) -> Iterator[str]:
    """Report `type: ignore` without its code or without a reason."""
    marker = "# type: " + "ignore"
    for number, line in enumerate(text.splitlines(), start=1):
        if marker in line:
            rest = line.split(marker, 1)[1]
            code, _, reason = rest.partition("]")
            if not code.startswith("[") or "#" not in reason:
                yield f"{name}:{number}: write `{marker}[code]  # reason`"


def _banned_import(name: str, line: int, module: str, member: str | None) -> Iterator[str]:
    top = module.split(".", 1)[0]
    if top in BANNED_IMPORTS and member not in ALLOWED_NAMES.get(module, set()):
        yield f"{name}:{line}: imports {module}, which is banned in server code: {BANNED_IMPORTS[top]}"


def _dotted(node: ast.expr) -> str:
    """Return the dotted name of an attribute chain, or "" for other expressions."""
    parts: list[str] = []
    while isinstance(node, ast.Attribute):
        parts.append(node.attr)
        node = node.value
    if not isinstance(node, ast.Name):
        return ""
    return ".".join([node.id, *reversed(parts)])
