"""Lint rules for documentation. Each takes a file's name and text and yields violations."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable, Iterator, Mapping

Exists = Callable[[str], bool]
"""Tests whether a path or glob exists in the repository."""

FOLDERS = (
    *("plait", "replication", "cluster", "node", "gateways", "server"),
    *("tests", "scripts", "docs", "examples", "deploy", r"\.ci"),
)
"""Top-level directories by which repository paths are recognized."""
ONLY_IN_THE_WHEEL = "plait/_server"

_CODE = re.compile(r"^(?P<fence>`{3,}|~{3,})[^\n]*\n(?P<block>.*?)^(?P=fence)|`(?P<span>[^`\n]+)`", re.S | re.M)
_PATH = re.compile(rf"(?<![\w./:-])(?:{'|'.join(FOLDERS)})/[\w./*-]*")
_COMMAND = re.compile(r"^\s*(?:\$ )?(?:[A-Z_]+=\S+ +)*plait(?P<words>(?: +[a-z][a-z-]*)+)", re.M)
_LINK = re.compile(r"\[(?P<label>[^\]]*)\]\((?P<target>[^)\s]+)\)")
_HEADING = re.compile(r"^#{1,6} +(.+)$", re.M)

_RELEASE = re.compile(r"## (?P<name>\d+\.\d+\.\d+(?: \([0-9a-f]{7,}\))?) - (?P<date>Unreleased|\d{4}-\d{2}-\d{2})")
_ACTIONS = "### Required actions"
_KIND_OF_CHANGE = re.compile(r"### (Added|Changed|Deprecated|Removed|Fixed)")

# The patterns are split so that this file does not match them.
_MACHINE_PATH = re.compile(
    r"(?<![\w.-])/(?:"
    + "|".join([r"root/[\w.]", r"home/(?!\*)[a-z]\w*/", r"Users/[A-Za-z]\w*/", r"work/(?:main|shared|in|\.)"])
    + ")"
)
_REGISTRY = re.compile("|".join([r"pypi\." + "org", "python" + "hosted", r"(?:static|index)\.crates\." + "io"]))


def code_in(text: str) -> Iterator[tuple[int, str]]:
    """Yield the line number and text of each code block and inline code span."""
    for found in _CODE.finditer(text):
        part = "block" if found["block"] is not None else "span"
        yield text.count("\n", 0, found.start(part)) + 1, found[part]


def missing_paths(name: str, text: str, exists: Exists) -> Iterator[str]:
    """Report nonexistent paths in a page's code blocks and spans."""
    for line, code in code_in(text):
        for found in _PATH.finditer(code):
            path = found[0].rstrip("./") if not found[0].endswith("*") else found[0]
            if not path.startswith(ONLY_IN_THE_WHEEL) and not exists(path):
                at = line + code.count("\n", 0, found.start())
                yield f"{name}:{at}: {path} does not exist"


def anchors(text: str) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    without_blocks = _CODE.sub(lambda code: code[0] if code["span"] else "", text)
    result: set[str] = set()
    for heading in _HEADING.findall(without_blocks):
        title = _LINK.sub(r"\g<label>", heading).strip().lower()
        anchor = slug = re.sub(r"[^\w -]", "", title).replace(" ", "-")
        repeats = 0
        while anchor in result:
            repeats += 1
            anchor = f"{slug}-{repeats}"
        result.add(anchor)
    return result


def relative_links(name: str, text: str) -> Iterator[tuple[int, str, str, str]]:
    """Yield each link's line, its target as written and as a path from the root, and its anchor."""
    for found in _LINK.finditer(text):
        target, _, anchor = found["target"].partition("#")
        if ":" not in target:
            path = posixpath.normpath(posixpath.join(posixpath.dirname(name), target)) if target else name
            yield text.count("\n", 0, found.start()) + 1, target, path, anchor


def broken_links(name: str, text: str, exists: Exists, read: Callable[[str], str]) -> Iterator[str]:
    """Report relative links to missing files or Markdown headings."""
    for line, target, path, anchor in relative_links(name, text):
        if not exists(path):
            yield f"{name}:{line}: links to {target}, which does not exist"
        elif anchor and path.endswith(".md") and anchor not in anchors(read(path)):
            yield f"{name}:{line}: links to #{anchor}, which is not a heading in {path}"


def unknown_commands(name: str, text: str, commands: Mapping[str, tuple[str, ...]]) -> Iterator[str]:
    """Report unknown `plait` commands in a page's code blocks and spans.

    `commands` maps each command to its subcommands.
    """
    for line, code in code_in(text):
        for found in _COMMAND.finditer(code):
            verb, *more = found["words"].split()
            at = line + code.count("\n", 0, found.start("words"))
            if verb not in commands:
                yield f"{name}:{at}: unknown command `plait {verb}`; choose from {', '.join(commands)}"
            elif commands[verb] and more and more[0] not in commands[verb]:
                known = ", ".join(commands[verb])
                yield f"{name}:{at}: unknown command `plait {verb} {more[0]}`; choose from {known}"


def changelog_errors(name: str, text: str) -> Iterator[str]:
    """Report deviations from this changelog format.

    # Changelog
    ## 1.2.0 - 2026-11-30       or 1.2.0 - Unreleased; or 1.2.0 (COMMIT) - ..., if releases share a version
    ### Required actions        always first, even if it says "None."
    ### Kafka                   a protocol or area
    - What users will notice, as a sentence.
    """
    lines = text.splitlines()
    if not lines or lines[0] != "# Changelog":
        yield f"{name}:1: the first line must be '# Changelog'"
    item = 0
    for number, line in enumerate([*lines, ""], start=1):
        if line.startswith("  ") and item:
            continue
        if item and not lines[number - 2].endswith("."):
            yield f"{name}:{number - 1}: an entry must end with a full stop"
        item = number if line.startswith("- ") else 0
        if _KIND_OF_CHANGE.fullmatch(line):
            yield f"{name}:{number}: '{line}': group the entries by protocol or area"
    yield from _release_errors(name, lines)


def _release_errors(name: str, lines: list[str]) -> Iterator[str]:
    headings = [(number, line) for number, line in enumerate(lines, start=1) if line.startswith("## ")]
    if not headings:
        yield f"{name}: has no release: write '## 1.2.3 - Unreleased'"
    seen: set[str] = set()
    for number, line in headings:
        if next(filter(None, lines[number:]), "") != _ACTIONS:
            yield f"{name}:{number}: a release must begin with '{_ACTIONS}'"
        if not (release := _RELEASE.fullmatch(line)):
            yield f"{name}:{number}: '{line}': write '## 1.2.3 - Unreleased' or '## 1.2.3 - 2026-01-31'"
            continue
        if seen and release["date"] == "Unreleased":
            yield f"{name}:{number}: only the first release may be 'Unreleased'"
        if release["name"] in seen:
            yield f"{name}:{number}: two releases are called {release['name']}: add the commit in parentheses"
        seen.add(release["name"])


def nonportable_references(name: str, text: str) -> Iterator[str]:
    """Report machine-specific paths and package registry hosts."""
    for number, line in enumerate(text.splitlines(), start=1):
        if found := _MACHINE_PATH.search(line):
            yield f"{name}:{number}: {found[0]!r} is machine-specific: use a relative path"
        if found := _REGISTRY.search(line):
            yield f"{name}:{number}: names a package registry's host: leave that to each user's settings"
