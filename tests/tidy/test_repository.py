"""Check documentation, scripts and file sizes."""

from __future__ import annotations

import os

from plait.cli.app import build
from tests.tidy import prose, repository
from tests.tidy.repository import ROOT, fail_on, text_of

PAGES_REQUIRED = (
    "README.md",
    "CONTRIBUTING.md",
    "CHANGELOG.md",
    "LICENSE",
    "docs/internals/architecture.md",
    "docs/reference/limits.md",
)
FILE_BYTES_MAX = 4 * 1_048_576
"""Maximum size of a tracked file."""


def exists(path: str) -> bool:
    """Return whether a path or glob exists. Modules may omit the .py suffix."""
    if "*" in path:
        return next(ROOT.glob(path), None) is not None
    return (ROOT / path).exists() or (ROOT / f"{path}.py").exists()


def commands() -> dict[str, tuple[str, ...]]:
    """Map each CLI command to its subcommands."""
    app = build()
    verbs = [verb for verb in app if not verb.startswith("-")]
    return {verb: tuple(more for more in app[verb] if not more.startswith("-")) for verb in verbs}


def test_required_pages_exist():
    fail_on([f"{name} is missing" for name in PAGES_REQUIRED if not (ROOT / name).is_file()])


def test_documented_paths_exist():
    fail_on([each for name in repository.pages() for each in prose.missing_paths(name, text_of(name), exists)])


def test_links_and_anchors_resolve():
    fail_on(
        [each for name in repository.pages() for each in prose.broken_links(name, text_of(name), exists, text_of)]
    )


def test_documented_commands_exist():
    known = commands()
    fail_on([each for name in repository.pages() for each in prose.unknown_commands(name, text_of(name), known)])


def test_changelog_format():
    fail_on(list(prose.changelog_errors("CHANGELOG.md", text_of("CHANGELOG.md"))))


def test_no_local_paths_or_registry_hosts():
    fail_on([each for name in repository.files() for each in prose.nonportable_references(name, text_of(name))])


def test_scripts_are_executable_and_have_shebangs():
    scripts = [name for name in repository.files() if name.startswith(("scripts/", ".ci/"))]
    fail_on(
        [
            f"{name}: not executable: chmod +x {name}"
            for name in scripts
            if text_of(name).startswith("#!") and not os.access(ROOT / name, os.X_OK)
        ]
        + [
            f"{name}: executable without a shebang line"
            for name in scripts
            if os.access(ROOT / name, os.X_OK) and not text_of(name).startswith("#!")
        ]
    )


def test_no_oversized_files():
    sizes = {name: (ROOT / name).stat().st_size for name in repository.files()}
    fail_on(
        [
            f"{name}: {size:,} bytes exceeds the limit of {FILE_BYTES_MAX:,}"
            for name, size in sizes.items()
            if size > FILE_BYTES_MAX
        ]
    )
