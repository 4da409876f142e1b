"""Load what was recorded from the releases and compare it with the present. Additions are always allowed."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from pathlib import Path

from tests.compat.processes import FIXTURES

WRITTEN_AT_S = 1_767_225_600
"""The wall clock of the broker that wrote the data directory: 2026-01-01 UTC."""
REOPENED_AT_S = WRITTEN_AT_S + 120
NAMESPACES = ("flushed", "wal")
"""Both hold the same state: one in segments and snapshots, the other only in the WAL."""
PACKED = ("data/**/*", "*/data/**/*", "backup/*", "archive/**/*")
ANY = "<any>"


def load(release: str, name: str):
    return json.loads((FIXTURES / release / f"{name}.json").read_text())


def pack_data(folder: Path, release: str, name: str = "data") -> None:
    paths = [path for pattern in PACKED for path in folder.glob(pattern)]
    with tarfile.open(FIXTURES / release / f"{name}.tar.xz", "w:xz") as archive:
        for path in sorted(filter(Path.is_file, paths)):
            member = tarfile.TarInfo(str(path.relative_to(folder)))
            member.size = path.stat().st_size
            with path.open("rb") as file:
                archive.addfile(member, file)


def unpack_data(folder: Path, release: str, name: str = "data") -> Path:
    with tarfile.open(FIXTURES / release / f"{name}.tar.xz") as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            (folder / member.name).parent.mkdir(parents=True, exist_ok=True)
            (folder / member.name).write_bytes(archive.extractfile(member).read())
    return folder


def differences(old, new, path: str = "") -> Iterator[str]:
    """Yield each recorded key that is missing and each recorded value that changed."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            if key in new:
                yield from differences(value, new[key], f"{path}/{key}")
            else:
                yield f"{path}/{key} is missing"
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, pair in enumerate(zip(old, new, strict=True)):
            yield from differences(*pair, f"{path}/{index}")
    elif path.endswith("cluster settings/output/0"):  # later versions add settings
        yield from differences(*({row["name"]: row for row in rows} for rows in (old, new)), path)
    elif old not in (ANY, new):
        yield f"{path} was {old!r}, is {new!r}"


def missing(old: dict[str, list[str]], new: dict[str, list[str]]) -> list[str]:
    """List the recorded keys, and the recorded names under each key, that are gone."""
    names = [f"{key}: {name}" for key in old if key in new for name in old[key] if name not in new[key]]
    return [key for key in old if key not in new] + names


def accepts_old_calls(old: list[str], new: list[str]) -> bool:
    """Tell whether every call to the old parameters means the same with the new ones."""
    positional = [each for each in old if "POSITIONAL" in each]
    new = [each.partition("=")[0] if each.partition("=")[0] in old else each for each in new]  # may gain a default
    added_are_optional = all("=" in each or each.startswith("VAR_") for each in new if each not in old)
    return new[: len(positional)] == positional and set(old) <= set(new) and added_are_optional


def keeps_field_order(old: list[str], new: list[str]) -> bool:
    """Tell whether fields were at most renamed in place or appended."""
    return len(new) >= len(old) and all(new.index(name) == index for index, name in enumerate(old) if name in new)
