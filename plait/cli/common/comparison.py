"""Shows the comparisons of replicas, for `plait cluster compare` and `plait cluster status`."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from plait.cli.common.advice import print_advice
from plait.cli.common.output import format_age, print_line
from plait.common.plural import plural
from plait.common.progress import Progress

LINE_INTERVAL_S = 5.0
"""How often the progress is printed if stderr is not a terminal."""


class ComparisonProgress:
    """A progress bar on a terminal, and otherwise a line now and then."""

    def __init__(self) -> None:
        self._bar: Progress | None = None
        self._shown = 0
        self._total = 0
        self._line_s = time.monotonic()

    def show(self, done: int, total: int) -> None:
        if self._bar is None or total != self._total:
            self.close()
            self._bar = Progress("comparing replicas", total)
            self._shown = 0
            self._total = total
        self._bar.advance(done - self._shown)
        self._shown = done
        if not sys.stderr.isatty() and time.monotonic() - self._line_s >= LINE_INTERVAL_S:
            self._line_s = time.monotonic()
            print(f"compared {done:,} of {plural(total, 'Raft group')}", file=sys.stderr)

    def close(self) -> None:
        if self._bar is not None:
            self._bar.close()


def parse_choices(texts: Sequence[str]) -> dict[str, int]:
    """Split PARTITION=NODE arguments. Raises ValueError."""
    choices: dict[str, int] = {}
    for text in texts:
        partition, _, node = text.rpartition("=")
        if not partition or not node.isascii() or not node.isdigit():
            raise ValueError(f"--keep takes PARTITION=NODE, such as jobs/0=2 or catalogue=1, got {text!r}")
        if partition in choices:
            raise ValueError(f"--keep names {partition!r} twice; remove one")
        choices[partition] = int(node)
    return choices


def is_proved_equal(comparison: Mapping[str, Any]) -> bool:
    last = comparison["last"]
    return not (comparison["mismatched"] or last["different"] or last["unknown"])


def print_comparison(comparison: Mapping[str, Any]) -> None:
    last = comparison["last"]
    if last is not None:
        print_line(f"replicas compared {format_age(last['age_ms'] // 1_000)} ago: {_describe_counts(last)}")
        for group in last["unknown_groups"]:
            print_line(f"{group['partition']} was not compared: {group['reason']}")
        if unlisted := last["unknown"] - len(last["unknown_groups"]):
            print_line(f"not compared, and not listed: {plural(unlisted, 'Raft group')}")
    print_advice(comparison.get("advice", ()))


def _describe_counts(last: Mapping[str, Any]) -> str:
    counts = [f"{plural(last['equal'], 'Raft group')} equal"]
    if last["different"]:
        counts.append(f"{last['different']:,} different")
    if last["unknown"]:
        counts.append(f"{last['unknown']:,} not compared")
    if last["unreplicated"]:
        counts.append(f"{last['unreplicated']:,} with one replica")
    return ", ".join(counts)
