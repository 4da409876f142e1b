"""`plait recover`: show what a recovery may lose, ask for confirmation and report the result."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, redirect_stdout
from pathlib import Path
from typing import Annotated

from cyclopts import Parameter
from msgspec import to_builtins

from plait import launcher
from plait.cli.common.options import Flag
from plait.cli.common.output import print_json, print_line, print_table
from plait.cli.common.session import confirm
from plait.common import exit_codes
from plait.common.platforms import unsupported_platform
from plait.common.progress import Progress
from plait.common.times import format_time
from plait.wire.recovery import Outcome, RecoveryFailed, Report, TopicReport

DAMAGE_LINES_MAX = 20
"""Damage listed before the rest is summarized. --json lists all."""


def recover(
    *,
    data: Annotated[Path, Parameter(env_var="PLAIT_DATA", metavar="DIR")],
    merge: Annotated[list[Path] | None, Parameter(negative="", metavar="DIR")] = None,
    dry_run: Flag = False,
    skip_peer_check: Flag = False,
    yes: Annotated[bool, Parameter(name=["--yes", "-y"], negative="")] = False,
    json: Flag = False,
) -> int:
    """Recover a data directory.

    Parameters
    ----------
    data
        Data directory of the stopped node.
    merge
        Data directory of another survivor, to take newer or missing partitions from. It is only read. Repeatable.
    dry_run
        Show what may be lost, and change nothing.
    skip_peer_check
        Do not contact the stored peer addresses to check that the old members are stopped.
    yes
        Skip the confirmation prompt.
    json
        Print JSON.
    """
    if problem := unsupported_platform():
        exit_codes.print_error(problem)
        return exit_codes.FAILED
    refusal: int | None = None  # the exit code, if the operator does not confirm

    def show_and_confirm(report: Report) -> bool:
        nonlocal refusal
        asks = not (yes or dry_run)
        # With --json, stdout has only JSON. The report is then shown only before a question, and on stderr.
        if asks or not json:
            with redirect_stdout(sys.stderr if json else sys.stdout):
                _print_report(report)
                sys.stdout.flush()
        # `confirm` returns None if the operator agrees, and otherwise an exit code.
        refusal = confirm(f"Accept these losses and recover {data}?", "this may lose messages") if asks else None
        return refusal is None

    try:
        outcome = launcher.recover(
            data, merge or [], dry_run, show_and_confirm, _progress, check_peers=not skip_peer_check
        )
    except RecoveryFailed as error:
        exit_codes.print_error(str(error))
        return exit_codes.FAILED
    if refusal is not None:
        return refusal
    if json:
        fields = to_builtins(outcome.report) if outcome.report is not None else {}
        # `archive` is the folder to which a recovery has moved the old files. A dry run has none.
        if outcome.archive is None:
            del fields["cluster_id"]  # nothing was recovered, and a real run would draw another random id
        print_json({"needed": outcome.needed, "old_files": outcome.archive, **fields})
    else:
        _print_outcome(data, outcome)
    return exit_codes.DONE


@contextmanager
def _progress(size_bytes: int) -> Iterator[Callable[[int], None]]:
    with Progress("Copying messages", size_bytes, "bytes") as bar:
        yield bar.advance


def _print_report(report: Report) -> None:
    print_line(f"Node {report.node_id} becomes the only node of a new cluster.")
    if report.removed_nodes:
        print_line(f"Removed for good: node {_numbers(report.removed_nodes)}. Make sure that they are stopped.")
    for line in report.running_nodes:
        print_line(f"Not stopped: {line}. The recovery is refused until it stops.")
    for line in report.damage[:DAMAGE_LINES_MAX]:
        print_line(f"Damage: {line}")
    if len(report.damage) > DAMAGE_LINES_MAX:
        print_line(f"Damage: {len(report.damage) - DAMAGE_LINES_MAX:,} more; --json lists all")
    print()
    rows = [
        {
            **to_builtins(topic),
            "last_write": _time(topic.last_write_ms),
            "may_be_lost": "; ".join(_losses(topic)) or None,
        }
        for topic in report.topics
    ]
    print_table(rows, ["name", "kind", "partitions", "messages", "last_write", "may_be_lost"])
    print()
    if report.rewound_offsets:
        rows = [to_builtins(offset) for offset in report.rewound_offsets]
        print_table(rows, list(rows[0]), "These committed offsets move back to the end of their partition:")
        print()
    for warning in report.warnings:
        print_line(warning)
    if report.removed_nodes and any(topic.missing_partitions for topic in report.topics):
        print_line(
            "If another node's data directory survives, add --merge DIR: it may have the missing partitions."
        )


def _losses(topic: TopicReport) -> Iterator[str]:
    if topic.missing_partitions:
        yield f"ALL of partition {_numbers(topic.missing_partitions)} (no replica here)"
    if topic.unreadable_messages:
        yield f"unreadable messages: {topic.unreadable_messages:,}"
    if topic.aborted_messages:
        yield f"messages of undecided transactions: {topic.aborted_messages:,}"
    if topic.damaged_partitions:
        yield f"acks or writes in damaged partition {_numbers(topic.damaged_partitions)}"
    if topic.unconfirmed_partitions:  # the lost nodes may have committed more than the survivors have
        yield "later writes"


def _print_outcome(data: Path, outcome: Outcome) -> None:
    """Print what was done. An outcome has no report if it only completed an interrupted recovery."""
    if not outcome.needed:
        print_line(f"{data} is an undamaged one-node cluster. Nothing was changed.")
    elif outcome.archive is None:
        print_line("Dry run: nothing was changed.")
    else:
        print_line(f"{'Recovered' if outcome.report else 'Finished the interrupted recovery of'} {data}.")
        print_line(f"The old files are in {outcome.archive}. Keep them until you have checked the data.")
        print_line("Start this node without --initial and --join. Add nodes with empty directories and --join.")


def _numbers(numbers: Sequence[int]) -> str:
    return ", ".join(map(str, numbers))


def _time(time_ms: int) -> str | None:
    return format_time(time_ms, "seconds") if time_ms else None
