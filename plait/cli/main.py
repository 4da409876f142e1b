"""Entry point of the `plait` console script.

`plait serve` bypasses cyclopts, whose imports would add about 0.1 s to the broker's startup.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from plait.cli.commands.serve import run_serve


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code (plait.common.exit_codes)."""
    given = list(sys.argv[1:] if arguments is None else arguments)
    if given[:1] == ["serve"]:
        return run_serve(given[1:])
    from plait.cli.app import COMPLETE, run
    from plait.cli.common.pipes import outlive_readers

    if arguments is None:  # the command has this process to itself
        outlive_readers()
    if given[:1] != [COMPLETE]:  # COMPLETE is a hidden command for the shell's tab completion
        return run(given)
    from plait.cli.completion import build_for_completion

    return run(given, build_for_completion)
