"""Stable exit codes and error output of the `plait` command.

0    success
1    the broker returned an error or could not start, I/O failed, or a check did not pass
2    invalid command line or setting
3    broker unreachable, or unavailable for the request
4    timed out
130  interrupted
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator

from plait.common.escaping import escape

DONE = 0
FAILED = 1
USAGE = 2
UNREACHABLE = 3
TIMED_OUT = 4
INTERRUPTED = 130

EXIT_CODES_BY_ERROR = {"unavailable": UNREACHABLE, "timed_out": TIMED_OUT}


def print_error(message: str, *, multiline: bool = False) -> None:
    """Print an escaped message to stderr as one line. `multiline` keeps line breaks, for quoting a log."""
    lines = message.split("\n") if multiline else [message]
    print("plait:", "\n".join(map(escape, lines)), file=sys.stderr)


def for_error(code: str) -> int:
    return EXIT_CODES_BY_ERROR.get(code, FAILED)


def drop_output() -> None:
    """Redirect stdout to the null device, so that the flush at exit cannot fail on a closed pipe."""
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, sys.stdout.fileno())
    os.close(devnull)


def leaf_exceptions(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from leaf_exceptions(inner)
    else:
        yield error
