"""Repository file access and failure reporting for the tidy tests."""

from __future__ import annotations

import subprocess
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

SERVER_PACKAGES = ("replication", "cluster", "node", "gateways")
"""Packages that must do all I/O through `Environment`."""
PACKAGES = (*SERVER_PACKAGES, "server", "plait")


@cache
def files() -> tuple[str, ...]:
    """Return the sorted paths of tracked files and of untracked files that are not ignored."""
    listed = subprocess.run(
        ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"],
        cwd=ROOT,
        capture_output=True,
        check=True,
    )
    found = {name.decode() for name in listed.stdout.split(b"\0") if name}
    return tuple(sorted(name for name in found if (ROOT / name).is_file()))


def python_files(*folders: str) -> list[str]:
    """Return the Python files in these top-level directories, or in all by default."""
    return [name for name in files() if name.endswith(".py") and (not folders or name.split("/", 1)[0] in folders)]


def pages() -> list[str]:
    """Return all Markdown files."""
    return [name for name in files() if name.endswith(".md")]


@cache
def text_of(name: str) -> str:
    """Return a file's text, or "" if it is binary or missing."""
    try:
        return (ROOT / name).read_text(encoding="utf-8")
    except (UnicodeDecodeError, FileNotFoundError):
        return ""


def fail_on(violations: list[str]) -> None:
    """Fail the test if there are violations, listing one per line."""
    if violations:
        pytest.fail("\n".join(violations), pytrace=False)
