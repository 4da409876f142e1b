"""Test the lint rules on valid and invalid input."""

from __future__ import annotations

import pytest

from tests.tidy import code, prose


def violations(rule, text: str, *more: object) -> list[str]:
    return list(rule("folder/file.py", text, *more))


@pytest.mark.parametrize("text", ["", '"""What it is for."""\n'])
def test_documented_or_empty_module_passes(text):
    assert violations(code.missing_docstring, text) == []


def test_missing_docstring_is_reported():
    assert len(violations(code.missing_docstring, "x = 1\n")) == 1


@pytest.mark.parametrize(
    "text",
    [
        "import time",
        "import os.path",
        "from os import fsync",
        "datetime.now(UTC)",
        "datetime.datetime.utcnow()",
        "field(default_factory=date.today)",
        "from random import random",
        "import concurrent.futures",
        "def f():\n    import secrets",
        "open('x')",
        "print(1)",
        "sorted(x, key=hash(y))",
        "await trio.sleep(1)",
        "trio.to_thread.run_sync(f)",
        "trio.socket.socket()",
    ],
)
def test_environment_bypass_is_reported(text):
    if text.startswith("await"):
        text = f"async def f():\n    {text}"
    (message,) = violations(code.environment_bypasses, text)
    assert "banned in server code" in message


@pytest.mark.parametrize(
    "text",
    [
        "from random import Random",
        "from datetime import datetime",
        "datetime.fromtimestamp(0, UTC)",
        "import trio",
        "self.disk.open('x')",
        "clock.time()",
        "from replication.runtime.environment import Clock",
        "from .time import x",
        "trio.Event()",
        "x.hash(y)",
    ],
)
def test_environment_use_passes(text):
    assert violations(code.environment_bypasses, text) == []


@pytest.mark.parametrize("caught", ["", " Exception", " BaseException as error"])
def test_broad_except_needs_a_comment(caught):
    bare = f"try:\n    f()\nexcept{caught}:\n    g()\n"
    assert len(violations(code.unexplained_broad_excepts, bare)) == 1
    assert (
        violations(code.unexplained_broad_excepts, bare.replace(":\n    g", ":  # the next one may work\n    g"))
        == []
    )
    assert (
        violations(code.unexplained_broad_excepts, bare.replace("    g()", "    # the next one may work\n    g()"))
        == []
    )
    assert violations(code.unexplained_broad_excepts, bare.replace("g()", "raise")) == []


def test_specific_except_needs_no_comment():
    assert violations(code.unexplained_broad_excepts, "try:\n    f()\nexcept OSError:\n    g()\n") == []


@pytest.mark.parametrize(("comment", "count"), [("", 1), ("[x]", 1), ("  # reason", 1), ("[x]  # reason", 0)])
def test_type_ignore_needs_a_code_and_reason(comment, count):
    assert len(violations(code.unexplained_type_ignores, "x = 1  # type: " + "ignore" + comment)) == count


PAGE = """See `scripts/test` and [the picture](docs/picture.md#here), [others](https://example.com/docs/x.md).

```sh
$ plait topic create orders    # then look into node/partition/actor.py
PLAIT_SERVER=x plait publish orders
```

Run `plait serve`. Plait topic frobnicate is prose; so is tests/nothing.py.
"""
COMMANDS = {"serve": (), "publish": (), "topic": ("create", "list")}


def test_valid_references_pass():
    present = {"scripts/test", "node/partition/actor.py", "docs/picture.md"}
    assert list(prose.missing_paths("README.md", PAGE, present.__contains__)) == []
    assert list(prose.broken_links("README.md", PAGE, present.__contains__, lambda _: "# Here")) == []
    assert list(prose.unknown_commands("README.md", PAGE, COMMANDS)) == []


def test_missing_references_are_reported():
    def nothing(path: str) -> bool:
        return False

    assert [message.split(": ")[0] for message in prose.missing_paths("README.md", PAGE, nothing)] == [
        "README.md:1",
        "README.md:4",
    ]
    (message,) = prose.broken_links("README.md", PAGE, nothing, lambda _: "")
    assert "README.md:1: links to docs/picture.md" in message
    message = "\n".join(prose.unknown_commands("README.md", PAGE, {"topic": ("list",)}))
    assert "unknown command `plait topic create`; choose from list" in message
    assert "unknown command `plait publish`" in message
    assert "unknown command `plait serve`" in message


@pytest.mark.parametrize(
    ("target", "valid"),
    [
        ("../c.md", True),
        ("c.md", False),
        ("#local", True),
        ("#other", False),
        ("../c.md#other", True),
        ("../c.md#local", False),
        ("d.py#L3", True),
    ],
)
def test_links_and_anchors_resolve_relative_to_the_page(target, valid):
    page = f"# Local\n[link]({target})"
    files = {"docs/a/b.md": page, "docs/c.md": "## Other", "docs/a/d.py": ""}
    assert len(list(prose.broken_links("docs/a/b.md", page, files.__contains__, files.get))) == (0 if valid else 1)


def test_anchors_drop_markup_number_repeats_and_skip_code_blocks():
    page = "# Use `max_bytes` (FIFO)\n## [Dead-letter](x.md) queues\n## A\n## A\n```sh\n# comment\n```\n"
    assert prose.anchors(page) == {"use-max_bytes-fifo", "dead-letter-queues", "a", "a-1"}


GOOD_CHANGELOG = """# Changelog

## 0.2.0 - Unreleased

### Required actions

None.

### Kafka

- A thing that users
  will notice.

## 0.1.0 (abc1234) - 2026-01-31

### Required actions

- The first one.
"""


def test_valid_changelog_passes():
    assert violations(prose.changelog_errors, GOOD_CHANGELOG) == []


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("# Changelog", "Changes"),
        ("## 0.2.0 - Unreleased", "## Unreleased"),
        ("### Required actions", "### SDK\n\n### Required actions"),
        ("### Required actions", ""),
        ("### Kafka", "### Added"),
        ("notice.", "notice"),
        ("The first one.", "The first one"),
        (" - 2026-01-31", ""),
        ("2026-01-31", "Unreleased"),
        ("0.1.0 (abc1234)", "0.2.0"),
        (GOOD_CHANGELOG, "# Changelog\n"),
    ],
)
def test_malformed_changelog_is_reported(right, wrong):
    assert len(violations(prose.changelog_errors, GOOD_CHANGELOG.replace(right, wrong, 1))) == 1


@pytest.mark.parametrize(
    "text", ["see /ro" + "ot/x", "in /ho" + "me/anna/y", "from /wo" + "rk/main", "https://py" + "pi.org/simple"]
)
def test_local_path_or_registry_host_is_reported(text):
    assert len(violations(prose.nonportable_references, text)) == 1


@pytest.mark.parametrize("text", ["/home/*", "/var/lib/plait", "a/root/b", "the root", "/tmp/x", "/dev/null"])
def test_portable_paths_pass(text):
    assert violations(prose.nonportable_references, text) == []


def test_long_functions_are_reported():
    longest = "def f():\n" + "    pass\n" * (code.FUNCTION_LINES_MAX - 1)
    assert not list(code.long_functions("a.py", longest))
    assert "f has 71 lines" in next(code.long_functions("a.py", longest + "    pass\n"))


def test_large_classes_need_slots():
    def violations(attributes, declaration=""):
        assignments = "".join(f"        self.a{number} = 0\n" for number in range(attributes))
        text = f"class A:\n{declaration}    def __init__(self):\n{assignments}"
        return list(code.large_classes_without_slots("a.py", text))

    assert violations(29) == []
    assert violations(30) == ["a.py:1: A has 30 attributes; split it, or declare __slots__"]
    assert violations(30, declaration="    __slots__ = NAMES\n") == []


def test_unused_definitions_are_reported():
    text = "def used(): pass\n@handles(1)\ndef registered(): used()\ndef unused(): pass\n"
    found = list(code.unused_definitions("a.py", text, code.count_words([text])))
    assert [each.partition(";")[0] for each in found] == ["a.py:4: unused is never used"]
