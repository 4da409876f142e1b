"""A worker's default log."""

import subprocess
import sys


def test_control_characters_are_escaped_and_tracebacks_keep_their_lines():
    program = """
import logging
from plait.worker.logs import log_to_stderr
log_to_stderr()
try:
    raise ValueError(chr(27) + "[2J" + chr(0x202E))
except ValueError:
    logging.exception("failed")
"""
    lines = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    ).stderr.splitlines()
    assert (lines[1], lines[-1]) == ("Traceback (most recent call last):", r"ValueError: \x1b[2J\u202e")
