"""Prints pip's requirements for the lowest version of each dependency, including those of the extras."""

from __future__ import annotations

import tomllib
from collections.abc import Iterable
from pathlib import Path

from packaging.requirements import Requirement

PROJECT = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]


def lower_bounds(requirements: Iterable[str]) -> dict[str, str]:
    versions = {}
    for each in map(Requirement, requirements):
        bounds = [specifier.version for specifier in each.specifier if specifier.operator == ">="]
        assert len(bounds) == 1, f"{each} needs one lower bound"
        versions[each.name] = bounds[0]
    return versions


def main() -> None:
    versions = lower_bounds(PROJECT["dependencies"])
    for extra, requirements in PROJECT["optional-dependencies"].items():
        if extra != "test":
            versions |= lower_bounds(requirements)
    versions["opentelemetry-sdk"] = versions["opentelemetry-api"]  # the tests need it, and the two must match
    for name, version in versions.items():
        print(f"{name}=={version}")


if __name__ == "__main__":
    main()
