"""Tells a mutant that a check caught from one that is only broken code.

The server contains unexpected exceptions: it logs them and fences the replica or closes the connection. A checker
then reports the consequence, which says nothing about the bug that the mutant stands for. So logs count too.
"""

from __future__ import annotations

import ast
import builtins
import dis
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import cache
from types import CodeType

import pytest
from structlog.testing import capture_logs

from tests.sim.raft.mutants.mutant import Mutant, on
from tests.tidy import repository

_UNRELATED = [
    name
    for name, kind in vars(builtins).items()
    if isinstance(kind, type) and issubclass(kind, Exception) and not issubclass(kind, (AssertionError, OSError))
]
"""Checks raise AssertionError, and injected faults raise OSError."""
_CRASH = re.compile(rf"\b({'|'.join(_UNRELATED)})[:(].*")


def crash_in(lines: Iterable[str]) -> str:
    """The first unrelated exception that the lines of a log or report mention, or ""."""
    return next((found[0] for line in lines if (found := _CRASH.search(line))), "")


@contextmanager
def caught(mutant: Mutant) -> Iterator[None]:
    """Apply a mutant. The block must fail an assertion, and must not log an unrelated exception."""
    with on(mutant), capture_logs() as logs, pytest.raises(AssertionError):
        yield
    if crash := crash_in(repr(line.get("exc_info")) for line in logs):
        pytest.fail(f"the mutant {mutant.name!r} crashed: {crash}")


def undefined_names(mutant: Mutant) -> list[str]:
    """Variables that the mutated code lacks, and attributes that appear nowhere in Plait's source.

    Raises ValueError if the text that the mutant replaces is gone.
    """
    undefined = []
    with on(mutant):
        for function in (edit.function() for edit in mutant.edits):
            for instruction in _instructions(function.__code__):
                name = instruction.argval
                if instruction.opname == "LOAD_GLOBAL":
                    if name not in function.__globals__ and not hasattr(builtins, name):
                        undefined.append(name)
                elif instruction.opname.endswith(("_ATTR", "_METHOD")) and not _is_attribute(name):
                    undefined.append(f".{name}")
    return undefined


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    yield from dis.get_instructions(code)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _instructions(constant)


@cache
def _is_attribute(name: str) -> bool:
    if any(hasattr(kind, name) for kind in (dict, list, set, str)):
        return True
    return any(name in _attributes(text) for text in _sources_by_word_after_dot()[name])


@cache
def _sources_by_word_after_dot() -> defaultdict[str, list[str]]:
    """Plait's source files, shortest first so that little is parsed."""
    sources = defaultdict(list)
    for text in sorted(map(repository.text_of, repository.python_files(*repository.PACKAGES)), key=len):
        for word in set(re.findall(r"\.(\w+)", text)):
            sources[word].append(text)
    return sources


@cache
def _attributes(text: str) -> set[str]:
    return {node.attr for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Attribute)}
