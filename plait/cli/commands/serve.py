"""`plait serve`: load the settings and run a broker."""

from __future__ import annotations

import os
from collections.abc import Sequence

from plait import launcher
from plait.common import exit_codes
from plait.common.platforms import unsupported_platform
from plait.config.settings import SettingsError, help_text, load


def run_serve(arguments: Sequence[str]) -> int:
    """Run a broker with these flags, or print the help. Return the exit code."""
    if "--help" in arguments or "-h" in arguments:
        try:
            print(help_text(), flush=True)
        except BrokenPipeError:  # the reader closed the pipe, as `head` does
            exit_codes.drop_output()
        return exit_codes.DONE
    if problem := unsupported_platform():
        exit_codes.print_error(problem)
        return exit_codes.FAILED
    try:
        settings = load(arguments, os.environ)
    except SettingsError as error:
        exit_codes.print_error(str(error))
        return exit_codes.USAGE
    return launcher.serve(settings)
