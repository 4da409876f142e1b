"""Pins the declarations of the released feature levels, which must never change.

After a release with a new level, run `python -m tests.levels.released` on the release's commit.
"""

from __future__ import annotations

import json
from pathlib import Path

from cluster.model.features import FEATURES
from tests.levels.declarations import Declared, declarations, distinguished_level

PINNED = Path(__file__).with_name("released.jsonl")
"""One line for each command and level: [log, command, level, the paths that need the level]."""


def read_pinned() -> set[Declared]:
    pinned = set()
    for line in PINNED.read_text().splitlines():
        log, command, level, paths = json.loads(line)
        level = distinguished_level(log, level)
        pinned |= {Declared(log, command, tuple(path.split("/")) if path else (), level) for path in paths}
    return pinned


def pin(highest_level: int) -> None:
    paths: dict[tuple[str, str, int], list[str]] = {}
    for declared in declarations():
        if declared.level <= highest_level:
            paths.setdefault((declared.log, declared.command, declared.level), []).append("/".join(declared.path))
    PINNED.write_text("".join(json.dumps([*key, paths[key]]) + "\n" for key in sorted(paths)))


if __name__ == "__main__":
    pin(FEATURES)
